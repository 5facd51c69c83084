//! The elements that have, or wait for, one of the *places* that their array's limit allows.
//!
//! Running, stopping and ready elements have a place. An element that waits for a time, a signal or
//! another job has none. Free places belong to the earliest elements that could start, so an
//! element never waits for a later one that its ordered group keeps from starting.
//!
//! The index is derived from the jobs. It covers arrays without a limit too, so that a new limit
//! applies at once.

use crate::jobs::dependencies::array::is_element_id;
use crate::jobs::job::Status;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::JobId;

/// The places of one array.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Places {
    pub(in crate::queue) limit: Option<u32>,
    /// The number of running and stopping attempts.
    pub(in crate::queue) active: u64,
    /// The ready elements, by sequence number.
    pub(in crate::queue) ready: Ordered<u64, JobId>,
    /// The elements that wait only for a place.
    waiting: Ordered<u64, JobId>,
}

impl Places {
    /// Returns how many more elements may start.
    pub(in crate::queue) fn remaining_concurrency(&self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| u64::from(limit).saturating_sub(self.active))
    }

    pub(in crate::queue) fn can_admit_element(&self) -> bool {
        (self.ready.len() as u64) < self.remaining_concurrency()
    }

    /// Returns a ready element that must give up its place, or a waiting one that must get one.
    fn element_to_hold_or_release(&self) -> Option<JobId> {
        let last_ready = || self.ready.below(None::<&u64>).next();
        if self.ready.len() as u64 > self.remaining_concurrency() {
            return last_ready().map(|(_, id)| *id);
        }
        let (first, id) = (!self.waiting.is_empty()).then(|| self.waiting.get_min())??;
        (self.can_admit_element() || last_ready().is_some_and(|(last, _)| first < last))
            .then_some(*id)
    }

    fn is_unused(&self) -> bool {
        self.limit.is_none() && self.active == 0 && self.ready.is_empty() && self.waiting.is_empty()
    }
}

/// The places of all arrays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct ArrayPlaces {
    /// No entry is unused.
    arrays: Ordered<JobId, Places>,
    /// The arrays that have a misplaced element.
    unbalanced: Ordered<JobId, ()>,
}

impl ArrayPlaces {
    /// Returns the places of an element's array.
    pub(in crate::queue) fn get_for_element(&self, job: &Job) -> Option<&Places> {
        self.arrays.get(&array_id(job)?)
    }

    pub(in crate::queue) fn has_nothing_to_hold_or_release(&self) -> bool {
        self.unbalanced.is_empty()
    }

    /// See [`Places::element_to_hold_or_release`].
    pub(in crate::queue) fn element_to_hold_or_release(&self) -> Option<JobId> {
        let (array, ()) =
            (!self.has_nothing_to_hold_or_release()).then(|| self.unbalanced.get_min())??;
        self.arrays.get(array)?.element_to_hold_or_release()
    }

    /// Adds or removes an array or an element. Ignores other jobs.
    pub(in crate::queue::index) fn add_or_remove_job(&mut self, job: &Job, is_added: bool) {
        if let Some(limit) = job.options().array_limit() {
            self.update_array_and_track_imbalance(job.id, |places| {
                places.limit = is_added.then_some(limit)
            });
        }
        let Some(array) = array_id(job) else { return };
        if job.status == Status::Running {
            self.update_array_and_track_imbalance(array, |it| {
                it.active = if is_added { it.active + 1 } else { it.active - 1 }
            });
        } else if job.status == Status::Pending && !job.has_unmet_start_condition() {
            self.update_array_and_track_imbalance(array, |places| {
                let jobs = if job.is_held_by_array_limit() {
                    &mut places.waiting
                } else {
                    &mut places.ready
                };
                match is_added {
                    true => jobs.insert(job.sequence, job.id),
                    false => jobs.remove(&job.sequence),
                };
            });
        }
    }

    /// Counts the stopping attempt of a batch's member, if that member is an element.
    pub(in crate::queue::index) fn update_stopping_count(
        &mut self,
        batch: JobId,
        job: JobId,
        change: fn(u64) -> u64,
    ) {
        if is_element_id(batch, job) {
            self.update_array_and_track_imbalance(batch, |places| {
                places.active = change(places.active)
            });
        }
    }

    fn update_array_and_track_imbalance(&mut self, array: JobId, change: impl FnOnce(&mut Places)) {
        let places = match self.arrays.get_mut(&array) {
            Some(places) => places,
            None => {
                self.arrays.insert(array, Places::default());
                self.arrays.get_mut(&array).expect("the array was just inserted")
            }
        };
        change(places);
        if places.element_to_hold_or_release().is_some() {
            self.unbalanced.insert(array, ());
        } else if !self.unbalanced.is_empty() {
            self.unbalanced.remove(&array);
        }
        if places.is_unused() {
            self.arrays.remove(&array);
        }
    }
}

/// Returns the array of an element. An image may restore the element before its array, so only the
/// ids decide.
fn array_id(job: &Job) -> Option<JobId> {
    let array = job.options().batch.filter(|array| is_element_id(*array, job.id))?;
    (job.attempt == 1 || !is_planted(Bug::ArrayLimitIgnoresRetry)).then_some(array)
}
