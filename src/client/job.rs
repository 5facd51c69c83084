//! A builder for a job to submit.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use crate::client::clock;
use crate::client::error::Error;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{Body, NewJob};
use crate::jobs::lease::Lease;
use crate::jobs::options::{Options, Setup, Tags, UniqueUntil};
use crate::types::{GroupName, JobId, Millis, QueueName, Tag, UniqueKey};

/// A job to submit.
///
/// Without [`Job::id`], each submit creates a new job. With an id (see [`new_id`]), submitting is
/// idempotent, even across processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    pub(super) id: Option<JobId>,
    queue: Option<String>,
    group: Option<String>,
    /// The task's name. It prefixes the unique key, so that tasks do not share keys.
    pub(super) task: Option<String>,
    body: Body,
    pub(super) options: Options,
}

impl Job {
    /// Creates a job that runs a program with arguments on a node's built-in worker.
    #[must_use]
    pub fn command<W: Into<String>>(words: impl IntoIterator<Item = W>) -> Self {
        let words = words.into_iter().map(Into::into).collect();
        Self {
            id: None,
            queue: None,
            group: None,
            task: None,
            body: Body::Command(words),
            options: Options::default(),
        }
    }

    /// Creates a job that passes `payload` to one of your own workers for `queue`.
    #[must_use]
    pub fn payload(queue: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        let (queue, body) = (Some(queue.into()), Body::Payload(payload.into()));
        Self { id: None, queue, group: None, task: None, body, options: Options::default() }
    }

    /// Sets the id, which must never be used for another job.
    #[must_use]
    pub fn id(mut self, id: JobId) -> Self {
        self.id = Some(id);
        self
    }

