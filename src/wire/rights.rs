//! Authorizes requests and filters responses. This module also encodes the `by` key of forwarded
//! requests (`wire-spec.md` §11, "By").

use std::sync::Arc;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::jobs::access::{By, Pass, Right, Role, TOKEN_NAME_BYTES_MAX, TokenId};
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::jobs::job::{Body, NewJob, Serves};
use crate::jobs::options::Options;
use crate::jobs::options::hidden_values::hide_values_from;
use crate::types::{JobId, QueueName};
use crate::wire::error::WireError;
use crate::wire::message::{Code, Filter, Refusal, Reply, Request};
use crate::wire::refusal::truncate;
use crate::wire::{named, reads};

/// A node writes `by` last, so the decoder searches only this many trailing bytes.
const BY_BYTES_MAX: usize = 128;

/// The encoded key.
const BY_KEY: [u8; 3] = [0xa2, b'b', b'y'];

#[derive(Serialize, Deserialize)]
struct OnBehalf {
    by: Option<WireBy>,
}

/// The encoded form of [`By`]. Some ids are derived from a credential. Older nodes reject those ids
/// in `token`, so they are sent in `credential`.
#[derive(Serialize, Deserialize)]
struct WireBy {
    name: Arc<str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<TokenId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    credential: Option<TokenId>,
}

/// Appends the body of `request` with `by` added.
pub(in crate::wire) fn encode_request_with_caller(by: &By, request: &Request, out: &mut BytesMut) {
    let body = request.to_frame(0).body;
    let by = WireBy {
        name: truncate(&by.name, TOKEN_NAME_BYTES_MAX).into(),
        token: by.token.filter(|id| id.is_token()),
        credential: by.token.filter(|id| !id.is_token()),
    };
    reads::merge_encoded_maps(&body, &named::encode(&OnBehalf { by: Some(by) }), out);
}

/// Wraps `request` in `By` if its body has that key.
pub(in crate::wire) fn wrap_if_sent_on_behalf(
    name: &'static str,
    body: &[u8],
    request: Request,
) -> Result<Request, WireError> {
    let tail = body.get(body.len().saturating_sub(BY_BYTES_MAX)..).unwrap_or_default();
    if !tail.windows(BY_KEY.len()).any(|bytes| bytes == BY_KEY) {
        return Ok(request);
    }
    let OnBehalf { by } = named::decode(name, body)?;
    Ok(match by {
        Some(WireBy { name, token, credential }) => {
            let name = truncate(&name, TOKEN_NAME_BYTES_MAX).into();
            Request::By { by: By { name, token: token.or(credential) }, request: Box::new(request) }
        }
        None => request,
    })
}

fn permission_denied(text: String) -> Refusal {
    Refusal::new(Code::PermissionDenied, text)
}

/// Checks that `pass` allows `request`. Any check that depends on the queue's state is made later.
pub fn check(pass: &Pass, request: &Request) -> Result<(), Refusal> {
    if pass.role == Role::Admin {
        return Ok(());
    }
    check_role(pass, request.call().needs)?;
    #[expect(clippy::wildcard_enum_match_arm, reason = "other requests have no queue")]
    match request.plain() {
        Request::SubmitJob(job) => authorize_job_submission(pass, job),
        Request::SubmitBatch(jobs) | Request::SubmitAtomic(jobs) => {
            let mut each = jobs.iter().zip(0_u32..);
            each.try_for_each(|(job, at)| {
                authorize_job_submission(pass, job)
                    .map_err(|refusal| Refusal { item: Some(at), ..refusal })
            })
        }
        Request::RegisterWorker(new, _) => match &new.serves {
            Serves::Commands if pass.commands && !pass.is_bound() => Ok(()),
            Serves::Commands => Err(permission_denied(commands_denied_message(pass))),
            Serves::Payloads(queues) => {
                queues.iter().try_for_each(|queue| check_queue(pass, Some(queue)))
            }
        },
        Request::ListJobs(filter) => authorize_job_listing(pass, filter),
        Request::ListGroups { queues, .. } => {
            queues.iter().try_for_each(|queue| check_queue(pass, Some(queue)))
        }
        Request::CheckNeeds { queue, .. } | Request::Declare { queue, .. } => {
            check_queue(pass, Some(queue))
        }
        Request::Watch(watch) => check_queue(pass, watch.queue.as_ref()),
        // Inputs may be in any queue. With a fence, the replica checks that the attempt is the
        // caller's.
        Request::ListWorkers
        | Request::ListResources { .. }
        | Request::ListLog { .. }
        | Request::ReadInputs(ReadInputs { fence: None, .. }) => check_queue(pass, None),
        _ => Ok(()),
    }
}

