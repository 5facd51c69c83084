//! What the leader does about the slots that a cron has missed.

use raftq::jobs::cron::CronView;
use raftq::jobs::options::Options;

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn place(world: &mut World, spec: &str, missed: Option<Missed>, ttl_ms: Option<u64>) {
    let cron = NewCron {
        name: CronName::new("c").unwrap(),
        spec: spec.into(),
        tz: "UTC".into(),
        missed: missed.unwrap_or_default(),
        queue: QueueName::default(),
        body: Body::Command(vec!["true".into()]),
        options: Options::shared(Options { ttl_ms, ..Options::default() }),
    };
    let choice = if missed.is_some() { MissedChoice::Given } else { MissedChoice::Omitted };
    let request = Request::AddCron(Box::new(cron), Placing { replace: true, source: None }, choice);
    let request = Request::from_frame(&request.to_frame(1)).unwrap();
    world.turn(vec![world.ask(1, request)]);
    world.turns(1);
    assert!(matches!(world.responses(1).pop(), Some(Reply::CronAdded(_))));
    world.answers.clear();
}

fn cron(world: &World) -> CronView {
    world.replica.machine().crons().get(&CronName::new("c").unwrap()).unwrap().view(false)
}

/// Runs no turn until the wall clock shows `wall_ms`.
fn stall_until(world: &mut World, wall_ms: u64) {
    world.now = (wall_ms - 1000) / 10;
    world.turns(20);
}

fn newest_leader() -> World {
    let mut world = World::new(1);
    let config = Config { level_max: Level::NEWEST, ..config(Limits::default()) };
    let turn = Turn { now: Ticks(0), wall: Millis(1000) };
    (world.replica, world.keeps_log) =
        (Replica::new(config, boot(1, &[]), Machine::new(), turn), true);
    world.turns(1400);
    assert_eq!(world.replica.machine().level(), Level::NEWEST);
    world
}

#[test]
fn default_runs_the_latest_missed_slot_of_each_outage() {
    let mut world = newest_leader();
    place(&mut world, "@hourly", None, None);
    // No slot is on time in between, and the last outage has more slots than the leader counts.
    for (outages, hour, missed) in [(1, 1, 0), (2, 2, 0), (3, 7, 4), (4, 3000, 1005)] {
        stall_until(&mut world, hour * HOUR_MS + 120_000);
        let cron = cron(&world);
        assert_eq!((cron.fired, cron.missed_count()), (outages, missed));
        let job = world.replica.machine().view(cron.last_job.unwrap()).unwrap();
        assert_eq!(job.options.unwrap().cron.as_ref().unwrap().slot_ms, Millis(hour * HOUR_MS));
        assert_eq!(cron.next_ms, Some(Millis((hour + 1) * HOUR_MS)));
    }
}

#[test]
fn ttl_counts_from_the_slot() {
    for (ttl_ms, status) in [(119_000, Status::Failed), (125_000, Status::Pending)] {
        let mut world = newest_leader();
        place(&mut world, "@hourly", None, Some(ttl_ms));
        stall_until(&mut world, HOUR_MS + 120_000);
        let job = cron(&world).last_job.unwrap();
        assert_eq!(world.job(job).0, status);
        world.turns(500);
        assert_eq!(world.job(job).0, Status::Failed);
    }
}

#[test]
fn omitted_policy_keeps_only_skip() {
    let mut world = World::leader(1);
    for stored in Missed::ALL {
        place(&mut world, "@hourly", Some(stored), None);
        assert_eq!(cron(&world).missed, stored);
        place(&mut world, "@daily", None, None);
        let expected = if stored == Missed::Skip { Missed::Skip } else { Missed::Once };
        assert_eq!(cron(&world).missed, expected);
    }
}
