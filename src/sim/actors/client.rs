//! A simulated client that sends requests in bursts and records the responses.

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;

use crate::client::error::Error;
use crate::jobs::bulk::RetryMode;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{Body, JobView, NewJob, Status};
use crate::jobs::options::Options;
use crate::queue::payload_store::STORED_BYTES_MIN;
use crate::sim::actors::admin_requests;
use crate::sim::actors::bulk::BulkCaller;
use crate::sim::actors::calls::{Calling, Done, Sending, Up};
use crate::sim::actors::crons;
use crate::sim::actors::leases::maybe_with_lease_options;
use crate::sim::actors::resources::maybe_with_size;
use crate::sim::actors::steps;
use crate::sim::history::generate::{seen, tagged};
use crate::sim::history::job_model::{Asks, Cancelled, Op, Submitted};
use crate::sim::history::recorder::{Recorder, new_id};
use crate::types::{JobId, NodeId, QueueName, UniqueKey};
use crate::wire;
use crate::wire::message::{Code, Filter, Refusal, Reply, Request};

/// Maximum concurrent calls per client.
const CALLS_MAX: usize = 4;

/// Maximum new jobs per round, which bounds the round's history.
pub const ROUND_JOBS_MAX: usize = 600;

/// Maximum timeout of a call that gives up early.
const SHORT_TIMEOUT_MS_MAX: u64 = 1500;

/// The normal call timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A client's workload parameters. Random values make some worlds busy, while other worlds focus on
/// a few jobs.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Mean interval between operations within a burst.
    pub gap_ms: u64,
    /// Mean length of a burst.
    pub burst_ms: u64,
    /// Mean pause between bursts.
    pub quiet_ms: u64,
    /// Percentage of calls with a short timeout.
    pub impatient_percent: u32,
    /// Percentage of operations that create a job.
    pub new_percent: u32,
}

impl Pace {
    #[must_use]
    pub fn draw(rng: &mut Rng) -> Self {
        Self {
            gap_ms: rng.u64(5..120),
            burst_ms: rng.u64(200..3000),
            quiet_ms: rng.u64(200..8000),
            impatient_percent: if rng.bool() { rng.u32(0..30) } else { 0 },
            new_percent: rng.u32(15..60),
        }
    }
}

#[derive(Debug)]
pub struct Client {
    number: u64,
    nodes: u64,
    rng: Rng,
    pace: Pace,
    calls: Calling<()>,
    next_at: u64,
    burst_ends: u64,
    acknowledged: u64,
    reads: u64,
    /// Whether this client may still have changes to undo on queues, workers or crons.
    rules_changed: bool,
    /// Whether the cluster is known to enforce timeouts. An accepted request proves the level.
    enforces_timeouts: bool,
    /// When the client stopped starting new calls.
    quiet_since: Option<u64>,
    bulk: BulkCaller,
    uses_checkpoints: bool,
}

impl Client {
    #[must_use]
    pub fn new(number: u64, seed: u64, nodes: u64, pace: Pace) -> Self {
        let mut rng = Rng::with_seed(seed);
        let calls = Calling::new(nodes, rng.u64(..));
        Self {
            number,
            nodes,
            rng,
            pace,
            calls,
            next_at: 0,
            burst_ends: 0,
            acknowledged: 0,
            reads: 0,
            rules_changed: false,
            enforces_timeouts: false,
            quiet_since: None,
            bulk: BulkCaller::default(),
            uses_checkpoints: false,
        }
    }

    pub(super) fn enable_checkpoints(&mut self) {
        self.uses_checkpoints = true;
    }

