//! Membership changes: when they are allowed, and how they affect quorums and elections.

use raftq::raft::configuration::{self, RETIRED_MAX};
use raftq::raft::core::{ProposeError, Role};
use raftq::raft::message::{AppendOutcome, Configuration, EntryKind, Learner, Message};
use raftq::types::{DirId, Index, NodeId, Term};

use super::world::{World, append, configuration, vote, vote_reply};

fn dir(number: u64) -> DirId {
    DirId(u128::from(number).to_be_bytes())
}

fn learner(id: u64) -> Learner {
    Learner { id: NodeId(id), addr: format!("h:{id}"), dir: dir(id), is_observer: false }
}

fn change(
    world: &mut World,
    leader: u64,
    how: impl FnOnce(&mut Configuration),
) -> Result<Index, ProposeError> {
    let mut next = world.raft(leader).configuration().clone();
    how(&mut next);
    let data = vec![configuration::encode(&next)];
    let proposed = world.raft_mut(leader).propose(EntryKind::Configuration, data);
    world.turn(leader);
    proposed
}

fn peers(world: &World, id: u64) -> Vec<u64> {
    world.status(id).peers.iter().map(|peer| peer.id.0).collect()
}

/// Three voters led by node 1, and node 4 as a learner that has the whole log.
fn with_learner() -> World {
    let mut world = World::with_spares(3, 1);
    world.elect(1);
    change(&mut world, 1, |next| next.add(learner(4))).unwrap();
    world.settle();
    assert_eq!(world.raft(4).last_index(), world.raft(1).last_index());
    world
}

#[test]
fn m1_voter_change_waits_for_the_previous_change_and_a_current_term_commit() {
    let mut world = World::new(5);
    world.raft_mut(1).campaign();
    world.turn(1);
    while world.raft(1).role() != Role::Leader {
        for id in world.ids() {
            world.persist(id);
        }
        assert!(!world.wire.is_empty(), "nobody is elected");
        world.deliver(0);
    }
    let remove = |world: &mut World, id| change(world, 1, |next| next.remove(NodeId(id)));
    assert_eq!(remove(&mut world, 5), Err(ProposeError::Reconfiguring));
    world.settle();
    assert!(remove(&mut world, 5).is_ok());
    assert_eq!(remove(&mut world, 4), Err(ProposeError::Reconfiguring));
    world.settle();
    assert!(remove(&mut world, 4).is_ok());
}

#[test]
fn m2_change_applies_on_append_survives_restart_and_reverts_on_truncation() {
    let mut world = World::new(3);
    world.elect(1);
    world.isolate(1);
    change(&mut world, 1, |next| next.remove(NodeId(3))).unwrap();
    assert_eq!(peers(&world, 1), [2]);
    world.settle();
    world.ids().into_iter().for_each(|id| world.restart(id));
    assert_eq!(peers(&world, 1), [2]);
    // The node that it removed becomes leader, and it follows that node.
    world.cut.clear();
    world.elect(3);
    assert_eq!(peers(&world, 1), [2, 3]);
}

#[test]
fn m3_m8_learner_does_not_affect_the_quorum() {
    for (away, commits) in [([2, 3], false), ([3, 4], true)] {
        let mut world = with_learner();
        away.into_iter().for_each(|id| world.isolate(id));
        let index = world.propose(1, "x").unwrap();
        world.settle();
        assert_eq!(world.raft(1).commit_index() == index, commits, "without {away:?}");
    }
}

