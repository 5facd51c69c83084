//! Checkpoints in JSON and in words.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use schemars::JsonSchema;
use serde::Serialize;

use crate::format::number::Number;
use crate::format::schema;
use crate::jobs::checkpoints::failures::SavedFailure;
use crate::jobs::checkpoints::{Checkpoint, CheckpointKind};
use crate::jobs::duration::format_ms;
use crate::jobs::resources::format_bytes;

/// Maximum length of a value that is shown in one line.
const SHOWN_CHARS_MAX: usize = 60;

/// A step or cursor that an attempt has saved.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Checkpoint")]
pub(crate) struct CheckpointShape {
    name: String,
    #[schemars(extend("enum" = ["step", "cursor"]))]
    kind: &'static str,
    /// The attempt that saved the value.
    attempt: u32,
    fence: Number,
    saved_ms: Number,
    /// How long a step ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    duration_ms: Option<Number>,
    /// Rises with every save of a cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Number>,
    value_bytes: Number,
    /// The value, if it is UTF-8. A job lists its checkpoints without their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Base64>")]
    value_base64: Option<String>,
}

impl CheckpointShape {
    pub(crate) fn without_value(saved: &Checkpoint) -> Self {
        Self {
            name: saved.name.clone(),
            kind: saved.kind.as_str(),
            attempt: saved.attempt,
            fence: Number(saved.fence.0),
            saved_ms: Number(saved.saved_ms.0),
            duration_ms: saved.duration_ms.map(Number),
            version: (saved.kind == CheckpointKind::Cursor).then_some(Number(saved.version)),
            value_bytes: Number(saved.value.len() as u64),
            value: None,
            value_base64: None,
        }
    }

    pub(crate) fn with_value(saved: &Checkpoint) -> Self {
        let (value, value_base64) = text_or_base64(&saved.value);
        Self { value, value_base64, ..Self::without_value(saved) }
    }
}

/// The failure of a step after which its job has gone on. Later attempts get it again.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "SavedFailure")]
pub(crate) struct SavedFailureShape {
    /// The name of the step.
    name: String,
    /// Empty for the step's first call. A call after something else has followed is a new round.
    round: String,
    /// The step, wait, call or cursor that followed.
    next: String,
    error: String,
    /// The exit code of a script's step.
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<u8>,
    /// The attempt that saved the failure.
    attempt: u32,
    saved_ms: Number,
    value_bytes: Number,
    /// The value, if it is UTF-8. A job lists its failures without their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Base64>")]
    value_base64: Option<String>,
}

impl SavedFailureShape {
    pub(crate) fn without_value(saved: &SavedFailure) -> Self {
        Self {
            name: saved.name.clone(),
            round: saved.round.clone(),
            next: saved.next.clone(),
            error: saved.error.clone(),
            exit_code: saved.exit_code,
            attempt: saved.attempt,
            saved_ms: Number(saved.saved_ms.0),
            value_bytes: Number(saved.value.len() as u64),
            value: None,
            value_base64: None,
        }
    }

    pub(crate) fn with_value(saved: &SavedFailure) -> Self {
        let (value, value_base64) = text_or_base64(&saved.value);
        Self { value, value_base64, ..Self::without_value(saved) }
    }
}

fn text_or_base64(value: &[u8]) -> (Option<String>, Option<String>) {
    match str::from_utf8(value) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (None, Some(BASE64_STANDARD.encode(value))),
    }
}

/// Returns how long a step ran. Empty if that is unknown.
pub(crate) fn format_step_duration(saved: &Checkpoint) -> String {
    // Milliseconds are noise beside a minute.
    let round = |ms: u64| if ms < 60_000 { ms } else { ms - ms % 1000 };
    saved.duration_ms.map(round).map(format_ms).unwrap_or_default()
}

pub(crate) fn format_value(saved: &Checkpoint) -> String {
    format_short_text_or_byte_size(&saved.value)
}

/// Returns a value if it is one short line of text, and its size otherwise.
pub(super) fn format_short_text_or_byte_size(value: &[u8]) -> String {
    let is_short =
        |text: &&str| !text.contains('\n') && text.chars().nth(SHOWN_CHARS_MAX).is_none();
    let text = str::from_utf8(value).ok().map(|text| text.trim_end_matches('\n'));
    let size = || format!("({})", format_bytes(value.len() as u64));
    text.filter(is_short).map_or_else(size, String::from)
}
