//! Writes frames to the pipe between a node and its guard, without waiting for the reader.
//!
//! The caller writes directly while the pipe has room, which saves a thread switch per frame. When
//! the pipe is full, frames wait in a queue, and a background thread writes them in order.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{ioctl_fionbio, retry_on_intr};
use serde::Serialize;

use crate::worker::guard_protocol::encode_frame;

/// Maximum number of frames per write, and of frames that [`FrameWriter::send_buffered`] holds
/// back.
const BATCH_MAX: usize = 32;

/// A handle to the pipe. Clones share the queue.
///
/// Each method that takes `queued_max` adds its frame only while fewer frames than that are queued.
/// It fails if the frame is too large, or if the pipe is closed or an earlier write has failed.
#[derive(Clone, Debug)]
pub(super) struct FrameWriter(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Nothing blocks under this lock.
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Debug)]
struct Queue {
    /// `None` after [`FrameWriter::close`] or a write error.
    pipe: Option<Arc<File>>,
    frames: VecDeque<Vec<u8>>,
    /// The number of bytes of the first frame that have been written.
    written: usize,
    /// The pipe was full, and the background thread is waiting for room.
    is_stalled: bool,
}

impl FrameWriter {
    /// Starts the background thread, which runs until the pipe is closed or broken.
    pub(super) fn spawn(pipe: OwnedFd, thread_name: &str) -> io::Result<Self> {
        ioctl_fionbio(&pipe, true)?;
        let pipe = Arc::new(File::from(pipe));
        let queue = Queue {
            pipe: Some(Arc::clone(&pipe)),
            frames: VecDeque::new(),
            written: 0,
            is_stalled: false,
        };
        let writer = Self(Arc::new(Shared { queue: Mutex::new(queue), changed: Condvar::new() }));
        let background = writer.clone();
        thread::Builder::new()
            .name(thread_name.into())
            .spawn(move || background.write_in_background(&pipe))?;
        Ok(writer)
    }

    /// Sends a frame. Returns `false` if the queue is full.
    pub(super) fn try_send(&self, value: &impl Serialize, queued_max: usize) -> io::Result<bool> {
        let frame = encode_frame(value)?;
        let mut queue = self.lock();
        if queue.frames.len() >= queued_max {
            return Ok(false);
        }
        queue.push(frame)?;
        self.write_unless_stalled(&mut queue);
        Ok(true)
    }

    /// Sends a frame, blocking while the queue is full.
    pub(super) fn send(&self, value: &impl Serialize, queued_max: usize) -> io::Result<()> {
        let mut queue = self.enqueue(value, queued_max)?;
        self.write_unless_stalled(&mut queue);
        Ok(())
    }

    /// Like [`FrameWriter::send`], but holds the frame back until the next frame or flush. The
    /// reader then wakes once for both.
    pub(super) fn send_buffered(
        &self,
        value: &impl Serialize,
        queued_max: usize,
    ) -> io::Result<()> {
        let mut queue = self.enqueue(value, queued_max)?;
        if queue.frames.len() >= BATCH_MAX.min(queued_max) {
            self.write_unless_stalled(&mut queue);
        }
        Ok(())
    }

    /// Sends the deferred frames.
    pub(super) fn flush(&self) {
        self.write_unless_stalled(&mut self.lock());
    }

    /// Waits until the pipe has taken all frames. Returns `false` on timeout.
    pub(super) fn drain(&self, timeout: Duration) -> bool {
        self.flush();
        let waited = self.0.changed.wait_timeout_while(self.lock(), timeout, |it| it.is_stalled);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    /// Drops the queued frames, and closes the pipe. A full pipe is closed once it has room again.
    pub(super) fn close(&self) {
        self.lock().close();
        self.0.changed.notify_all();
    }

    fn enqueue(
        &self,
        value: &impl Serialize,
        queued_max: usize,
    ) -> io::Result<MutexGuard<'_, Queue>> {
        let frame = encode_frame(value)?;
        let mut queue = self.wait_while(|queue| queue.frames.len() >= queued_max);
        queue.push(frame)?;
        Ok(queue)
    }

    fn write_unless_stalled(&self, queue: &mut Queue) {
        if queue.is_stalled {
            return;
        }
        queue.write_until_pipe_full();
        if queue.is_stalled || queue.pipe.is_none() {
            self.0.changed.notify_all();
        }
    }

    /// The background thread.
    fn write_in_background(&self, pipe: &File) {
        while self.wait_while(|queue| queue.pipe.is_some() && !queue.is_stalled).is_stalled {
            match retry_on_intr(|| poll(&mut [PollFd::new(pipe, PollFlags::OUT)], None)) {
                Ok(_) => self.lock().write_until_pipe_full(),
                Err(error) => {
                    log::error!("cannot wait for the pipe between a node and its guard: {error}");
                    self.lock().close();
                }
            }
            self.0.changed.notify_all();
        }
    }

    fn wait_while(&self, condition: impl FnMut(&mut Queue) -> bool) -> MutexGuard<'_, Queue> {
        self.0.changed.wait_while(self.lock(), condition).unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    fn push(&mut self, frame: Vec<u8>) -> io::Result<()> {
        if self.pipe.is_none() {
            return Err(ErrorKind::BrokenPipe.into());
        }
        self.frames.push_back(frame);
        Ok(())
    }

    /// Writes until the queue is empty or the pipe is full.
    fn write_until_pipe_full(&mut self) {
        while let Some(mut pipe) = self.pipe.as_deref().filter(|_| !self.frames.is_empty()) {
            let mut slices: Vec<_> =
                self.frames.iter().take(BATCH_MAX).map(|frame| IoSlice::new(frame)).collect();
            let mut slices = slices.as_mut_slice();
            IoSlice::advance_slices(&mut slices, self.written);
            match pipe.write_vectored(slices) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    log::debug!("the pipe between a node and its guard is broken: {error}");
                    self.close();
                }
            }
            while let Some(frame) = self.frames.pop_front_if(|frame| frame.len() <= self.written) {
                self.written -= frame.len();
            }
        }
        self.is_stalled = !self.frames.is_empty();
    }

    fn close(&mut self) {
        self.pipe = None;
        self.frames.clear();
        self.is_stalled = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::guard_protocol::read_frame;

    #[test]
    fn frames_keep_their_order_through_a_full_pipe() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let writer = FrameWriter::spawn(pipe.into(), "test").unwrap();
        let large = "x".repeat(1_500_000);
        writer.send_buffered(&"deferred", 2).unwrap();
        assert!(writer.try_send(&large, 2).unwrap());
        assert!(writer.try_send(&"queued", 2).unwrap());
        assert!(!writer.try_send(&"rejected", 2).unwrap());
        let mut read = || read_frame::<String>(&mut reader).unwrap();
        for sent in ["deferred", &large, "queued"] {
            assert!(read().is_some_and(|text| text == sent));
        }
        writer.send(&"direct", 1).unwrap();
        writer.close();
        assert!(writer.try_send(&"late", 2).is_err());
        assert_eq!((read().as_deref(), read()), (Some("direct"), None));
    }
}
