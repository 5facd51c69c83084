//! The API route that saves steps and cursors of many jobs in one request.

use futures::future::join_all;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::format::input_limits::truncate_middle;
use crate::format::number::Number;
use crate::format::raw_json::raw_list_items;
use crate::format::schema;
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::types::{Fence, IdError, JobId};
use crate::web::api::checkpoints::{decode_checkpoint_value, send_write, with_positions};
use crate::web::api::handler::Input;
use crate::web::api::responses::Json;
use crate::web::request::{Call, parse_json};
use crate::web::response::{self, RefusalShape};
use crate::wire::message::Refusal;

/// Maximum checkpoints per request.
const SAVES_MAX: usize = 1000;

/// The approximate memory of a save in flight, excluding its value.
const SAVE_BYTES: usize = 2 << 10;

/// Checkpoints, which are saved concurrently. Each one succeeds or fails on its own.
#[derive(JsonSchema)]
#[schemars(rename = "SaveCheckpoints", deny_unknown_fields)]
pub(in crate::web::api) struct SavesBody {
    #[schemars(with = "Vec<SaveBody>", length(min = 1, max = SAVES_MAX))]
    checkpoints: Vec<Result<CheckpointWrite, Refusal>>,
}

impl Input for SavesBody {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.read_and_parse_body(parse_save_checkpoints_body).await
    }
}

/// A step's result or a cursor's value.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SaveCheckpoint")]
struct SaveBody {
    #[schemars(with = "JobId")]
    id: String,
    /// The running attempt's fence.
    fence: Number,
    #[schemars(extend("enum" = ["step", "cursor"]))]
    kind: String,
    /// 1 to 128 bytes, and unique within the job.
    name: String,
    /// Up to 64 KiB of text. The default is an empty value.
    value: Option<String>,
    /// The value, if it is binary.
    #[schemars(with = "Option<schema::Base64>")]
    value_base64: Option<String>,
    /// How long a step ran, for display.
    duration_ms: Option<Number>,
    /// Required for a cursor. Must exceed the saved version, which is 0 at first.
    version: Option<Number>,
}

/// Parses each item separately, so that a malformed one fails alone. No tree is built, so the
/// parsed values take no more memory than the body.
fn parse_save_checkpoints_body(body: &[u8]) -> Result<SavesBody, Refusal> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Outline {
        checkpoints: Vec<IgnoredAny>,
    }

    let invalid = |why: String| Refusal::invalid(format!("invalid body: {why}"));
    let text = crate::text::decode(body).map_err(|error| invalid(error.to_string()))?;
    let outline: Outline =
        parse_json(text.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    let items =
        (outline.checkpoints.len() <= SAVES_MAX).then(|| raw_list_items(&text, "checkpoints"));
    let wrong_count = || invalid(format!("`checkpoints` must list 1 to {SAVES_MAX} items"));
    let items = items.flatten().ok_or_else(wrong_count)?;
    Ok(SavesBody { checkpoints: items.into_iter().map(parse_checkpoint_write).collect() })
}

fn parse_checkpoint_write(item: &str) -> Result<CheckpointWrite, Refusal> {
    let invalid =
        |why: &str| Refusal::invalid(format!("invalid checkpoint: {}", truncate_middle(why)));
    let save: SaveBody =
        parse_json(item.as_bytes()).map_err(|error| invalid(&error.to_string()))?;
    let id: JobId = save.id.parse().map_err(|error: IdError| invalid(&format!("id: {error}")))?;
    let operation = match (save.kind.as_str(), &save.version, &save.duration_ms) {
        ("step", None, _) => Operation::SaveStep,
        ("cursor", Some(_), None) => Operation::SaveCursor,
        ("step", ..) => return Err(invalid("a step has no `version`")),
        ("cursor", ..) => {
            return Err(invalid("a cursor needs `version`, and has no `duration_ms`"));
        }
        _ => return Err(invalid("`kind` must be step or cursor")),
    };
    let mut write = CheckpointWrite::new((id, Fence(save.fence.0)), operation, &save.name);
    write.value = decode_checkpoint_value(save.value, save.value_base64)?;
    write.duration_ms = save.duration_ms.map(|ms| ms.0);
    write.version = save.version.map_or(write.version, |version| version.0);
    write.validation_error().map_or(Ok(write), |fault| Err(Refusal::invalid(fault)))
}

/// The result of one save. It is empty if the checkpoint was saved.
#[derive(Serialize, JsonSchema)]
struct SaveResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<RefusalShape>,
}

/// One result per checkpoint, in request order.
#[derive(Serialize, JsonSchema)]
pub(in crate::web::api) struct SaveResults {
    results: Vec<SaveResult>,
}

pub(in crate::web::api) async fn save_checkpoints(
    mut call: Call,
    body: SavesBody,
) -> Result<Json<SaveResults>, Refusal> {
    call.query.end()?;
    call.reserve_memory(body.checkpoints.len() * SAVE_BYTES)?;
    // The requests are written to the leader together, which collects them into shared entries.
    let saves: Vec<_> = body.checkpoints.into_iter().map(|write| save_one(&call, write)).collect();
    let (results, positions): (_, Vec<_>) = join_all(saves).await.into_iter().unzip();
    Ok(with_positions(&call, &SaveResults { results }, &positions))
}

async fn save_one(
    call: &Call,
    write: Result<CheckpointWrite, Refusal>,
) -> (SaveResult, Option<u64>) {
    let saved = async { send_write(call, write?).await }.await;
    let refusal = saved.as_ref().err().map(|it| RefusalShape::new(response::status(it), it));
    (SaveResult { refusal }, saved.ok().flatten())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations::for_each_mutation;

    #[test]
    fn mutated_saves_are_rejected_or_get_one_result_each() {
        let id = JobId([7; 16]).to_string();
        let step = serde_json::json!({"id": id, "fence": 9, "kind": "step", "name": "}, \"a\\"});
        let valid = serde_json::json!({"checkpoints": [step, [1, 2], step]}).to_string();
        assert!(parse_save_checkpoints_body(valid.as_bytes()).unwrap().checkpoints[2].is_ok());
        for_each_mutation(valid.as_bytes(), |body| {
            let sent = serde_json::from_slice::<serde_json::Value>(body);
            if let (Ok(saves), Ok(sent)) = (parse_save_checkpoints_body(body), sent) {
                assert_eq!(saves.checkpoints.len(), sent["checkpoints"].as_array().unwrap().len());
            }
        });
    }
}
