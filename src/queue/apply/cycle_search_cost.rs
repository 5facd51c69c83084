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
const ENTRY_LOOKS_AGAIN_MAX: usize = 256 * CYCLE_JOBS_MAX;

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
        let (mut left, mut left_again, mut before) = (ENTRY_LOOKS_MAX, ENTRY_LOOKS_AGAIN_MAX, None);
        batches.iter().any(|batch| {
            let is_same = before.replace(batch) == Some(batch);
            if let Some(looks) = known.get(batch) {
                left_again = left_again.saturating_sub(if is_same { 0 } else { *looks });
                return left_again == 0;
            }
            let is_first = known.is_empty();
            let looks = self.looks_from(*batch, CYCLE_JOBS_MAX);
            known.insert(batch, looks);
            left = left.saturating_sub(looks);
            left == 0 && !is_first
        })
    }

    /// Returns how many jobs a cycle search may visit when a member joins this batch.
    #[must_use]
    pub fn looks_to_join(&self, batch: JobId) -> usize {
        self.looks_from(batch, CYCLE_JOBS_MAX)
    }

    /// Estimates how many jobs a search from `start` visits, up to `max`. The estimate is an upper
    /// bound, because a job may be counted once per path.
    pub(super) fn looks_from(&self, start: JobId, max: usize) -> usize {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::{Command, Stamped};
    use crate::jobs::dependencies::JobIds;
    use crate::jobs::job::{Body, NewJob};
    use crate::jobs::options::Options;
    use crate::types::{Millis, QueueName};

    fn id(number: usize) -> JobId {
        JobId::new(Millis(number as u64), 7)
    }

    fn job(number: usize, options: Options) -> NewJob {
        let body = Body::Command(["true".to_owned()].into());
        let options = Options::shared(options);
        NewJob { id: id(number), queue: QueueName::default(), body, options }
    }

    #[test]
    fn batches_for_whose_ends_thousands_wait_are_joined_a_few_at_a_time() {
        let most = ENTRY_LOOKS_MAX / CYCLE_JOBS_MAX;
        let batches = |count| (0..count).map(id).collect::<Vec<JobId>>();
        let opened =
            (0..most + 8).map(|number| job(number, Options { hold: true, ..Options::default() }));
        let after = JobIds::new((0..most + 8).map(id));
        let waits = |number| job(number, Options { after: after.clone(), ..Options::default() });
        let mut machine = Machine::new();
        let mut submit = |jobs: Vec<NewJob>| {
            let stamped = Stamped { now: Millis(1), command: Command::SubmitJob(jobs) };
            machine.apply(machine.applied_index().next(), &stamped);
            machine.is_too_much_to_join(&batches(most + 8))
        };
        assert!(!submit(opened.collect()), "nobody waits");
        assert!(!submit((1_000..1_100).map(waits).collect()), "many batches, and few that wait");
        assert!(submit((2_000..2_000 + CYCLE_JOBS_MAX).map(waits).collect()));
        assert!(!machine.is_too_much_to_join(&batches(most - 1)));
        // Consecutive members share one search; alternating batches restart it.
        let by_turns: Vec<JobId> = (0..1_000).map(|at| id(at % 2)).collect();
        assert!(!machine.is_too_much_to_join(&[id(0); 1_000]));
        assert!(machine.is_too_much_to_join(&by_turns));
    }
}
