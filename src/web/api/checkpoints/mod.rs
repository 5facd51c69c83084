//! API routes that read and save a job's steps and cursors.

pub(super) mod calls;
pub(super) mod failures;
pub(super) mod merged;

use bytes::Bytes;
use hyper::header::HeaderValue;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::new_job::decoded;
use crate::format::number::Number;
use crate::format::shapes::checkpoints::{CheckpointShape, SavedFailureShape};
use crate::format::shapes::signals::SignalShape;
use crate::format::{schema, values};
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::net::replica_queries;
use crate::types::{Fence, JobId};
use crate::web::api::jobs::{Empty, prefers};
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

/// Maximum positions in a header. They take up to 2,000 bytes, and nginx accepts 4 KiB of headers.
const POSITIONS_MAX: usize = 500;

/// A job's steps and cursors, in the order of their first saves.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Checkpoints")]
pub(super) struct CheckpointsShape {
    checkpoints: Vec<CheckpointShape>,
    /// The failed steps after which the job has gone on, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failures: Vec<SavedFailureShape>,
    /// The job's waits, and the signals that it has been sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    signals: Vec<SignalShape>,
}

pub(super) async fn list(mut call: Call) -> Result<Json<CheckpointsShape>, Refusal> {
    let (id, fence) = (call.name()?, call.query.by("fence", values::number)?.map(Fence));
    call.query.end()?;
    let read = Request::ReadCheckpoints { id, fence, name: None };
    let Reply::Checkpoints(mut all) = call.ask(read).await? else { return Err(misplaced()) };
    if fence.is_none() && call.pass.is_bound() {
        let pass = call.pass.clone();
        all = replica_queries::look(&call.ctx, move |look| {
            look.machine.hide_unreadable_calls(&pass, &mut all);
            all
        })
        .await?;
    }
    let checkpoints = all.checkpoints.iter().map(CheckpointShape::with_value).collect();
    let signals = all.signals.iter().map(SignalShape::with_value).collect();
    let failures = all.failures.iter().map(SavedFailureShape::with_value).collect();
    Ok(Json::new(&CheckpointsShape { checkpoints, failures, signals }))
}

/// The result of a step.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SaveStep")]
pub(super) struct StepBody {
    /// The running attempt's fence.
    fence: Number,
    /// 1 to 128 bytes, and unique within the job.
    name: String,
    /// Up to 64 KiB of text. The default is an empty value.
    #[serde(default)]
    value: Option<String>,
    /// The value, if it is binary.
    #[serde(default)]
    #[schemars(with = "Option<schema::Base64>")]
    value_base64: Option<String>,
    /// How long the step ran, for display.
    #[serde(default)]
    duration_ms: Option<Number>,
}

pub(super) async fn save_step(call: Call, body: StepBody) -> Result<Json<Empty>, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    let write = CheckpointWrite {
        value: decode_checkpoint_value(body.value, body.value_base64)?,
        duration_ms: body.duration_ms.map(|ms| ms.0),
        ..CheckpointWrite::new((id, Fence(body.fence.0)), Operation::SaveStep, &body.name)
    };
    write_checkpoint(&call, write).await
}

/// The new value of a cursor.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SaveCursor")]
pub(super) struct CursorBody {
    /// The running attempt's fence.
    fence: Number,
    /// 1 to 128 bytes, and unique within the job.
    name: String,
    /// Up to 64 KiB of text. The default is an empty value.
    #[serde(default)]
    value: Option<String>,
    /// The value, if it is binary.
    #[serde(default)]
    #[schemars(with = "Option<schema::Base64>")]
    value_base64: Option<String>,
    /// Must exceed the saved version, which is 0 at first. By default the node chooses the next
    /// one. Set it if you resend requests, so that a delayed one cannot rewind the cursor.
    #[serde(default)]
    version: Option<Number>,
}

pub(super) async fn save_cursor(call: Call, body: CursorBody) -> Result<Json<Empty>, Refusal> {
    let attempt = (call.name()?, Fence(body.fence.0));
    call.query.end()?;
    let write = CheckpointWrite {
        value: decode_checkpoint_value(body.value, body.value_base64)?,
        version: body.version.map_or(1, |version| version.0),
        ..CheckpointWrite::new(attempt, Operation::SaveCursor, &body.name)
    };
    if body.version.is_some() || write.validation_error().is_some() {
        return write_checkpoint(&call, write).await;
    }
    call.client().save_cursor(attempt, &write.name, write.value).await?;
    Ok(Json::new(&Empty {}))
}

async fn write_checkpoint(call: &Call, write: CheckpointWrite) -> Result<Json<Empty>, Refusal> {
    if let Some(fault) = write.validation_error() {
        return Err(Refusal::invalid(fault));
    }
    Ok(with_positions(call, &Empty {}, &[send_write(call, write).await?]))
}

/// Saves a checkpoint, and returns its index in the job's list.
async fn send_write(call: &Call, write: CheckpointWrite) -> Result<Option<u64>, Refusal> {
    let reply = call.ask(Request::WriteCheckpoint(Box::new(write))).await?;
    let Reply::Checkpoints(saved) = reply else { return Err(misplaced()) };
    Ok(saved.position)
}

/// Responds to saves. The positions go into a header, because programs compare the whole body.
fn with_positions<T: Serialize>(call: &Call, body: &T, positions: &[Option<u64>]) -> Json<T> {
    let is_wanted = positions.len() <= POSITIONS_MAX && prefers(call, "raftq-position");
    let items = positions.iter().map(|it| it.map(|it| it.to_string()).unwrap_or_default());
    let text = is_wanted.then(|| items.collect::<Vec<_>>().join(","));
    Json::new(body)
        .with_header("raftq-positions", text.and_then(|it| HeaderValue::try_from(it).ok()))
}

fn decode_checkpoint_value(text: Option<String>, base64: Option<String>) -> Result<Bytes, Refusal> {
    match (text, base64) {
        (Some(_), Some(_)) => {
            Err(Refusal::invalid("specify only one of `value` and `value_base64`"))
        }
        (None, Some(text)) => decoded(&text).map_err(Refusal::invalid),
        (text, None) => Ok(text.unwrap_or_default().into()),
    }
}
