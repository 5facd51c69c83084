//! The rows for calls of child jobs.

use crate::jobs::job::Body;
use crate::jobs::job::calls::{CallRequest, Child};
use crate::jobs::job::children::CHILDREN_MAX;
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::options::Options;
use crate::types::{Level, QueueName};
use crate::wire::message::Request;

use super::node::{Cost, Fixture, Node, command_job, job_id, job_ids};

/// Returns a node whose job 0 is running, and the largest call that this job can make.
fn node_and_call(jobs: u64) -> (Node, Request) {
    let mut fixture = Fixture::new();
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::CALLS);
    fixture.submit((0..jobs).map(|at| command_job(at, "default", Options::default())));
    fixture.register_and_assign(0, 1, [0]);
    let attempt = (job_id(0), fixture.0.job(job_id(0)).unwrap().fence().unwrap());
    let child = |at: u32| {
        let body = Body::Payload(at.to_string().into());
        Child { queue: QueueName::default(), body, options: None }
    };
    let call = CallRequest {
        jobs: (0..CHILDREN_MAX).map(child).collect(),
        stop: true,
        ..CallRequest::new(WaitRequest::new(attempt, "all", 60_000, 1), true)
    };
    (Node::new(fixture), Request::Call(Box::new(call)))
}

pub(super) fn call_cost(jobs: u64) -> Cost {
    let (mut node, call) = node_and_call(jobs);
    node.measure_worst_turn(|node| {
        let reply = node.request(call);
        assert!(node.machine().job(job_id(0)).unwrap().is_suspended(), "{reply:?}");
        assert!(node.machine().counts().pending > u64::from(CHILDREN_MAX));
    })
}

pub(super) fn cancel_parent_cost(jobs: u64) -> Cost {
    let (mut node, call) = node_and_call(jobs);
    node.request(call);
    node.measure_worst_turn(|node| {
        node.request(Request::CancelJobs { ids: job_ids([0]) });
        node.advance_ticks(20);
        assert!(node.machine().counts().cancelled > u64::from(CHILDREN_MAX));
    })
}
