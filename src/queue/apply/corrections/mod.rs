//! Changes the options of existing jobs, from [`crate::types::Level::PLACEMENT`] on.
//!
//! A corrected job keeps the options of its submit, which still identify it.

use std::sync::Arc;

use crate::jobs::bulk::UpdateTarget;
use crate::jobs::command::ChangeError;
use crate::jobs::job::Status;
use crate::jobs::job::correction::Correction;
use crate::jobs::options::Options;
use crate::phrases::WRONG_STATUS;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::JobId;

impl Machine {
    /// Corrects a job, if its status fits `target`.
    pub(in crate::queue) fn update_job(
        &mut self,
        id: JobId,
        correction: &Correction,
        target: UpdateTarget,
    ) -> Result<(), ChangeError> {
        let job = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id));
        let job = job.ok_or(ChangeError::NotFound)?;
        let rule = match (job.status, target) {
            (Status::Pending, UpdateTarget::Pending)
            | (Status::Failed | Status::Cancelled, UpdateTarget::ForRetry) => None,
            (_, UpdateTarget::ForRetry) => Some("only failed or cancelled jobs can be retried"),
            (Status::Failed | Status::Cancelled, UpdateTarget::Pending) => {
                Some("only a pending job can be updated; pass the options to `raftq dead retry`")
            }
            (Status::Running | Status::Completed, UpdateTarget::Pending) => {
                Some("only a pending job can be updated")
            }
        };
        if let Some(rule) = rule {
            let reason = format!("{WRONG_STATUS}{}: {rule}", job.status.as_str());
            return Err(ChangeError::Rejected(reason));
        }
        if !self.is_array_limit_change_valid(job, correction) {
            return Err(ChangeError::Rejected(
                "the job is not an array: omit array-limit, or specify the id of an array".into(),
            ));
        }
        let options = correction.applied_to(job.options());
        if options == *job.options() {
            return Ok(());
        }
        if let Some(fault) = options.fault() {
            return Err(ChangeError::Rejected(fault));
        }
        // The update may be what lets the jobs of a full cluster run, so it may use the headroom.
        if self.exceeds_memory_headroom(options.memory() as u64) {
            return Err(ChangeError::Rejected(
                "the cluster has no room for the new options: retry when jobs have finished, or \
                 raise the limit with `raftq cluster limits --resident-max SIZE`"
                    .into(),
            ));
        }
        self.change_job(id, |job| {
            job.with_extra(|extra| {
                let submitted = extra.submitted.take().or(extra.options.take());
                let submitted: Arc<Options> = submitted.unwrap_or_default();
                extra.submitted = (*submitted != options).then_some(submitted);
                extra.options = Options::shared(options);
            });
        });
        Ok(())
    }

    /// An element ignores the limit, because one correction may list it together with its array.
    /// It rejects a correction that would then have no effect at all.
    fn is_array_limit_change_valid(&self, job: &Job, correction: &Correction) -> bool {
        let Some(limit) = correction.array_limit.filter(|_| !job.is_array()) else { return true };
        let others = Correction { array_limit: None, ..correction.clone() };
        self.array_of(job).is_some_and(|array| {
            !others.is_empty() || array.options().array_limit().unwrap_or(0) == limit
        })
    }
}
