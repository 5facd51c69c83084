//! Computes statistics per task from the most recently submitted jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crate::jobs::dependencies::workflow::StatusCounts;
use crate::jobs::job::Status;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::list::Filter;
use crate::types::{JobId, Millis, QueueName};
use crate::web::pages::search::State;
use crate::web::pages::search::scan::{Budget, scan};
use crate::web::pages::widgets::body::task_name;

/// How far the time in an id, which a client generates, may be from the job's submission.
const ID_SKEW_MS: u64 = 300_000;

/// The jobs that were submitted in a period, by task.
pub(crate) struct TaskSample<'a> {
    pub(crate) tasks: BTreeMap<&'a str, TaskStatistics<'a>>,
    /// The start of the period that the sample covers. `None` if the scan stopped among ids that
    /// are not ordered by time.
    pub(crate) since: Option<Millis>,
    /// The scan stopped before it reached the requested time.
    pub(crate) is_partial: bool,
}

#[derive(Default)]
pub(crate) struct TaskStatistics<'a> {
    pub(crate) queues: BTreeSet<&'a QueueName>,
    pub(crate) counts: StatusCounts,
    pub(crate) retrying: u64,
    /// The failed jobs that never ran, because an input failed.
    pub(crate) failed_waiting: u64,
    /// The last attempts of the completed jobs, in ascending order.
    durations_ms: Vec<u64>,
}

impl<'a> TaskSample<'a> {
    pub(crate) fn new(machine: &'a Machine, since: Millis, now: Millis, budget: Budget) -> Self {
        let oldest_id = JobId::new(Millis(since.0.saturating_sub(ID_SKEW_MS)), 0);
        let mut jobs = Vec::new();
        let rest = scan(machine, &Filter { newest: true, ..Filter::default() }, budget, |job| {
            jobs.push(job);
            if job.id < oldest_id { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let newest_id = JobId::new(Millis(now.0.saturating_add(ID_SKEW_MS)), 0);
        let covered = match jobs.last().filter(|_| rest.is_some()) {
            Some(last) => (last.id < newest_id).then(|| last.created_ms.max(since)),
            None => Some(since),
        };
        let mut tasks: BTreeMap<&str, TaskStatistics<'_>> = BTreeMap::new();
        for job in jobs.into_iter().filter(|job| job.created_ms >= covered.unwrap_or(since)) {
            if let Some(name) = task_name(job.options()) {
                tasks.entry(name).or_default().add(job);
            }
        }
        tasks.values_mut().for_each(|task| task.durations_ms.sort_unstable());
        Self { tasks, since: covered, is_partial: covered != Some(since) }
    }
}

impl<'a> TaskStatistics<'a> {
    fn add(&mut self, job: &'a Job) {
        self.queues.insert(&job.queue);
        *self.counts.of_mut(job.status) += 1;
        self.retrying += u64::from(State::of(job) == State::Retrying);
        self.failed_waiting += u64::from(job.status == Status::Failed && job.ended_waiting());
        if let (Status::Completed, Some(run), Some(ending)) = (job.status, &job.run, &job.ending) {
            self.durations_ms.push(ending.finished_ms.since(run.started_ms));
        }
    }

    /// Returns how many jobs failed by themselves, and how many did so or completed.
    pub(crate) fn failure_rate(&self) -> (u64, u64) {
        let failed = self.counts.failed - self.failed_waiting;
        (failed, failed + self.counts.completed)
    }

    /// Returns a percentile of the durations, by the nearest-rank method.
    pub(crate) fn duration_ms(&self, percent: usize) -> Option<u64> {
        let rank = (self.durations_ms.len() * percent).div_ceil(100);
        self.durations_ms.get(rank.checked_sub(1)?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::{Command, Stamped};
    use crate::jobs::job::{Body, NewJob};
    use crate::jobs::options::Options;
    use crate::types::{Index, Level};

    #[test]
    fn sample_reports_the_period_that_it_covers() {
        let (mut machine, mut options) = (Machine::new(), Options::default());
        options.meta.insert("task", "resize");
        machine.apply_level(Index(1), Level::NEWEST);
        for hour in 1..=3 {
            let now = Millis(hour * 3_600_000);
            let job = |n| NewJob {
                options: Options::shared(options.clone()),
                ..NewJob::plain(JobId::new(now, n), QueueName::default(), Body::Payload("x".into()))
            };
            let command = Command::SubmitJob((0..1000).map(job).collect());
            machine.apply(Index(hour + 1), &Stamped { now, command });
        }
        let sample = |since, now, candidates| {
            let budget = Budget::untimed(candidates);
            let it = TaskSample::new(&machine, Millis(since), Millis(now), budget);
            (it.tasks["resize"].counts.pending, it.since.map(|at| at.0), it.is_partial)
        };
        assert_eq!(sample(0, 10_800_000, 5000), (3000, Some(0), false));
        assert_eq!(sample(7_200_001, 10_800_000, 5000), (1000, Some(7_200_001), false));
        assert_eq!(sample(0, 10_800_000, 2000), (2000, Some(7_200_000), true));
        assert_eq!(sample(0, 1, 2000), (2000, None, true));
    }

    #[test]
    fn percentiles_are_observed_durations() {
        let of = |durations_ms| TaskStatistics { durations_ms, ..TaskStatistics::default() };
        let percentiles = |it: TaskStatistics<'_>| [50, 95].map(|percent| it.duration_ms(percent));
        assert_eq!(percentiles(of((1..=20).collect())), [Some(10), Some(19)]);
        assert_eq!(percentiles(of(vec![7])), [Some(7), Some(7)]);
        assert_eq!(percentiles(of(vec![])), [None, None]);
    }
}
