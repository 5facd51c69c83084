//! Prefaults the heap's next pages on a background thread while the queue grows quickly.
//!
//! Jobs stay in memory, so a growing queue keeps touching new pages. Each first touch is a page
//! fault, which would otherwise interrupt the thread that applies the log.
//!
//! mimalloc has no interface for this, so the module guesses: the pages after a new allocation are
//! usually next. A wrongly guessed page stays resident until mimalloc has used and released it.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use nix::libc;

use crate::node::fatal_errors::spawn;
use crate::replica::capacity::memory::Memory;
use crate::storage::threads::lower_priority;
use crate::types::Ticks;

/// The queue grows quickly if it gains this many bytes within [`GROWTH_TICKS`].
const GROWTH_BYTES: u64 = 512 << 10;
const GROWTH_TICKS: u64 = 10;

/// With less free memory, unused pages could take up the node's reserve.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// Bytes to prefault ahead of the allocator. They may remain unused when the growth ends.
const AHEAD_BYTES: usize = 8 << 20;

/// Bytes per system call, and a multiple of every page size. The call may hold the lock on the
/// address space, so it must be short.
const STEP_BYTES: usize = 256 << 10;

/// Maximum number of remembered steps. The allocator often returns to gaps at lower addresses.
const RECENT_STEPS_MAX: usize = 512;

/// After this long without growth, the allocator may have released the remembered steps.
const FORGET_AFTER: Duration = Duration::from_secs(1);

/// The allocator serves blocks of this size from the same region as jobs.
const PROBE_BYTES: usize = 8 << 10;

/// Enough blocks to use up the memory that the allocator has kept for the probing thread.
const PROBES: usize = 32;

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

/// Allows prefaulting in a process that only runs a node. In another program, or with another
/// allocator, the pages after an allocation may belong to anything.
pub(super) fn allow() {
    IS_ALLOWED.store(cfg!(feature = "mimalloc"), Ordering::Relaxed);
}

/// The Raft thread's handle. The background thread ends when the handle is dropped.
pub(super) struct Prefaulter {
    growth: Growth,
    /// Free memory in the last sample, or 0 before the first.
    free_bytes: u64,
    requests: Sender<()>,
}

impl Prefaulter {
    /// Starts the thread if prefaulting is allowed.
    pub(super) fn start() -> Result<Self, String> {
        let (requests, requested) = bounded(1);
        if IS_ALLOWED.load(Ordering::Relaxed) {
            spawn("prefault", move || serve(&requested))?;
        }
        Ok(Self::new(requests))
    }

    fn new(requests: Sender<()>) -> Self {
        Self { growth: Growth::default(), free_bytes: 0, requests }
    }

    pub(super) fn observe_memory(&mut self, memory: &Memory) {
        self.free_bytes = memory.free_bytes;
    }

    /// Records the queue's size in memory. It does not block.
    pub(super) fn observe_queue(&mut self, bytes: u64, now: Ticks) {
        if self.growth.record(bytes, now) && self.free_bytes >= FREE_BYTES_MIN {
            let _pending_or_not_allowed = self.requests.try_send(()).is_err();
        }
    }
}

/// The queue's size at the start of the current interval.
#[derive(Default)]
struct Growth {
    bytes: u64,
    since: Ticks,
}

impl Growth {
    /// Returns `true` each time that the queue has quickly gained another [`GROWTH_BYTES`].
    fn record(&mut self, bytes: u64, now: Ticks) -> bool {
        let is_recent = now.0.saturating_sub(self.since.0) <= GROWTH_TICKS;
        let has_grown = bytes.saturating_sub(self.bytes) >= GROWTH_BYTES;
        if has_grown || !is_recent {
            *self = Self { bytes, since: now };
        }
        has_grown && is_recent
    }
}

/// Runs at low priority. At normal priority, it would only displace the threads that it helps.
fn serve(requests: &Receiver<()>) {
    lower_priority();
    while requests.recv().is_ok() {
        let mut recent = RecentSteps::default();
        loop {
            for step in recent.add_from(next_address()) {
                if let Err(error) = populate(step) {
                    log::trace!("cannot prefault memory: {error}");
                }
            }
            if requests.recv_timeout(FORGET_AFTER).is_err() {
                break;
            }
        }
    }
}

/// Estimates where the allocator will place the next jobs.
fn next_address() -> usize {
    let probes: [Vec<u8>; PROBES] = std::array::from_fn(|_| Vec::with_capacity(PROBE_BYTES));
    std::hint::black_box(&probes).iter().map(|probe| probe.as_ptr().addr()).fold(0, usize::max)
}

/// The addresses of the latest steps, which need not be prefaulted again.
#[derive(Default)]
struct RecentSteps(VecDeque<usize>);

