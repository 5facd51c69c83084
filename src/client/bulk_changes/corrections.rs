//! Changes the options of existing jobs, alone or as part of a retry.

use std::collections::BTreeSet;

use crate::client::bulk_changes::{Elements, Results, has_code};
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::{Error, Story};
use crate::jobs::bulk::RetryMode;
use crate::jobs::job::NewJob;
use crate::jobs::job::correction::Correction;
use crate::types::JobId;
use crate::wire::message::{BATCH_JOBS_MAX, Code, Refusal, Reply, Request};

impl Client {
    /// Changes the options of pending jobs, and of the pending elements of arrays.
    pub(crate) async fn update_jobs(
        &self,
        ids: &[JobId],
        correction: &Correction,
    ) -> Result<Results, Error> {
        let elements = self.pending_elements(ids).await?;
        let (all, named) = (elements.expand(ids), BTreeSet::from_iter(ids));
        let mut results = self.correct(&all, correction, false).await?;
        // An element may have started since it was listed, which is like starting just before.
        for (_, result) in all.iter().zip(&mut results).filter(|(id, _)| !named.contains(id)) {
            if result.as_ref().is_err_and(|it| it.message.starts_with("the job is ")) {
                *result = Ok(());
            }
        }
        Ok(elements.collapse(ids, results))
    }

    /// Like [`Client::retry_with_elements`], but looks for the arrays among `ids` itself.
    pub(crate) async fn retry_corrected(
        &self,
        ids: &[JobId],
        correction: &Correction,
        mode: RetryMode,
    ) -> Result<Results, Error> {
        let elements = self.elements_to_retry(&self.arrays_among(ids).await?, false).await?;
        self.retry_with_elements(ids, &elements, correction, mode).await
    }

    /// Corrects and retries jobs, and the given elements of those that are arrays.
    pub(crate) async fn retry_with_elements(
        &self,
        ids: &[JobId],
        elements: &Elements,
        correction: &Correction,
        mode: RetryMode,
    ) -> Result<Results, Error> {
        let results = self.correct_and_retry(&elements.expand(ids), correction, mode).await?;
        Ok(elements.collapse(ids, results))
    }

    /// Changes the options of failed or cancelled jobs, and then retries the jobs that were
    /// changed as one operation. A job keeps its new options even if its retry is rejected.
    async fn correct_and_retry(
        &self,
        ids: &[JobId],
        correction: &Correction,
        mode: RetryMode,
    ) -> Result<Results, Error> {
        if correction.is_empty() {
            return self.change_jobs(mode.action(), ids).await;
        }
        let corrected = self.correct(ids, correction, true).await?;
        let ready = ids.iter().zip(&corrected).filter(|(_, result)| result.is_ok());
        let ready: Vec<JobId> = ready.map(|(id, _)| *id).collect();
        let mut retried = self.change_jobs(mode.action(), &ready).await?.into_iter();
        let merge = |result: Result<(), Refusal>| match result {
            Ok(()) => retried.next().ok_or_else(unexpected_reply),
            Err(refusal) => Ok(Err(refusal)),
        };
        corrected.into_iter().map(merge).collect()
    }

    async fn correct(
        &self,
        ids: &[JobId],
        correction: &Correction,
        for_retry: bool,
    ) -> Result<Results, Error> {
        let (mut results, mut part_len) = (Results::with_capacity(ids.len()), BATCH_JOBS_MAX);
        while let Some(part) = ids.get(results.len()..).and_then(|it| it.chunks(part_len).next()) {
            let options = Box::new(correction.clone());
            match self.ask(Request::UpdateJobs { ids: part.to_vec(), options, for_retry }).await {
                Ok(Reply::Retried(changed)) => results.extend(changed),
                Ok(_) => return Err(unexpected_reply()),
                // One forbidden job rejects its whole request, but must not keep the others as
                // they are.
                Err(error) if part.len() > 1 && has_code(&error, Code::PermissionDenied) => {
                    part_len = 1
                }
                Err(Error::Refused { refusal, .. }) if ids.len() > 1 && part_len == 1 => {
                    results.push(Err(*refusal));
                }
                Err(error) if results.is_empty() => return Err(error),
                Err(error) => {
                    let (what, last) = (format!("update {} jobs", ids.len()), error.to_string());
                    let story = error.story().cloned().unwrap_or_default();
                    let story = Story { what, ids: ids.to_vec(), last, ..story };
                    return Err(Error::Unknown(Box::new(story)));
                }
            }
        }
        Ok(results)
    }

    /// Returns a warning if no live worker is large enough for a job that was just corrected.
    pub(crate) async fn size_warning(&self, id: JobId) -> Option<String> {
        let job = self.get(id).await.ok()?;
        let job = NewJob { id, queue: job.queue, body: job.body?, options: job.options };
        let Reply::NeedsChecked(warning) = self.ask(Request::checking_needs(&job)?).await.ok()?
        else {
            return None;
        };
        warning
    }
}
