//! A node may bootstrap only after checking that no cluster exists (`src/raft/bootstrap.rs`).

use raftq::raft::config::ELECTION_TICKS_MIN;
use raftq::raft::core::Role;
use raftq::raft::message::Message;
use raftq::types::{NodeId, TICK_MS, Term};

use super::world::{World, append, matches, pre_vote, vote, vote_reply};

const MINUTE_TICKS: u64 = 60_000 / TICK_MS;

/// Connects all nodes. `members` already belong to a cluster.
fn connect_all(world: &mut World, members: &[u64]) {
    for id in world.ids() {
        for other in world.ids().into_iter().filter(|other| *other != id) {
            world.raft_mut(id).met(NodeId(other), members.contains(&other));
        }
    }
}

fn campaign(world: &mut World, id: u64) -> Role {
    world.raft_mut(id).campaign();
    world.turn(id);
    world.raft(id).role()
}

/// Makes node 1 campaign and delivers the responses.
fn bootstrap(world: &mut World) {
    campaign(world, 1);
    world.settle();
    assert_eq!(world.leader(), Some(1));
}

#[test]
fn first_election_waits_until_every_peer_is_discovered() {
    let mut world = World::unconnected(3);
    assert_eq!(campaign(&mut world, 1), Role::Follower);
    world.raft_mut(1).met(NodeId(2), false);
    assert_eq!(campaign(&mut world, 1), Role::Follower);
    assert!(world.wire.is_empty());
    let founding = world.raft(1).founding().unwrap();
    assert_eq!((founding.unheard, founding.members), (vec![NodeId(3)], Vec::new()));
    connect_all(&mut world, &[]);
    bootstrap(&mut world);
}

/// The voter may know of a cluster that the candidate does not.
#[test]
fn candidate_with_an_empty_log_gets_no_vote_until_all_peers_have_connected() {
    let mut world = World::unconnected(3);
    world.inject(2, 1, pre_vote(1, (0, 0)));
    world.inject(2, 1, vote(1, (0, 0)));
    world.persist(1);
    assert!(world.take_sent(1).contains(&(2, vote_reply(1, false))));
    connect_all(&mut world, &[]);
    world.inject(2, 1, vote(1, (0, 0)));
    world.persist(1);
    assert_eq!(world.take_sent(1), [(2, vote_reply(1, true))]);
}

#[test]
fn bootstrap_waits_for_an_unreachable_peer_without_a_timeout() {
    let mut world = World::unconnected(3);
    world.crash(3, false);
    for (id, other) in [(1, 2), (2, 1)] {
        world.raft_mut(id).met(NodeId(other), false);
    }
    world.tick_all(10 * MINUTE_TICKS);
    assert_eq!(campaign(&mut world, 1), Role::Follower);
    assert_eq!(world.raft(1).founding().unwrap().unheard, [NodeId(3)]);
    // One handshake is enough, even if the peer is down again.
    [1, 2].into_iter().for_each(|id| world.raft_mut(id).met(NodeId(3), false));
    bootstrap(&mut world);
}

#[test]
fn existing_member_blocks_bootstrap_until_its_data_is_wiped() {
    let mut world = World::unconnected(5);
    connect_all(&mut world, &[5]);
    world.crash(5, false);
    world.tick_all(MINUTE_TICKS);
    for id in 1..=4 {
        assert_eq!(campaign(&mut world, id), Role::Follower);
    }
    world.inject(2, 1, vote(9, (0, 0)));
    world.persist(1);
    assert_eq!(world.take_sent(1), [(2, vote_reply(9, false))]);
    assert_eq!(world.raft(1).founding().unwrap().members, [NodeId(5)]);
    // Node 5 returns empty, as it would after an operator cleared all directories to start over.
    for id in 1..=4 {
        world.raft_mut(id).met(NodeId(5), false);
    }
    bootstrap(&mut world);
}

/// In a new cluster, only one node may have the first entry, and it needs votes from empty nodes.
#[test]
fn empty_node_votes_for_a_candidate_with_entries_before_discovery_finishes() {
    let mut world = World::unconnected(3);
    connect_all(&mut world, &[3]);
    world.inject(2, 1, vote(2, (3, 1)));
    world.persist(1);
    assert_eq!(world.take_sent(1), [(2, vote_reply(2, true))]);
}

#[test]
fn cluster_member_skips_discovery() {
    let mut world = World::new(3);
    assert!(world.raft(1).founding().is_none());
    world.elect(1);
}

/// Timeouts restart while a node waits, but must not delay the first election.
#[test]
fn campaign_starts_soon_after_the_last_peer_is_discovered() {
    let mut world = World::unconnected(2);
    world.tick(1, 20);
    assert!(world.wire.is_empty());
    world.raft_mut(1).met(NodeId(2), false);
    world.tick(1, ELECTION_TICKS_MIN);
    assert_eq!(world.raft(1).role(), Role::PreCandidate);
}

#[test]
fn single_node_bootstraps_immediately() {
    let mut world = World::unconnected(1);
    world.elect(1);
}

/// An initial member that starts late and empty is replicated to like any other follower.
#[test]
fn empty_node_follows_the_leader_of_a_discovered_cluster() {
    let mut world = World::unconnected(3);
    world.is_forged = true;
    connect_all(&mut world, &[2, 3]);
    world.inject(2, 1, append(4, (0, 0), &[4, 4], 0));
    world.persist(1);
    assert_eq!(matches(&world.take_sent(1)), [2]);
}

#[test]
fn late_vote_does_not_bootstrap_beside_a_known_cluster() {
    for (knows_cluster, role) in [(false, Role::Leader), (true, Role::Follower)] {
        let mut world = World::unconnected(3);
        connect_all(&mut world, &[]);
        world.raft_mut(2).campaign();
        world.inject(1, 2, Message::PreVoteReply { term: Term(1), granted: true });
        world.persist(2);
        world.raft_mut(2).campaign();
        world.inject(1, 2, pre_vote(2, (0, 0)));
        assert_eq!(world.raft(2).role(), Role::Follower);
        world.raft_mut(2).met(NodeId(3), knows_cluster);
        world.inject(1, 2, vote_reply(1, true));
        assert_eq!(world.raft(2).role(), role);
    }
}
