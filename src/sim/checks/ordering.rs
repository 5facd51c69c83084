//! The reference model's checks of job ordering and mutual exclusion.
//!
//! No job starts before its prerequisites finish or before its start time. A withdrawn attempt
//! counts as running until it has stopped. No attempt expires early.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::jobs::command::{Command, Event, StatusUpdate};
use crate::jobs::dependencies::AfterFailed;
use crate::jobs::job::Status;
use crate::jobs::queue_rules::QueueChange;
use crate::queue::apply::unique_keys::held_until_end;
use crate::queue::index::workers::WorkerState;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::queues::Rules;
use crate::sim::actors::workflows::is_workflow_job;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId, Level, Millis};

/// The default grace period for stopping, plus one lease. No simulated job sets another grace
/// period.
const GRACE_MS: u64 = 8000;

/// The state before a command, for comparison with the state after it.
#[derive(Debug, Default)]
pub(in crate::sim) struct PriorState {
    /// The running jobs that the command may cancel, expire or suspend.
    running: Vec<Arc<Job>>,
    rules: Option<Rules>,
}

impl PriorState {
    pub(in crate::sim) fn capture_before_entry(machine: &Machine, command: &Command) -> Self {
        let running =
            |id: &JobId| machine.job(*id).filter(|it| it.status == Status::Running).cloned();
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other command is compared")]
        match command {
            Command::CancelJob(ids) => {
                Self { running: ids.iter().filter_map(running).collect(), rules: None }
            }
            Command::ExpireAttempts(all) => Self {
                running: all.iter().filter_map(|(id, _)| running(id)).collect(),
                rules: None,
            },
            Command::Wait(wait, None) => {
                Self { running: running(&wait.job).into_iter().collect(), rules: None }
            }
            Command::ChangeQueue(queue, _) => {
                Self { running: Vec::new(), rules: machine.rules(queue).copied() }
            }
            _ => Self::default(),
        }
    }
}

/// Tracks withdrawn attempts from the log's commands, independently of the machine's own record.
#[derive(Debug, Default)]
pub(in crate::sim) struct OrderChecker {
    /// These rules require a minimum cluster level. This is when the checker first saw that level.
    since_ms: Option<Millis>,
    /// For each withdrawn attempt, the job's state at the withdrawal and the time of the
    /// withdrawal.
    stopping: BTreeMap<Fence, (Arc<Job>, Millis)>,
}

impl OrderChecker {
    /// Forgets the withdrawn attempts. The skipped entries may have confirmed that those attempts
    /// stopped.
    pub(in crate::sim) fn reset(&mut self) {
        self.stopping.clear();
    }

    /// Returns the jobs of the withdrawn attempts that may still be running.
    pub(super) fn stopping_jobs(&self) -> impl Iterator<Item = &Job> {
        self.stopping.values().map(|(job, _)| &**job)
    }

