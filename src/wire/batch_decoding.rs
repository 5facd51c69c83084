//! Decodes `SUBMIT_BATCH` bodies without copying large payloads out of the frame.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor,
};

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::msgpack::unpack::ListOf;
use crate::types::{JobId, QueueName};
use crate::wire::error::WireError;
use crate::wire::fast_path;
use crate::wire::named;

/// If a body is smaller than this size, the decoder copies its payloads. A slice would keep the
/// whole frame in memory until the job is accepted or rejected.
const SLICE_BYTES_MIN: usize = 4 << 10;

/// The decoder copies payloads unless they fill at least half of the frame. A queued frame
/// therefore uses at most twice its accounted size. The read buffer may be larger than the frame.
/// Later frames then use a new buffer.
const SLICE_DIVISOR: usize = 2;

/// Returns the jobs and the `atomic` flag. Does not check the jobs' limits.
pub(super) fn decode_batch(
    name: &'static str,
    body: &Bytes,
) -> Result<(Vec<NewJob>, bool), WireError> {
    let (mut jobs, atomic) = match fast_path::decode_submit_batch(body) {
        Some(jobs) => (jobs, false),
        None => decode_batch_slow_path(name, body)?,
    };
    let payloads: usize = jobs.iter_mut().filter_map(payload_mut).map(|bytes| bytes.len()).sum();
    if body.len() < SLICE_BYTES_MIN || payloads < body.len() / SLICE_DIVISOR {
        for bytes in jobs.iter_mut().filter_map(payload_mut) {
            *bytes = Bytes::copy_from_slice(bytes);
        }
    }
    Ok((jobs, atomic))
}

/// Decodes any form that the fast path does not handle. Payloads are slices of `body`.
pub(super) fn decode_batch_slow_path(
    name: &'static str,
    body: &Bytes,
) -> Result<(Vec<NewJob>, bool), WireError> {
    named::decode_seed(name, body, Jobs(body))
}

fn payload_mut(job: &mut NewJob) -> Option<&mut Bytes> {
    match &mut job.body {
        Body::Payload(bytes) => Some(bytes),
        Body::Command(_) => None,
    }
}

/// Decodes the keys `jobs` and `atomic`, and skips the others.
struct Jobs<'a>(&'a Bytes);

impl<'de> DeserializeSeed<'de> for Jobs<'_> {
    type Value = (Vec<NewJob>, bool);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Jobs<'_> {
    type Value = (Vec<NewJob>, bool);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map with a `jobs` key")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut jobs, mut atomic) = (None, false);
        while let Some(key) = map.next_key::<Key>()? {
            match key {
                Key::Jobs => {
                    let each = JobSeed { frame: self.0, previous_queue: None, options: None };
                    jobs = Some(map.next_value_seed(ListOf(each))?);
                }
                Key::Atomic => atomic = map.next_value()?,
                Key::Other => {
                    let _: IgnoredAny = map.next_value()?;
                }
            }
        }
        let jobs = jobs.ok_or_else(|| A::Error::missing_field("jobs"))?;
        Ok((jobs, atomic))
    }
}

#[derive(serde::Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum Key {
    Jobs,
    Atomic,
    #[serde(other)]
    Other,
}

struct JobSeed<'a> {
    frame: &'a Bytes,
    /// The previous job's queue. Consecutive jobs usually share it.
    previous_queue: Option<QueueName>,
    /// The most recent options. Consecutive jobs usually share them.
    options: Option<Arc<Options>>,
}

impl<'de> DeserializeSeed<'de> for &mut JobSeed<'_> {
    type Value = NewJob;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<NewJob, D::Error> {
        let JobIn { id, queue, body, options } = JobIn::deserialize(deserializer)?;
        let queue = queue.unwrap_or(QueueName::DEFAULT);
        let queue = QueueName::new_or_shared(queue, self.previous_queue.as_ref())
            .map_err(D::Error::custom)?;
        self.previous_queue = Some(queue.clone());
        let body = match body {
            BodyIn::Command(words) => Body::Command(words),
            BodyIn::Payload(payload) => Body::Payload(self.frame.slice_ref(payload)),
        };
        let options = options.map(|options| match &self.options {
            Some(former) if **former == options => Arc::clone(former),
            Some(_) | None => Arc::clone(self.options.insert(Arc::new(options))),
        });
        Ok(NewJob { id, queue, body, options })
    }
}

/// A [`NewJob`] that borrows its queue name and payload.
#[derive(serde::Deserialize)]
struct JobIn<'a> {
    id: JobId,
    #[serde(borrow)]
    queue: Option<&'a str>,
    #[serde(borrow)]
    body: BodyIn<'a>,
    options: Option<Options>,
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum BodyIn<'a> {
    Command(Vec<String>),
    Payload(&'a [u8]),
}
