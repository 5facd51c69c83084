//! When the cluster level rises above the floor.

use raftq::jobs::bulk::RedoMode;
use raftq::raft::configuration::encode;

use super::*;

/// A leader of three nodes that supports the newest level. `known` lists its peers' levels.
pub(crate) fn leader(known: &[(u64, Level)]) -> World {
    let mut world = World::new(3);
    let voters = configuration(3);
    let first = Configuration { cluster: ClusterId([5; 16]), level: Level::FLOOR, ..voters };
    let entry = Entry {
        index: Index(1),
        term: Term(1),
        kind: EntryKind::Configuration,
        data: encode(&first),
    };
    let config = Config { level_max: Level::NEWEST, ..config(Limits::default()) };
    let boot =
        Boot { configurations: vec![(Index(1), first)], ..boot(3, std::slice::from_ref(&entry)) };
    let turn = Turn { now: Ticks(0), wall: Millis(1000) };
    world.replica = Replica::new(config, boot, Machine::new(), turn);
    (world.log, world.keeps_log, world.waiting) = (vec![entry], true, Vec::new());
    known.iter().for_each(|(id, level)| world.waiting.push(peer_supports(*id, *level)));
    world.turns(300);
    assert_eq!(world.replica.raft().role(), Role::Leader);
    world
}

/// A peer connects.
pub(crate) fn peer_supports(id: u64, level: Level) -> Input<u64> {
    let who = NodeId(id);
    Input::Met { who, met: Met { dir: Some(dir(who)), level_max: Some(level), ..Met::default() } }
}

fn level(world: &World) -> Level {
    world.replica.raft().configuration().level
}

/// The level rises only after every member has supported it for some time.
#[test]
fn level_rises_after_all_members_support_it_for_ten_seconds() {
    let mut world = leader(&[(2, Level::NEWEST)]);
    world.turns(2000);
    assert_eq!(level(&world), Level::FLOOR, "node 3 has said nothing");
    assert_eq!(world.replica.cluster_status().level_waits_for, [NodeId(3)]);
    world.turn(vec![peer_supports(3, Level::NEWEST)]);
    world.turns(900);
    // The node returns with an older version, which invalidates its earlier report.
    world.turn(vec![Input::PeerLost(NodeId(3))]);
    world.turns(500);
    assert_eq!(level(&world), Level::FLOOR);
    world.turn(vec![peer_supports(3, Level::NEWEST)]);
    world.turns(990);
    assert_eq!(level(&world), Level::FLOOR);
    world.turns(40);
    assert_eq!(level(&world), Level::NEWEST);
    assert_eq!(
        world.replica.machine().level(),
        Level::NEWEST,
        "the queue has it from that entry on"
    );
    assert_eq!(world.replica.cluster_status().level_waits_for, []);
}

#[test]
fn missed_slots_of_a_cron_are_counted() {
    let mut world = leader(&[]);
    add_cron(&mut world, "@every 10s", "UTC");
    // After 105 s, the slots at 10 to 40 s are more than a minute old.
    world.now += 10_500;
    world.turns(300);
    let cron = world.replica.machine().crons().after(None).next().unwrap().view(false);
    assert_eq!((cron.missed_count(), cron.fired), (4, 6), "{cron:?}");
}

#[test]
fn feature_level_does_not_rise_until_its_hold_is_released() {
    let both = [(2, Level::NEWEST), (3, Level::NEWEST)];
    let mut world = leader(&both);
    world.turn(vec![world.ask(8, Request::HoldLevel { hold: true })]);
    assert_eq!(world.responses(8), [Reply::LevelHeld { hold: true }]);
    world.turns(3000);
    assert_eq!(level(&world), Level::FLOOR);
    assert!(world.replica.cluster_status().level_is_held);
    world.turn(vec![world.ask(9, Request::HoldLevel { hold: false })]);
    assert_eq!(world.responses(9), [Reply::LevelHeld { hold: false }]);
    world.turns(1100);
    assert_eq!(level(&world), Level::NEWEST);
}

#[test]
fn request_of_a_higher_level_is_rejected_until_the_level_rises() {
    let mut world = leader(&[(2, Level::NEWEST), (3, Level::NEWEST)]);
    let redo = Request::RedoJobs { ids: Vec::new(), name: "*".into(), mode: RedoMode::Apply };
    let last = world.replica.raft().last_index();
    world.turn(vec![world.ask(8, redo.clone())]);
    let responses = world.responses(8);
    let [Reply::Refused(refusal)] = &responses[..] else { panic!("{responses:?}") };
    assert!(refusal.message.contains("needs level 14"), "{refusal}");
    assert_eq!(world.replica.raft().last_index(), last);
    world.turns(1100);
    let last = world.replica.raft().last_index();
    world.turn(vec![world.ask(9, redo)]);
    assert_eq!(world.replica.raft().last_index(), last.next());
}

/// As a last resort the node stops, and discards the turn's other output.
#[test]
fn unknown_entry_stops_the_node_with_a_reason() {
    let mut world = leader(&[]);
    let next = world.replica.raft().last_index().next();
    let term = Term(world.replica.raft().term().0 + 1);
    let data = Bytes::from_static(&[0x93, 1, 99, 0xc0]);
    let entries = vec![Entry { index: next, term, kind: EntryKind::Command, data }];
    let append = Message::AppendEntries {
        term,
        prev_index: next.prev(),
        prev_term: Term(term.0 - 1),
        entries,
        commit_index: next,
        session: 1,
        round: 1,
    };
    let message = world.peer_message(NodeId(2), append);
    let turn = Turn { now: Ticks(world.now + 1), wall: Millis(9000) };
    let mut output = world.replica.turn(turn, [message]);
    while output.unknown.is_none() {
        let seq = output.persist.map(|batch| Input::Persisted { seq: batch.seq });
        assert!(seq.is_some() || output.again, "it was not applied");
        output = world.replica.turn(turn, seq);
    }
    let why = output.unknown.unwrap();
    assert!(why.contains("a newer raftq") && why.contains("99"), "{why}");
}
