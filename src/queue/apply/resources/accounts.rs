//! Keeps a host that cannot confirm an owner's account from failing that owner's jobs, from
//! [`Level::SHARING`] on.
//!
//! The worker returns such a job, and the scheduler avoids that worker for a few seconds. The next
//! job that it gets repeats the check. Once the account is known to be missing everywhere, the
//! workers get the jobs again, and their reports fail them. A job therefore fails only after a
//! lookup of its own.

use std::collections::BTreeMap;

use crate::jobs::command::{Event, Registration, UpdateOutcome};
use crate::jobs::job::owners::{AccountFault, CommandAccount};
use crate::jobs::job::{PAST_MAX, Serves};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::phrases::UNSTARTED;
use crate::queue::index::sharing::accounts::{AVOID_MS, FailedCheck, FailedChecks, RETURN_MS};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{JobId, Level, Millis, WorkerId};

/// A job fails once all its workers have found the account missing for this long. During an outage,
/// many user databases report that too.
pub(in crate::queue) const MISSING_MS_MAX: u64 = 45_000;

/// The time between two checks counts at most this much, so that two brief outages do not add up.
const COUNTED_GAP_MS_MAX: u64 = 15_000;

/// The workers that a job avoids because of its owner's account.
#[derive(Clone, Copy)]
pub(in crate::queue) struct AvoidedWorkers<'a> {
    checks: &'a FailedChecks,
    now: Millis,
    /// Whether to include the workers that may repeat their checks by now.
    includes_doubtful: bool,
}

impl<'a> AvoidedWorkers<'a> {
    pub(in crate::queue) fn with_doubtful(self) -> Self {
        Self { includes_doubtful: true, ..self }
    }

    /// Returns why the job avoids a worker, if it does.
    pub(in crate::queue) fn check_of(self, worker: &Worker) -> Option<&'a FailedCheck> {
        let check = self.checks.get(&worker.id).filter(|it| it.applies_to(worker, self.now))?;
        let is_doubtful = self.includes_doubtful && self.now < check.doubtful_until_ms();
        (check.is_recent || is_doubtful).then_some(&**check)
    }

    pub(in crate::queue) fn has_recent_check(self) -> bool {
        self.checks.values().any(|check| check.is_recent)
    }

    pub(in crate::queue) fn contains(self, worker: &Worker) -> bool {
        self.check_of(worker).is_some()
    }
}

impl Machine {
    /// Returns the accounts that a live command worker has declared.
    pub(crate) fn account_of_worker(&self, worker: &WorkerId) -> Option<&CommandAccount> {
        self.accounts.declared().get(worker).map(|account| &**account)
    }

    /// Returns whether this incarnation has declared its accounts.
    pub(crate) fn has_account_of(&self, new: &Registration) -> bool {
        self.worker(&new.worker).is_some_and(|it| it.incarnation == new.incarnation)
            && self.account_of_worker(&new.worker).is_some()
    }

    /// Lists the live command workers, unless the level is too low to know their accounts.
    pub(crate) fn accounts_of_command_workers(&self) -> BTreeMap<WorkerId, Option<CommandAccount>> {
        let mut all = BTreeMap::new();
        for worker in self.workers().filter(|_| self.level >= Level::SHARING) {
            if worker.state == WorkerState::Live && worker.serves == Serves::Commands {
                all.insert(worker.id.clone(), self.account_of_worker(&worker.id).cloned());
            }
        }
        all
    }