/// Checks that the role of `pass` has a right.
pub(crate) fn check_role(pass: &Pass, needed: Right) -> Result<(), Refusal> {
    if pass.role.has(needed) {
        return Ok(());
    }
    let (is, role) = (pass.role.as_str(), needed.role().map_or("any", Role::as_str));
    Err(permission_denied(format!(
        "{} has the role {is}, but this request needs the role {role}",
        pass.name
    )))
}

/// Checks that `pass` may list jobs. A plain list of a batch's members needs no queue, and the jobs
/// of other queues are removed from its response. A search does need a queue, because its cursor
/// would reveal whether a removed job matched.
fn authorize_job_listing(pass: &Pass, filter: &Filter) -> Result<(), Refusal> {
    let Filter { batch, status, after, limit, newest, previews, order, .. } = *filter;
    let members =
        Filter { batch, status, after, limit, newest, previews, order, ..Filter::default() };
    match &filter.queue {
        None if batch.is_some() && *filter == members => Ok(()),
        None => check_queue(pass, None)
            .map_err(|no| permission_denied(format!("{}: specify a queue (--queue)", no.message))),
        Some(queue) => check_queue(pass, Some(queue)),
    }
}

pub(crate) fn authorize_job_submission(pass: &Pass, job: &NewJob) -> Result<(), Refusal> {
    if matches!(job.body, Body::Command(_)) && !pass.commands {
        return Err(permission_denied(commands_denied_message(pass)));
    }
    check_queue(pass, Some(&job.queue))
}

fn commands_denied_message(pass: &Pass) -> String {
    format!(
        "the token of {} does not allow commands: create a token with `raftq token add --commands`",
        pass.name
    )
}

/// Checks that `pass` allows `queue`. If `queue` is `None`, `pass` must allow all queues.
pub fn check_queue(pass: &Pass, queue: Option<&QueueName>) -> Result<(), Refusal> {
    if !pass.is_bound() || queue.is_some_and(|queue| pass.is_for(queue)) {
        return Ok(());
    }
    let asked = queue.map_or("all queues".into(), |queue| format!("queue {queue}"));
    let text = format!(
        "the token of {} is limited to {}, but this request needs access to {asked}",
        pass.name,
        pass.queues_in_words()
    );
    Err(permission_denied(text))
}

/// Adds the caller's identity to a request that a node forwards. The leader then authorizes every
/// write against the caller's credential, not the forwarding node's.
#[must_use]
pub fn signed(pass: &Pass, request: Request) -> Request {
    let request = attach_caller_if_needed(pass, request);
    let is_named = matches!(request, Request::By { .. });
    let may_become_owner = !pass.name.is_empty() && request.submits_command_job();
    if !is_named && (request.is_change() && pass.token.is_some() || may_become_owner) {
        return wrap_with_caller(pass, request);
    }
    request
}

/// Adds the caller's identity where it is needed. Some log entries record the identity, and
/// requests about a worker's own jobs need it too. Only an admin may send a request on behalf of
/// another caller.
pub(crate) fn attach_caller_if_needed(pass: &Pass, request: Request) -> Request {
    if matches!(request, Request::By { .. }) && pass.role == Role::Admin {
        return request;
    }
    let request = if let Request::By { request, .. } = request { *request } else { request };
    let call = request.call();
    let is_checked = pass.token.is_some() && pass.role != Role::Admin && call.needs == Right::Work;
    if !is_checked && (pass.name.is_empty() || !call.is_signed()) {
        return request;
    }
    wrap_with_caller(pass, request)
}

fn wrap_with_caller(pass: &Pass, request: Request) -> Request {
    let by = By { name: Arc::clone(&pass.name), token: pass.token };
    Request::By { by, request: Box::new(request) }
}

/// Returns the error for an unknown job. A job outside the queues of a token gets the same error.
pub(crate) fn job_not_found(id: JobId) -> Refusal {
    Refusal::not_found(format!("no job {id}"))
}

/// Hides the values of the variables that `pass` may not read.
pub(crate) fn hide_values_in_reply(pass: &Pass, reply: &mut Reply) {
    if pass.role != Role::Admin {
        for_each_options(reply, &|options| hide_values_from(pass, options));
    }
}

