//! When the cluster level rises, and what is rejected before it does.

use raftq::jobs::options::Options;
use raftq::jobs::output_layout::{Span, Stream};
use raftq::raft::configuration::encode;

use super::*;

/// A leader of three nodes that supports the newest level. `known` lists its peers' levels.
pub(crate) fn leader(known: &[(u64, Level)]) -> World {
    let mut world = World::new(3);
    let voters = configuration(3);
    let first = Configuration { cluster: ClusterId([5; 16]), ..voters };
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
    known.iter().for_each(|(id, level)| world.waiting.push(peer_supports(*id, *level, None)));
    world.turns(300);
    assert_eq!(world.replica.raft().role(), Role::Leader);
    world
}

/// A peer connects. `holds` is the index at which its log records a hold on the level, if any.
fn peer_supports(id: u64, level: Level, holds: Option<Index>) -> Input<u64> {
    let who = NodeId(id);
    let met = Met {
        dir: Some(dir(who)),
        level_max: Some(level),
        last_index: holds,
        holds_level: holds.is_some(),
        ..Met::default()
    };
    Input::Met { who, met }
}

fn level(world: &World) -> Level {
    world.replica.raft().configuration().level
}

/// U3: the level rises only after every member has supported it for some time.
#[test]
fn level_rises_after_all_members_support_it_for_ten_seconds() {
    let mut world = leader(&[(2, Level(2))]);
    world.turns(2000);
    assert_eq!(level(&world), Level::FIRST, "node 3 has said nothing");
    assert_eq!(world.replica.cluster_status().level_waits_for, [NodeId(3)]);
    world.turn(vec![peer_supports(3, Level(2), None)]);
    world.turns(900);
    // The node returns with an older version, which invalidates its earlier report.
    world.turn(vec![Input::PeerLost(NodeId(3))]);
    world.turns(500);
    assert_eq!(level(&world), Level::FIRST);
    world.turn(vec![peer_supports(3, Level(2), None)]);
    world.turns(990);
    assert_eq!(level(&world), Level::FIRST);
    world.turns(40);
    assert_eq!(level(&world), Level(2));
    assert_eq!(world.replica.machine().level(), Level(2), "the queue has it from that entry on");
    let waits_for = world.replica.cluster_status().level_waits_for;
    assert_eq!(waits_for, [NodeId(2), NodeId(3)], "they do not know the one after it");
}

#[test]
fn feature_level_does_not_rise_until_its_hold_is_released() {
    let both = [(2, Level(2)), (3, Level(2))];
    let mut world = leader(&both);
    world.turn(vec![world.ask(8, Request::HoldLevel { hold: true })]);
    assert_eq!(world.responses(8), [Reply::LevelHeld { hold: true }]);
    world.turns(3000);
    assert_eq!(level(&world), Level::FIRST);
    assert!(world.replica.cluster_status().level_is_held);
    world.turn(vec![world.ask(9, Request::HoldLevel { hold: false })]);
    assert_eq!(world.responses(9), [Reply::LevelHeld { hold: false }]);
    world.turns(1100);
    assert_eq!(level(&world), Level(2));
}

#[test]
fn newer_cron_features_require_their_level() {
    for (known, missed) in [(Level::FIRST, 1), (Level::CORRECTIONS, 4)] {
        let mut world = leader(&[(2, known), (3, known)]);
        world.turns(6000);
        assert_eq!(level(&world), known);
        let reply = add_cron(&mut world, "@every 10 sec", "UTC");
        assert_eq!(matches!(reply, Reply::CronAdded(_)), known == Level::CORRECTIONS, "{reply:?}");
        add_cron(&mut world, "@every 10s", "UTC");
        // After 105 s, the slots at 10 to 40 s are more than a minute old.
        world.now += 10_500;
        world.turns(300);
        let cron = world.replica.machine().crons().after(None).next().unwrap().view(false);
        assert_eq!((cron.missed_count(), cron.fired), (missed, 6), "{cron:?}");
    }
}

