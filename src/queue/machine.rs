//! The state machine: all jobs and workers, and how log entries change them.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use crate::jobs::access::By;
use crate::jobs::change::Change;
use crate::jobs::command::{Command, Event, Limits, Outcome, Stamped};
use crate::jobs::job::{JobView, NewJob, Status};
use crate::jobs::lease::Lease;
use crate::jobs::next_step::NextStep;
use crate::queue::ahead::Room;
use crate::queue::apply::cron_outcomes::EndedCronJob;
use crate::queue::apply::draining_workers::DrainingWorkers;
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::apply::job_changes::PriorState;
use crate::queue::apply::results::DependentState;
use crate::queue::apply::stopping_attempts::StoppingAttempts;
use crate::queue::calendar::Calendar;
use crate::queue::calls::{CallAdmission, Cascades};
use crate::queue::declarations::AppliedDeclarations;
use crate::queue::digest::{Content, DIGEST_EVERY, DIGESTS_KEPT, Digest, Fold};
use crate::queue::ended_work::FinishEvent;
use crate::queue::index::bulk_operations::Operations;
use crate::queue::index::crons::Crons;
use crate::queue::index::dependencies::Dependencies;
use crate::queue::index::groups::Member;
use crate::queue::index::jobs::Indexes;
use crate::queue::index::leases::Leases;
use crate::queue::index::purged_ids::ForgottenIds;
use crate::queue::index::relations::Relations;
use crate::queue::index::resources::Allocations;
use crate::queue::index::sharing::accounts::Accounts;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::index::submissions::Submissions;
use crate::queue::index::unique_keys::Uniques;
use crate::queue::index::workers::{Registry, Worker};
use crate::queue::job;
use crate::queue::job::{End, Job};
use crate::queue::memo::Memo;
use crate::queue::query::why_disk::OutputRoom;
use crate::queue::queues::{Queue, Rules};
use crate::queue::tokens::Keys;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{AHEAD_MAX, Index, JobId, Level, Millis, QueueName, WorkerId};

/// The replicated job queue. The state depends only on the applied entries, so all replicas have
/// the same state at the same index. [`Machine::digest`] verifies this.
///
/// A clone is an immutable *image* of the state. Cloning copies only a few pointers, regardless of
/// the number of jobs. Reads and snapshots use images, outside the Raft thread.
///
/// - `now` never decreases.
/// - `indexes`, `registry`, `forgotten`, `uniques`, `dependencies` and `crons` equal what
///   [`crate::queue::snapshot::consistency`] recomputes.
/// - No id is in both `jobs` and `forgotten`.
#[derive(Clone, PartialEq, Eq)]
pub struct Machine {
    pub(in crate::queue) applied: Index,
    /// The feature level in force.
    pub(in crate::queue) level: Level,
    /// Whether commands start in a clean environment by default. Only clusters bootstrapped at
    /// [`Level::COMMANDS`] or above have this default. In an upgraded cluster, jobs and crons may
    /// rely on the environment that they inherit.
    pub(in crate::queue) starts_clean: bool,
    /// The log time.
    pub(in crate::queue) now: Millis,
    pub(in crate::queue) calendar: Calendar,
    pub(in crate::queue) limits: Limits,
    /// The next job's position in commit order.
    pub(in crate::queue) next_sequence: u64,
    /// The next finished job's position in finish order.
    pub(in crate::queue) next_finish_order: u64,
    /// Failed jobs that were purged by a limit, not by a user.
    pub(in crate::queue) dead_dropped: u64,
    /// The finish-order position and finish time of the oldest completed or cancelled job, as of
    /// the last entry.
    pub(in crate::queue) oldest_finished: Memo<Option<(u64, Millis)>>,
    pub(in crate::queue) jobs: Ordered<JobId, Arc<Job>>,
    pub(in crate::queue) indexes: Indexes,
    pub(in crate::queue) registry: Registry,
    pub(in crate::queue) forgotten: ForgottenIds,
    pub(in crate::queue) uniques: Uniques,
    pub(in crate::queue) dependencies: Dependencies,
    pub(in crate::queue) relations: Relations,
    pub(in crate::queue) submissions: Submissions,
    pub(in crate::queue) stopping: StoppingAttempts,
    pub(in crate::queue) cascades: Cascades,
    pub(in crate::queue) admission: CallAdmission,
    pub(in crate::queue) draining: DrainingWorkers,
    pub(in crate::queue) leases: Leases,
    pub(in crate::queue) allocations: Allocations,
    pub(in crate::queue) accounts: Accounts,
    pub(in crate::queue) bulk: Operations,
    pub(in crate::queue) crons: Crons,
    pub(in crate::queue) declarations: AppliedDeclarations,
    pub(in crate::queue) keys: Arc<Keys>,
    /// Jobs that crons have submitted on schedule.
    pub(in crate::queue) crons_fired: u64,
    /// The latest [`DIGESTS_KEPT`] digests.
    pub(in crate::queue) digests: OrdMap<Index, Digest>,
    /// The changes made by the current entry. Empty between entries.
    pub(in crate::queue) changes: Vec<Change>,
    /// Set only in an image: see [`Machine::image_with_output_room`].
    pub(in crate::queue) output_room: Option<OutputRoom>,
    /// See [`Machine::jobs_postponed_by_last_entry`].
    pub(in crate::queue) postponed: Memo<BTreeSet<JobId>>,
    /// See [`Machine::drain_finish_events`].
    pub(in crate::queue) ended_work: Memo<Vec<FinishEvent>>,
    /// The jobs of crons that the current entry finished. Empty between entries.
    pub(in crate::queue) ended_cron_jobs: Vec<EndedCronJob>,
    /// The caller of the current entry. `None` between entries.
    pub(in crate::queue) by: Option<By>,
}

