//! The client methods that send a signal to a job.

use bytes::Bytes;
use serde::Serialize;

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::client::json::encode;
use crate::jobs::job::signals::{SendRequest, SignalReceipt};
use crate::types::JobId;
use crate::wire::message::{Reply, Request};

impl Client {
    /// Sends a value to a job's [`wait_for`](crate::Context::wait_for), or ends its sleep of that
    /// name. An early signal is stored until the job waits. Sending the same value again succeeds.
    /// Its JSON may have up to 16 KiB, and a command receives a string without its quotes.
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
        let value = encode_value(name, value)?;
        self.send_signal(SendRequest::json(id, name, value)).await
    }

    /// Sends one of many values to a job's [`wait_for_next`](crate::Context::wait_for_next). The
    /// key has 1 to 128 bytes. Derive it from the event, so that a repeated event counts once.
    ///
    /// # Errors
    /// As for [`Client::send`]. `ALREADY_EXISTS` if the key has another value, or
    /// `FAILED_PRECONDITION` if the job has 1,000 unread values.
    pub async fn send_with_key<T: Serialize + ?Sized>(
        &self,
        id: JobId,
        name: &str,
        value: &T,
        key: &str,
    ) -> Result<SignalReceipt, Error> {
        let mut send = SendRequest::json(id, name, encode_value(name, value)?);
        send.options.key = Some(key.into());
        self.send_signal(send).await
    }

    async fn send_signal(&self, send: SendRequest) -> Result<SignalReceipt, Error> {
        let Reply::SignalSent(receipt) = self.request(Request::SendSignal(Box::new(send))).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(receipt)
    }
}

fn encode_value<T: Serialize + ?Sized>(name: &str, value: &T) -> Result<Bytes, Error> {
    encode(value)
        .map_err(|why| Error::Invalid(format!("cannot serialize the signal {name:?}: {why}")))
}
