//! Submits JSON payloads and reads JSON results, in the format of the Python and Node.js packages.

mod finite_floats;

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::{Error, Story};
use crate::client::job::Job;
use crate::jobs::dependencies::inputs::Input;
use crate::jobs::job::{JobView, Status};
use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;
use crate::types::JobId;

/// The metadata entry that holds a task's name.
pub(super) const TASK: &str = "task";

/// The metadata entry that makes a job's inputs its argument. It has one of the next two values.
pub(super) const TASK_INPUT: &str = "task_input";
pub(super) const CHAIN: &str = "result";
pub(super) const FAN_IN: &str = "results";

/// How serde's errors for an unknown field or variant start. `serde_json` keeps only their text.
const UNKNOWN_VALUE_ERRORS: [&str; 2] = ["unknown field", "unknown variant"];

/// Why a job's result is not available as the requested type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResultError {
    /// The job could not be read.
    #[error(transparent)]
    Request(#[from] Error),
    /// The job is still pending or running. It has not been cancelled.
    #[error("job {} has no result yet: it is {}", .0.id, .0.status.as_str())]
    Unfinished(Box<JobView>),
    /// The job failed or was cancelled.
    #[error(
        "job {} has no result: its status is {} ({})",
        .0.id,
        .0.status.as_str(),
        .0.error.as_deref().unwrap_or("reason unknown")
    )]
    Failed(Box<JobView>),
    /// The job completed, but its result is truncated or does not match the type.
    #[error("{0}")]
    Invalid(String),
}

impl Job {
    /// Creates a job whose payload is `value` as JSON, for [`Worker::json`](crate::Worker::json).
    /// Its result may have up to 1 MiB.
    ///
    /// # Errors
    /// [`Error::Invalid`], which names the field that cannot be serialized.
    pub fn json<T>(queue: impl Into<String>, value: &T) -> Result<Self, Error>
    where
        T: Serialize + ?Sized,
    {
        let payload = encode(value)
            .map_err(|why| Error::Invalid(format!("cannot serialize the payload: {why}")))?;
        Ok(Self::with_payload_and_max_output(queue, payload))
    }

    /// Creates a job that waits for `previous`. Its JSON handler receives that job's result.
    #[must_use]
    pub fn chain(queue: impl Into<String>, previous: JobId) -> Self {
        Self::with_payload_and_max_output(queue, "{}").meta(TASK_INPUT, CHAIN).after([previous])
    }

    /// Creates a job whose JSON handler receives a list of results. Submit the job with
    /// [`Client::submit_fan_in`], or name existing jobs in order with [`Job::after`].
    #[must_use]
    pub fn fan_in(queue: impl Into<String>) -> Self {
        Self::with_payload_and_max_output(queue, "{}").meta(TASK_INPUT, FAN_IN)
    }

    /// Names the task to run, for [`Worker::task`](crate::Worker::task) or for a worker of the
    /// Python or Node.js package. A task's unique key is stored as `TASK:KEY`.
    #[must_use]
    pub fn task(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.task = Some(name.clone());
        self.meta(TASK, name)
    }

    fn with_payload_and_max_output(queue: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self::payload(queue, payload).keep_output(KEEP_OUTPUT_BYTES_MAX)
    }
}

impl JobView {
    /// Parses the result of a completed job as JSON.
    ///
    /// # Errors
    /// Any [`ResultError`] except `Request`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ResultError> {
        match self.status {
            Status::Pending | Status::Running => Err(ResultError::Unfinished(self.clone().into())),
            Status::Failed | Status::Cancelled => Err(ResultError::Failed(self.clone().into())),
            Status::Completed if self.is_stdout_cut() => {
                Err(ResultError::Invalid(self.truncation_message()))
            }
            Status::Completed => {
                decode_result(self.id, &self.stdout()).map_err(ResultError::Invalid)
            }
        }
    }
}

impl Input {
    /// Parses the result of a completed job as JSON.
    ///
    /// # Errors
    /// Returns a message if the job did not complete, or if its result is truncated or does not
    /// match `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        decode_result(self.id, self.complete_result()?)
    }
}