/// Visits the options of every job and cron in a response.
pub(crate) fn for_each_options(reply: &mut Reply, visit: &impl Fn(&mut Option<Arc<Options>>)) {
    // No wildcard, so that a new response cannot show values by omission.
    match reply {
        Reply::Job(job) => visit(&mut job.options),
        Reply::Jobs { jobs, .. } => jobs.iter_mut().for_each(|job| visit(&mut job.options)),
        Reply::Waited(jobs) => jobs.iter_mut().flatten().for_each(|job| visit(&mut job.options)),
        Reply::WaitingJobs(page) => page.jobs.iter_mut().for_each(|it| visit(&mut it.job.options)),
        Reply::Crons { crons, .. } => crons.iter_mut().for_each(|cron| visit(&mut cron.options)),
        Reply::ReadAt { reply, .. } => for_each_options(reply, visit),
        // A worker gets the values of its own attempts, and `AttemptRead` is already redacted.
        Reply::Reserved(_)
        | Reply::AttemptRead { .. }
        | Reply::Pong
        | Reply::Submitted(_)
        | Reply::SubmittedBatch(_)
        | Reply::Registered
        | Reply::ProcessRegistered { .. }
        | Reply::HeartbeatAck { .. }
        | Reply::LeasesRenewed { .. }
        | Reply::Leases { .. }
        | Reply::Updated(_)
        | Reply::Released { .. }
        | Reply::Cancelled(_)
        | Reply::Workers(_)
        | Reply::ClusterStatus(..)
        | Reply::Log(_)
        | Reply::Transferred { .. }
        | Reply::MembersChanged(_)
        | Reply::LevelHeld { .. }
        | Reply::Limits(_)
        | Reply::PurgePreview { .. }
        | Reply::KeysChanged
        | Reply::Tokens { .. }
        | Reply::Queues { .. }
        | Reply::QueueChanged(_)
        | Reply::Groups(_)
        | Reply::Retried(_)
        | Reply::Purged(_)
        | Reply::Watched(_)
        | Reply::WorkerChanged { .. }
        | Reply::BulkState(_)
        | Reply::BatchClosed(..)
        | Reply::ProgressNoted
        | Reply::CronAdded(_)
        | Reply::CronChanged(_)
        | Reply::Explained(_)
        | Reply::Output(_)
        | Reply::OutputWanted(_)
        | Reply::Usage(_)
        | Reply::Checkpoints(_)
        | Reply::WaitState(_)
        | Reply::SignalSent(_)
        | Reply::Owners(_)
        | Reply::Calls(_)
        | Reply::Declarations(_)
        | Reply::Workflow(_)
        | Reply::Resources(_)
        | Reply::NeedsChecked(_)
        | Reply::FullOutput(_)
        | Reply::UnusedOutputFiles(_)
        | Reply::Inputs(_)
        | Reply::Refused(_) => {}
    }
}

/// Filters a response, so that it shows only the queues and the values that `pass` may read.
#[must_use]
pub fn shown(pass: &Pass, mut reply: Reply) -> Reply {
    hide_values_in_reply(pass, &mut reply);
    // Only the node that admitted the caller knows who is reading.
    if let Reply::Owners(it) = &mut reply {
        (it.caller, it.is_admin) = (pass.name.to_string(), pass.role == Role::Admin);
        if pass.is_bound() {
            it.workers.clear();
        }
    }
    if !pass.is_bound() {
        return reply;
    }
    #[expect(clippy::wildcard_enum_match_arm, reason = "other responses need no filtering")]
    match reply {
        Reply::Job(job) if !pass.is_for(&job.queue) => Reply::Refused(job_not_found(job.id)),
        Reply::Usage(usage) if !pass.is_for(&usage.queue) => {
            Reply::Refused(job_not_found(usage.id))
        }
        Reply::Checkpoints(it) if !pass.is_for(&it.queue) => Reply::Refused(job_not_found(it.id)),
        Reply::Workflow(it) => match it.queues.iter().position(|queue| !pass.is_for(queue)) {
            None => Reply::Workflow(it),
            Some(0) => Reply::Refused(job_not_found(it.id)),
            Some(_) => Reply::Refused(permission_denied(format!(
                "the token of {} is limited to {}, but this workflow has jobs in other queues",
                pass.name,
                pass.queues_in_words()
            ))),
        },
        Reply::Explained(why) if !pass.is_for(&why.queue) => Reply::Refused(job_not_found(why.id)),
        Reply::Waited(results) => {
            let seen = results.into_iter();
            let seen = seen.map(|it| {
                it.and_then(|job| {
                    if pass.is_for(&job.queue) { Ok(job) } else { Err(job_not_found(job.id)) }
                })
            });
            Reply::Waited(seen.collect())
        }
        Reply::Jobs { mut jobs, more, after } => {
            jobs.retain(|job| pass.is_for(&job.queue));
            Reply::Jobs { jobs, more, after }
        }
        Reply::Queues { mut queues, more } => {
            queues.retain(|queue| pass.is_for(&queue.name));
            Reply::Queues { queues, more }
        }
        Reply::Leases { default, mut attempts, more } => {
            attempts.retain(|attempt| pass.is_for(&attempt.queue));
            Reply::Leases { default, attempts, more }
        }
        Reply::Crons { mut crons, more } => {
            crons.retain(|cron| pass.is_for(&cron.queue));
            Reply::Crons { crons, more }
        }
        Reply::ReadAt { index, reply } => match shown(pass, *reply) {
            refused @ Reply::Refused(_) => refused,
            reply => Reply::ReadAt { index, reply: Box::new(reply) },
        },
        reply => reply,
    }
}
