//! The replica's turn. A turn passes inputs to Raft, applies committed entries, and returns all I/O
//! as one value.

use std::collections::BTreeSet;

use crate::jobs::command::{Command, Event, Limits, Stamped};
use crate::queue::codec;
use crate::queue::cron_slots::Zones;
use crate::queue::machine::Machine;
use crate::raft::core::{Boot, ProposeError, Raft, Role, TICK_ELAPSED_MAX};
use crate::raft::effects::Effects;
use crate::raft::message::{Configuration, Entry, EntryKind, Message, SnapshotMeta};
use crate::replica::access::authorization::Callers;
use crate::replica::backlog::Backlog;
use crate::replica::capacity::Capacity;
use crate::replica::capacity::cycle_searches::CycleSearchBudget;
use crate::replica::catch_up::LogSizes;
use crate::replica::compaction::Compaction;
use crate::replica::drafts::ProposalBatches;
use crate::replica::health::HealthState;
use crate::replica::input::{Input, Output, Turn};
use crate::replica::leader::deadlines::Deadlines;
use crate::replica::leader::leases::LeaseTimers;
use crate::replica::leader::worker_liveness::STOOD_STILL_TICKS;
use crate::replica::leader::{LeaderState, PendingAssignments};
use crate::replica::log_clock::LogClock;
use crate::replica::membership::{ClusterKnowledge, level};
use crate::replica::outcomes::count_stale_reports;
use crate::replica::payloads;
use crate::replica::peers::PeerInfo;
use crate::replica::proposal_cache::ProposalCache;
use crate::replica::purge_log::PurgeLog;
use crate::replica::rates::Rates;
use crate::replica::readiness::Readiness;
use crate::replica::reads::Reads;
use crate::replica::view::{Deaths, Notice, View};
use crate::replica::waiters::{Waiters, Waits};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{
    DirId, Fence, Incarnation, Index, JobId, Level, Millis, NodeId, Term, Ticks, WorkerId,
};
use crate::wire::message::Refusal;

/// Maximum entries that one turn applies during a bulk operation, when each changes many jobs.
const BULK_ENTRIES_PER_TURN_MAX: usize = 8;

#[derive(Clone, Debug)]
pub struct Config {
    pub raft: crate::raft::core::Config,
    /// This node's data directory.
    pub dir: DirId,
    /// The highest level that this binary supports.
    pub level_max: Level,
    /// The limits that the first leader proposes. A node warns if these limits differ from the
    /// cluster's limits.
    pub limits: Limits,
    /// The log must grow by this many bytes before a new snapshot file is written. If the last file
    /// was larger, that file's size is the threshold.
    pub snapshot_bytes_min: u64,
    /// The size of the snapshot that the replica starts from, or 0.
    pub snapshot_bytes: u64,
    /// Limits the size of two histories: the changes for watchers, and the log for point-in-time
    /// reads.
    pub history_bytes_max: u64,
    /// The random seed for election timeouts. The first leader also derives the cluster's id from
    /// this seed.
    pub seed: u128,
}

/// A received snapshot that Raft has not yet accepted or rejected.
#[derive(Debug)]
struct IncomingSnapshot {
    meta: SnapshotMeta,
    bytes: u64,
    machine: Box<Machine>,
}

/// The term and the configuration of the last applied entry.
#[derive(Debug)]
pub(super) struct Applied {
    pub(super) term: Term,
    pub(super) configuration: Configuration,
}

/// The state that the phases of a turn share.
#[derive(Debug, Default)]
pub(super) struct TurnState {
    /// Set if any input has arrived. Disk syncs and peer messages do not count.
    pub(super) has_new_work: bool,
    pub(super) cycle_searches: CycleSearchBudget,
    /// Set if a Raft timer, such as the heartbeat timer, expires in this turn.
    pub(super) is_raft_due: bool,
    incoming: Option<IncomingSnapshot>,
    ended_jobs: Vec<JobId>,
    assigned_workers: BTreeSet<WorkerId>,
    /// Set if committed entries are left for the next turn to apply. This flag is never set in two
    /// consecutive turns.
    defers_apply: bool,
}

/// If this state changes during a turn, the last phases of the turn must run even if there is no
/// new work.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ProgressMarker {
    applied_index: Index,
    configuration_index: Index,
    term: Term,
    leader: Option<NodeId>,
}

