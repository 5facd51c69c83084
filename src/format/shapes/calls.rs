//! The results of a job's calls in JSON.

use schemars::JsonSchema;
use serde::Serialize;

use crate::format::json::base64_unless_text;
use crate::jobs::job::calls::{CallResults, ChildResult, DIGEST_BYTES};
use crate::types::JobId;

/// Consecutive results of one call, in the order of its last request.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CallResults")]
pub(crate) struct CallResultsShape {
    name: String,
    /// The length of the list. Omitted for a call of one child.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u32>,
    /// The digests of all children. Empty if the job has submitted the children itself.
    digests: Vec<String>,
    /// The index of the first of `results`.
    from: u32,
    results: Vec<ChildResultShape>,
}

impl From<&CallResults> for CallResultsShape {
    fn from(call: &CallResults) -> Self {
        let digests = call.digests.as_chunks::<DIGEST_BYTES>().0.iter();
        Self {
            name: call.name.clone(),
            count: call.count,
            digests: digests.map(|it| format!("{:016x}", u64::from_be_bytes(*it))).collect(),
            from: call.from,
            results: call.results.iter().map(Into::into).collect(),
        }
    }
}

/// The outcome of one child.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChildResult")]
struct ChildResultShape {
    #[schemars(with = "JobId")]
    id: String,
    /// A `purged` child's result is unknown.
    #[schemars(extend("enum" = ["completed", "failed", "cancelled", "purged"]))]
    status: &'static str,
    exit_code: Option<i32>,
    error: Option<String>,
    /// The result. Invalid UTF-8 is replaced.
    stdout: String,
    /// The result is truncated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stdout_cut: bool,
    /// The exact result, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_base64: Option<String>,
}

impl From<&ChildResult> for ChildResultShape {
    fn from(child: &ChildResult) -> Self {
        Self {
            id: child.id.to_string(),
            status: child.status.as_str(),
            exit_code: child.exit_code,
            error: child.error.clone(),
            stdout: String::from_utf8_lossy(&child.result).into_owned(),
            stdout_cut: child.cut,
            stdout_base64: base64_unless_text(&child.result),
        }
    }
}
