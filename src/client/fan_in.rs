//! Submits any number of jobs together with a callback that receives their results.

use std::collections::BTreeSet;

use crate::client::blocking;
use crate::client::client::Client;
use crate::client::error::{Error, Story, format_job_ids};
use crate::client::job::{Job, new_id};
use crate::client::json::TASK;
use crate::client::submit::order::Key;
use crate::jobs::dependencies::{AFTER_MAX, AfterFailed};
use crate::jobs::job::NewJob;
use crate::tasks;
use crate::types::JobId;
use crate::wire::message::{ATOMIC_JOBS_MAX, Code, Refusal};
use crate::wire::request::{BATCH_BYTES_MAX, job_bytes_max};

/// Maximum size of the jobs in one request. The remainder is for the request's own fields.
const CHUNK_BYTES_MAX: usize = BATCH_BYTES_MAX - 1024;

/// The ids that [`Client::submit_fan_in`] returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubmittedFanIn {
    /// The callback's id.
    pub id: JobId,
    /// The ids of the other jobs, in the order given.
    pub jobs: Vec<JobId>,
}

impl Client {
    /// Submits any number of jobs, and a callback whose inputs are their results in the same order.
    ///
    /// Create the callback with [`Task::fan_in`](crate::Task::fan_in) or [`Job::fan_in`]. Without
    /// jobs, it receives an empty list. If a job fails or is cancelled, the callback fails, unless
    /// it sets [`Job::after_failed`].
    ///
    /// Up to 256 jobs and 1 MiB are submitted atomically, and more may take several requests. More
    /// than 64 jobs form a batch, which a last request closes. If this future is dropped or the
    /// process dies before then, the callback stays pending until you cancel it.
    ///
    /// To make the call safe to repeat, set [`Job::id`] on the callback and on every job.
    ///
    /// ```no_run
    /// use raftq::{Client, Task};
    ///
    /// const SQUARE: Task<u64, u64> = Task::new("square");
    /// const SUM: Task<Vec<u64>, u64> = Task::new("sum");
    ///
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let sum = client.submit_fan_in(SQUARE.jobs(&[1, 2, 3])?, SUM.fan_in()).await?;
    /// assert_eq!(SUM.wait(&client, sum.id, None).await?, 14);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// After [`Error::Invalid`], nothing was sent. It is returned in these cases:
    /// - A job is invalid, is already in a batch, or has the id of another job.
    /// - The callback sets `after` or `hold`, or has an id although a job has none.
    ///
    /// Other errors are those of [`Client::submit_atomic`]. [`Refusal::item`] is the index in
    /// `jobs`, or the number of jobs for the callback. Jobs that were accepted may have run
    /// already. The client cancels them, except those with a [`Job::id`], and logs an error if it
    /// cannot. The callback never runs on only some of the jobs.
    pub async fn submit_fan_in(
        &self,
        jobs: impl IntoIterator<Item = Job>,
        callback: Job,
    ) -> Result<SubmittedFanIn, Error> {
        let plan = FanInPlan::new(jobs.into_iter().collect(), callback)?;
        let (client, keys) = (self.clone(), Key::ordering_keys_for_jobs(&plan.jobs));
        self.run_after_earlier_submits(
            keys,
            async move { client.send_fan_in_or_cancel(plan).await },
        )
        .await
    }

    async fn send_fan_in_or_cancel(&self, plan: FanInPlan) -> Result<SubmittedFanIn, Error> {
        let mut accepted = Vec::new();
        let Err(error) = plan.submit_jobs(self, &mut accepted).await else { return Ok(plan.ids) };
        // A job with a given id stays: a repeated submit would otherwise find it cancelled.
        accepted.retain(|id| !plan.given_ids.contains(id));
        if let Err(why) = self.cancel(&accepted).await {
            log::error!(
                "cannot cancel {} of an incomplete fan-in: {why}",
                format_job_ids(&accepted)
            );
        }
        Err(error)
    }
}

impl blocking::Client {
    /// See [`Client::submit_fan_in`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn submit_fan_in(
        &self,
        jobs: impl IntoIterator<Item = Job>,
        callback: Job,
    ) -> Result<SubmittedFanIn, Error> {
        tasks::block_on(self.as_async().submit_fan_in(jobs, callback))
    }
}

/// A validated fan-in.
struct FanInPlan {
    ids: SubmittedFanIn,
    /// The ids that the application chose, so their jobs may already exist.
    given_ids: BTreeSet<JobId>,
    /// In submission order: a callback follows its prerequisites, but precedes its batch.
    jobs: Vec<NewJob>,
    is_batch: bool,
}

