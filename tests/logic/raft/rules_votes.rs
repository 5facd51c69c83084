//! Rules about votes, terms and time, each broken once by a real engine.

use std::collections::VecDeque;

use raftq::raft::core::{Config, Role};
use raftq::raft::message::{HardState, Message};
use raftq::types::{Index, NodeId, Term, Ticks};

use super::world::{World, append, pre_vote, vote, vote_reply};

/// Every timeout is exactly 15 ticks.
fn fixed_timeouts(config: &mut Config) {
    config.election_ticks_max = config.election_ticks_min;
}

fn term_and_vote(world: &World, id: u64) -> (u64, Option<u64>) {
    let status = world.status(id);
    (status.term.0, status.vote.map(|id| id.0))
}

/// Term and vote are synced before the response (etcd/raft 9d2a465, NATS bf8ebe7dd), and stepping
/// down does not clear the vote.
#[test]
fn r01_vote_is_sent_only_when_durable_and_is_final_for_its_term() {
    let mut world = World::new(3);
    world.inject(2, 1, vote(1, (0, 0)));
    assert!(world.take_sent(1).is_empty());
    world.persist(1);
    assert_eq!(world.take_sent(1), [(2, vote_reply(1, true))]);
    world.inject(2, 1, append(1, (0, 0), &[], 0));
    world.inject(3, 1, vote(1, (9, 1)));
    assert_eq!(term_and_vote(&world, 1), (1, Some(2)));
    assert_eq!(world.take_sent(1).last(), Some(&(3, vote_reply(1, false))));
}

/// A leader that steps down in its term has still voted for itself (etcd/raft 9d2a465).
#[test]
fn r01_leader_that_steps_down_keeps_its_vote() {
    let mut world = World::new(3);
    world.elect(1);
    world.isolate(1);
    world.tick(1, 100);
    assert_eq!(world.raft(1).role(), Role::Follower);
    assert_eq!(term_and_vote(&world, 1), (1, Some(1)));
    world.cut.clear();
    world.drop_messages();
    world.inject(2, 1, vote(1, (9, 9)));
    assert_eq!(world.take_sent(1), [(2, vote_reply(1, false))]);
}

/// A crash before the sync loses the vote, so the vote must not have been sent.
#[test]
fn r01_unsynced_vote_is_never_sent() {
    let mut world = World::new(3);
    world.inject(2, 1, vote(1, (0, 0)));
    world.crash(1, false);
    world.start(1);
    assert_eq!(term_and_vote(&world, 1), (0, None));
    assert!(world.wire.is_empty());
}

/// Term and vote are one record, never two writes (hashicorp/raft `persistVote` has two).
#[test]
fn r02_term_and_vote_are_persisted_in_one_write() {
    let mut world = World::new(3);
    world.inject(2, 1, vote(7, (0, 0)));
    let batch = world.node(1).outstanding.clone().unwrap();
    let state = HardState { term: Term(7), vote: Some(NodeId(2)) };
    assert_eq!(batch.hard_state, Some(state));
}

/// A term is durable no later than its entries (openraft io_ordering.md).
#[test]
fn r03_term_is_persisted_with_its_first_entries() {
    let mut world = World::new(3);
    world.inject(2, 1, append(5, (0, 0), &[5, 5], 0));
    let batch = world.node(1).outstanding.clone().unwrap();
    assert_eq!(batch.hard_state.unwrap().term, Term(5));
    assert_eq!(batch.entries.len(), 2);
}

/// A rejection with a later term updates the term but never the vote (openraft b06cbb37).
#[test]
fn r04_rejection_from_a_later_term_updates_the_term_not_the_vote() {
    let mut world = World::new(3);
    world.raft_mut(1).campaign();
    world.inject(2, 1, Message::PreVoteReply { term: Term(1), granted: true });
    world.persist(1);
    assert_eq!(world.raft(1).role(), Role::Candidate);
    world.inject(2, 1, vote_reply(9, false));
    assert_eq!((world.raft(1).role(), term_and_vote(&world, 1)), (Role::Follower, (9, None)));
}

