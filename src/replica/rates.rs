//! Recent throughput, in total and per queue, kept in ring buffers for the charts. Each node counts
//! separately, starting when the node starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::jobs::change::{Change, What};
use crate::queue::machine::Machine;
use crate::replica::task_rates::TaskRates;
use crate::replica::task_totals::TaskTotals;
use crate::types::{JobId, Millis, QueueName, Term, Ticks};

/// Maximum number of queues with their own series. Each series takes about 36 KB. At the limit, a
/// new queue replaces a queue that has been idle for five minutes.
pub const QUEUES_MAX: usize = 64;

/// See [`QUEUES_MAX`].
const IDLE_MS: u64 = 5 * 60 * 1000;

/// The resolution of a series, and how far back it goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// 1 s steps for five minutes.
    Second,
    /// 15 s steps for four hours.
    QuarterMinute,
    /// 5 min steps for three days.
    FiveMinutes,
}

impl Step {
    /// Finest first.
    pub const ALL: [Self; 3] = [Self::Second, Self::QuarterMinute, Self::FiveMinutes];

    #[must_use]
    pub fn ms(self) -> u64 {
        match self {
            Self::Second => 1000,
            Self::QuarterMinute => 15_000,
            Self::FiveMinutes => 300_000,
        }
    }

    /// Returns how many steps are kept.
    #[must_use]
    pub fn count(self) -> usize {
        match self {
            Self::Second => 300,
            Self::QuarterMinute => 960,
            Self::FiveMinutes => 864,
        }
    }
}

/// The events in one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub submitted: u32,
    /// Attempts started.
    pub started: u32,
    pub completed: u32,
    /// Failed attempts, including those that are retried, unless they asked for a later retry.
    pub failed: u32,
}

impl Counts {
    fn increment(&mut self, what: What) {
        let count = match what {
            What::Submitted => &mut self.submitted,
            What::Assigned => &mut self.started,
            What::Completed => &mut self.completed,
            What::Failed | What::Retrying => &mut self.failed,
            What::Due
            | What::Released
            | What::Cancelled
            | What::Revived
            | What::Forgotten
            | What::QueueChanged
            | What::WorkerRegistered
            | What::WorkerLeft
            | What::WorkerLost
            | What::WorkerChanged
            | What::Progress
            | What::CronAdded
            | What::CronPaused
            | What::CronResumed
            | What::CronRemoved
            | What::CronFired
            | What::KeysChanged
            | What::Unknown => return,
        };
        *count = count.saturating_add(1);
    }

    fn add(&mut self, more: Self) {
        self.submitted = self.submitted.saturating_add(more.submitted);
        self.started = self.started.saturating_add(more.started);
        self.completed = self.completed.saturating_add(more.completed);
        self.failed = self.failed.saturating_add(more.failed);
    }
}

/// After a smaller step back in time, new counts are added to the steps that are repeated.
const STEP_BACK_MS_MAX: u64 = 60_000;

/// The newest steps of one length. Step `n` starts at time `n * length`. Its position in the ring
/// is `n` modulo the ring's size.
#[derive(Clone, Debug)]
struct Ring {
    step: Step,
    newest: u64,
    counts: Vec<Counts>,
}

impl Ring {
    fn new(step: Step) -> Self {
        Self { step, newest: 0, counts: vec![Counts::default(); step.count()] }
    }

    fn bucket_mut(&mut self, number: u64) -> Option<&mut Counts> {
        let place = number % (self.counts.len() as u64);
        self.counts.get_mut(usize::try_from(place).ok()?)
    }

    /// Adds counts to the step that contains `now`. `now` must not decrease between calls.
    fn add(&mut self, now: Millis, more: Counts) {
        let number = now.0 / self.step.ms();
        let behind = (self.counts.len() as u64).min(number.saturating_sub(self.newest));
        for over in 0..behind {
            if let Some(counts) = self.bucket_mut(number - over) {
                *counts = Counts::default();
            }
        }
        self.newest = self.newest.max(number);
        if let Some(counts) = self.bucket_mut(number) {
            counts.add(more);
        }
    }

