//! Client methods that read, retry and cancel a workflow.

use std::collections::BTreeMap;
#[cfg(feature = "server")]
use std::collections::BTreeSet;

use crate::client::bulk_changes::{ChangeCounts, has_rejection_code};
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::collections::CollectExt;
use crate::jobs::bulk::Action;
use crate::jobs::dependencies::workflow::{WORKFLOW_JOBS_MAX, Workflow};
use crate::phrases::PURGED_INPUT;
use crate::types::JobId;
use crate::wire::message::{Code, Refusal, Reply, Request};

/// Running jobs can add jobs, so a workflow is read again until nothing is left to cancel. This is
/// the maximum number of passes.
const PASSES_MAX: usize = 16;

/// Maximum number of workflows that are searched for stale results after a retry.
#[cfg(feature = "server")]
const SEARCHED_MAX: usize = 32;

impl Client {
    /// Returns the jobs that prerequisites, batches and calls connect to this one, in either
    /// direction.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NOT_FOUND` if the job does not exist, or with `PERMISSION_DENIED`
    /// if the token does not allow all of the workflow's queues.
    pub async fn workflow(&self, id: JobId) -> Result<Workflow, Error> {
        let Reply::Workflow(workflow) = self.request(Request::GetWorkflow { id }).await? else {
            return Err(unexpected_reply());
        };
        Ok(*workflow)
    }

    /// Retries all failed and cancelled jobs of a job's [workflow](Client::workflow) as one
    /// operation, and returns their number. Completed jobs do not run again, nor does a child
    /// whose parent has gone on without it.
    ///
    /// Other people's commands are skipped. If there is nothing else to change, the call fails with
    /// `PERMISSION_DENIED`.
    ///
    /// # Errors
    /// As for [`Client::workflow`], and [`Error::Refused`] if a job cannot be retried, for example
    /// because of its unique key or a purged prerequisite. The other jobs are still retried.
    pub async fn retry_workflow(&self, id: JobId) -> Result<u64, Error> {
        Ok(self.retry_workflow_with_observer(id, &[], |_| {}).await?.0.changed)
    }

    /// Like [`Client::retry_workflow`], with names to [redo](Client::redo). Passes each retried job
    /// to `retried`, and also returns the children that were left out.
    pub(crate) async fn retry_workflow_with_observer(
        &self,
        id: JobId,
        redo: &[String],
        mut retried: impl FnMut(JobId),
    ) -> Result<(ChangeCounts, Vec<JobId>), Error> {
        let Workflow { retryable: ids, ended_children: mut revived, .. } =
            self.fetch_untruncated_workflow(id).await?;
        if !redo.is_empty() {
            self.forget_failures(&[&ids[..], &revived].concat(), redo).await?;
        }
        let results = self.retry_expanding_arrays(Action::Retry, &ids).await?;
        ids.iter().zip(&results).filter(|(_, it)| it.is_ok()).for_each(|(id, _)| retried(*id));
        let count = results.iter().flatten().count();
        let skipped = self.denied_jobs_of_other_owners(&ids, &results).await?;
        let Workflow { retryable, first_failure, ended_children, .. } = self.workflow(id).await?;
        // The cluster retries the children of the calls that the retry has reopened.
        let ended = ended_children.into_iter().collect_set();
        let ended: Vec<JobId> = revived.extract_if(.., |id| ended.contains(id)).collect();
        revived.iter().for_each(|id| retried(*id));
        // Another client may have retried or purged a job, which is not an error.
        let left = retryable.into_iter().filter(|id| !skipped.contains_key(id)).collect_set();
        let mut rejected = ids.iter().zip(results).filter_map(|(id, it)| Some((id, it.err()?)));
        if let Some((id, refusal)) = rejected.find(|(id, _)| left.contains(id)) {
            let (all, why) = (ids.len(), &refusal.message);
            let message = format!("retried {count} of {all} jobs, but not job {id}: {why}");
            return Err(rejection_error(Refusal { message, ..refusal }));
        }
        if let Some(first) = first_failure
            .filter(|it| PURGED_INPUT.occurs_in(&it.error) && !skipped.contains_key(&it.id))
        {
            let message = format!("job {} failed again: {}", first.id, first.error);
            return Err(rejection_error(Refusal::failed_precondition(message)));
        }
        Ok((ChangeCounts::unless_all_skipped((count + revived.len()) as u64, &skipped)?, ended))
    }

    /// Cancels all pending and running jobs of a job's [workflow](Client::workflow) as one
    /// operation, and returns their number.
    ///
    /// Other people's commands are skipped. If there is nothing else to change, the call fails with
    /// `PERMISSION_DENIED`.
    ///
    /// # Errors
    /// As for [`Client::workflow`]. After another error, some jobs may be cancelled, and the call
    /// can be repeated.
    pub async fn cancel_workflow(&self, id: JobId) -> Result<u64, Error> {
        Ok(self.cancel_workflow_with_observer(id, |_| {}).await?.changed)
    }

    /// Like [`Client::cancel_workflow`], and passes each cancelled job to `cancelled`.
    pub(crate) async fn cancel_workflow_with_observer(
        &self,
        id: JobId,
        mut cancelled: impl FnMut(JobId),
    ) -> Result<ChangeCounts, Error> {
        let (mut total, mut skipped) = (0, BTreeMap::new());
        for pass in 0..PASSES_MAX {
            let mut ids = match self.fetch_untruncated_workflow(id).await {
                // Retention may purge the job as soon as it is cancelled.
                Err(error) if pass > 0 && has_rejection_code(&error, Code::NotFound) => Vec::new(),
                workflow => workflow?.unfinished,
            };
            ids.retain(|id| !skipped.contains_key(id));
            if ids.is_empty() {
                return ChangeCounts::unless_all_skipped(total, &skipped);
            }
            total += self.cancel_and_count(&ids, &mut skipped, &mut cancelled).await?;
        }
        Err(rejection_error(Refusal::failed_precondition(format!(
            "cancelled {total} jobs, but the workflow keeps getting new ones: stop what submits \
             them"
        ))))
    }

    /// Returns the completed jobs with stale inputs in the workflows of these retried jobs.
    /// The retry has succeeded, so a workflow that cannot be read is skipped.
    #[cfg(feature = "server")]
    pub(crate) async fn jobs_with_stale_inputs(&self, retried: &[JobId]) -> Vec<JobId> {
        let (mut stale, mut seen, mut searched) = (BTreeSet::new(), BTreeSet::new(), 0);
        for &id in retried {
            if searched == SEARCHED_MAX {
                break;
            }
            if !seen.insert(id) {
                continue;
            }
            searched += 1;
            match self.workflow(id).await {
                Ok(workflow) => {
                    seen.extend(workflow.unfinished.into_iter().chain(workflow.retryable));
                    stale.extend(workflow.stale_inputs);
                }
                Err(Error::Refused { .. }) => {}
                Err(_) => break,
            }
        }
        stale.into_iter().collect()
    }

    async fn fetch_untruncated_workflow(&self, id: JobId) -> Result<Workflow, Error> {
        let workflow = self.workflow(id).await?;
        if workflow.too_large {
            return Err(rejection_error(Refusal::failed_precondition(format!(
                "nothing was changed, because more than {WORKFLOW_JOBS_MAX} jobs are connected to \
                 job {id}: retry or cancel them by queue or by batch"
            ))));
        }
        Ok(workflow)
    }
}

fn rejection_error(refusal: Refusal) -> Error {
    Error::Refused { refusal: Box::new(refusal), story: Box::default() }
}
