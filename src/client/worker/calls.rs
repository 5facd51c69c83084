//! Calls to child jobs, during which a job holds no slot (`wire-spec.md`, CALL).

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::call::children::{
    checked_request, is_rejected_with, is_unauthorized, wait_for_upgrade,
};
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::client::inputs::InputSource;
use crate::client::job::{Job, new_id};
use crate::client::json::{Decoder, decode};
use crate::client::worker::call_error::CallError;
use crate::client::worker::checkpoints::to_failure;
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::open_calls::WaitCall;
use crate::client::worker::test_attempt::signals::{TestCall, other_count_error};
use crate::jobs::checkpoints::limits::duplicate_name_error;
use crate::jobs::job::calls::{
    CallRequest, CallResults, CallsPage, Child, ChildResult, digests_of,
};
use crate::jobs::job::children::{ChildStatus, purged_child_error, truncated_result_error};
use crate::jobs::job::signals::Signal;
use crate::jobs::job::{NewJob, Status};
use crate::types::JobId;
use crate::wire::message::{Code, Reply, Request};

/// The outcome of each child, or else the error of the whole call.
pub(crate) type Settled<T> = Result<Vec<Result<T, CallError>>, CallError>;

/// What a call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    One,
    /// The results of a list, unless a child has not completed.
    All,
    /// The outcome of each child of a list.
    Settled,
}

impl Context {
    /// Runs `child` once, and returns its result as JSON.
    ///
    /// A call is a [step](Context::step) and a [wait](Context::wait_for), both named `name`. Until
    /// the child has finished, this returns a failure that suspends the job: pass it on with `?`.
    /// **When the job wakes, its handler starts again from the top,** and must pass the same task
    /// and payload. The child is cancelled at the timeout, or when this job ends.
    ///
    /// A call acts for this job's submitter. The credentials of `client` are used only for a
    /// child that the submitter or the worker's token does not allow.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raftq::{Client, Context, Failure, Job};
    ///
    /// async fn ship(job: Context, client: Client) -> Result<String, Failure> {
    ///     let child = Job::json("labels", &42)?;
    ///     let label = job.call(&client, "label", child, Duration::from_secs(3600)).await??;
    ///     Ok(label)
    /// }
    /// ```
    ///
    /// In a [`TestAttempt`](crate::TestAttempt), the signal `name` stands for the result.
    ///
    /// # Errors
    /// As for [`Context::wait_for`]. A final failure if the child has an id, a unique key or
    /// prerequisites, if it differs from that of an earlier attempt, or if its result was purged,
    /// was truncated or does not match `T`. An ordinary failure if the child is not permitted. A
    /// delayed retry while the cluster is below level 14. The inner error is the child's.
    pub async fn call<T: DeserializeOwned>(
        &self,
        client: &Client,
        name: &str,
        child: Job,
        timeout: Duration,
    ) -> Result<Result<T, CallError>, Failure> {
        match self.call_children(client, name, vec![child], Shape::One, timeout).await? {
            Ok(mut results) => results.pop().ok_or_else(|| unexpected_reply().into()),
            Err(error) => Ok(Err(error)),
        }
    }

    /// Like [`Context::call`], for up to 1,000 children that run in parallel. Returns their results
    /// in the order of `children`, once all have finished. Every attempt must pass the same
    /// children, in any order. In a test, the signal lists the results in the first attempt's
    /// order.
    ///
    /// # Errors
    /// As for [`Context::call`]. A final failure if the children exceed 2 MiB in total.
    pub async fn call_all<T: DeserializeOwned>(
        &self,
        client: &Client,
        name: &str,
        children: impl IntoIterator<Item = Job>,
        timeout: Duration,
    ) -> Result<Result<Vec<T>, CallError>, Failure> {
        let children = children.into_iter().collect();
        let settled = self.call_children(client, name, children, Shape::All, timeout).await?;
        Ok(settled.and_then(|results| results.into_iter().collect()))
    }

