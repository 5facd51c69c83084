//! Wraps the client library for one run of the program, and converts its errors to failures.

mod job;
mod outage;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::cli::support::addresses::{Origin, Target};
use crate::cli::support::credentials;
use crate::cli::support::exit::{Effect, Exit, Failure, exit_of, narrate};
use crate::client::blocking::{Client, OutputReader, Watcher};
use crate::client::bulk_changes::{ArrayElements, DependencyInfo};
use crate::client::client::{Builder, CallOptions};
use crate::client::error::Error;
use crate::client::job::new_id;
use crate::client::watch::From;
use crate::format::display::{plain, quote};
use crate::jobs::access::{KeyChange, TokenView};
use crate::jobs::bulk::RetryMode;
use crate::jobs::change::Event;
use crate::jobs::command::Limits;
use crate::jobs::cron::{CronChange, CronView, MissedChoice, NewCron, Placing};
use crate::jobs::groups::RejectedGroups;
use crate::jobs::intake::Intake;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::output_event::Heard;
use crate::jobs::job::owners::OwnerSettings;
use crate::jobs::job::{JobView, NewJob, Status};
use crate::jobs::limits::LimitsChange;
use crate::jobs::next_step::AttemptNote;
use crate::jobs::queue_rules::QueueChange;
use crate::types::{CronName, Index, JobId, NodeId, QueueName, WorkerId};
use crate::wire::crons::{CronAdded, CronChanged};
use crate::wire::health::{Finding, Health, kinds};
use crate::wire::members::{MemberChange, MembersChanged};
use crate::wire::message::{
    ClusterStatus, Filter, LogLine, QueueChanged, QueueView, Refusal, Reply, Request, Submitted,
    WorkerView,
};
use crate::wire::reads::{Consistency, Findings, told_index};

/// Default timeout of one request, including retries.
pub const REQUEST_TIME: Duration = Duration::from_secs(10);

/// The timeout for looking up the problems that may explain a wait.
const PROBLEMS_TIMEOUT: Duration = Duration::from_secs(1);

/// The name by which the command line introduces itself to nodes.
const AGENT: &str = concat!("raftq cli/", env!("CARGO_PKG_VERSION"));

/// The client and the global options.
pub struct Session {
    client: Client,
    target: Target,
    timeout: Option<Duration>,
    json: bool,
    has_response: Cell<bool>,
    /// The job that runs this process, if requests wait out an outage.
    own_job: Option<JobId>,
}

/// Why an atomic batch was not accepted.
#[derive(Clone, Debug)]
pub struct NotTaken {
    pub failure: Failure,
    /// The zero-based position of the job that caused the rejection.
    pub item: Option<u32>,
}

impl Session {
    /// Creates a session. It connects on the first request.
    pub fn open(target: Target, timeout: Option<Duration>, json: bool) -> Result<Self, Failure> {
        let time = timeout.unwrap_or(REQUEST_TIME);
        let client = Self::build_client(credentials::client()?, &target, time)?;
        Ok(Self { client, target, timeout, json, has_response: Cell::new(false), own_job: None })
    }

    /// Returns the client with which a worker submits jobs.
    pub(in crate::cli) fn open_submitter(&self) -> Result<crate::client::client::Client, Failure> {
        let time = self.timeout.unwrap_or(REQUEST_TIME);
        let client = Self::build_client(credentials::submitting_client()?, &self.target, time)?;
        Ok(client.as_async().clone())
    }

    fn build_client(builder: Builder, target: &Target, time: Duration) -> Result<Client, Failure> {
        builder
            .seeds(target.addrs.iter().cloned())
            .request_timeout(time)
            .name(AGENT)
            .build()
            .map(Client::from)
            .map_err(|error| failure_of(&error, Effect::Reads, target))
    }

    /// Returns a session for another thread, which uses the same connections.
    pub(in crate::cli) fn clone_for_thread(&self) -> Self {
        let (client, target) = (self.client.clone(), self.target.clone());
        Self { client, target, has_response: self.has_response.clone(), ..*self }
    }

    #[must_use]
    pub fn new_id() -> JobId {
        new_id()
    }

    /// Returns `--timeout`, if given.
    #[must_use]
    pub fn limit(&self) -> Option<Duration> {
        self.timeout
    }

    #[must_use]
    pub fn json(&self) -> bool {
        self.json
    }

    #[must_use]
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns whether the cluster has responded in this run.
    #[must_use]
    pub fn was_answered(&self) -> bool {
        self.has_response.get()
    }

