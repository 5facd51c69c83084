//! Frames for the repair of damaged data (`wire-spec.md` §15). They use a bulk connection, and
//! require [`crate::types::Level::ACCESS`] or higher.

use bytes::{Bytes, BytesMut};

use crate::msgpack::{PackError, Reader};
use crate::types::JobId;
use crate::wire::error::{WireError, check_header, checked_kind_name};
use crate::wire::frame::Frame;
use crate::wire::kind;
use crate::wire::positional::{BodyWriter, expect_array, read_bytes16};

/// Capacity for a body, apart from payload data.
const FIELDS_BYTES: usize = 32;

/// A message about damaged data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RepairMessage {
    /// Requests the payload of a job.
    FetchPayload(JobId),
    /// Requests the large output of a job.
    FetchOutput(JobId),
    /// The response; `None` if the node has no intact copy.
    Payload(Option<Bytes>),
    /// Tells the leader whether the sender has unrepaired damage. There is no response.
    Damage(bool),
}

impl RepairMessage {
    #[must_use]
    pub fn to_frame(&self) -> Frame {
        let mut out = BytesMut::new();
        let mut body = BodyWriter::start_array(&mut out, 1, FIELDS_BYTES);
        let kind = match self {
            Self::FetchPayload(job) => {
                body.write_bytes(&job.0);
                kind::FETCH_PAYLOAD
            }
            Self::FetchOutput(job) => {
                body.write_bytes(&job.0);
                kind::FETCH_OUTPUT
            }
            Self::Payload(payload) => {
                match payload {
                    Some(payload) => body.write_bytes(payload),
                    None => body.write_nil(),
                }
                kind::PAYLOAD
            }
            Self::Damage(is_damaged) => {
                body.write_bool(*is_damaged);
                kind::DAMAGE
            }
        };
        Frame::new(kind, 0, out.freeze())
    }

    /// Decodes a frame. A payload is a slice of the frame.
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let name = checked_kind_name(frame, kind::is_repair, "a repair message")?;
        check_header(frame)?;
        Self::read(frame).map_err(|error| WireError::Body { name, error })
    }

    fn read(frame: &Frame) -> Result<Self, PackError> {
        let mut reader = Reader::new(&frame.body);
        expect_array(&mut reader, 1)?;
        let message = match frame.kind {
            kind::FETCH_PAYLOAD => Self::FetchPayload(JobId(read_bytes16(&mut reader)?)),
            kind::FETCH_OUTPUT => Self::FetchOutput(JobId(read_bytes16(&mut reader)?)),
            kind::DAMAGE => Self::Damage(reader.boolean()?),
            _ => match reader.nil()? {
                true => Self::Payload(None),
                false => Self::Payload(Some(frame.body.slice_ref(reader.bytes()?))),
            },
        };
        reader.finish()?;
        Ok(message)
    }
}
