//! A node that lost synced data heals from its peers and counts in no quorum until it has healed.

use std::collections::BTreeSet;

use raftq::raft::config::HEALING_PATIENCE_TICKS;
use raftq::raft::core::{Config, Role, TransferError};
use raftq::raft::message::{AppendOutcome, HardState, Message};
use raftq::types::{Index, NodeId, Term};

use super::world::{World, pre_vote, vote, vote_reply};

/// Damages a node's disk and restarts the node in healing mode.
fn damage(world: &mut World, id: u64) {
    if world.is_up(id) {
        world.crash(id, false);
    }
    world.nodes.get_mut(&id).unwrap().disk.lose();
    world.start(id);
}

/// Advances time and delivers all messages after each tick.
fn run_ticks(world: &mut World, ticks: u64) {
    for _ in 0..ticks {
        world.tick_all(1);
        world.settle();
    }
}

fn is_healthy(world: &World, id: u64) -> bool {
    !world.raft(id).is_healing() && !world.node(id).disk.healing
}

/// Three nodes with three committed entries. Node 1 leads.
fn three_nodes() -> World {
    let mut world = World::new(3);
    world.elect(1);
    world.propose_many(1, 3);
    world.settle();
    run_ticks(&mut world, 6);
    world
}

#[test]
fn damaged_follower_recovers_its_log_and_votes_again() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    assert!(!is_healthy(&world, 3));
    assert_eq!(world.status(3).last_index, Index(0));
    run_ticks(&mut world, 60);
    assert!(is_healthy(&world, 3), "{:?}", world.status(3));
    assert_eq!(world.node(3).machine, world.node(1).machine);
    // Its vote in this term is recorded for the leader.
    assert_eq!(world.node(3).disk.hard, HardState { term: Term(1), vote: Some(NodeId(1)) });
    // The healed node and the leader form a quorum, and the healed node votes.
    world.crash(2, false);
    let index = world.propose(1, "counted").unwrap();
    run_ticks(&mut world, 10);
    assert_eq!(world.raft(1).commit_index(), index);
    world.crash(1, false);
    world.start(2);
    run_ticks(&mut world, 30);
    world.elect(3);
    assert_eq!(world.node(3).machine.len(), world.node(2).machine.len());
}

#[test]
fn healing_node_does_not_count_towards_a_quorum() {
    let mut world = three_nodes();
    let committed = world.raft(1).commit_index();
    world.crash(2, false);
    damage(&mut world, 3);
    world.propose(1, "must wait").unwrap();
    let read = world.read(1);
    run_ticks(&mut world, 40);
    // The healing node still receives entries.
    assert!(world.status(3).last_index > committed);
    assert_eq!(world.raft(1).commit_index(), committed);
    run_ticks(&mut world, 100);
    // Without a quorum, the leader steps down and never confirms the read.
    assert_eq!(world.leader(), None);
    assert_eq!(world.answers.get(&read), Some(&None));
    assert!(!is_healthy(&world, 3));
    // Neither node can elect the other.
    world.raft_mut(1).campaign();
    world.turn(1);
    world.settle();
    world.raft_mut(3).campaign();
    world.turn(3);
    world.settle();
    assert_eq!((world.raft(1).role(), world.raft(3).role()), (Role::PreCandidate, Role::Follower));
    // When node 2 returns, the cluster recovers and the damaged node heals.
    world.start(2);
    run_ticks(&mut world, 30);
    world.elect(1);
    run_ticks(&mut world, 60);
    assert!(is_healthy(&world, 3), "{:?}", world.status(3));
    assert_eq!(world.node(3).machine, world.node(1).machine);
}

#[test]
fn damaged_majority_elects_no_leader_and_the_intact_node_keeps_its_log() {
    let mut world = three_nodes();
    let held = world.node(1).machine.clone();
    damage(&mut world, 2);
    damage(&mut world, 3);
    run_ticks(&mut world, 100);
    assert_eq!(world.leader(), None, "{:?}", world.status(1));
    for id in [2, 3] {
        let healing = world.raft(id).healing().unwrap();
        assert_eq!((healing.others, healing.whole, healing.needed), (2, 1, 2));
    }
    world.tick_all(HEALING_PATIENCE_TICKS);
    for id in [2, 3] {
        assert!(world.raft(id).healing().unwrap().is_hopeless);
        assert!(!is_healthy(&world, id));
    }
    world.restart(1);
    world.raft_mut(1).campaign();
    world.turn(1);
    world.settle();
    assert_eq!(world.leader(), None);
    let disk = &world.node(1).disk;
    assert!(disk.entries.starts_with(&held), "the whole node holds all it held");
}

