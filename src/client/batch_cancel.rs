//! Cancels the members of a batch.

use crate::client::client::Client;
use crate::client::error::Error;
use crate::types::{JobId, QueueName};
use crate::wire::message::{Code, Filter, LIST_JOBS_MAX};

/// Running members can add members, so the batch is listed again until nothing is left to cancel.
/// This is the maximum number of passes.
const PASSES_MAX: usize = 16;

impl Client {
    /// Cancels the unfinished members of a batch, and returns their number. The callback is not
    /// cancelled; to prevent it from running, cancel it first. After an error, some members may be
    /// cancelled, and the call can be repeated.
    ///
    /// # Errors
    /// - [`Error::Refused`] with `NOT_FOUND` if the callback does not exist.
    /// - [`Error::Invalid`] if the job is not a callback, or if new members keep arriving.
    pub async fn cancel_batch(&self, callback: JobId) -> Result<u64, Error> {
        self.cancel_members(callback, None, false).await
    }

    /// Like [`Client::cancel_batch`], optionally for one queue and including the callback.
    pub(crate) async fn cancel_members(
        &self,
        callback: JobId,
        queue: Option<QueueName>,
        with_callback: bool,
    ) -> Result<u64, Error> {
        let job = self.get(callback).await?;
        if job.members.is_none() {
            return Err(Error::Invalid(format!("job {callback} is not the callback of a batch")));
        }
        let filter = Filter { batch: Some(callback), queue, limit: 1, ..Filter::default() };
        let mut total = 0;
        if with_callback && !job.status.is_final() {
            // Cancel nothing if the caller may not list the members.
            self.page(filter.clone()).await?;
            total += self.cancel_counting(&[callback]).await?;
        }
        let filter = Filter { limit: u32::try_from(LIST_JOBS_MAX).unwrap_or(u32::MAX), ..filter };
        for _ in 0..PASSES_MAX {
            let (mut after, mut has_found) = (None, false);
            loop {
                let page = self.page(Filter { after, ..filter.clone() }).await?;
                let open = page.jobs.iter().filter(|job| !job.status.is_final());
                let ids: Vec<JobId> = open.map(|job| job.id).collect();
                if !ids.is_empty() {
                    total += self.cancel_counting(&ids).await?;
                    has_found = true;
                }
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            if !has_found {
                return Ok(total);
            }
        }
        Err(Error::Invalid(format!(
            "cancelled {total} jobs, but batch {callback} keeps getting new ones: cancel its \
             callback first"
        )))
    }

    /// Cancels jobs and returns how many were cancelled. Skips jobs that have just finished.
    async fn cancel_counting(&self, ids: &[JobId]) -> Result<u64, Error> {
        let mut count = 0;
        for result in self.cancel(ids).await? {
            match result {
                Ok(_) => count += 1,
                Err(no) if matches!(no.code, Code::FailedPrecondition | Code::NotFound) => {}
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
