//! Sends each submit after the earlier ones of its group and unique key.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::task::Poll;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::client::client::{Client, unexpected_reply};
use crate::client::clock;
use crate::client::error::{Error, Story, format_job_ids};
use crate::client::moment::Moment;
use crate::client::submit::batch::BATCH_BYTES;
use crate::client::submit::order::{Key, SubmitOrder, WaitOutcome};
use crate::jobs::job::NewJob;
use crate::tasks;
use crate::types::JobId;
use crate::wire::message::{Refusal, Reply, Request, Submitted};

/// The result of a job in a shared request, or `None` if the job must be sent again.
type Resolution = Option<Result<Submitted, Error>>;

impl Client {
    /// Submits a job that has these keys. It shares a request with the submits that wait with it.
    pub(in crate::client) fn submit_in_order(
        &self,
        order: &Arc<SubmitOrder>,
        keys: BTreeSet<Key>,
        job: NewJob,
    ) -> BoxFuture<'static, Result<Reply, Error>> {
        let (client, order, began) = (self.clone(), Arc::clone(order), clock::now());
        let (ticket, deadline) =
            (order.enqueue(keys, Some(job.clone())), began.after(self.request_timeout));
        let submit = async move {
            let mut has_shared = false;
            loop {
                match ticket.wait_for_turn(deadline).await {
                    WaitOutcome::First if clock::now() < deadline => {}
                    WaitOutcome::First | WaitOutcome::TimedOut => {
                        return Err(ordering_wait_timeout_error(vec![job.id], began));
                    }
                    WaitOutcome::Resolved(result) => return result.map(Reply::Submitted),
                }
                // Alone, a rejected job is retried with the usual backoff.
                let shared =
                    if has_shared { None } else { ticket.take_jobs_to_send_together(BATCH_BYTES) };
                let Some(jobs) = shared else { break };
                has_shared = true;
                // The other submits need the response even if this one is dropped.
                tasks::spawn(client.clone().send_merged_submits(
                    Arc::clone(&order),
                    jobs,
                    deadline,
                ));
            }
            client.call_with_deadline(Request::SubmitJob(job), None, deadline).await
        };
        run_detached(submit.boxed()).boxed()
    }

    /// Runs `submit` once the earlier submits with any of these keys have finished.
    pub(in crate::client) async fn run_after_earlier_submits<T: Send + 'static>(
        &self,
        keys: BTreeSet<Key>,
        submit: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let Some(order) = self.order.as_ref().filter(|_| !keys.is_empty()) else {
            return submit.await;
        };
        let (ticket, began) = (order.enqueue(keys, None), clock::now());
        let deadline = began.after(self.request_timeout);
        let submit = async move {
            let WaitOutcome::First = ticket.wait_for_turn(deadline).await else {
                return Err(ordering_wait_timeout_error(Vec::new(), began));
            };
            submit.await
        };
        run_detached(submit.boxed()).await
    }

    async fn send_merged_submits(
        self,
        order: Arc<SubmitOrder>,
        jobs: Vec<(u64, NewJob)>,
        deadline: Moment,
    ) {
        let (numbers, jobs): (Vec<u64>, Vec<NewJob>) = jobs.into_iter().unzip();
        let ids: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
        let mut decisions =
            match self.call_with_deadline(Request::SubmitBatch(jobs), None, deadline).await {
                Ok(Reply::SubmittedBatch(results)) => outcomes_from_results(&ids, results),
                Ok(_) => outcomes_from_error(&ids, &unexpected_reply()),
                Err(error) => outcomes_from_error(&ids, &error),
            };
        // Backwards, so that the first submit finds the others ready for its next request.
        decisions.resize(numbers.len(), None);
        for (number, decision) in numbers.into_iter().zip(decisions).rev() {
            order.complete_or_requeue(number, decision);
        }
    }
}

/// Runs a submit in the background, because a caller that stops polling must not block later
/// submits. The first poll is immediate, so other requests do not overtake it. Safe to cancel.
async fn run_detached<T: Send + 'static>(mut submit: BoxFuture<'static, T>) -> T {
    if let Poll::Ready(result) = futures::poll!(&mut submit) {
        return result;
    }
    let (remote, handle) = submit.remote_handle();
    tasks::spawn(remote);
    handle.await
}

/// Interprets the results of a shared request. A job is not resent if it would then follow a later
/// job.
fn outcomes_from_results(
    ids: &[JobId],
    results: Vec<Result<Submitted, Refusal>>,
) -> Vec<Resolution> {
    let may_exist =
        |result: &Result<_, Refusal>| result.as_ref().map_or_else(|no| no.unknown, |_| true);
    let last_accepted = results.iter().rposition(may_exist);
    let decide = |(at, (id, result)): (usize, (&JobId, Result<Submitted, Refusal>))| {
        let refusal = match result {
            Ok(submitted) => return Some(Ok(submitted)),
            Err(refusal) => Refusal { item: None, ..refusal },
        };
        let story = Story { attempts: 1, last: refusal.to_string(), ..Story::default() };
        let story = Box::new(submit_error_context(vec![*id], story));
        if refusal.unknown {
            return Some(Err(Error::Unknown(story)));
        }
        let is_resent = refusal.is_retryable() && last_accepted < Some(at);
        (!is_resent).then(|| Err(Error::Refused { refusal: Box::new(refusal), story }))
    };
    ids.iter().zip(results).enumerate().map(decide).collect()
}

/// Interprets the failure of a whole shared request, which had the first job's deadline. A
/// permanent rejection may be due to any job, so each is resent.
fn outcomes_from_error(ids: &[JobId], error: &Error) -> Vec<Resolution> {
    let count = if error.is_definite() { usize::from(error.is_retryable()) } else { ids.len() };
    let decide = |id: &JobId| {
        let mut error = error.clone();
        if let Error::Refused { story, .. }
        | Error::Unreachable(story)
        | Error::NoLeader(story)
        | Error::Unknown(story)
        | Error::Timeout(story) = &mut error
        {
            **story = submit_error_context(vec![*id], std::mem::take(story.as_mut()));
        }
        Some(Err(error))
    };
    ids.iter().take(count).map(decide).collect()
}

fn ordering_wait_timeout_error(ids: Vec<JobId>, began: Moment) -> Error {
    let last = "it waited for an earlier submit of its group or unique key".into();
    let story = Story { waited: clock::now().since(began), last, ..Story::default() };
    Error::Timeout(Box::new(submit_error_context(ids, story)))
}

fn submit_error_context(ids: Vec<JobId>, story: Story) -> Story {
    let jobs = if ids.is_empty() { "jobs".into() } else { format_job_ids(&ids) };
    Story { what: format!("submit {jobs}"), ids, ..story }
}
