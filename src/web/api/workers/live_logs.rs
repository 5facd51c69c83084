//! API routes with which an HTTP worker serves the logs of its running attempts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::fields::deserialize_or_default;
use crate::format::new_job::decoded;
use crate::format::number::Number;
use crate::format::schema;
use crate::types::{JobId, WorkerId};
use crate::web::api::jobs::Empty;
use crate::web::api::responses::Json;
use crate::web::request::{Call, parse_wait_ms};
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::output::relay::{Found, OutputAnswer, OutputRead, RESPONSE_BYTES_MAX};

/// The longest poll that this node sends to the leader, so that it soon notices a new leader.
const POLL_MS_MAX: u64 = 3000;

/// A request for the reads of a worker's logs.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AwaitLogReads")]
pub(in crate::web::api) struct AwaitBody {
    /// How long to wait for a read, up to 30s.
    #[serde(default)]
    #[schemars(with = "Option<schema::Duration>")]
    wait: Option<String>,
}

/// A read of one attempt's log.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LogRead")]
struct ReadShape {
    /// Identifies the answer.
    ticket: String,
    #[schemars(with = "JobId")]
    id: String,
    fence: Number,
    /// The offset of the first wanted byte.
    from: Number,
    /// How long to wait for that byte.
    wait_ms: Number,
}

/// The reads that the worker should answer.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LogReads")]
pub(in crate::web::api) struct ReadsShape {
    reads: Vec<ReadShape>,
}

pub(in crate::web::api) async fn long_poll_output_requests(
    call: Call,
    body: AwaitBody,
) -> Result<Json<ReadsShape>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let mut left_ms = parse_wait_ms(body.wait.as_deref())?;
    loop {
        let wait_ms = left_ms.min(POLL_MS_MAX);
        let poll = Request::ServeOutput { worker: worker.clone(), answer: None, wait_ms };
        let Reply::OutputWanted(wanted) = call.ask(poll).await? else { return Err(misplaced()) };
        left_ms -= wait_ms;
        let mut reads = Vec::new();
        for read in wanted.reads {
            let OutputRead { ticket, job, fence, from, wait_ms, full } = read;
            if full {
                // An HTTP worker keeps no output files.
                send_output_answer(&call, worker.clone(), read.empty_response(Found::Nothing))
                    .await?;
                continue;
            }
            let [fence, from, wait_ms] = [fence.0, from, wait_ms].map(Number);
            reads.push(ReadShape {
                ticket: ticket.to_string(),
                id: job.to_string(),
                fence,
                from,
                wait_ms,
            });
        }
        if !reads.is_empty() || left_ms == 0 {
            return Ok(Json::new(&ReadsShape { reads }));
        }
    }
}

/// A piece of an attempt's log.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LogAnswer")]
pub(in crate::web::api) struct AnswerBody {
    /// The read's ticket.
    ticket: String,
    #[serde(default, deserialize_with = "deserialize_or_default")]
    attempt: u32,
    /// The offset of the piece. It exceeds the read's offset if the worker has dropped lines.
    #[serde(default)]
    from: Option<Number>,
    /// Up to 256 KiB, which may be empty. Omit this if the worker does not have the log.
    #[serde(default)]
    #[schemars(with = "Option<schema::Base64>")]
    log_base64: Option<String>,
    /// The attempt has ended, and the reader has all of its log. Excludes `log_base64`.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    ended: bool,
}

pub(in crate::web::api) async fn post_output_answer(
    call: Call,
    body: AnswerBody,
) -> Result<Json<Empty>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let AnswerBody { ticket, attempt, from, log_base64, ended } = body;
    let ticket = ticket.parse().map_err(|error| Refusal::invalid(format!("ticket: {error}")))?;
    let found = match (&log_base64, ended) {
        (Some(_), true) => {
            return Err(Refusal::invalid("specify `log_base64` or `ended`, not both"));
        }
        (Some(_), false) => Found::Output,
        (None, true) => Found::Ended,
        (None, false) => Found::Nothing,
    };
    let bytes = decoded(&log_base64.unwrap_or_default()).map_err(Refusal::invalid)?;
    if bytes.len() > RESPONSE_BYTES_MAX {
        let text =
            format!("the piece has {} bytes; the limit is {RESPONSE_BYTES_MAX}", bytes.len());
        return Err(Refusal::invalid(text));
    }
    let from = from.map_or(0, |from| from.0);
    send_output_answer(
        &call,
        worker,
        OutputAnswer { ticket, found, attempt, from, bytes, over: false, layout: None },
    )
    .await?;
    Ok(Json::new(&Empty {}))
}

async fn send_output_answer(
    call: &Call,
    worker: WorkerId,
    answer: OutputAnswer,
) -> Result<(), Refusal> {
    let answer = Some(Box::new(answer));
    call.ask(Request::ServeOutput { worker, answer, wait_ms: 0 }).await.map(drop)
}
