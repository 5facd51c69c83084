//! Handles a shortage of memory or disk space. The leader rejects new jobs, and purges completed
//! and cancelled jobs. Failed jobs are work still to be done, so they stay.

use std::collections::BTreeMap;

use crate::jobs::command::Command;
use crate::jobs::job::NewJob;
use crate::replica::capacity::memory::{Memory, Room};
use crate::replica::core::Replica;
use crate::replica::waiters::Waits;
use crate::types::{Index, JobId, NodeId, TICK_MS, Ticks};
use crate::wire::message::Refusal;

/// How long a peer's report of a shortage is valid: 15 s. Peers repeat it every 5 s.
const PEER_SHORT_TICKS: u64 = 15_000 / TICK_MS;

/// How often the leader advances the log clock while submits are being rejected. Most entries are
/// submits, so without these extra entries old jobs would never expire.
const CLOCK_TICKS: u64 = 1_000 / TICK_MS;

/// During a memory shortage, completed and cancelled jobs may use 1/16 of the queue's memory. A
/// queue that has drained can then accept jobs again soon.
const FINISHED_DIVISOR: u64 = 16;

/// While disk space is low, completed and cancelled jobs may still use two segments, or 1/8 of a
/// segment if no job could start otherwise.
const FINISHED_SEGMENTS_KEPT: u64 = 2;
const FINISHED_SEGMENT_DIVISOR: u64 = 8;

/// Maximum number of jobs that one entry purges. The next purge is proposed after that entry is
/// applied.
const PURGED_MAX: usize = 256;

const RETRY_AFTER_MS: u64 = 1_000;

/// When each peer last reported a shortage.
#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct PeerShortages(BTreeMap<NodeId, Ticks>);

impl PeerShortages {
    pub(in crate::replica) fn record_shortage(&mut self, peer: NodeId, now: Ticks) {
        self.0.insert(peer, now);
    }

    /// Returns whether a peer has recently reported a shortage.
    pub(in crate::replica) fn has_recent_shortage(&self, peer: NodeId, now: Ticks) -> bool {
        self.0.get(&peer).is_some_and(|at| now.0.saturating_sub(at.0) < PEER_SHORT_TICKS)
    }

    fn find_peer_with_shortage(&self, now: Ticks) -> Option<NodeId> {
        self.0.keys().copied().find(|peer| self.has_recent_shortage(*peer, now))
    }
}

#[derive(Debug, Default)]
pub(in crate::replica) struct Shortage {
    room: Room,
    pub(in crate::replica) peers: PeerShortages,
    /// The queue's size when this leader's shortage began. [`FINISHED_DIVISOR`] is a fraction of
    /// this size. If it used the current size, each purge would shrink the share until no job was
    /// left.
    initial_bytes: Option<u64>,
    /// The last entry that purged jobs because of a shortage.
    purge_index: Option<Index>,
    /// When the log's clock was last advanced.
    clock_advanced_at: Ticks,
}

impl<W> Replica<W> {
    /// Records a memory sample. During a shortage, drops the images for point-in-time reads. Those
    /// images keep purged jobs in memory.
    pub(in crate::replica) fn record_memory_sample(&mut self, memory: Memory) {
        self.capacity.memory.room.look(memory, self.machine.memory_bytes());
        if self.capacity.memory.room.is_full() {
            self.out.discard.extend(self.reads.past.reset(&self.machine));
        }
    }