    /// Like [`Context::call_all`], but returns each child's own result or error, so that one
    /// failure withholds no other result.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use raftq::{Client, Context, Failure, Job};
    /// async fn count(job: Context, client: Client, files: Vec<Job>) -> Result<u64, Failure> {
    ///     let hour = Duration::from_secs(3600);
    ///     let pages = job.call_all_settled::<u64>(&client, "pages", files, hour).await??;
    ///     Ok(pages.into_iter().flatten().sum())
    /// }
    /// ```
    ///
    /// # Errors
    /// As for [`Context::call_all`]. The inner error is always [`CallError::TimedOut`].
    pub async fn call_all_settled<T: DeserializeOwned>(
        &self,
        client: &Client,
        name: &str,
        children: impl IntoIterator<Item = Job>,
        timeout: Duration,
    ) -> Result<Result<Vec<Result<T, CallError>>, CallError>, Failure> {
        let children = children.into_iter().collect();
        self.call_children(client, name, children, Shape::Settled, timeout).await
    }

    async fn call_children<T: DeserializeOwned>(
        &self,
        submitter: &Client,
        name: &str,
        children: Vec<Job>,
        shape: Shape,
        timeout: Duration,
    ) -> Result<Settled<T>, Failure> {
        let call = async {
            let (exclusive, call) = self.begin_call(name, children, shape, timeout).await?;
            let InputSource::Cluster(worker) = self.input_source() else {
                return self.call_in_test(exclusive, call).await;
            };
            self.call_in_cluster(exclusive, [worker, submitter], call, shape, decode).await
        };
        // The box keeps the future of every calling handler small.
        Box::pin(call).await.map_err(|error| self.seal_with_error(error))
    }

    /// Checks that the attempt may make a call, and claims its name.
    pub(super) async fn begin_call(
        &self,
        name: &str,
        children: Vec<Job>,
        shape: Shape,
        timeout: Duration,
    ) -> Result<(WaitCall, CallRequest), Failure> {
        let wait = self.build_wait_request(name, timeout);
        let exclusive = self.begin_wait(&wait).await?;
        self.step_tracker().mark_has_steps();
        if !self.checkpoint_cache().lock_state().used.insert(name.into()) {
            return Err(Failure::final_(duplicate_name_error(name)));
        }
        let each = children.into_iter().map(|child| build_child(child, self.id()));
        let jobs = each.collect::<Result<Vec<_>, _>>().map_err(|why| invalid(name, &why))?;
        let digests = digests_of(&jobs);
        Ok((
            exclusive,
            CallRequest { jobs, digests, ..CallRequest::new(wait, shape != Shape::One) },
        ))
    }

    pub(super) async fn call_in_cluster<T>(
        &self,
        exclusive: WaitCall,
        [worker, submitter]: [&Client; 2],
        call: CallRequest,
        shape: Shape,
        decode: Decoder<T>,
    ) -> Result<Settled<T>, Failure> {
        let (name, count) = (Arc::clone(&call.name), count_of(&call));
        let (outcome, first) = self.replay_or_call(exclusive, worker, submitter, call).await?;
        if let Some(error) = error_of_whole_call(outcome, shape, count)? {
            return Ok(Err(error));
        }
        let results = self.read_results(worker, &name, count, first).await?;
        results.into_iter().map(|it| settle(&name, it, decode)).collect::<Result<_, _>>().map(Ok)
    }

    /// Returns the outcome of a call, and its first results if they are known.
    async fn replay_or_call(
        &self,
        mut exclusive: WaitCall,
        worker: &Client,
        submitter: &Client,
        call: CallRequest,
    ) -> Result<(Signal, Option<CallResults>), Failure> {
        let name = Arc::clone(&call.name);
        let is_new = match self.take_resolved_wait(worker, &call.wait(), true).await {
            Some(timeout) if timeout.child_status.is_none() => return Ok((timeout, None)),
            Some(outcome) => {
                let cached = self.checkpoint_cache().lock_state().call_results.remove(&*name);
                let first = match cached {
                    Some(first) => first,
                    None => self.read_page(worker, &name, 0).await?,
                };
                // A job that has submitted its children itself has left no digests.
                let is_same = first.digests.is_empty() || first.digests == call.digests;
                if is_same && first.count == count_of(&call) {
                    return Ok((outcome, Some(first)));
                }
                false
            }
            None => {
                self.prepare_new_wait(&mut exclusive, &name).await?;
                true
            }
        };
        let (worker, submitter) = (worker.clone(), submitter.clone());
        self.finish_wait_in_task(exclusive, |job| async move {
            let result = job.send_call(&worker, &submitter, call).await?;
            let CallsPage { wait, mut calls } = job.page_or_failure(&name, result)?;
            let outcome = job.outcome_or_suspend(wait.ok_or_else(unexpected_reply)?, is_new)?;
            Ok((outcome, calls.pop()))
        })
        .await
    }