/// A pre-vote does not change the voter's term, vote or timer (canonical/raft #196, ra bbd00102,
/// hashicorp/raft #609).
#[test]
fn r05_pre_vote_has_no_side_effect() {
    let mut world = World::tuned(3, 1, fixed_timeouts);
    world.tick(1, 14);
    world.inject(2, 1, pre_vote(1, (0, 0)));
    let reply = Message::PreVoteReply { term: Term(1), granted: true };
    assert_eq!(world.take_sent(1), [(2, reply)]);
    assert_eq!(term_and_vote(&world, 1), (0, None));
    assert!(world.node(1).outstanding.is_none());
    world.tick(1, 1);
    assert_eq!(world.raft(1).role(), Role::PreCandidate, "the pre-vote moved the timer");
}

/// A pre-vote response is never counted as a vote (canonical/raft #196).
#[test]
fn r05_pre_vote_reply_does_not_count_as_a_vote() {
    let mut world = World::new(5);
    world.raft_mut(1).campaign();
    for voter in [2, 3] {
        world.inject(voter, 1, Message::PreVoteReply { term: Term(1), granted: true });
    }
    world.persist(1);
    assert_eq!(world.raft(1).role(), Role::Candidate);
    for voter in [2, 3, 4, 5] {
        world.inject(voter, 1, Message::PreVoteReply { term: Term(1), granted: true });
    }
    assert_eq!(world.raft(1).role(), Role::Candidate);
}

/// A node adopts the later term of a pre-vote rejection. Otherwise it would be rejected forever
/// (openraft #1796, canonical/raft #279).
#[test]
fn r06_rejected_pre_vote_updates_the_term() {
    let mut world = World::with_logs(&[&[1], &[1], &[1]], &[1, 6, 6]);
    world.raft_mut(1).campaign();
    world.turn(1);
    world.settle();
    assert_eq!(world.raft(1).term(), Term(6));
    world.elect(1);
    assert_eq!(world.raft(1).term(), Term(7));
}

/// A former leader must not reject its own pre-vote by counting itself as a live leader
/// (hashicorp/raft #605).
#[test]
fn r07_former_leader_can_be_elected_again() {
    let mut world = World::new(3);
    world.elect(1);
    world.isolate(1);
    world.tick(1, 100);
    assert_eq!(world.raft(1).role(), Role::Follower);
    world.cut.clear();
    world.drop_messages();
    world.elect(1);
    assert_eq!(world.raft(1).term(), Term(2));
}

/// Only a vote that is granted restarts the election timeout (NATS 5fe8be82d).
#[test]
fn r08_rejected_vote_does_not_restart_the_timeout() {
    let mut world = World::tuned(3, 1, fixed_timeouts).holding(&[&[1], &[], &[]], &[1, 1, 1]);
    world.tick(1, 14);
    world.inject(2, 1, vote(2, (0, 0)));
    assert_eq!(term_and_vote(&world, 1), (2, None));
    world.tick(1, 1);
    assert_eq!(world.raft(1).role(), Role::PreCandidate, "the refused vote moved the timer");
}

#[test]
fn r08_granted_vote_restarts_the_timeout() {
    let mut world = World::tuned(3, 1, fixed_timeouts);
    world.tick(1, 14);
    world.inject(2, 1, vote(1, (0, 0)));
    world.persist(1);
    world.tick(1, 14);
    assert_eq!(world.raft(1).role(), Role::Follower);
    world.tick(1, 1);
    assert_eq!(world.raft(1).role(), Role::PreCandidate);
}

/// A response carries the term as updated by the request (NATS d1a5a3826).
#[test]
fn r09_reply_carries_the_updated_term() {
    let mut world = World::with_logs(&[&[1, 1], &[], &[]], &[1, 1, 1]);
    world.inject(2, 1, vote(7, (1, 1)));
    world.persist(1);
    assert_eq!(world.take_sent(1), [(2, vote_reply(7, false))]);
}