    /// Returns whether this node has no memory for more jobs.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.memory_sample_if_low().is_some()
    }

    pub(in crate::replica) fn memory_sample_if_low(&self) -> Option<Memory> {
        self.capacity.memory.room.short_of(self.machine.memory_bytes())
    }

    /// Rejects a submit if this node or another voter is short of memory.
    pub(super) fn low_memory_rejection(&self) -> Option<Refusal> {
        let text = match (
            self.memory_sample_if_low(),
            self.capacity.memory.peers.find_peer_with_shortage(self.now),
        ) {
            (Some(memory), _) => {
                format!("node {} has too little left of {memory}", self.config.raft.id)
            }
            (None, Some(peer)) => format!("node {peer} has too little memory left"),
            (None, None) => return None,
        };
        let text = format!(
            "{text} to accept more jobs: retry when some jobs have finished, cancel jobs, purge \
             failed jobs, or add memory"
        );
        Some(Refusal::exhausted(text, RETRY_AFTER_MS))
    }

    pub(in crate::replica) fn capacity_rejection(&self) -> Option<Refusal> {
        self.low_memory_rejection().or_else(|| self.low_disk_rejection())
    }

    /// Rejects a new job if memory or disk space is low. A job that is already in the queue is not
    /// rejected.
    pub(in crate::replica) fn capacity_rejection_for(&self, job: &NewJob) -> Option<Refusal> {
        self.capacity_rejection().filter(|_| self.machine.is_new(job))
    }

    /// Proposes purges of completed and cancelled jobs while memory or disk space is low.
    pub(in crate::replica) fn purge_if_memory_or_disk_low(&mut self) {
        if self.low_memory_rejection().is_none() {
            self.capacity.memory.initial_bytes = None;
            return self.purge_for_disk_space();
        }
        let room = *self.capacity.memory.initial_bytes.get_or_insert(self.machine.memory_bytes());
        if self.is_purge_pending() {
            return;
        }
        let ids = self.machine.ended_beyond(room / FINISHED_DIVISOR, u64::MAX, PURGED_MAX);
        self.purge_retained_elements_else_jobs(ids, "memory");
    }

    fn purge_for_disk_space(&mut self) {
        let bytes = self.bytes_to_purge();
        if bytes == 0 || self.is_purge_pending() {
            return;
        }
        let segment_bytes = self.capacity.disk.segment_bytes;
        let least = match self.jobs_await_disk_space() {
            true => segment_bytes / FINISHED_SEGMENT_DIVISOR,
            false => segment_bytes * FINISHED_SEGMENTS_KEPT,
        };
        let kept = self.machine.counts().finished_bytes.saturating_sub(bytes).max(least);
        self.purge_retained_elements_else_jobs(
            self.machine.finished_beyond(kept, PURGED_MAX),
            "disk",
        );
    }

    /// Returns whether a job has just had to wait, because the disks had no room for its output.
    pub(in crate::replica) fn jobs_await_disk_space(&self) -> bool {
        let blocked_at = self.leader.as_ref().and_then(|leader| leader.output_blocked_at);
        blocked_at.is_some_and(|at| self.now.0 - at.0 < CLOCK_TICKS)
    }

    /// Returns whether the last purge is still unapplied.
    fn is_purge_pending(&self) -> bool {
        self.capacity.memory.purge_index.is_some_and(|index| self.machine.applied_index() < index)
    }

    /// Proposes to purge these jobs. While there are spare elements, it purges those instead.
    fn purge_retained_elements_else_jobs(&mut self, ids: Vec<JobId>, scarce: &str) {
        let spares = self.machine.oldest_retained_elements(PURGED_MAX);
        let ids = if spares.is_empty() { ids } else { spares };
        if !ids.is_empty() {
            log::info!("low on {scarce}: purging {} completed or cancelled jobs", ids.len());
            let command = Command::DropJob(ids);
            self.capacity.memory.purge_index = self.propose(command, self.now, Waits::Nobody);
        } else if self.capacity_rejection().is_some() {
            self.propose_clock_tick_if_due();
        }
    }

    /// Advances the log's clock, so that old jobs expire.
    fn propose_clock_tick_if_due(&mut self) {
        if self.now.0.saturating_sub(self.capacity.memory.clock_advanced_at.0) >= CLOCK_TICKS {
            self.capacity.memory.clock_advanced_at = self.now;
            self.propose(Command::Tick, self.now, Waits::Nobody);
        }
    }
}
