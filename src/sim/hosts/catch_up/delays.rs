//! Catch-ups that a leader's death, a broken link or a lack of space delays. Each must still end.

use crate::raft::quorum::majority;
use crate::sim::cluster::network::Expiring;
use crate::sim::faults::{FaultAction, NodeSet};
use crate::sim::hosts::catch_up::{CatchUpTrial, FOREVER_MS, JOB_BYTES};
use crate::sim::violation::Violation;
use crate::sim::world::node_index;
use crate::types::{JobId, NodeId};

/// On such a link, a follower reports its space several times during a transfer.
const SLOW_JOBS_PER_S: u64 = 20;

/// A leader has written and offered a file that does not fit after this long. It needs 3 s to
/// notice that a node is down, and then waits 5 s for room.
pub(super) const DECLINED_MS: u64 = 12_000;

impl CatchUpTrial {
    /// The follower has room for the whole queue, but only if its partial file counts.
    pub(super) fn run_interrupted_transfer(&mut self) -> Result<(), Violation> {
        let mut ids = self.start_slow_transfer()?;
        let received_jobs = self.rng.u64(70..110);
        self.wait_for_partial_file(received_jobs)?;
        if self.rng.bool() {
            let leader = self.leader()?;
            self.stop_all_but_a_majority_beginning_with(leader);
        } else {
            let for_ms = self.rng.u64(1_000..9_000);
            self.disconnect_small_node(for_ms)?;
            self.stop_all_but_a_majority(FOREVER_MS);
        }
        self.world.network.bandwidth = Expiring::default();
        ids.truncate(1);
        self.purge(ids)
    }

    /// The follower declines a snapshot, and then gets room for the log alone.
    pub(super) fn run_late_space(&mut self) -> Result<(), Violation> {
        let mut ids = self.miss_backlog_without_room()?;
        self.stop_all_but_a_majority(FOREVER_MS);
        self.start_small_node();
        self.run_for(DECLINED_MS)?;
        let leader = self.world.replica(self.leader()?).map(|it| it.raft());
        if leader.is_none_or(|it| it.snapshot_index() < it.commit_index()) {
            return Err("the leader has written no file for the follower; expected one".into());
        }
        if !self.is_full_disk_named() {
            return Err("no finding names the full disk; expected one".into());
        }
        // The leader loses its quorum, and with it all that it knows about the follower.
        if self.rng.bool() {
            self.stop(self.small, 2_000);
            self.run_for(5_000)?;
        }
        self.leave_free(self.small, 2 * ids.len() as u64 * JOB_BYTES);
        ids.truncate(1);
        self.purge(ids)
    }

    /// Returns the missed jobs. They exceed `--log-keep`, and follow the newest ordinary file.
    pub(super) fn miss_backlog_without_room(&mut self) -> Result<Vec<JobId>, Violation> {
        self.choose_small_node()?;
        self.submit_backlog(130..140)?;
        self.run_for(200)?;
        let free_jobs = self.rng.u64(20..30);
        self.stop_without_spare_files(self.small, free_jobs)?;
        let ids = self.submit_backlog(85..100)?;
        self.run_for(200).map(|()| ids)
    }

    /// Fills a disk again after its node has deleted what it can, and stops that node.
    pub(super) fn stop_without_spare_files(
        &mut self,
        id: NodeId,
        free_jobs: u64,
    ) -> Result<(), Violation> {
        for _ in 0..2 {
            self.leave_free(id, free_jobs * JOB_BYTES);
            self.run_for(2_000)?;
        }
        self.stop(id, FOREVER_MS);
        Ok(())
    }

    /// Returns the jobs. The newest file has more than half of them, and the log before it is gone.
    fn start_slow_transfer(&mut self) -> Result<Vec<JobId>, Violation> {
        self.choose_small_node()?;
        self.fill_small_disk(275 * JOB_BYTES..290 * JOB_BYTES)?;
        self.stop(self.small, FOREVER_MS);
        let ids = self.submit_backlog(215..235)?;
        self.run_for(200)?;
        self.limit_links(SLOW_JOBS_PER_S);
        self.start_small_node();
        Ok(ids)
    }

    pub(super) fn limit_links(&mut self, jobs_per_s: u64) {
        self.world.network.bandwidth = Expiring::new(jobs_per_s * JOB_BYTES, u64::MAX);
    }

    pub(super) fn partial_bytes(&self) -> u64 {
        let store = self.world.nodes.get(node_index(self.small)).and_then(|it| it.store.as_ref());
        store.map_or(0, |it| it.snapshots().partial_bytes())
    }

    pub(super) fn wait_for_partial_file(&mut self, jobs: u64) -> Result<(), Violation> {
        self.wait_until("a snapshot begins to arrive", |it| it.partial_bytes() >= jobs * JOB_BYTES)
    }

    pub(super) fn disconnect_small_node(&mut self, for_ms: u64) -> Result<(), Violation> {
        let from = NodeSet::only(self.small);
        let to = from.complement(self.world.plan.nodes);
        self.world.inject_fault(FaultAction::Cut { from, to, both: true, flap_ms: 0, for_ms });
        self.run_for(for_ms)
    }

    pub(super) fn leader(&self) -> Result<NodeId, Violation> {
        self.world.leader().ok_or_else(|| "there is no leader; expected one".into())
    }

    pub(super) fn stop_all_but_a_majority_beginning_with(&mut self, first: NodeId) {
        let others = self.world.nodes.iter().map(|it| it.id).filter(|id| *id != first);
        let ids: Vec<NodeId> = [first].into_iter().chain(others).collect();
        let (count, small) = (ids.len() - majority(ids.len()), self.small);
        for id in ids.into_iter().filter(|id| *id != small).take(count) {
            self.stop(id, FOREVER_MS);
        }
    }
}
