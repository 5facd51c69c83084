//! API routes that open, close and cancel batches, and that read a job's inputs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::fields::deserialize_or_default;
use crate::format::job_options::JobOptions;
use crate::format::json::{InputShape, MembersShape};
use crate::format::number::Number;
use crate::format::values;
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::jobs::job::Status;
use crate::net::auth::job_token::AttemptId;
use crate::net::session::job::read_prerequisite_array_results;
use crate::types::{Fence, JobId, QueueName};
use crate::web::api::jobs::{self, AcceptedShape, JobBody};
use crate::web::api::responses::{Created, Json};
use crate::web::request::Call;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

/// Opens a batch, generating an id unless the body has one.
pub(super) async fn post_batch(
    call: Call,
    body: JobBody,
) -> Result<Created<AcceptedShape>, Refusal> {
    open_batch(call, body, None).await
}

/// Opens a batch with the id in the URL. Safe to retry.
pub(super) async fn put_batch(
    call: Call,
    body: JobBody,
) -> Result<Created<AcceptedShape>, Refusal> {
    let id: JobId = call.name()?;
    open_batch(call, body, Some(id)).await
}

async fn open_batch(
    call: Call,
    JobBody(callback): JobBody,
    id: Option<JobId>,
) -> Result<Created<AcceptedShape>, Refusal> {
    call.query.end()?;
    let callback = jobs::build_job(JobOptions { hold: true, ..callback }, id)?;
    Ok(AcceptedShape::new_response(&call.client().submit(callback).await?, None))
}

/// A request to close a batch.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CloseBatch")]
pub(super) struct CloseBody {}

/// A closed batch and its job counts.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BatchClosed")]
pub(super) struct ClosedShape {
    id: String,
    /// The callback's status. A callback that has failed or was cancelled runs only if it is
    /// retried. Omitted if the leader runs 0.5.0 or earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    #[serde(flatten)]
    members: MembersShape,
}

pub(super) async fn close_batch(call: Call, body: CloseBody) -> Result<Json<ClosedShape>, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    let CloseBody {} = body;
    let (members, status) = call.client().close_batch_with_status(id).await?;
    let (members, status) = (MembersShape::from(&members), status.map(Status::as_str));
    Ok(Json::new(&ClosedShape { id: id.to_string(), status, members }))
}

/// Which jobs of a batch to cancel.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "CancelBatch")]
pub(super) struct CancelBody {
    /// Cancel the callback too.
    #[serde(deserialize_with = "deserialize_or_default")]
    callback: bool,
    /// Cancel only the members in this queue.
    queue: Option<QueueName>,
}

/// The number of jobs that were cancelled.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BatchCancelled")]
pub(super) struct CancelledShape {
    id: String,
    cancelled: Number,
    /// The number of other people's jobs that were skipped, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<Number>,
}

pub(super) async fn cancel_batch(
    call: Call,
    body: CancelBody,
) -> Result<Json<CancelledShape>, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    let CancelBody { callback, queue } = body;
    let counts = call.client().cancel_batch_members(id, queue, callback).await?;
    let skipped = (counts.skipped > 0).then_some(Number(counts.skipped));
    Ok(Json::new(&CancelledShape {
        id: id.to_string(),
        cancelled: Number(counts.changed),
        skipped,
    }))
}

/// A page of a job's inputs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Inputs")]
pub(super) struct InputsShape {
    inputs: Vec<InputShape>,
    /// The `cursor` for the next page, or `null` on the last page.
    next: Option<Number>,
    /// The number of inputs that no longer exist.
    purged: Number,
}

pub(super) async fn list_inputs(mut call: Call) -> Result<Json<InputsShape>, Refusal> {
    let request = ReadInputs {
        id: call.name()?,
        fence: call.query.by("fence", values::number)?.map(Fence),
        cursor: call.query.by("cursor", values::number)?,
        limit: call.query.by("limit", values::count)?.map(|it| it.try_into().unwrap_or(u32::MAX)),
        partial: call.query.get("partial")?.unwrap_or(false),
    };
    call.query.end()?;
    let reply = match AttemptId::from_pass(&call.pass) {
        Some(attempt) => read_prerequisite_array_results(&call.ctx, attempt, request).await?,
        None => call.ask(Request::ReadInputs(request)).await?,
    };
    let Reply::Inputs(page) = reply else { return Err(misplaced()) };
    let shape = InputsShape {
        inputs: page.inputs.iter().map(InputShape::from).collect(),
        next: page.next.map(Number),
        purged: Number(page.purged),
    };
    Ok(Json::new(&shape))
}