impl Client {
    /// Waits until a job finishes or `limit` elapses, and parses the job's result as JSON. The wait
    /// survives leader changes.
    ///
    /// # Errors
    /// Any [`ResultError`]. If `limit` elapses, the error is [`ResultError::Unfinished`].
    pub async fn wait_json<T: DeserializeOwned>(
        &self,
        id: JobId,
        limit: Option<Duration>,
    ) -> Result<T, ResultError> {
        let job = self.wait(&[id], limit).await?.pop().ok_or_else(unexpected_reply)?;
        let job = job.map_err(|refusal| {
            let story =
                Story { what: format!("wait for job {id}"), ids: vec![id], ..Story::default() };
            Error::Refused { refusal: refusal.into(), story: story.into() }
        })?;
        job.json()
    }
}

/// Serializes a value. The error names the offending field. JSON has no NaN and no infinity.
pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, String> {
    let mut bytes = Vec::new();
    serde_path_to_error::serialize(value, &mut serde_json::Serializer::new(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.windows(4).any(|it| it == b"null") {
        finite_floats::reject_non_finite(value)?;
    }
    Ok(bytes.into())
}

/// Why a text is not a value of the expected type.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(super) struct JsonDecodeError {
    /// Names the offending field.
    message: String,
    /// The value has a field or a variant that a newer version of the type may accept.
    pub(super) is_unknown: bool,
}

/// A function such as [`decode`].
pub(super) type Decoder<T> = fn(&[u8]) -> Result<T, JsonDecodeError>;

/// Parses exactly one JSON value.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, JsonDecodeError> {
    let text = crate::text::decode(bytes)
        .map_err(|error| JsonDecodeError { message: error.to_string(), is_unknown: false })?;
    let mut parser = serde_json::Deserializer::from_str(&text);
    let value = serde_path_to_error::deserialize(&mut parser).map_err(|error| {
        let cause = error.inner().to_string();
        let is_unknown = UNKNOWN_VALUE_ERRORS.iter().any(|start| cause.starts_with(start));
        JsonDecodeError { message: error.to_string(), is_unknown }
    })?;
    parser
        .end()
        .map_err(|error| JsonDecodeError { message: error.to_string(), is_unknown: false })?;
    Ok(value)
}

fn decode_result<T: DeserializeOwned>(id: JobId, bytes: &[u8]) -> Result<T, String> {
    decode(bytes).map_err(|why| format!("cannot parse the result of job {id}: {why}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn serialization_error_names_the_payload_field() {
        let value = BTreeMap::from([("prices", BTreeMap::from([((1, 2), 3)]))]);
        let error = Job::json("pay", &value).unwrap_err().to_string();
        assert!(error.starts_with("cannot serialize the payload: prices"), "{error}");
    }

    #[test]
    fn finite_floats_round_trip_and_others_are_rejected() {
        let mut rng = fastrand::Rng::with_seed(1);
        let random = std::iter::repeat_with(|| f64::from_bits(rng.u64(..))).take(10_000);
        for number in random.chain([f64::NAN, f64::INFINITY, -0.0]) {
            assert_eq!(encode(&Some(number)).is_ok(), number.is_finite(), "{number}");
            if number.is_finite() {
                let arrived: f64 = decode(&encode(&number).unwrap()).unwrap();
                assert_eq!(arrived.to_bits(), number.to_bits(), "{number:e}");
            }
        }
    }

    #[test]
    fn trailing_text_after_json_is_rejected() {
        assert_eq!(decode::<u8>(b" 1\n"), Ok(1));
        assert_eq!(decode::<u8>(b"\xef\xbb\xbf1\r\n"), Ok(1));
        assert!(decode::<String>(b"\n\"caf\xe9\"").unwrap_err().message.starts_with("line 2 "));
        assert!(decode::<u8>(b"1 2").unwrap_err().message.starts_with("trailing characters"));
    }
}
