//! An idle node runs a turn only every few ticks, and its timeouts still match the specification.

use raftq::raft::config::{ELECTION_TICKS_MAX, ELECTION_TICKS_MIN, HEARTBEAT_TICKS};

use super::*;

#[test]
fn election_timeout_starts_when_the_heartbeat_arrives() {
    let mut timeouts = Vec::new();
    for seed in 1..200 {
        let mut world = World::new(3);
        world.silent = vec![NodeId(2), NodeId(3)];
        let mut config = config(Limits::default());
        config.seed = seed;
        let mut state = boot(3, &[]);
        state.configuration.cluster = ClusterId([1; 16]);
        let start = Turn { now: Ticks(0), wall: Millis(1000) };
        world.replica = Replica::new(config, state, Machine::new(), start);
        for _ in 0..3 {
            world.now += HEARTBEAT_TICKS - 1;
            let heartbeat = Message::AppendEntries {
                term: Term(1),
                prev_index: Index(0),
                prev_term: Term(0),
                entries: Vec::new(),
                commit_index: Index(0),
                session: 1,
                round: 0,
            };
            world.turn(vec![world.peer_message(NodeId(2), heartbeat)]);
        }
        assert_eq!(world.replica.raft().leader(), Some(NodeId(2)));
        let heard = world.now;
        while world.replica.raft().role() == Role::Follower {
            assert!(world.now - heard < ELECTION_TICKS_MAX);
            world.turns(1);
        }
        timeouts.push(world.now - heard);
    }
    assert_eq!(timeouts.iter().min(), Some(&ELECTION_TICKS_MIN));
}

#[test]
fn idle_leader_frees_the_memory_of_expired_ids() {
    let limits = Limits { finished_count_max: 0, id_kept_ms: 5_000, ..Limits::default() };
    let mut world = World::with(1, Vec::new(), limits);
    world.turns(300);
    for first in (0..3000).step_by(100) {
        let jobs: Vec<NewJob> = (first..first + 100).map(job).collect();
        let ids = jobs.iter().map(|job| job.id).collect();
        for request in [Request::SubmitBatch(jobs), Request::CancelJobs { ids }] {
            world.turn(vec![world.ask(1, request)]);
            world.turns(2);
        }
    }
    assert_eq!(world.replica.machine().counts().forgotten, 3000);
    world.turns(800);
    let left = world.replica.machine().counts().forgotten;
    assert!(left <= 1024, "{left} expired ids are left");
    let index = world.replica.machine().applied_index();
    world.turns(800);
    assert_eq!(world.replica.machine().applied_index(), index, "the leader is idle again");
}
