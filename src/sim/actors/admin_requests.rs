//! Generates client requests that change queues, workers and crons. Also undoes those changes.

use fastrand::Rng;

use crate::jobs::intake::Intake;
use crate::jobs::options::DURATION_MS_MAX;
use crate::jobs::queue_rules::{QueueChange, Rate, Retain};
use crate::sim::actors::crons;
use crate::sim::actors::groups;
use crate::sim::actors::leases;
use crate::sim::actors::worker;
use crate::sim::actors::workflows;
use crate::types::QueueName;
use crate::wire::message::Request;

/// Upper bound on the number of workers, so that a request can target any worker.
const WORKERS_MAX: u64 = 10;

/// Occasionally generates a request.
pub(in crate::sim) fn maybe_admin_or_workflow_request(
    now: u64,
    may_hang: bool,
    rng: &mut Rng,
) -> Option<Request> {
    if workflows::is_workflow_workload_active(now) && rng.bool() {
        return Some(workflows::random_workflow_request(now, may_hang, rng));
    }
    if groups::is_group_workload_active(now) && rng.bool() {
        return Some(groups::random_group_workload_request(now, rng));
    }
    if rng.u32(0..60) == 0 {
        let request = crons::draw(rng);
        return Some(if may_hang { crons::with_failure_command(request) } else { request });
    }
    if rng.u32(0..60) == 0 {
        let intake = if rng.bool() { Intake::Quiet } else { Intake::Open };
        let worker = worker::name(rng.u64(0..WORKERS_MAX));
        return Some(Request::ChangeWorker { worker, intake });
    }
    if rng.u32(0..100) == 0 {
        return Some(leases::random_default_lease_change(rng));
    }
    (rng.u32(0..40) == 0).then(|| {
        let queue = queue_name(if rng.bool() { "a" } else { "b" });
        Request::ChangeQueue { queue, change: random_queue_change(rng) }
    })
}

/// Returns whether a request is one of these changes.
pub(super) fn is_admin_or_workflow_request(request: &Request) -> bool {
    matches!(
        request,
        Request::ChangeQueue { .. }
            | Request::ChangeGroupRules { .. }
            | Request::ChangeWorker { .. }
            | Request::ChangeLimits(_)
            | Request::AddCron(..)
            | Request::ChangeCron { .. }
            | Request::RunStaged { .. }
    ) || workflows::is_workflow_request(request)
}

/// Undoes every possible change, so that all jobs can finish.
pub(super) fn requests_to_undo_changes() -> impl Iterator<Item = Request> {
    let changes = [QueueChange::Resume, QueueChange::Limit(None), QueueChange::Rate(None)];
    let queues = ["a", "b"].into_iter().flat_map(move |name| {
        changes.map(|change| Request::ChangeQueue { queue: queue_name(name), change })
    });
    let workers = (0..WORKERS_MAX)
        .map(|number| Request::ChangeWorker { worker: worker::name(number), intake: Intake::Open });
    queues.chain(workers).chain(crons::removals()).chain(groups::rule_removal_requests())
}

fn queue_name(name: &str) -> QueueName {
    QueueName::new(name).unwrap_or_default()
}

/// Generates a change of a queue's rules.
fn random_queue_change(rng: &mut Rng) -> QueueChange {
    match rng.u32(0..8) {
        0 => QueueChange::Pause,
        1 => QueueChange::Resume,
        2 => QueueChange::Limit(Some(rng.u32(1..4))),
        3 => QueueChange::Limit(None),
        4 if rng.bool() => QueueChange::Rate(Some(Rate { count: 5, per_ms: 500 })),
        4 => QueueChange::Rate(Some(Rate { count: rng.u32(1..20), per_ms: rng.u64(100..1000) })),
        5 => QueueChange::Rate(None),
        // These limits are too high to purge any job. Otherwise the job model would have to predict
        // each purge (see `settings`).
        6 => {
            let count = Some(1_000_000 + rng.u64(0..9));
            let age_ms = Some(DURATION_MS_MAX);
            QueueChange::Retain(Some(Retain { count, age_ms, ..Retain::default() }))
        }
        _ => QueueChange::Retain(None),
    }
}
