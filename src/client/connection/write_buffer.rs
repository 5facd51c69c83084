//! Encodes a connection's requests, and writes them without blocking.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use futures::AsyncWrite;

use crate::client::connection::{Route, merging};
use crate::transport::stream::Stream;
use crate::wire::forward;
use crate::wire::frame::{FrameCodec, FrameError};
use crate::wire::message::Request;

/// Bytes to buffer per write, which is enough for hundreds of requests.
const WRITE_BYTES: usize = 64 << 10;

/// Encoded bytes that have not been written yet. The size is at most [`WRITE_BYTES`] plus one
/// frame.
#[derive(Debug)]
pub(super) struct WriteBuffer {
    stream: Stream,
    codec: FrameCodec,
    bytes: BytesMut,
    is_full: bool,
}

impl WriteBuffer {
    pub(super) fn new(stream: Stream, frame_bytes_max: usize) -> Self {
        Self {
            stream,
            codec: FrameCodec::new(frame_bytes_max),
            bytes: BytesMut::new(),
            is_full: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns whether the socket accepted nothing in the last write.
    pub(super) fn is_socket_full(&self) -> bool {
        self.is_full
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes.len() < WRITE_BYTES
    }

    /// Appends the frame for one request or for several merged submits, and returns its size. After
    /// an error, the buffer is unchanged.
    pub(super) fn push_frame(
        &mut self,
        corr: u32,
        requests: &[Arc<Request>],
        route: Route,
    ) -> Result<usize, FrameError> {
        let Self { codec, bytes, .. } = self;
        let former = bytes.len();
        match (requests, route) {
            ([request], Route::Forwarded) => {
                forward::encode_forwarded(request, corr, codec, bytes)?
            }
            ([request], Route::Direct | Route::Mergeable) => request.encode(corr, codec, bytes)?,
            (submits, _) => {
                let jobs = submits.iter().map(|submit| merging::mergeable_job(submit));
                let jobs: Vec<_> = jobs.map(|job| job.expect("only jobs are merged")).collect();
                Request::encode_submit_batch(&jobs, corr, codec, bytes)?;
            }
        }
        Ok(bytes.len() - former)
    }

    /// Writes as many bytes as the socket accepts.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.bytes.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let polled = Pin::new(&mut self.stream).poll_write(context, &self.bytes);
        self.is_full = polled.is_pending();
        polled.map(|written| match written {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                self.bytes.advance(count.min(self.bytes.len()));
                Ok(())
            }
            Err(error) => Err(error),
        })
    }

    /// Writes the bytes that the TLS layer still holds.
    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }
}