impl FanInPlan {
    fn new(jobs: Vec<Job>, mut callback: Job) -> Result<Self, Error> {
        validate_fan_in(&jobs, &callback)
            .map_err(|why| Error::Invalid(format!("invalid fan-in: {why}")))?;
        let given_ids = jobs.iter().chain([&callback]).filter_map(|job| job.id).collect();
        let (id, is_batch) = (callback.id.unwrap_or_else(new_id), jobs.len() > AFTER_MAX);
        let jobs = jobs.into_iter().map(|job| if is_batch { job.in_batch(id) } else { job });
        let mut jobs = jobs.map(Job::into_new).collect::<Result<Vec<_>, _>>()?;
        let ids = SubmittedFanIn { id, jobs: jobs.iter().map(|job| job.id).collect() };
        if is_batch {
            // By default, a batch's callback would run even if a member failed.
            callback.options.after_failed.get_or_insert(AfterFailed::Fail);
            jobs.insert(0, callback.id(id).hold().into_new()?);
        } else {
            // The option is invalid without prerequisites.
            callback.options.after_failed.take_if(|_| jobs.is_empty());
            jobs.push(callback.id(id).after(ids.jobs.iter().copied()).into_new()?);
        }
        Ok(Self { ids, given_ids, jobs, is_batch })
    }

    /// Submits the jobs. `accepted` collects the id of every job that may exist as a result.
    async fn submit_jobs(&self, client: &Client, accepted: &mut Vec<JobId>) -> Result<(), Error> {
        let mut rest = self.jobs.as_slice();
        while !rest.is_empty() {
            let (part, later) = rest.split_at(atomic_chunk_len(rest));
            let results = client.send_atomic(part.to_vec()).await;
            if !results.as_ref().is_err_and(Error::is_definite) {
                accepted.extend(part.iter().map(|job| job.id));
            }
            let results = results.map_err(|error| self.remap_rejected_job_index(error, part))?;
            for (job, result) in part.iter().zip(results) {
                if !result.created && self.given_ids.contains(&job.id) {
                    check_existing_job_task_matches(client, job).await?;
                }
            }
            rest = later;
        }
        if self.is_batch {
            none_if_purged(client.close_batch(self.ids.id).await)?;
        }
        Ok(())
    }

    /// Converts [`Refusal::item`] from an index in `part` to an index in the caller's jobs.
    fn remap_rejected_job_index(&self, mut error: Error, part: &[NewJob]) -> Error {
        if let Error::Refused { refusal, .. } = &mut error {
            let rejected = refusal.item.and_then(|at| part.get(usize::try_from(at).ok()?));
            let index = |job: &NewJob| self.ids.jobs.iter().take_while(|id| **id != job.id).count();
            refusal.item = rejected.and_then(|job| index(job).try_into().ok());
        }
        error
    }
}

/// Rejects jobs that would give the callback other inputs than one per job.
fn validate_fan_in(jobs: &[Job], callback: &Job) -> Result<(), &'static str> {
    let mut ids = BTreeSet::new();
    if callback.options.hold || !callback.options.after.is_empty() {
        Err("the callback sets `after` or `hold`: remove the option")
    } else if jobs.iter().any(|job| job.options.batch.is_some()) {
        Err("a job sets `in_batch`: set the option on the callback instead")
    } else if callback.id.is_some() && jobs.iter().any(|job| job.id.is_none()) {
        Err("the callback has an id but a job has none, so a repeated submit would duplicate the \
             job: give every job an id")
    } else if !jobs.iter().chain([callback]).filter_map(|job| job.id).all(|id| ids.insert(id)) {
        Err("several jobs have the same id: give each job its own id")
    } else {
        Ok(())
    }
}

/// Returns how many of the first jobs fit in one atomic request, which is at least one.
fn atomic_chunk_len(jobs: &[NewJob]) -> usize {
    let totals = jobs.iter().take(ATOMIC_JOBS_MAX).scan(0, |bytes, job| {
        *bytes += job_bytes_max(job);
        Some(*bytes)
    });
    totals.take_while(|bytes| *bytes <= CHUNK_BYTES_MAX).count().max(1)
}

/// Returns `None` if a job that the cluster has accepted is gone: it finished and was purged.
fn none_if_purged<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.refusal().is_some_and(|it| it.code == Code::NotFound) => Ok(None),
        result => result.map(Some),
    }
}

/// The cluster ignores metadata when it compares jobs, so it cannot tell their tasks apart.
async fn check_existing_job_task_matches(client: &Client, job: &NewJob) -> Result<(), Error> {
    let id = job.id;
    let Some(existing) = none_if_purged(client.get(id).await)? else { return Ok(()) };
    let [ours, theirs] = [&job.options, &existing.options]
        .map(|options| options.as_ref().and_then(|options| options.meta.get(TASK)));
    if ours == theirs {
        return Ok(());
    }
    let refusal =
        Refusal::already_exists("the id belongs to another task: give each job its own id");
    let story = Story { what: format!("submit job {id}"), ids: vec![id], ..Story::default() };
    Err(Error::Refused { refusal: refusal.into(), story: story.into() })
}
