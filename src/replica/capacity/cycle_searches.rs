//! Limits the cycle searches of one turn.
//!
//! When a job with dependencies joins a batch, the node must search for a dependency cycle. If
//! thousands of jobs wait for that batch, a turn has time for only a few searches.

use std::collections::BTreeSet;

use crate::jobs::job::NewJob;
use crate::phrases::TOO_MANY_BATCHES;
use crate::queue::apply::cycle_search_cost::ENTRY_LOOKS_MAX;
use crate::replica::core::Replica;
use crate::types::JobId;
use crate::wire::message::Refusal;

/// The budget is per turn, so an early retry may succeed.
const RETRY_AFTER_MS: u64 = 20;

/// The batches that jobs have joined in this turn.
#[derive(Debug, Default)]
pub(in crate::replica) struct CycleSearchBudget {
    batches: BTreeSet<JobId>,
    /// The searches for these batches visit at most this many jobs. Computed only when there are at
    /// least two batches.
    visits: usize,
}

/// Returns the job's batch if submitting the job needs a cycle search.
pub(in crate::replica) fn batch_needing_cycle_search(job: &NewJob) -> Option<JobId> {
    let options = job.options.as_deref()?;
    options.batch.filter(|_| !options.after.is_empty())
}

pub(in crate::replica) fn too_many_batches_rejection(mut batches: Vec<JobId>) -> Refusal {
    batches.sort_unstable();
    batches.dedup();
    Refusal::invalid(format!(
        "these jobs belong to {} batches, and too many other jobs are waiting for those batches: \
         submit jobs for {TOO_MANY_BATCHES} at a time",
        batches.len()
    ))
}

impl<W> Replica<W> {
    /// Rejects a submit if this turn's search budget is used up. Each batch is charged to the
    /// budget once, and the first batch is always accepted.
    pub(in crate::replica) fn charge_cycle_search_budget(
        &mut self,
        job: &NewJob,
    ) -> Option<Refusal> {
        let batch = batch_needing_cycle_search(job)
            .filter(|batch| !self.step.cycle_searches.batches.contains(batch))?;
        if self.step.cycle_searches.visits == 0
            && let Some(first) = self.step.cycle_searches.batches.first()
        {
            self.step.cycle_searches.visits = self.machine.looks_to_join(*first);
        }
        if self.step.cycle_searches.visits <= ENTRY_LOOKS_MAX
            && !self.step.cycle_searches.batches.is_empty()
        {
            self.step.cycle_searches.visits += self.machine.looks_to_join(batch);
        }
        if self.step.cycle_searches.visits <= ENTRY_LOOKS_MAX {
            self.step.cycle_searches.batches.insert(batch);
            return None;
        }
        let text = "too many jobs are waiting for the batches being extended; retry in a moment";
        Some(Refusal::exhausted(text, RETRY_AFTER_MS))
    }
}
