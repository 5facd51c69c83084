//! A reference state machine that checks the effect of every entry, not only the final state.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::change::{Change, What};
use crate::jobs::command::{Command, Event, Fired, Outcome};
use crate::jobs::cron::CronChange;
use crate::jobs::filter::Filter;
use crate::jobs::groups::GroupRules;
use crate::jobs::job::Status;
use crate::queue::apply::unique_keys;
use crate::queue::codec;
use crate::queue::index::unique_keys::Place;
use crate::queue::job::{Job, SEQUENCE_MAX};
use crate::queue::machine::Machine;
use crate::queue::queues::Rules;
use crate::raft::core::Role;
use crate::raft::message::EntryKind;
use crate::replica::core::Replica;
use crate::replica::membership::level;
use crate::sim::actors::crons::CronWatch;
use crate::sim::actors::watcher::Told;
use crate::sim::checks::array_limits;
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::checks::bulk::BulkStep;
use crate::sim::checks::checkpoints::failures::FailureWatch;
use crate::sim::checks::checkpoints::{CheckpointChecker, StepEvent, fences_of_checkpointed_jobs};
use crate::sim::checks::children::ChildWatch;
use crate::sim::checks::fairness::{FairnessChecker, check_choice_among_owners};
use crate::sim::checks::groups::{Failures, GroupChecker};
use crate::sim::checks::inputs::InputChecker;
use crate::sim::checks::leases::{LeaseChecker, LeaseCounts};
use crate::sim::checks::ordering::{OrderChecker, PriorState};
use crate::sim::checks::resources::ResourceChecker;
use crate::sim::checks::signals::SignalWatch;
use crate::sim::checks::stale_inputs::StaleInputChecker;
use crate::sim::checks::worker_leases::Observation;
use crate::sim::violation::Violation;
use crate::types::{Fence, GroupName, Index, JobId, Level, NodeId, QueueName, Term, WorkerId};

/// Maximum bytes of entries fetched from a replica per call.
const BYTES_MAX: usize = 1 << 30;

/// Maximum recent digests and proposals kept.
const REMEMBERED_MAX: usize = 8192;

/// Jobs per page when rebuilding after a gap.
const PAGE: u32 = 1000;

#[derive(Clone, Copy, Debug)]
struct ReadyJob {
    job: JobId,
    /// The index at which the job became ready.
    since: Index,
}

/// A node's progress when it was last checked.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    term: Term,
    last_index: Index,
    applied: Index,
    leads: bool,
}

/// The jobs of an atomic submit. The flag is set if the job existed before the submit.
struct AtomicJobs<'a>(Vec<(&'a JobId, bool)>);

impl<'a> AtomicJobs<'a> {
    fn capture_before_entry(machine: &Machine, command: &'a Command) -> Self {
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other command is all or nothing")]
        let jobs = match command {
            Command::SubmitAtomic(jobs, _) => jobs.as_slice(),
            _ => &[],
        };
        Self(jobs.iter().map(|job| (&job.id, machine.is_known(job.id))).collect())
    }

    /// Checks that an atomic submit created either all of its new jobs or none.
    fn check_outcome(&self, machine: &Machine, outcome: &Outcome) -> Result<(), Violation> {
        let Outcome::SubmittedAtomic(outcome) = outcome else { return Ok(()) };
        for (id, was_there) in &self.0 {
            let is_there = machine.is_known(**id);
            let is_part = if outcome.is_ok() { !is_there } else { is_there && !was_there };
            if is_part {
                return Err(format!(
                    "an atomic batch was applied in part: job {id} {} after {outcome:?}; expected \
                     all jobs or none",
                    if is_there { "exists" } else { "is missing" }
                ));
            }
        }
        Ok(())
    }
}

/// Returns the command inside a [`Command::By`], or else the command itself.
fn without_caller(command: &Command) -> &Command {
    if let Command::By(_, inner) = command { inner } else { command }
}

