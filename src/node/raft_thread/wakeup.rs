//! Puts the Raft thread to sleep until an input arrives or a timer expires.
//!
//! A `select` over the channels would yield the core several times before and after each sleep, and
//! only the sleeping thread could move its timeout. Any thread can move this timer, so a follower's
//! Raft thread stays asleep while heartbeats are handled inline.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::Wake;
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

/// A sender queues its input and then reads `is_sleeping`. The sleeper sets `is_sleeping` and then
/// checks the queues. At least one side sees the other's write, so no wakeup is lost.
#[derive(Debug)]
pub(in crate::node) struct Wakeup {
    event: OwnedFd,
    timer: OwnedFd,
    is_sleeping: AtomicBool,
}

impl Wakeup {
    pub(in crate::node) fn new() -> io::Result<Self> {
        Ok(Self {
            event: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            is_sleeping: AtomicBool::new(false),
        })
    }

    /// Replaces the timer. An expired timer ends every sleep until it is replaced.
    pub(super) fn set_timer(&self, after: Duration) {
        // Zero would disarm the timer.
        let after = Timespec::try_from(after.max(Duration::from_nanos(1)));
        let it_value = after.expect("a timer is due within seconds");
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        let set = timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once);
        set.expect("a timer accepts any valid time");
    }

    /// Sleeps unless `has_input` returns `true`. The sleep may end early.
    pub(super) fn sleep(&self, has_input: impl FnOnce() -> bool) {
        self.is_sleeping.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        let mut sources = [&self.event, &self.timer].map(|fd| PollFd::new(fd, PollFlags::IN));
        if !has_input() {
            match poll(&mut sources, None) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => unreachable!("poll rejected valid arguments: {error}"),
            }
        }
        self.is_sleeping.store(false, Ordering::SeqCst);
        let [event, _timer] = sources;
        if !event.revents().is_empty() {
            rustix::io::read(&self.event, &mut [0_u8; 8]).expect("the eventfd is readable");
        }
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        fence(Ordering::SeqCst);
        if self.is_sleeping.swap(false, Ordering::SeqCst) {
            let written = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
            written.expect("an eventfd accepts 2^64 - 2 increments");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Fails instead of hanging if `work` sleeps forever.
    fn finishes(work: impl FnOnce(Arc<Wakeup>) + Send + 'static) {
        let (done, finished) = mpsc::channel();
        let run = move || {
            work(Arc::new(Wakeup::new().unwrap()));
            done.send(()).unwrap();
        };
        std::thread::Builder::new().spawn(run).unwrap();
        finished.recv_timeout(Duration::from_secs(30)).expect("the sleep did not end");
    }

    #[test]
    fn input_from_before_the_sleep_prevents_it() {
        finishes(|wakeup| wakeup.sleep(|| true));
    }

    #[test]
    fn wakeup_between_the_check_and_the_sleep_is_not_lost() {
        finishes(|wakeup| {
            wakeup.sleep(|| {
                wakeup.wake_by_ref();
                false
            });
            assert_eq!(rustix::io::read(&wakeup.event, &mut [0_u8; 8]), Err(Errno::AGAIN));
        });
    }

    #[test]
    fn timer_that_is_already_due_ends_every_sleep() {
        finishes(|wakeup| {
            wakeup.set_timer(Duration::from_secs(3600));
            wakeup.set_timer(Duration::ZERO);
            wakeup.sleep(|| false);
            wakeup.sleep(|| false);
        });
    }
}
