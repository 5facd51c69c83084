//! Purges finished jobs that exceed a retention limit, and expires the ids of purged jobs.

use crate::jobs::command::Limits;
use crate::jobs::job::Status;
use crate::jobs::limits::LimitsChange;
use crate::jobs::queue_rules::RULE_KEEPS_MS;
use crate::queue::apply::results::DependentState;
use crate::queue::index::purged_ids::Forgotten;
use crate::queue::index::sorted_map::{Ordered, min_of_options};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::memo::Memo;
use crate::queue::queues::{QueueCounts, Retaining};
use crate::types::{JobId, Level, Millis, QueueName};

/// Base limit on the jobs and ids that one entry purges. Each job that finishes in the entry raises
/// the limit by two. An entry's cost therefore depends only on its size, yet purging outpaces
/// finishing. When a limit is lowered, the excess is purged over several entries.
pub(in crate::queue) const PURGED_PER_ENTRY_MAX: usize = 64;

/// An idle cluster may keep this many expired ids, and as many expired unique keys. They are not
/// worth a write, and later entries drop them.
const EXPIRED_KEPT_MAX: usize = 1024;

/// Records that expire within this time of each other share the entries that drop them.
const CLEANUP_DELAY_MS: u64 = 1000;

/// Maximum number of finished jobs that [`Machine::ended_beyond`] examines.
const EXAMINED_JOBS_MAX: usize = 4096;

/// Limits the work of indexing new queue rules: each log entry scans at most this many finished
/// jobs.
const SCANNED_PER_ENTRY_MAX: usize = 512;

impl LimitsChange {
    pub(crate) fn applied_to(&self, limits: Limits) -> Limits {
        Limits {
            finished_count_max: self.finished_count_max.unwrap_or(limits.finished_count_max),
            finished_age_ms_max: self.finished_age_ms_max.unwrap_or(limits.finished_age_ms_max),
            finished_bytes_max: self.finished_bytes_max.unwrap_or(limits.finished_bytes_max),
            dead_age_ms_max: self.dead_age_ms_max.unwrap_or(limits.dead_age_ms_max),
            dead_bytes_max: self.dead_bytes_max.unwrap_or(limits.dead_bytes_max),
            resident_bytes_max: self.resident_bytes_max.unwrap_or(limits.resident_bytes_max),
            ..limits
        }
    }
}

impl Limits {
    /// Returns the memory share for completed and cancelled jobs combined. Failed jobs have a
    /// separate share of the same size. Each share is a quarter of the resident limit, so that
    /// finished jobs always leave room for new jobs.
    pub(crate) fn finished_memory_bytes_max(&self) -> u64 {
        self.resident_bytes_max / 4
    }
}

impl Machine {
    /// Enforces the retention limits after an entry. `ended` counts the jobs that the entry
    /// finished.
    pub(in crate::queue) fn enforce_retention(&mut self, ended: usize) {
        let most = PURGED_PER_ENTRY_MAX.saturating_add(ended.saturating_mul(2));
        self.release_retained_inputs(most);
        for _ in 0..most {
            if !self.purge_oldest_if_over_retention_limit() {
                break;
            }
        }
        self.enforce_queue_retention(most);
        let oldest = self.indexes.finished().get_min();
        let oldest = oldest.and_then(|(order, id)| Some((*order, self.finished_ms(*order, *id)?)));
        self.oldest_finished = Memo(oldest);
        for _ in 0..most {
            if !self.uniques.drop_expired(self.now) {
                break;
            }
        }
        for _ in 0..most {
            if !self.forgotten.drop_expired(self.now) {
                break;
            }
        }
    }

    /// Returns when an idle cluster needs an entry to drop expired ids and unique keys. They count
    /// against the resident limit until an entry drops them.
    pub(super) fn next_idle_cleanup_ms(&self) -> Option<Millis> {
        let ids = self.forgotten.earliest_expiry_if_over_limit(EXPIRED_KEPT_MAX);
        let keys = self.uniques.next_lock_expiry_if_over_limit(EXPIRED_KEPT_MAX);
        let first = min_of_options(ids, keys)?;
        Some(Millis(first.0.saturating_add(CLEANUP_DELAY_MS)))
    }

