//! The reference model's checks of long leases and of jobs that run at most once.
//!
//! - A worker learns only of leases that are committed, and that the job asked for.
//! - An outage that ends before the worker must stop an attempt does not cost that attempt.
//! - Only attempts with long leases outlive their worker's incarnation.
//! - An at-most-once job starts at most once per manual retry.
//!
//! [`super::Checks`] also checks that no lease ends while its attempt is running.

use std::collections::BTreeMap;

use crate::collections::CollectExt;
use crate::jobs::command::{Command, Event, StatusUpdate};
use crate::jobs::job::Status;
use crate::jobs::lease::{LEASE_MS_MIN, Lease};
use crate::jobs::next_step::NextStep;
use crate::queue::index::leases::LeasedAttempt;
use crate::queue::index::workers::WorkerState;
use crate::queue::machine::Machine;
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::checks::worker_leases::Observation;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId};

/// Maximum number of leases, and of at-most-once assignments, to remember.
const REMEMBERED_MAX: usize = 8192;

/// How often each event happened to an attempt, and how often the rarer checks ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseCounts {
    pub(crate) grown: u64,
    pub(crate) detached: u64,
    pub(crate) adopted: u64,
    pub(crate) expired: u64,
    /// Ended by `worker forget`.
    pub(crate) forgotten: u64,
    pub(crate) started_at_most_once: u64,
    /// Started with several slots or with resources.
    pub(crate) sized_starts: u64,
    /// Assigned to a worker without a free slot.
    pub(crate) starts_ahead: u64,
    pub(crate) checkpoints_saved: u64,
    /// Started with the checkpoints of an earlier attempt.
    pub(crate) resumed: u64,
    /// Bulk operations whose result was compared with that of one entry.
    pub(crate) bulk_comparisons: u64,
    /// Releases in the histories that were found linearizable.
    pub(crate) releases_checked: u64,
}

impl LeaseCounts {
    pub(in crate::sim) fn add(&mut self, other: Self) {
        self.grown += other.grown;
        self.detached += other.detached;
        self.adopted += other.adopted;
        self.expired += other.expired;
        self.forgotten += other.forgotten;
        self.started_at_most_once += other.started_at_most_once;
        self.sized_starts += other.sized_starts;
        self.starts_ahead += other.starts_ahead;
        self.checkpoints_saved += other.checkpoints_saved;
        self.resumed += other.resumed;
        self.bulk_comparisons += other.bulk_comparisons;
        self.releases_checked += other.releases_checked;
    }
}

/// The single start that an at-most-once job may have. A submit or a manual retry allows one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StartPermit {
    sequence: u64,
    job: JobId,
    attempts_before_retry: u32,
}

#[derive(Debug, Default)]
pub(super) struct LeaseChecker {
    /// The attempts that had long leases after the last entry.
    attempts: BTreeMap<Fence, LeasedAttempt>,
    /// The longest committed lease of each attempt, also after its end.
    granted: BTreeMap<Fence, u64>,
    /// Lower fences may have been granted leases by skipped entries.
    checked_from: Fence,
    protected: BTreeMap<Fence, JobId>,
    /// The attempts whose leases have ended since the last
    /// [`LeaseChecker::take_ended_long_leases`].
    ended: Vec<(JobId, Fence)>,
    permits: BTreeMap<Fence, StartPermit>,
    used_permits: BTreeMap<StartPermit, Fence>,
    counts: LeaseCounts,
}

impl LeaseChecker {
    pub(super) fn counts(&self) -> LeaseCounts {
        self.counts
    }

    pub(super) fn take_ended_long_leases(&mut self) -> Vec<(JobId, Fence)> {
        std::mem::take(&mut self.ended)
    }

    /// Adopts a machine's leases without checking them.
    pub(super) fn reset_to(&mut self, machine: &Machine) {
        self.attempts = machine.leases().iter().map(|it| (it.fence, it.clone())).collect_map();
        self.checked_from = Fence::new(machine.applied_index().next(), 0);
        self.protected.retain(|fence, job| is_running(machine, *job, *fence));
    }