/// One replica of the queue. `W` identifies the caller of a request. A node uses a session's
/// channel, and the simulator uses a number.
///
/// At the end of every turn, the state machine has applied exactly the entries that it received
/// from Raft. [`Raft::assert_invariants`] also holds.
#[derive(Debug)]
pub struct Replica<W> {
    pub(super) config: Config,
    pub(super) raft: Raft,
    pub(super) machine: Machine,
    pub(super) applied: Applied,
    pub(super) clock: LogClock,
    pub(super) now: Ticks,
    pub(super) wall: Millis,
    pub(super) leader: Option<LeaderState>,
    pub(super) deadlines: Deadlines,
    pub(super) lease_timers: LeaseTimers,
    pub(super) zones: Zones,
    pub(super) backlog: Backlog<W>,
    pub(super) drafts: ProposalBatches<W>,
    pub(super) proposal_cache: ProposalCache,
    pub(super) waiters: Waiters<W>,
    pub(super) callers: Callers<W>,
    pub(super) reads: Reads<W>,
    pub(super) capacity: Capacity,
    pub(super) health: HealthState,
    pub(super) cluster: ClusterKnowledge,
    pub(super) compaction: Compaction,
    pub(super) log_sizes: LogSizes,
    pub(super) rates: Rates,
    purge_log: PurgeLog,
    pub(super) readiness: Readiness,
    pub(super) view: Option<View>,
    pub(super) stopping: bool,
    local_worker: Option<(WorkerId, Incarnation)>,
    pub(super) step: TurnState,
    pub(super) out: Output<W>,
}

impl<W> Replica<W> {
    /// Starts from the recovered Raft state and the state machine of its snapshot.
    ///
    /// # Panics
    /// Panics if the state machine is not at the snapshot's index. The state would then lack
    /// entries, and the log could no longer supply them.
    #[must_use]
    pub fn new(mut config: Config, boot: Boot, machine: Machine, turn: Turn) -> Self {
        let claimed = boot.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        assert_eq!(machine.applied_index(), claimed, "the state is not at the snapshot's index");
        assert_eq!(boot.applied_index, claimed, "Raft is not at the snapshot's index");
        let applied_term = boot.snapshot.as_ref().map_or(Term(0), |meta| meta.term);
        let applied_configuration = boot
            .snapshot
            .as_ref()
            .map_or_else(|| boot.configuration.clone(), |meta| meta.configuration.clone());
        let seed = u64::try_from(config.seed & u128::from(u64::MAX)).expect("the seed is masked");
        config.raft.dir = Some(config.dir);
        let mut raft = Raft::new(config.raft.clone(), boot, seed);
        raft.let_caller_choose_snapshots();
        Self {
            applied: Applied { term: applied_term, configuration: applied_configuration },
            clock: LogClock::new(machine.now(), turn.now),
            compaction: Compaction::new(&machine, config.snapshot_bytes),
            reads: Reads::new(&machine, config.history_bytes_max),
            config,
            raft,
            machine,
            now: turn.now,
            wall: turn.wall,
            leader: None,
            deadlines: Deadlines::default(),
            lease_timers: LeaseTimers::default(),
            zones: Zones::built_in(),
            backlog: Backlog::default(),
            drafts: ProposalBatches::default(),
            proposal_cache: ProposalCache::default(),
            waiters: Waiters::default(),
            callers: Callers::default(),
            capacity: Capacity::default(),
            health: HealthState::default(),
            cluster: ClusterKnowledge::default(),
            log_sizes: LogSizes::default(),
            rates: Rates::default(),
            purge_log: PurgeLog::default(),
            readiness: Readiness::default(),
            view: None,
            stopping: false,
            local_worker: None,
            step: TurnState::default(),
            out: Output::default(),
        }
    }

