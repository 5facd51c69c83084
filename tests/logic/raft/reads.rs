//! Linearizable reads by ReadIndex, on the leader and on followers (Ongaro thesis §6.4).

use raftq::raft::core::{Config, Role};
use raftq::raft::message::{AppendOutcome, Message};
use raftq::types::{Index, NodeId, Term};

use super::world::{World, vote_reply};

fn no_election_timeouts(config: &mut Config) {
    config.election_ticks_max = 100_000;
}

/// Reads wait until the leader commits an entry of its own term, because until then it does not
/// know the commit index (etcd #7331).
#[test]
fn r49_read_waits_for_a_commit_in_the_current_term() {
    let mut world = World::new(3);
    world.elect(1);
    world.propose(1, "committed, though the others may not know");
    world.settle();
    world.raft_mut(2).campaign();
    for _ in 0..16 {
        world.tick(3, 1);
    }
    world.raft_mut(2).campaign();
    world.inject(3, 2, Message::PreVoteReply { term: Term(2), granted: true });
    world.persist(2);
    world.inject(3, 2, vote_reply(2, true));
    assert_eq!(world.raft(2).role(), Role::Leader);
    let token = world.read(2);
    world.cut.insert((2, 1));
    assert!(!world.answers.contains_key(&token));
    assert!(!world.raft(2).own_term_committed());
    world.settle();
    assert!(world.raft(2).own_term_committed());
    assert_eq!(world.answers[&token], Some(world.raft(2).commit_index()));
}

/// Only responses to messages sent after a read arrived can confirm it (etcd #20418, raft #397),
/// and only responses from voters (hashicorp `verifyLeader` counts non-voters).
#[test]
fn r50_read_is_confirmed_only_by_a_later_round() {
    let mut world = World::new(3);
    world.elect(1);
    world.tick(1, 5);
    let earlier: Vec<_> = world.take_sent(1);
    let token = world.read(1);
    let later = world.take_sent(1);
    for (to, message) in earlier {
        world.inject(1, to, message);
    }
    while !world.wire.is_empty() {
        world.deliver(0);
    }
    assert!(!world.answers.contains_key(&token), "confirmed by a heartbeat sent before the read");
    let (_, request) = &later[0];
    let Message::AppendEntries { session, round, .. } = request else { panic!("{request:?}") };
    let outcome = AppendOutcome::Accepted { match_index: Index(1) };
    let (session, round) = (*session, *round);
    let forged = Message::AppendReply { term: Term(1), outcome, session, round, healing: None };
    world.raft_mut(1).step(NodeId(9), forged.clone());
    world.turn(1);
    assert!(!world.answers.contains_key(&token), "confirmed by a stranger");
    let beyond =
        Message::AppendReply { term: Term(1), outcome, session, round: round + 1, healing: None };
    world.inject(2, 1, beyond);
    assert!(!world.answers.contains_key(&token), "confirmed by a round that never was");
    world.inject(2, 1, forged);
    assert_eq!(world.answers[&token], Some(Index(1)));
}

/// The core treats read tokens as opaque, so two pending reads may share one.
#[test]
fn r50_reads_that_arrive_together_share_one_round() {
    let mut world = World::new(3);
    world.elect(1);
    for token in [7, 7, 8] {
        world.raft_mut(1).read(token);
    }
    let effects = world.raft_mut(1).effects();
    assert_eq!(effects.send.len(), 2, "one message a follower");
    for (to, message) in effects.send {
        world.raft_mut(to.0).step(NodeId(1), message);
        let reply = world.raft_mut(to.0).effects().send;
        for (_, message) in reply {
            world.raft_mut(1).step(to, message);
        }
    }
    let answered = world.raft_mut(1).effects().reads;
    assert_eq!(answered.iter().map(|ready| ready.token).collect::<Vec<_>>(), [7, 7, 8]);
}