    /// Returns the start of a command line that contacts the same nodes.
    #[must_use]
    pub fn program(&self) -> String {
        let addrs = self.target.addrs.join(",");
        let is_known = match self.target.origin {
            Origin::Given => std::env::var("RAFTQ_ADDRS").is_ok_and(|known| known == addrs),
            Origin::Cluster(_) | Origin::Default => true,
        };
        if is_known { "raftq".into() } else { format!("raftq --addrs {}", quote(&addrs)) }
    }

    /// Submits a job. Fails with `Exit::Unknown` if the job may have been accepted.
    pub fn submit(&self, job: NewJob) -> Result<Submitted, Failure> {
        self.told(
            self.retry_on_outage_if_inside_job(job, |job| self.client.submit(job)),
            Effect::Writes,
        )
    }

    /// Submits one part of a longer batch. All parts share `rejected`.
    pub(in crate::cli) fn submit_batch_part(
        &self,
        jobs: Vec<NewJob>,
        rejected: &mut RejectedGroups<Refusal>,
    ) -> Result<Vec<Result<Submitted, Failure>>, Failure> {
        self.convert_write_results(self.retry_on_outage_if_inside_job(
            (jobs, rejected.clone()),
            |(jobs, before)| {
                *rejected = before;
                self.client.submit_batch_part(jobs, rejected)
            },
        ))
    }

    /// Submits all jobs or none. Fails with `Exit::Unknown` if the batch may have been accepted.
    pub fn submit_atomic(&self, jobs: Vec<NewJob>) -> Result<Vec<Submitted>, NotTaken> {
        let answer =
            self.retry_on_outage_if_inside_job(jobs, |jobs| self.client.submit_atomic(jobs));
        let refusal = answer.as_ref().err().and_then(Error::refusal);
        let item = refusal.and_then(|refusal| refusal.item);
        self.told(answer, Effect::Writes).map_err(|failure| NotTaken { failure, item })
    }

    pub fn get(&self, id: JobId) -> Result<JobView, Failure> {
        self.told(self.retry_on_outage_if_inside_job(id, |id| self.client.get(id)), Effect::Reads)
    }

    /// Fetches a job for a notice. Returns `None` if the request takes longer than `limit`.
    #[must_use]
    pub fn get_within(&self, id: JobId, limit: Duration) -> Option<JobView> {
        match self.client.call(Request::get_job(id), CallOptions::timeout(limit)) {
            Ok(Reply::Job(job)) => Some(*job),
            Ok(_) | Err(_) => None,
        }
    }

    /// Returns a page of jobs, and whether there are more.
    pub fn list(&self, filter: Filter) -> Result<(Vec<JobView>, bool), Failure> {
        self.told(self.client.list(filter), Effect::Reads)
    }

    /// Reads with the given consistency. Also returns the read's log index if a consistency was
    /// given. If the session has a single address, non-linearizable reads go only to that node.
    pub fn read(
        &self,
        read: Request,
        consistency: Option<Consistency>,
    ) -> Result<(Reply, Option<Index>), Failure> {
        self.map_read_error_with_lag_hint(self.send_read(read, consistency), consistency)
    }

    fn send_read(
        &self,
        read: Request,
        consistency: Option<Consistency>,
    ) -> Result<(Reply, Option<Index>), Error> {
        let options = CallOptions::timeout(self.timeout.unwrap_or(REQUEST_TIME));
        let Some(consistency) = consistency else {
            let send = |(read, options)| self.client.call(read, options);
            return self.retry_on_outage_if_inside_job((read, options), send).map(told_index);
        };
        let options = match self.target.addrs.as_slice() {
            [only] if consistency != Consistency::Linearizable => options.node(only.clone()),
            _ => options,
        };
        self.client.read(read, consistency, options).map(|(reply, index)| (reply, Some(index)))
    }

    fn map_read_error_with_lag_hint<T>(
        &self,
        answer: Result<T, Error>,
        consistency: Option<Consistency>,
    ) -> Result<T, Failure> {
        let converted = self.told(answer, Effect::Reads);
        converted.map_err(|failure| match consistency.unwrap_or(Consistency::Linearizable) {
            Consistency::MinIndex(index) | Consistency::AtIndex(index)
                if failure.exit == Exit::Unreachable =>
            {
                let program = self.program();
                failure.hint(format!(
                    "The nodes may not have applied entry {index} yet; {program} cluster status \
                     shows each node's applied index"
                ))
            }
            Consistency::MinIndex(_)
            | Consistency::AtIndex(_)
            | Consistency::Stale
            | Consistency::Linearizable => failure,
        })
    }

