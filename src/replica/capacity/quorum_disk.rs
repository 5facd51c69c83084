//! The leader's decisions about disk space. The cluster serves as long as the leader and a majority
//! have room, and a follower without room stops receiving entries until it has some again.

use crate::jobs::command::Pair;
use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;
use crate::queue::machine::Machine;
use crate::queue::query::why_disk::OutputRoom;
use crate::raft::quorum::majority;
use crate::replica::core::Replica;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, NodeId};
use crate::wire::message::Refusal;
use crate::wire::peer::condition::DiskRoom;

const RETRY_AFTER_MS: u64 = 1_000;

/// Jobs are purged in steps of this fraction of the queue, because each step needs a snapshot.
const PURGE_DIVISOR: u64 = 8;

impl<W> Replica<W> {
    /// Estimates a member's room, if it is known.
    pub(in crate::replica) fn disk_headroom_of(&self, id: NodeId) -> Option<DiskRoom> {
        if id == self.raft.id() {
            return self.own_disk_headroom();
        }
        let report = self.health.recent_report_of(id, self.now)?;
        Some(report.condition.disk?.adjusted_for_usage_change(report.usage, self.disk_usage()))
    }

    fn voter_ids(&self) -> impl Iterator<Item = NodeId> {
        self.raft.configuration().voters.iter().map(|voter| voter.id)
    }

    pub(in crate::replica) fn is_short_of_disk(&self, id: NodeId) -> bool {
        self.disk_headroom_of(id).is_some_and(|room| room.lacks_space_or_inodes())
            || self.bytes_required_to_catch_up(id).is_some()
    }

    /// Returns whether the voters that keep up and satisfy `is_fit` are a majority. A new leader
    /// does not count its dead predecessor, whose last message is still recent.
    pub(in crate::replica) fn has_in_sync_majority_where(
        &self,
        is_fit: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_in_sync = |id| self.is_keeping_up(id) && self.raft.has_acknowledged_entries(id);
        let fit = self.voter_ids().filter(|id| is_in_sync(*id) && is_fit(*id));
        fit.count() >= majority(self.voter_ids().count())
    }

    /// Returns the smallest `cost` that no voter of some majority exceeds.
    fn lowest_cost_for_majority(&self, cost: impl Fn(NodeId) -> u64) -> u64 {
        let mut costs: Vec<u64> =
            self.voter_ids().filter(|id| self.is_keeping_up(*id)).map(cost).collect();
        costs.sort_unstable();
        costs.into_iter().take(majority(self.voter_ids().count())).next_back().unwrap_or(0)
    }

    /// Returns a node whose full disk stops submits, if any.
    pub(in crate::replica) fn node_blocking_submits(&self) -> Option<NodeId> {
        if self.is_disk_short() {
            return Some(self.raft.id());
        }
        let short = self.voter_ids().find(|id| self.is_short_of_disk(*id))?;
        let is_spare = self.has_in_sync_majority_where(|id| !self.is_short_of_disk(id));
        (!is_spare || is_planted(Bug::ShortageOfOneStopsAll)).then_some(short)
    }

    /// Rejects a submit unless this node and a majority have room.
    pub(super) fn low_disk_rejection(&self) -> Option<Refusal> {
        let id = self.node_blocking_submits()?;
        let what = match self.disk_headroom_of(id).is_some_and(|room| room.lacks_inodes) {
            true => "is nearly full of files: free some inodes there",
            false => {
                "is nearly full: free some space there, purge failed jobs, or retry when there are \
                 fewer jobs"
            }
        };
        let text = format!("the disk of node {id} {what}. `raftq cluster status` has the details");
        Some(Refusal::exhausted(text, RETRY_AFTER_MS))
    }

    /// Rejects a checkpoint only if there is no room for output either. Jobs that save steps can
    /// therefore drain a queue that has filled the disks.
    pub(in crate::replica) fn checkpoint_disk_rejection(&self, bytes: usize) -> Option<Refusal> {
        self.low_disk_rejection()
            .filter(|_| self.quorum_disk_bytes_free_for_output() < bytes as u64)
    }

    /// Returns how many bytes of completed jobs to purge for a majority to have room. A node that
    /// is still deleting its own files needs none, and a lone leader hands over instead.
    pub(super) fn bytes_to_purge(&self) -> u64 {
        let deficit = |id| {
            self.disk_headroom_of(id)
                .map_or(0, |room| self.capacity.disk.queue_bytes_to_free(&room))
        };
        if self.voter_ids().all(|id| deficit(id) == 0) {
            return 0;
        }
        match self.lowest_cost_for_majority(|id| {
            if self.is_node_reclaiming_space(id) { 0 } else { deficit(id) }
        }) {
            0 => 0,
            bytes => bytes.saturating_add(self.machine.bytes() / PURGE_DIVISOR),
        }
    }

    fn is_node_reclaiming_space(&self, id: NodeId) -> bool {
        match id == self.raft.id() {
            true => self.is_reclaiming_space(),
            false => self.disk_headroom_of(id).is_some_and(|room| room.is_reclaiming),
        }
    }

