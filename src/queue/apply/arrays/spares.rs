//! Keeps the elements of a completed array for as long as the array, from
//! [`Level::ARRAY_RESULTS`] on.
//!
//! A *spare* is an element that is past its retention limit, and has no reader. It only uses room
//! that nothing else needs: spares do not count against the resident limit, and the oldest one is
//! evicted as soon as an input or a new job takes its space. A spare is recorded as retained for
//! itself, so snapshots store it like any retained job.

use crate::jobs::job::Status;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{JobId, Level};

impl Job {
    /// Returns the id of the array, if this job is a spare.
    pub(in crate::queue) fn retaining_array_id(&self) -> Option<JobId> {
        self.retaining_dependent_id().filter(|reader| *reader == self.id).and(self.options().batch)
    }
}

impl Machine {
    /// Keeps an element of a completed array if the budget allows it. Returns whether the job must
    /// not be purged yet. To make room, one call evicts at most one older spare, and the caller
    /// comes back to this job later.
    pub(in crate::queue::apply) fn try_retain_array_element(&mut self, id: JobId) -> bool {
        let job = self.jobs.get(&id).filter(|_| self.level >= Level::ARRAY_RESULTS);
        let Some(job) = job.filter(|job| self.completed_array_of(job).is_some()) else {
            return false;
        };
        let results = self.indexes.retained_results();
        if results.can_retain(job, &self.limits) {
            self.set_retaining_dependent(id, Some(id));
            return true;
        }
        results.has_older_retained_element(job)
            && results.fits_after_evicting_elements(job, &self.limits)
            && self.evict_oldest_retained_element()
    }

    fn completed_array_of(&self, element: &Job) -> Option<&Job> {
        self.array_of(element).filter(|array| array.status == Status::Completed)
    }

    /// Returns whether spares are kept for an array that was purged, or is no longer completed.
    pub(in crate::queue::apply) fn has_orphaned_retained_elements(&self, array: JobId) -> bool {
        self.indexes.retained_results().first_retained_element_of(array).is_some()
            && self.jobs.get(&array).is_none_or(|job| job.status != Status::Completed)
    }

    /// Returns a spare that has outlived its array, or whose space is needed.
    pub(in crate::queue::apply) fn evictable_element(&self) -> Option<JobId> {
        let results = self.indexes.retained_results();
        let oldest =
            results.has_retained_elements().then(|| results.retained_array_elements().next())??;
        if let Some(array) = self.relations.array_with_orphaned_elements() {
            return results.first_retained_element_of(array);
        }
        let is_full = self.memory_bytes() > self.limits.resident_bytes_max;
        (is_full || results.exceeds_budget(&self.limits)).then_some(oldest)
    }

    /// Returns the oldest spares, which a shortage purges before any other job.
    pub(crate) fn oldest_retained_elements(&self, max: usize) -> Vec<JobId> {
        self.indexes.retained_results().retained_array_elements().take(max).collect()
    }

    /// Returns `false` if there is no spare.
    pub(in crate::queue::apply) fn evict_oldest_retained_element(&mut self) -> bool {
        let Some(id) = self.indexes.retained_results().retained_array_elements().next() else {
            return false;
        };
        self.evict_retained_element(id);
        true
    }

    /// Purges a spare, or passes it on to a reader that was submitted later.
    pub(in crate::queue::apply) fn evict_retained_element(&mut self, id: JobId) {
        if self.try_retain_for_dependent(id) {
            return;
        }
        // Purged ids count against the resident limit. This one expires as if the element had been
        // purged when its array completed, so that the eviction frees all of its space.
        let array = self.jobs.get(&id).and_then(|job| self.completed_array_of(job));
        let since = array.and_then(|it| it.ending.as_ref()).map_or(self.now, |it| it.finished_ms);
        self.purge_and_remember_id_since(id, since.min(self.now));
    }
}
