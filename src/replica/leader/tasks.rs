//! The leader's periodic work: it assigns jobs, expires workers, fires crons, and completes the
//! configuration.

use crate::jobs::command::{Command, Pair};
use crate::jobs::job::NewJob;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{
    AheadRequest, Proposed, RoundHints, may_preassign, preassign_with_hints, schedule_ahead,
    schedule_with_hints,
};
use crate::raft::configuration;
use crate::raft::core::Role;
use crate::raft::message::{Configuration, EntryKind};
use crate::replica::core::Replica;
use crate::replica::leader::LeaderState;
use crate::replica::waiters::Waits;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{
    ASSIGNMENTS_PER_ENTRY_MAX, Incarnation, Index, Millis, NodeId, TICK_MS, Ticks, WorkerId,
};
use crate::wire::peer::condition::Handover;

/// Maximum assignments per entry, which keeps turns short. The rest wait for the next turn.
pub(super) const ASSIGNMENTS_MAX: usize = 256;

const _: () = assert!(ASSIGNMENTS_MAX as u64 <= ASSIGNMENTS_PER_ENTRY_MAX);

/// The interval between lease checks: 100 ms.
const LEASE_CHECK_TICKS: u64 = 10;

/// When choosing a successor, the leader avoids followers with more than this many unapplied
/// entries, unless no other follower exists.
const SUCCESSOR_LAG_MAX: u64 = 1000;

/// Maximum workers declared lost by one entry.
const LOST_MAX: usize = 256;

/// After a full outage, the first leader gives workers this much extra time to reconnect: 12 s.
const RETURN_TICKS: u64 = 1200;

/// One `WorkerLost` entry requeues at most this many jobs. An entry for a single worker may exceed
/// the limit. The remaining workers are declared lost at the next lease check.
const LOST_JOBS_MAX: usize = 1024;

/// How long a leader waits to learn the directory ids of all voters. After this time, the leader
/// records the ids that it knows.
const CONFIGURE_TICKS: u64 = 100;

type IsAvailable<'a> = dyn Fn(&WorkerId, Incarnation) -> bool + 'a;

impl<W> Replica<W> {
    /// Creates or drops the leader's state when the role has changed.
    pub(in crate::replica) fn update_state_for_role(&mut self) {
        self.update_clock_offset();
        if !self.deadlines.has_compared_clocks_at(self.now) {
            self.deadlines.detect_clock_jump(self.current_log_time(), self.now);
        }
        self.lease_timers.start_detached_lease_timers(&self.machine, self.now);
        let term = self.raft.term();
        if self.raft.role() != Role::Leader {
            self.cluster.has_seen_leader |= self.raft.leader().is_some();
            if let Some(leader) = self.leader.take() {
                self.proposal_cache.clear();
                let silent_ms = leader.liveness.silent_workers(self.lease_clock_now());
                self.announce_end_of_leadership(Handover { term: leader.term, silent_ms });
            }
        } else if self.leader.as_ref().is_none_or(|leader| leader.term != term) {
            let awaited_handover = self.raft.previous_leader_term();
            self.leader = Some(LeaderState { term, awaited_handover, ..LeaderState::default() });
            self.deadlines.start_term(self.now);
            self.rates.record_leader_term(term);
            self.clock.observe(self.machine.now(), self.now);
            self.initialize_cluster_if_new();
        }
    }

    /// Does the leader's work for one turn. A new leader first waits until it has applied an entry
    /// of its own term, and has reached the floor. Every worker's lease starts when the wait ends.
    pub(in crate::replica) fn run_leader_tasks(&mut self) {
        if !self.raft.own_term_applied() || !self.rise_to_floor() {
            return;
        }
        let lease_now = self.lease_clock_now();
        let Some(leader) = &mut self.leader else { return };
        if leader.leases_checked_at.is_none() {
            leader.leases_checked_at = Some(self.now);
            // After an outage of all hosts, the hosts restart at different times, so allow extra
            // time.
            let grace = if self.cluster.has_seen_leader { 0 } else { RETURN_TICKS };
            leader.liveness.fresh_window(&self.machine, Ticks(lease_now.0.saturating_add(grace)));
            self.cluster.has_seen_leader = true;
        }
        self.inherit_worker_leases(lease_now);
        self.propose_missing_dir_ids();
        self.raise_level_if_ready();
        self.promote_and_readdress_members();
        self.propose_clock_offset_if_skewed();
        self.expire_workers_and_attempts();
        self.schedule_jobs();
        self.fire_crons();
        self.purge_if_memory_or_disk_low();
        self.advance_clock_if_timer_due();
    }

    /// Lets the leases of silent workers continue where the previous leader left them. Otherwise,
    /// frequent elections would keep a dead worker alive.
    fn inherit_worker_leases(&mut self, lease_now: Ticks) {
        let term = self.leader.as_ref().and_then(|leader| leader.awaited_handover);
        let handover = term.and_then(|term| self.handover_report_for(term)).cloned();
        if let Some((leader, handover)) = self.leader.as_mut().zip(handover) {
            leader.awaited_handover = None;
            leader.liveness.inherit_lease_ages(&handover.silent_ms, lease_now);
        }
    }

