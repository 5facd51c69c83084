//! Reads a command's output while waiting for its exit, and forwards the output to the node.

use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::worker::frame_writer::FrameWriter;
use crate::worker::guard::output_buffers::{Outputs, Sink};
use crate::worker::guard::output_excerpt::Excerpt;
use crate::worker::guard::pipes::Pipes;
use crate::worker::guard::wakeups::WakeupSender;
use crate::worker::guard_protocol::{Event, Measurement};
use crate::worker::output_files::Writer;
use crate::worker::proc;

/// Capacity of the event queue. When the queue is full, command threads block. The main loop never
/// blocks on this queue.
pub(super) const EVENTS_MAX: usize = 256;

/// Polling interval for a process's exit when no pidfd is available.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The channels that carry a command's output and events to the node.
pub(in crate::worker) struct OutputChannels {
    pub(super) sink: Sink,
    pub(in crate::worker) outputs: Outputs,
    pub(super) events: FrameWriter,
    pub(super) notifier: WakeupSender,
}

impl OutputChannels {
    /// Sends an event, or drops it if the queue is full.
    fn try_send(&self, event: &Event) {
        if !self.events.try_send(event, EVENTS_MAX).unwrap_or(false) {
            log::debug!("dropping an output response: the pipe to the node is full");
        }
    }

    /// Queues a measurement, which is written with the next event or within a tick.
    pub(super) fn queue_measurement(&self, measurement: Measurement) {
        if self.events.send_buffered(&measurement, EVENTS_MAX).is_err() {
            log::debug!("the pipe to the node is closed");
        }
    }

    /// Sends an event, blocking if necessary. If the node is not reading, reports are delayed, but
    /// commands are still killed on time.
    pub(super) fn send_event(&self, event: &Event) {
        if self.events.send(event, EVENTS_MAX).is_err() {
            log::debug!("the pipe to the node is closed");
        }
    }
}

/// A pollable handle that reports a process's exit. No other thread may reap the process.
pub(in crate::worker) struct ExitWatch {
    process: Pid,
    /// The pidfd. Without a pidfd, the guard polls the process instead.
    descriptor: Option<OwnedFd>,
}

impl ExitWatch {
    pub(in crate::worker) fn new(process: Pid) -> Self {
        Self { process, descriptor: pidfd_open(process, PidfdFlags::empty()).ok() }
    }

    fn has_exited(&self) -> bool {
        proc::has_exited(self.process)
    }
}

pub(in crate::worker) struct Output<'a> {
    pub(super) pipes: Pipes,
    pub(super) excerpt: Excerpt,
    pub(super) file: Writer<'a>,
    pub(super) channels: &'a OutputChannels,
}

impl Output<'_> {
    /// Reads until a process exits, whether or not the pipe is closed.
    pub(super) fn read_until_exit(&mut self, end: &ExitWatch) {
        while !self.poll_and_read_once(Some(end), None) {}
    }

    /// Waits for output or the process's exit, then reads once. Returns whether the process has
    /// exited.
    pub(in crate::worker) fn poll_and_read_once(
        &mut self,
        end: Option<&ExitWatch>,
        patience: Option<Duration>,
    ) -> bool {
        let descriptor = end.and_then(|end| end.descriptor.as_ref());
        let unwatched = end.filter(|end| end.descriptor.is_none());
        let limits =
            [patience, unwatched.map(|_| EXIT_POLL_INTERVAL), self.file.time_until_flush()];
        let patience = limits.into_iter().flatten().min();
        let watched = descriptor.map(AsFd::as_fd).into_iter().chain(self.pipes.descriptors());
        let mut fds: Vec<_> =
            watched.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let patience = patience.and_then(|span| Timespec::try_from(span).ok());
        match poll(&mut fds, patience.as_ref()) {
            Ok(_) => {}
            Err(Errno::INTR) => return false,
            // The host is probably out of memory. Do not kill the command for that.
            Err(error) => {
                log::debug!("cannot poll a command: {error}");
                std::thread::sleep(EXIT_POLL_INTERVAL);
                return end.is_none_or(ExitWatch::has_exited);
            }
        }
        let mut ready = fds.iter().map(|fd| !fd.revents().is_empty());
        let ended = descriptor.is_some() && ready.next() == Some(true);
        let readable = ready.any(|is_ready| is_ready);
        if readable {
            self.read_pipes_once();
        }
        if !ended && self.file.time_until_flush() == Some(Duration::ZERO) && self.file.flush() {
            self.channels.queue_measurement(Measurement::FileCreated);
        }
        ended || unwatched.is_some_and(ExitWatch::has_exited)
    }

    /// Returns whether a pipe is readable or closed.
    pub(super) fn is_readable_or_closed(&self) -> bool {
        let mut fds: Vec<_> = self
            .pipes
            .descriptors()
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
            .collect();
        poll(&mut fds, Some(&Timespec::default())).is_ok_and(|count| count > 0)
    }

    /// Reads once from the pipes.
    pub(super) fn read_pipes_once(&mut self) {
        self.pipes.read(|stream, bytes| {
            self.excerpt.push(stream, bytes);
            if self.file.push(stream, bytes) {
                self.channels.queue_measurement(Measurement::FileCreated);
            }
            // Never block the command. If a response is dropped, the node retries.
            self.channels
                .sink
                .append_and_serve_reads(bytes)
                .iter()
                .for_each(|seen| self.channels.try_send(seen));
        });
    }
}
