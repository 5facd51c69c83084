//! Cancels, retries, starts or purges any number of jobs as one operation.

mod arrays;
#[cfg(feature = "server")]
mod blocked_retries;
mod children;
#[cfg(feature = "server")]
mod corrections;
mod owners;
mod redo;
mod workflows;

use std::time::Duration;

use crate::client::call::request_info::describe_request;
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::{Error, Story};
use crate::client::job::new_id;
use crate::jobs::bulk::{Action, OperationId};
use crate::jobs::job::{JobView, Status};
use crate::phrases::WRONG_STATUS;
use crate::types::JobId;
use crate::wire::message::{Code, Refusal, Reply, Request, WAIT_JOBS_MAX};

#[cfg(feature = "server")]
pub(crate) use crate::client::bulk_changes::arrays::ArrayElements;
#[cfg(feature = "server")]
pub(crate) use crate::client::bulk_changes::blocked_retries::DependencyInfo;
pub(crate) use crate::client::bulk_changes::owners::ChangeCounts;

/// Jobs that are fetched at once. Each may have a large output.
const FETCHED_MAX: usize = 128;

/// A result for each job, in the caller's order.
type Results = Vec<Result<(), Refusal>>;

impl Client {
    /// Applies an action to jobs. The result does not depend on the number or the order of the ids.
    pub(crate) async fn apply_action_to_jobs(
        &self,
        action: Action,
        ids: &[JobId],
    ) -> Result<Results, Error> {
        if let Some(results) = self.try_action_in_one_request(action, ids).await? {
            return Ok(results);
        }
        let Ok(count) = u32::try_from(ids.len()) else {
            return Err(Error::Invalid(format!("too many ids: the limit is {}", u32::MAX)));
        };
        let operation = OperationId(new_id());
        for (offset, part) in (0..count).step_by(WAIT_JOBS_MAX).zip(ids.chunks(WAIT_JOBS_MAX)) {
            match self
                .request(Request::StageJobs { operation, action, offset, ids: part.to_vec() })
                .await
            {
                Ok(_) => {}
                // Staging changes no job, whether or not the request took effect.
                Err(error @ Error::Unknown(_)) => {
                    return Err(Error::Timeout(operation_failure_context(&error, action, ids)));
                }
                Err(error) => return Err(error),
            }
        }
        let (mut results, mut from, mut has_started) = (vec![Ok(()); ids.len()], 0, false);
        // Each request is a log entry that advances the operation, so the loop needs no pause.
        loop {
            let state = match self.request(Request::RunStaged { operation, count, from }).await {
                Ok(Reply::BulkState(state)) => state,
                Ok(_) => return Err(unexpected_reply()),
                Err(error) if !has_started && error.is_definite() => return Err(error),
                Err(error) => {
                    return Err(Error::Unknown(operation_failure_context(&error, action, ids)));
                }
            };
            has_started = true;
            for refusal in state.refused {
                let item =
                    refusal.item.filter(|item| *item >= from).ok_or_else(unexpected_reply)?;
                let result = results.get_mut(item as usize).ok_or_else(unexpected_reply)?;
                *result = Err(Refusal { item: None, ..refusal });
                from = item + 1;
            }
            if state.done {
                return Ok(results);
            }
        }
    }

    /// Applies an action in one request. Returns `None` if it needs a bulk operation instead.
    async fn try_action_in_one_request(
        &self,
        action: Action,
        ids: &[JobId],
    ) -> Result<Option<Results>, Error> {
        if ids.is_empty() {
            return Ok(Some(Vec::new()));
        }
        if ids.len() > WAIT_JOBS_MAX {
            return Ok(None);
        }
        match self.send_action_request(action, ids).await {
            // The searches for cycles are too much work for one entry.
            Err(error)
                if action.is_retry_keeping_prerequisites()
                    && has_rejection_code(&error, Code::InvalidArgument) =>
            {
                Ok(None)
            }
            // A bulk operation rejects only the jobs that the token may not change.
            Err(error) if ids.len() > 1 && has_rejection_code(&error, Code::PermissionDenied) => {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    async fn send_action_request(&self, action: Action, ids: &[JobId]) -> Result<Results, Error> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other response is expected")]
        match self.request(action.to_request(ids.to_vec())).await? {
            Reply::Cancelled(results) => {
                Ok(results.into_iter().map(|it| it.and_then(require_cancelled_status)).collect())
            }
            Reply::Retried(results) | Reply::Purged(results) => Ok(results),
            _ => Err(unexpected_reply()),
        }
    }

    /// Fetches jobs, and returns what `keep` takes from each job that exists.
    async fn fetch_and_map_jobs<T>(
        &self,
        ids: &[JobId],
        keep: impl Fn(JobView) -> T,
    ) -> Result<Vec<Option<T>>, Error> {
        let mut found = Vec::with_capacity(ids.len());
        for part in ids.chunks(FETCHED_MAX) {
            let jobs = self.wait(part, Some(Duration::ZERO)).await?;
            found.extend(jobs.into_iter().map(|job| job.ok().map(&keep)));
        }
        Ok(found)
    }
}

fn require_cancelled_status(status: Status) -> Result<(), Refusal> {
    match status == Status::Cancelled {
        true => Ok(()),
        false => Err(Refusal::failed_precondition(format!("{WRONG_STATUS}{}", status.as_str()))),
    }
}

fn has_rejection_code(error: &Error, code: Code) -> bool {
    error.refusal().is_some_and(|refusal| refusal.code == code)
}

/// Describes the failure of one request as a failure of the whole operation.
fn operation_failure_context(error: &Error, action: Action, ids: &[JobId]) -> Box<Story> {
    let story = error.story().cloned().unwrap_or_default();
    let last = error.refusal().map_or_else(|| story.last.clone(), ToString::to_string);
    let what = describe_request(&action.to_request(ids.to_vec()));
    Box::new(Story { what, ids: ids.to_vec(), last, ..story })
}