    /// Sets the queue. The default is `default`.
    #[must_use]
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.queue = Some(queue.into());
        self
    }

    /// Replaces all of the job's [`Options`].
    #[must_use]
    pub fn options(mut self, options: Options) -> Self {
        (self.options, self.group, self.task) = (options, None, None);
        self
    }

    /// Sets the customer, tenant or resource that the job belongs to: 1 to 256 bytes of text
    /// without control characters.
    ///
    /// The groups of a queue take turns, and the queue can limit each of them. See
    /// [`Client::change_group_rules`](crate::client::client::Client::change_group_rules).
    #[must_use]
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.group = Some(group.into());
        self
    }

    /// Sets the priority, from 0 to 9. Higher priorities run first. The default is 5.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.options.priority = priority;
        self
    }

    /// Delays the job's start by `delay`.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.options.delay_ms = Some(clock::ceil_ms(delay));
        self
    }

    /// Sets the earliest time at which the job may start.
    #[must_use]
    pub fn at(mut self, at: Millis) -> Self {
        self.options.at_ms = Some(at);
        self
    }

    /// Fails the job if it has not started within `ttl`. The period begins at the job's scheduled
    /// start time. For an unscheduled job, the period begins at submission.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl_ms = Some(clock::ceil_ms(ttl));
        self
    }

    /// Sets the time limit for each attempt. If an attempt exceeds the limit, the worker stops the
    /// attempt and reports it as failed.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout_ms = Some(clock::ceil_ms(timeout));
        self
    }

    /// Sets how many times the job is retried after a failed attempt.
    #[must_use]
    pub fn retries(mut self, retries: u32) -> Self {
        self.options.retries = retries;
        self
    }

    /// Fails the job if it is interrupted more than `max` times.
    ///
    /// A running job is interrupted when its worker or node is stopped. By default, the job
    /// restarts after every interruption.
    #[must_use]
    pub fn interruptions(mut self, max: u32) -> Self {
        self.options.interruptions = Some(max);
        self
    }

    /// Sets how long an attempt may run without contact with a leader, from 3 s to 24 h. If its
    /// host dies, the job also waits this long to restart.
    #[must_use]
    pub fn lease(self, lease: Duration) -> Self {
        self.modify_setup(|setup| setup.lease = Some(Lease::Fixed(clock::ceil_ms(lease))))
    }

    /// Lets the [lease](Job::lease) grow with the attempt's running time, whatever the cluster's
    /// default. See [`Lease::Auto`].
    #[must_use]
    pub fn auto_lease(self) -> Self {
        self.modify_setup(|setup| setup.lease = Some(Lease::Auto))
    }

    /// Fails the job with "outcome unknown" wherever it would be restarted, for example when its
    /// worker is lost. Conflicts with [`Job::retries`].
    #[must_use]
    pub fn at_most_once(self) -> Self {
        self.modify_setup(|setup| setup.at_most_once = true)
    }

    /// Makes the job take this many of its worker's slots.
    #[must_use]
    pub fn slots(self, slots: u32) -> Self {
        self.modify_setup(|setup| setup.slots = Some(slots).filter(|slots| *slots != 1))
    }

    /// Makes the job wait for an amount of a resource that workers declare. The amount of `mem` is
    /// in bytes, and is also a command's limit.
    ///
    /// ```
    /// let job = raftq::Job::command(["./train"]).slots(8).need("gpu", 1).need("mem", 24 << 30);
    /// ```
    #[must_use]
    pub fn need(self, name: &str, amount: u64) -> Self {
        self.modify_setup(|setup| setup.need = setup.need.with_amount(name, amount))
    }

    /// Sets the delay before the first retry. The delay doubles with each retry, up to `longest`.
    #[must_use]
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.options.backoff_ms = clock::ceil_ms(first);
        self.options.backoff_max_ms = clock::ceil_ms(longest);
        self
    }

    /// Adds a tag that a worker must have to run the job.
    #[must_use]
    pub fn tag(mut self, tag: Tag) -> Self {
        let tags = self.options.tags.as_slice().iter().cloned();
        self.options.tags = Tags::new(tags.chain([tag]));
        self
    }

    /// Sets a unique key, which the job holds until it finishes. While another job in the queue
    /// holds the key, a submit returns that job's id with `created: false`.
    #[must_use]
    pub fn unique(mut self, key: UniqueKey) -> Self {
        self.options.unique = Some(key);
        self
    }

    /// Cancels the job that currently holds the [`Job::unique`] key, and gives the key to this job.
    /// The old job must be waiting to start or to retry.
    ///
    /// The submit is rejected if the old job is running or has dependents.
    #[must_use]
    pub fn replace(mut self) -> Self {
        self.options.replace = true;
        self
    }

    /// Like [`Job::unique`], but holds the key for `time`, whether or not the job finishes.
    #[must_use]
    pub fn unique_for(self, key: UniqueKey, time: Duration) -> Self {
        let mut job = self.unique(key);
        job.options.unique_for_ms = Some(clock::ceil_ms(time));
        job
    }

    /// Like [`Job::unique`], but releases the key when the job starts. One more job with the key
    /// can then be submitted, and runs after this one has finished.
    #[must_use]
    pub fn unique_until_started(self, key: UniqueKey) -> Self {
        let mut job = self.unique(key);
        job.options.unique_until = UniqueUntil::Started;
        job
    }

    /// Adds jobs that must finish first, at most
    /// [`AFTER_MAX`](crate::jobs::dependencies::AFTER_MAX) in total.
    ///
    /// These jobs must exist when this job is submitted. By default, this job fails if one of them
    /// fails or is cancelled. See [`Job::after_failed`]. [`crate::Context::inputs`] returns their
    /// results in the order given here.
    #[must_use]
    pub fn after(mut self, ids: impl IntoIterator<Item = JobId>) -> Self {
        self.options.after = JobIds::ordered(self.options.after.in_order().chain(ids));
        self
    }

    /// Sets what happens when a prerequisite fails or is cancelled. The prerequisites are the jobs
    /// passed to [`Job::after`] and, for a callback, the jobs in its batch.
    #[must_use]
    pub fn after_failed(mut self, policy: AfterFailed) -> Self {
        self.options.after_failed = Some(policy);
        self
    }

    /// Makes this job the callback of a batch. This job's id identifies the batch. The callback
    /// runs after [`Client::close_batch`](crate::client::client::Client::close_batch), once all
    /// jobs of the batch have finished.
    #[must_use]
    pub fn hold(mut self) -> Self {
        self.options.hold = true;
        self
    }

    /// Adds the job to the batch of `callback`. A running job of a batch may add more jobs to it.
    #[must_use]
    pub fn in_batch(mut self, callback: JobId) -> Self {
        self.options.batch = Some(callback);
        self
    }

    /// Sets a metadata entry, which the handler reads with [`crate::Context::meta`]. A job has at
    /// most 16 entries of 2 KiB in total.
    ///
    /// Metadata is not part of the job's identity, so a repeated submit may have other metadata.
    #[must_use]
    pub fn meta(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.meta.insert(name, value);
        self
    }

    /// Sets the maximum size of the job's result or output, from 1 KiB to 1 MiB. The default is
    /// 16 KiB.
    #[must_use]
    pub fn keep_output(mut self, bytes: usize) -> Self {
        self.options.keep_output = Some(u32::try_from(bytes).unwrap_or(u32::MAX));
        self
    }

    /// Sets the command's working directory. A relative path is resolved against the node's command
    /// directory.
    #[must_use]
    pub fn chdir(self, dir: impl Into<String>) -> Self {
        self.modify_setup(|setup| setup.chdir = Some(dir.into()))
    }

    /// Sets an environment variable for the command. Only its worker, its owner and admins can read
    /// the value.
    #[must_use]
    pub fn env(self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.modify_setup(|setup| drop(setup.env.insert(name.into(), value.into())))
    }

    /// Sets the command's grace period between `SIGTERM` and `SIGKILL`.
    #[must_use]
    pub fn kill_after(self, grace: Duration) -> Self {
        self.modify_setup(|setup| setup.kill_after_ms = Some(clock::ceil_ms(grace)))
    }

    /// Sets the exit codes that count as success, in place of 0.
    #[must_use]
    pub fn ok_codes(self, codes: impl IntoIterator<Item = u8>) -> Self {
        self.modify_setup(|setup| setup.ok_codes.extend(codes))
    }

    /// Sets the exit codes that fail the job without a retry.
    #[must_use]
    pub fn final_codes(self, codes: impl IntoIterator<Item = u8>) -> Self {
        self.modify_setup(|setup| setup.final_codes.extend(codes))
    }

    /// Sets the command's standard input, at most
    /// [`STDIN_BYTES_MAX`](crate::jobs::options::STDIN_BYTES_MAX) bytes.
    #[must_use]
    pub fn stdin(self, input: impl Into<Bytes>) -> Self {
        self.modify_setup(|setup| setup.stdin = Some(input.into()))
    }

    /// Writes the command's stdout to a file on its host, instead of storing it with the job. The
    /// path is relative to the command's directory, and may contain `{id}` and `{attempt}`. Write
    /// `{{` or `}}` for a brace.
    #[must_use]
    pub fn stdout(self, path: impl Into<String>) -> Self {
        self.modify_setup(|setup| setup.stdout_path = Some(path.into()))
    }

    /// Like [`Job::stdout`], for stderr. Both may name the same file.
    #[must_use]
    pub fn stderr(self, path: impl Into<String>) -> Self {
        self.modify_setup(|setup| setup.stderr_path = Some(path.into()))
    }

    fn modify_setup(mut self, change: impl FnOnce(&mut Setup)) -> Self {
        let mut setup = self.options.setup.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        change(&mut setup);
        self.options.setup = setup.shared();
        self
    }

    /// Validates the job and converts it to its wire form.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] in these cases:
    /// - The queue name or the group is invalid.
    /// - The command is empty.
    /// - The body is too large.
    /// - An option is out of range.
    pub fn into_new(self) -> Result<NewJob, Error> {
        self.into_new_job_reusing_queue_name(None)
    }

    /// Like [`Job::into_new`], but reuses the name `known` if it is the job's queue.
    pub(super) fn into_new_job_reusing_queue_name(
        mut self,
        known: Option<&QueueName>,
    ) -> Result<NewJob, Error> {
        let queue = match &self.queue {
            Some(text) => QueueName::new_or_shared(text, known)
                .map_err(|error| Error::Invalid(format!("invalid queue name {text:?}: {error}")))?,
            None => QueueName::default(),
        };
        if let Some(text) = &self.group {
            let group = GroupName::new(text).map_err(|error| Error::Invalid(error.to_string()))?;
            self.options.group = Some(group);
        }
        if let (Some(task), Some(key)) = (&self.task, &self.options.unique) {
            let key = UniqueKey::new(&format!("{task}:{}", key.as_str()))
                .map_err(|error| Error::Invalid(format!("task name and unique key: {error}")))?;
            self.options.unique = Some(key);
        }
        let options = Options::shared(self.options);
        let job = NewJob { id: self.id.unwrap_or_else(new_id), queue, body: self.body, options };
        job.fault().map_or(Ok(job), |fault| Err(Error::Invalid(fault)))
    }
}