/// The result of applying one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The response to the proposer.
    pub outcome: Outcome,
    /// Notifications for waiting requests, in order.
    pub events: Vec<Event>,
    /// Changes for watchers, in order. The `n`th has the position `index.n`.
    pub changes: Vec<Change>,
}

/// Cluster-wide totals. Finished jobs are included until they are purged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub pending: u64,
    /// Pending jobs that wait for a time or for other jobs.
    pub held: u64,
    pub running: u64,
    pub completed: u64,
    pub failed: u64,
    pub cancelled: u64,
    /// The bytes that count toward the resident limit. Includes jobs, purged ids, workers and
    /// crons.
    pub resident_bytes: u64,
    /// Bytes of completed and cancelled jobs.
    pub finished_bytes: u64,
    /// Bytes of failed jobs.
    pub dead_bytes: u64,
    /// Failed jobs that were purged by a limit, not by a user.
    pub dead_dropped: u64,
    /// Remembered ids of purged jobs.
    pub forgotten: u64,
    pub workers: u64,
    pub workers_live: u64,
    pub slots_live: u64,
}

impl Counts {
    #[must_use]
    pub fn of(&self, status: Status) -> u64 {
        match status {
            Status::Pending => self.pending,
            Status::Running => self.running,
            Status::Completed => self.completed,
            Status::Failed => self.failed,
            Status::Cancelled => self.cancelled,
        }
    }
}

impl Default for Machine {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Machine {
    /// Prints only a summary, because there may be millions of jobs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine")
            .field("applied", &self.applied)
            .field("now", &self.now)
            .field("digest", &self.digest())
            .field("counts", &self.counts())
            .finish_non_exhaustive()
    }
}

impl Machine {
    /// Creates the initial state, with default limits.
    #[must_use]
    pub fn new() -> Self {
        Self {
            applied: Index(0),
            level: Level::FIRST,
            starts_clean: false,
            now: Millis(0),
            calendar: Calendar::default(),
            limits: Limits::default(),
            next_sequence: 1,
            next_finish_order: 1,
            dead_dropped: 0,
            oldest_finished: Memo::default(),
            jobs: Ordered::new(),
            indexes: Indexes::default(),
            registry: Registry::default(),
            forgotten: ForgottenIds::default(),
            uniques: Uniques::default(),
            dependencies: Dependencies::default(),
            relations: Relations::default(),
            submissions: Submissions::default(),
            stopping: StoppingAttempts::default(),
            cascades: Cascades::default(),
            admission: CallAdmission::default(),
            draining: DrainingWorkers::default(),
            leases: Leases::default(),
            allocations: Allocations::default(),
            accounts: Accounts::default(),
            bulk: Operations::default(),
            crons: Crons::default(),
            declarations: AppliedDeclarations::default(),
            keys: Arc::default(),
            crons_fired: 0,
            digests: OrdMap::new(),
            changes: Vec::new(),
            output_room: None,
            postponed: Memo::default(),
            ended_work: Memo::default(),
            ended_cron_jobs: Vec::new(),
            by: None,
        }
    }