#[test]
fn isolated_node_reports_stalled_healing_and_heals_on_reconnect() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    world.isolate(3);
    world.tick(3, HEALING_PATIENCE_TICKS - 1);
    assert!(!world.raft(3).healing().unwrap().is_hopeless);
    world.tick(3, 1);
    assert!(world.raft(3).healing().unwrap().is_hopeless);
    world.drop_messages();
    world.cut.clear();
    run_ticks(&mut world, 60);
    assert!(is_healthy(&world, 3));
}

#[test]
fn healing_node_never_votes_or_campaigns() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    world.drop_messages();
    world.inject(2, 3, pre_vote(9, (50, 8)));
    world.inject(2, 3, vote(9, (50, 8)));
    world.settle();
    let sent = world.take_sent(3);
    assert!(sent.is_empty(), "{sent:?}");
    // The node adopts the term but does not vote.
    assert_eq!(world.raft(3).status().vote, None);
    assert_eq!(world.raft(3).term(), Term(9));
    world.inject(2, 3, Message::TimeoutNow { term: Term(9) });
    world.raft_mut(3).campaign();
    world.turn(3);
    // A late vote for an earlier candidacy has no effect.
    world.inject(2, 3, vote_reply(9, true));
    assert_eq!(world.raft(3).role(), Role::Follower);
}

#[test]
fn leadership_is_not_transferred_to_a_healing_node() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    world.cut.insert((1, 2));
    world.cut.insert((2, 1));
    run_ticks(&mut world, 10);
    assert!(world.status(1).peers.iter().any(|peer| peer.is_healing));
    assert_eq!(world.raft(1).successor(|_| true).map(|id| id.0), Some(2));
    assert_eq!(world.raft_mut(1).transfer(Some(NodeId(3))), Err(TransferError::NoTarget));
}

#[test]
fn healing_resumes_after_a_crash() {
    for ticks in 0..40 {
        let mut world = three_nodes();
        damage(&mut world, 3);
        run_ticks(&mut world, ticks);
        for keeps in [false, true] {
            world.crash(3, keeps);
            world.start(3);
            assert_eq!(world.raft(3).is_healing(), world.node(3).disk.healing);
        }
        run_ticks(&mut world, 60);
        assert!(is_healthy(&world, 3), "after {ticks} ticks");
        assert_eq!(world.node(3).machine, world.node(1).machine);
    }
}

#[test]
fn healing_installs_a_snapshot_and_later_entries() {
    let mut world = three_nodes();
    world.crash(3, false);
    world.propose_many(1, 4);
    world.settle();
    world.compact(1, 0);
    world.propose_many(1, 2);
    world.settle();
    damage(&mut world, 3);
    run_ticks(&mut world, 80);
    assert!(is_healthy(&world, 3), "{:?}", world.status(3));
    assert_eq!(world.node(3).installs, 1);
    assert_eq!(world.node(3).machine, world.node(1).machine);
}

#[test]
fn damaged_leader_heals_from_its_successor() {
    let mut world = three_nodes();
    damage(&mut world, 1);
    run_ticks(&mut world, 30);
    world.elect(2);
    run_ticks(&mut world, 60);
    assert!(is_healthy(&world, 1));
    assert_eq!(world.node(1).machine, world.node(2).machine);
    // Entries whose commit relied on the damaged leader's disk survive.
    assert!(world.node(2).machine.len() >= 4);
}

#[test]
fn stale_acknowledgements_do_not_end_healing() {
    let mut world = three_nodes();
    world.trace = Some(Vec::new());
    world.propose(1, "acknowledged by 3 alone").unwrap();
    while world.persist(1) {}
    // Node 3 acknowledges the entry, and then its disk is damaged.
    world.cut.insert((1, 2));
    world.cut.insert((2, 1));
    world.deliver_until(3, |world| {
        world
            .trace
            .as_ref()
            .unwrap()
            .iter()
            .any(|p| p.from == 3 && matches!(p.message, Message::AppendReply { .. }))
    });
    let late = world.take_sent(3);
    damage(&mut world, 3);
    run_ticks(&mut world, 10);
    let peer = world.status(1).peers.into_iter().find(|peer| peer.id == NodeId(3)).unwrap();
    assert!(peer.is_healing);
    // The old acknowledgement belongs to a session that the leader has ended.
    for (_, message) in late {
        let Message::AppendReply { healing, .. } = message else { continue };
        assert_eq!(healing, None);
        world.inject(3, 1, message);
    }
    let peer = world.status(1).peers.into_iter().find(|peer| peer.id == NodeId(3)).unwrap();
    assert!(peer.is_healing, "an old acknowledgement makes nobody whole");
    assert_eq!(world.raft(1).commit_index(), Index(4));
}

