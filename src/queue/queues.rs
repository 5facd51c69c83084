//! A queue's job counts and rules, and whether it may start jobs now.

use serde::{Deserialize, Serialize};

use crate::jobs::groups::GroupRules;
use crate::jobs::job::Status;
use crate::jobs::queue_rules::{QueueChange, Rate, Retain};
use crate::queue::digest::Fold;
use crate::queue::index::groups::hash_group_rules;
use crate::queue::job::{Job, Kind};
use crate::types::{Millis, QueueName};

/// The accounting overhead of a queue's rules.
pub const RULES_BYTES: u64 = 512;

/// Maximum number of queues with rules.
pub const RULED_QUEUES_MAX: usize = 10_000;

/// The log clock advances in steps, so the rate limiter compensates for delays of up to this many
/// microseconds.
const SLACK_US: u64 = 10_000;

/// A queue's job counts. Finished jobs count until they are purged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    pub pending_commands: u64,
    pub pending_payloads: u64,
    /// Pending jobs that wait for a time or for other jobs.
    pub held: u64,
    pub running: u64,
    pub completed: u64,
    pub failed: u64,
    pub cancelled: u64,
}

impl QueueCounts {
    pub fn add(&mut self, job: &Job) {
        *self.status_counter_mut(job) += 1;
        self.held += u64::from(job.is_held());
    }

    pub fn take(&mut self, job: &Job) {
        *self.status_counter_mut(job) -= 1;
        self.held -= u64::from(job.is_held());
    }

    /// Returns how many jobs wait only for a worker or for capacity in the queue.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        (self.pending_commands + self.pending_payloads).saturating_sub(self.held)
    }

    fn status_counter_mut(&mut self, job: &Job) -> &mut u64 {
        match (job.status, job.kind) {
            (Status::Pending, Kind::Command) => &mut self.pending_commands,
            (Status::Pending, Kind::Payload) => &mut self.pending_payloads,
            (Status::Running, _) => &mut self.running,
            (Status::Completed, _) => &mut self.completed,
            (Status::Failed, _) => &mut self.failed,
            (Status::Cancelled, _) => &mut self.cancelled,
        }
    }

    #[must_use]
    pub fn pending(&self) -> u64 {
        self.pending_commands + self.pending_payloads
    }

    #[must_use]
    pub fn finished(&self) -> u64 {
        self.completed + self.failed + self.cancelled
    }

    #[must_use]
    pub fn total(&self) -> u64 {
        self.pending() + self.running + self.finished()
    }
}

/// A queue's retention rule, and the progress of building its index.
///
/// `scanned <= until`. The index covers the finish-order positions below `scanned` and from `until`
/// on. Each log entry indexes some of the jobs in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retaining {
    pub rule: Retain,
    /// The position up to which the index is built.
    pub scanned: u64,
    /// The finish-order position at which the rule was first set.
    pub until: u64,
    /// When to check the rule again, unless a job finishes first.
    pub wakes_ms: Option<Millis>,
}

impl Retaining {
    /// Returns whether the queue's retention index covers this position in finish order.
    #[must_use]
    pub fn has(&self, order: u64) -> bool {
        order < self.scanned || order >= self.until
    }

    /// Returns whether the index is complete.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.scanned == self.until
    }
}

/// A queue's rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// When the queue was paused.
    pub paused_ms: Option<Millis>,
    /// When the queue started draining.
    pub draining_ms: Option<Millis>,
    /// The cluster-wide concurrency limit.
    pub limit: Option<u32>,
    pub rate: Option<Rate>,
    /// The earliest next start that the rate allows, on the log clock.
    pub next_start_us: u64,
    /// The rate limit has closed the queue until `next_start_us`.
    pub rests: bool,
    pub retain: Option<Retaining>,
    /// From [`crate::types::Level::GROUPS`] on. Must stay last, because the default is not
    /// serialized.
    #[serde(default, skip_serializing_if = "GroupRules::is_empty")]
    pub per_group: GroupRules,
}