    /// Applies the entry at `index`. A rejected command changes only the clock.
    ///
    /// # Panics
    /// Panics if `index` does not follow the last applied index, because the log has no gaps (Raft
    /// paper §5.3).
    pub fn apply(&mut self, index: Index, command: &Stamped) -> Applied {
        self.advance_applied_index(index);
        self.now = self.now.max(command.now);
        self.postponed.0.clear();
        self.ended_work.0.clear();
        let mut events = Vec::new();
        // A date must not come due under the offset that this entry corrects.
        if !matches!(command.command, Command::ChangeClock(_)) {
            self.fire_timers(&mut events);
        }
        let outcome = if let Command::By(by, command) = &command.command {
            self.apply_as_caller(Some(by.clone()), |machine| {
                match command
                    .targeted_jobs()
                    .iter()
                    .find(|id| machine.is_command_job_denied_to_caller(**id))
                {
                    Some(id) => Outcome::CommandDenied(*id),
                    None => machine.execute_for_permitted_jobs(command, &mut events),
                }
            })
        } else {
            self.execute_command(&command.command, &mut events)
        };
        self.dependencies.drop_search_cache();
        let is_mid_operation = self.advance_bulk_operation(&mut events);
        if !is_mid_operation {
            self.advance_cascades(&mut events);
            self.notify_due_dependents_and_callbacks(&mut events);
        }
        self.record_cron_outcomes(&mut events);
        self.enforce_array_limits();
        self.propagate_group_rules();
        self.enforce_retention(
            events.iter().filter(|it| matches!(it, Event::Ended { .. })).count(),
        );
        self.record_periodic_digest();
        self.assert_cheap_invariants();
        Applied { outcome, events, changes: self.take_changes() }
    }

    /// Returns the jobs whose attempts asked for a free retry or a wait in the last command.
    /// Their changes look like those of failed attempts. This is only for statistics.
    pub(crate) fn jobs_postponed_by_last_entry(&self) -> &BTreeSet<JobId> {
        &self.postponed.0
    }

    /// Makes a change with a caller's access, and attributes its events to that caller.
    pub(in crate::queue) fn apply_as_caller<T>(
        &mut self,
        by: Option<By>,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.changes.len();
        self.by = by;
        let result = change(self);
        if let Some(by) = self.by.take() {
            let own = self.changes.iter_mut().skip(before);
            own.for_each(|change| change.by = Some(Arc::clone(&by.name)));
        }
        result
    }