    /// Returns `None` if no check has failed for the job's owner, or if the job should now fail.
    pub(in crate::queue) fn workers_avoided_by(&self, job: &Job) -> Option<AvoidedWorkers<'_>> {
        let checks = self.failed_checks_for(job)?;
        let avoided = AvoidedWorkers { checks, now: self.now, includes_doubtful: false };
        (!self.is_account_missing_everywhere(job, checks)).then_some(avoided)
    }

    fn failed_checks_for(&self, job: &Job) -> Option<&FailedChecks> {
        if !self.accounts.has_failed_checks() {
            return None;
        }
        self.accounts.failed_checks_of(job.options().owner_unix_account()?)
    }

    /// Only checks after the job's submit count, because a host may have been repaired for it. A
    /// worker that has just gone may be restarting, and has lost its resources.
    fn is_account_missing_everywhere(&self, job: &Job, checks: &FailedChecks) -> bool {
        let is_final = |check: &FailedCheck| {
            check.missing_ms >= Some(MISSING_MS_MAX) && job.sequence < check.next_sequence
        };
        let (class, size) = (job.class(), job.slots_and_needs());
        let could_run = |worker: &Worker| match worker.state {
            WorkerState::Live => {
                self.worker_accepts_job(worker, job) && self.fits_on_idle_worker(worker, &size)
            }
            WorkerState::Lost | WorkerState::Left => {
                worker.takes(&class)
                    && self.applied_wall_time().since(worker.since_ms) < MISSING_MS_MAX
            }
        };
        checks.values().any(|check| is_final(check))
            && self.workers().filter(|worker| could_run(worker)).all(|worker| {
                let check = checks.get(&worker.id);
                check.is_some_and(|it| it.applies_to(worker, self.now) && is_final(it))
            })
    }

    /// Applies a report that says what happens next.
    pub(in crate::queue) fn apply_attempt_report(
        &mut self,
        AttemptReport { update, next, is_undisturbed, .. }: &AttemptReport,
        events: &mut Vec<Event>,
    ) -> UpdateOutcome {
        if *is_undisturbed {
            self.complete_undisturbed_child(update, events);
        }
        let Some(fault) = next.account_fault() else {
            return self.apply_report(update, *next, events);
        };
        if self.rejection_unless_running(update.job, update.fence).is_some() {
            return self.apply_report(update, NextStep::Unstarted, events);
        }
        if !self.record_failed_check(update.job, fault) {
            return self.apply_report(update, NextStep::Usual, events);
        }
        self.drop_oldest_return_if_history_full(update.job);
        self.apply_report(update, NextStep::Unstarted, events);
        self.restore_ttl_if_never_started(update.job);
        UpdateOutcome::Applied
    }

    /// Records the check of a running job's worker, and returns whether the job should wait.
    fn record_failed_check(&mut self, id: JobId, fault: AccountFault) -> bool {
        let Some(job) = self.jobs.get(&id).cloned() else { return false };
        let Some((owner, run)) = job.options().owner_unix_account().zip(job.run.as_ref()) else {
            return false;
        };
        let assigned_ms = self.attempt_start_log_time(run);
        let former = self.failed_checks_for(&job).and_then(|it| it.get(&run.worker));
        let former = former.filter(|it| {
            it.incarnation == run.incarnation
                && it.assigned_ms.is_none_or(|first| assigned_ms.since(first) <= RETURN_MS)
        });
        let missing_ms = former.and_then(|it| {
            let gap_ms = self.now.since(it.checked_ms).min(COUNTED_GAP_MS_MAX);
            Some(it.missing_ms?.saturating_add(gap_ms))
        });
        let missing_ms = (fault == AccountFault::Missing).then(|| missing_ms.unwrap_or_default());
        let first_checked_ms = former.map_or(self.now, |it| it.first_checked_ms);
        self.accounts.put_check(FailedCheck {
            owner: owner.clone(),
            worker: run.worker.clone(),
            incarnation: run.incarnation,
            checked_ms: self.now,
            first_checked_ms,
            timer_ms: Millis(self.now.0.saturating_add(AVOID_MS)),
            next_sequence: self.next_sequence,
            missing_ms,
            is_recent: true,
            assigned_ms: None,
        });
        missing_ms < Some(MISSING_MS_MAX) || self.workers_avoided_by(&job).is_some()
    }

    /// Fires the first timer of the checks if it is due, and returns whether it was.
    ///
    /// A live worker's check is kept while jobs wait. Otherwise a busy worker would keep a job
    /// from ever failing, and the doubt about a worker would never grow.
    pub(in crate::queue::apply) fn fire_account_timer(&mut self) -> bool {
        let (now, has_pending) = (self.now, self.indexes.totals().pending() > 0);
        let mut accounts = std::mem::take(&mut self.accounts);
        let has_fired = accounts.fire_timer(now, |check| {
            let worker = self.worker(&check.worker).filter(|it| it.state == WorkerState::Live);
            has_pending && worker.is_some_and(|it| check.applies_to(it, now))
        });
        self.accounts = accounts;
        has_fired
    }

    /// Makes room in a full history, so that repeated returns do not displace real attempts.
    fn drop_oldest_return_if_history_full(&mut self, id: JobId) {
        let past = self.jobs.get(&id).and_then(|job| job.extra.as_ref()).map(|it| &it.past);
        let full = past.filter(|past| past.len() >= PAST_MAX);
        if let Some(at) =
            full.and_then(|it| it.iter().position(|it| UNSTARTED.occurs_in(&it.error)))
        {
            self.change_job(id, |job| job.with_extra(|extra| _ = extra.past.remove(at)));
        }
    }

    /// An assignment ends a job's TTL, but a returned job may wait for long.
    fn restore_ttl_if_never_started(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id).filter(|job| job.is_ready()) else { return };
        let Some(ttl_ms) = job.options().ttl_ms else { return };
        let mut past = job.extra.iter().flat_map(|extra| &extra.past);
        if job.attempt > 1
            || job.has_checkpoints()
            || !past.all(|it| UNSTARTED.occurs_in(&it.error))
        {
            return;
        }
        let created_ms = self.calendar.to_log_time(job.created_ms);
        let start_ms = self.earliest_start_log_time(job).unwrap_or_default().max(created_ms);
        let expires_ms = Millis(start_ms.min(self.now).0.saturating_add(ttl_ms));
        let expires_ms = self.count_expiry_from_slot(expires_ms, job.options(), job.created_ms);
        self.change_job(id, |job| job.with_extra(|extra| extra.expires_ms = Some(expires_ms)));
    }

    /// Records that a worker has got a job, and so checks its owner's account again.
    pub(in crate::queue::apply) fn record_repeated_check(&mut self, id: JobId, worker: &WorkerId) {
        let checks = self.jobs.get(&id).and_then(|job| self.failed_checks_for(job));
        if let Some(check) =
            checks.and_then(|it| it.get(worker)).filter(|it| it.assigned_ms.is_none())
        {
            let check = FailedCheck { assigned_ms: Some(self.now), ..FailedCheck::clone(check) };
            self.accounts.put_check(check);
        }
    }
}