impl Rules {
    /// Applies a change. `next_ending` is the next position in finish order.
    pub fn change(&mut self, change: QueueChange, now: Millis, next_ending: u64) {
        match change {
            QueueChange::Pause => self.paused_ms = self.paused_ms.or(Some(now)),
            QueueChange::Drain => self.draining_ms = self.draining_ms.or(Some(now)),
            QueueChange::Resume => (self.paused_ms, self.draining_ms) = (None, None),
            QueueChange::Limit(limit) => self.limit = limit,
            QueueChange::Rate(rate) => {
                (self.rate, self.next_start_us, self.rests) = (rate, 0, false);
            }
            QueueChange::Retain(None) => self.retain = None,
            QueueChange::Retain(Some(rule)) => {
                let (scanned, until) = match self.retain {
                    Some(former) => (former.scanned, former.until),
                    None => (0, next_ending),
                };
                self.retain = Some(Retaining { rule, scanned, until, wakes_ms: Some(now) });
            }
        }
    }

    /// Sets a new rate. The next start is the last start under the old rate, plus the new interval.
    pub(in crate::queue) fn change_rate(&mut self, rate: Rate, now: Millis) {
        let Some(former) = self.rate.replace(rate).filter(|former| *former != rate) else { return };
        if let Some(last_start_us) = self.next_start_us.checked_sub(former.interval_us()) {
            self.next_start_us = last_start_us.saturating_add(rate.interval_us());
            self.rests = self.next_start_us > now.0.saturating_mul(1000);
        }
    }

