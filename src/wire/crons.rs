//! Bodies of cron requests and responses (`wire-spec.md` §11).

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::jobs::cron::{CRON_ERROR_BYTES_MAX, Missed, MissedChoice, NewCron, Placing};
use crate::jobs::cron_spec::SPEC_BYTES_MAX;
use crate::jobs::job::Body;
use crate::jobs::options::Options;
use crate::types::{CronName, JobId, Millis, QueueName};
use crate::wire::named;

/// Maximum page size of `ListCrons`; a larger limit is capped.
pub const LIST_CRONS_MAX: usize = 1000;

/// Upper bound on a cron's encoded size, without its options and body.
pub(super) const CRON_BYTES: usize = 1024 + SPEC_BYTES_MAX + CRON_ERROR_BYTES_MAX;

/// An `ADD_CRON` body.
#[derive(Serialize)]
struct PlacedCron<'a> {
    name: &'a CronName,
    spec: &'a str,
    tz: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    missed: Option<Missed>,
    queue: &'a QueueName,
    body: &'a Body,
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<&'a Options>,
    #[serde(flatten)]
    placing: Option<&'a Placing>,
}

pub(super) fn write_add_cron(
    cron: &NewCron,
    placing: &Placing,
    choice: MissedChoice,
    out: &mut BytesMut,
) {
    let NewCron { name, spec, tz, missed, queue, body, options } = cron;
    let missed = (choice == MissedChoice::Given).then_some(*missed);
    let (options, placing) = (options.as_deref(), Some(placing).filter(|it| !it.is_plain()));
    named::encode_into(&PlacedCron { name, spec, tz, missed, queue, body, options, placing }, out);
}

/// The key of an `ADD_CRON` body whose absence [`NewCron`] cannot show.
#[derive(Deserialize)]
pub(super) struct GivenMissed {
    pub(super) missed: Option<Missed>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CronFilter {
    /// Return only this cron, including its body. The error is `NOT_FOUND` if it does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<CronName>,
    /// The name of the last cron on the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<CronName>,
    /// Page size. 0 means the maximum, [`LIST_CRONS_MAX`].
    pub limit: u32,
}

/// The result of adding a cron.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronAdded {
    /// Whether the cron is new. `false` if the request matched or replaced an existing cron.
    pub created: bool,
    /// Whether the request replaced a cron of the same name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// The next scheduled time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronChanged {
    /// The next scheduled time; `None` if the cron is paused or removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<Millis>,
    /// The triggered job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
}
