//! Frames: 16 bytes of header, a body, and a checksum over both (`wire-spec.md` §6).

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

pub const HEADER_BYTES: usize = 16;

/// Maximum body size after the handshake. A longer body is rejected as soon as its header is read.
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// Maximum body during the handshake.
pub const HELLO_BYTES_MAX: usize = 4 << 10;

/// The length in a header cannot be trusted, so the codec reserves at most this many bytes in
/// advance. The buffer grows by doubling, so it can also reach twice the size of the received data.
pub const RESERVE_BYTES_MAX: usize = 64 << 10;

/// The codec grows its buffer only when fewer than this many bytes are free. Otherwise, a slowly
/// arriving frame could cause a reservation for every byte.
const READ_BYTES_MIN: usize = 4 << 10;

/// The first bytes that each side sends. They are the same in every version. 0xC1 is invalid in
/// MessagePack and UTF-8, and the last four bytes detect translation of line endings.
pub const PREAMBLE: [u8; 8] = [0xc1, b'R', b'J', b'Q', 0x0d, 0x0a, 0x1a, 0x0a];

/// Allows a receiver to skip a frame whose kind it does not know.
pub const IGNORABLE: u8 = 0x01;

/// The checksum covers the header up to the checksum field.
const CHECKED_HEADER_BYTES: usize = 12;

/// A frame whose checksum has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// See [`crate::wire::kind`].
    pub kind: u8,
    /// [`IGNORABLE`] or 0.
    pub flags: u8,
    /// The Raft group; currently always 0.
    pub group: u16,
    /// Correlation id of a request and its response; 0 in other frames.
    pub corr: u32,
    /// One MessagePack value. An empty body represents an empty map.
    pub body: Bytes,
}

impl Frame {
    /// Creates a frame with no flags in group 0.
    #[must_use]
    pub fn new(kind: u8, corr: u32, body: Bytes) -> Self {
        Self { kind, flags: 0, group: 0, corr, body }
    }

    #[must_use]
    pub fn is_ignorable(&self) -> bool {
        self.flags & IGNORABLE != 0
    }

    #[must_use]
    pub fn wire_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }
}

/// A framing error. The connection must close, because the next frame boundary is unknown. The
/// exception is [`FrameError::TooLarge`] on a write.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The body exceeds the limit. No part of the body was read or written.
    #[error("a frame has {bytes} bytes; at most {max} are allowed")]
    TooLarge { bytes: usize, max: usize },
    #[error("frame checksum mismatch: found {found:08x}, expected {expected:08x}")]
    Checksum {
        /// Computed from the bytes received.
        expected: u32,
        /// Read from the header.
        found: u32,
    },
    #[error("the stream ended {missing} bytes before the end of a frame")]
    Truncated {
        /// The number of missing bytes. If the header is incomplete, only header bytes are counted.
        missing: usize,
    },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Converts between a byte stream and [`Frame`]s.
#[derive(Clone, Debug)]
pub struct FrameCodec {
    body_bytes_max: usize,
}

impl FrameCodec {
    #[must_use]
    pub fn new(body_bytes_max: usize) -> Self {
        Self { body_bytes_max }
    }

    /// Changes the limit from the next frame on. Called after the handshake.
    pub fn set_body_bytes_max(&mut self, body_bytes_max: usize) {
        self.body_bytes_max = body_bytes_max;
    }

    fn check_length(&self, bytes: usize) -> Result<(), FrameError> {
        if bytes > self.body_bytes_max {
            return Err(FrameError::TooLarge { bytes, max: self.body_bytes_max });
        }
        Ok(())
    }
}

/// The header fields, in wire order.
struct Header {
    body_bytes: usize,
    kind: u8,
    flags: u8,
    group: u16,
    corr: u32,
    checksum: u32,
}

impl Header {
    fn read(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() < HEADER_BYTES {
            return None;
        }
        Some(Self {
            // A length that overflows `usize` exceeds every limit.
            body_bytes: usize::try_from(bytes.get_u32()).unwrap_or(usize::MAX),
            kind: bytes.get_u8(),
            flags: bytes.get_u8(),
            group: bytes.get_u16(),
            corr: bytes.get_u32(),
            checksum: bytes.get_u32(),
        })
    }
}

