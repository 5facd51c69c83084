//! Small workflows that clients submit, cancel, purge and retry in any order.
//!
//! The model of a job has no retries, so these jobs are not part of the recorded history. The
//! reference model checks their order instead. Each job has a ttl, so that all jobs finish.

use bytes::Bytes;
use fastrand::Rng;
use std::sync::Arc;

use crate::jobs::bulk::RetryMode;
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{Body, NewJob, OUTPUT_BYTES_MAX};
use crate::jobs::lease::Lease;
use crate::jobs::options::{Options, Setup};
use crate::types::{JobId, Millis, QueueName, UniqueKey};
use crate::wire::message::Request;

/// All clients work on the same workflow for this long.
pub(super) const PERIOD_MS: u64 = 6000;

const TTL_MS: u64 = 3000;

const LEASE_MS: u64 = 12_000;

/// These bits replace the random part of every workflow id. The job's number follows them.
const MARK: u128 = 0x776f_726b_666c_6f77;

/// The jobs that are cancelled and retried have numbers below this value.
const HANGING: u8 = 9;

const CALLBACK: u8 = 4;

pub(in crate::sim) fn workflow_job_id(now: u64, number: u8) -> JobId {
    JobId::new(Millis(now - now % PERIOD_MS), MARK << 8 | u128::from(number))
}

pub(in crate::sim) fn is_workflow_job(id: JobId) -> bool {
    u128::from_be_bytes(id.0) >> 8 & u128::from(u64::MAX) == MARK
}

/// Returns whether this job hangs: its handler never returns, and its worker ignores the timeout.
pub(in crate::sim) fn is_hanging_job(id: JobId) -> bool {
    is_workflow_job(id) && id.0.last() == Some(&HANGING)
}

/// Returns whether workflows are currently active. Triggering an ordering bug requires several
/// requests for the same jobs, so all requests fall in every fifth period.
pub(super) fn is_workflow_workload_active(now: u64) -> bool {
    (now / PERIOD_MS).is_multiple_of(5)
}

/// Returns whether a request comes from [`random_workflow_request`].
pub(super) fn is_workflow_request(request: &Request) -> bool {
    request.jobs().into_iter().any(is_workflow_job)
}

/// Draws a request. Set `may_hang` only if the cluster is known to have level 7.
pub(in crate::sim) fn random_workflow_request(now: u64, may_hang: bool, rng: &mut Rng) -> Request {
    let mut ids: Vec<JobId> = (0..HANGING).map(|number| workflow_job_id(now, number)).collect();
    rng.shuffle(&mut ids);
    ids.truncate(rng.usize(1..=5));
    match rng.u32(0..16) {
        0..4 => {
            let count = HANGING + u8::from(may_hang);
            let jobs = (0..count).map(|number| numbered_job(now, number));
            Request::SubmitBatch(
                jobs.map(|job| if may_hang { with_meta_output_lease_and_retry(job) } else { job })
                    .collect(),
            )
        }
        4 if may_hang && ids.len() > 2 => {
            Request::ReadInputs(ReadInputs::new(workflow_job_id(now, CALLBACK), None))
        }
        4..8 => Request::CancelJobs { ids },
        8..13 => Request::retrying(ids),
        13 => Request::CloseBatch { id: workflow_job_id(now, CALLBACK) },
        14 => Request::PurgeJobs { ids },
        _ => Request::RetryJobs {
            ids,
            mode: RetryMode { ignores_after: true, ..RetryMode::default() },
        },
    }
}

fn numbered_job(now: u64, number: u8) -> NewJob {
    let base = Options { ttl_ms: Some(TTL_MS), ..Options::default() };
    let after = |other, policy| Options {
        after: JobIds::new([workflow_job_id(now, other)]),
        after_failed: Some(policy),
        ..base.clone()
    };
    let is_even_period = (now / PERIOD_MS).is_multiple_of(2);
    let policy = if is_even_period { AfterFailed::Fail } else { AfterFailed::Run };
    let options = match number {
        1 => after(0, AfterFailed::Fail),
        2 => after(1, AfterFailed::Run),
        3 => Options { delay_ms: Some(2500), ..after(0, AfterFailed::Cancel) },
        CALLBACK => Options { hold: true, after_failed: Some(policy), ..base },
        5 | 6 => Options { batch: Some(workflow_job_id(now, CALLBACK)), ..base },
        7 | 8 => Options { unique: UniqueKey::new("workflow").ok(), ..base },
        HANGING => Options { timeout_ms: Some(200), ..base },
        _ => base,
    };
    let body = match number == HANGING || is_even_period {
        true => Body::Payload(Bytes::new()),
        false => Body::Command(vec!["true".into()]),
    };
    let queue = QueueName::new("b").unwrap_or_default();
    NewJob { id: workflow_job_id(now, number), queue, body, options: Options::shared(options) }
}

/// Gives a job metadata and a retry, and lets it keep large output. Some jobs get a long lease,
/// and some run at most once instead of being retried.
fn with_meta_output_lease_and_retry(mut job: NewJob) -> NewJob {
    let options = Arc::make_mut(job.options.get_or_insert_default());
    options.meta.insert("task", "workflow");
    options.keep_output = u32::try_from(2 * OUTPUT_BYTES_MAX).ok();
    let [.., number] = job.id.0;
    let lease = number.is_multiple_of(3).then_some(Lease::Fixed(LEASE_MS));
    let at_most_once = matches!(number, 6 | 7);
    options.setup = Setup { lease, at_most_once, ..Setup::default() }.shared();
    (options.retries, options.backoff_ms) =
        (u32::from(!is_hanging_job(job.id) && !at_most_once), 100);
    job
}