/// Runs the cluster on links with a one-way delay, until a node leads. Returns the elapsed ticks.
fn elect_with_delay(world: &mut World, delay_ticks: usize) -> u64 {
    let mut in_transit = VecDeque::from(vec![VecDeque::new(); delay_ticks - 1]);
    for ticks in 1..1000 {
        in_transit.push_back(std::mem::take(&mut world.wire));
        world.tick_all(1);
        for packet in in_transit.pop_front().unwrap() {
            world.inject(packet.from, packet.to, packet.message);
        }
        for id in world.ids() {
            while world.persist(id) {}
        }
        if world.leader().is_some() {
            return ticks;
        }
    }
    panic!("no leader was elected");
}

/// Without the rule, almost half of these elections split the vote at a round trip of 80 ms.
#[test]
fn r10_slow_links_do_not_split_the_vote() {
    for (nodes, delay_ticks) in [(3, 1), (3, 4), (5, 4), (7, 4)] {
        for seed in 0..50 {
            let mut world = World::tuned(nodes, seed, |_| {});
            (0..nodes / 2).for_each(|at| world.crash(1 + (seed + at) % nodes, false));
            elect_with_delay(&mut world, delay_ticks);
            let term = world.raft(world.leader().unwrap()).term();
            assert_eq!(term, Term(1), "{nodes} nodes, delay {delay_ticks}, seed {seed}");
        }
    }
}

#[test]
fn r10_pre_candidate_yields_only_to_a_better_rival() {
    for (rival, term, last, role) in [
        (1, 3, (2, 1), Role::Follower),
        (3, 3, (2, 1), Role::Candidate),
        (3, 3, (3, 1), Role::Follower),
        (3, 3, (1, 2), Role::Follower),
        (1, 3, (1, 1), Role::Candidate),
        (1, 2, (3, 1), Role::Candidate),
    ] {
        let mut world = World::with_logs(&[&[1], &[1, 1], &[1]], &[2, 2, 2]);
        world.raft_mut(2).campaign();
        world.inject(rival, 2, pre_vote(term, last));
        world.inject(3, 2, Message::PreVoteReply { term: Term(3), granted: true });
        assert_eq!(world.raft(2).role(), role, "node {rival} in term {term} with {last:?}");
    }
}

/// Only the last node reaches a majority. The others outrank it, and request pre-votes forever.
#[test]
fn r10_rivals_that_cannot_win_cost_one_timeout() {
    for (nodes, delay_ticks) in [(5, 1), (5, 4), (5, 7), (7, 4), (7, 7)] {
        for seed in 0..20 {
            let mut world = World::tuned(nodes, seed, |_| {});
            world.cut.extend((1..nodes).flat_map(|from| (1..nodes).map(move |to| (from, to))));
            let ticks = elect_with_delay(&mut world, delay_ticks);
            let limit = 2 * world.config(1).election_ticks_max + 4 * delay_ticks as u64;
            assert!(ticks <= limit, "{nodes} nodes, delay {delay_ticks}, seed {seed}: {ticks}");
        }
    }
}

#[test]
fn r10_pre_candidate_yields_once_in_each_term() {
    let mut world = World::new(3);
    for term in [1, 2] {
        for role in [Role::Follower, Role::PreCandidate] {
            world.raft_mut(2).campaign();
            world.inject(1, 2, pre_vote(term, (0, 0)));
            assert_eq!(world.raft(2).role(), role);
        }
        world.inject(3, 2, vote_reply(term, false));
    }
}

