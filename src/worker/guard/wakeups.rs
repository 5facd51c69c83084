//! Wakes the guard's loop for signals and for new command deadlines.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::worker::clock::Moment;

/// How often the guard scans for ownerless orphans. An idle guard does not scan.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// After a signal kills a command, the guard waits this long to receive the same signal. Processes
/// are signalled one by one. The node must learn about the signal before the command's exit.
pub(super) const SIGNAL_TIMEOUT: Duration = Duration::from_millis(250);

/// For this long after receiving a signal, the guard reports exits without waiting for another
/// signal.
pub(super) const SIGNAL_RECENT: Duration = Duration::from_secs(1);

/// The sending side. Clones share the channel.
#[derive(Clone, Debug)]
pub(super) struct WakeupSender(Arc<SenderState>);

#[derive(Debug)]
struct SenderState {
    end: UnixStream,
    progress: Mutex<Progress>,
    on_progress: Condvar,
}

/// What the guard's loop has done about signals.
#[derive(Debug, Default)]
struct Progress {
    /// When a signal was last reported to the node.
    reported_at: Option<Moment>,
    /// The loop has handled all signals that arrived before this time.
    checked_at: Moment,
}

/// The receiving side, owned by the guard's loop.
#[derive(Debug)]
pub(super) struct WakeupReceiver {
    stream: UnixStream,
    /// Each stop signal, and whether it has arrived.
    signals: [(i32, Arc<AtomicBool>); 3],
}

/// Creates the wakeup channel. After this call, stop signals wake the loop instead of killing the
/// process.
pub(super) fn wakeup_channel() -> io::Result<(WakeupSender, WakeupReceiver)> {
    let (stream, end) = UnixStream::pair()?;
    stream.set_nonblocking(true)?;
    end.set_nonblocking(true)?;
    let signals = [SIGHUP, SIGINT, SIGTERM].map(|signal| (signal, Arc::default()));
    // Use handlers, not `SIG_IGN`, so that `exec` restores the default for commands.
    for (signal, has_arrived) in &signals {
        // Set the flag before the wakeup, so that the loop sees the flag.
        signal_hook::flag::register(*signal, Arc::clone(has_arrived))?;
        signal_hook::low_level::pipe::register(*signal, end.try_clone()?)?;
    }
    let state = SenderState { end, progress: Mutex::default(), on_progress: Condvar::new() };
    Ok((WakeupSender(Arc::new(state)), WakeupReceiver { stream, signals }))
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
    pub(super) fn mark_signal_reported(&self, now: Moment) {
        self.lock_progress().reported_at = Some(now);
        self.0.on_progress.notify_all();
    }

    /// Records that the loop has handled all signals that arrived before `at`.
    pub(super) fn mark_signals_checked(&self, at: Moment) {
        self.lock_progress().checked_at = at;
        self.0.on_progress.notify_all();
    }

    /// Waits briefly for the guard to report a signal to the node.
    pub(super) fn wait_for_signal_report(&self) {
        self.wait_briefly_while(|progress| {
            progress.reported_at.is_none_or(|at| at.after(SIGNAL_RECENT) < Moment::now())
        });
    }

    /// Waits briefly for the guard's loop to handle a signal that makes `is_awaited` false.
    /// `is_awaited` may lock the process table, so the loop must not hold that lock when it marks
    /// its progress.
    pub(super) fn wait_for_signal(&self, is_awaited: impl Fn() -> bool) {
        self.wait_briefly_while(|_| is_awaited());
    }

    /// After the timeout, waits for one turn of the guard's loop, which may have stalled.
    fn wait_briefly_while(&self, is_awaited: impl FnMut(&mut Progress) -> bool) {
        let changed = &self.0.on_progress;
        let waited = changed.wait_timeout_while(self.lock_progress(), SIGNAL_TIMEOUT, is_awaited);
        let (progress, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            let timed_out_at = Moment::now();
            self.wake();
            drop(changed.wait_while(progress, |it| it.checked_at < timed_out_at));
        }
    }

    fn lock_progress(&self) -> MutexGuard<'_, Progress> {
        self.0.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WakeupReceiver {
    pub(super) fn drain_wakeups(&mut self) {
        let mut buffer = [0; 64];
        while self.stream.read(&mut buffer).is_ok_and(|count| count > 0) {}
    }

    /// Returns the signals that have arrived since the last call.
    pub(super) fn take_signals(&self) -> impl Iterator<Item = i32> {
        let arrived = self.signals.iter().filter(|(_, flag)| flag.swap(false, Ordering::Relaxed));
        arrived.map(|(signal, _)| *signal)
    }
}

impl AsFd for WakeupReceiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_wait_does_not_time_out_while_the_guard_loop_is_stalled() {
        let (mut stream, end) = UnixStream::pair().unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let state = SenderState { end, progress: Mutex::default(), on_progress: Condvar::new() };
        let (sender, began) = (WakeupSender(Arc::new(state)), Moment::now());
        let own = sender.clone();
        let waiter = std::thread::Builder::new().spawn(move || {
            own.wait_for_signal_report();
            own.lock_progress().reported_at.is_some()
        });
        stream.read_exact(&mut [0]).expect("the timeout wakes the loop");
        sender.mark_signals_checked(began);
        sender.mark_signal_reported(Moment::now());
        sender.mark_signals_checked(Moment::now());
        assert!(waiter.unwrap().join().unwrap());
    }
}
