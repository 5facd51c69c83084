//! Wakes the guard's loop for signals and for new command deadlines.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::worker::clock::Moment;

/// How often the guard scans for ownerless orphans. An idle guard does not scan.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// After a signal kills a command, the guard waits this long to receive the same signal. Processes
/// are signalled one by one. The node must learn about the signal before the command's exit.
const SIGNAL_TIMEOUT: Duration = Duration::from_millis(250);

/// For this long after receiving a signal, the guard reports exits without waiting for another
/// signal.
const SIGNAL_RECENT: Duration = Duration::from_secs(1);

/// The sending side. Clones share the channel.
#[derive(Clone, Debug)]
pub(super) struct WakeupSender(Arc<SenderState>);

#[derive(Debug)]
struct SenderState {
    end: UnixStream,
    /// When a signal was last reported to the node.
    signal_reported: Mutex<Option<Moment>>,
    on_report: Condvar,
}

/// The receiving side, owned by the guard's loop.
#[derive(Debug)]
pub(super) struct WakeupReceiver {
    stream: UnixStream,
    signalled: Arc<AtomicBool>,
}

/// Creates the wakeup channel. After this call, stop signals wake the loop instead of killing the
/// process.
pub(super) fn wakeup_channel() -> io::Result<(WakeupSender, WakeupReceiver)> {
    let (stream, end) = UnixStream::pair()?;
    stream.set_nonblocking(true)?;
    end.set_nonblocking(true)?;
    let signalled = Arc::new(AtomicBool::new(false));
    // Use handlers, not `SIG_IGN`, so that `exec` restores the default for commands.
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        // Set the flag before the wakeup, so that the loop sees the flag.
        signal_hook::flag::register(signal, Arc::clone(&signalled))?;
        signal_hook::low_level::pipe::register(signal, end.try_clone()?)?;
    }
    let state = SenderState { end, signal_reported: Mutex::default(), on_report: Condvar::new() };
    Ok((WakeupSender(Arc::new(state)), WakeupReceiver { stream, signalled }))
}

impl WakeupSender {
    /// Wakes the guard's loop. If the socket is full, a wakeup is already pending.
    pub(super) fn wake(&self) {
        if let Err(error) = (&self.0.end).write(&[0])
            && error.kind() != ErrorKind::WouldBlock
        {
            log::debug!("cannot wake the guard's loop: {error}");
        }
    }

    /// Records that a signal was reported to the node, and wakes the threads waiting for that
    /// report.
    pub(super) fn signal_reported(&self, now: Moment) {
        *self.0.signal_reported.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
        self.0.on_report.notify_all();
    }

    /// Waits briefly for the guard to report a signal to the node. Returns `false` on timeout.
    pub(super) fn await_signal(&self) -> bool {
        let signal_reported = self.0.signal_reported.lock().unwrap_or_else(PoisonError::into_inner);
        let is_unreported = |signal_reported: &mut Option<Moment>| {
            signal_reported.is_none_or(|at| at.after(SIGNAL_RECENT) < Moment::now())
        };
        let waited =
            self.0.on_report.wait_timeout_while(signal_reported, SIGNAL_TIMEOUT, is_unreported);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}

impl WakeupReceiver {
    /// Drains the wakeups. Returns whether a signal has arrived since the last call.
    pub(super) fn drain_wakeups(&mut self) -> bool {
        let mut buffer = [0; 64];
        while self.stream.read(&mut buffer).is_ok_and(|count| count > 0) {}
        self.signalled.swap(false, Ordering::Relaxed)
    }
}

impl AsFd for WakeupReceiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
