//! Suspects: jobs that may be crashing their workers.
//!
//! From [`crate::types::Level::RESILIENCE`] on, a job becomes a suspect when its worker dies for
//! the second time. A worker runs at most one suspect at a time, and a death is charged only to the
//! most suspicious jobs. The next crash therefore costs at most one job an attempt.
//!
//! A suspect may be innocent, and a newer job beside it guilty. The first such death therefore
//! costs nobody an attempt, and makes all of the jobs suspects, so that they never meet again.
//!
//! A worker with [`PREFETCH_TAG`] holds jobs that it has not started. When it repeats a job, it
//! reports progress before the start, so its death says nothing about a job without progress.
//! Neither does a death say anything about an attempt that was assigned ahead.
//!
//! Suspects wait in their own ready lines, so the scheduler skips all of them at once.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::jobs::options::RETRIES_MAX;
use crate::phrases::{GIVEN_BACK, PREFETCHED, TIMED_OUT};
use crate::queue::index::workers::Worker;
use crate::queue::job::Job;
use crate::queue::job_extra::Past;
use crate::queue::machine::Machine;
use crate::types::{Fence, JobId, Level, WorkerId};

/// Number of worker deaths that make a job a suspect. With a threshold of 1, a power failure would
/// make all of a host's jobs run one after another.
const DEATHS_MIN: usize = 2;

/// The tag of a worker that prefetches jobs. It counts from [`Level::ELEMENTS`] on.
const PREFETCH_TAG: &str = "raftq.prefetch";

/// A job with this many free attempts counts as started, in case its worker never says so.
const PREFETCHED_ATTEMPTS_MAX: u32 = 20;

/// What a job pays for an attempt that it loses with its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Blame {
    /// The job uses up an attempt.
    Charged,
    /// The job is requeued for free.
    Spared,
    /// The job is requeued for free, as a suspect.
    Unclear,
    /// The job gets another attempt for free. The higher number tells the next worker to report the
    /// start.
    Prefetched,
}

/// The evidence from the jobs that a worker was running when it died.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CrashEvidence {
    /// The highest [`Job::suspect_flag_and_crash_count`].
    highest: (bool, usize),
    is_unclear: bool,
    /// Set if there were several jobs, and one of them had seen a worker die before.
    is_repeated: bool,
    attempts_max: u32,
    /// The number of jobs, if the worker may have held some without starting them.
    held_count: Option<usize>,
}

impl CrashEvidence {
    pub(crate) fn from_crashed_worker(machine: &Machine, worker: &Worker) -> Self {
        let prefetches = machine.level() >= Level::ELEMENTS
            && worker.tags.as_slice().iter().any(|tag| tag.as_str() == PREFETCH_TAG);
        let mut crash = Self {
            highest: (false, 0),
            is_unclear: false,
            is_repeated: false,
            attempts_max: machine.limits().attempts_max,
            held_count: prefetches.then(|| worker.running.len()),
        };
        let mut possible_causes = 0_usize;
        for job in worker.running.values().filter_map(|id| machine.job(*id)) {
            let has_started = crash.counts_as_started(job);
            // A first attempt starts without a report, as does one that was assigned ahead.
            possible_causes += usize::from(has_started || job.attempt == 1 || job.is_ahead());
            if has_started {
                crash.highest = crash.highest.max(job.suspect_flag_and_crash_count());
                crash.is_unclear |= job.is_suspect() && !job.constraints().had_unclear_death;
            }
        }
        let are_several = possible_causes > 1 && machine.level() >= Level::RESILIENCE;
        crash.is_unclear &= are_several;
        crash.is_repeated = crash.highest.1 > 0 && are_several;
        crash
    }

    /// Returns whether a job counts as started. A worker's only job has nothing to wait behind.
    fn counts_as_started(self, job: &Job) -> bool {
        let is_reported = job.extra.as_ref().is_some_and(|extra| {
            extra.progress.is_some() || extra.put_off >= PREFETCHED_ATTEMPTS_MAX
        });
        !job.is_ahead()
            && self.held_count.is_none_or(|count| is_reported || count == 1 && job.attempt == 1)
    }