/// Pre-vote responses are ignored once the election has started (openraft 511f33c7).
#[test]
fn r11_late_pre_vote_replies_are_ignored() {
    let mut world = World::new(3);
    world.elect(1);
    let before = world.status(1);
    world.inject(3, 1, Message::PreVoteReply { term: Term(1), granted: true });
    world.inject(3, 1, Message::PreVoteReply { term: Term(0), granted: false });
    assert_eq!(world.status(1), before);
    world.inject(3, 2, Message::PreVoteReply { term: Term(2), granted: true });
    assert_eq!(world.raft(2).role(), Role::Follower);
}

/// A non-member counts in no quorum and starts no election (NATS f618bca80, ra 56e2f0e2).
#[test]
fn r12_unknown_peer_is_ignored_and_counted() {
    let mut world = World::new(3);
    world.elect(1);
    world.propose(1, "x");
    let before = world.status(1);
    let accepted = raftq::raft::message::AppendOutcome::Accepted { match_index: Index(2) };
    for message in [
        vote(9, (1, 1)),
        vote_reply(9, true),
        Message::AppendReply {
            term: Term(1),
            outcome: accepted,
            session: 1,
            round: 0,
            healing: None,
        },
    ] {
        world.raft_mut(1).step(NodeId(9), message);
    }
    let after = world.status(1);
    assert_eq!(after.refused_messages, before.refused_messages + 3);
    assert_eq!((after.term, after.commit_index), (before.term, before.commit_index));
    // A node also ignores messages that carry its own id.
    world.raft_mut(1).step(NodeId(1), vote(9, (9, 9)));
    assert_eq!(world.raft(1).term(), Term(1));
}

/// No campaign while a snapshot is being installed (etcd/raft #12163, NATS 860e23645).
#[test]
fn r13_no_campaign_while_a_snapshot_is_being_installed() {
    let mut world = World::new(3);
    world.elect(1);
    world.propose_many(1, 5);
    world.settle();
    let meta = world.raft(1).snapshot_meta(Index(6)).unwrap();
    let machine = world.node(1).machine.clone();
    let mut late = World::forged(3);
    late.inject(1, 2, append(1, (0, 0), &[], 0));
    late.persist(2);
    late.receive_snapshot(1, 2, &meta, machine);
    assert!(late.node(2).outstanding.as_ref().unwrap().reset.is_some());
    late.raft_mut(2).campaign();
    assert_eq!(late.raft(2).role(), Role::Follower);
    late.persist(2);
    late.raft_mut(2).campaign();
    assert_eq!(late.raft(2).role(), Role::PreCandidate);
}

/// A node that returns with its old id and an empty disk must not simply be caught up, because it
/// has also lost its votes (Vanlightly's counterexample, openraft #2002). The handshake rejects its
/// directory id, and the core does not replicate to it either.
#[test]
fn r48_follower_that_lost_acknowledged_entries_gets_no_appends() {
    let mut world = World::new(3);
    world.elect(1);
    world.propose_many(1, 3);
    world.settle();
    world.crash(2, false);
    let wiped = World::new(3).nodes.remove(&2).unwrap();
    world.nodes.insert(2, wiped);
    world.tick(1, 5);
    world.settle();
    world.tick(1, 5);
    world.settle();
    assert_eq!(world.raft(2).last_index(), Index(0));
    assert_eq!(world.status(1).peers[0].match_index, Index(4), "what it once acknowledged");
}

/// Time during which the node itself was stalled does not count toward timeouts (etcd #15247).
#[test]
fn r53_process_pause_does_not_trigger_an_election() {
    let mut world = World::tuned(3, 1, |_| {});
    world.raft_mut(1).campaign();
    world.turn(1);
    world.settle();
    for id in [1, 2, 3] {
        world.raft_mut(id).tick(Ticks(1_000_000));
        world.turn(id);
    }
    assert_eq!(world.leaders(), [1]);
    assert_eq!(world.raft(2).role(), Role::Follower);
    assert_eq!(world.raft(3).role(), Role::Follower);
}

