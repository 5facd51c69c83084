//! Client methods that read the resources of workers and the usage of jobs.

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::jobs::resources::{JobUsage, WorkerResources};
use crate::types::JobId;
use crate::wire::message::{Reply, Request};

impl Client {
    /// Returns what a job's attempts have used.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with `NOT_FOUND` if the job does not exist.
    pub async fn usage(&self, id: JobId) -> Result<JobUsage, Error> {
        let Reply::Usage(usage) = self.request(Request::GetUsage { id }).await? else {
            return Err(unexpected_reply());
        };
        Ok(*usage)
    }

    /// Lists the live workers that have declared resources, and what they have free.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn resources(&self) -> Result<Vec<WorkerResources>, Error> {
        let Reply::Resources(all) = self.request(Request::ListResources { worker: None }).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(all)
    }
}