    /// Assigns pending jobs to workers. The state machine validates each assignment again.
    fn schedule_jobs(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        leader.has_new_heartbeat = false;
        let applied = Some(self.machine.applied_index());
        if leader.idle_at == applied {
            return;
        }
        let pairs = self.choose_assignments(None);
        if !pairs.is_empty() {
            self.propose_assignments(pairs, Command::AssignJob);
        } else if let Some(leader) = &mut self.leader {
            leader.idle_at = applied;
        }
    }

    /// Runs the scheduler on the applied state, or on a prediction.
    pub(super) fn choose_assignments(&mut self, predicted: Option<&Machine>) -> Vec<Pair> {
        self.run_with_scheduler_state(|machine, is_available, proposed, memory| {
            let machine = predicted.unwrap_or(machine);
            schedule_with_hints(machine, is_available, proposed, memory, ASSIGNMENTS_MAX)
        })
    }

    /// Chooses jobs for the full workers that have asked for more.
    pub(super) fn choose_assignments_ahead(
        &mut self,
        predicted: Machine,
        requests: &[AheadRequest],
    ) -> Vec<Pair> {
        self.run_with_scheduler_state(|_, is_available, proposed, memory| {
            schedule_ahead(predicted, is_available, proposed, memory, requests, ASSIGNMENTS_MAX)
        })
    }