    /// Processes responses and collects outgoing requests. Starts due calls only if `more` is set.
    pub fn step(
        &mut self,
        now: u64,
        more: bool,
        up: Up<'_>,
        recorder: &mut Recorder,
        sendings: &mut Vec<Sending>,
    ) {
        self.record_finished_calls(now, recorder);
        self.quiet_since = if more { None } else { self.quiet_since.or(Some(now)) };
        if now >= self.undo_changes_at_ms() && self.calls.is_empty() {
            self.undo_admin_changes(now, recorder);
        }
        if more && now >= self.next_at {
            self.next_at = now + self.next_pause_ms(now);
            if self.calls.len() < CALLS_MAX {
                self.start_random_call(now, recorder);
            }
        }
        self.calls.step(now, up, sendings);
        self.record_finished_calls(now, recorder);
    }

    /// Returns the time of the client's next step.
    #[must_use]
    pub fn wake_at(&self, more: bool) -> u64 {
        let own = match (more, self.rules_changed) {
            (true, _) => self.next_at,
            // Remaining changes are undone once all calls have finished.
            (false, true) if self.quiet_since.is_none() => 0,
            (false, true) if self.calls.is_empty() => self.undo_changes_at_ms(),
            (false, _) => u64::MAX,
        };
        own.min(self.calls.wake_at())
    }

    /// Returns when the client should undo its changes. The delay lets crons fire in the healed
    /// world.
    fn undo_changes_at_ms(&self) -> u64 {
        match self.quiet_since {
            Some(since) if self.rules_changed => since + crons::OBSERVED_MS,
            Some(_) | None => u64::MAX,
        }
    }

    pub fn answered(&mut self, corr: u64, reply: Reply, now: u64) {
        self.calls.answered(corr, reply, now);
    }

    /// Handles a node's death.
    pub fn broke(&mut self, node: NodeId, now: u64) {
        self.calls.broke(node, now);
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty() && !self.rules_changed
    }

