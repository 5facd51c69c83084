//! A report can ask for jobs beyond its worker's slots.

use raftq::jobs::next_step::AttemptReport;

use super::*;

/// Returns how many of nine jobs run after a worker with two slots has reported the first one.
fn running_after_report(mut world: World, ahead: u32, fence_of: u16) -> u64 {
    // The level rises after 10 s.
    world.turns(1100);
    let (worker, incarnation) = worker();
    let serves = Serves::Payloads(vec![QueueName::default()]);
    let registration = Registration {
        worker,
        incarnation,
        slots: 2,
        serves,
        gave_up: None,
        tags: Tags::default(),
    };
    world.turn(vec![world.ask(0, Request::RegisterWorker(registration, None))]);
    world.turn(vec![world.heartbeat(0)]);
    for number in 1..10 {
        let job = NewJob { body: Body::Payload("x".into()), ..job(number) };
        world.turn(vec![world.ask(9, Request::SubmitJob(job))]);
    }
    world.turns(2);
    let fence = world.job(job(fence_of).id).2.unwrap();
    let mut report =
        AttemptReport::from(StatusUpdate { job: job(1).id, fence, verdict: done(b"") });
    report.ahead = ahead;
    world.turn(vec![world.ask(8, Request::BatchUpdateJobStatus(vec![report]))]);
    world.turns(4);
    world.replica.machine().counts().running
}

#[test]
fn only_the_holder_of_an_attempt_gets_jobs_ahead_and_only_from_level_14() {
    let at = |level| level::leader(&[(2, level), (3, level)]);
    assert_eq!(running_after_report(at(Level::AHEAD), 0, 1), 2);
    assert_eq!(running_after_report(at(Level::AHEAD), 3, 1), 5);
    assert_eq!(running_after_report(at(Level::AHEAD), 3, 2), 2);
    assert_eq!(running_after_report(at(Level::FLOOR), 3, 1), 2);
}