    /// Returns whether no rule is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self { paused_ms, draining_ms, limit, rate, retain, per_group, .. } = self;
        let is_closed = paused_ms.is_some() || draining_ms.is_some();
        !is_closed && limit.is_none() && rate.is_none() && retain.is_none() && per_group.is_empty()
    }

    /// Returns how many more jobs may start now.
    #[must_use]
    pub fn room(&self, running: u64, now: Millis) -> u64 {
        if self.paused_ms.is_some() || self.rests {
            return 0;
        }
        let by_limit =
            self.limit.map_or(u64::MAX, |limit| u64::from(limit).saturating_sub(running));
        let by_rate = self.rate.map_or(u64::MAX, |rate| {
            let now_us = now.0.saturating_mul(1000);
            let from = self.next_start_us.max(now_us.saturating_sub(SLACK_US));
            match now_us.checked_sub(from) {
                Some(gone) => gone / rate.interval_us() + 1,
                None => 0,
            }
        });
        by_limit.min(by_rate)
    }

    /// Records a start, which may delay the next one.
    pub fn started(&mut self, now: Millis) {
        let Some(rate) = self.rate else { return };
        let now_us = now.0.saturating_mul(1000);
        let from = self.next_start_us.max(now_us.saturating_sub(SLACK_US));
        self.next_start_us = from.saturating_add(rate.interval_us());
        self.rests = self.next_start_us > now_us;
    }

    /// Returns when the rate limit reopens the queue, or `None` if the queue is not being
    /// throttled.
    #[must_use]
    pub fn wakes_ms(&self) -> Option<Millis> {
        self.rests.then(|| Millis(self.next_start_us.div_ceil(1000)))
    }

    #[must_use]
    pub fn record(&self, queue: &QueueName) -> u128 {
        let Self { paused_ms, draining_ms, limit, rate, next_start_us, rests, retain, per_group } =
            self;
        let number = |value: Option<u64>| value.map_or(0, |value| value.saturating_add(1));
        let mut record = Fold::new(b'q');
        record
            .bytes(queue.as_str().as_bytes())
            .u64(number(paused_ms.map(|at| at.0)))
            .u64(number(draining_ms.map(|at| at.0)))
            .u64(number(limit.map(u64::from)))
            .u64(number(rate.map(|rate| u64::from(rate.count))))
            .u64(number(rate.map(|rate| rate.per_ms)))
            .u64(*next_start_us)
            .u8(u8::from(*rests));
        if !per_group.is_empty() {
            hash_group_rules(*per_group, record.u8(b'g'));
        }
        let Some(Retaining { rule, scanned, until, wakes_ms }) = retain else {
            return record.finish();
        };
        record
            .u64(number(rule.count))
            .u64(number(rule.age_ms))
            .u64(number(rule.dead_count))
            .u64(number(rule.dead_age_ms))
            .u64(*scanned)
            .u64(*until)
            .u64(number(wakes_ms.map(|at| at.0)))
            .finish()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queue {
    pub counts: QueueCounts,
    /// The queue's rules. Most queues have none.
    pub rules: Option<Box<Rules>>,
    /// The number of ready lines whose jobs require tags.
    pub tagged_lines: usize,
    /// Cancelled or expired attempts that may still be running.
    pub stopping: u64,
}

/// A queue with more tagged lines than this is *wide*.
const TAGGED_LINES_MAX: usize = 32;

impl Queue {
    /// Returns how many more jobs may start now.
    #[must_use]
    pub fn room(&self, now: Millis) -> u64 {
        self.rules.as_ref().map_or(u64::MAX, |rules| rules.room(self.active_count(), now))
    }

    /// Returns how many attempts count toward the queue's limit.
    pub(in crate::queue) fn active_count(&self) -> u64 {
        self.counts.running + self.stopping
    }

    /// Returns the running count that clients see. For a draining queue, clients wait until the
    /// count is 0, so the count includes stopping attempts.
    pub(crate) fn reported_running_count(&self) -> u64 {
        let is_draining = self.rules.as_ref().is_some_and(|rules| rules.draining_ms.is_some());
        self.counts.running + if is_draining { self.stopping } else { 0 }
    }

    /// Returns whether the queue's lines are open. If the rate limit has not closed the queue, at
    /// least one more job can start.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.rules.as_ref().is_none_or(|rules| {
            rules.paused_ms.is_none()
                && !rules.rests
                && rules.limit.is_none_or(|limit| self.active_count() < u64::from(limit))
        })
    }

    /// Returns whether opening and closing the queue's lines individually would cost too much.
    #[must_use]
    pub fn is_wide(&self) -> bool {
        self.tagged_lines > TAGGED_LINES_MAX
    }

    /// Returns whether the queue can be removed.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.rules.is_none() && self.counts.total() + self.stopping == 0 && self.tagged_lines == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_spreads_starts_evenly() {
        let rate = Some(Rate { count: 10, per_ms: 1000 });
        let mut rules = Rules { rate, ..Rules::default() };
        let mut started = 0;
        for now in 0..2000 {
            if rules.wakes_ms().is_some_and(|at| at <= Millis(now)) {
                rules.rests = false;
            }
            while rules.room(0, Millis(now)) > 0 {
                rules.started(Millis(now));
                started += 1;
            }
        }
        assert_eq!(started, 20);
        assert_eq!(rules.wakes_ms(), Some(Millis(2000)));
    }

    #[test]
    fn rate_limit_of_several_jobs_per_millisecond_is_honoured() {
        let rate = Some(Rate { count: 5000, per_ms: 1000 });
        let mut rules = Rules { rate, ..Rules::default() };
        let mut started = 0;
        for now in (0..1000).step_by(10) {
            rules.rests &= rules.wakes_ms().is_some_and(|at| at > Millis(now));
            while rules.room(0, Millis(now)) > 0 {
                rules.started(Millis(now));
                started += 1;
            }
        }
        assert!((4900..=5060).contains(&started), "{started}");
    }

    #[test]
    fn concurrency_limit_and_pause_block_job_starts() {
        let rules = Rules { limit: Some(2), ..Rules::default() };
        assert_eq!([0, 1, 2, 3].map(|running| rules.room(running, Millis(0))), [2, 1, 0, 0]);
        let paused = Rules { paused_ms: Some(Millis(1)), ..rules };
        assert_eq!(paused.room(0, Millis(5)), 0);
    }
}