    /// Waits up to `time` for the jobs, and returns their states in order. `ids` may contain at
    /// most [`crate::wire::message::WAIT_JOBS_MAX`] jobs. The request times out after `limit`.
    pub fn wait(
        &self,
        ids: &[JobId],
        time: Duration,
        limit: Duration,
    ) -> Result<Vec<Result<JobView, Failure>>, Failure> {
        let results = self.poll_jobs(ids, time, limit)?;
        Ok(results.into_iter().map(|result| convert_item_result(result, Effect::Reads)).collect())
    }

    /// Like [`Session::wait`], but returns each job's error as the node sent it.
    pub(super) fn poll_jobs(
        &self,
        ids: &[JobId],
        time: Duration,
        limit: Duration,
    ) -> Result<Vec<Result<JobView, Refusal>>, Failure> {
        let wait_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let request = Request::WaitJobs { ids: ids.to_vec(), wait_ms };
        let answer = self.client.call(request, CallOptions::timeout(limit));
        let Reply::Waited(results) = self.told(answer, Effect::Reads)? else {
            return Err(Failure::other("a node sent an unexpected response"));
        };
        Ok(results)
    }

    /// Cancels jobs and returns their new statuses, in order.
    pub fn cancel(&self, ids: &[JobId]) -> Result<Vec<Result<Status, Failure>>, Failure> {
        self.convert_write_results(
            self.retry_on_outage_if_inside_job(ids, |ids| self.client.cancel(ids)),
        )
    }

    pub(in crate::cli) fn retry_jobs(
        &self,
        ids: &[JobId],
        elements: &ArrayElements,
        mode: RetryMode,
        correction: &Correction,
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        let changing = self.async_client().retry_with_elements(ids, elements, correction, mode);
        self.convert_write_results(crate::tasks::block_on(changing))
    }

    pub(in crate::cli) fn run_jobs_now(
        &self,
        ids: &[JobId],
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        self.convert_write_results(self.client.run_now(ids))
    }

    /// Returns the jobs whose retry would block an ordered group, each with an explanation.
    pub(in crate::cli) fn retries_that_would_block_groups(
        &self,
        jobs: &[DependencyInfo],
    ) -> Result<BTreeMap<JobId, String>, Failure> {
        let found =
            crate::tasks::block_on(self.async_client().retries_that_would_block_groups(jobs));
        self.told(found, Effect::Reads)
    }

    pub(in crate::cli) fn fetch_limits(&self) -> Result<Limits, Failure> {
        self.told(self.client.limits(), Effect::Reads)
    }

    /// Changes some of the cluster's limits, and returns all limits that are now in effect.
    pub(in crate::cli) fn change_limits(&self, change: LimitsChange) -> Result<Limits, Failure> {
        self.told(self.client.change_limits(change), Effect::Writes)
    }

    /// Purges finished jobs and returns their results, in order.
    pub fn purge(&self, ids: &[JobId]) -> Result<Vec<Result<(), Failure>>, Failure> {
        self.convert_write_results(self.client.purge(ids))
    }

    /// Changes a queue's rules and returns its job counts.
    pub fn change_queue(
        &self,
        queue: &QueueName,
        change: QueueChange,
    ) -> Result<QueueChanged, Failure> {
        self.told(self.client.change_queue(queue.clone(), change), Effect::Writes)
    }

    /// Starts or stops assigning jobs to a worker. Returns the worker's number of running jobs.
    pub fn change_worker(&self, worker: &WorkerId, intake: Intake) -> Result<u32, Failure> {
        self.told(self.client.change_worker(worker.clone(), intake), Effect::Writes)
    }

    /// Returns the async client, for concurrent work.
    #[must_use]
    pub fn async_client(&self) -> &crate::client::client::Client {
        self.client.as_async()
    }

    /// Returns the queues that have jobs or rules, sorted by name.
    pub fn queues(&self) -> Result<Vec<QueueView>, Failure> {
        self.told(self.client.queues(), Effect::Reads)
    }

    pub fn add_cron(
        &self,
        cron: NewCron,
        placing: Placing,
        choice: MissedChoice,
    ) -> Result<CronAdded, Failure> {
        let added = crate::tasks::block_on(self.client.as_async().send_cron(cron, placing, choice));
        self.told(added, Effect::Writes)
    }

