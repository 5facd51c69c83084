//! Calls to child jobs, during which a job holds no slot (`wire-spec.md`, WAIT_FOR_CHILD).

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::client::inputs::InputSource;
use crate::client::job::{Job, new_id};
use crate::client::json::decode;
use crate::client::worker::call_error::CallError;
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::jobs::command_setup::Setup;
use crate::jobs::dependencies::array::{INDEX, element_id};
use crate::jobs::job::children::{
    ChildStatus, SavedCall, child_array, purged_child_error, result_ids,
};
use crate::jobs::job::{NewJob, Status};
use crate::types::JobId;
use crate::wire::message::{Code, Reply, Request};

impl Context {
    /// Submits `child` once, and returns its result as JSON.
    ///
    /// A call is a [step](Context::step) followed by a [wait](Context::wait_for), both named
    /// `name`. Until the child has finished, this returns a failure that suspends the job: pass it
    /// on with `?`. **When the job wakes, its handler starts again from the top.** `client` submits
    /// the child and reads its result, so it needs a submitter's token.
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
    /// prerequisites, or if its result was purged, was truncated or does not match `T`. An ordinary
    /// failure if the cluster rejects the submit for now. The inner error is the child's.
    pub async fn call<T: DeserializeOwned>(
        &self,
        client: &Client,
        name: &str,
        child: Job,
        timeout: Duration,
    ) -> Result<Result<T, CallError>, Failure> {
        let results = self.call_children(client, name, vec![child], false, timeout).await?;
        match results.map(|mut all| all.pop()) {
            Ok(Some(result)) => Ok(Ok(result)),
            Ok(None) => Err(unexpected_reply().into()),
            Err(error) => Ok(Err(error)),
        }
    }

    /// Like [`Context::call`], for up to 1,000 children that run in parallel. Returns their results
    /// in order, once all have finished. Every attempt must pass the same number of children.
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
        self.call_children(client, name, children.into_iter().collect(), true, timeout).await
    }

    async fn call_children<T: DeserializeOwned>(
        &self,
        client: &Client,
        name: &str,
        children: Vec<Job>,
        is_array: bool,
        timeout: Duration,
    ) -> Result<Result<Vec<T>, CallError>, Failure> {
        let call = self.submit_and_wait(client, name, children, is_array, timeout).await;
        call.map_err(|error| self.seal_with_error(error))
    }

    async fn submit_and_wait<T: DeserializeOwned>(
        &self,
        submitter: &Client,
        name: &str,
        children: Vec<Job>,
        is_array: bool,
        timeout: Duration,
    ) -> Result<Result<Vec<T>, CallError>, Failure> {
        let (wait, count) =
            (self.build_wait_request(name, timeout), is_array.then_some(children.len()));
        let mut exclusive = self.begin_wait(&wait).await?;
        let new = SavedCall::new(new_id(), count);
        let saved = self.step(name, || ready(Ok::<_, Failure>(new.clone()))).await?;
        let job_id = saved.child_id(name, count).map_err(Failure::final_)?;
        if children.is_empty() {
            return Ok(Ok(Vec::new()));
        }
        let jobs = build_children(job_id, self.id(), children, is_array)
            .map_err(|why| Failure::final_(format!("invalid call {name:?}: {why}")))?;
        let InputSource::Cluster(worker) = self.input_source().clone() else {
            let Some(sent) = self.resolve_test_wait(exclusive, &wait).await? else {
                return Ok(Err(CallError::TimedOut { job_id }));
            };
            let results =
                if is_array { decode(&sent.value) } else { decode(&sent.value).map(|it| vec![it]) };
            return results.map(Ok).map_err(Failure::final_);
        };
        let outcome = match self.take_resolved_wait(&worker, &wait, Some(job_id)).await {
            Some(outcome) => outcome,
            None => {
                self.prepare_new_wait(&mut exclusive, name).await?;
                if saved == new || !self.has_wait_record(&worker, name).await? {
                    self.submit_children(submitter, name, jobs).await?;
                }
                self.request_outcome(exclusive, worker, Request::waiting(wait, Some(job_id)))
                    .await?
            }
        };
        let status = match outcome.child_status {
            None => return Ok(Err(CallError::TimedOut { job_id })),
            Some(ChildStatus::Completed) => {
                return read_results(submitter, name, &result_ids(job_id, count)).await.map(Ok);
            }
            Some(ChildStatus::Purged) => {
                return Err(Failure::final_(purged_child_error(name, job_id)));
            }
            Some(ChildStatus::Failed) => Status::Failed,
            Some(ChildStatus::Cancelled) => Status::Cancelled,
        };
        let error = outcome.child_error.unwrap_or_default();
        Ok(Err(CallError::ChildFailed { job_id, status, error }))
    }

    /// Returns whether an earlier attempt has waited under this name, and so has submitted the
    /// child.
    async fn has_wait_record(&self, worker: &Client, name: &str) -> Result<bool, Failure> {
        let read =
            Request::ReadCheckpoints { id: self.id(), fence: Some(self.fence()), name: None };
        let Reply::Checkpoints(listing) = self.request_with_retries(worker, read).await? else {
            return Err(unexpected_reply().into());
        };
        Ok(listing.signals.iter().any(|it| it.is_wait_named(name)))
    }

    async fn submit_children(
        &self,
        client: &Client,
        name: &str,
        jobs: Vec<NewJob>,
    ) -> Result<(), Failure> {
        loop {
            self.check_not_abandoned()?;
            let Err(error) = client.submit_atomic(jobs.clone()).await else { return Ok(()) };
            let why = format!("cannot submit the call {name:?}: {error}");
            match (error.refusal().map(|refusal| refusal.code), &error) {
                // An earlier attempt has submitted the child, with other arguments.
                (Some(Code::AlreadyExists), _) => return Ok(()),
                (Some(Code::InvalidArgument), _) | (_, Error::Invalid(_)) => {
                    return Err(Failure::final_(why));
                }
                // The request has used up its timeout, so the loop needs no pause.
                _ if !error.is_definite() => {}
                _ => return Err(Failure::new(why)),
            }
        }
    }
}

