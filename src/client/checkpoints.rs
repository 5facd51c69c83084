//! Client methods that read, save and discard checkpoints.

#[cfg(feature = "server")]
use bytes::Bytes;

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::jobs::bulk::Action;
use crate::jobs::checkpoints::{Checkpoint, JobCheckpoints};
#[cfg(feature = "server")]
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
#[cfg(feature = "server")]
use crate::types::Fence;
use crate::types::JobId;
use crate::wire::message::{Refusal, Reply, Request};

impl Client {
    /// Returns the steps and cursors that a job has saved, in the order of their first saves.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NOT_FOUND` if the job does not exist.
    pub async fn checkpoints(&self, id: JobId) -> Result<Vec<Checkpoint>, Error> {
        let read = Request::ReadCheckpoints { id, fence: None, name: None };
        Ok(self.request_checkpoints(read).await?.checkpoints)
    }

    /// Like [`Client::retry`], but discards the jobs' checkpoints, so that all their steps run
    /// again.
    ///
    /// # Errors
    /// [`Error::Unknown`] lists the jobs that may have been retried.
    pub async fn restart(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        self.retry_expanding_arrays(Action::Restart, ids).await
    }

    /// Sends a request that reads or writes checkpoints.
    pub(crate) async fn request_checkpoints(
        &self,
        request: Request,
    ) -> Result<Box<JobCheckpoints>, Error> {
        let Reply::Checkpoints(listing) = self.request(request).await? else {
            return Err(unexpected_reply());
        };
        Ok(listing)
    }

    /// Saves a cursor for a caller that does not know its version.
    #[cfg(feature = "server")]
    pub(crate) async fn save_cursor(
        &self,
        (id, fence): (JobId, Fence),
        name: &str,
        value: Bytes,
    ) -> Result<(), Error> {
        let write = CheckpointWrite::new((id, fence), Operation::SaveCursor, name);
        let read = Request::ReadCheckpoints { id, fence: Some(fence), name: Some(name.into()) };
        let saved = self
            .request_checkpoints(read)
            .await?
            .checkpoints
            .pop()
            .map_or(0, |saved| saved.version);
        let write = CheckpointWrite { value, version: saved.saturating_add(1), ..write };
        self.request_checkpoints(Request::WriteCheckpoint(Box::new(write))).await.map(drop)
    }
}
