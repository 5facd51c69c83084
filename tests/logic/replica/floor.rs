//! No cluster accepts changes below the floor: old data rises to it, and a new cluster starts there.

use raftq::raft::configuration::{decode, encode};

use raftq::jobs::access::KeyChange;
use raftq::wire::peer::condition::Condition;

use super::level::peer_supports;
use super::*;

fn entry(index: usize, kind: EntryKind, data: Bytes) -> Entry {
    Entry { index: Index(index as u64), term: Term(1), kind, data }
}

/// The log of an open cluster that was founded at level 1, has risen to `level`, and is on hold. It
/// ends with a job.
fn old_log(level: u32) -> Vec<Entry> {
    let known = Configuration { cluster: ClusterId([5; 16]), is_held: true, ..configuration(3) };
    let at = |level| encode(&Configuration { level: Level(level), ..known.clone() });
    let mut log: Vec<_> =
        (1..=level).map(|it| entry(it as usize, EntryKind::Configuration, at(it))).collect();
    let submit = Stamped { now: Millis(1000), command: Command::SubmitJob(vec![job(1)]) };
    log.push(entry(log.len() + 1, EntryKind::Command, codec::encode(&submit)));
    log
}

fn configurations(log: &[Entry]) -> Vec<(Index, Configuration)> {
    let entries = log.iter().filter(|it| it.kind == EntryKind::Configuration);
    entries.map(|it| (it.index, decode(&it.data).unwrap())).collect()
}

/// Starts node 1 on a log. Node 3 is down.
fn start(log: Vec<Entry>) -> World {
    let mut world = World::new(3);
    let boot = Boot { configurations: configurations(&log), ..boot(3, &log) };
    let config = Config { level_max: Level::NEWEST, ..config(Limits::default()) };
    let turn = Turn { now: Ticks(0), wall: Millis(1000) };
    world.replica = Replica::new(config, boot, Machine::new(), turn);
    (world.log, world.keeps_log, world.silent) = (log, true, vec![NodeId(3)]);
    world.waiting = vec![peer_supports(2, Level::NEWEST)];
    world
}

#[test]
fn old_data_rises_one_level_per_entry_despite_a_hold_and_an_absent_member() {
    for level in 1..Level::FLOOR.0 {
        let mut world = start(old_log(level));
        world.turns(100);
        let machine = world.replica.machine();
        assert_eq!(machine.level(), Level::FLOOR, "from level {level}");
        let mut levels: Vec<u32> =
            configurations(&world.log).iter().map(|it| it.1.level.0).collect();
        levels.dedup();
        assert_eq!(levels, (1..=Level::FLOOR.0).collect::<Vec<_>>());
        assert!(machine.job(job(1).id).is_some() && !machine.keys().are_required());
        assert!(!machine.starts_clean());
        assert!(world.replica.cluster_status().level_is_held, "the hold applies to the next level");
    }
}

#[test]
fn changes_must_be_retried_until_the_floor_is_reached() {
    let mut world = start(old_log(1));
    world.is_slow = true;
    let mut rejected_at = Vec::new();
    for waiter in 0..200 {
        let raft = world.replica.raft();
        let (is_leader, level) = (raft.role() == Role::Leader, raft.configuration().level);
        let requests = [Request::SubmitJob(job(2)), Request::HoldLevel { hold: false }];
        let is_rising = is_leader && level < Level::FLOOR;
        let asked = requests.into_iter().filter(|_| is_rising).map(|it| world.ask(waiter, it));
        world.turn(asked.collect());
        for reply in world.responses(waiter) {
            assert!(
                matches!(&reply, Reply::Refused(no) if no.code == Code::Unavailable),
                "{reply:?}"
            );
            rejected_at.push(level.0);
        }
    }
    assert!((2..Level::FLOOR.0).all(|level| rejected_at.contains(&level)), "{rejected_at:?}");
    assert!(world.replica.machine().job(job(2).id).is_none());
    world.turn(vec![world.ask(999, Request::SubmitJob(job(2)))]);
    world.turns(10);
    assert!(matches!(world.responses(999)[..], [Reply::Submitted(_)]));
}

#[test]
fn cluster_whose_late_founder_disconnects_starts_at_the_floor_and_requires_tokens() {
    let mut world = start(Vec::new());
    world.turns(1500);
    assert!(world.log.is_empty(), "node 3 has not connected");
    world.turn(vec![peer_supports(3, Level::NEWEST), Input::PeerLost(NodeId(3))]);
    world.turns(100);
    let levels: Vec<Level> = configurations(&world.log).iter().map(|it| it.1.level).collect();
    assert_eq!(levels, [Level::FLOOR]);
    let machine = world.replica.machine();
    assert!(machine.keys().are_required() && machine.starts_clean());
}

/// Starts an open cluster at the floor, with all its members, and releases the hold.
fn released(log: Vec<Entry>) -> World {
    let mut world = start(log);
    world.silent.clear();
    world.waiting.push(peer_supports(3, Level::NEWEST));
    world.turns(100);
    world.turn(vec![world.ask(1, Request::ChangeKeys(KeyChange::Required(false)))]);
    world.turn(vec![world.ask(2, Request::HoldLevel { hold: false })]);
    assert_eq!(world.responses(2), [Reply::LevelHeld { hold: false }]);
    world
}

/// Lets 12 s pass, in which node 3 reports these nodes as untrusted.
fn run_with_reports(world: &mut World, untrusted: &[NodeId]) {
    for _ in 0..12 {
        for (id, untrusted) in [(NodeId(2), Vec::new()), (NodeId(3), untrusted.to_vec())] {
            let wall_ms = Millis(1000 + world.now * 10);
            let condition = Condition { wall_ms, untrusted, ..Condition::default() };
            world.replica.record_peer_condition(id, dir(id), condition);
        }
        world.turns(100);
    }
}

fn level_and_auth(world: &World) -> (Level, bool) {
    (world.replica.machine().level(), world.replica.machine().keys().are_required())
}

#[test]
fn cluster_that_was_founded_open_closes_once_no_member_needs_it_open() {
    let mut world = released(old_log(1));
    world.turns(1200);
    assert_eq!(level_and_auth(&world), (Level::FLOOR, false), "the followers have not reported");
    run_with_reports(&mut world, &[NodeId(2)]);
    assert_eq!(level_and_auth(&world), (Level::FLOOR, false));
    assert_eq!(world.replica.cluster_status().level_waits_for, [NodeId(3)]);
    world.replica.set_untrusted_members(vec![NodeId(3)]);
    run_with_reports(&mut world, &[]);
    assert_eq!(world.replica.cluster_status().level_waits_for, [ME]);
    world.replica.set_untrusted_members(vec![NodeId(9)]);
    run_with_reports(&mut world, &[]);
    assert_eq!(level_and_auth(&world), (Level::SAFE_DEFAULTS, true), "node 9 is no member");
}

#[test]
fn cluster_that_was_opened_on_purpose_stays_open() {
    let known = Configuration { cluster: ClusterId([5; 16]), ..configuration(3) };
    let founding = encode(&Configuration { level: Level::MEMBERS, ..known });
    let mut world = released(vec![entry(1, EntryKind::Configuration, founding)]);
    run_with_reports(&mut world, &[NodeId(2)]);
    assert_eq!(level_and_auth(&world), (Level::SAFE_DEFAULTS, false));
}
