//! Limits the cost of searching for cycles when an entry adds jobs to batches.

use std::collections::BTreeMap;

use crate::queue::index::dependencies::CYCLE_JOBS_MAX;
use crate::queue::machine::Machine;
use crate::types::JobId;

/// The searches for one entry visit at most this many jobs. Without this limit, a thousand batches
/// with thousands of dependents each would block a node for seconds.
pub const ENTRY_LOOKS_MAX: usize = 2 * CYCLE_JOBS_MAX;

/// Maximum number of repeat visits. An entry that alternates between batches repeats a search. The
/// repeated search reads cached data, so it costs a hundredth as much.
const ENTRY_REVISITS_MAX: usize = 256 * CYCLE_JOBS_MAX;

impl Machine {
    /// Returns whether the cycle searches for one entry would exceed the limits. `batches` contains
    /// each job's batch callback, in order. The leader checks the cost before proposing, because an
    /// entry in the log is always applied.
    #[must_use]
    pub fn is_too_much_to_join(&self, batches: &[JobId]) -> bool {
        // A single batch is always allowed, so there is no need to count.
        if batches.windows(2).all(|pair| matches!(pair, [one, next] if one == next)) {
            return false;
        }
        let mut known = BTreeMap::new();
        let (mut left, mut left_again, mut before) = (ENTRY_LOOKS_MAX, ENTRY_REVISITS_MAX, None);
        batches.iter().any(|batch| {
            let is_same = before.replace(batch) == Some(batch);
            if let Some(looks) = known.get(batch) {
                left_again = left_again.saturating_sub(if is_same { 0 } else { *looks });
                return left_again == 0;
            }
            let is_first = known.is_empty();
            let looks = self.estimate_cycle_search_visits(*batch, CYCLE_JOBS_MAX);
            known.insert(batch, looks);
            left = left.saturating_sub(looks);
            left == 0 && !is_first
        })
    }

    /// Returns how many jobs a cycle search may visit when a member joins this batch.
    #[must_use]
    pub fn looks_to_join(&self, batch: JobId) -> usize {
        self.estimate_cycle_search_visits(batch, CYCLE_JOBS_MAX)
    }

    /// Estimates how many jobs a search from `start` visits, up to `max`. The estimate is an upper
    /// bound, because a job may be counted once per path.
    pub(super) fn estimate_cycle_search_visits(&self, start: JobId, max: usize) -> usize {
        let (mut to_see, mut looks) = (vec![start], 0);
        while let Some(at) = to_see.pop() {
            let callback = self.job(at).and_then(|job| job.batch()).map(|(callback, _)| callback);
            let waiting = self.dependencies().waiters(at).map(|(_, waiter)| waiter.id);
            for id in callback.into_iter().chain(waiting) {
                looks += 1;
                if looks >= max {
                    return max;
                }
                to_see.push(id);
            }
        }
        looks
    }
}
