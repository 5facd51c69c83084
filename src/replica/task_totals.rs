//! Counters of finished jobs and attempts by queue and task, for the metrics.
//!
//! An entry is counted by the process that proposed it, even if that process no longer leads when
//! it applies the entry. A term has one leader (Raft paper §5.2), and a restarted node leads only
//! in a new term. The sum over all nodes therefore counts no job twice, whatever they replay.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::jobs::change::What;
use crate::queue::ended_work::FinishEvent;
use crate::replica::task_rates::TASKS_MAX;
use crate::types::{QueueName, TICK_MS, Term, Ticks};

/// Upper bounds of the duration buckets. A final bucket has no bound.
pub(crate) const BUCKETS_MS: [u64; 17] = [
    5, 10, 25, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000, 300_000, 900_000,
    3_600_000, 14_400_000, 86_400_000,
];

/// Longer task names are truncated, because a scrape repeats each name on 24 lines.
const TASK_BYTES_MAX: usize = 200;

/// Number of its own terms that a process remembers. An older term has unapplied entries only if
/// the process has committed nothing in any of these.
const OWN_TERMS_MAX: usize = 16;

/// At [`TASKS_MAX`], series without events for an hour are dropped.
const IDLE_TICKS: u64 = 3_600_000 / TICK_MS;

/// A search for idle series examines all of them, so it happens at most once a minute.
const EVICTION_INTERVAL_TICKS: u64 = 60_000 / TICK_MS;

/// A series is new for five minutes, which is longer than any usable scrape interval.
const NEW_TICKS: u64 = 300_000 / TICK_MS;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) completed: u64,
    pub(crate) failed: u64,
    pub(crate) cancelled: u64,
    pub(crate) attempts_failed: u64,
    /// The attempts that completed or failed, for each of [`BUCKETS_MS`] and the final bucket.
    pub(crate) attempts: [u64; BUCKETS_MS.len() + 1],
    pub(crate) duration_sum_ms: u64,
}

impl Totals {
    fn add(&mut self, work: &FinishEvent) {
        self.completed += u64::from(work.what == What::Completed);
        self.failed += u64::from(work.what == What::Failed);
        self.cancelled += u64::from(work.what == What::Cancelled);
        let Some(ms) = work.duration_ms.filter(|_| work.what != What::Cancelled) else { return };
        self.attempts_failed += u64::from(work.what != What::Completed);
        self.duration_sum_ms = self.duration_sum_ms.saturating_add(ms);
        if let Some(count) = self.attempts.get_mut(BUCKETS_MS.partition_point(|max| *max < ms)) {
            *count += 1;
        }
    }
}

/// The totals of one task in one queue.
#[derive(Clone, Debug)]
pub(crate) struct TotalSeries {
    queue: QueueName,
    task: Arc<str>,
    /// Distinguishes the series where the task's name is hidden. This process never reuses it.
    number: u64,
    totals: Totals,
    created: Ticks,
    updated: Ticks,
    /// Whether the series was scraped with its task's name, and without it. Shared by all clones,
    /// because a scrape reads a clone. The replica never reads it.
    is_scraped: Arc<(AtomicBool, AtomicBool)>,
}

impl TotalSeries {
    /// Returns the queue and the task.
    pub(crate) fn labels(&self) -> (&str, &str) {
        (self.queue.as_str(), &self.task)
    }

    pub(crate) fn serial_number(&self) -> u64 {
        self.number
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns zeros for the first scrape of a new series, and otherwise the totals.
    ///
    /// `rate()` ignores the value with which a series appears, so it would miss a task's first
    /// burst of failures. If an old series started at zero, its history would look like a burst.
    pub(crate) fn totals_for_scrape(&self, now: Ticks, shows_task: bool) -> Totals {
        let is_scraped = if shows_task { &self.is_scraped.0 } else { &self.is_scraped.1 };
        let is_first = !is_scraped.swap(true, Ordering::Relaxed);
        let is_new = now.0.saturating_sub(self.created.0) < NEW_TICKS;
        if is_first && is_new { Totals::default() } else { self.totals }
    }
}

/// The totals of this process. Clones share the series until they are modified (copy on write).
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskTotals {
    /// At most [`TASKS_MAX`], sorted by their labels.
    series: Arc<Vec<TotalSeries>>,
    overflow: Totals,
    /// The terms in which this process has led, newest first.
    own_terms: VecDeque<Term>,
    next_eviction: Ticks,
    /// The number of the newest series.
    last_number: u64,
}

impl TaskTotals {
    pub(super) fn record_leader_term(&mut self, term: Term) {
        self.own_terms.truncate(OWN_TERMS_MAX - 1);
        self.own_terms.push_front(term);
    }