    /// Returns the last `count` steps, oldest first. The last step is the step that contains `now`.
    fn latest_counts(&self, count: usize, now: Millis) -> Vec<Counts> {
        let len = self.counts.len() as u64;
        let last = now.0 / self.step.ms();
        let first = (last + 1).saturating_sub(count as u64);
        let step = |number: u64| {
            let is_kept = number <= self.newest && number + len > self.newest;
            let place = usize::try_from(number % len).ok().filter(|_| is_kept)?;
            self.counts.get(place).copied()
        };
        (first..=last).map(|number| step(number).unwrap_or_default()).collect()
    }
}

/// The counts of one queue, or of all queues.
#[derive(Clone, Debug)]
pub struct Series {
    rings: [Ring; Step::ALL.len()],
    last: Millis,
}

impl Default for Series {
    fn default() -> Self {
        Self { rings: Step::ALL.map(Ring::new), last: Millis(0) }
    }
}

impl Series {
    fn add(&mut self, now: Millis, more: Counts) {
        self.last = now;
        self.rings.iter_mut().for_each(|ring| ring.add(now, more));
    }

    /// Returns the last `count` steps, oldest first. The last step is the step that contains `now`.
    #[must_use]
    pub fn last(&self, step: Step, count: usize, now: Millis) -> Vec<Counts> {
        let ring = self.rings.iter().find(|ring| ring.step == step);
        ring.map(|ring| ring.latest_counts(count.min(step.count()), now)).unwrap_or_default()
    }
}

/// The throughput counters of one node. Clones share each series until the series is modified (copy
/// on write).
#[derive(Clone, Debug, Default)]
pub struct Rates {
    all: Arc<Series>,
    /// No series can be replaced before this time.
    next_eviction: Millis,
    queues: BTreeMap<QueueName, Arc<Series>>,
    tasks: TaskRates,
    totals: TaskTotals,
    stale_reports: u64,
}

impl Rates {
    /// Counts the changes of the entry that `machine` has just applied, and its submits by task.
    pub(super) fn record_applied(&mut self, machine: &Machine, changes: &[Change]) {
        self.record_queue_changes(
            machine.applied_wall_time(),
            changes,
            machine.jobs_postponed_by_last_entry(),
        );
        self.tasks.record_submits(machine, machine.applied_wall_time(), changes);
    }

    /// Counts by task the jobs and attempts that the last entry ended. `term` is that entry's.
    pub(super) fn record_finished_jobs_and_attempts(
        &mut self,
        machine: &mut Machine,
        term: Term,
        now: Ticks,
    ) {
        let wall = machine.applied_wall_time();
        for work in machine.drain_finish_events() {
            self.tasks.record_finished(&work, wall);
            self.totals.record_finished_if_own_term(&work, term, now);
        }
    }

    /// Records that this process leads in `term`.
    pub(super) fn record_leader_term(&mut self, term: Term) {
        self.totals.record_leader_term(term);
    }

    pub(crate) fn totals(&self) -> &TaskTotals {
        &self.totals
    }

    pub(crate) fn task_rates(&self) -> &TaskRates {
        &self.tasks
    }

    /// Counts the changes of one entry.
    fn record_queue_changes(
        &mut self,
        now: Millis,
        changes: &[Change],
        postponed: &BTreeSet<JobId>,
    ) {
        let is_postponed = |change: &Change| {
            change.what == What::Retrying && change.job.is_some_and(|id| postponed.contains(&id))
        };
        let mut total = Counts::default();
        for run in changes.chunk_by(|one, next| one.queue == next.queue) {
            let mut counts = Counts::default();
            run.iter().filter(|it| !is_postponed(it)).for_each(|it| counts.increment(it.what));
            if counts == Counts::default() {
                continue;
            }
            total.add(counts);
            let queue = run.first().and_then(|change| change.queue.as_ref());
            if let Some(series) = queue.and_then(|queue| self.get_or_create_series(queue, now)) {
                series.add(now, counts);
            }
        }
        if total != Counts::default() {
            Arc::make_mut(&mut self.all).add(now, total);
        }
    }

    /// Drops the series if their newest step is well after `now`, because time was set back.
    pub(super) fn reset_if_clock_stepped_back(&mut self, now: Millis) {
        if self.all.last.since(now) > STEP_BACK_MS_MAX {
            (self.all, self.queues, self.tasks, self.next_eviction) = Default::default();
        }
    }

    /// Counts reports with a stale fence.
    pub fn note_stale(&mut self, count: usize) {
        self.stale_reports += count as u64;
    }