    pub fn change_cron(&self, name: &CronName, change: CronChange) -> Result<CronChanged, Failure> {
        self.told(self.client.change_cron(name.clone(), change), Effect::Writes)
    }

    /// Returns one cron, including its job body.
    pub fn cron(&self, name: &CronName) -> Result<CronView, Failure> {
        self.told(self.client.cron(name.clone()), Effect::Reads)
    }

    /// Returns the crons, sorted by name.
    pub fn crons(&self) -> Result<Vec<CronView>, Failure> {
        self.told(self.client.crons(), Effect::Reads)
    }

    pub fn workers(&self) -> Result<Vec<WorkerView>, Failure> {
        self.told(self.client.workers(), Effect::Reads)
    }

    /// Fetches the workers for a notice. Returns `None` if that takes longer than `limit`.
    #[must_use]
    pub fn workers_within(&self, limit: Duration) -> Option<Vec<WorkerView>> {
        match self.client.call(Request::ListWorkers, CallOptions::timeout(limit)) {
            Ok(Reply::Workers(workers)) => Some(workers),
            Ok(_) | Err(_) => None,
        }
    }

    /// Returns the leader's view of the cluster, or one node's own view if there is no leader.
    pub fn status(&self) -> Result<ClusterStatus, Failure> {
        self.told(self.client.cluster_status(), Effect::Reads)
    }

    /// Like [`Self::status`], with `limit` as the timeout.
    pub fn status_within(&self, limit: Duration) -> Result<ClusterStatus, Failure> {
        if limit >= self.timeout.unwrap_or(REQUEST_TIME) {
            return self.status();
        }
        // The timeout belongs to the client, so a shorter one needs a new client.
        let client = Self::build_client(credentials::client()?, &self.target, limit)?;
        self.told(client.cluster_status(), Effect::Reads)
    }

    /// Returns the status with its findings. `limit` shortens the timeout.
    pub(in crate::cli) fn fetch_health(&self, limit: Option<Duration>) -> Result<Health, Failure> {
        let limit = limit.filter(|limit| *limit < self.timeout.unwrap_or(REQUEST_TIME));
        let own = limit
            .map(|limit| Self::build_client(credentials::client()?, &self.target, limit))
            .transpose()?;
        let client = own.as_ref().unwrap_or(&self.client).as_async();
        let health = client.cluster_health(Findings::Include);
        self.told(crate::tasks::block_on(health), Effect::Reads)
    }

    /// Prints the problems that may explain why work is waiting. Failures are ignored.
    pub(in crate::cli) fn print_cluster_problems(&self) {
        let findings =
            self.fetch_health(Some(PROBLEMS_TIMEOUT)).map(|it| it.findings).unwrap_or_default();
        let may_block = |it: &&Finding| it.is_problem && it.kind != kinds::UNREACHABLE;
        for finding in findings.iter().filter(may_block) {
            narrate(&format!("raftq: problem: {}", plain(&finding.to_string())));
        }
    }

    /// Returns entries of one node's log.
    pub fn log(&self, from: Index, limit: u32) -> Result<Vec<LogLine>, Failure> {
        self.told(self.client.log(from, limit), Effect::Reads)
    }

    #[must_use]
    pub fn watch(&self, from: From) -> Watcher {
        self.client.watch(from)
    }

    /// Waits for the next events. Fails with `Exit::Failure` if events would be skipped.
    pub fn watched(&self, watcher: &mut Watcher) -> Result<Vec<Event>, Failure> {
        self.told(watcher.next(), Effect::Reads)
    }

    /// Starts reading a job's output. If `follows` is set, reading continues until the job
    /// finishes.
    #[must_use]
    pub fn output(&self, id: JobId, follows: bool) -> OutputReader {
        let reader = self.client.output(id);
        if follows { reader.follow() } else { reader }
    }

    /// Waits for the reader's next event.
    pub fn heard(&self, reader: &mut OutputReader) -> Result<Option<Heard>, Failure> {
        self.told(reader.next(), Effect::Reads)
    }

    /// Transfers leadership and returns the new leader.
    pub fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, Failure> {
        self.told(self.client.transfer(to), Effect::Writes)
    }

    /// Holds or releases the cluster's level.
    pub fn hold_level(&self, hold: bool) -> Result<(), Failure> {
        self.told(self.client.hold_level(hold), Effect::Writes)
    }