/// The state of any replica that has applied the same entries.
///
/// - `line` has exactly the jobs that are pending in `machine` and not held, in queue order.
/// - `held` has the held jobs.
#[derive(Debug, Default)]
pub struct Reference {
    machine: Machine,
    line: BTreeMap<u64, ReadyJob>,
    held: BTreeSet<JobId>,
    /// The members of batches in `line`. An array's limit may hold one again without an event.
    ready_members: BTreeSet<JobId>,
    /// The last index at which each queue had rules. A queue with rules may withhold ready jobs.
    last_rules_index: BTreeMap<QueueName, Index>,
    /// The same for the rules for groups.
    last_group_rules_index: BTreeMap<QueueName, Index>,
    /// The last index at which each group was on hold.
    last_group_hold_index: BTreeMap<(QueueName, GroupName), Index>,
    /// The last index at which turns were not yet in force.
    without_turns: Index,
    /// The index of each job's newest assignment, whether or not the assignment took effect.
    last_assignment_index: BTreeMap<JobId, Index>,
    newest_fence: Fence,
    nodes: BTreeMap<NodeId, Progress>,
    /// For each entry, its term and a lower bound on the leader's applied index at proposal time.
    proposed: BTreeMap<Index, (Term, Index)>,
    digests: BTreeMap<Index, u128>,
    event_history: Told,
    /// The latest job to hold each unique key. A job holds its key until it finishes.
    unique: BTreeMap<Place, JobId>,
    /// The known members of each batch and their sequence numbers, keyed by callback.
    members: BTreeMap<JobId, Vec<(JobId, u64)>>,
    bulk_comparisons: u64,
    crons: CronWatch,
    order: OrderChecker,
    inputs: InputChecker,
    groups: GroupChecker,
    fairness: FairnessChecker,
    leases: LeaseChecker,
    resources: ResourceChecker,
    checkpoints: CheckpointChecker,
    failures: FailureWatch,
    signals: SignalWatch,
    children: ChildWatch,
    stale_inputs: StaleInputChecker,
}

impl Reference {
    /// Checks a replica after its turn.
    pub fn follow<W>(&mut self, node: NodeId, replica: &Replica<W>) -> Result<(), Violation> {
        self.record_proposals(node, replica);
        let applied = replica.machine().applied_index();
        if applied > self.machine.applied_index() {
            self.catch_up(replica)?;
        }
        let digest = replica.machine().digest().0;
        if self.digests.get(&applied).is_some_and(|known| *known != digest) {
            return Err(format!(
                "node {node} has digest {digest} at entry {applied}; expected the state that \
                 replaying its log produces"
            ));
        }
        Ok(())
    }

    /// Returns the events that the entries produced.
    #[must_use]
    pub fn told(&self) -> &Told {
        &self.event_history
    }

    /// Returns the number of fired cron slots checked.
    #[must_use]
    pub fn crons_fired(&self) -> u64 {
        self.crons.fired()
    }

    pub(super) fn check_worker_lease_event(
        &mut self,
        observation: Observation,
    ) -> Result<(), Violation> {
        self.leases.check_worker_lease_event(&self.machine, observation)
    }

    pub(super) fn check_step_event(&self, event: StepEvent) -> Result<(), Violation> {
        self.checkpoints.check_step_event(event)
    }

    /// Returns the attempts whose long leases have ended since the last call.
    pub(super) fn take_ended_long_leases(&mut self) -> Vec<(JobId, Fence)> {
        self.leases.take_ended_long_leases()
    }

    pub(super) fn coverage_counts(&self) -> LeaseCounts {
        let (checkpoints_saved, resumed) = self.checkpoints.saved_and_resumed_counts();
        let (sized_starts, bulk_comparisons) =
            (self.resources.sized_job_start_count(), self.bulk_comparisons);
        LeaseCounts {
            sized_starts,
            starts_ahead: self.resources.start_ahead_count(),
            checkpoints_saved,
            resumed,
            bulk_comparisons,
            ..self.leases.counts()
        }
    }

    fn record_proposals<W>(&mut self, node: NodeId, replica: &Replica<W>) {
        let status = replica.raft().status();
        let now = Progress {
            term: status.term,
            last_index: status.last_index,
            applied: replica.machine().applied_index(),
            leads: status.role == Role::Leader,
        };
        let before = self.nodes.insert(node, now).unwrap_or_default();
        if !now.leads || !before.leads || now.term != before.term {
            return;
        }
        for index in before.last_index.next().0..=now.last_index.0 {
            // The applied index from the last check is a lower bound.
            self.proposed.insert(Index(index), (now.term, before.applied));
        }
        trim_to_highest_keys(&mut self.proposed, REMEMBERED_MAX);
    }