impl From<NewJob> for Job {
    fn from(job: NewJob) -> Self {
        let options = job.options.map_or_else(Options::default, Arc::unwrap_or_clone);
        let queue = Some(job.queue.as_str().into());
        Self { id: Some(job.id), queue, group: None, task: None, body: job.body, options }
    }
}

/// Generates a job id from the current time and 80 random bits (`wire-spec.md` §16).
#[must_use]
pub fn new_id() -> JobId {
    static LAST: Mutex<u128> = Mutex::new(0);
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    let fresh = u128::from_be_bytes(JobId::new(clock::wall_time(), fastrand::u128(..)).0);
    // Lists are sorted by id, so ids of the same millisecond must ascend too. A larger gap means
    // that the clock was set back, and the id then follows the clock.
    let is_just_behind = last.checked_sub(fresh).is_some_and(|gap| gap < 2 << ID_RANDOM_BITS);
    *last = if is_just_behind { *last + u128::from(fastrand::u64(1..)) } else { fresh };
    JobId(last.to_be_bytes())
}

/// The bits of an id that follow its timestamp.
const ID_RANDOM_BITS: u32 = 80;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_without_an_id_gets_a_new_id_for_each_submit() {
        let job = Job::command(["echo", "hello"]);
        let one = job.clone().into_new().unwrap();
        assert_ne!(one.id, job.into_new().unwrap().id);
        assert_eq!(one.queue, QueueName::default());
        assert_eq!(Job::from(one.clone()).into_new(), Ok(one));
    }

    #[test]
    fn generated_ids_increase_even_within_one_millisecond() {
        let ids: Vec<JobId> = (0..1000).map(|_| new_id()).collect();
        assert!(ids.is_sorted_by(|one, next| one < next));
    }

    #[test]
    fn payload_job_accepts_a_valid_lease_and_at_most_once() {
        let job = || Job::payload("q", "x").at_most_once();
        let options = job().lease(Duration::from_secs(60)).into_new().unwrap().options.unwrap();
        let setup = options.setup.as_ref().unwrap();
        assert_eq!((setup.lease, setup.at_most_once), (Some(Lease::Fixed(60_000)), true));
        assert!(job().auto_lease().into_new().is_ok());
        for invalid in [job().lease(Duration::from_secs(2)), job().retries(1)] {
            assert!(matches!(invalid.into_new(), Err(Error::Invalid(_))));
        }
    }

    #[test]
    fn invalid_job_is_rejected_locally() {
        let empty = Job::command(Vec::<String>::new()).into_new();
        assert!(matches!(empty, Err(Error::Invalid(text)) if text.contains("name a program")));
        let queue = Job::payload("no such/queue", "x").into_new();
        assert!(matches!(queue, Err(Error::Invalid(text)) if text.contains("no such/queue")));
    }
}
