//! Holds the elements that exceed their array's limit, and releases them as places become free.

use crate::queue::job::Job;
use crate::queue::machine::Machine;

/// Maximum number of elements that one entry holds or releases. Later entries handle the rest.
const MOVED_PER_ENTRY_MAX: usize = 256;

impl Machine {
    /// Returns whether a ready job's array lets the job start now. After a large change, too many
    /// elements are ready for a few entries.
    pub(in crate::queue) fn array_allows_start(&self, job: &Job) -> bool {
        self.indexes
            .arrays()
            .get_for_element(job)
            .is_none_or(|places| places.remaining_concurrency() > 0)
    }

    /// Holds a new element of a limited array, unless the element can take a place at once.
    pub(in crate::queue) fn hold_if_over_array_limit(&self, job: &mut Job) {
        let places = self.indexes.arrays().get_for_element(job).filter(|it| it.limit.is_some());
        if places.is_some_and(|places| !places.can_admit_element() || job.is_held()) {
            job.modify_constraints(|it| it.line.awaits_array_place = true);
        }
    }

    /// Gives the free places of each array to its earliest elements, and holds the others.
    pub(in crate::queue) fn enforce_array_limits(&mut self) {
        for _ in 0..MOVED_PER_ENTRY_MAX {
            let Some(id) = self.indexes.arrays().element_to_hold_or_release() else { return };
            self.change_job(id, |job| {
                job.modify_constraints(|it| {
                    it.line.awaits_array_place = !it.line.awaits_array_place
                });
            });
        }
    }
}
