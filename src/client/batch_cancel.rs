//! Cancels the members of a batch.

use std::collections::BTreeMap;

use crate::client::bulk_changes::ChangeCounts;
use crate::client::client::Client;
use crate::client::error::Error;
use crate::jobs::job::Status;
use crate::types::{GroupName, JobId, QueueName};
use crate::wire::message::{Code, Filter, LIST_JOBS_MAX};

/// Running members can add members, so the batch is listed again until nothing is left to cancel.
/// This is the maximum number of passes.
const PASSES_MAX: usize = 16;

impl Client {
    /// Cancels the unfinished members of a batch, and returns their number. The callback is not
    /// cancelled; to prevent it from running, cancel it first. After an error, some members may be
    /// cancelled, and the call can be repeated.
    ///
    /// Other people's commands are skipped. If there is nothing else to change, the call fails with
    /// `PERMISSION_DENIED`.
    ///
    /// # Errors
    /// - [`Error::Refused`] with `NOT_FOUND` if the callback does not exist.
    /// - [`Error::Invalid`] if the job is not a callback, or if new members keep arriving.
    pub async fn cancel_batch(&self, callback: JobId) -> Result<u64, Error> {
        Ok(self.cancel_batch_members(callback, None, false).await?.changed)
    }

    /// Like [`Client::cancel_batch`], optionally for one queue and including the callback. The
    /// callback and the members are one operation, because cancelling either can release the other.
    pub(crate) async fn cancel_batch_members(
        &self,
        callback: JobId,
        queue: Option<QueueName>,
        with_callback: bool,
    ) -> Result<ChangeCounts, Error> {
        let job = self.get(callback).await?;
        let Some(members) = job.members else {
            return Err(Error::Invalid(format!("job {callback} is not the callback of a batch")));
        };
        let mut callback_to_cancel = (with_callback && !job.status.is_final()).then_some(callback);
        if callback_to_cancel.is_some() && members.closed {
            // If the token may not cancel the callback, cancelling the members would release it.
            // Closing a batch needs the same right, and closing it again changes nothing.
            self.close_batch(callback).await?;
        }
        let (mut total, mut skipped) = (0, BTreeMap::new());
        for _ in 0..PASSES_MAX {
            let mut open =
                self.list_member_ids(callback, queue.clone(), |it| !it.is_final()).await?;
            open.retain(|id| !skipped.contains_key(id));
            let ids: Vec<JobId> = callback_to_cancel.take().into_iter().chain(open).collect();
            if ids.is_empty() {
                return ChangeCounts::unless_all_skipped(total, &skipped);
            }
            total += self.cancel_and_count(&ids, &mut skipped, |_| {}).await?;
        }
        Err(Error::Invalid(format!(
            "cancelled {total} jobs, but batch {callback} keeps getting new ones: cancel its \
             callback first"
        )))
    }

    /// Lists the members of a batch that have a wanted status, optionally in one queue.
    pub(super) async fn list_member_ids(
        &self,
        callback: JobId,
        queue: Option<QueueName>,
        is_wanted: fn(Status) -> bool,
    ) -> Result<Vec<JobId>, Error> {
        let filter = Filter { batch: Some(callback), queue, ..Filter::default() };
        self.list_all_ids(filter, is_wanted).await
    }

    /// Reads all pages of a list, and returns the jobs that have a wanted status.
    pub(super) async fn list_all_ids(
        &self,
        mut filter: Filter,
        is_wanted: fn(Status) -> bool,
    ) -> Result<Vec<JobId>, Error> {
        filter.limit = u32::try_from(LIST_JOBS_MAX).unwrap_or(u32::MAX);
        let mut ids = Vec::new();
        loop {
            let page = self.page(filter.clone()).await?;
            ids.extend(page.jobs.iter().filter(|job| is_wanted(job.status)).map(|job| job.id));
            filter.after = page.next;
            if filter.after.is_none() {
                return Ok(ids);
            }
        }
    }

    /// Cancels jobs and returns how many were cancelled. Skips jobs that have just finished, and
    /// adds other people's jobs to `skipped`.
    pub(super) async fn cancel_and_count(
        &self,
        ids: &[JobId],
        skipped: &mut BTreeMap<JobId, GroupName>,
        mut cancelled: impl FnMut(JobId),
    ) -> Result<u64, Error> {
        let results = self.cancel(ids).await?;
        skipped.extend(self.denied_jobs_of_other_owners(ids, &results).await?);
        let mut count = 0;
        for (id, result) in ids.iter().zip(results) {
            match result {
                Ok(_) => {
                    cancelled(*id);
                    count += 1;
                }
                Err(no) if matches!(no.code, Code::FailedPrecondition | Code::NotFound) => {}
                Err(_) if skipped.contains_key(id) => {}
                Err(refusal) => {
                    return Err(Error::Refused {
                        refusal: Box::new(refusal),
                        story: Box::default(),
                    });
                }
            }
        }
        Ok(count)
    }
}