#[test]
fn acknowledgements_carry_the_healing_flag_until_the_node_is_healed() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    world.trace = Some(Vec::new());
    run_ticks(&mut world, 60);
    assert!(is_healthy(&world, 3));
    let trace = world.trace.take().unwrap();
    let marks: Vec<bool> = trace
        .iter()
        .filter(|packet| packet.from == 3)
        .filter_map(|packet| match packet.message {
            Message::AppendReply { healing, .. } => Some(healing.is_some()),
            _ => None,
        })
        .collect();
    let first_whole = marks.iter().position(|healing| !healing).unwrap();
    assert!(first_whole > 2, "{marks:?}");
    assert!(marks[first_whole..].iter().all(|healing| !healing), "once whole, for ever: {marks:?}");
    assert!(marks[..first_whole].iter().all(|healing| *healing), "{marks:?}");
}

/// A lost vote may be for a term that no other node has seen, and its candidate needs only one more
/// vote. If the damaged node could vote before an entry that this candidate lacks is committed, the
/// term could have two leaders.
#[test]
fn vote_lost_to_disk_damage_cannot_elect_two_leaders_in_a_term() {
    let mut world = World::new(5);
    world.elect(1);
    world.propose_many(1, 2);
    world.settle();
    run_ticks(&mut world, 6);
    // Node 5 campaigns in term 2 and reaches node 4 alone, which votes for it.
    for other in [1, 2, 3] {
        world.cut.insert((5, other));
    }
    world.tick(4, 20);
    let last = (world.status(5).last_index.0, world.raft(5).term_at(Index(3)).unwrap().0);
    // Inject the pre-votes that a majority granted before the partition.
    world.raft_mut(5).campaign();
    world.turn(5);
    world.drop_messages();
    for other in [2, 3] {
        let reply = Message::PreVoteReply { term: Term(2), granted: true };
        world.inject(other, 5, reply);
    }
    while world.persist(5) {}
    assert_eq!((world.raft(5).role(), world.raft(5).term()), (Role::Candidate, Term(2)));
    world.drop_messages();
    world.inject(5, 4, vote(2, last));
    while world.persist(4) {}
    let granted = world.take_sent(4);
    let (_, granted) = granted.into_iter().find(|(to, _)| *to == 5).unwrap();
    assert_eq!(granted, vote_reply(2, true));
    world.inject(4, 5, granted);
    assert_eq!(world.raft(5).role(), Role::Candidate, "two votes of five");
    // Now node 4 loses its disk, and with it that vote. Node 5 is cut off for a while.
    world.isolate(5);
    damage(&mut world, 4);
    run_ticks(&mut world, 60);
    assert!(is_healthy(&world, 4), "{:?}", world.status(4));
    assert_eq!(world.raft(4).term(), Term(1), "nobody it heard knows of term 2");
    // The old candidate, still in term 2, asks another node and is rejected because it lacks an
    // entry.
    world.cut.clear();
    world.drop_messages();
    world.tick(2, 20);
    world.tick(3, 20);
    world.drop_messages();
    assert_eq!((world.raft(5).role(), world.raft(5).term()), (Role::Candidate, Term(2)));
    world.inject(5, 3, vote(2, last));
    while world.persist(3) {}
    let answers = world.take_sent(3);
    assert!(answers.contains(&(5, vote_reply(2, false))), "{answers:?}");
    for (to, message) in answers {
        world.inject(3, to, message);
    }
    assert_eq!(world.raft(5).role(), Role::Candidate);
    // Another node wins the same term with node 4's second vote.
    world.isolate(5);
    world.isolate(3);
    world.crash(1, false);
    run_ticks(&mut world, 40);
    world.start(1);
    run_ticks(&mut world, 40);
    world.elect(2);
    assert_eq!(world.leaders().last(), Some(&2));
}

#[test]
fn stale_read_index_reply_does_not_set_the_healing_target() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    let forged =
        Message::ReadIndexReply { term: Term(1), token: (1 << 63) + 1, index: Some(Index(0)) };
    run_ticks(&mut world, 1);
    world.inject(1, 3, forged);
    assert_eq!(world.raft(3).healing().map(|healing| healing.goal), Some(None));
}

#[test]
fn repeated_healing_request_appends_one_entry() {
    let mut world = three_nodes();
    let last = world.status(1).last_index;
    world.cut.insert((1, 2));
    for _ in 0..5 {
        let token = (1 << 63) + 7;
        world.inject(3, 1, Message::ReadIndex { term: Term(1), token, healing: true });
    }
    assert_eq!(world.status(1).last_index, last.next());
    world.inject(3, 1, Message::ReadIndex { term: Term(1), token: 1 << 63, healing: true });
    assert_eq!(world.status(1).last_index, last.next().next(), "another process's question");
}

