//! Frames of a snapshot transfer (`wire-spec.md` §15).

use bytes::{Bytes, BytesMut};

use crate::msgpack::{PackError, Reader};
use crate::types::Term;
use crate::wire::error::{WireError, check_count, check_header, checked_kind_name};
use crate::wire::frame::Frame;
use crate::wire::kind;
use crate::wire::positional::{BodyWriter, expect_array, read_bytes16, read_snapshot_meta};
use crate::wire::refusal::{MESSAGE_BYTES_MAX, truncate};

/// A message in the transfer of one snapshot to one follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BulkMessage {
    /// Offers a snapshot. The response is [`BulkMessage::Accept`] or [`BulkMessage::Decline`].
    Offer {
        /// The leader's term.
        term: Term,
        meta: crate::raft::message::SnapshotMeta,
        /// The file's id. A partial transfer resumes only for the same id.
        id: [u8; 16],
        /// The file's size.
        bytes: u64,
    },
    /// Requests the file from `offset` on.
    Accept { id: [u8; 16], offset: u64 },
    /// The snapshot is not needed, or the sender's term is stale.
    Decline {
        /// The receiver's term.
        term: Term,
        /// The receiver has already committed everything in the snapshot.
        held: bool,
        /// For logs.
        reason: String,
    },
    /// Part of the file. The last chunk ends at the file's size.
    Chunk {
        id: [u8; 16],
        offset: u64,
        /// At most [`CHUNK_BYTES`].
        data: Bytes,
    },
    /// Acknowledges all bytes before `offset`. The sender may send at most [`WINDOW_BYTES`] beyond
    /// `offset`.
    Window { id: [u8; 16], offset: u64 },
    /// The file is complete, verified, durable and handed to the replica.
    Done { id: [u8; 16] },
}

pub const CHUNK_BYTES: usize = 256 << 10;

/// Maximum unacknowledged bytes of a snapshot.
pub const WINDOW_BYTES: u64 = 1 << 20;

/// Capacity for a message's fields, apart from chunk data.
const FIELDS_BYTES: usize = 64;

impl BulkMessage {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self {
            Self::Offer { .. } => kind::OFFER,
            Self::Accept { .. } => kind::ACCEPT,
            Self::Decline { .. } => kind::DECLINE,
            Self::Chunk { .. } => kind::CHUNK,
            Self::Window { .. } => kind::WINDOW,
            Self::Done { .. } => kind::DONE,
        }
    }

    /// Returns the name used in `wire-spec.md` and logs.
    #[must_use]
    pub fn name(&self) -> &'static str {
        kind::name(self.kind()).unwrap_or("UNKNOWN")
    }

    #[must_use]
    pub fn to_frame(&self) -> Frame {
        let mut out = BytesMut::new();
        match self {
            Self::Offer { term, meta, id, bytes } => {
                let mut body = BodyWriter::start_array(&mut out, 4, FIELDS_BYTES);
                body.write_uint(term.0);
                body.write_snapshot_meta(meta);
                body.write_bytes(id);
                body.write_uint(*bytes);
            }
            Self::Accept { id, offset } | Self::Window { id, offset } => {
                let mut body = BodyWriter::start_array(&mut out, 2, FIELDS_BYTES);
                body.write_bytes(id);
                body.write_uint(*offset);
            }
            Self::Decline { term, held, reason } => {
                let mut body = BodyWriter::start_array(&mut out, 3, FIELDS_BYTES);
                body.write_uint(term.0);
                body.write_bool(*held);
                body.write_text(truncate(reason, MESSAGE_BYTES_MAX));
            }
            Self::Chunk { id, offset, data } => {
                let mut body = BodyWriter::start_array(&mut out, 3, FIELDS_BYTES + data.len());
                body.write_bytes(id);
                body.write_uint(*offset);
                body.write_bytes(data);
            }
            Self::Done { id } => {
                let mut body = BodyWriter::start_array(&mut out, 1, FIELDS_BYTES);
                body.write_bytes(id);
            }
        }
        Frame::new(self.kind(), 0, out.freeze())
    }

    /// Decodes a frame. A chunk's data is a slice of the frame, and is limited to [`CHUNK_BYTES`].
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let name = checked_kind_name(frame, kind::is_bulk, "a frame of the bulk lane")?;
        check_header(frame)?;
        let message = read_bulk_message(frame.kind, &frame.body)
            .map_err(|error| WireError::Body { name, error })?;
        if let Self::Chunk { data, .. } = &message {
            check_count(name, "bytes of data", data.len(), CHUNK_BYTES)?;
        }
        Ok(message)
    }
}

fn read_bulk_message(frame_kind: u8, body: &Bytes) -> Result<BulkMessage, PackError> {
    let mut reader = Reader::new(body);
    let message = match frame_kind {
        kind::OFFER => {
            expect_array(&mut reader, 4)?;
            let (term, meta) = (Term(reader.unsigned()?), read_snapshot_meta(&mut reader)?);
            let (id, bytes) = (read_bytes16(&mut reader)?, reader.unsigned()?);
            BulkMessage::Offer { term, meta, id, bytes }
        }
        kind::ACCEPT => {
            expect_array(&mut reader, 2)?;
            BulkMessage::Accept { id: read_bytes16(&mut reader)?, offset: reader.unsigned()? }
        }
        kind::DECLINE => {
            expect_array(&mut reader, 3)?;
            let (term, held) = (Term(reader.unsigned()?), reader.boolean()?);
            let reason = truncate(reader.str()?, MESSAGE_BYTES_MAX).to_owned();
            BulkMessage::Decline { term, held, reason }
        }
        kind::CHUNK => {
            expect_array(&mut reader, 3)?;
            let (id, offset) = (read_bytes16(&mut reader)?, reader.unsigned()?);
            BulkMessage::Chunk { id, offset, data: body.slice_ref(reader.bytes()?) }
        }
        kind::WINDOW => {
            expect_array(&mut reader, 2)?;
            BulkMessage::Window { id: read_bytes16(&mut reader)?, offset: reader.unsigned()? }
        }
        _ => {
            expect_array(&mut reader, 1)?;
            BulkMessage::Done { id: read_bytes16(&mut reader)? }
        }
    };
    reader.finish()?;
    Ok(message)
}
