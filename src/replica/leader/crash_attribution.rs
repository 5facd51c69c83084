//! Decides which jobs lose an attempt when their worker crashes.
//!
//! Suppose that one job keeps killing its host. If every crash cost every job an attempt, the other
//! jobs on that host would run out of attempts too. A crash therefore counts only against the jobs
//! that are most suspicious (see `queue/index/suspects.rs`). At the first crash, all of the jobs
//! lose an attempt. From [`Level::RESILIENCE`] on, the state machine applies this rule. Below that
//! level, the leader releases the less suspicious jobs before it declares the worker lost.

use crate::jobs::command::{Command, Registration, Release};
use crate::queue::index::suspects::{Blame, CrashEvidence};
use crate::queue::index::workers::WorkerState;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::replica::core::Replica;
use crate::replica::view::Deaths;
use crate::replica::waiters::Waits;
use crate::types::{Incarnation, Level, WorkerId};

/// Returns the jobs to release before this incarnation is declared lost, if any.
#[must_use]
pub fn spared(machine: &Machine, worker: &WorkerId, incarnation: Incarnation) -> Option<Release> {
    let start = machine.worker(worker)?;
    let is_live = start.incarnation == incarnation && start.state == WorkerState::Live;
    if !is_live || machine.level() >= Level::RESILIENCE {
        return None;
    }
    let crash = CrashEvidence::from_crashed_worker(machine, start);
    let may_release = |id| machine.job(id).is_some_and(|job| crash.blame_for(job) == Blame::Spared);
    let held = start.running.iter().map(|(fence, id)| (*id, *fence));
    let jobs: Vec<_> = held.filter(|(id, _)| may_release(*id)).collect();
    let worker = worker.clone();
    (!jobs.is_empty()).then_some(Release { worker, incarnation, jobs, leaving: false })
}

/// Counts the worker crashes that cost a job an attempt since its last manual retry.
#[must_use]
pub fn deaths_of(job: &Job) -> Deaths {
    job.crashed_attempts().fold(Deaths::default(), |deaths, past| {
        let lasted_ms = past.ended_ms.0.saturating_sub(past.started_ms.0);
        Deaths { count: deaths.count + 1, longest_ms: deaths.longest_ms.max(lasted_ms) }
    })
}

impl<W> Replica<W> {
    /// After a worker crashes, releases the jobs that probably did not cause the crash.
    pub(super) fn release_jobs_unrelated_to_crash(
        &mut self,
        worker: &WorkerId,
        incarnation: Incarnation,
    ) {
        let Some(release) = spared(&self.machine, worker, incarnation) else { return };
        log::info!(
            "{worker} crashed while running jobs that were also running in earlier crashes, so its \
             {} other jobs do not lose an attempt",
            release.jobs.len()
        );
        self.propose(Command::ReleaseJob(release), self.now, Waits::Nobody);
    }

    /// Calls `release_jobs_unrelated_to_crash` for the previous incarnation when a worker registers
    /// again. Does nothing if the worker has not crashed: it has stopped its jobs itself, or has
    /// kept some.
    pub(in crate::replica) fn release_non_suspects_if_worker_crashed(
        &mut self,
        new: &Registration,
        has_kept: bool,
    ) {
        let former = self.machine.worker(&new.worker).map(|former| former.incarnation);
        if let Some(former) = former.filter(|it| new.gave_up != Some(*it) && !has_kept)
            && self.machine.is_succeeded_by(new)
        {
            // Suspend assignments. Otherwise the previous incarnation would get the same jobs again
            // before the registration is applied.
            if let Some(leader) = &mut self.leader {
                leader.liveness.distrust(&new.worker);
            }
            self.release_jobs_unrelated_to_crash(&new.worker, former);
        }
    }
}
