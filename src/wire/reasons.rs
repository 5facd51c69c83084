//! The body of `EXPLAINED` (`wire-spec.md` §11, `WHY_JOB`).
//!
//! Each reason is a map with a name, a text and details. For an unknown reason, the decoder keeps
//! the name, the text and the keys that it knows.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::jobs::reason::{DetailedExplanation, JobReason, ReasonKeys};
use crate::msgpack::unpack::list;
use crate::types::{Index, JobId, Millis, QueueName};
use crate::wire::error::{WireError, check_count};
use crate::wire::named;

/// Maximum reasons in a response; the decoder rejects more.
pub const REASONS_MAX: usize = 32;

/// Upper bound on an encoded reason: its text, an error, and two lists of tags.
pub(in crate::wire) const REASON_BYTES_MAX: usize = 8 << 10;

#[derive(Serialize, Deserialize)]
struct Body {
    id: JobId,
    queue: QueueName,
    status: Status,
    now_ms: Millis,
    index: Index,
    #[serde(deserialize_with = "list")]
    reasons: Vec<ReasonKeys>,
}

pub(in crate::wire) fn encode_explanation(why: &DetailedExplanation) -> Bytes {
    let DetailedExplanation { id, ref queue, status, now_ms, index, reasons: _ } = *why;
    let reasons = why.wire_reasons().collect();
    named::encode(&Body { id, queue: queue.clone(), status, now_ms, index, reasons })
}

pub(in crate::wire) fn decode_explanation(
    name: &'static str,
    body: &[u8],
) -> Result<DetailedExplanation, WireError> {
    let Body { id, queue, status, now_ms, index, reasons } = named::decode(name, body)?;
    check_count(name, "reasons", reasons.len(), REASONS_MAX)?;
    let reasons = reasons.into_iter().map(JobReason::from).collect();
    Ok(DetailedExplanation { id, queue, status, now_ms, index, reasons })
}