    /// Returns the counts of acknowledged submits and reads.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        (self.acknowledged, self.reads)
    }

    fn next_pause_ms(&mut self, now: u64) -> u64 {
        if now < self.burst_ends {
            return self.rng.u64(1..=self.pace.gap_ms * 2);
        }
        let quiet = self.rng.u64(1..=self.pace.quiet_ms * 2);
        self.burst_ends = now + quiet + self.rng.u64(1..=self.pace.burst_ms * 2);
        quiet
    }

    fn start_random_call(&mut self, now: u64, recorder: &mut Recorder) {
        let change = match self.uses_checkpoints && self.rng.u32(0..3) == 0 {
            true => Some(steps::random_checkpoint_job_request(now, &mut self.rng)),
            false => admin_requests::maybe_admin_or_workflow_request(
                now,
                self.enforces_timeouts,
                &mut self.rng,
            ),
        };
        if let Some(request) = change {
            let began = recorder.moment(now);
            self.rules_changed = true;
            let request = self.bulk.maybe_convert_to_bulk(request, &mut self.rng);
            return self.calls.begin((), request, now, CALL_TIMEOUT, began);
        }
        let draw = self.rng.u32(0..100);
        let is_new = draw < self.pace.new_percent && recorder.jobs().len() < ROUND_JOBS_MAX;
        let request = if is_new {
            self.random_submit_request(now, recorder)
        } else {
            self.random_known_job_request(recorder)
        };
        let Some(request) = request else { return };
        let timeout = match self.rng.u32(0..100) < self.pace.impatient_percent {
            true => Duration::from_millis(self.rng.u64(20..SHORT_TIMEOUT_MS_MAX)),
            false => CALL_TIMEOUT,
        };
        // Any node may serve a read, and must not return stale data.
        let is_aimed = !request.is_change() && self.rng.bool();
        let only = is_aimed.then(|| NodeId(self.rng.u64(1..=self.nodes)));
        let began = recorder.moment(now);
        self.calls.begin_at((), request, only, now, timeout, began);
    }

    /// Undoes the client's changes, so that all jobs can finish.
    fn undo_admin_changes(&mut self, now: u64, recorder: &mut Recorder) {
        for request in admin_requests::requests_to_undo_changes() {
            let began = recorder.moment(now);
            self.calls.begin((), request, now, CALL_TIMEOUT, began);
        }
        self.rules_changed = false;
    }

    fn random_submit_request(&mut self, now: u64, recorder: &mut Recorder) -> Option<Request> {
        let mut draw = || {
            let id = new_id(now, &mut self.rng);
            recorder.add_job(id, 0);
            recorder.open(id).then(|| new_job(id, 0))
        };
        let (first, second) = (draw()?, draw());
        let third = draw();
        // A job's prerequisites precede it in the same request.
        let tied: Vec<NewJob> = related_ids_to_submit_first(first.id)
            .filter(|id| {
                recorder.add_job(*id, 0);
                recorder.open(*id)
            })
            .map(|id| new_job(id, 0))
            .collect();
        let draw = self.rng.u32(0..8);
        if draw > 1 {
            // The other ids are not submitted. A later operation on such an id may create the job
            // or get "not found".
            for unused in second.into_iter().chain(third) {
                recorder.close(unused.id);
            }
            return Some(match tied.is_empty() {
                true => Request::SubmitJob(first),
                false => Request::SubmitBatch(tied.into_iter().chain([first]).collect()),
            });
        }
        let jobs = tied.into_iter().chain([first]).chain(second).chain(third);
        let mut jobs: Vec<NewJob> = jobs.collect();
        if draw == 0 {
            return Some(Request::SubmitBatch(jobs));
        }
        // Some batches must be rejected entirely, because of a conflicting id or unique key.
        if self.rng.u32(0..4) == 0
            && let Some(id) = self.pick_job_and_start_history_op(recorder)
        {
            match jobs.iter().any(|job| job.id == id) {
                true => recorder.close(id),
                false => jobs.push(new_job(id, u64::from(self.rng.bool()))),
            }
        }
        Some(Request::SubmitAtomic(jobs))
    }

    /// Generates a request about known job ids, preferring recent ones.
    fn random_known_job_request(&mut self, recorder: &mut Recorder) -> Option<Request> {
        let id = self.pick_job_and_start_history_op(recorder)?;
        if let Some(callback) = batch_callback_of(id).filter(|_| self.rng.bool()) {
            recorder.close(id);
            return Some(Request::CloseBatch { id: callback });
        }
        match self.rng.u32(0..100) {
            0..45 => Some(Request::get_job(id)),
            45..60 => {
                let content = u64::from(self.rng.u32(0..10) == 0);
                Some(Request::SubmitJob(new_job(id, content)))
            }
            60..75 => Some(Request::CancelJobs {
                ids: self.pick_jobs_and_start_history_ops(id, recorder),
            }),
            75..92 => {
                let wait_ms = if self.rng.bool() { 0 } else { self.rng.u64(0..3000) };
                Some(Request::WaitJobs {
                    ids: self.pick_jobs_and_start_history_ops(id, recorder),
                    wait_ms,
                })
            }
            _ => {
                recorder.close(id);
                let filter = Filter {
                    queue: self.rng.bool().then(|| queue_of(id)),
                    after: Some(id),
                    limit: self.rng.u32(1..12),
                    ..Filter::default()
                };
                Some(Request::ListJobs(Box::new(filter)))
            }
        }
    }

    /// Opens an operation on a job of this round.
    fn pick_job_and_start_history_op(&mut self, recorder: &mut Recorder) -> Option<JobId> {
        let count = recorder.jobs().len();
        let from = if self.rng.u32(0..3) > 0 { count.saturating_sub(12) } else { 0 };
        let at = (from < count).then(|| self.rng.usize(from..count))?;
        let id = recorder.jobs().get(at).copied()?;
        recorder.open(id).then_some(id)
    }

    fn pick_jobs_and_start_history_ops(
        &mut self,
        first: JobId,
        recorder: &mut Recorder,
    ) -> Vec<JobId> {
        let mut ids = vec![first];
        while self.rng.u32(0..3) == 0 && ids.len() < 5 {
            match self.pick_job_and_start_history_op(recorder) {
                Some(id) if !ids.contains(&id) => ids.push(id),
                Some(id) => recorder.close(id),
                None => break,
            }
        }
        ids
    }

    /// Records the finished calls.
    fn record_finished_calls(&mut self, now: u64, recorder: &mut Recorder) {
        for done in self.calls.take_done() {
            if admin_requests::is_admin_or_workflow_request(&done.request) {
                if done.result.is_ok()
                    && let Some(next) = self.bulk.next_request(&done.request)
                {
                    self.calls.begin((), next, now, CALL_TIMEOUT, recorder.moment(now));
                }
                self.enforces_timeouts |= done.result.is_ok()
                    && matches!(
                        *done.request,
                        Request::RetryJobs { mode: RetryMode { ignores_after: true, .. }, .. }
                    );
                self.rules_changed |= done
                    .result
                    .as_ref()
                    .is_err_and(|error| !rejection_leaves_nothing_to_undo(&done.request, error));
                continue;
            }
            let (acknowledged, reads) = write_down(self.number, &done, now, recorder);
            self.acknowledged += acknowledged;
            self.reads += reads;
        }
    }
}

