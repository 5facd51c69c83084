//! Refuses the requests that waited while this process stood still.
//!
//! The caller of such a request has probably given up and repeated it on another node, so applying
//! it now could undo newer writes. A request's deadline does not prevent that, because it starts
//! when the request is read, and the kernel does not tell when the request arrived.
//!
//! Each stall therefore starts a new [`StallEpoch`]. A request belongs to the epoch in which its
//! socket was last found empty, and may be served or forwarded only during that epoch. A request
//! that has reached the Raft thread's channels has a deadline, which the replica checks.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use async_std::channel::{self, Receiver, Sender};
use futures::StreamExt;
use futures::future::{Either, select};

use crate::clock;
use crate::tasks;
use crate::types::{TICK_MS, Ticks};
use crate::wire::message::Refusal;

/// A longer pause is a stall. It equals the time that a request has to commit.
const STALL_TICKS: u64 = 5_000 / TICK_MS;

/// How often the socket threads prove that they are running.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// A sender whose window was full has more old requests, which follow once the socket is read. An
/// empty socket therefore proves nothing for this long after the first old request.
const SETTLE_TICKS: u64 = 100 / TICK_MS;

/// The suggested retry delay, which exceeds [`SETTLE_TICKS`].
const RETRY_MS: u64 = 150;

/// A stall concerns the whole process, as do the threads that serve the sockets.
static STALLS: LazyLock<StallDetector> = LazyLock::new(|| {
    tasks::spawn(async {
        loop {
            tasks::sleep(HEARTBEAT_INTERVAL).await;
            STALLS.record_liveness_tick(clock::ticks());
        }
    });
    StallDetector::new(clock::ticks())
});

/// The time between two stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StallEpoch(u64);

impl StallEpoch {
    pub(crate) fn current() -> Self {
        STALLS.detect_stall_and_get_epoch(clock::ticks())
    }

    /// Fails if the node has stalled since this epoch.
    pub(crate) fn ensure_no_stall_since(self) -> Result<(), Refusal> {
        if self == Self::current() {
            return Ok(());
        }
        let text = "this node stalled for over 5 s while the request waited, so the request was \
                    not served: retry, or use another node";
        Err(Refusal { retry_after_ms: Some(RETRY_MS), ..Refusal::unavailable(text) })
    }
}

/// Counts the stalls.
#[derive(Debug)]
struct StallDetector {
    count: AtomicU64,
    /// When the process was last known to run.
    ran_at: AtomicU64,
    /// This channel carries no messages. A stall closes and replaces it.
    resumed: Mutex<(Sender<()>, Receiver<()>)>,
}

impl StallDetector {
    fn new(now: Ticks) -> Self {
        let resumed = Mutex::new(channel::bounded(1));
        Self { count: AtomicU64::new(0), ran_at: AtomicU64::new(now.0), resumed }
    }

    fn lock_resume_signal(&self) -> MutexGuard<'_, (Sender<()>, Receiver<()>)> {
        self.resumed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Any caller may notice a stall, because any thread may be the first to run after it.
    fn detect_stall_and_get_epoch(&self, now: Ticks) -> StallEpoch {
        let pause = || now.0.saturating_sub(self.ran_at.load(Ordering::SeqCst));
        if pause() > STALL_TICKS {
            let mut resumed = self.lock_resume_signal();
            let ticks = pause();
            if ticks > STALL_TICKS {
                // In this order, a thread that sees no pause also sees the new count.
                self.count.fetch_add(1, Ordering::SeqCst);
                self.ran_at.fetch_max(now.0, Ordering::SeqCst);
                *resumed = channel::bounded(1);
                drop(resumed);
                log::warn!(
                    "this node stalled for {} s, and rejects the requests that waited meanwhile",
                    ticks * TICK_MS / 1000
                );
            }
        }
        StallEpoch(self.count.load(Ordering::SeqCst))
    }

    fn record_liveness_tick(&self, now: Ticks) {
        self.detect_stall_and_get_epoch(now);
        self.ran_at.fetch_max(now.0, Ordering::SeqCst);
    }
}

/// Tracks the earliest epoch in which the input of one socket can have arrived.
#[derive(Debug)]
pub(super) struct InputEpochTracker {
    /// The epoch in which the socket was last found empty.
    since: StallEpoch,
    settling: Option<StaleInputWindow>,
    /// Wakes an idle connection after a stall, so that it finds its socket empty.
    resumed: Receiver<()>,
}