/// A node may be damaged again before the leader learns that it had healed.
#[test]
fn node_damaged_again_while_healing_still_heals() {
    let mut world = three_nodes();
    // Block commits so that the node cannot finish healing.
    world.cut.extend([(1, 2), (2, 1)]);
    damage(&mut world, 3);
    run_ticks(&mut world, 8);
    assert!(!is_healthy(&world, 3));
    let peer = world.status(1).peers.into_iter().find(|peer| peer.id == NodeId(3)).unwrap();
    assert!(peer.is_healing && peer.match_index > Index(0), "{peer:?}");
    damage(&mut world, 3);
    world.cut.clear();
    run_ticks(&mut world, 60);
    assert!(is_healthy(&world, 3), "{:?}", world.status(3));
    assert_eq!(world.node(3).machine, world.node(1).machine);
}

/// Damages random nodes in turn, with message loss, duplication and partitions, then heals all.
#[test]
fn repeated_minority_damage_loses_no_entries() {
    fn short_timeouts(config: &mut Config) {
        config.election_ticks_max = 60;
    }
    let mut healed = 0;
    for seed in 0..40 {
        let nodes = if seed % 2 == 0 { 3 } else { 5 };
        let mut world = World::tuned(nodes, seed, short_timeouts);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut damaged = BTreeSet::new();
        for step in 0..5_000 {
            let id = rng.u64(1..=nodes);
            match rng.u32(0..100) {
                0..=39 => world.deliver(rng.usize(0..world.wire.len().max(1))),
                40..=64 => {
                    world.tick(id, rng.u64(1..4));
                }
                65..=84 if world.is_up(id) => {
                    world.persist(id);
                }
                85..=92 => {
                    if let Some(leader) = world.leader() {
                        world.propose(leader, &format!("{seed}/{step}"));
                    }
                }
                93 if world.is_up(id) => {
                    world.crash(id, rng.bool());
                    world.start(id);
                }
                94 if !world.wire.is_empty() => {
                    world.wire.remove(rng.usize(0..world.wire.len()));
                }
                95 if !world.wire.is_empty() => {
                    let packet = world.wire[rng.usize(0..world.wire.len())].clone();
                    world.wire.push_back(packet);
                }
                96 | 97 if damaged.len() as u64 * 2 + 1 < nodes && !damaged.contains(&id) => {
                    damaged.insert(id);
                    damage(&mut world, id);
                }
                98 => {
                    world.deliver_snapshot();
                }
                _ => {
                    world.serve_log_read(id);
                }
            }
            let before = damaged.len();
            damaged.retain(|id| !is_healthy(&world, *id));
            healed += before - damaged.len();
        }
        for _ in 0..2_000 {
            world.tick_all(1);
            world.settle();
            if world.ids().iter().all(|id| is_healthy(&world, *id)) && world.leader().is_some() {
                break;
            }
        }
        for id in world.ids() {
            assert!(is_healthy(&world, id), "seed {seed}: {:?}", world.status(id));
        }
        run_ticks(&mut world, 20);
        let machines: Vec<_> = world.ids().iter().map(|id| &world.node(*id).machine).collect();
        assert!(machines.windows(2).all(|pair| pair[0] == pair[1]), "seed {seed}");
    }
    assert!(healed > 40, "only {healed} healed on the way");
}

#[test]
fn former_leader_forgets_which_peers_were_healing() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    // Without node 2 the leader cannot respond, so the node keeps healing.
    world.cut.insert((2, 1));
    run_ticks(&mut world, 10);
    assert!(world.status(1).peers.iter().any(|peer| peer.is_healing));
    world.cut.clear();
    run_ticks(&mut world, 1);
    world.raft_mut(1).transfer(Some(NodeId(2))).unwrap();
    world.turn(1);
    run_ticks(&mut world, 60);
    assert_eq!((world.leader(), is_healthy(&world, 3)), (Some(2), true));
    let known = world.status(1).peers;
    assert!(known.iter().all(|peer| !peer.is_healing && peer.match_index == Index(0)), "{known:?}");
}

/// Checks the response to a leader's probe of a lost log.
#[test]
fn healing_node_requests_the_log_from_the_start() {
    let mut world = three_nodes();
    damage(&mut world, 3);
    world.trace = Some(Vec::new());
    run_ticks(&mut world, 20);
    let trace = world.trace.take().unwrap();
    let rejected = trace.iter().any(|packet| {
        packet.from == 3
            && matches!(
                packet.message,
                Message::AppendReply {
                    outcome: AppendOutcome::Rejected { hint_index: Index(0), .. },
                    healing: Some(_),
                    ..
                }
            )
    });
    assert!(rejected);
}
