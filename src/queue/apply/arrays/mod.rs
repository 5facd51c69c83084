//! The rules that make an array's status follow its elements, from
//! [`crate::types::Level::PLACEMENT`] on.
//!
//! An array accepts its elements only in order, so its count of members tells a client where an
//! interrupted submit resumes, even if those members were purged.

mod limits;
mod shared_env;
mod spares;

use std::collections::BTreeSet;

use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::command::{ChangeError, Event, Outcome, RetryOutcome};
use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::{NewJob, Status};
use crate::phrases::{ELEMENTS_FAILED, ELEMENTS_MISSING, NEEDS_ELEMENTS};
use crate::queue::job::{End, Job};
use crate::queue::machine::Machine;
use crate::types::JobId;

impl Job {
    pub(crate) fn is_array(&self) -> bool {
        self.options().array_size().is_some()
    }

    /// Returns an error message if this job is an array, and `new` is not its next element.
    pub(super) fn error_unless_next_array_element(&self, new: &NewJob) -> Option<String> {
        let members = self.members().filter(|_| self.is_array())?;
        let is_nested = new.options.as_ref().is_some_and(|it| it.array_size().is_some());
        let is_next = !members.closed && new.id == element_id(self.id, members.submitted());
        (is_nested || !is_next).then(|| {
            format!("job {} cannot join array {}: an array has fixed elements", new.id, self.id)
        })
    }
}

impl Machine {
    /// Closes an array once all its elements have been submitted.
    pub(super) fn close_array_if_fully_submitted(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else { return };
        let size = job.options().array_size().map(u64::from);
        if size.is_some() && size == job.members().map(Members::submitted) {
            self.change_job(id, |job| job.with_members(|members| members.closed = true));
        }
    }

    /// Finishes an array whose elements have all finished.
    pub(super) fn finish_array(&mut self, id: JobId, events: &mut Vec<Event>) {
        let Some(job) = self.jobs.get(&id) else { return };
        let (Some(members), Some(size)) = (job.members(), job.options().array_size()) else {
            return;
        };
        let (submitted, Members { failed, cancelled, .. }) = (members.submitted(), *members);
        let counts = [(failed, "failed"), (cancelled, "cancelled")].into_iter();
        let counts = counts.filter(|(count, _)| *count > 0);
        let counts: Vec<String> = counts.map(|(count, word)| format!("{count} {word}")).collect();
        let mut reason = ELEMENTS_FAILED.format_with([&counts.join(" and "), &size]);
        if job.constraints().has_lost_member {
            reason.push_str("; some of them were purged, so the array cannot complete");
        }
        let end = if submitted < u64::from(size) {
            let reason = ELEMENTS_MISSING.format_with([&submitted, &size]);
            End::decided(Status::Failed, &reason)
        } else if failed > 0 {
            End::decided(Status::Failed, &reason)
        } else if cancelled > 0 {
            End::decided(Status::Cancelled, &reason)
        } else {
            End { error: None, ..End::decided(Status::Completed, "") }
        };
        self.finish_job(id, end, events);
        // Releasing a pending job would make it ready for a worker, so this comes second.
        self.change_job(id, |job| job.release_callback(true));
    }

    /// Retries jobs, unless `ids` has an array but none of its elements. That array would fail
    /// again at once, so nothing changes, and the client repeats the request with the elements.
    pub(in crate::queue) fn retry_unless_array_elements_omitted(
        &mut self,
        ids: &[JobId],
        mode: RetryMode,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let Some(array) = self.find_array_listed_without_elements(ids) else {
            let outcomes = self.retry_jobs(ids, mode, events);
            let is_left_out = |it: &RetryOutcome| {
                matches!(it, RetryOutcome::Refused(Status::Failed | Status::Cancelled))
            };
            return match mode.keeps == KeptProgress::Nothing && outcomes.iter().any(is_left_out) {
                true => Outcome::PartlyRestarted(outcomes),
                false => Outcome::Retried(outcomes),
            };
        };
        let reason = format!(
            "{NEEDS_ELEMENTS}, so no job was retried: add those of {array}, or use `raftq dead \
             retry`"
        );
        Outcome::JobsChanged(vec![Err(ChangeError::Rejected(reason)); ids.len()])
    }

    fn find_array_listed_without_elements(&self, ids: &[JobId]) -> Option<JobId> {
        let jobs = || ids.iter().filter_map(|id| self.jobs.get(id));
        let arrays = jobs().filter(|job| job.is_array() && job.status != Status::Completed);
        let mut arrays =
            arrays.map(|job| job.id).filter(|id| !self.is_hidden_from_caller(*id)).peekable();
        arrays.peek()?;
        let batches: BTreeSet<JobId> = jobs().filter_map(|job| job.options().batch).collect();
        arrays.find(|id| !batches.contains(id))
    }

    /// Returns the array of an element.
    pub(in crate::queue) fn array_of(&self, element: &Job) -> Option<&Job> {
        let (id, sequence) = element.batch()?;
        self.jobs.get(&id).map(|it| &**it).filter(|it| it.sequence < sequence && it.is_array())
    }

    /// Returns the array of an element, if that array has failed or was cancelled.
    pub(super) fn failed_or_cancelled_array_of(&self, element: &Job) -> Option<JobId> {
        let array = self.array_of(element)?;
        matches!(array.status, Status::Failed | Status::Cancelled).then_some(array.id)
    }

    /// Returns whether a job is an array with a cancelled element that may still be running.
    pub(super) fn is_stopping_array(&self, id: JobId) -> bool {
        (self.stopping.first_in_batch(id).is_some() || self.cascades.first_in_batch(id).is_some())
            && self.jobs.get(&id).is_some_and(|it| it.is_array())
    }

    /// Notifies the dependents and the batch of a finished array once its last element has stopped.
    pub(super) fn notify_dependents_if_array_stopped(&mut self, id: JobId) {
        let array = self.jobs.get(&id).filter(|it| it.is_array() && it.status.is_final());
        let Some(array) = array.filter(|_| !self.is_stopping_array(id)) else { return };
        let (status, batch) = (array.status, array.options().batch);
        self.schedule_dependents_notification(id, status, array.options().parent());
        if let Some(callback) = batch {
            self.schedule_callback_if_batch_done(callback);
        }
    }
}
