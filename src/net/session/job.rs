//! The session of a command that presented a job token.
//!
//! This code is separate from ordinary sessions, so that a command can make only the requests
//! listed here.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use crate::jobs::access::Pass;
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::jobs::job::JobView;
use crate::jobs::options::hidden_values::hide_values;
use crate::net::auth::job_token::AttemptId;
use crate::net::auth::login;
use crate::net::connection;
use crate::net::connection::Frames;
use crate::net::full_output;
use crate::net::job_output;
use crate::net::replica_queries;
use crate::net::session::forward;
use crate::net::shared::Ctx;
use crate::net::stalls::InputEpochTracker;
use crate::types::JobId;
use crate::wire::message::{Code, Refusal, Reply, Request};
use crate::wire::output::{Asker, ReadOutput, ServedBy, Source};
use crate::wire::reads::Consistency;
use crate::wire::rights;

/// Serves requests one at a time until the client disconnects.
pub(super) async fn serve_job_token_session(
    ctx: &Arc<Ctx>,
    mut frames: Frames,
    mut arrivals: InputEpochTracker,
    attempt: AttemptId,
) {
    loop {
        let next = poll_fn(|cx| {
            let read_in = arrivals.epoch_before_read(cx);
            let next = connection::poll_next_frame(&mut frames, cx);
            if next.is_pending() && frames.read_buffer().is_empty() {
                arrivals.record_empty_read(read_in);
            }
            next
        });
        let Ok(Some(frame)) = next.await else { return };
        let epoch = arrivals.input_epoch();
        // A command that pipelines requests must not monopolize the thread.
        async_std::task::yield_now().await;
        let reply = match (Request::from_frame(&frame), epoch.ensure_no_stall_since()) {
            (Ok(request @ Request::Ping), _) | (Ok(request), Ok(())) => {
                respond(ctx, attempt, request).await.unwrap_or_else(Reply::Refused)
            }
            (Ok(_), Err(refusal)) => Reply::Refused(refusal),
            (Err(error), _) if error.is_skippable() => continue,
            (Err(error), _) => Reply::Refused(error.into()),
        };
        let frame = [reply.to_frame(frame.corr)];
        if connection::write(&mut frames, frame, ctx.config.patience.write).await.is_err() {
            return;
        }
    }
}

pub(super) async fn respond(
    ctx: &Arc<Ctx>,
    attempt: AttemptId,
    mut request: Request,
) -> Result<Reply, Refusal> {
    if request.restrict_to_job_token((attempt.job, attempt.fence)) {
        let pass = Arc::new(Pass::full(""));
        return Ok(forward::forward_to_leader(ctx, &pass, request).await);
    }
    #[expect(clippy::wildcard_enum_match_arm, reason = "everything else is denied")]
    let ids = match &request {
        Request::Ping => return Ok(Reply::Pong),
        &Request::ReadCalls { job, fence, .. } if (job, fence) == (attempt.job, attempt.fence) => {
            return replica_queries::reply(ctx, request, Duration::ZERO).await;
        }
        Request::ReadInputs(read) if read.id == attempt.job => {
            let read = ReadInputs { fence: Some(attempt.fence), ..*read };
            return replica_queries::reply(ctx, Request::ReadInputs(read), Duration::ZERO).await;
        }
        Request::ReadInputs(read) => {
            return read_prerequisite_array_results(ctx, attempt, *read).await;
        }
        Request::ReadCheckpoints { id, name, .. } if *id == attempt.job => {
            let fence = Some(attempt.fence);
            let read = Request::ReadCheckpoints { id: *id, fence, name: name.clone() };
            return replica_queries::reply(ctx, read, Duration::ZERO).await;
        }
        Request::ReadOutput(read) if read.served_by == ServedBy::AnyNode => {
            return read_output(ctx, attempt, read.clone()).await;
        }
        &Request::ReadFullOutput { id, fence, from, .. } => {
            login::check_job_token_can_read(ctx, attempt, vec![id]).await?;
            let (ctx, pass) = (Arc::clone(ctx), Arc::new(Pass::full("")));
            return full_output::serve_read(ctx, pass, (id, fence), from, Asker::Client).await;
        }
        Request::ReadAt { consistency: Consistency::AtIndex(_), .. } | Request::By { .. } => None,
        request => matches!(request.plain(), Request::GetJob { .. } | Request::WaitJobs { .. })
            .then(|| request.jobs()),
    };
    login::check_job_token_can_read(ctx, attempt, ids.ok_or_else(login::job_token_scope_error)?)
        .await?;
    let wait = Duration::from_millis(request.wait_ms().unwrap_or_default());
    let mut reply = replica_queries::reply(ctx, request, wait).await?;
    redact_other_jobs(&mut reply, attempt.job);
    rights::for_each_options(&mut reply, &hide_values);
    Ok(reply)
}

