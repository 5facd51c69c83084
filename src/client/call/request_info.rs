//! Describes each [`Request`] in words, and lists the responses that are valid for it.

use crate::client::error::format_job_ids;
use crate::jobs::job::NewJob;
use crate::wire::calls::AnsweredBy;
use crate::wire::message::{Refusal, Reply, Request, Submitted, WAIT_MS_MAX};
use crate::wire::reads::Detail;

pub(crate) fn needs_leader(request: &Request) -> bool {
    request.answered_by() == AnsweredBy::Leader
}

/// Returns how long the node may hold a long poll.
pub(crate) fn long_poll_ms(request: &Request) -> Option<u64> {
    request.wait_ms().map(|ms| ms.min(WAIT_MS_MAX))
}

/// Returns whether `reply` has the right type for `request` and a result for each item.
pub(crate) fn is_valid_reply(request: &Request, reply: &Reply) -> bool {
    match (request, reply) {
        (_, Reply::Refused(_)) => true,
        (Request::By { request, .. }, reply) => is_valid_reply(request, reply),
        (Request::ReadAt { read, .. }, Reply::ReadAt { reply, .. }) => is_valid_reply(read, reply),
        (Request::ReadAt { read, .. }, Reply::Explained(_)) => is_valid_reply(read, reply),
        (Request::ReadAt { .. }, _) | (_, Reply::ReadAt { .. }) => false,
        _ if request.call().reply != reply.kind() => false,
        (Request::SubmitJob(job), Reply::Submitted(submitted)) => {
            submit_reply_matches_job(job, submitted)
        }
        (Request::GetJob { id, detail }, Reply::Job(job)) => {
            *id == job.id && job.record.is_none() == (*detail == Detail::Job)
        }
        (Request::WhyJob { id }, Reply::Explained(it)) => *id == it.id,
        (Request::SubmitBatch(jobs), Reply::SubmittedBatch(results)) => {
            jobs.len() == results.len()
                && jobs.iter().zip(results).all(|(job, result)| {
                    result
                        .as_ref()
                        .map_or(true, |submitted| submit_reply_matches_job(job, submitted))
                })
        }
        (Request::SubmitAtomic(jobs), Reply::SubmittedBatch(results)) => {
            let is_of = |(job, result): (&NewJob, &Result<Submitted, Refusal>)| {
                result.as_ref().is_ok_and(|submitted| submitted.id == job.id)
            };
            jobs.len() == results.len() && jobs.iter().zip(results).all(is_of)
        }
        (Request::UpdateJobStatus(_), Reply::Updated(results)) => results.len() == 1,
        (Request::BatchUpdateJobStatus(reports), Reply::Updated(results)) => {
            reports.len() == results.len()
        }
        (Request::Wait(wait, None), Reply::WaitState(signal)) => *wait.name == *signal.name,
        (Request::Call(call), Reply::Calls(page)) => {
            page.wait.as_ref().is_some_and(|wait| *call.name == *wait.name)
                && page.calls.iter().all(|it| *call.name == *it.name && it.from == 0)
        }
        // A page without progress would make its reader loop.
        (Request::ReadCalls { name, from, .. }, Reply::Calls(page)) => {
            page.calls.first().is_some_and(|it| {
                let has_progress = !it.results.is_empty() || *from >= it.count.unwrap_or(1);
                (&it.name, it.from) == (name, *from) && has_progress
            })
        }
        (Request::ListGroups { queues, .. }, Reply::Groups(all)) => queues.len() == all.len(),
        (_, Reply::Waited(results)) => request.jobs().len() == results.len(),
        (_, Reply::Cancelled(results)) => request.jobs().len() == results.len(),
        (_, Reply::Retried(results) | Reply::Purged(results)) => {
            request.jobs().len() == results.len()
        }
        _ => true,
    }
}

/// Returns whether `submitted` is a response for `job`. If the job has a unique key, the response
/// may contain another job's id.
fn submit_reply_matches_job(job: &NewJob, submitted: &Submitted) -> bool {
    let is_unique = job.options.as_ref().is_some_and(|options| options.unique.is_some());
    submitted.id == job.id || is_unique && !submitted.created
}

/// Describes a request briefly, for error messages.
pub(crate) fn describe_request(request: &Request) -> String {
    let words = request.call().words;
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other requests concern jobs or have no named target"
    )]
    let about = match request.plain() {
        Request::ChangeQueue { queue, .. }
        | Request::ChangeGroupRules { queue, .. }
        | Request::Declare { queue, .. }
        | Request::ChangeGroupException { queue, .. } => queue.to_string(),
        Request::ChangeWorker { worker, .. }
        | Request::ForgetWorker { worker }
        | Request::Heartbeat { worker, .. }
        | Request::Reserve { worker, .. } => worker.to_string(),
        Request::RegisterWorker(new, _) => new.worker.to_string(),
        Request::ReleaseJobs(release) => release.worker.to_string(),
        Request::AddCron(cron, ..) => cron.name.to_string(),
        Request::ChangeCron { name, .. } => name.to_string(),
        Request::TransferLeadership { to: Some(to) } => to.to_string(),
        other => match other.jobs().as_slice() {
            [] => return words.into(),
            ids => format_job_ids(ids),
        },
    };
    format!("{words} {about}")
}