    /// Purges the oldest finished job if a limit requires it. Returns whether it did.
    fn purge_oldest_if_over_retention_limit(&mut self) -> bool {
        let Some((id, is_dead)) = self.oldest_job_over_retention_limits() else { return false };
        self.retain_or_purge(id, is_dead);
        true
    }

    /// Purges a job that is beyond a limit, unless it is retained as an input or as a spare.
    pub(super) fn retain_or_purge(&mut self, id: JobId, is_dead: bool) {
        if !self.try_retain_for_dependent(id) && !self.try_retain_array_element(id) {
            self.purge_finished(id);
            self.dead_dropped += u64::from(is_dead);
        }
    }

    /// Returns the counts of a queue's jobs to which retention applies.
    fn purgeable_counts(&self, name: &QueueName) -> Option<QueueCounts> {
        Some(
            self.indexes
                .retained_results()
                .counts_excluding_retained(name, self.indexes.queues().get(name)?.counts),
        )
    }

    /// Returns the job that the cluster's limits purge next. The flag is `true` for a failed job.
    pub(in crate::queue) fn oldest_job_over_retention_limits(&self) -> Option<(JobId, bool)> {
        let (limits, indexes) = (&self.limits, &self.indexes);
        // Below `Level::ORDERING`, payloads on disk also count toward the memory share.
        let is_exact = self.level >= Level::ORDERING;
        let is_too_much = |bytes: u64, memory_bytes: u64, bytes_max: u64| {
            let memory_bytes = if is_exact { memory_bytes } else { bytes };
            bytes > bytes_max || memory_bytes > limits.finished_memory_bytes_max()
        };
        let is_too_old = |order, at| {
            self.now > self.retention_expiry_time(order, at, limits.finished_age_ms_max)
        };
        if let Some((order, id)) = indexes.finished().get_min()
            && (indexes.finished().len() as u64 > limits.finished_count_max
                || is_too_much(
                    indexes.finished_bytes(),
                    indexes.finished_memory_bytes(),
                    limits.finished_bytes_max,
                )
                || self.finished_ms(*order, *id).is_some_and(|at| is_too_old(*order, at)))
        {
            return Some((*id, false));
        }
        let (_, id) = indexes.dead().get_min()?;
        if self.finished_longer_ago_than(*id, limits.dead_age_ms_max) {
            return Some((*id, true));
        }
        if !is_too_much(indexes.dead_bytes(), indexes.dead_memory_bytes(), limits.dead_bytes_max) {
            return None;
        }
        // One queue's failures must not purge another's.
        let id = match indexes.dead_bytes() > limits.dead_bytes_max {
            _ if self.level < Level::SAFE_DEFAULTS => *id,
            true => indexes.dead_by_queue().oldest_of_largest()?,
            false => indexes.dead_by_queue().oldest_of_largest_in_memory()?,
        };
        Some((id, true))
    }

    /// Returns when the job at this position in finish order finished. The replica asks about the
    /// oldest job several times per entry. A position is never reused, so the memo cannot be wrong.
    fn finished_ms(&self, order: u64, id: JobId) -> Option<Millis> {
        match self.oldest_finished {
            Memo(Some((oldest, at))) if oldest == order => Some(at),
            Memo(_) => Some(self.jobs.get(&id)?.ending.as_ref()?.finished_ms),
        }
    }

    /// Selects the oldest finished jobs to purge. After the purge, failed jobs use at most `dead`
    /// bytes of memory, and completed and cancelled jobs use at most `finished` bytes. Selects at
    /// most `max` jobs from each group. A job is skipped while it holds a timed unique key, because
    /// purging would release the key.
    #[must_use]
    pub fn ended_beyond(&self, finished: u64, dead: u64, max: usize) -> Vec<JobId> {
        let (finished_now, dead_now) =
            (self.indexes.finished_memory_bytes(), self.indexes.dead_memory_bytes());
        let memory = |job: &Job| job.weight() - job.stored_bytes();
        let mut named = self.oldest_jobs_over_byte_limit(
            self.indexes.finished(),
            finished_now,
            finished,
            max,
            memory,
        );
        named.extend(self.oldest_jobs_over_byte_limit(
            self.indexes.dead(),
            dead_now,
            dead,
            max,
            memory,
        ));
        named
    }

