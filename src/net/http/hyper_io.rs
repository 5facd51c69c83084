//! Adapts a socket and a timer to hyper's traits.

use std::future::Future;
use std::io;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use async_std::task;
use bytes::Bytes;
use futures::{AsyncRead, AsyncWrite};
use hyper::rt::{Read, ReadBufCursor, Sleep, Timer, Write};

use crate::net::stalls::{InputEpochTracker, StallEpoch};
use crate::tasks;
use crate::transport::stream::Stream;

/// Maximum bytes per read.
const READ_BYTES: usize = 8 << 10;

/// Time allowed for a response after the client has closed its side. `nc` half-closes after a piped
/// request and waits for the response. For most other clients, a closed side means a disconnect.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(2);

type BoxSleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a connection's socket and its request handler know about the current request.
#[derive(Clone, Debug)]
pub(super) struct RequestTracker(Arc<Mutex<Progress>>);

#[derive(Debug)]
struct Progress {
    /// The epoch of the latest input.
    epoch: StallEpoch,
    /// Whether input has arrived since the last response.
    has_input: bool,
    /// Whether a request is waiting for its response.
    is_responding: bool,
}

impl RequestTracker {
    fn lock_progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the head of a request is complete, and returns the request's epoch.
    pub(super) fn start_request(&self) -> StallEpoch {
        let mut progress = self.lock_progress();
        progress.is_responding = true;
        progress.epoch
    }

    /// Records that the response is ready.
    pub(super) fn mark_response_ready(&self) {
        let mut progress = self.lock_progress();
        (progress.has_input, progress.is_responding) = (false, false);
    }
}

/// A connection whose first bytes have already been read.
pub(in crate::net) struct Socket {
    stream: Stream,
    /// Bytes to return before the rest of the stream.
    received: Bytes,
    /// Write timeout.
    write_timeout: Duration,
    /// Set while a write is blocked.
    write_deadline: Option<BoxSleep>,
    arrivals: InputEpochTracker,
    exchange: RequestTracker,
    /// Set once the other end has closed its side.
    close_deadline: Option<BoxSleep>,
}

impl Socket {
    /// `epoch` is that of the bytes in `received`.
    pub(super) fn new(
        stream: Stream,
        received: Vec<u8>,
        epoch: StallEpoch,
        write_timeout: Duration,
    ) -> Self {
        let progress = Progress { epoch, has_input: true, is_responding: false };
        Self {
            stream,
            received: received.into(),
            write_timeout,
            write_deadline: None,
            arrivals: InputEpochTracker::from_epoch(epoch),
            exchange: RequestTracker(Arc::new(Mutex::new(progress))),
            close_deadline: None,
        }
    }

    pub(super) fn request_tracker(&self) -> RequestTracker {
        self.exchange.clone()
    }

    /// Reads from the stream, and records the epoch of the input.
    fn poll_input(&mut self, cx: &mut Context<'_>, chunk: &mut [u8]) -> Poll<io::Result<usize>> {
        let read_in = self.arrivals.epoch_before_read(cx);
        let read = Pin::new(&mut self.stream).poll_read(cx, chunk);
        let mut progress = self.exchange.lock_progress();
        if read.is_ready() {
            (progress.epoch, progress.has_input) = (self.arrivals.input_epoch(), true);
        } else if !progress.has_input {
            self.arrivals.record_empty_read(read_in);
        }
        read
    }
}

impl Read for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.received.is_empty() {
            let count = self.received.len().min(into.remaining());
            into.put_slice(&self.received.split_to(count));
            return Poll::Ready(Ok(()));
        }
        let mut chunk = [0; READ_BYTES];
        let room = into.remaining().min(READ_BYTES);
        let chunk = chunk.get_mut(..room).unwrap_or_default();
        let count = ready!(self.poll_input(cx, chunk))?;
        if count == 0
            && (self.exchange.lock_progress().is_responding || self.write_deadline.is_some())
        {
            let pause = || -> BoxSleep { Box::pin(task::sleep(HALF_CLOSED_TIMEOUT)) };
            ready!(self.close_deadline.get_or_insert_with(pause).as_mut().poll(cx));
        }
        into.put_slice(chunk.get(..count).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

impl Socket {
    /// Fails a write that has been blocked for longer than the timeout.
    fn with_write_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        done: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if done.is_ready() {
            self.write_deadline = None;
            return done;
        }
        let patience = self.write_timeout;
        let stalled = self.write_deadline.get_or_insert_with(|| Box::pin(task::sleep(patience)));
        ready!(stalled.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Write for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.with_write_timeout(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.with_write_timeout(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_close(cx);
        ready!(self.with_write_timeout(cx, closed))?;
        Poll::Ready(self.stream.socket().shutdown(Shutdown::Write))
    }
}

/// The executor's clock.
#[derive(Debug)]
pub(in crate::net) struct Clock;

/// A sleep that is `Sync`, as hyper requires. Only its owner polls it.
struct SharedSleep(Mutex<BoxSleep>);

impl Future for SharedSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll(cx)
    }
}

impl Sleep for SharedSleep {}

impl Timer for Clock {
    fn sleep(&self, time: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + time)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        // hyper starts a timeout for the head of every request.
        let sleep = tasks::sleep_lazily(move || deadline.saturating_duration_since(Self.now()));
        Box::pin(SharedSleep(Mutex::new(Box::pin(sleep))))
    }
}
