//! The leader's membership decisions, and the routing of follower responses.

use raftq::replica::membership::planning::{Health, decide};
use raftq::wire::members::{Applicant, MemberChange};

use super::level::leader;
use super::*;

fn join(id: u64, observer: bool) -> MemberChange {
    let (dir, addr, level_max) = (dir(NodeId(id)), format!("h:{id}"), Level::NEWEST);
    MemberChange::Join(Applicant { id: None, dir, addr, level_max, observer, replace: false })
}

/// Sends a request and, like a client, retries on `UNAVAILABLE`.
fn change(world: &mut World, change: &MemberChange) -> Result<(u64, bool), Code> {
    for _ in 0..400 {
        world.answers.clear();
        world.turn(vec![world.ask(1, Request::ChangeMembers(change.clone()))]);
        match world.responses(1).pop() {
            Some(Reply::MembersChanged(done)) => return Ok((done.id.0, done.changed)),
            Some(Reply::Refused(no)) if no.code != Code::Unavailable => return Err(no.code),
            Some(_) => {}
            None => return Err(Code::DeadlineExceeded),
        }
    }
    Err(Code::Unavailable)
}

fn upgraded() -> World {
    leader(&[(2, Level::NEWEST), (3, Level::NEWEST)])
}

fn learners(world: &World) -> Vec<u64> {
    world.replica.cluster_status().learners.iter().map(|id| id.0).collect()
}

#[test]
fn m8_learner_is_promoted_after_ten_stable_seconds_but_an_observer_is_not() {
    let mut world = upgraded();
    assert_eq!(change(&mut world, &join(4, false)), Ok((4, true)));
    assert_eq!(change(&mut world, &join(4, false)), Ok((4, false)), "the same directory again");
    assert_eq!(change(&mut world, &join(5, true)), Ok((5, true)));
    world.turns(1500);
    assert_eq!(learners(&world), [4, 5], "they answer, and have applied nothing");
    world.peers_applied = Index(1000);
    world.turns(800);
    world.silent = vec![NodeId(4)];
    world.turns(150);
    world.silent.clear();
    world.turns(800);
    assert_eq!(learners(&world), [4, 5], "it was away in between");
    world.turns(300);
    assert_eq!(learners(&world), [5]);
}

#[test]
fn m8_new_learner_replaces_a_dead_one_at_the_voter_limit() {
    let add =
        |known: &Configuration, id, health: Health| decide(known, &join(id, false), &|_| health);
    let (_, full) = add(&configuration(6), 7, Health::Responsive).unwrap();
    assert!(add(&full, 8, Health::Behind).unwrap_err().message.contains("at most 7 voters"));
    let (id, next) = add(&full, 8, Health::Gone).unwrap();
    assert!(id == NodeId(8) && next.was_removed(NodeId(7)) && next.voters == full.voters);
}

#[test]
fn m14_status_distinguishes_pending_from_committed_changes() {
    let mut world = upgraded();
    change(&mut world, &join(4, true)).unwrap();
    world.disk_stalls = true;
    assert_eq!(change(&mut world, &MemberChange::Remove(NodeId(3))), Err(Code::DeadlineExceeded));
    let status = world.replica.cluster_status();
    assert_eq!((status.voters().count(), status.committed_voters.len()), (2, 3));
    assert_eq!(world.view.as_ref().unwrap().configuration.retired, [], "nobody is told yet");
    world.disk_stalls = false;
    world.turns(1);
    assert_eq!(world.replica.cluster_status().committed_voters, []);
    assert_eq!(world.view.unwrap().configuration.retired.len(), 1);
}

#[test]
fn dead_node_can_be_removed_while_it_blocks_the_next_level() {
    let mut world = leader(&[(2, Level::NEWEST)]);
    world.silent = vec![NodeId(3)];
    world.turns(1100);
    assert_eq!(world.replica.machine().level(), Level::FLOOR);
    assert_eq!(change(&mut world, &MemberChange::Remove(NodeId(3))), Ok((3, true)));
    world.turns(1100);
    assert_eq!(world.replica.machine().level(), Level::NEWEST);
}

#[test]
fn m4_vote_is_not_sent_to_a_peer_whose_data_directory_changed() {
    let granted = |second: u8| {
        let mut world = World::new(3);
        let asks = |dir: u8, message| {
            let Input::Peer { from, message, .. } = world.peer_message(NodeId(9), message) else {
                unreachable!()
            };
            Input::Peer { from, dir: DirId([dir; 16]), message }
        };
        let (term, last_index, last_term) = (Term(5), Index(9), Term(4));
        let vote = asks(9, Message::Vote { term, last_index, last_term, transfer: false });
        let other = asks(second, Message::PreVote { term, last_index, last_term });
        let turn = Turn { now: Ticks(0), wall: Millis(1000) };
        let seq = world.replica.turn(turn, [vote]).persist.unwrap().seq;
        let sent = world.replica.turn(turn, [other, Input::Persisted { seq }]).send;
        sent.iter().any(|(_, it)| it.message == Message::VoteReply { term, granted: true })
    };
    assert!(granted(9) && !granted(10));
}