    fn get_or_create_series(&mut self, queue: &QueueName, now: Millis) -> Option<&mut Series> {
        if !self.queues.contains_key(queue) {
            if self.queues.len() >= QUEUES_MAX {
                if now < self.next_eviction {
                    return None;
                }
                let quietest = self.queues.iter().min_by_key(|(_, series)| series.last);
                let (name, series) = quietest?;
                self.next_eviction = Millis(series.last.0.saturating_add(IDLE_MS));
                if now < self.next_eviction {
                    return None;
                }
                let name = name.clone();
                self.queues.remove(&name);
            }
            self.queues.insert(queue.clone(), Arc::default());
        }
        self.queues.get_mut(queue).map(Arc::make_mut)
    }

    #[must_use]
    pub fn all(&self) -> &Series {
        &self.all
    }

    /// Returns a queue's series, if the queue has one.
    #[must_use]
    pub fn queue(&self, queue: &QueueName) -> Option<&Series> {
        self.queues.get(queue).map(|series| &**series)
    }

    /// Returns how many reports were rejected for a stale fence since this node started.
    #[must_use]
    pub fn stale_reports(&self) -> u64 {
        self.stale_reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(queue: &str, what: What) -> Change {
        Change { queue: Some(QueueName::new(queue).unwrap()), ..Change::new(what) }
    }

    fn submit_counts(series: &Series, step: Step, count: usize, now: u64) -> Vec<u32> {
        series.last(step, count, Millis(now)).iter().map(|counts| counts.submitted).collect()
    }

    #[test]
    fn buckets_count_their_events_and_expire() {
        let mut rates = Rates::default();
        for second in 0..1000_u64 {
            let jobs = vec![change("mail", What::Submitted); usize::try_from(second % 7).unwrap()];
            rates.record_queue_changes(Millis(second * 1000 + 999), &jobs, &BTreeSet::new());
        }
        let mail = rates.queue(&QueueName::new("mail").unwrap()).unwrap();
        let expected: Vec<u32> = (997..1000).map(|second| second % 7).collect();
        assert_eq!(submit_counts(mail, Step::Second, 3, 999_500), expected);
        assert_eq!(submit_counts(mail, Step::Second, 3, 1_001_000), [expected[2], 0, 0]);
        assert_eq!(submit_counts(mail, Step::Second, 3, 9_999_000), [0, 0, 0]);
        assert_eq!(submit_counts(mail, Step::Second, 900, 999_000).len(), 300);
        let sum = |step, count| submit_counts(mail, step, count, 999_000).iter().sum::<u32>();
        assert_eq!(sum(Step::FiveMinutes, 864), (0..1000).map(|second| second % 7).sum::<u32>());
        assert_eq!(sum(Step::QuarterMinute, 1), (990..1000).map(|second| second % 7).sum::<u32>());
    }

    #[test]
    fn skipped_bucket_is_cleared_on_wraparound() {
        let mut series = Series::default();
        let one = Counts { submitted: 1, ..Counts::default() };
        (0..300).for_each(|second| series.add(Millis(second * 1000), one));
        series.add(Millis(310_000), one);
        let mut expected = vec![0; 12];
        (expected[0], expected[11]) = (1, 1);
        assert_eq!(submit_counts(&series, Step::Second, 12, 310_000), expected);
    }

    #[test]
    fn queue_over_the_tracking_limit_replaces_an_idle_queue() {
        let mut rates = Rates::default();
        let name = |number: usize| format!("q{number}");
        for number in 0..=QUEUES_MAX {
            rates.record_queue_changes(
                Millis(1000 + number as u64),
                &[change(&name(number), What::Completed)],
                &BTreeSet::new(),
            );
        }
        let has =
            |rates: &Rates, number| rates.queue(&QueueName::new(&name(number)).unwrap()).is_some();
        assert!(has(&rates, 0) && !has(&rates, QUEUES_MAX));
        assert_eq!(rates.all().last(Step::Second, 1, Millis(1000))[0].completed, 65);
        rates.record_queue_changes(
            Millis(1000 + IDLE_MS),
            &[change(&name(QUEUES_MAX), What::Completed)],
            &BTreeSet::new(),
        );
        assert!(!has(&rates, 0) && has(&rates, QUEUES_MAX));
    }
}
