//! API routes that open, close and cancel batches, and that read a job's inputs.

use hyper::StatusCode;
use serde::{Deserialize, Serialize};

use crate::format::json::{InputShape, MembersShape};
use crate::format::number::Number;
use crate::format::values;
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::net::http::messages::Response;
use crate::types::{Fence, JobId, QueueName};
use crate::web::api::jobs;
use crate::web::request::Call;
use crate::web::response;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

/// Opens a batch, generating an id unless the body has one.
pub(super) async fn post_batch(mut call: Call) -> Result<Response, Refusal> {
    call.query.end()?;
    jobs::submit(&mut call, None, true).await
}

/// Opens a batch with the id in the URL. Safe to retry.
pub(super) async fn put_batch(mut call: Call) -> Result<Response, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    jobs::submit(&mut call, Some(id), true).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CloseBody {}

#[derive(Serialize)]
struct ClosedShape {
    id: String,
    #[serde(flatten)]
    members: MembersShape,
}

pub(super) async fn close_batch(mut call: Call) -> Result<Response, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    let CloseBody {} = call.object().await?;
    let members = MembersShape::from(&call.client().close_batch(id).await?);
    Ok(response::json(StatusCode::OK, &ClosedShape { id: id.to_string(), members }))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CancelBody {
    /// Cancel the callback too.
    callback: bool,
    /// Cancel only the members in this queue.
    queue: Option<QueueName>,
}

#[derive(Serialize)]
struct CancelledShape {
    id: String,
    cancelled: Number,
}

pub(super) async fn cancel_batch(mut call: Call) -> Result<Response, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    let CancelBody { callback, queue } = call.object().await?;
    let cancelled = Number(call.client().cancel_members(id, queue, callback).await?);
    Ok(response::json(StatusCode::OK, &CancelledShape { id: id.to_string(), cancelled }))
}

#[derive(Serialize)]
struct InputsShape {
    inputs: Vec<InputShape>,
    next: Option<Number>,
    purged: Number,
}

pub(super) async fn inputs(mut call: Call) -> Result<Response, Refusal> {
    let request = ReadInputs {
        id: call.name()?,
        fence: call.query.by("fence", values::number)?.map(Fence),
        cursor: call.query.by("cursor", values::number)?,
        limit: call.query.by("limit", values::count)?.map(|it| it.try_into().unwrap_or(u32::MAX)),
        partial: call.query.get("partial")?.unwrap_or(false),
    };
    call.query.end()?;
    let Reply::Inputs(page) = call.ask(Request::ReadInputs(request)).await? else {
        return Err(misplaced());
    };
    let shape = InputsShape {
        inputs: page.inputs.iter().map(InputShape::from).collect(),
        next: page.next.map(Number),
        purged: Number(page.purged),
    };
    Ok(response::json(StatusCode::OK, &shape))
}