    /// Checks what a worker has observed. `machine` has every entry that any node has applied.
    pub(super) fn check_worker_lease_event(
        &mut self,
        machine: &Machine,
        it: Observation,
    ) -> Result<(), Violation> {
        match it {
            Observation::LeaseGranted(fence, lease_ms) => {
                let granted_ms = self.granted.get(&fence).copied().unwrap_or(LEASE_MS_MIN);
                if lease_ms > granted_ms && fence >= self.checked_from {
                    return Err(format!(
                        "a worker was given a lease of {lease_ms} ms for fence {fence}; expected \
                         at most the committed {granted_ms} ms"
                    ));
                }
            }
            Observation::Started(fence) => {
                let Some(permit) = self.permits.remove(&fence) else { return Ok(()) };
                self.counts.started_at_most_once += 1;
                if let Some(first) = self.used_permits.insert(permit, fence) {
                    return Err(format!(
                        "at-most-once job {} started twice, with fences {first} and {fence}; \
                         expected one start",
                        permit.job
                    ));
                }
                trim_to_highest_keys(&mut self.used_permits, REMEMBERED_MAX);
            }
            Observation::Protected(job, fence) => {
                if is_running(machine, job, fence) {
                    self.protected.insert(fence, job);
                }
            }
            Observation::Exposed(fence) => drop(self.protected.remove(&fence)),
        }
        Ok(())
    }

