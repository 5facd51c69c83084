//! Adds the reason to the error of a script that was killed at a wait, a step or an input.
//!
//! The script's worker sees only SIGKILL. Its report follows the note within moments, and only the
//! wording depends on the note, so the leader does not replicate it.

use std::collections::BTreeMap;

use crate::jobs::job::{ERROR_BYTES_MAX, StatusUpdate};
use crate::phrases::KILLED_BY;
use crate::replica::core::Replica;
use crate::types::{Fence, JobId, Ticks};
use crate::wire::message::{Refusal, Reply};
use crate::wire::refusal::truncate;

/// Beyond this many notes, that of the oldest attempt is dropped.
const NOTES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(in crate::replica) struct WaitErrors(BTreeMap<(Fence, JobId), String>);

impl WaitErrors {
    pub(in crate::replica) fn append_to_error(&mut self, update: &mut StatusUpdate) {
        if let Some(reason) = self.0.remove(&(update.fence, update.job))
            && let Some(error) = update.verdict.error.as_mut().filter(|it| KILLED_BY.occurs_in(it))
        {
            *error = truncate(&format!("{error}; {reason}"), ERROR_BYTES_MAX).into();
        }
    }
}

impl<W> Replica<W> {
    pub(in crate::replica) fn note_wait_error(
        &mut self,
        (job, fence): (JobId, Fence),
        error: String,
        waiter: W,
        arrived: Ticks,
    ) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        let is_current = self.machine.job(job).is_some_and(|it| it.fence() == Some(fence));
        let Some(leader) = self.leader.as_mut().filter(|_| is_current) else {
            return self
                .reject(waiter, Refusal::stale_fence(format!("job {job} has no such attempt")));
        };
        let WaitErrors(notes) = &mut leader.wait_errors;
        if notes.len() >= NOTES_MAX {
            notes.pop_first();
        }
        notes.insert((fence, job), error);
        self.respond(waiter, Reply::ProgressNoted);
    }
}