/// Input from the epoch `old` was first read in the epoch `found_in`, and more may follow.
#[derive(Clone, Copy, Debug)]
struct StaleInputWindow {
    old: StallEpoch,
    found_in: StallEpoch,
    until: Ticks,
}

impl InputEpochTracker {
    pub(super) fn from_epoch(since: StallEpoch) -> Self {
        Self { since, settling: None, resumed: STALLS.lock_resume_signal().1.clone() }
    }

    /// Call this before a read, and pass the result to [`Self::record_empty_read`]. The next stall
    /// wakes the task.
    pub(super) fn epoch_before_read(&mut self, cx: &mut Context<'_>) -> StallEpoch {
        while self.resumed.poll_next_unpin(cx).is_ready() {
            self.resumed = STALLS.lock_resume_signal().1.clone();
        }
        StallEpoch::current()
    }

    /// Records that a read found no input, and that no part of a request is buffered.
    pub(super) fn record_empty_read(&mut self, read_in: StallEpoch) {
        self.since = read_in;
    }

    /// Returns the epoch of the input that was just read.
    pub(super) fn input_epoch(&mut self) -> StallEpoch {
        self.update_earliest_arrival_epoch(StallEpoch::current(), clock::ticks())
    }

    fn update_earliest_arrival_epoch(&mut self, current: StallEpoch, now: Ticks) -> StallEpoch {
        if self.since != current && self.settling.is_none_or(|it| it.found_in != current) {
            let until = Ticks(now.0 + SETTLE_TICKS);
            self.settling = Some(StaleInputWindow { old: self.since, found_in: current, until });
        }
        if let Some(settling) = self.settling.filter(|it| now < it.until) {
            self.since = settling.old;
        }
        self.since
    }

    /// Waits for input, and returns it with its epoch. `read` must try the socket when its future
    /// is first polled. After a stall, the future is dropped and created again.
    pub(super) async fn wait_for_input<F: Future>(
        &mut self,
        read: impl Fn() -> F,
    ) -> (F::Output, StallEpoch) {
        loop {
            let read_in = std::future::poll_fn(|cx| Poll::Ready(self.epoch_before_read(cx))).await;
            let mut reading = pin!(read());
            if let Poll::Ready(input) = futures::poll!(reading.as_mut()) {
                return (input, self.since);
            }
            self.record_empty_read(read_in);
            if let Either::Left((input, _)) = select(reading, self.resumed.next()).await {
                return (input, self.since);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pause_above_five_seconds_is_a_stall() {
        let stalls = StallDetector::new(Ticks(1000));
        let resumed = stalls.lock_resume_signal().1.clone();
        stalls.record_liveness_tick(Ticks(1500));
        assert_eq!(stalls.detect_stall_and_get_epoch(Ticks(2000)), StallEpoch(0));
        assert!(!resumed.is_closed());
        assert_eq!(
            stalls.detect_stall_and_get_epoch(Ticks(2001)),
            StallEpoch(1),
            "it is noticed before the next pulse"
        );
        assert!(resumed.is_closed());
        stalls.record_liveness_tick(Ticks(2002));
        assert_eq!(
            stalls.detect_stall_and_get_epoch(Ticks(1999)),
            StallEpoch(1),
            "a thread may have an older reading"
        );
    }

    fn arrivals() -> InputEpochTracker {
        InputEpochTracker { since: StallEpoch(0), settling: None, resumed: channel::bounded(1).1 }
    }

    #[test]
    fn empty_read_advances_the_earliest_arrival_epoch() {
        let mut arrivals = arrivals();
        arrivals.record_empty_read(StallEpoch(1));
        assert_eq!(arrivals.update_earliest_arrival_epoch(StallEpoch(1), Ticks(0)), StallEpoch(1));
    }

    #[test]
    fn input_is_dated_before_a_stall_until_the_socket_backlog_drains() {
        let mut arrivals = arrivals();
        assert_eq!(arrivals.update_earliest_arrival_epoch(StallEpoch(1), Ticks(0)), StallEpoch(0));
        arrivals.record_empty_read(StallEpoch(1));
        assert_eq!(
            arrivals.update_earliest_arrival_epoch(StallEpoch(1), Ticks(SETTLE_TICKS - 1)),
            StallEpoch(0)
        );
        assert_eq!(
            arrivals.update_earliest_arrival_epoch(StallEpoch(1), Ticks(900)),
            StallEpoch(0),
            "it has not paused"
        );
        arrivals.record_empty_read(StallEpoch(1));
        assert_eq!(
            arrivals.update_earliest_arrival_epoch(StallEpoch(1), Ticks(901)),
            StallEpoch(1)
        );
    }
}