    #[expect(clippy::too_many_lines, reason = "one arm per command")]
    pub(in crate::queue) fn execute_command(
        &mut self,
        command: &Command,
        events: &mut Vec<Event>,
    ) -> Outcome {
        match command {
            Command::SubmitJob(jobs) => {
                self.changes.reserve(jobs.len());
                Outcome::Submitted(self.submit_each(jobs, events))
            }
            Command::SubmitAtomic(jobs, None) => {
                Outcome::SubmittedAtomic(self.submit_atomic(&EntryJobs::new(jobs), events))
            }
            Command::SubmitAtomic(jobs, Some(env)) => self.submit_elements(jobs, env, events),
            Command::AssignJob(pairs) => {
                Outcome::Assigned(self.assign_jobs(pairs, Room::FreeSlot, events))
            }
            Command::AssignAhead(pairs) => {
                Outcome::Assigned(self.assign_jobs(pairs, Room::Ahead, events))
            }
            Command::RegisterWorker(registration, None) => {
                Outcome::Registered(self.register_worker(registration, None, events))
            }
            Command::RegisterWorker(new, Some(claim)) => {
                self.register_with_leases(new, claim, events)
            }
            Command::GrowLeases(leases) => {
                leases.iter().for_each(|&(job, fence, ms)| self.extend_lease(job, fence, ms));
                Outcome::Ticked
            }
            Command::ExpireLeases(attempts) => {
                attempts.iter().for_each(|&(job, index)| self.expire_lease(job, index, events));
                Outcome::Ticked
            }
            Command::ForgetWorker(worker) => {
                Outcome::WorkerForgotten(self.end_dead_worker_attempts(worker, events))
            }
            Command::UpdateJobStatus(update) => {
                Outcome::Updated(vec![self.apply_report(update, NextStep::Usual, events)])
            }
            Command::BatchUpdateJobStatus(reports) => {
                let each = reports.iter().map(|it| {
                    self.apply_last_progress(it);
                    let outcome = self.apply_attempt_report(it, events);
                    self.record_usage(it.update.job, it.update.fence, it.usage);
                    outcome
                });
                Outcome::Updated(each.collect())
            }
            Command::NoteAttempt(note) => Outcome::ProgressNoted(self.apply_attempt_note(note)),
            Command::RunNow(ids) => {
                Outcome::JobsChanged(ids.iter().map(|id| self.skip_start_delay(*id)).collect())
            }
            Command::ChangeGroupRules(name, change) => {
                Outcome::QueueChanged(self.change_group_rules(name, *change))
            }
            Command::CancelJob(ids) => {
                Outcome::Cancelled(ids.iter().map(|id| self.cancel(*id, events)).collect())
            }
            Command::ReleaseJob(release) => {
                Outcome::Released(self.requeue_released_jobs(release, events))
            }
            Command::WorkerLost(starts) => Outcome::Lost(
                starts
                    .iter()
                    .filter(|(worker, start)| self.mark_worker_lost(worker, *start, events))
                    .count(),
            ),
            Command::SetLimits(limits) => {
                self.limits = *limits;
                Outcome::LimitsSet
            }
            Command::Tick => Outcome::Ticked,
            Command::ChangeClock(change) => {
                self.apply_clock_change(*change);
                Outcome::Ticked
            }
            Command::MoveCrons(moves) => {
                moves.iter().for_each(|it| self.reschedule_cron(it));
                Outcome::Ticked
            }
            Command::ChangeQueue(name, change) => {
                Outcome::QueueChanged(self.change_queue_rules(name, *change))
            }
            Command::RetryJob(ids, mode) => {
                self.retry_unless_array_elements_omitted(ids, *mode, events)
            }
            Command::UpdateJobs(ids, correction, target) => Outcome::JobsChanged(
                ids.iter().map(|id| self.update_job(*id, correction, *target)).collect(),
            ),
            Command::WriteCheckpoints(writes) => {
                Outcome::Checkpoints(writes.iter().map(|it| self.write_checkpoint(it)).collect())
            }
            Command::WriteFailure(write) => Outcome::FailureWritten(self.write_failure(write)),
            Command::RedoJobs(ids, name, mode) => {
                Outcome::JobsChanged(ids.iter().map(|id| self.redo(*id, name, *mode)).collect())
            }
            Command::Wait(request, child) => Outcome::WaitState(
                self.start_or_resolve_wait(request, *child, events).map(Box::new),
            ),
            Command::Call(jobs, call) => {
                Outcome::Called(call.wait.job, self.call(call, jobs, events).map(Box::new))
            }
            Command::SendSignal(signal) => Outcome::SignalSent(self.send_signal(signal)),
            Command::SetOwners(enabled) => Outcome::KeysChanged(self.set_owner_tracking(*enabled)),
            Command::ChangeGroupException(queue, group, change) => {
                Outcome::QueueChanged(self.change_group_exception(queue, group, *change))
            }
            Command::RecordDeclarations(queue, fingerprints) => {
                Outcome::QueueChanged(self.record_declarations(queue, fingerprints))
            }
            Command::DropJob(ids) => {
                Outcome::Purged(ids.iter().map(|id| self.purge_to_free_space(*id)).collect())
            }
            Command::ExtendAttempt(extension) => {
                Outcome::ProgressNoted(self.extend_attempt_deadline(extension))
            }
            Command::ExpireAttempts(attempts) => {
                attempts
                    .iter()
                    .for_each(|(job, fence)| self.expire_overdue_attempt(*job, *fence, events));
                Outcome::Ticked
            }
            Command::MarkDraining(workers) => {
                for (worker, incarnation, is_draining) in workers {
                    self.set_worker_draining(worker, *incarnation, *is_draining);
                }
                Outcome::Ticked
            }
            Command::ChangeLimits(change) => {
                self.limits = change.applied_to(self.limits);
                change.lease.into_iter().for_each(|lease| self.leases.set_default(lease));
                Outcome::LimitsChanged(Box::new(self.limits))
            }
            Command::PurgeJob(ids) => {
                Outcome::Purged(ids.iter().map(|id| self.purge(*id)).collect())
            }
            Command::ChangeWorker(worker, intake) => {
                Outcome::WorkerChanged(self.set_worker_intake(worker, *intake))
            }
            Command::ReportProgress(report) => Outcome::ProgressNoted(self.apply_progress(report)),
            Command::AddCron(add) => Outcome::CronAdded(self.add_cron(add)),
            Command::ChangeCron(name, change, next_ms) => {
                Outcome::CronChanged(self.change_cron(name, *change, *next_ms, events))
            }
            Command::FireCron(fires) => {
                let each = fires.iter().map(|fire| self.fire_cron(fire, events));
                Outcome::CronsFired(each.collect())
            }
            Command::CloseBatch(callback) => Outcome::BatchClosed(self.close_batch(*callback)),
            Command::ChangeKeys(change) => Outcome::KeysChanged(self.change_tokens(change)),
            Command::StageJobs(part) => Outcome::Bulk(self.stage_bulk_ids(part)),
            Command::RunStaged(run) => Outcome::Bulk(self.start_or_poll_bulk_operation(*run)),
            Command::By(..) => unreachable!("`Command::By` cannot be nested"),
        }
    }

