//! API routes that run the children of a running attempt, and read their results.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::fields::deserialize_or_default;
use crate::format::job_options::JobOptions;
use crate::format::number::Number;
use crate::format::shapes::calls::CallResultsShape;
use crate::format::shapes::signals::SignalShape;
use crate::format::values;
use crate::jobs::access::Secret;
use crate::jobs::job::NewJob;
use crate::jobs::job::calls::{CallRequest, Child, DIGEST_BYTES};
use crate::jobs::job::children::{CHILDREN_MAX, too_many_children_error};
use crate::jobs::job::signals::{WaitRequest, signal_name_error};
use crate::net::auth::login::job_token_scope_error;
use crate::types::{Fence, JobId};
use crate::web::api::batch::{JOB_BYTES, deserialize_optional_list};
use crate::web::api::jobs::build_job;
use crate::web::api::json_payloads::WithPayloads;
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::request::BATCH_BYTES_MAX;

/// Longer than any token.
const TOKEN_BYTES_MAX: usize = 256;

/// A running attempt's call of one child, or of a list of children.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CallChildren")]
pub(in crate::web::api) struct CallBody {
    /// The running attempt's fence.
    fence: Number,
    /// 1 to 128 bytes, and unique among the job's steps and waits.
    name: String,
    /// The time limit, which counts from the first request for this name. The children are then
    /// cancelled.
    timeout_ms: Number,
    /// Withdraw the attempt at once if the call is open.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    stop: bool,
    /// A random number that stays the same when this request is resent. With it, a second use of
    /// the name in one attempt is rejected.
    call: Option<Number>,
    /// The call has a list of 0 to 1,000 children, and not one child.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    is_array: bool,
    /// The children, without `id`, `parent` and `in-batch`. Once the call has its children,
    /// `digests` is enough.
    #[serde(default, deserialize_with = "deserialize_optional_list")]
    #[schemars(length(max = CHILDREN_MAX))]
    jobs: Vec<JobOptions>,
    /// 16 hexadecimal digits for each child, which identify it in a replay. By default, they are
    /// computed from its task and payload.
    #[serde(default, deserialize_with = "deserialize_optional_list")]
    #[schemars(length(max = CHILDREN_MAX))]
    digests: Vec<String>,
    /// How many children of a list may run at once.
    #[serde(default)]
    #[schemars(range(min = 1))]
    array_limit: Option<u32>,
    /// A submitter's token, for children that the job's own submitter could not have submitted.
    #[serde(default)]
    token: Option<String>,
}

impl CallBody {
    fn into_request(self, job: JobId) -> Result<CallRequest, Refusal> {
        if self.jobs.len() > CHILDREN_MAX as usize {
            return Err(Refusal::invalid(too_many_children_error(self.jobs.len())));
        }
        if self.array_limit == Some(0) {
            return Err(Refusal::invalid("`array_limit` must be at least 1"));
        }
        if self.token.as_ref().is_some_and(|token| token.len() > TOKEN_BYTES_MAX) {
            return Err(Refusal::invalid("`token` is too long to be a token"));
        }
        let digests = self.digests.iter().map(|text| parse_digest(text));
        let digests = digests.collect::<Result<Vec<_>, _>>()?.concat().into();
        let jobs = (0..).zip(self.jobs).map(|(at, asked)| {
            build_child(asked).map_err(|refusal| {
                let message = format!("job {at}: {}; nothing was submitted", refusal.message);
                Refusal { item: Some(at), message, ..refusal }
            })
        });
        let (attempt, call) = ((job, Fence(self.fence.0)), self.call.map_or(0, |it| it.0));
        let wait = WaitRequest::new(attempt, &self.name, self.timeout_ms.0, call);
        let request = CallRequest {
            stop: self.stop,
            jobs: jobs.collect::<Result<_, _>>()?,
            digests,
            array_limit: self.array_limit,
            token: self.token.as_deref().map(Secret::new),
            ..CallRequest::new(wait, self.is_array)
        };
        request.validation_error().map_or(Ok(request), |fault| Err(Refusal::invalid(fault)))
    }
}

fn parse_digest(text: &str) -> Result<[u8; DIGEST_BYTES], Refusal> {
    let is_hex = text.len() == 2 * DIGEST_BYTES && text.bytes().all(|it| it.is_ascii_hexdigit());
    let number = u64::from_str_radix(text, 16).ok().filter(|_| is_hex);
    let invalid = || Refusal::invalid("each item of `digests` must be 16 hexadecimal digits");
    number.map(u64::to_be_bytes).ok_or_else(invalid)
}

fn build_child(asked: JobOptions) -> Result<Child, Refusal> {
    if asked.id.is_some() || asked.in_batch.is_some() || asked.parent.is_some() {
        return Err(Refusal::invalid("a call sets `id`, `in-batch` and `parent`, so omit them"));
    }
    let NewJob { id: _, queue, body, options } = build_job(asked, None)?;
    Ok(Child { queue, body, options })
}

/// The state of a call.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Called")]
pub(in crate::web::api) struct CalledShape {
    wait: SignalShape,
    /// This call's first results, once its state is `received`. Read any others with
    /// `GET jobs/{id}/calls`.
    calls: Vec<CallResultsShape>,
}

pub(in crate::web::api) async fn call_children(
    mut call: Call,
    WithPayloads(body): WithPayloads<CallBody>,
) -> Result<Json<CalledShape>, Refusal> {
    let job = call.name()?;
    call.query.end()?;
    call.reserve_memory(body.jobs.len() * JOB_BYTES)?;
    let mut request = Request::Call(Box::new(body.into_request(job)?));
    // A job token's pass has all rights, which must not apply to the children.
    if call.job_token.is_some_and(|own| !request.restrict_to_job_token((own.job, own.fence))) {
        return Err(job_token_scope_error());
    }
    let bytes = request.to_frame(0).body.len();
    if bytes > BATCH_BYTES_MAX {
        return Err(Refusal::invalid(format!(
            "the call has {bytes} bytes, but the limit is {BATCH_BYTES_MAX} (2 MiB): split it into \
             several calls"
        )));
    }
    let Reply::Calls(page) = call.ask(request).await? else { return Err(misplaced()) };
    let wait = SignalShape::with_value(page.wait.as_ref().ok_or_else(misplaced)?);
    Ok(Json::new(&CalledShape { wait, calls: page.calls.iter().map(Into::into).collect() }))
}

/// A page of up to 2 MiB of results.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Calls")]
pub(in crate::web::api) struct CallsShape {
    /// The requested call, and then the job's later calls that have results.
    calls: Vec<CallResultsShape>,
}

pub(in crate::web::api) async fn list(mut call: Call) -> Result<Json<CallsShape>, Refusal> {
    let job = call.name()?;
    let fence = call.query.by("fence", values::number)?.map(Fence);
    let name = call.query.text("name")?;
    let from = call.query.get::<u32>("from")?.unwrap_or(0);
    call.query.end()?;
    let (fence, name) =
        fence.zip(name).ok_or_else(|| Refusal::invalid("specify both `fence` and `name`"))?;
    if let Some(fault) = signal_name_error(&name) {
        return Err(Refusal::invalid(fault));
    }
    if call.job_token.is_some_and(|own| (own.job, own.fence) != (job, fence)) {
        return Err(job_token_scope_error());
    }
    let read = Request::ReadCalls { job, fence, name, from };
    let Reply::Calls(page) = call.ask(read).await? else { return Err(misplaced()) };
    Ok(Json::new(&CallsShape { calls: page.calls.iter().map(Into::into).collect() }))
}