/// A leadership transfer fails reads, including pending ones (openraft #1747, etcd/raft #99).
#[test]
fn r52_leadership_transfer_fails_pending_and_new_reads() {
    let mut world = World::new(3);
    world.elect(1);
    let open = world.read(1);
    assert_eq!(world.raft_mut(1).transfer(Some(NodeId(2))), Ok(NodeId(2)));
    world.turn(1);
    assert_eq!(world.answers[&open], None);
    let refused = world.read(1);
    assert_eq!(world.answers[&refused], None);
    world.settle();
    assert_eq!(world.leaders(), [2]);
}

#[test]
fn read_on_a_follower_sees_what_the_leader_committed() {
    let mut world = World::new(3);
    world.elect(1);
    let index = world.propose(1, "x").unwrap();
    world.settle();
    let token = world.read(3);
    assert!(!world.answers.contains_key(&token));
    world.settle();
    assert_eq!(world.answers[&token], Some(index));
}

#[test]
fn follower_read_survives_a_lost_request() {
    let mut world = World::tuned(3, 1, no_election_timeouts);
    world.elect(1);
    let token = world.read(3);
    world.drop_messages();
    world.tick(3, 15);
    world.settle();
    assert_eq!(world.answers[&token], Some(Index(1)));
}

#[test]
fn read_without_a_leader_fails_immediately() {
    let mut world = World::new(3);
    let token = world.read(2);
    assert_eq!(world.answers[&token], None);
}

#[test]
fn read_on_a_partitioned_leader_is_not_confirmed() {
    let mut world = World::new(3);
    world.elect(1);
    world.isolate(1);
    let token = world.read(1);
    world.tick(1, 59);
    assert!(!world.answers.contains_key(&token));
    world.tick(1, 10);
    assert_eq!(world.answers[&token], None, "it stepped down");
    // A deposed leader that does not know it yet confirms nothing.
    let mut world = World::new(3);
    world.elect(1);
    world.isolate(1);
    let stale = world.read(1);
    world.elect(2);
    world.cut.clear();
    world.tick(1, 5);
    world.settle();
    assert_eq!(world.answers[&stale], None);
}

#[test]
fn single_node_read_needs_no_peers() {
    let mut world = World::new(1);
    world.elect(1);
    let token = world.read(1);
    assert_eq!(world.answers[&token], Some(Index(1)));
}

/// Late responses to requests from before a restart must not match new requests.
#[test]
fn read_ignores_a_response_from_before_a_restart() {
    let mut world = World::new(3);
    world.elect(1);
    world.read(3);
    let (_, question) = world.take_sent(3).pop().unwrap();
    let Message::ReadIndex { token: old, term, .. } = question else { panic!("{question:?}") };
    world.restart(3);
    world.tick(1, 5);
    world.settle();
    let token = world.read(3);
    let reply = Message::ReadIndexReply { term, token: old, index: Some(Index(0)) };
    world.inject(1, 3, reply);
    assert!(!world.answers.contains_key(&token));
    world.settle();
    assert!(world.answers[&token].is_some());
}

/// A leader crashes, restarts and wins a later term. A response to a message from before the crash
/// carries the new term and reused session and round numbers. It must not confirm a read.
#[test]
fn read_ignores_confirmation_from_before_a_restart() {
    let mut world = World::new(3);
    world.elect(1);
    world.read(1);
    let sent = world.take_sent(1);
    let (_, old) = sent.into_iter().find(|(to, _)| *to == 3).unwrap();
    world.restart(1);
    world.elect(1);
    world.inject(1, 3, old);
    let (_, late) = world.take_sent(3).pop().unwrap();
    assert!(matches!(late, Message::AppendReply { term: Term(2), .. }), "{late:?}");
    world.isolate(1);
    world.elect(2);
    let index = world.propose(2, "committed in term 3").unwrap();
    world.settle();
    assert_eq!(world.raft(2).commit_index(), index);
    assert_eq!(world.raft(1).role(), Role::Leader, "of term 2, and it does not know better");
    let token = world.read(1);
    world.cut.clear();
    world.inject(3, 1, late);
    assert!(!world.answers.contains_key(&token), "confirmed by an answer to a former life");
}