/// Returns the jobs of a call's atomic submit.
fn build_children(
    id: JobId,
    parent: JobId,
    children: Vec<Job>,
    is_array: bool,
) -> Result<Vec<NewJob>, String> {
    let mut jobs = Vec::with_capacity(children.len());
    for (at, mut child) in (0..).zip(children) {
        if child.id.is_some() {
            return Err("a child cannot have its own id: omit it".into());
        }
        // An element must be valid as a child too.
        Arc::make_mut(child.options.setup.get_or_insert_default()).parent = Some(parent);
        if let Some(fault) = child.options.invalid_child_error() {
            return Err(fault);
        }
        child.id = Some(if is_array { element_id(id, at) } else { id });
        if is_array {
            let setup = child.options.setup.take().map(Arc::unwrap_or_clone).unwrap_or_default();
            child.options.setup = Setup { parent: None, ..setup }.shared();
            child = child.in_batch(id).meta(INDEX, at.to_string());
        }
        jobs.push(child.into_new().map_err(|error| error.to_string())?);
    }
    if is_array { child_array(id, parent, None, jobs) } else { Ok(jobs) }
}

/// Reads and decodes the results of completed jobs.
async fn read_results<T: DeserializeOwned>(
    client: &Client,
    name: &str,
    ids: &[JobId],
) -> Result<Vec<T>, Failure> {
    let jobs = client.wait(ids, None).await?;
    let each = ids.iter().zip(jobs).map(|(id, job)| {
        let job = match job {
            Ok(job) => job,
            Err(it) if it.code == Code::NotFound => {
                return Err(Failure::final_(purged_child_error(name, *id)));
            }
            Err(it) => {
                return Err(Failure::new(format!("cannot read the result of child {id}: {it}")));
            }
        };
        if job.status != Status::Completed {
            return Err(Failure::final_(purged_child_error(name, *id)));
        }
        if job.is_stdout_cut() {
            return Err(Failure::final_(job.truncation_message()));
        }
        let result = job.stdout();
        decode(if result.is_empty() { b"null" } else { &result }).map_err(|why| {
            Failure::final_(format!("the result of child {id} does not match its type: {why}"))
        })
    });
    each.collect()
}
