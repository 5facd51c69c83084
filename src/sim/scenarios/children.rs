//! Makes running jobs call children, while jobs are retried, cancelled and purged by retention.
//!
//! Each request is the next step of a call, as a library would make it after any crash. Half of the
//! calls are one request. The others submit their child unless the wait has a record, then wait.
//! `checks/children.rs` checks that a child is submitted once and ends with its call, and that its
//! parent waits for exactly as long as it should.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::calls::{CallRequest, Child};
use crate::jobs::job::children::child_array;
use crate::jobs::job::signals::{SignalState, WaitRequest};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::limits::LimitsChange;
use crate::jobs::options::{Options, Setup};
use crate::queue::job::Job;
use crate::sim::actors::guard::Script;
use crate::sim::scenarios::{BUILT_IN_WORKER, LARGE_WORKER, Scenario};
use crate::sim::violation::Violation;
use crate::types::JobId;
use crate::wire::message::Request;

const REQUESTS: usize = 300;

/// Requests concern only this many of the latest jobs, so that they often coincide.
const RECENT_JOBS: usize = 6;

const CALLS: [&str; 2] = ["first", "second"];

/// The jobs of the scenario, and the atomic submit of each call, which stands for its saved step.
#[derive(Default)]
struct Calls {
    jobs: Vec<JobId>,
    submits: BTreeMap<(JobId, &'static str), Vec<NewJob>>,
}

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(&[LARGE_WORKER, BUILT_IN_WORKER])?;
    let limits = LimitsChange { finished_count_max: Some(1), ..LimitsChange::default() };
    scenario.call_leader(Request::ChangeLimits(limits))?;
    let mut calls = Calls::default();
    scenario.send_random_requests(REQUESTS, &mut |scenario| calls.random_request(scenario))
}

impl Calls {
    fn random_request(&mut self, scenario: &mut Scenario) -> Option<Request> {
        let recent = self.jobs.rchunks(RECENT_JOBS).next().unwrap_or_default().to_vec();
        let id = scenario.rng.choice(&recent).copied();
        Some(match scenario.rng.u32(0..20) {
            0..3 => {
                let job = new_job(scenario, Options::default());
                self.jobs.push(job.id);
                Request::SubmitJob(job)
            }
            3 => Request::CancelJobs { ids: vec![id?] },
            // The parent must then wake once the child has stopped.
            4 => {
                let machine = scenario.world.leader_machine()?;
                let child = recent.iter().find_map(|id| machine.job(*id)?.awaited_child());
                Request::CancelJobs { ids: vec![child.or(id)?] }
            }
            5 => Request::retrying(vec![id?]),
            6 => Request::RetryJobs {
                ids: vec![id?],
                mode: RetryMode { ignores_after: false, keeps: KeptProgress::StepsAndWaits },
            },
            7 => Request::RunNow { ids: vec![id?] },
            _ => return self.continue_call(scenario, &recent),
        })
    }

    fn continue_call(&mut self, scenario: &mut Scenario, recent: &[JobId]) -> Option<Request> {
        let machine = scenario.world.leader_machine()?.clone();
        let is_running = |job: &&Arc<Job>| job.status == Status::Running;
        let running: Vec<_> =
            recent.iter().filter_map(|id| machine.job(*id)).filter(is_running).collect();
        let parent = scenario.rng.choice(running)?;
        let waits = machine.signals_of(parent);
        let is_over = |name: &&str| {
            waits.iter().any(|it| it.is_wait_named(name) && it.state != SignalState::Open)
        };
        // A program makes its calls in order, and replays those that are over.
        let next =
            CALLS.into_iter().find(|name| !is_over(name)).filter(|_| scenario.rng.u32(0..4) > 0);
        let name = next.or_else(|| scenario.rng.choice(CALLS))?;
        let timeout_ms = scenario.rng.choice([0, 150, 1500, 4000])?;
        let wait = WaitRequest::new((parent.id, parent.fence()?), name, timeout_ms, 1);
        let wait = WaitRequest { stop: scenario.rng.u32(0..4) == 0, ..wait };
        for job in machine.children_of(parent).flat_map(|it| [it.id, element_id(it.id, 0)]) {
            if machine.job(job).is_some() && !self.jobs.contains(&job) {
                self.jobs.push(job);
            }
        }
        if (parent.sequence + name.len() as u64).is_multiple_of(2) {
            return Some(call_request(scenario, wait, parent.sequence.is_multiple_of(3)));
        }
        let jobs = self.submits.entry((parent.id, name)).or_insert_with(|| {
            let jobs = new_children(scenario, parent.id);
            self.jobs.extend(jobs.iter().map(|job| job.id));
            jobs
        });
        let child = jobs.first()?.id;
        let has_record = waits.iter().any(|it| it.is_wait_named(name));
        if !has_record && (!machine.is_known(child) || scenario.rng.u32(0..3) == 0) {
            return Some(Request::SubmitAtomic(jobs.clone()));
        }
        Some(Request::Wait(Box::new(wait), Some(child)))
    }
}

/// Returns a call of one child, or of two in a random order.
fn call_request(scenario: &mut Scenario, wait: WaitRequest, is_array: bool) -> Request {
    let mut items = if is_array { vec![1, 2] } else { vec![1] };
    scenario.rng.shuffle(&mut items);
    let child = |_| {
        let NewJob { queue, body, options, .. } = new_job(scenario, Options::default());
        Child { queue, body, options }
    };
    let jobs = items.iter().map(child).collect();
    let digests = items.into_iter().flat_map(u64::to_be_bytes).collect();
    Request::Call(Box::new(CallRequest { jobs, digests, ..CallRequest::new(wait, is_array) }))
}

fn new_job(scenario: &mut Scenario, options: Options) -> NewJob {
    let retries = scenario.rng.u32(0..2);
    // A child must often outlast the attempt of its parent.
    let body = Script { runs_ms: scenario.rng.u64(20..500), kills_guard: false }.to_body();
    NewJob { body, ..scenario.new_short_job(Options { retries, backoff_ms: 50, ..options }) }
}

/// Returns one child, or an array and its elements.
fn new_children(scenario: &mut Scenario, parent: JobId) -> Vec<NewJob> {
    if scenario.rng.u32(0..3) > 0 {
        let setup = Setup { parent: Some(parent), ..Setup::default() }.shared();
        return vec![new_job(scenario, Options { setup, ..Options::default() })];
    }
    let array = scenario.new_id();
    let element = |at| NewJob {
        id: element_id(array, at),
        ..new_job(scenario, Options { batch: Some(array), ..Options::default() })
    };
    child_array(array, parent, None, (0..2).map(element).collect()).expect("the array is valid")
}