/// Returns whether the state machine or the cluster's level rejected the request. In that case
/// there is nothing to undo.
fn rejection_leaves_nothing_to_undo(request: &Request, error: &Error) -> bool {
    let CallFailure::Rejected(code) = classify_error(error) else { return false };
    matches!(code, Code::NotFound | Code::AlreadyExists)
        || code == Code::FailedPrecondition && matches!(request, Request::ChangeGroupRules { .. })
}

/// Records a finished call. Returns the counts of acknowledged submits and completed reads.
pub fn write_down(client: u64, done: &Done<()>, now: u64, recorder: &mut Recorder) -> (u64, u64) {
    OutcomeRecorder { client, started_at: done.began, now, recorder }.record_finished_call(done)
}

/// Records one call's outcome.
struct OutcomeRecorder<'a> {
    client: u64,
    started_at: u64,
    now: u64,
    recorder: &'a mut Recorder,
}

impl OutcomeRecorder<'_> {
    /// Records a known outcome.
    fn record_known_outcome(&mut self, job: JobId, op: Op) {
        self.recorder.close(job);
        self.recorder.write(self.client, job, self.started_at, Some(self.now), op);
    }

    fn record_unknown_outcome(&mut self, job: JobId, op: Op) {
        self.recorder.write(self.client, job, self.started_at, None, op);
    }

    fn record_finished_call(&mut self, done: &Done<()>) -> (u64, u64) {
        let repeated = done.sent > 1;
        match (&*done.request, &done.result) {
            (Request::SubmitJob(job), result) => {
                let result = match result {
                    Ok(Reply::Submitted(submitted)) => Ok(submit_outcome_of(job, submitted)),
                    Ok(_) => return (0, 0),
                    Err(error) => Err(classify_error(error)),
                };
                (self.record_submit(job, result, repeated), 0)
            }
            (
                Request::SubmitBatch(jobs) | Request::SubmitAtomic(jobs),
                Ok(Reply::SubmittedBatch(results)),
            ) => {
                let is_atomic = matches!(*done.request, Request::SubmitAtomic(_));
                let each = jobs.iter().zip(results).map(|(job, result)| {
                    let result = match result {
                        Ok(submitted) => Ok(submit_outcome_of(job, submitted)),
                        Err(_) if is_atomic => Err(CallFailure::Unknown),
                        // If this request was sent before, the outcome of that send is unknown.
                        Err(refusal) => Err(classify_rejection(refusal, repeated)),
                    };
                    self.record_submit(job, result, repeated)
                });
                (each.sum(), 0)
            }
            (Request::SubmitAtomic(jobs), Err(error)) => {
                let item = error.refusal().and_then(|refusal| refusal.item);
                for (at, job) in (0..).zip(jobs) {
                    // When one job is rejected, we know only that the other jobs were not accepted.
                    let is_other = item != Some(at);
                    let fault = match classify_error(error) {
                        CallFailure::Rejected(_) if is_other => {
                            CallFailure::Rejected(Code::FailedPrecondition)
                        }
                        fault @ (CallFailure::Rejected(_) | CallFailure::Unknown) => fault,
                    };
                    self.record_submit(job, Err(fault), repeated);
                }
                (0, 0)
            }
            (Request::SubmitBatch(jobs), Err(error)) => {
                for job in jobs {
                    self.record_submit(job, Err(classify_error(error)), repeated);
                }
                (0, 0)
            }
            (Request::CancelJobs { ids }, result) => {
                for (at, id) in ids.iter().enumerate() {
                    let result = match result {
                        Ok(Reply::Cancelled(results)) => {
                            results.get(at).cloned().ok_or(CallFailure::Unknown)
                        }
                        Ok(_) => Err(CallFailure::Unknown),
                        Err(error) => Err(classify_error(error)),
                    };
                    self.record_cancel(*id, result, repeated);
                }
                (0, 0)
            }
            (Request::GetJob { id, .. }, Ok(Reply::Job(job))) => self.record_read(*id, Some(job)),
            (Request::GetJob { id, .. }, Err(error)) => match classify_error(error) {
                CallFailure::Rejected(Code::NotFound) => self.record_read(*id, None),
                CallFailure::Rejected(_) | CallFailure::Unknown => {
                    self.close_ops_without_recording(&[*id])
                }
            },
            (Request::WaitJobs { ids, .. }, Ok(Reply::Waited(results))) => {
                for (id, result) in ids.iter().zip(results) {
                    match result {
                        Ok(job) => self.record_read(*id, Some(job)),
                        Err(no) if no.code == Code::NotFound => self.record_read(*id, None),
                        Err(_) => self.close_ops_without_recording(&[*id]),
                    };
                }
                (0, ids.len() as u64)
            }
            (Request::WaitJobs { ids, .. }, Err(_)) => self.close_ops_without_recording(ids),
            (Request::ListJobs(filter), Ok(Reply::Jobs { jobs, more, .. })) => {
                self.record_list(filter, jobs, *more)
            }
            _ => (0, 0),
        }
    }

    fn close_ops_without_recording(&mut self, ids: &[JobId]) -> (u64, u64) {
        ids.iter().for_each(|id| self.recorder.close(*id));
        (0, 0)
    }

    fn record_submit(
        &mut self,
        job: &NewJob,
        result: Result<Submitted, CallFailure>,
        repeated: bool,
    ) -> u64 {
        let content = body_variant_of(job);
        let op = |outcome| Op::Submit { content, repeated, outcome };
        match result {
            Ok(outcome) => self.record_known_outcome(job.id, op(Some(outcome))),
            Err(CallFailure::Rejected(Code::AlreadyExists)) => {
                self.record_known_outcome(job.id, op(Some(Submitted::AlreadyExists)));
            }
            Err(CallFailure::Rejected(_)) => self.recorder.close(job.id),
            Err(CallFailure::Unknown) => self.record_unknown_outcome(job.id, op(None)),
        }
        u64::from(result.is_ok())
    }

    fn record_cancel(
        &mut self,
        id: JobId,
        result: Result<Result<Status, Refusal>, CallFailure>,
        repeated: bool,
    ) {
        let op = |outcome| Op::Cancel { repeated, outcome };
        match result {
            Ok(Ok(_)) => self.record_known_outcome(id, op(Some(Cancelled::Cancelled))),
            Ok(Err(no)) if no.code == Code::NotFound => {
                self.record_known_outcome(id, op(Some(Cancelled::NotFound)))
            }
            Ok(Err(no)) if no.code == Code::FailedPrecondition => {
                let is_mentioned = |status: &Status| no.message.contains(status.as_str());
                let status = Status::ALL.into_iter().find(is_mentioned);
                self.record_known_outcome(id, op(Some(Cancelled::Ended(status))));
            }
            Err(CallFailure::Rejected(_)) => self.recorder.close(id),
            Ok(Err(_)) | Err(CallFailure::Unknown) => self.record_unknown_outcome(id, op(None)),
        }
    }

    fn record_read(&mut self, id: JobId, job: Option<&JobView>) -> (u64, u64) {
        self.record_known_outcome(id, Op::Look { seen: job.map(seen) });
        (0, 1)
    }

    /// Records the jobs on a page. Other jobs that match the filter are recorded as absent.
    fn record_list(&mut self, filter: &Filter, jobs: &[JobView], more: bool) -> (u64, u64) {
        for job in jobs {
            if self.recorder.content(job.id).is_some() {
                self.record_read(job.id, Some(job));
            }
        }
        let last = jobs.last().map(|job| job.id).filter(|_| more);
        let missing: Vec<JobId> = self
            .recorder
            .jobs()
            .iter()
            .filter(|id| filter.after.is_none_or(|after| **id > after))
            .filter(|id| last.is_none_or(|last| **id < last) && !(more && jobs.is_empty()))
            .filter(|id| filter.queue.as_ref().is_none_or(|queue| queue_of(**id) == *queue))
            .filter(|id| jobs.iter().all(|job| job.id != **id))
            .copied()
            .collect();
        for id in missing {
            self.record_read(id, None);
        }
        (0, 1)
    }
}

