//! Probation applies to a job if workers have died more than once while running it. The job starts
//! after a pause and in isolation.
//!
//! The job may have caused those deaths. The worker starts no other job until this job finishes or
//! outlasts its earlier attempts. If the job kills this node too, the other jobs do not lose an
//! attempt.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::replica::view::Deaths;
use crate::types::{Fence, JobId};
use crate::worker::clock::Moment;

/// Number of worker deaths that put a job on probation. With a threshold of 1, a power failure
/// would put all of a host's jobs on probation.
pub(crate) const DEATHS_MIN: u32 = 2;

/// Delay before the start, so that memory or other resources can recover.
const PAUSE: Duration = Duration::from_secs(2);

/// Minimum and maximum duration of the isolation. The isolation lasts 1.5 times as long as the
/// longest attempt that ended in a worker's death.
pub(crate) const ISOLATION_MIN: Duration = Duration::from_secs(5);
const ISOLATION_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker) struct Probation {
    pub(in crate::worker) fence: Fence,
    begins_at: Moment,
    isolation: Duration,
    /// When other jobs may start again. `None` until this job has started.
    until: Option<Moment>,
}

impl Probation {
    /// Puts a job on probation if enough workers have died while running it. The job starts at
    /// least `ISOLATION_MIN` after the worker's previous job started (`last_begun`). The previous
    /// job can then be ruled out as the cause of a crash.
    pub(in crate::worker) fn new_if_repeated_crashes(
        fence: Fence,
        deaths: Deaths,
        last_begun: Moment,
        now: Moment,
    ) -> Option<Self> {
        let lived = Duration::from_millis(deaths.longest_ms);
        let isolation = lived.saturating_add(lived / 2).clamp(ISOLATION_MIN, ISOLATION_MAX);
        let begins_at = now.after(PAUSE).max(last_begun.after(ISOLATION_MIN));
        let probation = Self { fence, begins_at, isolation, until: None };
        (deaths.count >= DEATHS_MIN).then_some(probation)
    }

    /// Returns whether the job should start now.
    pub(super) fn is_ready_to_start(&self, now: Moment) -> bool {
        self.until.is_none() && self.begins_at <= now
    }

    pub(in crate::worker) fn start(&mut self, now: Moment) {
        self.until = Some(now.after(self.isolation));
    }

    fn has_started(&self) -> bool {
        self.until.is_some()
    }

    pub(super) fn has_ended(&self, now: Moment) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// Returns when the probation starts or ends.
    pub(in crate::worker) fn wake_at(&self) -> Moment {
        self.until.unwrap_or(self.begins_at)
    }
}

type Held = Vec<(JobId, Fence)>;

/// A worker's current probation, and the jobs that have passed probation.
#[derive(Debug, Default)]
pub(in crate::worker) struct Probations {
    pub(in crate::worker) current: Option<Probation>,
    /// Running jobs that have passed probation. Bounded by the slots.
    cleared: BTreeSet<Fence>,
}

impl Probations {
    /// Ends a finished probation, and forgets the jobs that have left this worker.
    pub(in crate::worker) fn end_due_probation_and_prune_attempts(
        &mut self,
        now: Moment,
        is_here: impl Fn(Fence) -> bool,
    ) {
        self.cleared.extend(self.current.filter(|it| it.has_ended(now)).map(|it| it.fence));
        self.current = self.current.filter(|it| !it.has_ended(now) && is_here(it.fence));
        self.cleared.retain(|fence| is_here(*fence));
    }

    /// Returns the jobs that may have killed their guard. If a job is on probation, it is the only
    /// suspect. Otherwise every job that has not passed probation is a suspect.
    pub(super) fn guard_crash_suspects(&self, died: Held) -> Held {
        let on_trial = self.current.filter(Probation::has_started).map(|it| it.fence);
        let is_suspect = |job: &(JobId, Fence)| match on_trial {
            Some(fence) => job.1 == fence,
            None => !self.cleared.contains(&job.1),
        };
        match died.iter().any(is_suspect) {
            true => died.into_iter().filter(is_suspect).collect(),
            // All the jobs have passed probation, but one of them must be the cause.
            false => died,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_death_is_attributed_to_the_isolated_crash_suspect() {
        let job = |fence| (JobId([7; 16]), Fence(fence));
        let all = || vec![job(1), job(2), job(3)];
        let mut trials = Probations::default();
        assert_eq!(trials.guard_crash_suspects(all()), all(), "nobody can tell");
        trials.current = Probation::new_if_repeated_crashes(
            Fence(1),
            Deaths { count: 2, longest_ms: 0 },
            Moment(0),
            Moment(0),
        );
        assert_eq!(trials.guard_crash_suspects(all()), all(), "it had not begun");
        trials.current.as_mut().unwrap().start(Moment(0));
        assert_eq!(trials.guard_crash_suspects(all()), [job(1)]);
        trials.end_due_probation_and_prune_attempts(Moment(0).after(ISOLATION_MIN), |_| true);
        assert_eq!(trials.guard_crash_suspects(all()), [job(2), job(3)]);
        assert_eq!(trials.guard_crash_suspects(vec![job(1)]), [job(1)], "there was nobody else");
        trials.end_due_probation_and_prune_attempts(Moment(0).after(ISOLATION_MIN), |_| false);
        assert_eq!(
            trials.guard_crash_suspects(all()),
            all(),
            "it has ended, and another has its place"
        );
    }

    #[test]
    fn crash_suspect_is_isolated_for_longer_than_its_earlier_attempts_ran() {
        let now = Moment(100_000);
        let of = |count, longest_ms, last_begun| {
            Probation::new_if_repeated_crashes(
                Fence(1),
                Deaths { count, longest_ms },
                Moment(last_begun),
                now,
            )
        };
        assert_eq!((of(0, 0, 0), of(1, 60_000, 0)), (None, None));
        for (lived, isolation) in [(100, 5_000), (20_000, 30_000), (3_600_000, 60_000)] {
            let mut probation = of(2, lived, 0).unwrap();
            let due = now.after(PAUSE);
            assert_eq!((probation.wake_at(), probation.is_ready_to_start(now)), (due, false));
            assert!(probation.is_ready_to_start(due));
            probation.start(due);
            assert!(!probation.is_ready_to_start(due), "it begins once");
            let end = Moment(due.0 + isolation);
            assert_eq!((probation.wake_at(), probation.has_ended(Moment(end.0 - 1))), (end, false));
            assert!(probation.has_ended(end));
        }
        let behind = of(2, 0, now.0).unwrap();
        assert_eq!(
            behind.wake_at(),
            now.after(ISOLATION_MIN),
            "one that has just begun comes first"
        );
    }
}