    /// Applies entries to the reference until it has caught up with the replica.
    fn catch_up<W>(&mut self, replica: &Replica<W>) -> Result<(), Violation> {
        let applied = replica.machine().applied_index();
        let first = self.machine.applied_index().next();
        let entries = replica.raft().entries(first, applied, BYTES_MAX).unwrap_or_default();
        if entries.last().is_none_or(|entry| entry.index != applied) {
            // The entries arrived in a snapshot, or are already compacted.
            self.reset_to(replica.machine());
            return Ok(());
        }
        for entry in entries {
            match entry.kind {
                EntryKind::Noop | EntryKind::Configuration => {
                    level::pass(&mut self.machine, &entry);
                }
                EntryKind::Command => {
                    let stamped = codec::decode(&entry.data).map_err(|error| {
                        format!("entry {} cannot be decoded: {error}", entry.index)
                    })?;
                    let crons = self.machine.crons().clone();
                    let command = without_caller(&stamped.command);
                    let together = AtomicJobs::capture_before_entry(&self.machine, command);
                    let before = PriorState::capture_before_entry(&self.machine, command);
                    let failures = Failures::capture_before_entry(&self.machine, command);
                    let bulk = BulkStep::check_before_entry(
                        &self.machine,
                        command,
                        &mut self.bulk_comparisons,
                    )?;
                    let running = fences_of_checkpointed_jobs(&self.machine, command);
                    self.failures.track_job_before_entry(&self.machine, command);
                    self.signals.track_job_before_entry(&self.machine, command);
                    self.children.before_entry(&self.machine, command);
                    let applied = self.machine.apply(entry.index, &stamped);
                    self.failures.on_applied(&self.machine, command, &applied.outcome)?;
                    self.signals.on_applied(&self.machine, command, &applied.outcome)?;
                    self.children.on_applied(&self.machine, command, &applied)?;
                    self.checkpoints.on_applied(&self.machine, command, &running, &applied)?;
                    self.stale_inputs.on_applied(&self.machine, &applied.events)?;
                    bulk.check_no_starts_during_operation(&self.machine, &applied.events)?;
                    self.leases.on_applied(&self.machine, command, &applied.events)?;
                    self.order.on_applied(&self.machine, command, before)?;
                    self.inputs.on_applied(&self.machine, command)?;
                    self.order.check_assignments(&self.machine, &applied.events, &self.members)?;
                    self.groups.on_applied(&self.machine, command, failures)?;
                    self.groups.check_assignments(&self.machine, &applied.events, &self.order)?;
                    array_limits::check_array_limits(&self.machine, &applied.events, &self.order)?;
                    self.reposition_affected_jobs(command, entry.index);
                    self.reposition_jobs_of_cascades(&applied.changes, entry.index);
                    bulk.job_ids().for_each(|job| self.update_ready_position(job, entry.index));
                    self.event_history.push(
                        entry.index,
                        self.machine.applied_wall_time(),
                        applied.changes,
                    );
                    self.update_held_jobs(entry.index);
                    self.fairness.track_attempts_of_owners(&self.machine, entry.index);
                    self.check_dependencies()?;
                    if let Command::AssignJob(pairs) | Command::AssignAhead(pairs) = command {
                        self.last_assignment_index
                            .extend(pairs.iter().map(|pair| (pair.job, entry.index)));
                        self.check_assignments(entry.index, entry.term, &applied.events)?;
                    }
                    together.check_outcome(&self.machine, &applied.outcome)?;
                    if let Command::SubmitJob(jobs)
                    | Command::SubmitAtomic(jobs, _)
                    | Command::Call(jobs, _) = command
                    {
                        jobs.iter().for_each(|job| self.update_ready_position(job.id, entry.index));
                        jobs.iter().try_for_each(|job| self.check_unique_key(job.id))?;
                        jobs.iter().for_each(|job| self.record_batch_member(job.id));
                    }
                    if let (Command::FireCron(fires), Outcome::CronsFired(fired)) =
                        (command, &applied.outcome)
                    {
                        let now = self.machine.applied_wall_time();
                        for (fire, fired) in fires.iter().zip(fired) {
                            let cron = crons.get(&fire.name).map(|cron| &**cron);
                            self.crons.slot(cron, fire, *fired, now)?;
                            if let Fired::Submitted(job) = fired {
                                self.update_ready_position(*job, entry.index);
                            }
                        }
                    }
                    for event in applied.events {
                        match event {
                            Event::Assigned { job, .. } | Event::Withdrawn { job, .. } => {
                                self.update_ready_position(job, entry.index);
                            }
                            Event::Ended { job, .. } => {
                                self.update_ready_position(job, entry.index);
                                self.last_assignment_index.remove(&job);
                            }
                        }
                    }
                }
            }
            self.record_queue_rules_and_group_holds(entry.index);
            self.digests.insert(entry.index, self.machine.digest().0);
        }
        trim_to_highest_keys(&mut self.digests, REMEMBERED_MAX);
        Ok(())
    }