    /// Like [`Machine::ended_beyond`], but only for completed and cancelled jobs. Bytes on disk
    /// count too.
    #[must_use]
    pub fn finished_beyond(&self, bytes: u64, max: usize) -> Vec<JobId> {
        let finished = self.indexes.finished();
        self.oldest_jobs_over_byte_limit(
            finished,
            self.indexes.finished_bytes(),
            bytes,
            max,
            Job::weight,
        )
    }

    fn oldest_jobs_over_byte_limit(
        &self,
        ended: &Ordered<u64, JobId>,
        mut left: u64,
        bytes: u64,
        max: usize,
        weight: impl Fn(&Job) -> u64,
    ) -> Vec<JobId> {
        let mut named = Vec::new();
        let jobs = ended.values().take(EXAMINED_JOBS_MAX).filter_map(|id| self.jobs.get(id));
        for job in jobs.filter(|job| job.options().unique_for_ms.is_none()).take(max) {
            if left <= bytes {
                break;
            }
            left =
                left.saturating_sub(weight(job) + self.indexes.shared_envs().prorated_bytes(job));
            named.push(job.id);
        }
        named
    }

    /// Enforces the retention rules of the queues that this entry touched. Purges at most `most`
    /// jobs.
    fn enforce_queue_retention(&mut self, mut most: usize) {
        let mut scans = SCANNED_PER_ENTRY_MAX;
        for name in self.indexes.take_touched() {
            self.backfill_retention_index(&name, &mut scans);
            while most > 0 && self.purge_oldest_by_queue_rule(&name) {
                most -= 1;
            }
            let Some(retaining) = self.retention_state(&name) else { continue };
            let wakes_ms = self.next_retention_check_ms(&name, &retaining);
            if wakes_ms != retaining.wakes_ms {
                self.change_retention_state(&name, |it| it.wakes_ms = wakes_ms);
            }
        }
        // Purging a batch member may have marked its callback's queue as touched. No job finished
        // in that queue, so discard the mark.
        self.indexes.take_touched();
    }

    fn retention_state(&self, name: &QueueName) -> Option<Retaining> {
        self.rules(name).and_then(|rules| rules.retain)
    }

    fn change_retention_state(&mut self, name: &QueueName, change: impl FnOnce(&mut Retaining)) {
        self.indexes.change_rules(name, |rules| {
            if let Some(retaining) = &mut rules.retain {
                change(retaining);
            }
        });
    }

    /// Handles the timer of a queue's retention rule.
    pub(in crate::queue) fn on_retention_timer(&mut self, name: &QueueName) {
        self.change_retention_state(name, |it| it.wakes_ms = None);
        self.indexes.touch(name);
    }

    /// Indexes the jobs that finished before the queue had a retention rule, in finish order.
    fn backfill_retention_index(&mut self, name: &QueueName, scans: &mut usize) {
        let Some(Retaining { mut scanned, until, .. }) = self.retention_state(name) else { return };
        if scanned == until {
            return;
        }
        while scanned < until && *scans > 0 {
            if self.level >= Level::ORDERING && self.is_retention_index_complete(name) {
                scanned = until;
                break;
            }
            *scans -= 1;
            let next = self.indexes.ended_from(scanned).filter(|(order, _)| *order < until);
            let Some((order, id)) = next else {
                scanned = until;
                break;
            };
            scanned = order + 1;
            if let Some(job) = self.jobs.get(&id).filter(|job| job.queue == *name) {
                self.indexes.book(job);
            }
        }
        self.change_retention_state(name, |it| it.scanned = scanned);
    }

    /// Returns whether a queue's retention index contains all of the queue's finished jobs.
    fn is_retention_index_complete(&self, name: &QueueName) -> bool {
        let booked = self.indexes.ended(name).map_or(0, |it| it.finished.len() + it.dead.len());
        self.purgeable_counts(name).is_none_or(|counts| counts.finished() == booked as u64)
    }

    /// Purges a queue's oldest finished job if its rule requires it. Returns whether it did.
    fn purge_oldest_by_queue_rule(&mut self, name: &QueueName) -> bool {
        let Some((id, is_dead)) = self.oldest_beyond_queue_retention(name) else { return false };
        self.retain_or_purge(id, is_dead);
        true
    }

