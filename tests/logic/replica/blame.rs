//! Which jobs lose an attempt when a worker crashes repeatedly.

use raftq::jobs::command::Registration;
use raftq::jobs::job::{Serves, Status};
use raftq::jobs::options::Tags;
use raftq::replica::leader::worker_liveness::LOST_TICKS;
use raftq::types::Incarnation;
use raftq::wire::message::Request;

use super::{World, job, worker_id};

/// Restarts the worker as a new process and sends a heartbeat.
fn start(world: &mut World, incarnation: u64) {
    let (worker, incarnation) = (worker_id(), Incarnation(incarnation));
    let registration = Registration {
        worker: worker.clone(),
        incarnation,
        slots: 4,
        serves: Serves::Commands,
        gave_up: None,
        tags: Tags::default(),
    };
    world.turn(vec![world.ask(0, Request::RegisterWorker(registration, None))]);
    let beat = Request::Heartbeat { worker, incarnation, draining: false, held: Vec::new() };
    world.turn(vec![world.ask(0, beat)]);
    world.turns(2);
}

fn submit(world: &mut World, numbers: &[u16]) {
    let asked = numbers.iter().map(|number| world.ask(0, Request::SubmitJob(job(*number))));
    let asked = asked.collect();
    world.turn(asked);
    world.turns(2);
}

fn attempts(world: &World, numbers: &[u16]) -> Vec<u32> {
    numbers.iter().map(|number| world.job(job(*number).id).1).collect()
}

#[test]
fn worker_restart_costs_an_attempt_only_for_jobs_with_the_most_crashes() {
    let mut world = World::leader(1);
    start(&mut world, 5);
    submit(&mut world, &[1, 2]);
    start(&mut world, 6);
    assert_eq!(attempts(&world, &[1, 2]), [2, 2], "at a first death nobody can tell");
    submit(&mut world, &[3, 4]);
    assert_eq!(world.job(job(3).id).0, Status::Running);
    start(&mut world, 7);
    assert_eq!(attempts(&world, &[1, 2, 3, 4]), [3, 3, 1, 1]);
    let running = [1, 2, 3, 4].map(|number| world.job(job(number).id).0 == Status::Running);
    assert_eq!(running, [true, false, true, true], "a worker runs one suspect at a time");
    start(&mut world, 8);
    assert_eq!(attempts(&world, &[1, 2, 3, 4]), [3, 3, 1, 1], "a newer job may be the cause");
    for (incarnation, suspect) in [(9, 1), (10, 2)] {
        start(&mut world, incarnation);
        assert_eq!(world.job(job(suspect).id).0, Status::Failed);
        assert_eq!(attempts(&world, &[3, 4]), [1, 1]);
    }
    start(&mut world, 11);
    assert_eq!(attempts(&world, &[3, 4]), [2, 1]);
}

#[test]
fn worker_loss_costs_an_attempt_only_for_jobs_with_the_most_crashes() {
    let mut world = World::leader(1);
    start(&mut world, 5);
    submit(&mut world, &[1]);
    start(&mut world, 6);
    submit(&mut world, &[2]);
    world.turns(LOST_TICKS + 20);
    let pending = |number: u16| {
        let (status, attempt, _) = world.job(job(number).id);
        (status, attempt)
    };
    assert_eq!(pending(1), (Status::Pending, 3));
    assert_eq!(pending(2), (Status::Pending, 1));
}

/// A rejected registration must not take jobs from the existing worker with that name.
#[test]
fn rejected_registration_releases_no_jobs() {
    let mut world = World::leader(1);
    start(&mut world, 5);
    submit(&mut world, &[1]);
    start(&mut world, 6);
    submit(&mut world, &[2]);
    let before = world.job(job(2).id);
    let refused = Registration {
        worker: worker_id(),
        incarnation: Incarnation(7),
        slots: 0,
        serves: Serves::Commands,
        gave_up: None,
        tags: Tags::default(),
    };
    world.turn(vec![world.ask(0, Request::RegisterWorker(refused, None))]);
    world.turns(2);
    assert_eq!(world.job(job(2).id), before);
}

/// A released job restarts with the same attempt number and does not count as a crash.
#[test]
fn released_job_is_not_blamed_for_a_worker_death() {
    let mut world = World::leader(1);
    start(&mut world, 5);
    submit(&mut world, &[1]);
    let (worker, incarnation) = (worker_id(), Incarnation(5));
    let fence = world.job(job(1).id).2.unwrap();
    let release = raftq::jobs::command::Release {
        worker,
        incarnation,
        jobs: vec![(job(1).id, fence)],
        leaving: false,
    };
    world.turn(vec![world.ask(0, Request::ReleaseJobs(release))]);
    world.turns(2);
    submit(&mut world, &[2]);
    start(&mut world, 6);
    assert_eq!(attempts(&world, &[1, 2]), [2, 2]);
}

/// After a full outage, hosts do not all restart within the same second.
#[test]
fn workers_get_extra_time_to_reconnect_after_a_cluster_restart() {
    let mut before = World::leader(1);
    start(&mut before, 5);
    submit(&mut before, &[1]);
    let mut world = World::with_log(1, before.log);
    world.keeps_log = true;
    world.turns(300 + 2 * LOST_TICKS);
    assert_eq!(world.job(job(1).id).0, Status::Running, "its worker may be on its way");
    world.turns(1200);
    assert_eq!(world.job(job(1).id).0, Status::Pending, "but not for ever");
}