/// A leader with a hung disk steps down and does not campaign, because heartbeats must stop when
/// writes do (hashicorp #503, consul #22064, lavinmq #2151).
#[test]
fn r62_hung_disk_ends_leadership_and_candidacy() {
    let mut world = World::new(3);
    world.elect(1);
    world.propose(1, "never written");
    for _ in 0..290 {
        world.tick(1, 1);
        for id in [2, 3] {
            while world.persist(id) {}
        }
        while !world.wire.is_empty() {
            world.deliver(0);
        }
    }
    assert_eq!(world.leaders(), [1], "a slow disk is no hung disk");
    for _ in 0..20 {
        world.tick(1, 1);
        while !world.wire.is_empty() {
            world.deliver(0);
        }
    }
    assert!(world.leaders().is_empty());
    world.raft_mut(1).campaign();
    world.turn(1);
    assert_eq!(world.raft(1).role(), Role::Follower);
    world.inject(2, 1, pre_vote(5, (99, 9)));
    let refused = Message::PreVoteReply { term: Term(1), granted: false };
    assert_eq!(world.take_sent(1).last(), Some(&(2, refused)));
}

/// Every write takes longer than the longest election timeout.
#[test]
fn r63_slow_syncs_delay_an_election_but_do_not_prevent_it() {
    for (seed, sync_ticks) in (0..20).zip([35, 50, 100].into_iter().cycle()) {
        let mut world = World::tuned(3, seed, |_defaults| {});
        let mut writing = [0; 4];
        for _ in 0..12 * sync_ticks {
            world.tick_all(1);
            for id in 1..=3 {
                let ticks = &mut writing[id as usize];
                *ticks = if world.node(id).outstanding.is_some() { *ticks + 1 } else { 0 };
                if *ticks == sync_ticks && world.persist(id) {
                    *ticks = 0;
                }
            }
            while !world.wire.is_empty() {
                world.deliver(0);
            }
        }
        let leader = world.leader().unwrap_or_else(|| panic!("seed {seed}: no leader"));
        assert!(world.status(leader).term <= Term(3), "seed {seed}");
    }
}

#[test]
fn r63_late_vote_counts_only_within_its_term() {
    for (term, leaders) in [(1, vec![1]), (2, vec![])] {
        let mut world = World::tuned(3, 1, fixed_timeouts);
        world.tick(1, 15);
        world.inject(2, 1, Message::PreVoteReply { term: Term(1), granted: true });
        world.persist(1);
        world.tick(1, 20);
        assert_eq!(world.raft(1).role(), Role::PreCandidate, "the election has timed out");
        world.inject(3, 1, vote(term, (0, 0)));
        world.inject(2, 1, vote_reply(1, true));
        assert_eq!(world.leaders(), leaders);
    }
}

#[test]
fn r64_heartbeat_overtakes_large_entries() {
    let mut world = World::tuned(3, 1, |_defaults| {});
    world.elect(1);
    world.settle();
    let (term, committed) = (world.status(1).term, world.status(1).commit_index);
    world.propose(1, &"x".repeat(100_000));
    world.persist(1);
    let mut delayed = Vec::new();
    for _ in 0..100 {
        world.tick_all(1);
        for (to, message) in world.take_sent(1) {
            match message {
                Message::AppendEntries { prev_index: Index(0), .. } => world.inject(1, to, message),
                message => delayed.push((to, message)),
            }
        }
        while !world.wire.is_empty() {
            world.deliver(0);
        }
    }
    assert_eq!((world.leaders(), world.status(2).term), (vec![1], term));
    assert_eq!(world.status(1).commit_index, committed);
    let has_entries = |message: &Message| matches!(message, Message::AppendEntries { entries, .. } if !entries.is_empty());
    assert_eq!(delayed.iter().filter(|(_, it)| has_entries(it)).count(), 2, "nothing is resent");
    delayed.into_iter().for_each(|(to, message)| world.inject(1, to, message));
    world.settle();
    assert_eq!(world.status(1).commit_index, committed.next());
}
