//! Recent events and durations of each task. Each node counts separately, in bounded memory, so the
//! figures depend on neither the number of stored jobs nor their retention.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::collections;
use crate::jobs::change::{Change, What};
use crate::queue::ended_work::FinishEvent;
use crate::queue::machine::Machine;
use crate::types::{Millis, QueueName};

/// Maximum number of tasks with a series. A series takes at most about 25 KB.
pub(crate) const TASKS_MAX: usize = 500;

/// Number of durations that are kept for each task.
pub(crate) const DURATIONS_MAX: usize = 256;

/// Number of queues that are remembered for each task.
const TASK_QUEUES_MAX: usize = 8;

/// At [`TASKS_MAX`], a task without events for this long may lose its series.
const IDLE_MS: u64 = 5 * 60_000;

/// A search for idle tasks examines all series, so it is rare and frees several.
const EVICTION_INTERVAL_MS: u64 = 10_000;
const EVICTED_MAX: usize = TASKS_MAX / 10;

/// A length of time that ends now, divided into buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) name: &'static str,
    bucket_ms: u64,
    buckets: u64,
}

impl Period {
    pub(crate) const HOUR: Self = Self { name: "1h", bucket_ms: 60_000, buckets: 60 };
    pub(crate) const ALL: [Self; 4] = [
        Self { name: "5m", bucket_ms: 5000, buckets: 60 },
        Self::HOUR,
        Self { name: "24h", bucket_ms: 24 * 60_000, buckets: 60 },
        Self { name: "7d", bucket_ms: 3 * 3_600_000, buckets: 56 },
    ];

    pub(crate) fn length_ms(self) -> u64 {
        self.bucket_ms * self.buckets
    }

    /// Returns the start of the first bucket. The last bucket contains `now`.
    pub(crate) fn start_time(self, now: Millis) -> Millis {
        Millis((now.0 / self.bucket_ms + 1).saturating_sub(self.buckets) * self.bucket_ms)
    }
}

/// What happened to a task's jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskEvents {
    pub(crate) submitted: u64,
    pub(crate) completed: u64,
    /// Jobs that failed with no retries left.
    pub(crate) failed: u64,
    /// The part of `failed` that never ran, because an input failed.
    pub(crate) failed_waiting: u64,
}