/// Why a call failed.
#[derive(Clone, Copy, Debug)]
enum CallFailure {
    /// The request definitely had no effect, or the rejection is its result.
    Rejected(Code),
    Unknown,
}

fn classify_error(error: &Error) -> CallFailure {
    if !error.is_definite() {
        return CallFailure::Unknown;
    }
    CallFailure::Rejected(error.refusal().map_or(Code::Unavailable, |refusal| refusal.code))
}

fn classify_rejection(refusal: &Refusal, repeated: bool) -> CallFailure {
    if refusal.unknown || repeated && refusal.code != Code::AlreadyExists {
        return CallFailure::Unknown;
    }
    CallFailure::Rejected(refusal.code)
}

/// Derives a job's queue from its id, so that the id is enough to resubmit the job.
#[must_use]
pub fn queue_of(id: JobId) -> QueueName {
    let [.., last] = id.0;
    let name = if last.is_multiple_of(3) { "b" } else { "a" };
    QueueName::new(name).unwrap_or_default()
}

/// Builds the job for an id. Two jobs with the same id conflict if their `content` differs.
#[must_use]
pub fn new_job(id: JobId, content: u64) -> NewJob {
    let [.., size, last] = id.0;
    let body = if last.is_multiple_of(4) {
        Body::Command(vec!["true".into(), content.to_string()])
    } else {
        // Some payloads are large enough to be stored on disk. Reading the largest payloads always
        // requires a queue image.
        let bytes = match size {
            0 => 20_000,
            1..=15 => STORED_BYTES_MIN + usize::from(size),
            _ => usize::from(size),
        };
        let mut payload = vec![size; bytes];
        payload.push(u8::try_from(content).unwrap_or(u8::MAX));
        Body::Payload(Bytes::from(payload))
    };
    NewJob { id, queue: queue_of(id), body, options: Options::shared(options_from_id(id)) }
}

