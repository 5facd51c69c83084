//! API routes that read and set whether new commands get an owner.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::web::api::responses::{Json, Read};
use crate::web::reads;
use crate::web::request::Call;
use crate::wire::message::{Refusal, Request};

/// Whether new commands get an owner.
#[derive(Serialize, JsonSchema)]
pub(super) struct Owners {
    enabled: bool,
    /// The name under which the caller owns commands.
    caller: String,
}

pub(super) async fn get_owner_tracking(mut call: Call) -> Result<Read<Owners>, Refusal> {
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    let caller = call.pass.name.to_string();
    Read::new(&call.ctx, consistency, move |machine| {
        Ok(Owners { enabled: machine.keys().is_recording_owners(), caller })
    })
    .await
}

/// Whether new commands get an owner. Existing jobs keep theirs.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SetOwners {
    enabled: bool,
}

pub(super) async fn set_owner_tracking(
    call: Call,
    body: SetOwners,
) -> Result<Json<Owners>, Refusal> {
    call.query.end()?;
    let SetOwners { enabled } = body;
    call.ask(Request::SetOwners { enabled }).await?;
    Ok(Json::new(&Owners { enabled, caller: call.pass.name.to_string() }))
}
