//! The rows for owners, array limits, exceptions and durable waits.

use crate::jobs::bulk::UpdateTarget;
use crate::jobs::command::{Command, Pair};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::groups::ExceptionChange;
use crate::jobs::job::NewJob;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::signals::{SendRequest, WaitRequest};
use crate::jobs::options::{Options, Setup};
use crate::types::{Incarnation, Level, QueueName};
use crate::wire::message::{Reply, Request};
use crate::wire::request::ATOMIC_JOBS_MAX;

use super::node::{Cost, Fixture, Node, command_job, job_id, job_ids, worker_id};

fn fixture_at_owners_level(jobs: impl Iterator<Item = NewJob>) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::OWNERS);
    fixture.submit(jobs);
    fixture
}

fn options_with_owner(owner: u64) -> Options {
    let setup = Setup { owner: format!("u{owner}").parse().ok(), ..Setup::default() }.shared();
    Options { setup, ..Options::default() }
}

/// Creates the array 0 with a limit of 5. Its first element is running.
fn node_with_array(jobs: u64) -> Node {
    let setup =
        Setup { array_size: jobs.try_into().ok(), array_limit: Some(5), ..Setup::default() }
            .shared();
    let array = command_job(0, "default", Options { hold: true, setup, ..Options::default() });
    let element =
        command_job(0, "default", Options { batch: Some(job_id(0)), ..options_with_owner(0) });
    let elements = (0..jobs).map(|at| NewJob { id: element_id(job_id(0), at), ..element.clone() });
    let mut fixture = fixture_at_owners_level(std::iter::once(array).chain(elements));
    fixture.register_and_assign(0, 1, []);
    let first =
        Pair { job: element_id(job_id(0), 0), worker: worker_id(0), incarnation: Incarnation(1) };
    fixture.apply(Command::AssignJob(vec![first]));
    Node::new(fixture)
}

fn suspend_first_element(node: &mut Node) {
    let (job, name) = (element_id(job_id(0), 0), "go".into());
    let fence = node.machine().job(job).unwrap().fence().unwrap();
    let wait = WaitRequest {
        job,
        fence,
        name,
        timeout_ms: 60_000,
        sleep: false,
        stop: true,
        call: 1,
        signal: None,
    };
    node.request(Request::Wait(Box::new(wait), None));
    assert!(node.machine().job(job).unwrap().is_suspended());
}

pub(super) fn wait_for_signal_cost(jobs: u64) -> Cost {
    node_with_array(jobs).measure_worst_turn(suspend_first_element)
}

pub(super) fn send_signal_cost(jobs: u64) -> Cost {
    let (mut node, id) = (node_with_array(jobs), element_id(job_id(0), 0));
    suspend_first_element(&mut node);
    node.measure_worst_turn(|node| {
        node.request(Request::SendSignal(Box::new(SendRequest::text(id, "go", ""))));
        assert_eq!(node.machine().job(id).unwrap().held_ms(), None);
    })
}

pub(super) fn set_owners_cost(jobs: u64) -> Cost {
    node_with_array(jobs).measure_worst_turn(|node| {
        let reply = node.request(Request::SetOwners { enabled: true });
        assert!(node.machine().keys().is_recording_owners(), "{reply:?}");
    })
}

pub(super) fn change_group_exception_cost(jobs: u64) -> Cost {
    node_with_array(jobs).measure_worst_turn(|node| {
        for change in [ExceptionChange::Limit(Some(1)), ExceptionChange::DefaultLimit] {
            let (queue, group) = (QueueName::default(), "u0".parse().unwrap());
            let reply = node.request(Request::ChangeGroupException { queue, group, change });
            assert!(matches!(reply, Reply::QueueChanged { .. }), "{reply:?}");
        }
    })
}

pub(super) fn change_array_limit_cost(jobs: u64) -> Cost {
    node_with_array(jobs).measure_worst_turn(|node| {
        for (limit, held) in [(0, 1), (1, jobs)] {
            let options =
                Box::new(Correction { array_limit: Some(limit), ..Correction::default() });
            node.request(Request::UpdateJobs {
                ids: job_ids([0]),
                options,
                target: UpdateTarget::Pending,
            });
            node.advance_ticks(20);
            assert_eq!(node.machine().counts().held, held);
        }
    })
}

pub(super) fn assign_cost<const OWNERS: u64>(jobs: u64) -> Cost {
    let mut fixture = fixture_at_owners_level(
        (0..jobs).map(|at| command_job(at, "default", options_with_owner(at % OWNERS))),
    );
    fixture.register_and_assign(0, 1000, []);
    Node::new(fixture).measure_worst_turn(|node| {
        node.send_heartbeat(0);
        node.advance_ticks(5);
        assert_eq!(node.machine().counts().running, jobs.min(1000));
    })
}

pub(super) fn submit_elements_cost(jobs: u64) -> Cost {
    let (mut node, count) = (node_with_array(jobs), ATOMIC_JOBS_MAX as u64 - 1);
    let setup = Setup { array_size: count.try_into().ok(), ..Setup::default() }.shared();
    let array = command_job(1, "default", Options { hold: true, setup, ..Options::default() });
    let setup = Setup { env: [("A".into(), "1".into())].into(), ..Setup::default() }.shared();
    let element =
        command_job(1, "default", Options { batch: Some(job_id(1)), setup, ..Options::default() });
    let elements = (0..count).map(|at| NewJob { id: element_id(job_id(1), at), ..element.clone() });
    let request = Request::SubmitAtomic(std::iter::once(array).chain(elements).collect());
    node.measure_worst_turn(|node| {
        assert!(matches!(node.request(request), Reply::SubmittedBatch(_)))
    })
}
