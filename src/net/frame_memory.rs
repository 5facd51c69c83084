//! A codec that limits the total memory of partial frames. Without the limit, clients could exhaust
//! memory by sending large frames slowly.

use std::io;

use bytes::BytesMut;
use tokio_util::codec::{Decoder, Encoder};

use crate::net::shared::{Budget, Hold};
use crate::wire::frame::{Frame, FrameCodec, FrameError};

/// Bytes that a connection may buffer without being counted. Most frames are smaller.
const PARTIAL_FREE_BYTES: usize = 64 << 10;

/// Bytes are counted in steps of this size.
const PARTIAL_STEP_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub struct GuardedCodec {
    codec: FrameCodec,
    /// Peers have no budget, because clients must not be able to block a peer's frames.
    budget: Option<Budget>,
    reservation: Option<Hold>,
}

impl GuardedCodec {
    #[must_use]
    pub fn new(body_bytes_max: usize, budget: Budget) -> Self {
        Self { codec: FrameCodec::new(body_bytes_max), budget: Some(budget), reservation: None }
    }

    /// Changes the limit, from the next frame on.
    pub fn set_body_bytes_max(&mut self, body_bytes_max: usize) {
        self.codec.set_body_bytes_max(body_bytes_max);
    }

    /// Exempts the connection from the budget. Call this for a node of the cluster.
    pub fn trust(&mut self) {
        self.budget = None;
        self.reservation = None;
    }

    /// Moves the codec out, so that it can be used while the stream beside it is borrowed. The
    /// caller must put it back.
    pub(super) fn take_with_budget(&mut self) -> Self {
        Self {
            codec: self.codec.clone(),
            budget: self.budget.take(),
            reservation: self.reservation.take(),
        }
    }

    /// Charges a partial frame to the budget.
    fn charge_partial_frame(&mut self, bytes: usize) -> Result<(), FrameError> {
        let Some(budget) = &self.budget else { return Ok(()) };
        if bytes <= PARTIAL_FREE_BYTES {
            self.reservation = None;
            return Ok(());
        }
        if self.reservation.as_ref().is_some_and(|hold| hold.bytes() >= bytes) {
            return Ok(());
        }
        self.reservation = None;
        self.reservation = budget.hold(bytes.next_multiple_of(PARTIAL_STEP_BYTES));
        if self.reservation.is_some() { Ok(()) } else { Err(budget_exceeded_error().into()) }
    }
}

fn budget_exceeded_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::OutOfMemory,
        "too many large frames are being received; retry later",
    )
}

/// Returns whether the error means that the shared budget was exhausted.
#[must_use]
pub fn is_crowded(error: &FrameError) -> bool {
    matches!(error, FrameError::Io(error) if error.kind() == io::ErrorKind::OutOfMemory)
}

impl Decoder for GuardedCodec {
    type Item = Frame;
    type Error = FrameError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let frame = self.codec.decode(buffer)?;
        // The buffer would otherwise keep the frame's allocation, uncounted, until the client
        // leaves.
        if self.budget.is_some()
            && frame.as_ref().is_some_and(|it| it.body.len() > PARTIAL_FREE_BYTES)
        {
            *buffer = BytesMut::from(&**buffer);
        }
        self.charge_partial_frame(buffer.len())?;
        Ok(frame)
    }

    fn decode_eof(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        self.codec.decode_eof(buffer)
    }
}

impl Encoder<Frame> for GuardedCodec {
    type Error = FrameError;

    fn encode(&mut self, frame: Frame, buffer: &mut BytesMut) -> Result<(), FrameError> {
        self.codec.encode(frame, buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::BODY_BYTES_MAX;

    fn partial_frame(bytes: usize) -> BytesMut {
        let mut codec = FrameCodec::new(BODY_BYTES_MAX);
        let mut whole = BytesMut::new();
        codec.encode(Frame::new(0x10, 1, vec![0; bytes].into()), &mut whole).unwrap();
        whole.truncate(bytes);
        whole
    }

    #[test]
    fn partial_frames_share_a_memory_budget() {
        let budget = Budget::new(3 << 20);
        let mut codecs: Vec<GuardedCodec> =
            (0..4).map(|_| GuardedCodec::new(BODY_BYTES_MAX, budget.clone())).collect();
        let taken: Vec<bool> = codecs
            .iter_mut()
            .map(|codec| codec.decode(&mut partial_frame(1 << 20)).is_ok())
            .collect();
        assert_eq!(taken, [true, true, true, false]);
        drop(codecs);
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn buffer_does_not_keep_the_memory_of_a_large_frame() {
        let mut codec = GuardedCodec::new(BODY_BYTES_MAX, Budget::new(0));
        let mut buffer = BytesMut::new();
        codec.encode(Frame::new(0x10, 1, vec![0; 1 << 20].into()), &mut buffer).unwrap();
        buffer.extend_from_slice(b"next");
        drop(codec.decode(&mut buffer).unwrap().unwrap());
        assert_eq!(&buffer[..], b"next");
        assert!(!buffer.try_reclaim(PARTIAL_FREE_BYTES));
    }

    #[test]
    fn small_partial_frames_and_peers_bypass_the_budget() {
        let budget = Budget::new(0);
        let mut codec = GuardedCodec::new(BODY_BYTES_MAX, budget);
        assert!(codec.decode(&mut partial_frame(60_000)).is_ok());
        assert!(codec.decode(&mut partial_frame(1 << 20)).is_err_and(|error| is_crowded(&error)));
        codec.trust();
        assert!(codec.decode(&mut partial_frame(1 << 20)).is_ok());
    }
}