    /// Processes everything that has happened since the last turn, in order.
    ///
    /// # Panics
    /// Panics if an invariant of the replica is broken.
    pub fn turn(&mut self, turn: Turn, inputs: impl IntoIterator<Item = Input<W>>) -> Output<W> {
        let before = self.progress_marker();
        let elapsed = self.start_turn(turn);
        self.process_inputs_and_ticks(inputs, elapsed);
        self.flush_pending_requests();
        if self.leader.is_some() && (elapsed.0 > 0 || self.raft.is_catch_up_starting()) {
            self.direct_followers();
        }
        self.replicate_and_apply();
        if self.out.unknown.is_some() {
            // The log has an entry that this version cannot apply, so stop responding.
            return std::mem::take(&mut self.out);
        }
        self.update_state_for_role();
        self.acknowledge_heartbeats();
        // Most turns only record the progress of the disk or of a peer. Such turns skip most of the
        // remaining phases.
        let has_news = elapsed.0 > 0
            || self.step.has_new_work
            || !self.is_caught_up()
            || self.progress_marker() != before;
        if has_news && self.leader.is_some() && !self.step.defers_apply {
            self.run_leader_tasks();
            self.execute_effects_without_applying();
        }
        self.serve_reads();
        if has_news {
            self.run_turn_housekeeping();
        }
        self.finish_turn()
    }

    /// Advances the clocks, and returns the time since the last turn.
    fn start_turn(&mut self, turn: Turn) -> Ticks {
        let elapsed = Ticks(turn.now.0.saturating_sub(self.now.0));
        self.step.has_new_work = !self.is_caught_up();
        self.step.cycle_searches = CycleSearchBudget::default();
        self.now = self.now.max(turn.now);
        self.wall = turn.wall;
        let lease_now = self.lease_clock_now();
        // A leader that was paused could not receive heartbeats.
        if let Some(leader) = self.leader.as_mut().filter(|_| elapsed.0 > STOOD_STILL_TICKS) {
            leader.liveness.fresh_window(&self.machine, lease_now);
        }
        if let Some(leader) = &mut self.leader {
            leader.throttle.update_rate_limit(&self.raft, self.now);
        }
        elapsed
    }

    /// Processes the inputs and advances Raft's clock. The ticks in which nothing was due come
    /// first, so that a heartbeat restarts the election timer at the time of its arrival. The other
    /// ticks come last, so that a node that was paused sees the leader's queued messages before its
    /// election timeout fires.
    fn process_inputs_and_ticks(
        &mut self,
        inputs: impl IntoIterator<Item = Input<W>>,
        elapsed: Ticks,
    ) {
        let elapsed = elapsed.0.min(TICK_ELAPSED_MAX);
        let idle = elapsed.min(self.raft.ticks_until_next_timer() - 1);
        if idle > 0 {
            self.raft.tick(Ticks(idle));
        }
        self.serve_or_expire_backlog();
        for input in inputs {
            self.handle_input(input);
        }
        self.step.is_raft_due = elapsed > idle;
        if self.step.is_raft_due {
            self.raft.tick(Ticks(elapsed - idle));
            self.step_down_if_quorum_stalled();
        }
        self.update_state_for_role();
    }

    fn flush_pending_requests(&mut self) {
        self.serve_or_expire_backlog();
        self.propose_buffered();
        self.assign_freed_slots();
        self.transfer_leadership_if_stopping();
        self.request_read_index();
    }

    /// Sends new entries to the disk and the peers, and applies committed entries. If a turn has
    /// both kinds of work, the next turn applies the entries. The disk and the peers can then work
    /// at the same time.
    fn replicate_and_apply(&mut self) {
        let effects = self.raft.effects_unapplied();
        let starts_io =
            effects.as_ref().is_some_and(|it| it.persist.is_some() || !it.send.is_empty());
        self.step.defers_apply = starts_io && !self.step.defers_apply && self.raft.has_ready();
        self.execute_effects(effects);
        if let Some(incoming) = self.step.incoming.take() {
            // The snapshot was not installed, because its entries are already committed on this
            // node.
            self.out.discard.push(*incoming.machine);
        }
        if !self.step.defers_apply {
            let effects = self.raft.effects_to_apply();
            self.execute_effects(effects);
        }
    }

    /// Serves long polls, expires requests, compacts the log and publishes the view.
    fn run_turn_housekeeping(&mut self) {
        self.serve_long_polls();
        self.expire_requests();
        self.snapshot_if_needed();
        self.run_periodic_health_check();
        self.start_readiness_check_if_due();
        self.log_bootstrap_state();
        self.purge_log.log_counts_if_due(self.now, self.stopping);
        if !self.reads.arriving.is_empty() {
            self.request_read_index();
            self.execute_effects_without_applying();
        }
        self.publish_view_if_changed();
    }

