//! Tracks what is locally durable, and delays messages until the state they refer to is durable.

use std::hash::{Hash, Hasher};

use crate::raft::config::HELD_MAX;
use crate::raft::core::{Raft, Role};
use crate::raft::effects::{Offer, Persist};
use crate::raft::fingerprint::{Names, hash_hard_state, hash_meta};
use crate::raft::message::{HardState, Message, SnapshotMeta};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, TICK_MS};

/// A disk counts as slow only after this many slow writes in a row.
const SYNCS_KEPT: usize = 3;

/// How long the duration of a write says something about an idle disk.
const SYNCS_VALID_TICKS: u64 = 60_000 / TICK_MS;

/// Output that waits until the term and vote are durable.
#[derive(Clone, Debug)]
pub(super) enum DeferredOutput {
    Message(NodeId, Message),
    /// A response to a snapshot offer.
    Offer(NodeId, Index, Offer),
}

/// The batch that the disk is writing.
#[derive(Clone, Debug)]
struct InFlightBatch {
    seq: u64,
    hard: Option<HardState>,
    has_reset: bool,
    healed: bool,
    /// The last entry that this batch makes durable. A truncation lowers this index immediately.
    /// Otherwise, the batch would write the old entries, and their replacements would count as
    /// durable.
    upto: Index,
    since: u64,
}

/// The state of the disk. Invariant: `durable_index < unwritten <= last_index + 1`.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    durable_hard: HardState,
    /// The last term and vote that were submitted for writing.
    written_hard: HardState,
    durable_index: Index,
    /// The first entry that has not been submitted for writing yet.
    unwritten: Index,
    /// A snapshot that will replace the log when the next batch is written.
    reset: Option<SnapshotMeta>,
    outstanding: Option<InFlightBatch>,
    seq: u64,
    /// How long the last batches took, and when the last one ended.
    recent_ticks: [u64; SYNCS_KEPT],
    synced_at: u64,
}

impl Disk {
    /// Creates the initial state, in which everything on disk is durable.
    pub(super) fn new(hard: HardState, last_index: Index) -> Self {
        Self {
            durable_hard: hard,
            written_hard: hard,
            durable_index: last_index,
            unwritten: last_index.next(),
            reset: None,
            outstanding: None,
            seq: 0,
            recent_ticks: [0; SYNCS_KEPT],
            synced_at: 0,
        }
    }

    /// Returns the last index at which the log on disk matches the log in memory.
    pub(super) fn durable_index(&self) -> Index {
        if is_planted(Bug::AckBeforeSync) {
            return self.unwritten.prev();
        }
        self.durable_index
    }

    pub(super) fn is_writing(&self) -> bool {
        self.outstanding.is_some()
    }

    /// Returns whether a snapshot has replaced the log in memory but not yet on disk.
    pub(super) fn has_pending_reset(&self) -> bool {
        self.reset.is_some() || self.outstanding.as_ref().is_some_and(|batch| batch.has_reset)
    }

    /// Records a truncation in memory. Entries from `from` on are no longer considered durable.
    pub(super) fn truncate_from(&mut self, from: Index) {
        self.durable_index = self.durable_index.min(from.prev());
        self.unwritten = self.unwritten.min(from);
        if let Some(batch) = &mut self.outstanding {
            batch.upto = batch.upto.min(from.prev());
        }
    }

    /// Records that a snapshot has replaced the log in memory. Until the replacement is durable, no
    /// entry is considered durable. Underestimating the durable index is always safe.
    fn reset_to_snapshot(&mut self, meta: &SnapshotMeta) {
        self.truncate_from(Index(1));
        self.unwritten = meta.index.next();
        self.reset = Some(meta.clone());
    }

    pub(super) fn hash_state<H: Hasher>(&self, names: &impl Names, into: &mut H) {
        let Self {
            durable_hard,
            written_hard,
            durable_index,
            unwritten,
            reset,
            outstanding,
            seq: _,
            recent_ticks: _,
            synced_at: _,
        } = self;
        hash_hard_state(*durable_hard, names, into);
        hash_hard_state(*written_hard, names, into);
        (durable_index, unwritten, reset.is_some(), outstanding.is_some()).hash(into);
        if let Some(meta) = reset {
            hash_meta(meta, into);
        }
        if let Some(InFlightBatch { seq: _, hard, has_reset, upto, since: _, healed }) = outstanding
        {
            (hard.is_some(), has_reset, upto, healed).hash(into);
            if let Some(hard) = hard {
                hash_hard_state(*hard, names, into);
            }
        }
    }

    pub(super) fn assert_invariants(&self, hard: HardState, last_index: Index) {
        assert!(self.durable_index <= last_index, "the durable index is past the log's end");
        assert!(self.durable_index < self.unwritten, "an unwritten entry is marked durable");
        assert!(self.unwritten <= last_index.next(), "the written index is past the log's end");
        assert!(self.durable_hard.term <= hard.term, "the term decreased");
    }
}