/// Reads the inputs of another job, which must be an array that the attempt waits for.
pub(crate) async fn read_prerequisite_array_results(
    ctx: &Arc<Ctx>,
    attempt: AttemptId,
    read: ReadInputs,
) -> Result<Reply, Refusal> {
    login::check_job_token_can_read(ctx, attempt, vec![read.id]).await?;
    let is_array = replica_queries::queue(ctx, Consistency::Stale, move |machine| {
        machine.job(read.id).is_some_and(|job| job.is_array())
    });
    if !is_array.await? {
        return Err(login::job_token_scope_error());
    }
    let read = Request::ReadInputs(ReadInputs { fence: None, ..read });
    let reply = replica_queries::reply(ctx, read, Duration::ZERO).await?;
    let Reply::Inputs(page) = &reply else { return Ok(reply) };
    let elements = page.inputs.iter().map(|element| element.id).collect();
    match login::check_job_token_can_read(ctx, attempt, elements).await {
        Err(refusal) if refusal.code == Code::PermissionDenied => {
            let text = "a job token reads only the elements in the queue of their array or of its \
                        own job: run `raftq inputs ID` with a token for all queues";
            Err(Refusal::new(Code::PermissionDenied, text))
        }
        checked => checked.map(|()| reply),
    }
}

async fn read_output(
    ctx: &Arc<Ctx>,
    attempt: AttemptId,
    read: ReadOutput,
) -> Result<Reply, Refusal> {
    let id = read.id;
    login::check_job_token_can_read(ctx, attempt, vec![id]).await?;
    let reply = job_output::read(Arc::clone(ctx), Arc::new(Pass::full("")), read).await;
    if matches!(&reply, Reply::Output(output) if output.source == Source::Elsewhere) {
        return Err(Refusal::failed_precondition(format!(
            "job {id} is running on another node, which does not accept this job token: wait for \
             the job to finish"
        )));
    }
    Ok(reply)
}

/// Removes the command, payload and options, which may contain secrets, and all that a record adds
/// to a job. The job `own` is left intact.
fn redact_other_jobs(reply: &mut Reply, own: JobId) {
    let redact_job = |job: &mut JobView| {
        if job.id != own {
            (job.body, job.options, job.preview) = (None, None, None);
            job.record = job.record.is_some().then(Box::default);
        }
    };
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other reply is requested here")]
    match reply {
        Reply::Job(job) => redact_job(job),
        Reply::Waited(jobs) => jobs.iter_mut().flatten().for_each(redact_job),
        Reply::ReadAt { reply, .. } => redact_other_jobs(reply, own),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::{Command, Stamped};
    use crate::jobs::job::{Body, NewJob};
    use crate::queue::machine::Machine;
    use crate::types::{Index, Millis, QueueName};

    #[test]
    fn records_of_other_jobs_are_redacted_for_a_job_token() {
        let (id, mut machine) = (JobId([1; 16]), Machine::new());
        let job = NewJob::plain(id, QueueName::default(), Body::Payload("secret".into()));
        machine
            .apply(Index(1), &Stamped { now: Millis(1), command: Command::SubmitJob(vec![job]) });
        let whole = machine.view_with_record(id).unwrap();
        assert!(whole.record().usage.is_some() && whole.body.is_some());
        let reduced = JobView { body: None, record: Some(Box::default()), ..whole.clone() };
        let reply = |job: &JobView| Reply::Job(Box::new(job.clone()));
        for (own, expected) in [(id, &whole), (JobId([2; 16]), &reduced)] {
            let mut shown = reply(&whole);
            redact_other_jobs(&mut shown, own);
            assert_eq!(shown, reply(expected));
        }
    }
}