    /// Sends a call, without its children if the cluster has them.
    async fn send_call(
        &self,
        worker: &Client,
        submitter: &Client,
        mut call: CallRequest,
    ) -> Result<Result<Reply, Error>, Failure> {
        let (name, jobs) = (Arc::clone(&call.name), std::mem::take(&mut call.jobs));
        let checked = |call| checked_request(call).map_err(|why| invalid(&name, &why));
        let is_made = self.checkpoint_cache().lock_state().made_calls.remove(&*name);
        if is_made {
            match self.request_until_decided(worker, checked(call.clone())?).await? {
                Err(error) if is_rejected_with(&error, Code::NotFound) => {}
                result => return Ok(result),
            }
        }
        let token = submitter.token_to_present_through(worker);
        let request = checked(CallRequest { jobs, token, ..call })?;
        let denied = match self.request_until_decided(worker, request.clone()).await? {
            Err(error) if is_rejected_with(&error, Code::PermissionDenied) => error,
            result => return Ok(result),
        };
        // An admin by socket or certificate has no token to present.
        match submitter.request(request.clone()).await {
            Err(error) if is_unauthorized(&error) => Ok(Err(denied)),
            Err(error) if error.is_retryable() || !error.is_definite() => {
                self.request_until_decided(submitter, request).await
            }
            result => Ok(result),
        }
    }

    fn page_or_failure(
        &self,
        name: &str,
        result: Result<Reply, Error>,
    ) -> Result<CallsPage, Failure> {
        let reply =
            result.map_err(|error| match wait_for_upgrade(&error, name, self.attempt()) {
                Some((delay, why)) => Failure::retry_after(delay, why),
                None => to_failure(error),
            })?;
        let Reply::Calls(page) = reply else { return Err(unexpected_reply().into()) };
        Ok(*page)
    }

    /// Reads a call's results from an index on, and caches those of the later calls in the page.
    async fn read_page(
        &self,
        worker: &Client,
        name: &str,
        from: u32,
    ) -> Result<CallResults, Failure> {
        let (job, fence) = (self.id(), self.fence());
        let read = Request::ReadCalls { job, fence, name: name.into(), from };
        let page = self.page_or_failure(name, self.request_until_decided(worker, read).await?)?;
        let mut calls = page.calls.into_iter();
        let own = calls.next().ok_or_else(unexpected_reply)?;
        self.checkpoint_cache().lock_state().call_results =
            calls.map(|it| (it.name.clone(), it)).collect();
        Ok(own)
    }

    /// Returns all results of a call, of which `first` may have some.
    async fn read_results(
        &self,
        worker: &Client,
        name: &str,
        count: Option<u32>,
        first: Option<CallResults>,
    ) -> Result<Vec<ChildResult>, Failure> {
        let mut part = match first {
            Some(first) => first,
            None => self.read_page(worker, name, 0).await?,
        };
        if part.count != count {
            return Err(Failure::final_(other_count_error(name, part.count, count)));
        }
        let mut results = Vec::new();
        loop {
            let next = part.next_index();
            results.append(&mut part.results);
            let Some(from) = next else { return Ok(results) };
            part = self.read_page(worker, name, from).await?;
        }
    }

