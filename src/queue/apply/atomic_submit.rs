//! All-or-nothing submits.

use std::collections::BTreeMap;

use crate::jobs::command::{AtomicOutcome, Event, NotTaken, SubmitOutcome};
use crate::jobs::job::NewJob;
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::JobId;

impl Machine {
    /// Adds all of these jobs. If any job is rejected, nothing changes and the outcome gives that
    /// job's position.
    ///
    /// A job that already exists with identical content counts as a success. Repeating a request
    /// therefore adds only the missing jobs. If another job holds a new job's unique key, the
    /// request is rejected, because the new job would not be created.
    pub(in crate::queue) fn submit_atomic(
        &mut self,
        together: &EntryJobs<'_>,
        events: &mut Vec<Event>,
    ) -> AtomicOutcome {
        let jobs = together.jobs();
        let places = positions_by_id(jobs)?;
        // Submit normally, and roll back on failure. A separate check of capacity and keys could
        // diverge from the normal submit. The clone copies only a few pointers.
        let (before, events_before) = (self.clone(), events.len());
        let mut created = Vec::with_capacity(jobs.len());
        for (position, job) in jobs.iter().enumerate() {
            // A job must not replace another job of the same request, because every job must be
            // created.
            let replaces = job.options.as_ref().filter(|options| options.replace);
            let holder =
                replaces.and_then(|options| self.unique_key_holder_for(&job.queue, options));
            let user =
                replaces.and_then(|options| self.retrying_job_to_replace(&job.queue, options));
            let is_sibling = |other: &JobId| *other != job.id && places.contains_key(other);
            let alone = match holder
                .filter(is_sibling)
                .or_else(|| user.filter(is_sibling).filter(|_| !self.is_known(job.id)))
            {
                Some(holder) => SubmitOutcome::Taken(holder),
                None => self.submit(job, together, events),
            };
            let outcome = match alone {
                taken @ (SubmitOutcome::Created | SubmitOutcome::Known) => {
                    created.push(taken == SubmitOutcome::Created);
                    continue;
                }
                SubmitOutcome::Taken(holder) => match places.get(&holder) {
                    Some(first) => duplicate_rejection("unique key", *first),
                    None => SubmitOutcome::Taken(holder),
                },
                refused @ (SubmitOutcome::AlreadyExists
                | SubmitOutcome::Exhausted
                | SubmitOutcome::Draining
                | SubmitOutcome::Untied(_)
                | SubmitOutcome::Invalid(_)) => refused,
            };
            if !is_planted(Bug::AtomicInPart) {
                *self = before;
                events.truncate(events_before);
            }
            return Err(NotTaken { position, outcome });
        }
        Ok(created)
    }
}

/// Rejects a duplicate id, because every job in the request must be created.
fn positions_by_id(jobs: &[NewJob]) -> Result<BTreeMap<JobId, usize>, NotTaken> {
    let mut places = BTreeMap::new();
    for (position, job) in jobs.iter().enumerate() {
        if let Some(first) = places.insert(job.id, position) {
            return Err(NotTaken { position, outcome: duplicate_rejection("id", first) });
        }
    }
    Ok(places)
}

fn duplicate_rejection(what: &str, first: usize) -> SubmitOutcome {
    SubmitOutcome::Invalid(format!("job {} in this request has the same {what}", first + 1))
}