    /// Applies the level of the configuration entry at `index`.
    ///
    /// # Panics
    /// Panics if the level decreases or `index` does not follow the last applied index.
    pub fn apply_level(&mut self, index: Index, level: Level) {
        assert!(level >= self.level, "the level falls from {} to {level} at {index}", self.level);
        self.update_tokens_for_level(level);
        self.starts_clean |= Self::is_clean_founding(self.level, level);
        // The level of a running cluster rises one step at a time, so this is a new cluster.
        if self.level == Level::FIRST && level >= Level::RESILIENCE {
            self.leases.set_default(Lease::Auto);
        }
        if self.level < Level::CALLS && level >= Level::CALLS {
            self.admission.last_old_sequence = self.next_sequence - 1;
        }
        self.level = level;
        self.apply_noop(index);
    }

    /// Returns whether this change of the level founds a cluster with [`Machine::starts_clean`].
    pub(crate) fn is_clean_founding(from: Level, to: Level) -> bool {
        from == Level::FIRST && to >= Level::COMMANDS
    }

    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns whether commands get a clean environment. In a cluster that was founded below
    /// [`Level::COMMANDS`], they inherit their worker's.
    #[must_use]
    pub fn starts_clean(&self) -> bool {
        self.starts_clean
    }

    /// Applies an entry without a command: a no-op or a configuration.
    ///
    /// # Panics
    /// Panics if `index` does not follow the last applied index.
    pub fn apply_noop(&mut self, index: Index) {
        self.advance_applied_index(index);
        self.record_periodic_digest();
    }

    fn advance_applied_index(&mut self, index: Index) {
        assert_eq!(index, self.applied.next(), "entries are applied in order");
        self.applied = index;
    }

    fn record_periodic_digest(&mut self) {
        if !self.applied.0.is_multiple_of(DIGEST_EVERY) {
            return;
        }
        self.digests.insert(self.applied, self.digest());
        if self.digests.len() > DIGESTS_KEPT
            && let Some((oldest, _)) = self.digests.get_min()
        {
            let oldest = *oldest;
            self.digests.remove(&oldest);
        }
    }

    /// Checks the cheap invariants. [`Machine::assert_consistent`] checks the rest.
    fn assert_cheap_invariants(&self) {
        let totals = self.indexes.totals();
        assert_eq!(totals.total(), self.jobs.len() as u64, "every job is counted once");
        let retained = self.indexes.retained_results().retained_job_count();
        let ended = self.indexes.finished().len() + self.indexes.dead().len() + retained;
        assert_eq!(totals.finished(), ended as u64, "every finished job is indexed");
        let ahead = if self.level >= Level::AHEAD { u64::from(AHEAD_MAX) } else { 0 };
        let places = self.registry.slots_live()
            + self.registry.live() * ahead
            + self.leases.detached_count() as u64;
        assert!(totals.running <= places, "running jobs exceed the live slots");
        assert!(self.digests.len() <= DIGESTS_KEPT);
    }