    /// Makes a call in a unit test, where a signal stands for the results.
    async fn call_in_test<T: DeserializeOwned>(
        &self,
        mut exclusive: WaitCall,
        call: CallRequest,
    ) -> Result<Settled<T>, Failure> {
        let (wait, name) = (call.wait(), Arc::clone(&call.name));
        let now =
            TestCall { child: new_id(), count: count_of(&call), digests: call.digests.clone() };
        checked_request(call).map_err(|why| invalid(&name, &why))?;
        let (earlier, has_timed_out) = {
            let mut state = self.checkpoint_cache().lock_state();
            if state.saved.contains_key(&*name) {
                return Err(invalid(&name, "an earlier attempt has saved this name: use another"));
            }
            (state.test_signals.record_call(&name, &now), state.test_signals.has_timed_out(&name))
        };
        let first = earlier.as_ref().unwrap_or(&now);
        let positions = match has_timed_out {
            true => Vec::new(),
            false => first.positions_of(&now, &name).map_err(Failure::final_)?,
        };
        if first.count == Some(0) {
            if earlier.is_none() {
                self.prepare_new_wait(&mut exclusive, &name).await?;
                self.checkpoint_cache().lock_state().has_progress = true;
            }
            return Ok(Ok(Vec::new()));
        }
        let Some(sent) = self.resolve_test_wait(exclusive, &wait).await? else {
            return Ok(Err(CallError::TimedOut { job_id: first.child, reason: None }));
        };
        let results: Result<Vec<T>, _> = match now.count {
            Some(_) => decode(&sent.value),
            None => decode(&sent.value).map(|one| vec![one]),
        };
        let mut results: Vec<_> = results.map_err(Failure::final_)?.into_iter().map(Some).collect();
        let each = positions.into_iter().map(|at| results.get_mut(at)?.take().map(Ok));
        let results = each.collect::<Option<_>>();
        results.map(Ok).ok_or_else(|| invalid(&name, "its signal has fewer results than children"))
    }
}

fn invalid(name: &str, why: &str) -> Failure {
    Failure::final_(format!("invalid call {name:?}: {why}"))
}

fn count_of(call: &CallRequest) -> Option<u32> {
    call.is_array.then(|| u32::try_from(call.jobs.len()).unwrap_or(u32::MAX))
}

fn build_child(child: Job, parent: JobId) -> Result<Child, String> {
    if child.id.is_some() {
        return Err("a child cannot have its own id: omit it".into());
    }
    // The leader links the child, but a unit test has none.
    let mut linked = child.options.clone();
    Arc::make_mut(linked.setup.get_or_insert_default()).parent = Some(parent);
    linked.invalid_child_error().map_or(Ok(()), Err)?;
    let NewJob { queue, body, options, .. } = child.into_new().map_err(|it| it.to_string())?;
    Ok(Child { queue, body, options })
}

/// Returns the error that a call returns in place of all its results, if there is one.
fn error_of_whole_call(
    Signal { name, child, child_status, child_error, awaits_room, .. }: Signal,
    shape: Shape,
    count: Option<u32>,
) -> Result<Option<CallError>, Failure> {
    let job_id = child.unwrap_or_default();
    let status = match child_status {
        None => {
            let reason = child_error.filter(|_| awaits_room);
            return Ok(Some(CallError::TimedOut { job_id, reason }));
        }
        // An empty list has no array.
        Some(ChildStatus::Purged) if count != Some(0) => {
            return Err(Failure::final_(purged_child_error(&name, job_id)));
        }
        Some(ChildStatus::Completed | ChildStatus::Purged) => return Ok(None),
        Some(ChildStatus::Failed) => Status::Failed,
        Some(ChildStatus::Cancelled) => Status::Cancelled,
    };
    let error = CallError::ChildFailed { job_id, status, error: child_error.unwrap_or_default() };
    Ok((shape != Shape::Settled).then_some(error))
}

/// Decodes the outcome of one child. The outer error fails the job.
fn settle<T>(
    name: &str,
    ChildResult { id, status, result, cut, error, .. }: ChildResult,
    decode: Decoder<T>,
) -> Result<Result<T, CallError>, Failure> {
    let status = match status {
        ChildStatus::Purged => return Err(Failure::final_(purged_child_error(name, id))),
        ChildStatus::Completed if cut => return Err(Failure::final_(truncated_result_error(id))),
        ChildStatus::Completed => {
            return decode(if result.is_empty() { b"null" } else { &result }).map(Ok).map_err(
                |why| {
                    Failure::final_(format!(
                        "the result of child {id} does not match its type: {why}"
                    ))
                },
            );
        }
        ChildStatus::Failed => Status::Failed,
        ChildStatus::Cancelled => Status::Cancelled,
    };
    Ok(Err(CallError::ChildFailed { job_id: id, status, error: error.unwrap_or_default() }))
}
