//! Lets a retry run again the steps, waits and calls whose failures a job has kept.

use crate::client::bulk_changes::{Results, has_rejection_code};
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::jobs::bulk::{Action, RedoMode};
use crate::jobs::checkpoints::failures::invalid_redo_error;
use crate::types::JobId;
use crate::wire::message::{BATCH_JOBS_MAX, Code, Refusal, Reply, Request};

impl Client {
    /// Like [`Client::retry`], but first forgets the saved failures, timeouts and failed calls with
    /// these names, so that they run again. In a name, `*` matches any text.
    ///
    /// # Errors
    /// [`Error::Refused`] with `FAILED_PRECONDITION` if a name matches in none of the jobs, which
    /// are then not retried. Otherwise as for [`Client::retry`].
    pub async fn redo(
        &self,
        ids: &[JobId],
        names: &[impl AsRef<str>],
    ) -> Result<Vec<Result<(), Refusal>>, Error> {
        self.forget_failures_with_elements(ids, names).await?;
        self.retry_expanding_arrays(Action::Retry, ids).await
    }

    /// Like [`Client::forget_failures`], and includes the elements that a retry of arrays would.
    pub(crate) async fn forget_failures_with_elements(
        &self,
        ids: &[JobId],
        names: &[impl AsRef<str>],
    ) -> Result<(), Error> {
        if names.is_empty() {
            return Ok(());
        }
        let elements =
            self.elements_to_retry(&self.fetch_array_statuses(ids).await?, false).await?;
        self.forget_failures(&elements.expand_ids(ids), names).await
    }

    /// Prepares the retry of these jobs. Each name must match in at least one of them, because a
    /// mistyped name would otherwise go unnoticed.
    pub(crate) async fn forget_failures(
        &self,
        ids: &[JobId],
        names: &[impl AsRef<str>],
    ) -> Result<(), Error> {
        if let Some(fault) = names.iter().find_map(|name| invalid_redo_error(name.as_ref())) {
            return Err(Error::Invalid(fault));
        }
        // A later name must not be rejected after an earlier one has changed a job.
        let checks = names.iter().skip(1).map(|name| (name, RedoMode::DryRun));
        for (name, mode) in
            checks.chain(names.iter().map(|name| (name, RedoMode::Apply))).collect::<Vec<_>>()
        {
            let results = self.send_redo(ids, name.as_ref(), mode).await?;
            // The first job is often an array, whose elements say more.
            if !results.iter().any(Result::is_ok)
                && let Some(Err(refusal)) = results.into_iter().next_back()
            {
                return Err(Error::Refused { refusal: Box::new(refusal), story: Box::default() });
            }
        }
        Ok(())
    }

    async fn send_redo(&self, ids: &[JobId], name: &str, mode: RedoMode) -> Result<Results, Error> {
        let (mut results, mut part_len) = (Results::with_capacity(ids.len()), BATCH_JOBS_MAX);
        while let Some(part) = ids.get(results.len()..).and_then(|it| it.chunks(part_len).next()) {
            let request = Request::RedoJobs { ids: part.to_vec(), name: name.into(), mode };
            match self.request(request).await {
                Ok(Reply::Retried(each)) if each.len() == part.len() => results.extend(each),
                Ok(_) => return Err(unexpected_reply()),
                // One forbidden job rejects its whole request, but a retry skips only that job.
                Err(error) if has_rejection_code(&error, Code::PermissionDenied) => match part {
                    [_] => results.extend(error.refusal().cloned().map(Err)),
                    _ => part_len = 1,
                },
                Err(error) => return Err(error),
            }
        }
        Ok(results)
    }
}
