//! Suspects: jobs that may be crashing their workers.
//!
//! From [`crate::types::Level::RESILIENCE`] on, a job becomes a suspect when its worker dies for
//! the second time. A worker runs at most one suspect at a time, and a death is charged only to the
//! most suspicious jobs. The next crash therefore costs at most one job an attempt.
//!
//! A suspect may be innocent, and a newer job beside it guilty. The first such death therefore
//! costs nobody an attempt, and makes all of the jobs suspects, so that they never meet again.
//!
//! Suspects wait in their own ready lines, so the scheduler skips all of them at once.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::queue::index::workers::Worker;
use crate::queue::job::Job;
use crate::queue::job_extra::Past;
use crate::queue::machine::Machine;
use crate::types::{Fence, JobId, Level, WorkerId};

/// Number of worker deaths that make a job a suspect. With a threshold of 1, a power failure would
/// make all of a host's jobs run one after another.
const DEATHS_MIN: usize = 2;

/// How the error starts if the leader ended an attempt because of its timeout.
pub(in crate::queue) const TIMED_OUT: &str = "timed out after";

/// What a job pays for an attempt that it loses with its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Blame {
    /// The job uses up an attempt.
    Charged,
    /// The job is requeued for free.
    Spared,
    /// The job is requeued for free, as a suspect.
    Unclear,
}

/// The evidence from the jobs that a worker was running when it died.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crash {
    /// The highest [`Job::suspicion`].
    highest: (bool, usize),
    is_unclear: bool,
    /// Set if there were several jobs, and one of them had seen a worker die before.
    is_repeated: bool,
    attempts_max: u32,
}

impl Crash {
    pub(crate) fn of(machine: &Machine, worker: &Worker) -> Self {
        let (mut highest, mut is_unclear) = ((false, 0), false);
        for job in worker.running.values().filter_map(|id| machine.job(*id)) {
            highest = highest.max(job.suspicion());
            is_unclear |= job.is_suspect() && !job.constraints().had_unclear_death;
        }
        let are_several = worker.running.len() > 1 && machine.level() >= Level::RESILIENCE;
        Self {
            highest,
            is_unclear: is_unclear && are_several,
            is_repeated: highest.1 > 0 && are_several,
            attempts_max: machine.limits().attempts_max,
        }
    }

    pub(crate) fn blame(self, job: &Job) -> Blame {
        if self.is_unclear {
            Blame::Unclear
        } else if job.suspicion() < self.highest {
            Blame::Spared
        } else if self.is_repeated
            && !job.is_suspect()
            && job.attempts_used() >= job.attempts_allowed(self.attempts_max)
        {
            // The job would fail before it was ever separated from the others.
            Blame::Unclear
        } else {
            Blame::Charged
        }
    }
}

impl Job {
    /// Returns how many attempts worker deaths may use up, given the cluster's limit.
    pub(in crate::queue) fn attempts_allowed(&self, attempts_max: u32) -> u32 {
        attempts_max.max(self.options().retries.saturating_add(1))
    }

    /// Iterates over the attempts that were used up because their worker died. A released attempt
    /// does not count, because the job restarts with the same attempt number. Neither do timeouts,
    /// or attempts before a manual retry or a checkpoint.
    pub(crate) fn deaths(&self) -> impl Iterator<Item = &Past> {
        self.extra.iter().flat_map(|extra| {
            let next = extra.past.iter().skip(1).map(|past| past.attempt).chain([self.attempt]);
            let deaths = extra.past.iter().zip(next).filter(|(past, next)| {
                !past.reported
                    && past.worker.is_some()
                    && past.attempt < *next
                    && past.attempt > extra.forgiven
                    && !past.error.starts_with(TIMED_OUT)
            });
            deaths.map(|(past, _)| past)
        })
    }

    pub(crate) fn is_suspect(&self) -> bool {
        let constraints = self.extra.as_ref().and_then(|extra| extra.constraints.as_deref());
        constraints.is_some_and(|it| it.line.is_suspect)
    }

    fn suspicion(&self) -> (bool, usize) {
        (self.is_suspect(), self.deaths().count())
    }

    /// Records a death that was [`Blame::Unclear`]. A suspect is excused only once, so that a job
    /// that does crash its workers fails in the end.
    pub(in crate::queue) fn note_unclear_death(&mut self) {
        self.with_constraints(|it| {
            (it.had_unclear_death, it.line.is_suspect) = (it.line.is_suspect, true);
        });
    }

    /// Marks a requeued job as a suspect if it has enough deaths. The mark stays until the job
    /// finishes.
    pub(in crate::queue) fn update_suspicion(&mut self) {
        if self.deaths().count() >= DEATHS_MIN {
            self.with_constraints(|it| it.line.is_suspect = true);
        }
    }
}

/// The running suspects, by worker and fence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct RunningSuspects(OrdMap<(WorkerId, Fence), JobId>);

impl RunningSuspects {
    /// Returns the suspect that a worker is running. A detached attempt counts once it is adopted.
    pub(in crate::queue) fn on(&self, worker: &Worker) -> Option<JobId> {
        if self.0.is_empty() {
            return None;
        }
        let key = |fence| (worker.id.clone(), Fence(fence));
        let mut own = self.0.range(key(0)..=key(u64::MAX));
        own.find(|((_, fence), _)| worker.running.contains_key(fence)).map(|(_, job)| *job)
    }

    pub(super) fn enter(&mut self, job: &Job) {
        if let Some(key) = key_of(job) {
            self.0.insert(key, job.id);
        }
    }

    pub(super) fn leave(&mut self, job: &Job) {
        if let Some(key) = key_of(job) {
            self.0.remove(&key).expect("a running suspect is indexed");
        }
    }
}

fn key_of(job: &Job) -> Option<(WorkerId, Fence)> {
    let run = job.run.as_ref().filter(|_| job.status == Status::Running && job.is_suspect())?;
    Some((run.worker.clone(), run.fence))
}
