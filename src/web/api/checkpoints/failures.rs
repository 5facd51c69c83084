//! API routes that save and forget the failures of a running attempt's steps.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::format::fields::deserialize_or_default;
use crate::format::number::Number;
use crate::format::schema;
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite};
use crate::types::Fence;
use crate::web::api::checkpoints::decode_checkpoint_value;
use crate::web::api::jobs::Empty;
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::wire::message::{Refusal, Request};

/// The failure of a step after which the job goes on.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SaveFailure")]
pub(in crate::web::api) struct SaveBody {
    /// The running attempt's fence.
    fence: Number,
    /// The step that has failed.
    name: String,
    /// Up to 256 bytes that distinguish this call, if the job calls the step again after its
    /// failure. The default is empty.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    round: String,
    /// The step, wait, call or cursor with which the job goes on.
    next: String,
    /// One line of up to 1,024 bytes, for display.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    error: String,
    /// Up to 64 KiB of text, from which a later attempt restores the error.
    #[serde(default)]
    value: Option<String>,
    /// The value, if it is binary.
    #[serde(default)]
    #[schemars(with = "Option<schema::Base64>")]
    value_base64: Option<String>,
}

pub(in crate::web::api) async fn save(call: Call, body: SaveBody) -> Result<Json<Empty>, Refusal> {
    let SaveBody { fence, name, round, next, error, value, value_base64 } = body;
    let write = FailureWrite::new((call.name()?, Fence(fence.0)), FailureOperation::Save, &name);
    let value = decode_checkpoint_value(value, value_base64)?;
    send(call, FailureWrite { round, next, error, value, ..write }).await
}

/// A saved failure whose step should run again.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ForgetFailure")]
pub(in crate::web::api) struct ForgetBody {
    /// The running attempt's fence.
    fence: Number,
    /// The step that has failed.
    name: String,
    /// The failure's round. The default is empty.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    round: String,
}

pub(in crate::web::api) async fn forget(
    call: Call,
    ForgetBody { fence, name, round }: ForgetBody,
) -> Result<Json<Empty>, Refusal> {
    let write = FailureWrite::new((call.name()?, Fence(fence.0)), FailureOperation::Forget, &name);
    send(call, FailureWrite { round, ..write }).await
}

/// What a job does after a timeout or a failed call that it has handled.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "GoOn")]
pub(in crate::web::api) struct GoOnBody {
    /// The running attempt's fence.
    fence: Number,
    /// The step or cursor with which the job goes on.
    name: String,
}

pub(in crate::web::api) async fn go_on(call: Call, body: GoOnBody) -> Result<Json<Empty>, Refusal> {
    let attempt = (call.name()?, Fence(body.fence.0));
    send(call, FailureWrite::new(attempt, FailureOperation::GoOn, &body.name)).await
}

async fn send(call: Call, write: FailureWrite) -> Result<Json<Empty>, Refusal> {
    call.query.end()?;
    if let Some(fault) = write.validation_error() {
        return Err(Refusal::invalid(fault));
    }
    call.ask(Request::WriteFailure(Box::new(write))).await?;
    Ok(Json::new(&Empty {}))
}
