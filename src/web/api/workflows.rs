//! API routes that read, retry and cancel a workflow.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::format::fields::deserialize_one_or_many;
use crate::format::schema::OneOrMany;
use crate::format::shapes::workflow::{WorkflowChangedShape, WorkflowShape};
use crate::jobs::checkpoints::failures::invalid_redo_error;
use crate::types::JobId;
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::wire::message::Refusal;

pub(super) async fn get(call: Call) -> Result<Json<WorkflowShape>, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    Ok(Json::new(&call.client().workflow(id).await?.into()))
}

/// A request to retry or cancel a workflow.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ChangeWorkflow")]
pub(super) struct ChangeBody {
    /// Only for a retry: run these steps, waits or calls again, although their jobs have gone on
    /// after their failures. `*` matches any text.
    #[serde(default, deserialize_with = "deserialize_one_or_many")]
    #[schemars(with = "Option<OneOrMany<String>>")]
    redo: Option<Vec<String>>,
}

pub(super) async fn retry(
    call: Call,
    body: ChangeBody,
) -> Result<Json<WorkflowChangedShape>, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    let redo = body.redo.unwrap_or_default();
    if let Some(fault) = redo.iter().find_map(|name| invalid_redo_error(name)) {
        return Err(Refusal::invalid(fault));
    }
    let (counts, ended) = call.client().retry_workflow_with_observer(id, &redo, |_| {}).await?;
    let stale = call.client().jobs_with_stale_inputs(&[id]).await;
    Ok(Json::new(
        &WorkflowChangedShape::new(id, counts.changed, &stale)
            .with_skipped(counts.skipped)
            .with_ended_children(&ended),
    ))
}

pub(super) async fn cancel(
    call: Call,
    body: ChangeBody,
) -> Result<Json<WorkflowChangedShape>, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    if body.redo.is_some() {
        return Err(Refusal::invalid("`redo` applies only to a retry: omit it"));
    }
    let counts = call.client().cancel_workflow_with_observer(id, |_| {}).await?;
    Ok(Json::new(&WorkflowChangedShape::new(id, counts.changed, &[]).with_skipped(counts.skipped)))
}