    /// Counts work that an entry of `term` ended, if this process proposed that entry.
    pub(super) fn record_finished_if_own_term(
        &mut self,
        work: &FinishEvent,
        term: Term,
        now: Ticks,
    ) {
        if !self.own_terms.contains(&term) {
            return;
        }
        let task = work.task_name();
        let task = task.get(..task.floor_char_boundary(TASK_BYTES_MAX)).unwrap_or(task);
        let labels = (work.queue.as_str(), task);
        let known = self.series.binary_search_by(|it| it.labels().cmp(&labels)).ok();
        let place = known.or_else(|| self.try_insert_series(&work.queue, task, now));
        match place.and_then(|place| Arc::make_mut(&mut self.series).get_mut(place)) {
            Some(series) => {
                series.updated = now;
                series.totals.add(work);
            }
            None => self.overflow.add(work),
        }
    }

    /// Adds a series if there is room, and returns its position.
    fn try_insert_series(&mut self, queue: &QueueName, task: &str, now: Ticks) -> Option<usize> {
        if self.series.len() >= TASKS_MAX && now >= self.next_eviction {
            self.next_eviction = Ticks(now.0 + EVICTION_INTERVAL_TICKS);
            Arc::make_mut(&mut self.series).retain(|it| now.0 < it.updated.0 + IDLE_TICKS);
        }
        if self.series.len() >= TASKS_MAX {
            return None;
        }
        self.last_number += 1;
        let series = TotalSeries {
            queue: queue.clone(),
            task: task.into(),
            number: self.last_number,
            totals: Totals::default(),
            created: now,
            updated: now,
            is_scraped: Arc::default(),
        };
        let place = self.series.partition_point(|it| it.labels() < series.labels());
        Arc::make_mut(&mut self.series).insert(place, series);
        Some(place)
    }

    pub(crate) fn series(&self) -> &[TotalSeries] {
        &self.series
    }

    /// Returns the totals of the work that found no room for a series.
    pub(crate) fn overflow_totals(&self) -> Totals {
        self.overflow
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::JobId;

    const OWN: Term = Term(3);

    fn completed_work(task: &str, ms: u64) -> FinishEvent {
        FinishEvent {
            job: JobId([1; 16]),
            queue: QueueName::default(),
            meta: [("task", task)].into_iter().collect(),
            what: What::Completed,
            duration_ms: Some(ms),
            was_waiting: false,
        }
    }

    fn leader() -> TaskTotals {
        let mut totals = TaskTotals::default();
        totals.record_leader_term(OWN);
        totals
    }

    #[test]
    fn only_entries_from_terms_led_by_this_node_count() {
        let mut totals = leader();
        totals.record_leader_term(Term(5));
        (1..8).for_each(|term| {
            totals.record_finished_if_own_term(
                &completed_work(&term.to_string(), 1),
                Term(term),
                Ticks(0),
            )
        });
        assert!(totals.series().iter().map(|it| it.labels().1).eq(["3", "5"]));
    }

    #[test]
    fn histogram_bucket_includes_its_upper_bound() {
        let mut totals = Totals::default();
        for ms in BUCKETS_MS.into_iter().flat_map(|ms| [ms, ms + 1]).chain([0, u64::MAX]) {
            totals.add(&completed_work("", ms));
        }
        assert_eq!(totals.attempts, [2; BUCKETS_MS.len() + 1]);
    }

    #[test]
    fn new_metric_series_evict_only_idle_ones() {
        let mut totals = leader();
        let mut note = |task: &str, now| {
            totals.record_finished_if_own_term(&completed_work(task, 1), OWN, Ticks(now))
        };
        (0..TASKS_MAX).for_each(|n| note(&n.to_string(), 0));
        note("7", 1);
        note("early", IDLE_TICKS - EVICTION_INTERVAL_TICKS);
        note("late", IDLE_TICKS);
        let kept = totals.series().iter().map(|it| (it.labels().1, it.totals().completed));
        assert!(kept.eq([("7", 2), ("late", 1)]));
        assert_eq!(totals.overflow_totals().completed, 1);
    }

    #[test]
    fn first_scrape_is_zero_only_for_a_new_series() {
        for (age, first) in [(NEW_TICKS - 1, 0), (NEW_TICKS, 1)] {
            let mut totals = leader();
            totals.record_finished_if_own_term(&completed_work("charge", 1), OWN, Ticks(0));
            let scrape =
                || totals.series().first().unwrap().totals_for_scrape(Ticks(age), true).completed;
            assert_eq!([scrape(), scrape()], [first, 1]);
        }
    }
}