    pub fn remove_node(&self, id: NodeId) -> Result<MembersChanged, Failure> {
        self.told(self.client.change_members(MemberChange::Remove(id)), Effect::Writes)
    }

    /// Changes the cluster's tokens, or whether they are required.
    pub fn change_keys(&self, change: KeyChange) -> Result<(), Failure> {
        self.told(self.client.change_keys(change), Effect::Writes)
    }

    /// Returns the tokens, and whether they are required.
    pub fn tokens(&self) -> Result<(bool, Vec<TokenView>), Failure> {
        self.told(self.client.tokens(), Effect::Reads)
    }

    pub(in crate::cli) fn fetch_owner_settings(&self) -> Result<OwnerSettings, Failure> {
        let read = |()| crate::tasks::block_on(self.async_client().owner_settings());
        self.told(self.retry_on_outage_if_inside_job((), read), Effect::Reads)
    }

    /// Sends a request for which the client has no method. Pass the result to [`Session::told`].
    pub(in crate::cli) fn call(&self, request: Request) -> Result<Reply, Error> {
        self.client.call(request, CallOptions::timeout(self.timeout.unwrap_or(REQUEST_TIME)))
    }

    /// Leaves a note on a running attempt. The request times out after `limit`, if that is set.
    pub(in crate::cli) fn send_attempt_note(
        &self,
        note: AttemptNote,
        limit: Option<Duration>,
    ) -> Result<(), Failure> {
        let options = CallOptions::timeout(limit.or(self.timeout).unwrap_or(REQUEST_TIME));
        self.told(self.client.call(Request::NoteAttempt(note), options), Effect::Writes).map(drop)
    }

    /// Returns the underlying client for simple requests. Pass the results to [`Session::told`].
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Converts a write's response, which has one result per job.
    fn convert_write_results<T>(
        &self,
        answer: Result<Vec<Result<T, Refusal>>, Error>,
    ) -> Result<Vec<Result<T, Failure>>, Failure> {
        let results = self.told(answer, Effect::Writes)?;
        Ok(results.into_iter().map(|result| convert_item_result(result, Effect::Writes)).collect())
    }

    /// Gets these jobs without waiting for them to finish.
    pub(in crate::cli) fn get_jobs(
        &self,
        ids: &[JobId],
    ) -> Result<Vec<Result<JobView, Failure>>, Failure> {
        self.wait(ids, Duration::ZERO, self.timeout.unwrap_or(REQUEST_TIME))
    }

    /// Converts a client result, and records whether the cluster responded.
    pub fn told<T>(&self, answer: Result<T, Error>, effect: Effect) -> Result<T, Failure> {
        match answer {
            Ok(answer) => {
                self.has_response.set(true);
                Ok(answer)
            }
            Err(error) => Err(failure_of(&error, effect, &self.target)),
        }
    }
}

pub(in crate::cli) fn convert_item_result<T>(
    result: Result<T, Refusal>,
    effect: Effect,
) -> Result<T, Failure> {
    result.map_err(|refusal| failure_from_rejection(&refusal, effect))
}

fn failure_from_rejection(refusal: &Refusal, effect: Effect) -> Failure {
    Failure::new(exit_of(refusal, effect), format!("{} ({})", refusal.message, refusal.code))
}

/// Converts a client error into a failure for the user.
#[must_use]
pub fn failure_of(error: &Error, effect: Effect, target: &Target) -> Failure {
    let asked = target.describe();
    match error {
        Error::Refused { refusal, .. } => failure_from_rejection(refusal, effect),
        Error::Unknown(why) if effect == Effect::Writes => Failure::new(
            Exit::Unknown,
            format!("no response {why}; the request may have taken effect (nodes: {asked})"),
        ),
        Error::Unknown(why) => {
            Failure::new(Exit::Unreachable, format!("no response {why} (nodes: {asked})"))
        }
        Error::Unreachable(_) if target.origin == Origin::Default => {
            Failure::new(Exit::Unreachable, format!("{error} (nodes: {asked})"))
                .hint("Specify all nodes: --addrs HOST:PORT,... or RAFTQ_ADDRS")
        }
        Error::Unreachable(_) | Error::NoLeader(_) | Error::Timeout(_) => {
            Failure::new(Exit::Unreachable, format!("{error} (nodes: {asked})"))
        }
        Error::Invalid(why) => Failure::usage(why.clone()),
    }
}