    fn finish_turn(&mut self) -> Output<W> {
        self.raft.assert_invariants();
        self.out.again =
            self.raft.has_ready() || self.reads.rounds.has_ready(self.machine.applied_index());
        std::mem::take(&mut self.out)
    }

    fn progress_marker(&self) -> ProgressMarker {
        ProgressMarker {
            applied_index: self.machine.applied_index(),
            configuration_index: self.raft.configuration_index(),
            term: self.raft.term(),
            leader: self.raft.leader(),
        }
    }

    /// Returns whether this node has caught up with its leader and is not healing.
    fn is_caught_up(&self) -> bool {
        self.readiness.is_ready() && !self.raft.is_healing()
    }

    /// Returns when the next turn must run if no input arrives. An idle node needs a turn only for
    /// each heartbeat.
    pub(crate) fn next_wake_time(&self) -> Ticks {
        let ticks = self.raft.ticks_until_next_timer();
        let is_busy = !self.is_caught_up()
            || self.stopping
            || !self.backlog.is_empty()
            || self.leader.is_some() && self.is_timer_or_cron_due_within(ticks);
        let at = Ticks(self.now.0 + if is_busy { 1 } else { ticks });
        let next_tick = Ticks(self.now.0 + 1);
        self.reads.parked.next_deadline().map_or(at, |deadline| deadline.clamp(next_tick, at))
    }

    /// Returns whether to read more proposals from their channel. The number and total size of
    /// uncommitted entries are limited. When a limit is reached, the channel fills up and further
    /// requests are rejected.
    #[must_use]
    pub fn takes_proposals(&self) -> bool {
        self.raft.has_room()
    }

    #[must_use]
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// See [`Raft::set_window_bytes_min`].
    pub(crate) fn set_window_bytes_min(&mut self, bytes: usize) {
        self.raft.set_window_bytes_min(bytes);
    }

    fn handle_input(&mut self, input: Input<W>) {
        self.step.has_new_work |= !matches!(input, Input::Persisted { .. } | Input::Peer { .. });
        match input {
            Input::Persisted { seq } => self.raft.persisted(seq),
            Input::LogRead { token, result } => self.on_log_read(token, result),
            Input::Released { first_index } => {
                self.raft.log_released(first_index);
                self.log_sizes.forget_before(first_index);
                self.out.discard.extend(self.reads.past.remove_images_before(first_index));
            }
            Input::SnapshotWritten { meta, bytes } => {
                self.compaction.record_snapshot_written(meta.index, bytes);
                self.raft.snapshot_written(&meta);
                self.out.release = Some(self.last_deletable_log_index().min(meta.index));
                self.record_snapshot_written();
            }
            Input::Peer { from, dir, message } => self.on_peer_message(from, dir, message),
            Input::Met { who, met } => self.record_peer_handshake(who, met),
            Input::PeerLost(id) => {
                self.forget_peer_feature_level(id);
                self.cluster.peers.entry(id).and_modify(PeerInfo::forget_state);
                self.raft.peer_lost(id);
            }
            Input::SnapshotOffered { from, dir, term, meta } => {
                let offer = Message::InstallSnapshot { term, meta };
                if self.admit_and_record_sender(from, dir, &offer) {
                    self.raft.step(from, offer);
                }
            }
            Input::SnapshotReceived { from, meta, bytes, machine } => {
                // Two successive leaders may each have sent a snapshot. Keep the newer snapshot.
                if self.step.incoming.as_ref().is_some_and(|held| held.meta.index >= meta.index) {
                    self.out.discard.push(*machine);
                    return;
                }
                let arrived = IncomingSnapshot { meta: meta.clone(), bytes, machine };
                if let Some(old) = self.step.incoming.replace(arrived) {
                    self.out.discard.push(*old.machine);
                }
                self.raft.snapshot_received(from, &meta);
            }
            Input::SnapshotSent { to, outcome } => self.raft.snapshot_sent(to, outcome),
            Input::Request { .. } | Input::Submits { .. } => self.serve_or_enqueue(input),
            Input::LocalWorker { worker, incarnation } => {
                self.local_worker = Some((worker, incarnation));
                self.resend_local_assignments();
            }
            Input::Memory(memory) => self.record_memory_sample(memory),
            Input::Disk(space) => self.look_at_disk(space),
            Input::PeerShort(id) if !self.is_voter(id) => {}
            Input::PeerShort(id) => self.capacity.memory.peers.record_shortage(id, self.now),
            Input::Look { waiter } => {
                let look = self.local_state();
                self.out.answers.push((waiter, crate::replica::view::Answer::Look(Box::new(look))));
            }
            Input::Stop => self.stopping = true,
        }
    }

