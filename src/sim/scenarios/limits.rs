//! Submits, cancels and retries jobs under changing limits of arrays, groups and their queue.
//!
//! The workers are often idle, so jobs with options are also assigned in their submit's write.
//! `checks/array_limits.rs`, `checks/groups.rs` and `checks/ordering.rs` check every start.

use fastrand::Rng;

use crate::jobs::bulk::UpdateTarget;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::groups::{ExceptionChange, GroupRuleChange};
use crate::jobs::job::NewJob;
use crate::jobs::job::correction::Correction;
use crate::jobs::lease::Lease;
use crate::jobs::options::{KILL_AFTER_MS_DEFAULT, Options, Setup};
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::sim::scenarios::random_requests::QUEUE;
use crate::sim::scenarios::{BUILT_IN_WORKER, LARGE_WORKER, Scenario, queue_name};
use crate::sim::violation::Violation;
use crate::types::{GroupName, JobId};
use crate::wire::message::Request;

const ARRAY_SIZE: u32 = 8;

/// The number of requests without any rule, and then for each array.
const REQUESTS: usize = 40;

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(&[LARGE_WORKER, BUILT_IN_WORKER])?;
    scenario.send_random_requests(REQUESTS, &mut |it| {
        it.rng.bool().then(|| random_submit_request(it))
    })?;
    for _ in 0..3 {
        let array = scenario.new_id();
        let mut submit = Some(random_array_request(scenario, array));
        scenario.send_random_requests(REQUESTS, &mut |it| {
            submit.take().or_else(|| Some(random_request(it, array)))
        })?;
    }
    Ok(())
}

fn random_request(scenario: &mut Scenario, array: JobId) -> Request {
    let (rng, queue) = (&mut scenario.rng, queue_name(QUEUE));
    let ids = (0..3).map(|_| element_id(array, rng.u32(..ARRAY_SIZE).into())).collect();
    let limit = (rng.u32(0..4) > 0).then(|| rng.u32(1..3));
    let rate = rng.bool().then(|| Rate { count: 1, per_ms: rng.u64(50..250) });
    match rng.u32(0..24) {
        0 | 1 => Request::CancelJobs { ids },
        2..6 => Request::retrying(ids),
        6 => Request::RunNow { ids },
        7 => {
            let options =
                Box::new(Correction { array_limit: limit.or(Some(0)), ..Correction::default() });
            Request::UpdateJobs { ids: vec![array], options, target: UpdateTarget::Pending }
        }
        8 => Request::ChangeQueue { queue, change: QueueChange::Limit(rng.bool().then_some(3)) },
        9 => {
            let change = match rng.u32(0..3) {
                0 => GroupRuleChange::Limit(limit),
                1 => GroupRuleChange::OrderedLimit(2),
                _ => GroupRuleChange::Rate(rate),
            };
            Request::ChangeGroupRules { queue, change }
        }
        10..14 => {
            let change = match rng.u32(0..6) {
                0 => ExceptionChange::DefaultLimit,
                1 => ExceptionChange::DefaultRate,
                2 => ExceptionChange::Rate(rate),
                _ => ExceptionChange::Limit(limit),
            };
            Request::ChangeGroupException { queue, group: random_group(rng), change }
        }
        _ => random_submit_request(scenario),
    }
}

fn random_array_request(scenario: &mut Scenario, id: JobId) -> Request {
    let (array_size, array_limit) = (Some(ARRAY_SIZE), Some(scenario.rng.u32(1..3)));
    let setup = Setup { array_size, array_limit, ..Setup::default() }.shared();
    let array = scenario.new_short_job(Options { hold: true, setup, ..Options::default() });
    let group = scenario.rng.bool().then(|| random_group(&mut scenario.rng));
    let setup =
        Setup { env: [("HOME".into(), "/home".into())].into(), ..Setup::default() }.shared();
    let options =
        Options { batch: Some(id), group, setup, retries: 1, backoff_ms: 30, ..Options::default() };
    let elements = (0..ARRAY_SIZE).map(|at| NewJob {
        id: element_id(id, at.into()),
        ..scenario.new_short_job(options.clone())
    });
    Request::SubmitAtomic([NewJob { id, ..array }].into_iter().chain(elements).collect())
}

/// Half of these jobs have only options that do not affect scheduling.
fn random_submit_request(scenario: &mut Scenario) -> Request {
    let rng = &mut scenario.rng;
    let setup = Setup {
        chdir: rng.bool().then(|| "/data".into()),
        kill_after_ms: rng.bool().then_some(KILL_AFTER_MS_DEFAULT),
        lease: rng.bool().then_some(Lease::Fixed(12_000)),
        ..Setup::default()
    };
    let mut options = Options {
        retries: rng.u32(0..2),
        backoff_ms: 30,
        timeout_ms: rng.bool().then_some(60_000),
        setup: setup.shared(),
        ..Options::default()
    };
    match rng.u32(0..12) {
        0 => options.priority = rng.u8(0..10),
        1 => options.delay_ms = Some(100),
        2..6 => options.group = Some(random_group(rng)),
        _ => options.meta.insert("origin", "scenario"),
    }
    Request::SubmitJob(scenario.new_short_job(options))
}

fn random_group(rng: &mut Rng) -> GroupName {
    GroupName::new(if rng.bool() { "paid" } else { "free" }).expect("the name is valid")
}