    /// Checks a command that has just been applied.
    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        events: &[Event],
    ) -> Result<(), Violation> {
        self.record_at_most_once_starts(machine, events);
        self.check_leased_attempts_not_lost(machine, command)?;
        if matches!(command, Command::WorkerLost(_)) {
            check_no_orphaned_attempts(machine)?;
        }
        if machine.leases().iter().count() == self.attempts.len()
            && machine.leases().iter().all(|it| self.attempts.get(&it.fence) == Some(it))
        {
            return Ok(());
        }
        let mut before = std::mem::take(&mut self.attempts);
        for attempt in machine.leases().iter() {
            self.check_lease_change(
                machine,
                command,
                before.remove(&attempt.fence).as_ref(),
                attempt,
            )?;
            self.attempts.insert(attempt.fence, attempt.clone());
        }
        self.counts.expired +=
            count_or_zero(matches!(command, Command::ExpireLeases(_)), before.len());
        self.counts.forgotten +=
            count_or_zero(matches!(command, Command::ForgetWorker(_)), before.len());
        self.ended.extend(before.values().map(|it| (it.job, it.fence)));
        Ok(())
    }

    fn record_at_most_once_starts(&mut self, machine: &Machine, events: &[Event]) {
        for event in events {
            if let Event::Assigned { job, fence, .. } = event
                && let Some(job) = machine.job(*job).filter(|it| it.options().is_at_most_once())
            {
                let attempts_before_retry = job.extra.as_ref().map_or(0, |extra| extra.forgiven);
                let permit =
                    StartPermit { sequence: job.sequence, job: job.id, attempts_before_retry };
                self.permits.insert(*fence, permit);
                trim_to_highest_keys(&mut self.permits, REMEMBERED_MAX);
            }
        }
    }

    fn check_leased_attempts_not_lost(
        &mut self,
        machine: &Machine,
        command: &Command,
    ) -> Result<(), Violation> {
        let ended = self.protected.extract_if(.., |fence, job| !is_running(machine, *job, *fence));
        for (fence, job) in ended {
            let is_withdrawn =
                machine.stopping_attempts().get(job).is_some_and(|it| it.fence == fence);
            if !is_withdrawn && !has_result_for_attempt(command, fence) {
                return Err(format!(
                    "job {job} lost its attempt with fence {fence} within the lease; expected it \
                     to keep running after {command:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks and counts the changes of one attempt's lease.
    fn check_lease_change(
        &mut self,
        machine: &Machine,
        command: &Command,
        before: Option<&LeasedAttempt>,
        after: &LeasedAttempt,
    ) -> Result<(), Violation> {
        let LeasedAttempt { job, fence, lease_ms, .. } = *after;
        let former_ms = before.map_or(LEASE_MS_MIN, |it| it.lease_ms);
        if lease_ms < former_ms || lease_ms == LEASE_MS_MIN {
            return Err(format!(
                "the lease of job {job} changed from {former_ms} to {lease_ms} ms; expected it \
                 never to shrink, and to exceed {LEASE_MS_MIN} ms"
            ));
        }
        if lease_ms > former_ms {
            check_lease_duration(machine, after)?;
            self.granted.insert(fence, lease_ms);
            trim_to_highest_keys(&mut self.granted, REMEMBERED_MAX);
            self.counts.grown += u64::from(matches!(command, Command::GrowLeases(_)));
        }
        let was_detached = before.is_some_and(|it| it.detachment.is_some());
        let is_detached = after.detachment.is_some();
        self.counts.detached += u64::from(is_detached && !was_detached);
        // A registration detaches and adopts in one step if the worker was not lost yet.
        let is_kept =
            matches!(command, Command::RegisterWorker(new, Some(_)) if new.worker == after.worker);
        self.counts.adopted += u64::from(is_kept && !is_detached);
        Ok(())
    }
}

fn count_or_zero(condition: bool, count: usize) -> u64 {
    if condition { count as u64 } else { 0 }
}

fn is_running(machine: &Machine, job: JobId, fence: Fence) -> bool {
    machine.job(job).is_some_and(|it| it.status == Status::Running && it.fence() == Some(fence))
}

/// Returns whether a command reports that an attempt ended by itself.
fn has_result_for_attempt(command: &Command, fence: Fence) -> bool {
    let is_own = |update: &StatusUpdate| update.fence == fence;
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other command is a report")]
    match command {
        Command::UpdateJobStatus(update) => is_own(update),
        Command::BatchUpdateJobStatus(all) => {
            all.iter().any(|it| is_own(&it.update) && it.next != NextStep::Interrupted)
        }
        _ => false,
    }
}

/// Checks a new or grown lease against the job's own option.
fn check_lease_duration(machine: &Machine, attempt: &LeasedAttempt) -> Result<(), Violation> {
    let Some(job) = machine.job(attempt.job) else { return Ok(()) };
    let age_ms =
        job.run.as_ref().map_or(0, |run| machine.now().since(machine.attempt_start_log_time(run)));
    let is_allowed = match job.options().setup.as_ref().and_then(|setup| setup.lease) {
        None => true,
        Some(Lease::Auto) => attempt.lease_ms <= age_ms,
        Some(Lease::Fixed(ms)) => attempt.lease_ms == ms,
    };
    match is_allowed {
        true => Ok(()),
        false => Err(format!(
            "a lease is too long at an age of {age_ms} ms; expected the job's fixed lease, or at \
             most that age: {attempt:?}"
        )),
    }
}

/// Checks that each running job has a live worker or a long lease.
fn check_no_orphaned_attempts(machine: &Machine) -> Result<(), Violation> {
    let live = machine.workers().filter(|worker| worker.state == WorkerState::Live);
    let attached: usize = live.map(|worker| worker.running.len()).sum();
    let detached = machine.leases().iter().filter(|it| it.detachment.is_some());
    let detached = detached.filter(|it| is_running(machine, it.job, it.fence)).count();
    match machine.counts().running {
        running if running == (attached + detached) as u64 => Ok(()),
        running => Err(format!(
            "an attempt outlived its worker: {running} jobs are running; expected only the \
             {attached} with a live worker and the {detached} detached ones"
        )),
    }
}