    /// Carries out the effects of the later phases of a turn. This method applies no entries,
    /// because [`Replica::replicate_and_apply`] has already reached the limit for this turn.
    fn execute_effects_without_applying(&mut self) {
        let effects = self.raft.effects_unapplied();
        self.execute_effects(effects);
    }

    fn execute_effects(&mut self, effects: Option<Effects>) {
        let Some(effects) = effects else { return };
        let Effects {
            persist,
            send,
            apply,
            reads,
            mut read_log,
            mut send_snapshot,
            mut abort_snapshots,
            mut offers,
            install,
        } = effects;
        if let Some(batch) = persist {
            assert!(self.out.persist.is_none(), "two batches in one turn: {}", batch.seq);
            let step_bytes = self.log_size_step_bytes();
            self.capacity.disk.log_bytes += self.log_sizes.record_batch(&batch, step_bytes);
            self.out.persist = Some(batch);
        }
        if let Some(meta) = install {
            self.install_snapshot(&meta);
        }
        for entry in apply {
            if self.out.unknown.is_none() {
                self.apply_entry(&entry);
            }
        }
        let is_bulk = self.machine.bulk_operations().has_running();
        let entries_max = if is_bulk { BULK_ENTRIES_PER_TURN_MAX } else { usize::MAX };
        self.raft.set_apply_entries_max(entries_max.min(self.config.raft.apply_entries_max));
        for (to, message) in send {
            let envelope = self.build_peer_message(to, message);
            self.out.send.push((to, envelope));
        }
        self.out.read_log.append(&mut read_log);
        self.out.send_snapshot.append(&mut send_snapshot);
        self.out.abort_snapshots.append(&mut abort_snapshots);
        self.out.offers.append(&mut offers);
        for read in reads {
            for refused in self.reads.rounds.confirmed(read.token, read.index) {
                self.reject_read(refused);
            }
        }
    }

    fn install_snapshot(&mut self, meta: &SnapshotMeta) {
        let IncomingSnapshot { meta: received, bytes, machine } = self
            .step
            .incoming
            .take()
            .expect("Raft installs only the snapshot that was just received");
        assert_eq!(received.index, meta.index, "this is not the snapshot that was received");
        assert_eq!(machine.applied_index(), meta.index, "the state is not at the snapshot index");
        assert!(machine.applied_index() > self.machine.applied_index(), "a step back");
        self.out.discard.push(std::mem::replace(&mut self.machine, *machine));
        self.applied.term = meta.term;
        self.applied.configuration = meta.configuration.clone();
        self.clock.observe(self.machine.now(), self.now);
        self.out.discard.extend(self.compaction.record_snapshot_installed(&self.machine, bytes));
        if let Some(leader) = &mut self.leader {
            leader.assignments = PendingAssignments::default();
        }
        for waiting in self.waiters.take_to(meta.index) {
            for waiter in waiting.waits.into_waiters() {
                // The snapshot does not show whether this proposal was committed.
                self.reject(waiter, Refusal::deadline_exceeded());
            }
        }
        self.reads.history.begin_anew(meta.index);
        self.out.discard.extend(self.reads.past.reset(&self.machine));
        self.resend_local_assignments();
        self.recheck_long_polls();
    }