    /// Returns the index of the last applied entry, or 0 before the first entry.
    #[must_use]
    pub fn applied_index(&self) -> Index {
        self.applied
    }

    /// Returns the log time: the highest timestamp applied so far.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.now
    }

    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    #[must_use]
    pub fn job(&self, id: JobId) -> Option<&Arc<Job>> {
        self.jobs.get(&id)
    }

    /// Returns a job's view, including its body.
    #[must_use]
    pub fn view(&self, id: JobId) -> Option<JobView> {
        self.jobs.get(&id).map(|job| self.job_view_in_wall_time(job, true))
    }

    /// Returns whether the id belongs to an existing job or a remembered purged job.
    #[must_use]
    pub fn is_known(&self, id: JobId) -> bool {
        self.jobs.contains_key(&id) || self.forgotten.get(id).is_some()
    }

    /// Returns the content hash of the job that was submitted with this id.
    pub(in crate::queue) fn content_hash(&self, id: JobId) -> Option<Content> {
        let kept = self.jobs.get(&id).map(|job| job.content);
        kept.or_else(|| self.forgotten.get(id).map(|forgotten| forgotten.content))
    }

    /// Returns the totals in constant time.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let totals = self.indexes.totals();
        Counts {
            pending: totals.pending(),
            running: totals.running,
            completed: totals.completed,
            failed: totals.failed,
            cancelled: totals.cancelled,
            resident_bytes: self.resident_bytes(),
            held: totals.held,
            finished_bytes: self.indexes.finished_bytes(),
            dead_bytes: self.indexes.dead_bytes(),
            dead_dropped: self.dead_dropped,
            forgotten: self.forgotten.len(),
            workers: self.registry.len(),
            workers_live: self.registry.live(),
            slots_live: self.registry.slots_live(),
        }
    }

    /// Returns the bytes that count against the resident limit. From [`Level::STORED`] on, this
    /// excludes payloads on disk. Spares never count, because they yield their space.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        match self.resident_limit_excludes_disk() {
            true => self.memory_bytes() - self.indexes.retained_results().retained_element_bytes(),
            false => self.bytes(),
        }
    }

    fn resident_limit_excludes_disk(&self) -> bool {
        self.level >= Level::STORED
    }

    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.bytes() - self.stored_bytes()
    }

    /// Returns the bytes of payloads that are only on disk.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.indexes.stored_bytes()
    }

    /// Returns the total bytes, which is roughly the size of a snapshot.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.indexes.bytes()
            + self.registry.bytes()
            + self.uniques.bytes()
            + self.dependencies.bytes()
            + self.forgotten.len() * crate::queue::index::purged_ids::FORGOTTEN_BYTES
            + self.stopping.accounted_bytes()
            + self.cascades.accounted_bytes()
            + self.leases.accounted_bytes()
            + self.allocations.accounted_bytes()
            + self.accounts.accounted_bytes()
            + self.bulk.accounted_bytes()
            + self.crons.bytes()
            + self.keys.accounted_bytes()
    }

    /// Returns whether submitting this job now would fail for lack of capacity.
    #[must_use]
    pub fn has_no_room(&self, new: &NewJob) -> bool {
        self.would_exceed_resident_limit(new) && self.is_new(new)
    }

    /// Returns whether adding this job would exceed the resident limit.
    pub(in crate::queue) fn would_exceed_resident_limit(&self, new: &NewJob) -> bool {
        let stored =
            if self.resident_limit_excludes_disk() { job::stored_bytes_of(new) } else { 0 };
        let weight = job::weight(new) - stored;
        self.resident_bytes().saturating_add(weight) > self.limits.resident_bytes_max
    }

    /// Returns whether submitting this job now could create a job. The id must be unknown, and the
    /// unique key must be free or replaceable.
    #[must_use]
    pub fn is_new(&self, new: &NewJob) -> bool {
        self.content_hash(new.id).is_none()
            && new
                .options
                .as_ref()
                .is_none_or(|it| it.replace || self.unique_key_holder_for(&new.queue, it).is_none())
    }

    /// Iterates by name over the queues that have jobs or rules.
    pub fn queues(&self) -> impl Iterator<Item = (&QueueName, &Queue)> {
        self.indexes.queues().iter()
    }

    pub(crate) fn queue(&self, name: &QueueName) -> Option<&Queue> {
        self.indexes.queues().get(name)
    }

    /// Like [`Machine::queues`], starting after the given name.
    pub fn queues_after(
        &self,
        after: Option<&QueueName>,
    ) -> impl Iterator<Item = (&QueueName, &Queue)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.indexes.queues().range::<_, QueueName>((from, Bound::Unbounded))
    }

    #[must_use]
    pub fn rules(&self, queue: &QueueName) -> Option<&Rules> {
        self.indexes.queue_with_rules(queue)?.rules.as_deref()
    }

    #[must_use]
    pub fn worker(&self, id: &WorkerId) -> Option<&Arc<Worker>> {
        self.registry.get(id)
    }

    /// Iterates over the workers by name.
    pub fn workers(&self) -> impl Iterator<Item = &Arc<Worker>> {
        self.registry.iter()
    }

    /// Returns the digest of the current state.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let sum = self.indexes.sum();
        let sum = sum.wrapping_add(self.registry.sum()).wrapping_add(self.forgotten.sum());
        let sum = sum.wrapping_add(self.uniques.sum());
        let sum = sum.wrapping_add(self.dependencies.sum());
        let sum =
            sum.wrapping_add(self.stopping.digest_sum()).wrapping_add(self.draining.digest_sum());
        let sum =
            sum.wrapping_add(self.cascades.digest_sum()).wrapping_add(self.admission.digest_sum());
        let sum = sum.wrapping_add(self.crons.sum()).wrapping_add(self.keys.digest_sum());
        let sum =
            sum.wrapping_add(self.leases.digest_sum()).wrapping_add(self.calendar.digest_sum());
        let sum = sum
            .wrapping_add(self.allocations.digest_sum())
            .wrapping_add(self.accounts.digest_sum())
            .wrapping_add(self.declarations.digest_sum());
        Digest(sum.wrapping_add(self.bulk.digest_sum()).wrapping_add(self.scalar_fields_hash()))
    }

    /// Hashes the fields that belong to no other record.
    fn scalar_fields_hash(&self) -> u128 {
        let Limits {
            finished_count_max,
            finished_age_ms_max,
            finished_bytes_max,
            dead_age_ms_max,
            dead_bytes_max,
            resident_bytes_max,
            id_kept_ms,
            attempts_max,
            workers_max,
        } = self.limits;
        Fold::new(if self.starts_clean { b'M' } else { b'm' })
            .index(self.applied)
            .millis(self.now)
            .u64(self.next_sequence)
            .u64(self.next_finish_order)
            .u64(self.dead_dropped)
            .u64(self.crons_fired)
            .u64(finished_count_max)
            .u64(finished_age_ms_max)
            .u64(finished_bytes_max)
            .u64(dead_age_ms_max)
            .u64(dead_bytes_max)
            .u64(resident_bytes_max)
            .u64(id_kept_ms)
            .u64(u64::from(attempts_max))
            .u64(u64::from(workers_max))
            .finish()
    }

    /// Returns the latest [`DIGESTS_KEPT`] digests, oldest first. A digest is taken at every
    /// multiple of [`DIGEST_EVERY`].
    #[must_use]
    pub fn digests(&self) -> Vec<(Index, Digest)> {
        self.digests.iter().map(|(index, digest)| (*index, *digest)).collect()
    }

    /// Returns the digest taken at `index`, if it is still kept.
    #[must_use]
    pub fn digest_at(&self, index: Index) -> Option<Digest> {
        self.digests.get(&index).copied()
    }

    /// Changes a job and updates the indexes and the registry. Only this method and
    /// [`Machine::insert_job`] change jobs, so no command can miss an index.
    ///
    /// # Panics
    /// If the job does not exist.
    pub(in crate::queue) fn change_job(&mut self, id: JobId, change: impl FnOnce(&mut Job)) {
        let slot = self.jobs.get_mut(&id).expect("the job being changed exists");
        self.indexes.leave(slot);
        let (before, member) = (PriorState::from_job(slot), Member::from_job(slot));
        let waited = slot.waits();
        let was = DependentState::from_job(slot);
        let lease = self.leases.get(id);
        let is_attached = lease.is_none_or(|attempt| attempt.detachment.is_none());
        if slot.status == Status::Running
            && is_attached
            && let Some(run) = &slot.run
        {
            self.registry.release(&run.worker, run.fence);
        }
        let job = Arc::make_mut(slot);
        change(job);
        job.drop_inapplicable_constraints();
        job.update_uses_size_class_flag(self.level);
        self.indexes.enter(job);
        self.indexes.update_group_membership(job, member, self.now);
        if job.status == Status::Running
            && is_attached
            && let Some(run) = &job.run
        {
            self.registry.hold(&run.worker, run.fence, id);
        }
        if lease.is_some() && job.status != Status::Running && self.stopping.get(id).is_none() {
            self.leases.remove(id);
        }
        if job.status != Status::Running
            && let Some(grant) = self.allocations.grant_of(id)
            && (self.stopping.get(id).is_none() || is_planted(Bug::DeviceFreedOnCancel))
        {
            self.registry.invalidate_cached_capacity(&grant.worker);
            self.allocations.remove(id);
        }
        if waited != job.waits() {
            self.dependencies.update_edges(job, waited, job.waits());
        }
        if let Some(change) = before.change_event(job) {
            self.ended_work.0.extend(FinishEvent::from_change(
                &change,
                job,
                &self.calendar,
                self.now,
            ));
            self.changes.push(change);
        }
        let (now, sequence) = (DependentState::from_job(job), job.sequence);
        if was != now {
            self.relations.reindex_dependent(job);
            self.on_dependent_state_change(id, was, now);
        }
        self.cache_minimal_job_sizes(id, sequence);
    }

    /// Adds a job.
    ///
    /// # Panics
    /// Panics if a job with this id exists.
    pub(in crate::queue) fn insert_job(&mut self, job: Job) {
        self.indexes.enter(&job);
        self.indexes.update_group_membership(&job, None, self.now);
        if job.ending.is_some() {
            // The job finished earlier, not in this entry.
            self.indexes.take_touched();
        }
        self.lock_key_until_job_ends(&job);
        self.dependencies.add(&job);
        if job.status == Status::Running
            && self.leases.detachment(job.id).is_none()
            && let Some(run) = &job.run
        {
            self.registry.hold(&run.worker, run.fence, job.id);
        }
        if job.extra.is_some() {
            self.relations.add(&job);
        }
        self.submissions.add(&job);
        let (id, state) = (job.id, DependentState::from_job(&job));
        let former = self.jobs.insert(id, Arc::new(job));
        assert!(former.is_none(), "two jobs have the same id");
        if state.is_some() {
            self.on_dependent_state_change(id, None, state);
        }
    }

    /// Finishes a job and notifies its waiters.
    pub(in crate::queue) fn finish_job(&mut self, id: JobId, end: End, events: &mut Vec<Event>) {
        let (status, level) = (end.status, self.level);
        assert!(status.is_final(), "{} is not a final status", status.as_str());
        let order = self.next_finish_order;
        let ending = end.at(order, self.applied_wall_time());
        self.next_finish_order += 1;
        let (mut batch, mut is_of_cron, mut parent) = (None, false, None);
        let mut ends_calls = false;
        self.change_job(id, |job| {
            job.status = status;
            ends_calls = job.is_parent() && level >= Level::CALLS;
            if ends_calls {
                job.modify_constraints(|it| it.family.keeps_children = true);
            }
            job.settle_failures(level, ending.reported);
            job.ending = Some(Arc::new(ending));
            job.drop_kept_output();
            if let Some(options) = job.asked() {
                (batch, is_of_cron, parent) =
                    (job.batch(), options.cron.is_some(), options.parent());
            }
        });
        if ends_calls {
            self.cancel_children(id);
        }
        if is_of_cron {
            self.ended_cron_jobs.push(EndedCronJob::new(id));
        }
        if let Some(parent) = parent {
            self.wake_parent(parent, id);
        }
        self.unlock_key_of_finished_job(id);
        self.enqueue_notification_and_update_batch(id, status, order, batch);
        events.push(Event::Ended { job: id, status });
    }
}