    /// Checks a command that has just been applied.
    pub(in crate::sim) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        before: PriorState,
    ) -> Result<(), Violation> {
        if machine.level() < Level::ORDERING {
            return Ok(());
        }
        let now = machine.now();
        self.since_ms.get_or_insert(machine.applied_wall_time());
        let mut confirm = |id: JobId, fence: Fence| {
            self.stopping.retain(|it, (job, _)| (job.id, *it) != (id, fence));
        };
        #[expect(clippy::wildcard_enum_match_arm, reason = "the others do not end attempts")]
        match command {
            Command::UpdateJobStatus(StatusUpdate { job, fence, .. }) => confirm(*job, *fence),
            Command::BatchUpdateJobStatus(all) => {
                all.iter().for_each(|it| confirm(it.update.job, it.update.fence))
            }
            Command::ReleaseJob(release) => {
                release.jobs.iter().for_each(|(id, fence)| confirm(*id, *fence))
            }
            Command::CancelJob(_) | Command::ExpireAttempts(_) | Command::Wait(_, None) => {
                if matches!(command, Command::ExpireAttempts(_)) {
                    check_no_early_timeouts(machine, &before.running)?;
                }
                let withdrawn = before.running.into_iter().filter(|job| !is_running(machine, job));
                self.stopping.extend(withdrawn.filter_map(|job| Some((job.fence()?, (job, now)))));
            }
            Command::ChangeQueue(queue, QueueChange::Rate(rate @ Some(_))) => {
                let next_start_us = |rules: &Rules| rules.next_start_us;
                if let Some(former) = before.rules.filter(|former| former.rate == *rate)
                    && machine.rules(queue).map(next_start_us) != Some(former.next_start_us)
                {
                    return Err(format!(
                        "setting the same rate again moved the next start of queue {queue}; \
                         expected no change"
                    ));
                }
            }
            _ => {}
        }
        self.stopping.retain(|fence, (job, withdrawn_ms)| {
            // `leases.rs` checks that a long lease does not end too early.
            machine.leases().get(job.id).is_some_and(|lease| lease.fence == *fence)
                || now.since(*withdrawn_ms) < GRACE_MS && has_live_worker(machine, job)
        });
        Ok(())
    }

    /// Checks the jobs that an entry has assigned. `members` lists the members of each batch.
    pub(in crate::sim) fn check_assignments(
        &self,
        machine: &Machine,
        events: &[Event],
        members: &BTreeMap<JobId, Vec<(JobId, u64)>>,
    ) -> Result<(), Violation> {
        for event in events {
            let Event::Assigned { job, .. } = event else { continue };
            let Some(job) = machine.job(*job) else { continue };
            self.check_stopping_conflicts(machine, job)?;
            // Below this level, a retried job did not wait for its prerequisites.
            if is_workflow_job(job.id) && self.since_ms.is_none_or(|since| job.created_ms <= since)
            {
                continue;
            }
            if job.constraints().ignores_after || job.constraints().skips_start_time {
                continue;
            }
            let options = job.options();
            if machine.earliest_start_log_time(job).is_some_and(|start| start > machine.now()) {
                return Err(format!(
                    "job {} started early; expected it to wait for its start time",
                    job.id
                ));
            }
            // A member that is older than the callback belongs to a purged batch with the same id.
            let members = members.get(&job.id).into_iter().flatten();
            let members =
                members.filter(|(_, sequence)| *sequence > job.sequence).map(|(id, _)| id);
            // A newer job may have reused the id of a purged prerequisite.
            let is_reused =
                |id: &JobId| machine.job(*id).is_some_and(|it| it.sequence > job.sequence);
            let after = options.after.as_slice().iter().filter(|id| !is_reused(id));
            let mut needed = after.chain(members);
            needed.try_for_each(|other| self.check_prerequisite_finished(machine, job, *other))?;
        }
        Ok(())
    }

    fn check_prerequisite_finished(
        &self,
        machine: &Machine,
        job: &Job,
        other: JobId,
    ) -> Result<(), Violation> {
        if self.stopping.values().any(|(it, _)| it.id == other) {
            return Err(format!(
                "job {} started while its prerequisite {other} was stopping; expected it to wait",
                job.id
            ));
        }
        let is_finished = |status: &Status| match job.options().if_failed() {
            AfterFailed::Run => status.is_final(),
            AfterFailed::Fail | AfterFailed::Cancel => *status == Status::Completed,
        };
        match machine.status_of(other).filter(|status| !is_finished(status)) {
            Some(status) => Err(format!(
                "job {} started while its prerequisite {other} was {}; expected it to wait",
                job.id,
                status.as_str()
            )),
            None => Ok(()),
        }
    }

    fn check_stopping_conflicts(&self, machine: &Machine, job: &Job) -> Result<(), Violation> {
        let key = held_until_end(job);
        let mut stopping = 0;
        for (other, _) in self.stopping.values().filter(|(other, _)| other.queue == job.queue) {
            if other.id == job.id || key.is_some() && held_until_end(other) == key {
                return Err(format!(
                    "job {} started while conflicting job {} was stopping; expected it to wait",
                    job.id, other.id
                ));
            }
            stopping += 1;
        }
        let Some(limit) = machine.rules(&job.queue).and_then(|rules| rules.limit) else {
            return Ok(());
        };
        let queue = machine.queues().find(|(name, _)| **name == job.queue);
        let running = queue.map_or(0, |(_, queue)| queue.counts.running);
        if running + stopping > u64::from(limit) {
            let name = &job.queue;
            return Err(format!(
                "queue {name} has {running} running and {stopping} stopping attempts; expected at \
                 most {limit} in total"
            ));
        }
        Ok(())
    }
}

fn is_running(machine: &Machine, job: &Job) -> bool {
    machine.job(job.id).is_some_and(|it| it.status == Status::Running)
}

fn has_live_worker(machine: &Machine, job: &Job) -> bool {
    job.run.as_ref().is_some_and(|run| {
        let worker = machine.worker(&run.worker);
        worker.is_some_and(|it| it.state == WorkerState::Live && it.incarnation == run.incarnation)
    })
}

/// Checks that no attempt expired before its timeout and grace period had passed.
fn check_no_early_timeouts(machine: &Machine, before: &[Arc<Job>]) -> Result<(), Violation> {
    for job in before.iter().filter(|job| !is_running(machine, job)) {
        let ran_ms = job
            .run
            .as_ref()
            .map_or(0, |run| machine.now().since(machine.attempt_start_log_time(run)));
        if job.options().timeout_ms.is_none_or(|timeout_ms| ran_ms < timeout_ms + GRACE_MS) {
            return Err(format!(
                "job {} timed out after {ran_ms} ms; expected at least its timeout plus \
                 {GRACE_MS} ms",
                job.id
            ));
        }
    }
    Ok(())
}
