//! Builds the lines that the worker writes (`docs/any-language.md`), and writes them.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use crossbeam_channel::Receiver;
use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::worker::stdio::input::AskId;
use crate::client::clock;
use crate::client::worker::call_error::CallError;
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::format::json::base64_unless_text;
use crate::jobs::metadata::Metadata;
use crate::jobs::next_step::NextStep;
use crate::jobs::resources::Resources;
use crate::types::{Fence, GroupName, QueueName};

#[derive(Serialize)]
struct RunLine<'a> {
    run: String,
    id: String,
    queue: &'a QueueName,
    attempt: u32,
    retries_left: u32,
    meta: &'a Metadata,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a GroupName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resources: Option<&'a Resources>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

pub(super) fn run_line(job: &Context, payload: &[u8]) -> String {
    let line = RunLine {
        run: job.fence().0.to_string(),
        id: job.id().to_string(),
        queue: job.queue(),
        attempt: job.attempt(),
        retries_left: job.retries_left(),
        meta: job.meta(),
        group: job.group(),
        timeout_ms: job.timeout().map(clock::ceil_ms),
        resources: Some(job.resources()).filter(|it| !it.is_empty()),
        payload: str::from_utf8(payload).ok(),
        payload_base64: base64_unless_text(payload),
    };
    serde_json::to_string(&line).expect("all keys are strings")
}

pub(super) fn stop_line(run: Fence, why: &str) -> String {
    format!(r#"{{"run":"{}","stop":"{why}"}}"#, run.0)
}

/// The reply to a request, as a JSON object that still lacks `ask`.
pub(super) struct Reply(String);

impl Reply {
    pub(super) fn go() -> Self {
        Self::from(json!({ "go": true }))
    }

    pub(super) fn unwind() -> Self {
        Self::from(json!({ "unwind": true }))
    }

    /// `json` must be one line.
    pub(super) fn value(json: &str) -> Self {
        Self(format!(r#"{{"value":{json}}}"#))
    }

    /// Lists each child's own reply.
    pub(super) fn settled(children: impl Iterator<Item = Self>) -> Self {
        Self::value(&format!("[{}]", children.map(|it| it.0).collect::<Vec<_>>().join(",")))
    }

    pub(super) fn failure(failure: &Failure) -> Self {
        let (error, next) = (failure.message(), failure.next_step());
        Self::from(match next.retry_after_ms() {
            Some(ms) => json!({ "error": error, "retry_after_ms": ms }),
            None if next == NextStep::Final => json!({ "error": error, "final": true }),
            None => json!({ "error": error }),
        })
    }

    pub(super) fn timed_out(error: &str) -> Self {
        Self::from(json!({ "error": error, "final": true, "timed_out": true }))
    }

    pub(super) fn call_error(error: &CallError) -> Self {
        match error {
            CallError::TimedOut { .. } => Self::timed_out(&error.to_string()),
            CallError::ChildFailed { job_id, status, .. } => Self::from(json!({
                "error": error.to_string(),
                "final": true,
                "child": job_id.to_string(),
                "status": status.as_str(),
            })),
        }
    }

    pub(super) fn into_line(mut self, ask: AskId) -> String {
        self.0.insert_str(1, &format!(r#""ask":{ask},"#));
        self.0
    }
}

impl From<Value> for Reply {
    fn from(object: Value) -> Self {
        Self(object.to_string())
    }
}

/// Writes lines until `None`. Only this function waits for the application to read.
pub(super) fn write_lines(lines: &Receiver<Option<String>>, pipe: File) -> io::Result<()> {
    let mut pipe = BufWriter::new(pipe);
    while let Ok(Some(line)) = lines.recv() {
        writeln!(pipe, "{line}")?;
        if lines.is_empty() {
            pipe.flush()?;
        }
    }
    pipe.flush()
}