    fn run_with_scheduler_state(
        &mut self,
        choose: impl FnOnce(&Machine, &IsAvailable<'_>, &Proposed, &mut RoundHints) -> Vec<Pair>,
    ) -> Vec<Pair> {
        let Some(leader) = &mut self.leader else { return Vec::new() };
        let mut memory = std::mem::take(&mut leader.scheduler);
        let Some(leader) = &self.leader else { return Vec::new() };
        let is_available =
            |worker: &WorkerId, incarnation| self.may_assign_to_worker(leader, worker, incarnation);
        let pairs = choose(&self.machine, &is_available, &leader.assignments.all, &mut memory);
        if let Some(leader) = &mut self.leader {
            leader.scheduler = memory;
        }
        pairs
    }

    pub(super) fn propose_assignments(
        &mut self,
        mut pairs: Vec<Pair>,
        command: fn(Vec<Pair>) -> Command,
    ) -> Option<Index> {
        let fitting = self.reserve_output_space(&pairs);
        if fitting < pairs.len() {
            pairs.truncate(fitting);
            self.leader.as_mut()?.output_blocked_at = Some(self.now);
            pairs.first()?;
        }
        let index = self.propose(command(pairs.clone()), self.now, Waits::Nobody)?;
        self.leader.as_mut()?.assignments.add(index, pairs, &self.machine);
        Some(index)
    }

    /// Finds idle workers for jobs that are about to be proposed. The leader can then write and
    /// send the submit and the assignment together. Returns no pairs unless every job gets a
    /// worker. Also returns no pairs if an unapplied entry could change the order of jobs or the
    /// set of free workers.
    pub(in crate::replica) fn preassign_new_jobs(&mut self, jobs: &[NewJob]) -> Vec<Pair> {
        let Some(leader) = &self.leader else { return Vec::new() };
        let last = self.raft.last_index();
        let is_calm = last == self.machine.applied_index() || last == leader.placed_index;
        if !is_calm || leader.has_new_heartbeat || leader.leases_checked_at.is_none() {
            return Vec::new();
        }
        if !may_preassign(&self.machine, jobs) {
            return Vec::new();
        }
        let is_due = self.machine.next_wake_ms().is_some_and(|at| at <= self.current_log_time());
        if is_due || jobs.len() > ASSIGNMENTS_MAX || !self.has_room_for_max_outputs(jobs.len()) {
            return Vec::new();
        }
        self.run_with_scheduler_state(|machine, is_available, proposed, memory| {
            preassign_with_hints(machine, is_available, proposed, memory, jobs).unwrap_or_default()
        })
    }

    /// Returns whether a worker may be assigned jobs. The built-in worker of a removed node gets no
    /// jobs.
    fn may_assign_to_worker(
        &self,
        leader: &LeaderState,
        worker: &WorkerId,
        incarnation: Incarnation,
    ) -> bool {
        let is_removed = |node| self.raft.configuration().was_removed(node) && worker.is_built_in();
        leader.liveness.takes_jobs(worker, incarnation, self.lease_clock_now())
            && !worker.parse_node_id().is_some_and(is_removed)
    }

    /// Assigns the jobs that were just proposed.
    pub(in crate::replica) fn propose_preassignments(&mut self, pairs: Vec<Pair>) {
        if !pairs.is_empty()
            && let Some(index) = self.propose_assignments(pairs, Command::AssignJob)
            && let Some(leader) = &mut self.leader
        {
            leader.placed_index = index;
        }
    }

    /// Advances the log clock if a timer has expired and no other entry is in flight.
    fn advance_clock_if_timer_due(&mut self) {
        if self.raft.last_index() > self.machine.applied_index() {
            return;
        }
        let timers = [self.machine.next_wake_ms(), self.machine.next_reservation_check_ms()];
        if timers.into_iter().flatten().any(|at| at <= self.current_log_time()) {
            self.propose(Command::Tick, self.now, Waits::Nobody);
        }
    }

    /// Returns whether a timer or a cron is due within `ticks`.
    pub(in crate::replica) fn is_timer_or_cron_due_within(&self, ticks: u64) -> bool {
        let horizon = || Millis(self.current_log_time().0.saturating_add(ticks * TICK_MS));
        let is_cron_due = || {
            let horizon = self.machine.calendar().to_wall_time(horizon());
            self.machine.crons().due(horizon).next().is_some()
                && self.capacity_rejection().is_none()
        };
        self.machine.next_wake_ms().is_some_and(|at| at <= horizon())
            || self.machine.crons().has_slots() && is_cron_due()
    }

    /// Returns the clock for worker leases, which is monotonic and never the time of day.
    pub(in crate::replica) fn lease_clock_now(&self) -> Ticks {
        match is_planted(Bug::LeaseByWallClock) {
            true => Ticks(self.wall.0 / TICK_MS),
            false => self.now,
        }
    }

    /// Expires workers and attempts. This method scans all workers, so it runs only every
    /// [`LEASE_CHECK_TICKS`].
    fn expire_workers_and_attempts(&mut self) {
        let (now, lease_now) = (self.now, self.lease_clock_now());
        let Some(leader) = &mut self.leader else { return };
        if leader.leases_checked_at.is_some_and(|at| now.0.saturating_sub(at.0) < LEASE_CHECK_TICKS)
        {
            return;
        }
        (leader.leases_checked_at, leader.idle_at) = (Some(now), None);
        self.propose_expiries_leases_and_drains();
        let Some(leader) = &mut self.leader else { return };
        let lost = leader.liveness.lost(&self.machine, lease_now, LOST_MAX, LOST_JOBS_MAX);
        if lost.is_empty() {
            return;
        }
        let index = self.propose(Command::WorkerLost(lost.clone()), now, Waits::Nobody);
        let Some(leader) = &mut self.leader else { return };
        if index.is_none() {
            return leader.liveness.acquit(&lost);
        }
        // The entry may not have had room for all lost workers, so check again in the next tick.
        leader.leases_checked_at = Some(Ticks(now.0.saturating_sub(LEASE_CHECK_TICKS - 1)));
        for (worker, _) in &lost {
            log::warn!("{worker} is lost after 3 s without a heartbeat");
        }
    }

    /// Picks the target of a leadership transfer. Prefers a follower that has applied most of the
    /// log, because a new leader serves no requests until it has caught up. Avoids a node that has
    /// just resigned, because its links are probably still broken.
    pub(in crate::replica) fn pick_transfer_target(&self) -> Option<NodeId> {
        let least = self.raft.commit_index().0.saturating_sub(SUCCESSOR_LAG_MAX);
        let is_ready =
            |id| self.cluster.has_applied(id, Index(least)) && !self.has_recently_resigned(id);
        self.raft.successor(is_ready)
    }

    /// Records each voter's directory id once the leader learns it. Some ids are unknown at
    /// bootstrap.
    fn propose_missing_dir_ids(&mut self) {
        let known = self.raft.configuration();
        let missing = known.voters.iter().filter(|voter| voter.dir.is_none()).count();
        if missing == 0 {
            return;
        }
        let mut next = known.clone();
        let learned = self.fill_missing_dir_ids(&mut next);
        let Some(leader) = &mut self.leader else { return };
        let since = *leader.configured_at.get_or_insert(self.now);
        let waited = self.now.0.saturating_sub(since.0) >= CONFIGURE_TICKS;
        if learned == 0 || (learned < missing && !waited) {
            return;
        }
        leader.configured_at = Some(self.now);
        let data = configuration::encode(&next);
        if let Err(error) = self.raft.propose(EntryKind::Configuration, vec![data]) {
            log::debug!("cannot record the directory ids yet: {error}");
        }
    }

    /// Fills in a configuration's missing directory ids, if this node knows them. Returns the
    /// number added.
    pub(in crate::replica) fn fill_missing_dir_ids(&self, next: &mut Configuration) -> usize {
        let mut learned = 0;
        for voter in next.voters.iter_mut().filter(|voter| voter.dir.is_none()) {
            voter.dir = if voter.id == self.config.raft.id {
                Some(self.config.dir)
            } else {
                self.cluster.peers.get(&voter.id).and_then(|facts| facts.dir)
            };
            learned += usize::from(voter.dir.is_some());
        }
        learned
    }
}