/// Derives a job's options from its id.
fn options_from_id(id: JobId) -> Options {
    let [.., draw, _, _, _] = id.0;
    maybe_with_size(maybe_with_lease_options(scheduling_options_from_id(id), draw), draw)
}

fn scheduling_options_from_id(id: JobId) -> Options {
    let none = Options::default();
    let [.., draw, _, _] = id.0;
    match draw % 20 {
        0 => Options { priority: 9, ..none },
        1 => Options { priority: 0, retries: 1, backoff_ms: 50, ..none },
        2 => Options { retries: 2, backoff_ms: 200, ..none },
        3 => Options { retries: 4, backoff_ms: 0, priority: 7, ..none },
        4 => Options { delay_ms: Some(1500), ..none },
        5 => Options { timeout_ms: Some(100), ..none },
        6 => Options { timeout_ms: Some(400), retries: 1, backoff_ms: 100, ..none },
        7 => Options { ttl_ms: Some(700), ..none },
        8 => Options { ttl_ms: Some(300), delay_ms: Some(200), ..none },
        9 => Options { tags: tagged(), ..none },
        10 | 11 => Options { unique: unique_key_for(id), ..none },
        12 => Options { unique: unique_key_for(id), unique_for_ms: Some(900), retries: 1, ..none },
        13 => Options { after: JobIds::new([id_with_last_random_byte(id, BASE)]), ..none },
        14 => {
            let after_failed = Some(AfterFailed::Run);
            Options {
                after: JobIds::new([id_with_last_random_byte(id, BASE)]),
                after_failed,
                ..none
            }
        }
        // The batch may never be closed, so it needs a ttl in order to finish.
        15 => Options { hold: true, ttl_ms: Some(BATCH_TTL_MS), ..none },
        16 => Options { batch: Some(id_with_last_random_byte(id, CALLBACK)), ..none },
        17 => {
            let after = JobIds::new([id_with_last_random_byte(id, MEMBER)]);
            Options {
                batch: Some(id_with_last_random_byte(id, CALLBACK)),
                after,
                retries: 1,
                ..none
            }
        }
        18 => Options { interruptions: Some(u32::from(draw) % 3), ..none },
        _ => none,
    }
}