    /// Updates the positions of jobs that a command can move without an event.
    fn reposition_affected_jobs(&mut self, command: &Command, index: Index) {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the others have events, or move no job"
        )]
        match command {
            Command::ChangeCron(_, CronChange::Trigger(job), _) => {
                self.update_ready_position(*job, index)
            }
            Command::RetryJob(ids, _) => {
                ids.iter().for_each(|job| self.update_ready_position(*job, index));
            }
            Command::AssignJob(pairs) | Command::AssignAhead(pairs) => {
                pairs.iter().for_each(|pair| self.update_ready_position(pair.job, index));
                let jobs = pairs.iter().filter_map(|pair| self.machine.job(pair.job));
                jobs.for_each(|job| self.fairness.record_turn(job, index));
            }
            _ => {}
        }
    }

    /// Updates the positions of the jobs that a cascade has retried, or has begun to block.
    fn reposition_jobs_of_cascades(&mut self, changes: &[Change], index: Index) {
        let retried = changes.iter().filter(|it| it.what == What::Revived).filter_map(|it| it.job);
        let blocked = self.machine.cascades().iter().map(|it| it.job);
        for job in Vec::from_iter(retried.chain(blocked)) {
            self.update_ready_position(job, index);
        }
    }

    /// Checks that a submitted job is the only holder of its unique key.
    fn check_unique_key(&mut self, id: JobId) -> Result<(), Violation> {
        let is_open = |job: &Job| !job.status.is_final() && !job.constraints().has_released_key;
        let Some(job) = self.machine.job(id).filter(|job| is_open(job)) else { return Ok(()) };
        let Some(place) = unique_keys::held_until_end(job) else { return Ok(()) };
        let former = self.unique.insert(place.clone(), id).filter(|former| *former != id);
        let other = former.and_then(|former| self.machine.job(former)).filter(|job| is_open(job));
        other.map_or(Ok(()), |other| {
            Err(format!(
                "unfinished jobs {} and {id} both hold unique key {:?}; expected at most one",
                other.id,
                place.1.as_str()
            ))
        })
    }

    fn record_batch_member(&mut self, id: JobId) {
        if let Some((callback, sequence)) = self.machine.job(id).and_then(|job| job.batch()) {
            self.members.entry(callback).or_default().push((id, sequence));
        }
    }

    /// Checks that jobs are waiting only for unfinished prerequisites. Skips the check while
    /// propagation is pending.
    fn check_dependencies(&self) -> Result<(), Violation> {
        if self.machine.dependencies().is_due() {
            return Ok(());
        }
        let (stopping, cascades) = (self.machine.stopping_attempts(), self.machine.cascades());
        for job in self.held.iter().filter_map(|id| self.machine.job(*id)) {
            // If a prerequisite fails, only a retried job keeps waiting for the prerequisite's
            // retry.
            let was_retried = job.attempts_used() < job.attempt;
            let is_over = |other: &Job| match was_retried {
                true => other.status == Status::Completed,
                false => other.status.is_final(),
            };
            let after = job.options().after.as_slice().iter().enumerate();
            for (_, other) in after.filter(|(bit, _)| job.waits() >> bit & 1 == 1) {
                if self.machine.job(*other).is_none_or(|it| is_over(it))
                    && stopping.get(*other).is_none()
                    && cascades.get(*other).is_none()
                {
                    return Err(format!(
                        "job {} still waits for its finished prerequisite {other}; expected it to \
                         be released",
                        job.id
                    ));
                }
            }
            let has_reason = job.constraints().awaits_retries
                || stopping.iter().any(|it| it.batch == Some(job.id))
                || cascades.iter().any(|it| it.batch == Some(job.id));
            if job.members().is_some_and(|members| members.is_done() && !members.released)
                && !has_reason
            {
                return Err(format!(
                    "job {} still waits for its finished batch; expected it to be released",
                    job.id
                ));
            }
        }
        Ok(())
    }

    /// Adopts a machine's state without checking it.
    fn reset_to(&mut self, machine: &Machine) {
        self.machine = machine.clone();
        self.groups.reset_to(machine);
        self.event_history.jump(self.machine.applied_index());
        self.record_queue_rules_and_group_holds(self.machine.applied_index());
        self.line.clear();
        self.held.clear();
        self.ready_members.clear();
        self.members.clear();
        self.order.reset();
        self.leases.reset_to(machine);
        self.resources.reset_to(machine);
        self.checkpoints.reset_to(machine);
        self.failures = FailureWatch::default();
        self.signals = SignalWatch::default();
        self.children = ChildWatch::default();
        self.inputs = InputChecker::default();
        self.stale_inputs = StaleInputChecker::default();
        self.fairness = FairnessChecker::default();
        for status in [Status::Pending, Status::Running] {
            let mut filter = Filter { status: Some(status), limit: PAGE, ..Filter::default() };
            loop {
                let (jobs, more) = self.machine.list(&filter);
                let since = self.machine.applied_index();
                jobs.iter().for_each(|job| self.update_ready_position(job.id, since));
                filter.after = jobs.last().map(|job| job.id);
                if !more || filter.after.is_none() {
                    break;
                }
            }
        }
    }

    /// Adds a job to `line` or removes it, according to its current state.
    fn update_ready_position(&mut self, id: JobId, since: Index) {
        let Some(job) = self.machine.job(id) else { return };
        let place = job.place();
        self.groups.track_job_status(job);
        if job.status != Status::Pending || job.is_held() {
            self.line.remove(&place);
            self.ready_members.remove(&id);
            self.fairness.remove_ready_job(id);
            self.resources.remove_ready_job(id);
        } else {
            self.line.entry(place).or_insert(ReadyJob { job: id, since });
            self.ready_members.extend(job.batch().map(|_| id));
        }
        match job.is_held() {
            true => self.held.insert(id),
            false => self.held.remove(&id),
        };
    }

    /// Moves jobs that are no longer held into `line`, and those that are held again out of it.
    fn update_held_jobs(&mut self, since: Index) {
        let is_held = |id: &JobId| self.machine.job(*id).is_some_and(|job| job.is_held());
        let released = self.held.iter().filter(|id| !is_held(id));
        let lost_place =
            |id: &&JobId| self.machine.job(**id).is_some_and(|job| job.is_held_by_array_limit());
        let moved: Vec<JobId> =
            released.chain(self.ready_members.iter().filter(lost_place)).copied().collect();
        for id in moved {
            self.held.remove(&id);
            self.update_ready_position(id, since);
        }
    }

    /// Records which queues have rules, and which groups are on hold.
    fn record_queue_rules_and_group_holds(&mut self, index: Index) {
        if self.machine.level() < Level::GROUPS {
            self.without_turns = index;
        }
        for (name, queue) in self.machine.queues() {
            let rules = queue.rules.as_deref().copied().unwrap_or_default();
            if !(Rules { per_group: GroupRules::default(), ..rules }).is_empty()
                || self.machine.bulk_operations().has_running_in_queue(name)
            {
                self.last_rules_index.insert(name.clone(), index);
            }
            if !rules.per_group.is_empty() || self.groups.has_exceptions(name) {
                self.last_group_rules_index.insert(name.clone(), index);
            }
            let groups = self.machine.groups(name, usize::MAX).busiest;
            let held = groups.into_iter().filter(|group| group.held_until_ms.is_some());
            self.last_group_hold_index
                .extend(held.map(|group| ((name.clone(), group.name), index)));
        }
    }

    /// Returns whether a rule or a hold may have blocked a ready job at or after `index`.
    fn may_be_blocked_by_rule_or_hold(&self, job: &Job, index: Index) -> bool {
        let applies = |last: Option<&Index>| last.is_some_and(|last| *last >= index);
        applies(self.last_rules_index.get(&job.queue))
            || job.group().is_some_and(|group| {
                applies(self.last_group_rules_index.get(&job.queue))
                    || applies(self.last_group_hold_index.get(&(job.queue.clone(), group.clone())))
            })
    }

    /// Checks an entry's assignments: fences increase, and no job was skipped unfairly.
    fn check_assignments(
        &mut self,
        index: Index,
        term: Term,
        events: &[Event],
    ) -> Result<(), Violation> {
        for event in events {
            if let Event::Assigned { job, .. } = event {
                self.update_ready_position(*job, index);
            }
        }
        self.resources.check_assignments(&self.machine, events)?;
        let knew = self.proposed.get(&index).filter(|(by, _)| *by == term).map(|(_, knew)| *knew);
        for event in events {
            let Event::Assigned { worker, job, fence, .. } = event else { continue };
            if *fence <= self.newest_fence {
                return Err(format!(
                    "fence {fence} was assigned after fence {}; expected fences to increase",
                    self.newest_fence
                ));
            }
            self.newest_fence = *fence;
            if self.machine.worker(worker).is_none_or(|it| !it.intake.is_open()) {
                return Err(format!(
                    "entry {index} assigned job {job} to worker {worker}; expected a registered \
                     worker that accepts jobs"
                ));
            }
            let running =
                self.machine.worker(worker).into_iter().flat_map(|it| it.running.values());
            if running.filter_map(|id| self.machine.job(*id)).filter(|it| it.is_suspect()).count()
                > 1
            {
                return Err(format!(
                    "worker {worker} is running two suspect jobs after entry {index}; expected at \
                     most one"
                ));
            }
            if let Some(knew) = knew {
                self.check_scheduler_choice(*job, worker, index, knew).map_err(|why| {
                    format!(
                        "{why}, but entry {index} assigned job {job} to worker {worker}, which \
                         can run both"
                    )
                })?;
            }
        }
        let last = events.iter().rev().find_map(|event| {
            let Event::Assigned { job, .. } = event else { return None };
            self.machine.job(*job)
        });
        let Some((last, knew)) = last.zip(knew) else {
            return Ok(());
        };
        let known = self.line.values().filter(|it| it.since <= knew);
        let ready = known.filter_map(|it| self.machine.job(it.job)).map(|it| &**it);
        let ready = ready.filter(|it| !self.may_be_blocked_by_rule_or_hold(it, knew));
        let ready = ready.filter(|it| self.fairness.is_share_known(it, knew));
        check_choice_among_owners(&self.machine, last, ready)
    }

    /// Checks a started job against the other jobs that its worker could have run. A job counts
    /// only if the leader knew that the job was ready. A suspect does not count, because the worker
    /// may have had another one then. A sized job may not have fitted, and has its own check.
    fn check_scheduler_choice(
        &mut self,
        started: JobId,
        worker: &WorkerId,
        index: Index,
        knew: Index,
    ) -> Result<(), Violation> {
        let (Some(worker), Some(started)) =
            (self.machine.worker(worker), self.machine.job(started))
        else {
            return Ok(());
        };
        let has_turns = self.machine.level() >= Level::GROUPS;
        if has_turns && knew <= self.without_turns {
            // The leader may have chosen before turns were in force.
            return Ok(());
        }
        for (_, waiting) in self.line.range(..=started.first_place() | SEQUENCE_MAX) {
            let is_named =
                self.last_assignment_index.get(&waiting.job).is_some_and(|at| *at > knew);
            if waiting.since <= knew
                && !is_named
                && let Some(job) = self.machine.job(waiting.job)
                && !self.may_be_blocked_by_rule_or_hold(job, knew)
                && !job.is_suspect()
                && job.slots_and_needs().is_one_slot_without_needs()
                && worker.takes(&job.class())
            {
                self.fairness.check_overtake_is_fair(
                    &self.machine,
                    job,
                    started,
                    index,
                    has_turns,
                )?;
            }
        }
        let machine = &self.machine;
        let ready = self.line.values().filter_map(|waiting| {
            let job = &**machine.job(waiting.job)?;
            Some((job, waiting.since <= knew && !self.may_be_blocked_by_rule_or_hold(job, knew)))
        });
        let ready: Vec<_> = ready.collect();
        self.resources.check_large_job_not_starved(machine, &ready, (started, worker, index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::{NotTaken, Pair, Registration, Stamped, SubmitOutcome};
    use crate::jobs::job::{Body, NewJob, Serves};
    use crate::jobs::options::Tags;
    use crate::types::{Incarnation, Millis, QueueName};

    fn id(number: u8) -> JobId {
        JobId([number; 16])
    }

    fn worker() -> WorkerId {
        WorkerId::new("w").unwrap()
    }

    fn apply(reference: &mut Reference, command: Command) -> (Index, Vec<Event>) {
        let index = reference.machine.applied_index().next();
        let events = reference.machine.apply(index, &Stamped { now: Millis(0), command }).events;
        (index, events)
    }

    /// A worker with two slots, and the pending jobs 1, 2 and 3.
    fn reference() -> Reference {
        let mut reference = Reference::default();
        apply(
            &mut reference,
            Command::RegisterWorker(
                Registration {
                    worker: worker(),
                    incarnation: Incarnation(1),
                    slots: 2,
                    serves: Serves::Commands,
                    tags: Tags::default(),
                    gave_up: None,
                },
                None,
            ),
        );
        for number in 1..=3 {
            let (queue, body) = (QueueName::default(), Body::Command(vec!["true".into()]));
            let (index, _) = apply(
                &mut reference,
                Command::SubmitJob(vec![NewJob::plain(id(number), queue, body)]),
            );
            reference.update_ready_position(id(number), index);
        }
        reference
    }

    fn assign(reference: &mut Reference, jobs: &[u8], knew: u64) -> Result<(), Violation> {
        let pair =
            |number: &u8| Pair { job: id(*number), worker: worker(), incarnation: Incarnation(1) };
        let pairs: Vec<Pair> = jobs.iter().map(pair).collect();
        let (index, events) = apply(reference, Command::AssignJob(pairs.clone()));
        reference.proposed.insert(index, (Term(1), Index(knew)));
        reference.last_assignment_index.extend(pairs.iter().map(|pair| (pair.job, index)));
        reference.check_assignments(index, Term(1), &events)
    }

    #[test]
    fn skipping_an_older_job_is_detected() {
        assert!(assign(&mut reference(), &[2], 4).unwrap_err().contains("waited longer"));
        assert!(assign(&mut reference(), &[1, 3], 4).unwrap_err().contains("waited longer"));
        assert_eq!(assign(&mut reference(), &[1, 2], 4), Ok(()));
        assert_eq!(assign(&mut reference(), &[2, 1], 4), Ok(()), "both are given out");
    }

    #[test]
    fn order_check_lets_the_leader_skip_an_unseen_or_already_proposed_job() {
        assert_eq!(assign(&mut reference(), &[2], 1), Ok(()));
        let mut reference = reference();
        reference.last_assignment_index.insert(id(1), Index(5));
        assert_eq!(assign(&mut reference, &[2], 4), Ok(()), "it was proposed for somebody");
    }

    #[test]
    fn partial_atomic_batch_is_detected() {
        let job = |number| {
            NewJob::plain(id(number), QueueName::default(), Body::Command(vec!["true".into()]))
        };
        let command = Command::SubmitAtomic(vec![job(1), job(4)], None);
        let before = reference();
        let together = AtomicJobs::capture_before_entry(&before.machine, &command);
        let all = Outcome::SubmittedAtomic(Ok(vec![false, true]));
        let none = Outcome::SubmittedAtomic(Err(NotTaken {
            position: 1,
            outcome: SubmitOutcome::Draining,
        }));
        assert_eq!(
            together.check_outcome(&before.machine, &none),
            Ok(()),
            "job 1 was there before"
        );
        assert!(together.check_outcome(&before.machine, &all).unwrap_err().contains("in part"));
        let mut after = reference();
        apply(&mut after, command.clone());
        assert_eq!(together.check_outcome(&after.machine, &all), Ok(()));
        assert!(together.check_outcome(&after.machine, &none).unwrap_err().contains("in part"));
    }

    #[test]
    fn decreasing_fence_is_detected() {
        let mut reference = reference();
        reference.newest_fence = Fence::new(Index(5), 0);
        assert!(
            assign(&mut reference, &[1], 4).unwrap_err().contains("expected fences to increase")
        );
    }
}
