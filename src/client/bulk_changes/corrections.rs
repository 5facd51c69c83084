//! Changes the options of existing jobs, alone or as part of a retry.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::client::bulk_changes::{ArrayElements, Results, has_rejection_code};
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::{Error, Story};
use crate::jobs::bulk::{RetryMode, UpdateTarget};
use crate::jobs::job::correction::Correction;
use crate::jobs::job::{JobView, NewJob, Status};
use crate::jobs::options::Options;
use crate::jobs::reason::format_count;
use crate::phrases::WRONG_STATUS;
use crate::types::JobId;
use crate::wire::message::{BATCH_JOBS_MAX, Code, Reply, Request};

/// What an update did to the elements of an array.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpdatedArray {
    pub(crate) id: JobId,
    pub(crate) changed: u64,
    /// The elements that were not pending.
    pub(crate) skipped: u64,
}

impl fmt::Display for UpdatedArray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let changed = format_count(self.changed, "element", "elements");
        let Self { id, skipped, .. } = self;
        write!(
            f,
            "array {id}: updated {changed}, and skipped {skipped} that had started or finished"
        )
    }
}

impl Client {
    /// Changes the options of pending jobs, and of the pending elements of arrays.
    pub(crate) async fn update_jobs(
        &self,
        ids: &[JobId],
        correction: &Correction,
    ) -> Result<(Results, Vec<UpdatedArray>), Error> {
        // An array's limit does not concern its elements.
        if (Correction { array_limit: None, ..correction.clone() }).is_empty() {
            return Ok((
                self.send_option_update(ids, correction, UpdateTarget::Pending).await?,
                Vec::new(),
            ));
        }
        let pending_array = |job: JobView| {
            job.options?.array_size().filter(|_| job.status == Status::Pending)?;
            Some((job.id, job.members?.submitted()))
        };
        let arrays = self.fetch_and_map_jobs(ids, pending_array).await?;
        let arrays: BTreeMap<JobId, u64> = arrays.into_iter().flatten().flatten().collect();
        let elements = self.list_pending_elements(arrays.keys().copied()).await?;
        let (all, named) = (elements.expand_ids(ids), BTreeSet::from_iter(ids));
        let mut results = self.send_option_update(&all, correction, UpdateTarget::Pending).await?;
        let mut has_started = BTreeSet::new();
        let mut is_changed = BTreeSet::new();
        for (id, result) in all.iter().zip(&mut results) {
            match result {
                Ok(()) => drop(is_changed.insert(id)),
                // An element may have started since it was listed, which is like starting earlier.
                Err(refusal) if !named.contains(id) && WRONG_STATUS.occurs_in(&refusal.message) => {
                    has_started.insert(id);
                    *result = Ok(());
                }
                Err(_) => {}
            }
        }
        let updated = arrays.into_iter().map(|(id, submitted)| {
            let listed = elements.element_ids(id);
            let among =
                |set: &BTreeSet<&JobId>| listed.iter().filter(|it| set.contains(it)).count();
            let skipped = submitted.saturating_sub((listed.len() - among(&has_started)) as u64);
            UpdatedArray { id, changed: among(&is_changed) as u64, skipped }
        });
        let updated = updated.collect();
        Ok((elements.collapse_element_results(ids, results), updated))
    }

    /// Like [`Client::retry_with_elements`], but looks for the arrays among `ids` itself.
    pub(crate) async fn find_elements_and_retry(
        &self,
        ids: &[JobId],
        correction: &Correction,
        mode: RetryMode,
    ) -> Result<Results, Error> {
        let elements =
            self.elements_to_retry(&self.fetch_array_statuses(ids).await?, false).await?;
        self.retry_with_elements(ids, &elements, correction, mode).await
    }

    /// Corrects and retries jobs, and the given elements of those that are arrays.
    pub(crate) async fn retry_with_elements(
        &self,
        ids: &[JobId],
        elements: &ArrayElements,
        correction: &Correction,
        mode: RetryMode,
    ) -> Result<Results, Error> {
        if correction.array_limit.is_some() {
            // An array that is still pending is not retried with its elements.
            let limit = Correction { array_limit: correction.array_limit, ..Correction::default() };
            let results = self
                .send_option_update(
                    &elements.arrays_with_only_elements_selected(),
                    &limit,
                    UpdateTarget::Pending,
                )
                .await?;
            if let Some(refusal) = results.into_iter().find_map(Result::err) {
                return Err(Error::Refused { refusal: Box::new(refusal), story: Box::default() });
            }
        }
        let results =
            self.update_options_and_retry(&elements.expand_ids(ids), correction, mode).await?;
        Ok(elements.collapse_element_results(ids, results))
    }