    pub(crate) fn blame_for(self, job: &Job) -> Blame {
        if !self.counts_as_started(job) {
            Blame::Prefetched
        } else if self.is_unclear {
            Blame::Unclear
        } else if job.suspect_flag_and_crash_count() < self.highest {
            Blame::Spared
        } else if self.is_repeated
            && !job.is_suspect()
            && job.attempts_used() >= job.attempt_limit_for_worker_deaths(self.attempts_max)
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
    pub(in crate::queue) fn attempt_limit_for_worker_deaths(&self, attempts_max: u32) -> u32 {
        attempts_max.max(self.options().retries.saturating_add(1))
    }

    /// Iterates over the attempts that were used up because their worker died. A released attempt
    /// does not count, because the job restarts with the same attempt number. Neither do timeouts,
    /// prefetched attempts, or attempts before a manual retry or a checkpoint.
    pub(crate) fn crashed_attempts(&self) -> impl Iterator<Item = &Past> {
        self.extra.iter().flat_map(|extra| {
            let next = extra.past.iter().skip(1).map(|past| past.attempt).chain([self.attempt]);
            let deaths = extra.past.iter().zip(next).filter(|(past, next)| {
                // A wait raises the attempt number without a record, also after a release.
                let is_release = self.has_waits_or_signals() && GIVEN_BACK.occurs_in(&past.error);
                !past.reported
                    && past.worker.is_some()
                    && past.attempt < *next
                    && past.attempt > extra.forgiven
                    && !TIMED_OUT.without_trailing_space().occurs_in(&past.error)
                    && !PREFETCHED.occurs_in(&past.error)
                    && !is_release
            });
            deaths.map(|(past, _)| past)
        })
    }

    pub(crate) fn is_suspect(&self) -> bool {
        let constraints = self.extra.as_ref().and_then(|extra| extra.constraints.as_deref());
        constraints.is_some_and(|it| it.line.is_suspect)
    }

    fn suspect_flag_and_crash_count(&self) -> (bool, usize) {
        (self.is_suspect(), self.crashed_attempts().count())
    }

    /// Records a death that was [`Blame::Unclear`]. A suspect is excused only once, so that a job
    /// that does crash its workers fails in the end.
    pub(in crate::queue) fn record_unattributed_crash(&mut self) {
        self.modify_constraints(|it| {
            (it.had_unclear_death, it.line.is_suspect) = (it.line.is_suspect, true);
        });
    }

    /// Makes the previous attempt count neither against the retries nor towards the backoff.
    pub(in crate::queue) fn refund_unstarted_attempt(&mut self) {
        self.with_extra(|extra| extra.put_off = extra.put_off.saturating_add(1).min(RETRIES_MAX));
        self.modify_constraints(|it| it.timed_retries = it.timed_retries.saturating_add(1));
    }

    /// Marks a requeued job as a suspect if it has enough deaths. The mark stays until the job
    /// finishes.
    pub(in crate::queue) fn mark_suspect_if_crashed_often(&mut self) {
        if self.crashed_attempts().count() >= DEATHS_MIN {
            self.modify_constraints(|it| it.line.is_suspect = true);
        }
    }
}

/// The running suspects, by worker and fence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct RunningSuspects(OrdMap<(WorkerId, Fence), JobId>);

impl RunningSuspects {
    /// Returns the suspect that a worker is running. A detached attempt counts once it is adopted.
    pub(in crate::queue) fn find_on_worker(&self, worker: &Worker) -> Option<JobId> {
        if self.0.is_empty() {
            return None;
        }
        let key = |fence| (worker.id.clone(), Fence(fence));
        let mut own = self.0.range(key(0)..=key(u64::MAX));
        own.find(|((_, fence), _)| worker.running.contains_key(fence)).map(|(_, job)| *job)
    }

    pub(super) fn add(&mut self, job: &Job) {
        if let Some(key) = running_suspect_key(job) {
            self.0.insert(key, job.id);
        }
    }

    pub(super) fn remove(&mut self, job: &Job) {
        if let Some(key) = running_suspect_key(job) {
            self.0.remove(&key).expect("a running suspect is indexed");
        }
    }
}

fn running_suspect_key(job: &Job) -> Option<(WorkerId, Fence)> {
    let run = job.run.as_ref().filter(|_| job.status == Status::Running && job.is_suspect())?;
    Some((run.worker.clone(), run.fence))
}