    fn apply_entry(&mut self, entry: &Entry) {
        assert_eq!(
            entry.index,
            self.machine.applied_index().next(),
            "a gap before {}",
            entry.index
        );
        self.applied.term = entry.term;
        self.compaction.record_applied(entry.weight());
        let (mut changed, mut closed_batch) = (0, None);
        let outcome = match entry.kind {
            EntryKind::Noop | EntryKind::Configuration => {
                if let Some(configuration) = level::pass(&mut self.machine, entry) {
                    self.applied.configuration = configuration;
                }
                None
            }
            EntryKind::Command => {
                let stamped =
                    self.proposal_cache.take(entry).map_or_else(|| codec::decode(&entry.data), Ok);
                let stamped = match stamped {
                    Ok(stamped) => stamped,
                    Err(error) => return self.stop_at_unknown_entry(entry, &error.to_string()),
                };
                if stamped.command.level() > self.config.level_max {
                    return self.stop_at_unknown_entry(entry, "its level is too high");
                }
                self.clock.observe(stamped.now, self.now);
                let [dropped, _] = self.machine.totals();
                let bytes_before = self.machine.bytes();
                let applied = self.machine.apply(entry.index, &stamped);
                // A restarted node applies old entries again, and must not report them as news.
                if self.readiness.is_ready()
                    || self.leader.is_some() && entry.term == self.raft.term()
                {
                    self.purge_log.count_purges(&self.machine, &applied, dropped, self.now);
                }
                self.out.payloads.append(&mut payloads::brought(entry, &stamped, &self.machine));
                let (bytes, step_bytes) = (self.machine.bytes(), self.log_size_step_bytes());
                self.log_sizes.record_state(entry.index, bytes, step_bytes);
                if !applied.events.is_empty() || bytes_before > bytes + step_bytes {
                    // Announce the commit now, because a worker or a waiting client may be
                    // connected to a follower. A successor must also know of a large purge, to send
                    // a small snapshot. Other entries matter only to the scheduler.
                    self.raft.announce_commit();
                }
                changed = applied.changes.len();
                let woken = self.reads.parked.take_watchers_of(entry.index, &applied.changes);
                self.reads.woken.extend(woken);
                let wall = self.machine.applied_wall_time();
                self.rates.reset_if_clock_stepped_back(wall);
                self.rates.record_applied(&self.machine, &applied.changes);
                self.rates.record_finished_jobs_and_attempts(
                    &mut self.machine,
                    entry.term,
                    self.now,
                );
                self.rates.note_stale(count_stale_reports(&applied.outcome));
                self.reads.history.push(entry.index, wall, applied.changes);
                for event in applied.events {
                    self.on_machine_event(event);
                }
                closed_batch = stamped.command.batch_to_close();
                Some(applied.outcome)
            }
        };
        self.out.discard.extend(self.reads.past.record_applied(
            entry.weight(),
            changed,
            &self.machine,
        ));
        if let Some(leader) = &mut self.leader {
            leader.assignments.remove_applied(entry.index);
            leader.refills.remove_applied(entry.index);
        }
        while let Some(waiting) = self.waiters.take(entry.index) {
            if waiting.term == entry.term {
                self.respond_to_entry_waiters(waiting.waits, outcome.as_ref(), closed_batch);
                continue;
            }
            // Another entry was committed at this index, so the proposal will never be committed.
            for waiter in waiting.waits.into_waiters() {
                let refusal = self.overwritten_proposal_error();
                self.reject(waiter, refusal);
            }
        }
    }

    /// Stops the node at a committed entry that this version cannot decode. The data directory is
    /// left unchanged for a newer version. This should not happen, because a leader proposes only
    /// entries that every member supports.
    fn stop_at_unknown_entry(&mut self, entry: &Entry, what: &str) {
        let newest = self.config.level_max;
        self.out.unknown = Some(format!(
            "entry {} was written by a newer raftq: {what}. This version supports up to level \
             {newest}. Start the node with the newer version. Nothing was changed",
            entry.index
        ));
    }

    fn on_machine_event(&mut self, event: Event) {
        match event {
            Event::Assigned { worker, incarnation, job, fence } => {
                if self.is_local_worker(&worker, incarnation) {
                    let before = Fence(fence.0.saturating_sub(1));
                    let given = self.machine.assignments(&worker, incarnation, before, 1);
                    for assignment in given {
                        assert_eq!(assignment.id, job, "fence {fence} belongs to another job");
                        let deaths =
                            self.machine.job(job).map(|job| Deaths::of(job)).unwrap_or_default();
                        self.out.notices.push(Notice::Begin { incarnation, assignment, deaths });
                    }
                } else {
                    self.step.assigned_workers.insert(worker);
                }
            }
            Event::Withdrawn { worker, incarnation, job, fence } => {
                // A later incarnation may have adopted the attempt.
                let stopping =
                    self.machine.stopping_attempts().get(job).filter(|it| it.fence == fence);
                let incarnation = stopping.map_or(incarnation, |attempt| attempt.incarnation);
                if self.is_local_worker(&worker, incarnation) {
                    let waits_again = self
                        .machine
                        .status_for_withdrawn_attempt(job, fence)
                        .is_some_and(|it| !it.is_final());
                    self.out.notices.push(Notice::End { incarnation, job, fence, waits_again });
                }
            }
            Event::Ended { job, .. } => self.step.ended_jobs.push(job),
        }
    }