#[test]
fn m4_old_directory_is_ignored_once_its_replacement_is_appended() {
    let mut world = World::new(3);
    world.elect(1);
    change(&mut world, 1, |next| next.replace(NodeId(3), dir(3))).unwrap();
    world.settle();
    let held = |world: &World| world.status(1).peers[1].match_index;
    assert_eq!(held(&world), Index(2));
    change(&mut world, 1, |next| next.replace(NodeId(3), dir(33))).unwrap();
    assert_eq!(held(&world), Index(0), "what the old one had is forgotten");
    let outcome = AppendOutcome::Accepted { match_index: Index(3) };
    let ack = Message::AppendReply { term: Term(1), outcome, session: 9, round: 0, healing: None };
    for message in [ack, vote_reply(1, true), vote(2, (2, 1))] {
        assert!(!world.raft(1).admits(NodeId(3), Some(dir(3)), &message), "{message:?}");
        assert!(world.raft(1).admits(NodeId(3), Some(dir(33)), &message), "{message:?}");
    }
}

#[test]
fn m5_learner_that_missed_its_promotion_still_votes() {
    let mut world = with_learner();
    world.isolate(4);
    change(&mut world, 1, |next| next.promote(NodeId(4))).unwrap();
    world.settle();
    world.ids().into_iter().for_each(|id| world.restart(id));
    world.cut.clear();
    world.isolate(1);
    assert!(!world.raft(4).is_voter());
    world.elect(2);
    assert!(world.raft(4).is_voter());
}

#[test]
fn m5_node_outside_the_configuration_gets_votes_and_is_accepted_as_leader() {
    let mut world = World::forged(3);
    world.raft_mut(1).step(NodeId(9), vote(5, (9, 4)));
    assert_eq!(world.status(1).vote, Some(NodeId(9)));
    world.raft_mut(1).step(NodeId(9), append(5, (0, 0), &[], 0));
    assert_eq!(world.raft(1).leader(), Some(NodeId(9)));
}

#[test]
fn m6_node_ids_are_never_reused() {
    let mut known = configuration(1);
    for id in 2..200 {
        assert_eq!(known.next_id(), NodeId(id));
        known.add(learner(id));
        known.remove(NodeId(id));
    }
    (1000..1100).for_each(|number| known.replace(NodeId(1), dir(number)));
    assert_eq!((known.retired.len(), known.next_id()), (RETIRED_MAX, NodeId(200)));
    assert!((2..200).all(|id| known.was_removed(NodeId(id))) && !known.was_removed(NodeId(1)));
    assert_eq!(configuration::decode(&configuration::encode(&known)), Ok(known));
}

#[test]
fn m7_learner_or_voter_with_the_wrong_directory_id_does_not_campaign() {
    let campaigns = |world: &mut World, id| {
        world.raft_mut(id).campaign();
        world.raft(id).role() != Role::Follower
    };
    assert!(!campaigns(&mut with_learner(), 4));
    let mut world = World::tuned(3, 1, |config| config.dir = Some(dir(config.id.0)));
    world.elect(1);
    change(&mut world, 1, |next| next.replace(NodeId(3), dir(33))).unwrap();
    world.settle();
    assert!(!campaigns(&mut world, 3) && campaigns(&mut world, 2));
}

#[test]
fn m11_node_unaware_of_its_removal_cannot_raise_the_term() {
    let mut world = World::new(3);
    world.elect(1);
    change(&mut world, 1, |next| next.remove(NodeId(3))).unwrap();
    world.settle();
    world.ids().into_iter().for_each(|id| world.restart(id));
    world.raft_mut(3).campaign();
    world.turn(3);
    world.settle();
    world.inject(3, 1, vote(9, (1, 1)));
    assert!(world.ids().into_iter().all(|id| world.raft(id).term() == Term(1)));
}

#[test]
fn m13_snapshot_introduces_unknown_members() {
    let mut world = World::with_spares(3, 1);
    world.elect(1);
    world.isolate(3);
    change(&mut world, 1, |next| next.add(learner(4))).unwrap();
    world.settle();
    change(&mut world, 1, |next| next.promote(NodeId(4))).unwrap();
    world.settle();
    world.compact(1, 0);
    world.cut.clear();
    world.tick(1, 5);
    world.settle();
    assert_eq!((world.node(3).installs, peers(&world, 3)), (1, vec![1, 2, 4]));
}
