//! Reads frames from a stream, touching only as much memory as the frames need.
//!
//! `tokio_util`'s own reader zeroes the free part of its buffer before every read from a `futures`
//! stream, even if the stream has no input. This reader uses one initialized buffer per thread, and
//! copies the received bytes from there.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use futures::AsyncRead;
use tokio_util::codec::Decoder;

use crate::wire::frame::{Frame, FrameError};

/// Maximum bytes per read.
const READ_BYTES: usize = 64 << 10;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Returns the next frame, or `None` at the end of the stream. `buffer` keeps the received bytes
/// that belong to later frames. After an error, the stream must not be read again.
pub(crate) fn poll_frame(
    mut stream: impl AsyncRead + Unpin,
    buffer: &mut BytesMut,
    codec: &mut impl Decoder<Item = Frame, Error = FrameError>,
    cx: &mut Context<'_>,
) -> Poll<Result<Option<Frame>, FrameError>> {
    loop {
        if let Some(frame) = codec.decode(buffer)? {
            return Poll::Ready(Ok(Some(frame)));
        }
        let mut scratch = SCRATCH.take();
        scratch.resize(READ_BYTES, 0);
        let read = Pin::new(&mut stream).poll_read(cx, &mut scratch);
        if let Poll::Ready(Ok(count)) = read {
            buffer.extend_from_slice(scratch.get(..count).expect("a read fits its buffer"));
        }
        SCRATCH.set(scratch);
        if ready!(read)? == 0 {
            return Poll::Ready(codec.decode_eof(buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::task::Waker;

    use futures::io::Cursor;
    use tokio_util::codec::Encoder;

    use super::*;
    use crate::wire::frame::{BODY_BYTES_MAX, FrameCodec};

    /// Returns at most `step` bytes per read, and is pending before each read.
    struct Slow<'a> {
        bytes: &'a [u8],
        step: usize,
        is_ready: bool,
    }

    impl AsyncRead for Slow<'_> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            into: &mut [u8],
        ) -> Poll<io::Result<usize>> {
            self.is_ready = !self.is_ready;
            let count = self.step.min(into.len());
            match self.is_ready {
                true => Poll::Ready(io::Read::read(&mut self.bytes, &mut into[..count])),
                false => Poll::Pending,
            }
        }
    }

    fn frames(fill: u8) -> (Vec<Frame>, BytesMut) {
        let sizes = [0, 1, READ_BYTES - 1, READ_BYTES, 3 * READ_BYTES + 1, 2];
        let frames = sizes.map(|size| Frame::new(1, 7, vec![fill; size].into()));
        let (mut codec, mut bytes) = (FrameCodec::new(BODY_BYTES_MAX), BytesMut::new());
        frames.iter().for_each(|frame| codec.encode(frame, &mut bytes).unwrap());
        (frames.into(), bytes)
    }

    fn poll(
        stream: impl AsyncRead + Unpin,
        buffer: &mut BytesMut,
    ) -> Poll<Result<Option<Frame>, FrameError>> {
        let cx = &mut Context::from_waker(Waker::noop());
        poll_frame(stream, buffer, &mut FrameCodec::new(BODY_BYTES_MAX), cx)
    }

    #[test]
    fn interleaved_streams_keep_their_frames_separate() {
        for step in [7, 1000, READ_BYTES, usize::MAX] {
            let sent = [frames(1), frames(2)];
            let mut readers = sent.each_ref().map(|(_, bytes)| {
                (Slow { bytes, step, is_ready: true }, BytesMut::new(), Vec::new())
            });
            let mut is_open = true;
            while std::mem::take(&mut is_open) {
                for (stream, buffer, received) in &mut readers {
                    match poll(stream, buffer).map(Result::unwrap) {
                        Poll::Ready(None) => continue,
                        Poll::Ready(Some(frame)) => received.push(frame),
                        Poll::Pending => {}
                    }
                    is_open = true;
                }
            }
            for ((frames, _), (_, _, received)) in sent.iter().zip(readers) {
                assert!(*frames == received, "step {step}");
            }
        }
    }

    #[test]
    fn stream_that_ends_inside_a_frame_is_an_error() {
        let (_, bytes) = frames(1);
        let (mut stream, mut buffer) = (Cursor::new(&bytes[..32]), BytesMut::new());
        assert!(matches!(poll(&mut stream, &mut buffer), Poll::Ready(Ok(Some(_)))));
        let end = poll(&mut stream, &mut buffer);
        assert!(matches!(end, Poll::Ready(Err(FrameError::Truncated { missing: 1 }))), "{end:?}");
    }
}