    fn is_local_worker(&self, worker: &WorkerId, incarnation: Incarnation) -> bool {
        self.local_worker.as_ref().is_some_and(|(id, start)| id == worker && *start == incarnation)
    }

    /// Sends the built-in worker all of its assignments.
    fn resend_local_assignments(&mut self) {
        if let Some((worker, incarnation)) = &self.local_worker {
            let assignments = self.machine.assignments(worker, *incarnation, Fence(0), usize::MAX);
            self.out.notices.push(Notice::Held { incarnation: *incarnation, assignments });
        }
    }

    /// Proposes a command and registers its waiters. If the proposal fails, rejects the waiters.
    pub(super) fn propose(
        &mut self,
        command: Command,
        arrived: Ticks,
        waits: Waits<W>,
    ) -> Option<Index> {
        match self.append_command(command) {
            Ok(index) => {
                if !matches!(waits, Waits::Nobody) {
                    self.waiters.add(index, self.raft.term(), arrived, waits);
                }
                Some(index)
            }
            Err(error) => {
                for waiter in waits.into_waiters() {
                    let refusal = self.proposal_error(&error);
                    self.reject(waiter, refusal);
                }
                None
            }
        }
    }

    /// Stamps a command, appends it to the log, and returns its index.
    pub(super) fn append_command(&mut self, command: Command) -> Result<Index, ProposeError> {
        // A leader that was deposed in this turn may have lost the entry that set its level.
        if self.raft.role() != Role::Leader {
            return Err(ProposeError::NotLeader);
        }
        let command = self.attribute_to_caller(command);
        let (level, needed) = (self.raft.configuration().level, command.level());
        assert!(needed <= level || is_planted(Bug::BelowLevel), "{needed} is above level {level}");
        let (now, first) = self.next_timestamp();
        if let Some(first) = first {
            self.append_command(first)?;
        }
        let stamped = Stamped { now, command };
        let data = codec::encode(&stamped);
        let bytes = data.len();
        let index = self.raft.propose(EntryKind::Command, vec![data])?;
        self.record_pending_revocation(index, &stamped.command);
        if let Some(leader) = &mut self.leader {
            leader.refills.record_effect_on_job_order(index, &stamped.command);
        }
        // A large payload must be a slice of the entry. Such a command is therefore decoded again
        // instead of being cached.
        if !payloads::has_large_payload(&stamped.command) {
            self.proposal_cache.insert(index, self.raft.term(), bytes, stamped);
        }
        Ok(index)
    }

    /// Responds to long polls for jobs that finished, changed or were assigned in this turn.
    fn serve_long_polls(&mut self) {
        for job in std::mem::take(&mut self.step.ended_jobs) {
            for (waiter, ids) in self.reads.parked.job_ended(job) {
                self.respond_to_wait(waiter, ids);
            }
        }
        while let Some(worker) = self.step.assigned_workers.pop_first() {
            for (waiter, parked, deadline) in self.reads.parked.worker_given(&worker) {
                self.recheck_assignment_poll(waiter, parked, deadline);
            }
        }
        for (waiter, watch, deadline) in std::mem::take(&mut self.reads.woken) {
            self.serve_or_park_watch(waiter, watch, deadline);
        }
    }

    /// Transfers leadership before shutdown. This is called in every turn. A transfer that is in
    /// progress continues. If a transfer has failed, another follower may now be ready.
    fn transfer_leadership_if_stopping(&mut self) {
        if self.stopping
            && self.leader.is_some()
            && let Ok(to) = self.raft.transfer(self.pick_transfer_target())
        {
            log::info!("transferring leadership to node {to}");
        }
    }
}