impl Raft {
    /// Notes that batch `seq` of [`crate::raft::effects::Effects::persist`] is durable.
    ///
    /// # Panics
    /// If that batch is not outstanding.
    pub fn persisted(&mut self, seq: u64) {
        let batch = self.disk.outstanding.take().expect("a batch must be outstanding");
        assert_eq!(batch.seq, seq, "the persisted batch is not the outstanding batch");
        self.disk.durable_index = self.disk.durable_index.max(batch.upto);
        if let Some(hard) = batch.hard {
            self.disk.durable_hard = hard;
        }
        if batch.healed {
            self.finish_healing();
        }
        if self.is_hard_state_durable() {
            self.flush_deferred_output();
        }
        let sync_ticks = self.now - batch.since;
        self.disk.recent_ticks.rotate_left(1);
        self.disk.recent_ticks[SYNCS_KEPT - 1] = sync_ticks;
        self.disk.synced_at = self.now;
        let has_voted = batch.hard.is_some_and(|hard| hard.vote.is_some());
        if self.role == Role::Leader {
            self.advance_commit();
        } else if has_voted && self.is_hard_state_durable() && self.leader.is_none() {
            self.on_vote_synced(sync_ticks);
        }
    }

    /// Returns how long a write takes: the shortest of the last few, so that one stall does not
    /// count. Returns 0 if nothing was written for a minute.
    pub(crate) fn min_recent_sync_ticks(&self) -> u64 {
        let is_recent = self.now - self.disk.synced_at < SYNCS_VALID_TICKS;
        self.disk.recent_ticks.into_iter().min().filter(|_| is_recent).unwrap_or(0)
    }

    /// Returns how long the current write has been outstanding, or 0.
    pub(crate) fn pending_write_age_ticks(&self) -> u64 {
        self.disk.outstanding.as_ref().map_or(0, |batch| self.now - batch.since)
    }

    /// Returns whether the current term and vote are durable.
    pub(super) fn is_hard_state_durable(&self) -> bool {
        self.disk.durable_hard == self.hard
    }

    /// Returns whether the disk has hung. A node with a hung disk must not lead, because its
    /// heartbeats would hide the failure.
    pub(super) fn is_disk_hung(&self) -> bool {
        self.pending_write_age_ticks() > self.config.disk_hung_ticks
    }

    /// Sends a message as soon as the current term and vote are durable. Held messages are dropped
    /// when the term changes, because they would arrive stale.
    pub(super) fn send_when_durable(&mut self, to: NodeId, message: Message) {
        if self.is_hard_state_durable() {
            self.out.send.push((to, message));
        } else if self.held.len() < HELD_MAX {
            self.held.push(DeferredOutput::Message(to, message));
        }
    }

    /// Responds to a snapshot offer as soon as the current term and vote are durable.
    pub(super) fn respond_to_snapshot_offer(&mut self, to: NodeId, index: Index, offer: Offer) {
        if self.is_hard_state_durable() {
            self.out.offers.push((to, index, offer));
        } else if self.held.len() < HELD_MAX {
            self.held.push(DeferredOutput::Offer(to, index, offer));
        }
    }

    fn flush_deferred_output(&mut self) {
        for held in self.held.drain(..) {
            match held {
                DeferredOutput::Message(to, message) => self.out.send.push((to, message)),
                DeferredOutput::Offer(to, index, offer) => self.out.offers.push((to, index, offer)),
            }
        }
    }

    /// Replaces the log and the state machine with a snapshot. The next batch makes this durable.
    pub(super) fn reset_to_snapshot(&mut self, meta: &SnapshotMeta) {
        self.disk.reset_to_snapshot(meta);
        self.log.reset_to_snapshot(meta);
        self.configurations.reset_to_snapshot(meta);
        self.update_peers_from_config();
        self.apply_state = crate::raft::apply::ApplyState::default();
        self.commit_index = meta.index;
        self.applied_index = meta.index;
        self.snapshot_index = meta.index;
    }

    #[cfg(feature = "server")]
    pub(crate) fn set_persist_bytes_max(&mut self, bytes: usize) {
        self.config.persist_bytes_max = bytes;
    }

    /// Emits one bounded batch of pending writes, unless a batch is outstanding.
    pub(super) fn emit_write_batch(&mut self) {
        let healed = self.has_reached_healing_target();
        let disk = &mut self.disk;
        let last_index = self.log.last_index();
        let hard = (disk.written_hard != self.hard).then_some(self.hard);
        let idle = hard.is_none() && disk.reset.is_none() && disk.unwritten > last_index;
        let idle = idle && !healed;
        if idle || disk.outstanding.is_some() {
            return;
        }
        let mut entries = Vec::new();
        if disk.unwritten <= last_index {
            let count_max = self.config.persist_entries_max as u64;
            let to = last_index.min(Index(disk.unwritten.0 + count_max - 1));
            let slice =
                self.log.copy_in_memory_entries(disk.unwritten, to, self.config.persist_bytes_max);
            entries = slice.expect("entries stay in memory until they are durable");
        }
        disk.unwritten = entries.last().map_or(disk.unwritten, |entry| entry.index.next());
        let upto = disk.unwritten.prev();
        let reset = disk.reset.take();
        disk.seq += 1;
        disk.written_hard = self.hard;
        disk.outstanding = Some(InFlightBatch {
            seq: disk.seq,
            hard,
            has_reset: reset.is_some(),
            healed,
            upto,
            since: self.now,
        });
        let hard = hard.map(|hard| match is_planted(Bug::VoteNotPersisted) {
            true => HardState { vote: None, ..hard },
            false => hard,
        });
        self.out.persist = Some(Persist {
            seq: disk.seq,
            hard_state: hard,
            reset,
            entries,
            // The stored commit index must not exceed this batch's last entry. Otherwise, a crash
            // could make superseded entries look committed.
            commit_index: self.commit_index.min(upto),
            healed,
        });
    }
}