/// A snapshot written by an older version omits the hold, but the other members remember it.
#[test]
fn level_hold_is_restored_from_another_member() {
    let mut world = leader(&[(2, Level(2))]);
    let since = world.replica.raft().configuration_index();
    world.turn(vec![peer_supports(3, Level(2), Some(since))]);
    world.turns(3000);
    assert_eq!(level(&world), Level::FIRST);
    assert!(world.replica.raft().configuration().is_held, "it is in the log again");
    world.turn(vec![world.ask(9, Request::HoldLevel { hold: false })]);
    world.turns(1100);
    assert_eq!(level(&world), Level(2));
}

/// A node that was down when the hold was released still reports the hold.
#[test]
fn released_level_hold_still_reported_by_a_peer_does_not_block_the_upgrade() {
    let mut world = leader(&[(2, Level(2))]);
    for (waiter, hold) in [(8, true), (9, false)] {
        world.turn(vec![world.ask(waiter, Request::HoldLevel { hold })]);
        assert_eq!(world.responses(waiter), [Reply::LevelHeld { hold }]);
    }
    let released = world.replica.raft().configuration_index();
    world.turn(vec![peer_supports(3, Level(2), Some(released.prev()))]);
    assert!(!world.replica.cluster_status().level_is_held);
    world.turns(1100);
    assert_eq!(level(&world), Level(2));
}

/// U2: a feature of a higher level is rejected by name in every kind of request.
#[test]
fn newer_option_is_rejected_until_the_level_rises() {
    let options = Options { interruptions: Some(1), ..Options::default() };
    let asks = |number| NewJob { options: Options::shared(options.clone()), ..job(number) };
    let mut world = leader(&[(2, Level(2)), (3, Level(2))]);
    world.turn(vec![
        world.ask(1, Request::SubmitJob(asks(1))),
        world.ask(2, Request::SubmitBatch(vec![asks(2), job(3)])),
        world.ask(3, Request::SubmitAtomic(vec![job(4), asks(5)])),
    ]);
    let says_why = |text: &str| text.contains("level 2") && text.contains("level 1");
    for waiter in [1, 3] {
        let heard = world.responses(waiter);
        assert!(matches!(&heard[..], [Reply::Refused(no)] if says_why(&no.message)), "{heard:?}");
    }
    let heard = world.responses(2);
    let [Reply::SubmittedBatch(results)] = &heard[..] else { panic!("{heard:?}") };
    assert!(results[0].as_ref().is_err_and(|no| says_why(&no.message)) && results[1].is_ok());
    world.turns(1100);
    world.turn(vec![world.ask(4, Request::SubmitJob(asks(1)))]);
    assert!(matches!(&world.responses(4)[..], [Reply::Submitted(_)]), "{:?}", world.responses(4));
}

/// U7: as a last resort the node stops, and discards the turn's other output.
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

/// An older version could not read the entry, and rejecting the report would rerun the job.
#[test]
fn report_is_logged_without_its_output_layout_at_an_old_feature_level() {
    let mut world = leader(&[(2, Level::NEWEST), (3, Level::NEWEST)]);
    let layout = Layout::new([(Span::Printed(Stream::Stderr), 1)]);
    let report = |layout| StatusUpdate {
        job: job(1).id,
        fence: Fence(1),
        verdict: Verdict { layout, ..done(b"ab") },
    };
    for (waiter, proposed) in [(1, Layout::NONE), (2, layout.clone())] {
        world.turn(vec![world.ask(waiter, Request::UpdateJobStatus(report(layout.clone())))]);
        world.turns(5);
        let entry = codec::decode(&world.log.last().unwrap().data).unwrap();
        assert_eq!(entry.command, Command::UpdateJobStatus(report(proposed)));
        world.turns(4500);
    }
}