    /// Returns a job that the queue's rule no longer retains. The flag is `true` for a failed job.
    fn oldest_beyond_queue_retention(&self, name: &QueueName) -> Option<(JobId, bool)> {
        let Retaining { rule, scanned, until, .. } = self.retention_state(name)?;
        let counts = self.purgeable_counts(name)?;
        let book = self.indexes.ended(name)?;
        let halves = [
            (&book.finished, counts.completed + counts.cancelled, rule.count, rule.age_ms, false),
            (&book.dead, counts.failed, rule.dead_count, rule.dead_age_ms, true),
        ];
        halves.into_iter().find_map(|(half, count, count_max, age_ms_max, is_dead)| {
            let (order, id) = half.get_min()?;
            // An incomplete index may not start with the queue's oldest job.
            let is_first = *order < scanned || scanned == until;
            let is_beyond = is_first && count_max.is_some_and(|most| count > most)
                || age_ms_max.is_some_and(|age_ms| self.finished_longer_ago_than(*id, age_ms));
            let ending = self.jobs.get(id)?.ending.as_ref()?;
            let is_spared = self.now
                <= self.log_time_when_age_exceeds(*order, ending.finished_ms, RULE_KEEPS_MS);
            (is_beyond && !is_spared).then_some((*id, is_dead))
        })
    }

    /// Returns when to check a queue's rule next. Returns the current time if work remains.
    fn next_retention_check_ms(&self, name: &QueueName, retaining: &Retaining) -> Option<Millis> {
        if !retaining.is_whole() || self.oldest_beyond_queue_retention(name).is_some() {
            return Some(self.now);
        }
        let counts = self.purgeable_counts(name)?;
        let book = self.indexes.ended(name)?;
        let rule = &retaining.rule;
        let halves = [
            (&book.finished, counts.completed + counts.cancelled, rule.count, rule.age_ms),
            (&book.dead, counts.failed, rule.dead_count, rule.dead_age_ms),
        ];
        let times = halves.into_iter().filter_map(|(half, count, count_max, age_ms)| {
            let (_, id) = half.get_min()?;
            let ending = self.jobs.get(id)?.ending.as_ref()?;
            let is_one_too_many = count_max.is_some_and(|most| count > most);
            let (order, at) = (ending.order, ending.finished_ms);
            let kept_until = match is_one_too_many {
                true => self.log_time_when_age_exceeds(order, at, RULE_KEEPS_MS),
                false => self.retention_expiry_time(order, at, age_ms?.max(RULE_KEEPS_MS)),
            };
            Some(Millis(kept_until.0.saturating_add(1)))
        });
        times.min()
    }

    /// Returns whether a job finished more than `age_ms` ago.
    fn finished_longer_ago_than(&self, id: JobId, age_ms: u64) -> bool {
        let ending = self.jobs.get(&id).and_then(|job| job.ending.as_ref());
        ending.is_some_and(|it| {
            self.now > self.retention_expiry_time(it.order, it.finished_ms, age_ms)
        })
    }

    /// Purges a finished job, and remembers its id for a while.
    ///
    /// # Panics
    /// Panics if the job does not exist or was already purged.
    pub(in crate::queue) fn purge_finished(&mut self, id: JobId) {
        self.purge_and_remember_id_since(id, self.now);
    }

    /// Like [`Machine::purge_finished`], but the time for which the id is remembered starts at
    /// `since`.
    pub(super) fn purge_and_remember_id_since(&mut self, id: JobId, since: Millis) {
        let expires_ms = Millis(since.0.saturating_add(self.limits.id_kept_ms));
        let job = self.jobs.remove(&id).expect("the job being purged exists");
        self.record_purged(&job);
        self.indexes.leave(&job);
        self.submissions.remove(&job);
        if job.extra.is_some() {
            self.relations.remove(&job);
            if let Some(parent) = job.options().parent() {
                self.wake_parent(parent, id);
                self.mark_elements_of_purged_child(&job);
            }
        }
        if let state @ Some(_) = DependentState::from_job(&job) {
            self.on_dependent_state_change(id, state, None);
        }
        let status = (self.level >= Level::CORRECTIONS).then_some(job.status);
        self.forgotten.keep(id, Forgotten { content: job.content, expires_ms, status });
        self.mark_dependents_stale_on_purge(&job);
        self.fail_dependents_of_purged(&job);
    }

    /// Returns a job's status. A purged job keeps its final status while its id is remembered.
    #[must_use]
    pub fn status_of(&self, id: JobId) -> Option<Status> {
        self.jobs.get(&id).map(|job| job.status).or_else(|| self.forgotten.get(id)?.status)
    }
}