    /// Changes the options of failed or cancelled jobs, and then retries the jobs that were
    /// changed as one operation. A job whose retry is rejected gets its earlier options back.
    async fn update_options_and_retry(
        &self,
        ids: &[JobId],
        correction: &Correction,
        mode: RetryMode,
    ) -> Result<Results, Error> {
        if correction.is_empty() {
            return self.retry_with_descendants(mode.action(), ids).await;
        }
        let inverse =
            |job: JobView| correction.inverse(job.options.as_deref().unwrap_or(Options::NONE));
        let inverses = self.fetch_and_map_jobs(ids, inverse).await?;
        let mut results = self.send_option_update(ids, correction, UpdateTarget::ForRetry).await?;
        let ready = ids.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let ready: Vec<JobId> = ready.map(|(id, _)| *id).collect();
        let retried = self.retry_with_descendants(mode.action(), &ready).await;
        let mut retries = retried.iter().flatten();
        let mut rejected = Vec::new();
        for ((id, inverse), result) in ids.iter().zip(inverses).zip(&mut results) {
            if result.is_ok() {
                let is_rejected = match &retried {
                    Ok(_) => {
                        result.clone_from(retries.next().ok_or_else(unexpected_reply)?);
                        // If another client has retried the job, its options are in use.
                        result.as_ref().is_err_and(|it| !WRONG_STATUS.occurs_in(&it.message))
                    }
                    Err(error) => error.is_definite(),
                };
                rejected.extend(inverse.filter(|_| is_rejected).map(|inverse| (*id, inverse)));
            }
        }
        let unrestored = self.try_revert_corrections(&rejected).await;
        retried?;
        for (_, result) in ids.iter().zip(&mut results).filter(|(id, _)| unrestored.contains(id)) {
            if let Err(refusal) = result {
                refusal.message.push_str("; the job may still have the new options");
            }
        }
        Ok(results)
    }

    /// Applies the inverse of a correction to each job. Returns the jobs for which that failed.
    async fn try_revert_corrections(&self, jobs: &[(JobId, Correction)]) -> BTreeSet<JobId> {
        let mut unrestored: BTreeSet<JobId> = jobs.iter().map(|(id, _)| *id).collect();
        for alike in jobs.chunk_by(|one, other| one.1 == other.1) {
            let Some((_, inverse)) = alike.first() else { continue };
            let ids: Vec<JobId> = alike.iter().map(|(id, _)| *id).collect();
            let Ok(results) = self.send_option_update(&ids, inverse, UpdateTarget::ForRetry).await
            else {
                break;
            };
            for (id, _) in ids.iter().zip(results).filter(|(_, result)| result.is_ok()) {
                unrestored.remove(id);
            }
        }
        unrestored
    }

    async fn send_option_update(
        &self,
        ids: &[JobId],
        correction: &Correction,
        target: UpdateTarget,
    ) -> Result<Results, Error> {
        let (mut results, mut part_len) = (Results::with_capacity(ids.len()), BATCH_JOBS_MAX);
        while let Some(part) = ids.get(results.len()..).and_then(|it| it.chunks(part_len).next()) {
            let options = Box::new(correction.clone());
            match self.request(Request::UpdateJobs { ids: part.to_vec(), options, target }).await {
                Ok(Reply::Retried(changed)) => results.extend(changed),
                Ok(_) => return Err(unexpected_reply()),
                // One forbidden job rejects its whole request, but must not keep the others as
                // they are.
                Err(error)
                    if part.len() > 1 && has_rejection_code(&error, Code::PermissionDenied) =>
                {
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
    pub(crate) async fn worker_capacity_warning(&self, id: JobId) -> Option<String> {
        let job = self.get(id).await.ok()?;
        let job = NewJob { id, queue: job.queue, body: job.body?, options: job.options };
        let Reply::NeedsChecked(warning) =
            self.request(Request::resource_check_for_job(&job)?).await.ok()?
        else {
            return None;
        };
        warning
    }
}