impl TaskEvents {
    fn add(&mut self, more: Self) {
        self.submitted += more.submitted;
        self.completed += more.completed;
        self.failed += more.failed;
        self.failed_waiting += more.failed_waiting;
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TaskSeries {
    /// For each of [`Period::ALL`], the buckets that have events, by ascending start time.
    periods: [VecDeque<(Millis, TaskEvents)>; Period::ALL.len()],
    /// When the latest jobs completed, and how long their last attempts took.
    durations_ms: VecDeque<(Millis, u64)>,
    queues: Vec<QueueName>,
    last: Millis,
}

impl TaskSeries {
    fn add(&mut self, now: Millis, queue: &QueueName, events: TaskEvents) {
        self.last = now;
        if self.queues.len() < TASK_QUEUES_MAX && !self.queues.contains(queue) {
            self.queues.push(queue.clone());
        }
        for (period, buckets) in Period::ALL.into_iter().zip(&mut self.periods) {
            let start = Millis(now.0 - now.0 % period.bucket_ms);
            // After a small step back in time, the newest bucket continues.
            if let Some((_, sum)) = buckets.back_mut().filter(|(last, _)| *last >= start) {
                sum.add(events);
                continue;
            }
            if buckets.len() as u64 >= period.buckets {
                buckets.pop_front();
            }
            buckets.push_back((start, events));
        }
    }

    fn add_finished(&mut self, now: Millis, work: &FinishEvent) {
        let events = TaskEvents {
            submitted: 0,
            completed: u64::from(work.what == What::Completed),
            failed: u64::from(work.what == What::Failed),
            failed_waiting: u64::from(work.what == What::Failed && work.was_waiting),
        };
        self.add(now, &work.queue, events);
        if let (What::Completed, Some(duration_ms)) = (work.what, work.duration_ms) {
            if self.durations_ms.len() >= DURATIONS_MAX {
                self.durations_ms.pop_front();
            }
            self.durations_ms.push_back((now, duration_ms));
        }
    }

    /// Returns the events of each bucket of a period, oldest first.
    pub(crate) fn buckets(&self, period: Period, now: Millis) -> Vec<TaskEvents> {
        let mut all: Vec<TaskEvents> = (0..period.buckets).map(|_| TaskEvents::default()).collect();
        let first = period.start_time(now);
        let kept = Period::ALL.iter().zip(&self.periods).filter(|(it, _)| **it == period);
        for (start, events) in kept.flat_map(|(_, buckets)| buckets).filter(|it| it.0 >= first) {
            let place = (start.since(first) / period.bucket_ms).min(period.buckets - 1);
            if let Some(sum) = usize::try_from(place).ok().and_then(|place| all.get_mut(place)) {
                sum.add(*events);
            }
        }
        all
    }

    pub(crate) fn total(&self, period: Period, now: Millis) -> TaskEvents {
        let mut total = TaskEvents::default();
        self.buckets(period, now).into_iter().for_each(|events| total.add(events));
        total
    }

    /// Returns a percentile of the kept durations since a time, by the nearest-rank method.
    pub(crate) fn duration_percentile_ms(&self, since: Millis, percent: usize) -> Option<u64> {
        let recent = self.durations_ms.iter().filter(|(at, _)| *at >= since);
        let mut sorted: Vec<u64> = recent.map(|(_, ms)| *ms).collect();
        sorted.sort_unstable();
        sorted.get((sorted.len() * percent).div_ceil(100).checked_sub(1)?).copied()
    }

    /// Returns the first queues in which the task was seen.
    pub(crate) fn queues(&self) -> &[QueueName] {
        &self.queues
    }
}

/// The series of all tasks. Clones share them until they are modified (copy on write).
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskRates {
    series: Arc<BTreeMap<Arc<str>, Arc<TaskSeries>>>,
    next_eviction: Millis,
    last_loss: Option<Millis>,
    /// The time of the first entry. After a restart, the node replays entries from before it.
    first_entry: Option<Millis>,
}

impl TaskRates {
    /// Counts the submits of the entry that `machine` has just applied.
    pub(super) fn record_submits(&mut self, machine: &Machine, now: Millis, changes: &[Change]) {
        self.first_entry.get_or_insert(now);
        if !machine.has_tasks() {
            return;
        }
        for change in changes {
            if change.what == What::Submitted
                && let Some(job) = change.job.and_then(|id| machine.job(id))
                && let Some(task) = job.task_name()
                && let Some(series) = self.get_or_create_series(task, now)
            {
                series.add(now, &job.queue, TaskEvents { submitted: 1, ..TaskEvents::default() });
            }
        }
    }

    pub(super) fn record_finished(&mut self, work: &FinishEvent, now: Millis) {
        let task = work.task_name();
        if matches!(work.what, What::Completed | What::Failed)
            && !task.is_empty()
            && let Some(series) = self.get_or_create_series(task, now)
        {
            series.add_finished(now, work);
        }
    }

    fn get_or_create_series(&mut self, task: &str, now: Millis) -> Option<&mut TaskSeries> {
        if !self.series.contains_key(task) {
            if self.series.len() >= TASKS_MAX && !self.evict_idle_series(now) {
                self.last_loss = Some(now);
                return None;
            }
            Arc::make_mut(&mut self.series).insert(Arc::from(task), Arc::default());
        }
        Arc::make_mut(&mut self.series).get_mut(task).map(Arc::make_mut)
    }

    /// Drops the series that have been idle longest, and returns whether there is room now.
    fn evict_idle_series(&mut self, now: Millis) -> bool {
        if now < self.next_eviction {
            return false;
        }
        self.next_eviction = Millis(now.0.saturating_add(EVICTION_INTERVAL_MS));
        let idle = self.series.iter().filter(|(_, series)| now.since(series.last) >= IDLE_MS);
        let mut idle: Vec<_> = idle.map(|(name, series)| (series.last, Arc::clone(name))).collect();
        collections::sort_by_key(&mut idle, |(last, _)| *last);
        for (last, name) in idle.into_iter().take(EVICTED_MAX) {
            Arc::make_mut(&mut self.series).remove(&name);
            self.last_loss = self.last_loss.max(Some(last));
        }
        self.series.len() < TASKS_MAX
    }

    pub(crate) fn get(&self, task: &str) -> Option<&TaskSeries> {
        self.series.get(task).map(|series| &**series)
    }

    /// Returns the time from which events are counted, on a node that started at `started`.
    pub(crate) fn counted_since(&self, started: Millis) -> Millis {
        self.first_entry.map_or(started, |first| first.min(started))
    }

    pub(crate) fn task_names(&self) -> impl Iterator<Item = &str> {
        self.series.keys().map(|name| &**name)
    }

    /// Returns whether events since this time are missing, because there were too many tasks.
    pub(crate) fn has_gaps_since(&self, since: Millis) -> bool {
        self.last_loss.is_some_and(|at| at >= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::{Command, Stamped};
    use crate::jobs::job::{Body, NewJob};
    use crate::jobs::options::Options;
    use crate::types::{Index, JobId, Level};

    const START: Millis = Millis(1_800_000_000_000);

    fn new_machine() -> Machine {
        let mut machine = Machine::new();
        machine.apply_level(Index(1), Level::NEWEST);
        machine
    }

    fn submit(machine: &mut Machine, rates: &mut TaskRates, now: Millis, task: &str) {
        let (index, mut options) = (machine.applied_index().next(), Options::default());
        options.meta.insert("task", task);
        let id = JobId::new(now, u128::from(index.0));
        let job = NewJob::plain(id, QueueName::default(), Body::Payload("x".into()));
        let job = NewJob { options: Options::shared(options), ..job };
        let applied =
            machine.apply(index, &Stamped { now, command: Command::SubmitJob(vec![job]) });
        rates.record_submits(machine, now, &applied.changes);
    }

    #[test]
    fn each_period_counts_only_its_own_events() {
        let (mut machine, mut rates) = (new_machine(), TaskRates::default());
        let at = |minute: u64| Millis(START.0 + minute * 60_000);
        (0..200).for_each(|minute| submit(&mut machine, &mut rates, at(minute), "resize"));
        let series = rates.get("resize").unwrap();
        let totals = |now| Period::ALL.map(|period| series.total(period, now).submitted);
        assert_eq!(totals(at(199)), [5, 60, 200, 200]);
        assert_eq!(totals(at(300)), [0, 0, 200, 200]);
        assert!(series.periods.iter().all(|buckets| buckets.len() <= 60));
        assert_eq!(machine.job_counts_for_task("resize").counts.pending, 200);
        machine.assert_consistent();
    }

    #[test]
    fn full_task_table_evicts_only_idle_tasks_and_reports_gaps() {
        let (mut machine, mut rates) = (new_machine(), TaskRates::default());
        (0..TASKS_MAX).for_each(|n| submit(&mut machine, &mut rates, START, &n.to_string()));
        assert!(!rates.has_gaps_since(START));
        submit(&mut machine, &mut rates, START, "late");
        assert!(rates.get("late").is_none() && rates.has_gaps_since(START));
        let later = Millis(START.0 + IDLE_MS);
        submit(&mut machine, &mut rates, later, "0");
        submit(&mut machine, &mut rates, later, "late");
        assert!(rates.get("late").is_some() && rates.get("0").is_some());
        assert!(rates.task_names().count() <= TASKS_MAX && !rates.has_gaps_since(later));
    }

    #[test]
    fn duration_percentiles_use_the_nearest_rank() {
        let durations_ms = (1..=20).map(|ms| (Millis(ms), ms)).collect();
        let series = TaskSeries { durations_ms, ..TaskSeries::default() };
        let since = |ms| [50, 95].map(|percent| series.duration_percentile_ms(Millis(ms), percent));
        assert_eq!(since(0), [Some(10), Some(19)]);
        assert_eq!(since(20), [Some(20), Some(20)]);
        assert_eq!(since(21), [None, None]);
    }
}
