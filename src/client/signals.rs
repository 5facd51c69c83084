//! The client method that sends a signal to a job.

use serde::Serialize;

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::client::json::encode;
use crate::jobs::job::signals::SignalReceipt;
use crate::types::JobId;
use crate::wire::message::{Reply, Request};

impl Client {
    /// Sends a value to a job's [`wait_for`](crate::Context::wait_for), or ends its sleep of that
    /// name. An early signal is stored until the job waits. Sending the same value again succeeds.
    /// Its JSON may have up to 16 KiB, and a command receives a string without its quotes. Requires
    /// cluster level 11.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the value cannot be serialized. [`Error::Refused`] with `NOT_FOUND` if
    /// the job does not exist, `ALREADY_EXISTS` if the signal has another value, or
    /// `FAILED_PRECONDITION` after the wait's deadline, or the job's completion or cancellation.
    pub async fn send<T: Serialize + ?Sized>(
        &self,
        id: JobId,
        name: &str,
        value: &T,
    ) -> Result<SignalReceipt, Error> {
        let value = encode(value).map_err(|why| {
            Error::Invalid(format!("cannot serialize the signal {name:?}: {why}"))
        })?;
        let request = Request::SendSignal { id, name: name.into(), value, json: true };
        let Reply::SignalSent(receipt) = self.request(request).await? else {
            return Err(unexpected_reply());
        };
        Ok(receipt)
    }
}
