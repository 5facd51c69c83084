//! The routine heartbeats of idle workers cause no Raft messages of their own.

use super::*;

impl World {
    /// Registers the worker, then waits at least `ticks`, until Raft has just sent its heartbeat.
    fn idle_for(ticks: u64) -> Self {
        let mut world = Self::leader(3);
        world.register(1);
        world.turns(ticks);
        world.appends = 0;
        while world.appends == 0 {
            world.turns(1);
        }
        world.appends = 0;
        world
    }
}

#[test]
fn routine_heartbeat_of_an_idle_worker_is_confirmed_by_the_next_raft_heartbeat() {
    let mut world = World::idle_for(85);
    world.turn(vec![world.heartbeat(7)]);
    world.turns(3);
    assert_eq!((world.responses(7), world.appends), (Vec::new(), 0));
    world.turns(1);
    assert_eq!(world.responses(7), [ack(world.replica.raft().term())]);
    assert_eq!(world.appends, 2, "one for each follower");
}

#[test]
fn early_late_draining_or_busy_worker_heartbeat_is_confirmed_at_once() {
    let holding = vec![(job(1).id, Fence(1))];
    let cases =
        [(20, false, vec![]), (135, false, vec![]), (85, true, vec![]), (85, false, holding)];
    for (ticks, draining, held) in cases {
        let (mut world, (worker, incarnation)) = (World::idle_for(ticks), worker());
        let beat = Request::Heartbeat { worker, incarnation, draining, held };
        world.turn(vec![world.ask(7, beat.clone())]);
        assert!(matches!(world.responses(7)[..], [Reply::HeartbeatAck { .. }]), "{ticks} {beat:?}");
    }
}

#[test]
fn later_heartbeat_does_not_overtake_a_waiting_one() {
    let (mut world, (worker, incarnation)) = (World::idle_for(85), worker());
    world.turn(vec![world.heartbeat(7)]);
    let draining = Request::Heartbeat { worker, incarnation, draining: true, held: Vec::new() };
    world.turn(vec![world.ask(8, draining)]);
    let order: Vec<u64> = world.answers.iter().map(|(waiter, _)| *waiter).collect();
    assert_eq!(order, [7, 8]);
}

#[test]
fn waiting_heartbeat_is_rejected_when_the_leader_is_replaced() {
    let mut world = World::idle_for(85);
    world.turn(vec![world.heartbeat(7)]);
    let term = Term(world.replica.raft().term().0 + 1);
    world.turn(vec![world.peer_message(NodeId(2), Message::VoteReply { term, granted: false })]);
    assert_eq!(world.replica.raft().role(), Role::Follower);
    assert!(matches!(world.responses(7)[..], [Reply::Refused(_)]), "{:?}", world.responses(7));
}

#[test]
fn empty_heartbeat_is_answered_immediately_if_a_job_is_assigned() {
    let mut world = World::idle_for(85);
    world.turn(vec![world.ask(9, Request::SubmitJob(job(1)))]);
    assert_eq!(world.job(job(1).id).0, Status::Running);
    world.turns(1);
    world.turn(vec![world.heartbeat(7)]);
    assert_eq!(world.responses(7).len(), 1);
}

#[test]
fn at_most_256_worker_heartbeats_wait_for_confirmation() {
    let mut world = World::idle_for(85);
    world.turn((0..256).map(|_| world.heartbeat(7)).collect());
    assert_eq!(world.responses(7).len(), 0);
    world.turn(vec![world.heartbeat(7)]);
    assert_eq!(world.responses(7).len(), 257);
}

#[test]
fn waiting_heartbeat_gets_a_response_when_the_leader_stops() {
    let mut world = World::idle_for(85);
    world.turn(vec![world.heartbeat(7)]);
    world.turn(vec![Input::Stop]);
    world.turns(4);
    assert_eq!(world.responses(7).len(), 1);
}