impl Decoder for FrameCodec {
    type Item = Frame;
    type Error = FrameError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let Some(header) = Header::read(buffer) else {
            buffer.reserve(HEADER_BYTES - buffer.len());
            return Ok(None);
        };
        self.check_length(header.body_bytes)?;
        let missing = (HEADER_BYTES + header.body_bytes).saturating_sub(buffer.len());
        if missing > 0 {
            if buffer.capacity() - buffer.len() < missing.min(READ_BYTES_MIN) {
                buffer.reserve(missing.min(RESERVE_BYTES_MAX));
            }
            return Ok(None);
        }
        let mut head = [0; HEADER_BYTES];
        buffer.copy_to_slice(&mut head);
        let body = buffer.split_to(header.body_bytes).freeze();
        let expected = checksum(&head, &body);
        if expected != header.checksum {
            return Err(FrameError::Checksum { expected, found: header.checksum });
        }
        let Header { kind, flags, group, corr, .. } = header;
        Ok(Some(Frame { kind, flags, group, corr, body }))
    }

    fn decode_eof(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        if let Some(frame) = self.decode(buffer)? {
            return Ok(Some(frame));
        }
        if buffer.is_empty() {
            return Ok(None);
        }
        let body_bytes = Header::read(buffer).map_or(0, |header| header.body_bytes);
        Err(FrameError::Truncated { missing: HEADER_BYTES + body_bytes - buffer.len() })
    }
}

impl FrameCodec {
    /// Appends a frame, and calls `body` to write its body in place. On error, `buffer` is
    /// unchanged.
    pub(crate) fn encode_with(
        &self,
        head: &Frame,
        buffer: &mut BytesMut,
        body: impl FnOnce(&mut BytesMut),
    ) -> Result<(), FrameError> {
        let former = buffer.len();
        buffer.put_bytes(0, HEADER_BYTES);
        body(buffer);
        let frame = buffer.get_mut(former..).and_then(<[u8]>::split_first_chunk_mut);
        let header = frame.map(|(place, body)| {
            *place = self.build_header(head, body)?;
            Ok(())
        });
        header.unwrap_or(Ok(())).inspect_err(|_too_large| buffer.truncate(former))
    }

    /// Builds the header for `body`, ignoring `frame.body`.
    fn build_header(&self, frame: &Frame, body: &[u8]) -> Result<[u8; HEADER_BYTES], FrameError> {
        let bytes = body.len();
        self.check_length(bytes)?;
        let max = self.body_bytes_max;
        let length = u32::try_from(bytes).map_err(|_wide| FrameError::TooLarge { bytes, max })?;
        let mut head = [0; HEADER_BYTES];
        let mut fields = head.as_mut_slice();
        fields.put_u32(length);
        fields.put_u8(frame.kind);
        fields.put_u8(frame.flags);
        fields.put_u16(frame.group);
        fields.put_u32(frame.corr);
        let checked = checksum(&head, body);
        if let Some(place) = head.last_chunk_mut() {
            *place = checked.to_be_bytes();
        }
        Ok(head)
    }
}

impl Encoder<&Frame> for FrameCodec {
    type Error = FrameError;

    fn encode(&mut self, frame: &Frame, buffer: &mut BytesMut) -> Result<(), FrameError> {
        let head = self.build_header(frame, &frame.body)?;
        buffer.reserve(frame.wire_bytes());
        buffer.put_slice(&head);
        buffer.put_slice(&frame.body);
        Ok(())
    }
}

impl Encoder<Frame> for FrameCodec {
    type Error = FrameError;

    fn encode(&mut self, frame: Frame, buffer: &mut BytesMut) -> Result<(), FrameError> {
        self.encode(&frame, buffer)
    }
}

/// Computes zlib's CRC-32 of the header bytes before the checksum field, followed by the body.
fn checksum(head: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head.get(..CHECKED_HEADER_BYTES).unwrap_or(head));
    hasher.update(body);
    hasher.finalize()
}