impl RecentSteps {
    /// Adds the steps for [`AHEAD_BYTES`] at `address`, and returns those that are new.
    fn add_from(&mut self, address: usize) -> Vec<usize> {
        let start = address - address % STEP_BYTES;
        let steps = (start..start.saturating_add(AHEAD_BYTES)).step_by(STEP_BYTES);
        let new: Vec<usize> = steps.filter(|step| !self.0.contains(step)).collect();
        self.0.extend(&new);
        self.0.drain(..self.0.len().saturating_sub(RECENT_STEPS_MAX));
        new
    }
}

/// Makes [`STEP_BYTES`] resident as a write would, but without writing (madvise(2)). Fails if the
/// range is unmapped or read-only, and before Linux 5.14.
#[expect(unsafe_code, reason = "no safe interface prefaults memory that the allocator owns")]
fn populate(start: usize) -> io::Result<()> {
    let start = std::ptr::without_provenance_mut(start);
    // SAFETY: `MADV_POPULATE_WRITE` changes neither the contents nor the protection of a page, and
    // raises no signal. Outside the heap, it can at most copy a private page or dirty a shared one.
    match unsafe { libc::madvise(start, STEP_BYTES, libc::MADV_POPULATE_WRITE) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::capacity::memory::Bound;

    fn growth_from(bytes: u64, now: u64) -> Growth {
        Growth { bytes, since: Ticks(now) }
    }

    #[test]
    fn quick_growth_is_reported_each_time_it_reaches_the_threshold() {
        let mut growth = growth_from(1000, 100);
        assert!(!growth.record(1000 + GROWTH_BYTES - 1, Ticks(101)));
        assert!(growth.record(1000 + GROWTH_BYTES, Ticks(100 + GROWTH_TICKS)));
        assert!(!growth.record(1000 + GROWTH_BYTES, Ticks(100 + GROWTH_TICKS)));
        assert!(growth.record(1000 + 2 * GROWTH_BYTES, Ticks(100 + 2 * GROWTH_TICKS)));
    }

    #[test]
    fn slow_growth_and_shrinking_are_not_reported() {
        let mut growth = growth_from(0, 100);
        assert!(!growth.record(GROWTH_BYTES, Ticks(101 + GROWTH_TICKS)));
        assert!(!growth.record(0, Ticks(102 + GROWTH_TICKS)));
        let mut growth = growth_from(0, 0);
        let per_tick = GROWTH_BYTES / GROWTH_TICKS / 2;
        assert!((1..1000).all(|tick| !growth.record(tick * per_tick, Ticks(tick))));
    }

    #[test]
    fn steps_are_aligned_and_not_repeated() {
        let (base, mut recent) = (1 << 30, RecentSteps::default());
        let all: Vec<usize> = (base..base + AHEAD_BYTES).step_by(STEP_BYTES).collect();
        assert_eq!(recent.add_from(base + 1), all);
        assert_eq!(recent.add_from(base + STEP_BYTES), [base + AHEAD_BYTES]);
        assert_eq!(recent.add_from(2 * base).len(), all.len());
        assert_eq!(recent.add_from(base - 1), [base - STEP_BYTES]);
    }

    #[test]
    fn only_the_latest_steps_are_remembered() {
        let mut recent = RecentSteps::default();
        let limit = RECENT_STEPS_MAX * STEP_BYTES;
        (0..limit).step_by(AHEAD_BYTES).for_each(|address| drop(recent.add_from(address)));
        assert!(recent.add_from(0).is_empty());
        assert_eq!(recent.add_from(limit - AHEAD_BYTES + STEP_BYTES), [limit]);
        assert_eq!(recent.add_from(0), [0]);
    }

    #[test]
    fn nothing_is_requested_without_ample_free_memory() {
        let is_requested = |free_bytes: Option<u64>| {
            let (requests, requested) = bounded(1);
            let mut prefaulter = Prefaulter::new(requests);
            if let Some(free_bytes) = free_bytes {
                let memory = Memory { limit_bytes: 1 << 40, free_bytes, bound: Bound::Group };
                prefaulter.observe_memory(&memory);
            }
            prefaulter.observe_queue(GROWTH_BYTES, Ticks(1));
            !requested.is_empty()
        };
        assert!(!is_requested(None));
        assert!(!is_requested(Some(FREE_BYTES_MIN - 1)));
        assert!(is_requested(Some(FREE_BYTES_MIN)));
    }

    #[test]
    fn populating_changes_no_byte() {
        let pattern = || (0..2 * STEP_BYTES).map(|at| at.to_le_bytes()[1]);
        let bytes: Vec<u8> = pattern().collect();
        populate(bytes.as_ptr().addr().next_multiple_of(STEP_BYTES)).expect("Linux 5.14 or later");
        assert!(pattern().eq(std::hint::black_box(bytes)));
    }

    #[test]
    fn populating_fails_for_unmapped_and_read_only_ranges() {
        let constant = "read-only".as_ptr().addr();
        for start in [0, constant - constant % STEP_BYTES, usize::MAX - STEP_BYTES + 1] {
            assert!(populate(start).is_err(), "{start:#x}");
        }
    }
}