/// The last random byte of an id gives the job's role: plain job, batch callback or batch member.
const BASE: u8 = 19;
const CALLBACK: u8 = 15;
const MEMBER: u8 = 16;
const OTHER_MEMBER: u8 = 36;

const BATCH_TTL_MS: u64 = 5000;

/// Returns `id` with its last random byte replaced. The ids of related jobs can therefore be
/// derived from each other.
fn id_with_last_random_byte(id: JobId, draw: u8) -> JobId {
    let mut bytes = id.0;
    let [.., own, _, _] = &mut bytes;
    *own = draw;
    JobId(bytes)
}

/// Returns the jobs that a job depends on, in the order in which they must be submitted.
fn related_ids_to_submit_first(id: JobId) -> impl Iterator<Item = JobId> {
    let [.., draw, _, _] = id.0;
    let kins: &[u8] = match draw % 20 {
        13 | 14 => &[BASE],
        16 => &[CALLBACK, OTHER_MEMBER],
        17 => &[CALLBACK, MEMBER],
        _ => &[],
    };
    kins.iter()
        .filter(move |kin| **kin != draw)
        .map(move |draw| id_with_last_random_byte(id, *draw))
}

/// Returns the callback of a job's batch. For a callback job, returns the job's own id.
fn batch_callback_of(id: JobId) -> Option<JobId> {
    let [.., draw, _, _] = id.0;
    match draw % 20 {
        15 => Some(id),
        16 | 17 => Some(id_with_last_random_byte(id, CALLBACK)),
        _ => None,
    }
}

/// Returns one of two unique keys.
fn unique_key_for(id: JobId) -> Option<UniqueKey> {
    let [.., last] = id.0;
    UniqueKey::new(if last.is_multiple_of(2) { "one" } else { "other" }).ok()
}

/// Returns the options that the job model needs.
#[must_use]
pub fn asks_of(id: JobId) -> Asks {
    let options = options_from_id(id);
    let is_bound = !options.after.is_empty() && options.if_failed() == AfterFailed::Fail;
    Asks {
        retries: options.retries,
        expires: options.ttl_ms.is_some() || is_bound,
        is_limited: options.interruptions.is_some()
            || options.timeout_ms.is_some()
            || options.is_at_most_once(),
    }
}

/// Interprets the response to a submit.
fn submit_outcome_of(job: &NewJob, answer: &wire::message::Submitted) -> Submitted {
    match answer.created {
        true => Submitted::Created,
        false if answer.id == job.id => Submitted::Known,
        false => Submitted::Taken,
    }
}

fn body_variant_of(job: &NewJob) -> u64 {
    u64::from(job.body != new_job(job.id, 0).body)
}