    /// Returns whether a node could lead without rejecting submits or purging jobs.
    pub(in crate::replica) fn has_disk_space_to_lead(&self, id: NodeId) -> bool {
        self.disk_headroom_of(id)
            .is_none_or(|it| !it.lacks_inodes && self.capacity.disk.queue_bytes_to_free(&it) == 0)
    }

    fn disk_bytes_free_for_output(&self, id: NodeId) -> u64 {
        self.disk_headroom_of(id).map_or(u64::MAX, |room| room.output_bytes)
    }

    /// Returns how much output this node and a majority can store.
    fn quorum_disk_bytes_free_for_output(&self) -> u64 {
        let of_majority = u64::MAX
            - self.lowest_cost_for_majority(|id| u64::MAX - self.disk_bytes_free_for_output(id));
        of_majority.min(self.disk_bytes_free_for_output(self.raft.id()))
    }

    /// Returns whether there is room for the largest outputs of all attempts, and of `more`.
    pub(in crate::replica) fn has_room_for_max_outputs(&self, more: usize) -> bool {
        let proposed = self.leader.as_ref().map_or(0, |leader| leader.assignments.len());
        let attempts = self.machine.counts().running + (proposed + more) as u64;
        let bytes = attempts.saturating_mul(KEEP_OUTPUT_BYTES_MAX as u64);
        self.voter_ids().all(|id| self.disk_bytes_free_for_output(id) >= bytes)
            || self.quorum_disk_bytes_free_for_output() >= bytes
    }

    /// Returns how many of these jobs may start, if every attempt may produce all the output that
    /// its job keeps. Counts those jobs as started.
    pub(in crate::replica) fn reserve_output_space(&mut self, pairs: &[Pair]) -> usize {
        let bound = self.leader.as_mut().and_then(|leader| leader.output_bytes_bound.take());
        if self.has_room_for_max_outputs(pairs.len()) {
            return pairs.len();
        }
        let room = self.quorum_disk_bytes_free_for_output();
        let wanted: u64 = pairs.iter().map(|pair| self.output_limit(pair.job)).sum();
        // The bound includes finished attempts. Only when it is in the way are all counted again.
        let mut bytes = bound
            .filter(|it| it + wanted <= room)
            .unwrap_or_else(|| self.sum_of_active_attempt_output_limits());
        let fits = |pair: &&Pair| {
            bytes += self.output_limit(pair.job);
            bytes <= room
        };
        let count = pairs.iter().take_while(fits).count();
        self.leader.iter_mut().for_each(|leader| leader.output_bytes_bound = Some(bytes));
        count
    }

    /// Returns the total output that the running and the proposed attempts may keep.
    fn sum_of_active_attempt_output_limits(&self) -> u64 {
        let running = self.machine.workers().flat_map(|worker| worker.running.values().copied());
        let proposed = self.leader.iter().flat_map(|leader| leader.assignments.job_worker_pairs());
        running.chain(proposed.map(|pair| pair.job)).map(|id| self.output_limit(id)).sum()
    }

    fn output_limit(&self, id: JobId) -> u64 {
        let limit = self.machine.job(id).map_or(0, |job| job.options().output_limit() as u64);
        limit.min(self.attempt_output_bytes_max())
    }

    /// The simulator's segments are smaller than an output.
    fn attempt_output_bytes_max(&self) -> u64 {
        self.capacity.disk.segment_bytes / 16
    }

    /// Returns an image of the queue for a read, which can explain a wait for disk space.
    pub(in crate::replica) fn image_for_read(&self) -> Machine {
        // A follower knows only its own disk and the leader's.
        let of_leader =
            self.raft.leader().map_or(u64::MAX, |id| self.disk_bytes_free_for_output(id));
        let room = (!self.has_room_for_max_outputs(1)).then(|| OutputRoom {
            free_bytes: self.quorum_disk_bytes_free_for_output().min(of_leader),
            attempt_bytes_max: self.attempt_output_bytes_max(),
        });
        self.machine.image_with_output_room(room)
    }

    /// Returns whether a follower's disk is full, and the others form a majority with room. A
    /// paused follower counts as full for as long as it is short of space.
    pub(in crate::replica) fn should_pause_for_full_disk(
        &self,
        id: NodeId,
        is_paused: bool,
    ) -> bool {
        let is_full = |room: DiskRoom| {
            room.lacks_space_or_inodes()
                && (is_paused || self.capacity.disk.is_too_full_for_entries(&room))
        };
        self.disk_headroom_of(id).is_some_and(is_full)
            && self.has_in_sync_majority_where(|other| other != id && !self.is_short_of_disk(other))
    }

    /// Returns whether a queue of this size is enough smaller than a follower's copy to matter.
    pub(in crate::replica) fn would_queue_size_relieve(&self, id: NodeId, bytes: u64) -> bool {
        let room = self.health.recent_report_of(id, self.now).and_then(|it| it.condition.disk);
        room.is_some_and(|it| self.capacity.disk.is_relieved_by_queue(&it, bytes))
    }
}
