//! Retention: which jobs are purged, when, and which ids are remembered.

use crate::collections;
use crate::jobs::command::{CancelOutcome, Command, Limits, SubmitOutcome, UpdateOutcome};
use crate::jobs::job::{Serves, Status};
use crate::jobs::queue_rules::{QueueChange, RULE_KEEPS_MS, Retain};
use crate::queue::job::{ENDING_BYTES, weight};
use crate::queue::tests::builders::{command, id, payload, queue, registration, update};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::queue::tests::size::sample_or_full;
use crate::types::{Fence, Level, Millis};

fn limits() -> Limits {
    Limits { finished_age_ms_max: 10_000, id_kept_ms: 5_000, ..Limits::default() }
}

/// Submits a payload and cancels it, so that it is finished.
fn submit_and_cancel(rig: &mut Rig, number: u64, bytes: &'static [u8]) {
    assert_eq!(rig.submit(payload(number, "q", bytes)), SubmitOutcome::Created);
    assert_eq!(rig.cancel(number), CancelOutcome::Cancelled);
}

fn retained_jobs(rig: &Rig, numbers: std::ops::RangeInclusive<u64>) -> Vec<u64> {
    numbers.filter(|number| rig.machine.job(id(*number)).is_some()).collect()
}

#[test]
fn count_limit_evicts_the_earliest_finished_jobs() {
    let mut rig = Rig::with_limits(Limits { finished_count_max: 2, ..limits() });
    rig.submit_commands(1..=4);
    for number in [3, 1, 4, 2] {
        rig.cancel(number);
    }
    assert_eq!(retained_jobs(&rig, 1..=4), [2, 4]);
    assert_eq!(rig.machine.counts().forgotten, 2);
}

#[test]
fn byte_limit_evicts_finished_jobs() {
    let actual = ENDING_BYTES + "cancelled while it waited".len() as u64;
    let limits =
        Limits { finished_bytes_max: 2 * (weight(&payload(1, "q", b"1234")) + actual), ..limits() };
    let mut rig = Rig::with_limits(limits);
    for number in 1..=3 {
        submit_and_cancel(&mut rig, number, b"1234");
    }
    assert_eq!(retained_jobs(&rig, 1..=3), [2, 3]);
    submit_and_cancel(&mut rig, 4, b"12345");
    assert_eq!(retained_jobs(&rig, 1..=4), [4]);
}

#[test]
fn finished_jobs_use_at_most_half_of_the_memory_limit() {
    let limits = Limits { resident_bytes_max: 4_000, id_kept_ms: 0, ..Limits::default() };
    let mut rig = Rig::with_limits(limits);
    for number in 1..=40 {
        submit_and_cancel(&mut rig, number, b"1234");
        assert!(rig.machine.counts().finished_bytes <= 2_000);
    }
    assert!(rig.machine.counts().cancelled > 1);
}

#[test]
fn age_limit_evicts_finished_jobs_at_the_next_entry() {
    let mut rig = Rig::with_limits(limits());
    submit_and_cancel(&mut rig, 1, b"");
    rig.now += 10_000;
    rig.submit_commands([2]);
    assert_eq!(retained_jobs(&rig, 1..=2), [1, 2], "at the limit it is kept");
    rig.now += 1;
    rig.submit_commands([3]);
    assert_eq!(retained_jobs(&rig, 1..=3), [2, 3], "what waits has no age");
}

#[test]
fn purged_job_id_deduplicates_resubmits_until_it_expires() {
    let mut rig = Rig::with_limits(Limits { finished_count_max: 0, ..limits() });
    submit_and_cancel(&mut rig, 1, b"a");
    assert!(rig.machine.job(id(1)).is_none() && rig.machine.is_known(id(1)));
    assert_eq!(rig.submit(payload(1, "q", b"a")), SubmitOutcome::Known);
    assert_eq!(rig.submit(payload(1, "q", b"b")), SubmitOutcome::AlreadyExists);
    assert_eq!(rig.cancel(1), CancelOutcome::NotFound);
    assert_eq!(rig.report(update(1, Fence(1), true)), UpdateOutcome::NotFound);
    rig.now += 4_999;
    assert_eq!(rig.submit(payload(1, "q", b"a")), SubmitOutcome::Known);
    rig.now += 1;
    // The id is still known during the entry that expires it.
    assert_eq!(rig.submit(payload(1, "q", b"a")), SubmitOutcome::Known);
    assert!(!rig.machine.is_known(id(1)));
    assert_eq!(rig.submit(payload(1, "q", b"a")), SubmitOutcome::Created);
}

#[test]
fn evicted_ids_count_towards_memory_until_they_expire() {
    let mut rig = Rig::with_limits(Limits { finished_count_max: 0, ..limits() });
    assert_eq!(rig.machine.counts().resident_bytes, 0);
    submit_and_cancel(&mut rig, 1, b"a");
    assert!(rig.machine.counts().resident_bytes > 0);
    rig.now += 5_000;
    rig.apply(Command::WorkerLost(vec![]));
    assert_eq!(rig.machine.counts().resident_bytes, 0);
}

#[test]
fn lowered_finished_job_limit_purges_jobs_over_several_entries() {
    let mut rig = Rig::with_limits(limits());
    rig.submit_commands(1..=300);
    rig.apply(Command::CancelJob((1..=300).map(id).collect()));
    rig.apply(Command::SetLimits(Limits { finished_count_max: 0, ..limits() }));
    let left = rig.machine.counts().cancelled;
    assert!((1..300).contains(&left), "bounded work in one entry: {left} left");
    for _ in 0..5 {
        rig.apply(Command::WorkerLost(vec![]));
    }
    assert_eq!(rig.machine.counts().cancelled, 0);
}

#[test]
fn retention_limit_holds_when_one_entry_finishes_many_jobs() {
    let mut rig = Rig::with_limits(Limits { finished_count_max: 10, ..limits() });
    for round in 0..4u64 {
        let numbers = round * 500 + 1..=round * 500 + 500;
        rig.apply(Command::SubmitJob(numbers.clone().map(command).collect()));
        rig.apply(Command::CancelJob(numbers.map(id).collect()));
        assert_eq!(rig.machine.counts().of(Status::Cancelled), 10);
        rig.now += 6_000;
    }
    assert!(rig.machine.counts().forgotten <= 1_000);
}

fn set_retention_rule(rig: &mut Rig, name: &str, rule: Option<Retain>) {
    rig.apply(Command::ChangeQueue(queue(name), QueueChange::Retain(rule)));
}

fn by_count(count: u64) -> Option<Retain> {
    Some(Retain { count: Some(count), ..Retain::default() })
}

#[test]
fn queue_count_rule_affects_only_its_queue() {
    let mut rig = Rig::new();
    for number in 1..=6 {
        assert_eq!(
            rig.submit(payload(number, if number % 2 == 0 { "a" } else { "b" }, b"")),
            SubmitOutcome::Created
        );
        assert_eq!(rig.cancel(number), CancelOutcome::Cancelled);
    }
    set_retention_rule(&mut rig, "a", by_count(1));
    rig.apply_due_work();
    assert_eq!(retained_jobs(&rig, 1..=6), [1, 2, 3, 4, 5, 6], "somebody may wait for their ends");
    rig.now = rig.machine.next_wake_ms().unwrap().0;
    rig.apply_due_work();
    assert_eq!(retained_jobs(&rig, 1..=6), [1, 3, 5, 6]);
    for number in [8, 10] {
        submit_and_cancel(&mut rig, number, b"");
        assert_eq!(rig.submit(payload(number + 100, "a", b"")), SubmitOutcome::Created);
        assert_eq!(rig.cancel(number + 100), CancelOutcome::Cancelled);
    }
    rig.now += RULE_KEEPS_MS + 1;
    rig.apply_due_work();
    assert_eq!(retained_jobs(&rig, 1..=200), [1, 3, 5, 8, 10, 110]);
    set_retention_rule(&mut rig, "a", None);
    assert!(rig.machine.rules(&queue("a")).is_none());
}

#[test]
fn retention_by_age_schedules_a_wakeup_and_purges_while_idle() {
    let mut rig = Rig::new();
    let rule = Retain { age_ms: Some(5_000), ..Retain::default() };
    set_retention_rule(&mut rig, "q", Some(rule));
    submit_and_cancel(&mut rig, 1, b"");
    rig.now += 2_000;
    submit_and_cancel(&mut rig, 2, b"");
    let due = rig.machine.next_wake_ms().unwrap();
    assert_eq!(due, Millis(1_000 + 5_001), "a tick will come then");
    rig.now = due.0 - 1;
    rig.apply(Command::Tick);
    assert_eq!(retained_jobs(&rig, 1..=2), [1, 2]);
    rig.now = due.0;
    assert_eq!((rig.apply_due_work(), retained_jobs(&rig, 1..=2)), (1, vec![2]));
    rig.now += 2_000;
    assert_eq!((rig.apply_due_work(), retained_jobs(&rig, 1..=2)), (1, vec![]));
    assert_eq!(rig.machine.next_wake_ms(), None);
}

#[test]
fn stricter_cluster_retention_limit_overrides_a_queue_rule() {
    let mut rig = Rig::with_limits(Limits { finished_count_max: 2, ..limits() });
    set_retention_rule(&mut rig, "q", by_count(100));
    for number in 1..=5 {
        submit_and_cancel(&mut rig, number, b"");
    }
    assert_eq!(retained_jobs(&rig, 1..=5), [4, 5]);
}

#[test]
fn retention_rule_is_applied_in_bounded_steps() {
    let mut rig = Rig::new();
    let mut now = rig.now;
    for round in 0..4u64 {
        let numbers: Vec<u64> = (round * 500 + 1..=round * 500 + 500).collect();
        rig.apply(Command::SubmitJob(numbers.iter().map(|it| command(*it)).collect()));
        rig.apply(Command::CancelJob(numbers.iter().map(|it| id(*it)).collect()));
        now += 10;
        rig.now = now;
    }
    rig.now += RULE_KEEPS_MS;
    set_retention_rule(&mut rig, "default", by_count(3));
    let left = rig.machine.counts().cancelled;
    assert!(left > 1_900, "bounded work in one entry: {left} left");
    // A restored machine must continue identically.
    let mut other = Rig { machine: snapshot_round_trip(&rig.machine), ..Rig::new() };
    other.now = rig.now;
    assert!(rig.apply_due_work() > 20);
    other.apply_due_work();
    assert_eq!(rig.machine.digest(), other.machine.digest());
    assert_eq!(retained_jobs(&rig, 1..=2_000), [1_998, 1_999, 2_000]);
}

/// A finished job in the naive model.
#[derive(Clone, Copy)]
struct FinishedJob {
    number: u64,
    queue: usize,
    at: u64,
    is_dead: bool,
}

/// Keeps the finished jobs that the rules retain at `now`, in finish order.
fn apply_expected_retention(past: &mut Vec<FinishedJob>, rules: &[Option<Retain>; 2], now: u64) {
    for (queue, rule) in rules.iter().enumerate() {
        let Some(rule) = rule else { continue };
        for (is_dead, count, age_ms) in
            [(false, rule.count, rule.age_ms), (true, rule.dead_count, rule.dead_age_ms)]
        {
            let of = |it: &&FinishedJob| it.queue == queue && it.is_dead == is_dead;
            let all: Vec<u64> = past.iter().filter(of).map(|it| it.number).collect();
            let first = count.map_or(0, |count| {
                all.len().saturating_sub(usize::try_from(count).unwrap_or(usize::MAX))
            });
            past.retain(|it| {
                let is_of = it.queue == queue && it.is_dead == is_dead;
                let is_old = age_ms.is_some_and(|age| now - it.at > age);
                let is_young = now - it.at <= RULE_KEEPS_MS;
                !is_of || is_young || !is_old && !all[..first].contains(&it.number)
            });
        }
    }
}

#[test]
fn retention_matches_a_naive_model() {
    for seed in 0..sample_or_full(10, 60) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut rig = Rig::new();
        rig.register_command_worker("w", 4);
        let queues = vec![queue("a"), queue("b")];
        let serves = Serves::Payloads(queues);
        rig.register(registration("p", 1, 4, serves));
        let (mut past, mut rules): (Vec<FinishedJob>, [Option<Retain>; 2]) =
            (Vec::new(), [None, None]);
        for number in 1..=120 {
            rig.now += rng.u64(0..800);
            let at = usize::from(rng.bool());
            match rng.u32(0..12) {
                0 => {
                    let draw = |rng: &mut fastrand::Rng, most| rng.bool().then(|| rng.u64(0..most));
                    let rule = Retain {
                        count: draw(&mut rng, 6),
                        age_ms: draw(&mut rng, 15_000),
                        dead_count: draw(&mut rng, 4),
                        dead_age_ms: draw(&mut rng, 20_000),
                    };
                    rules[at] = rule.fault().is_none().then_some(rule);
                    set_retention_rule(&mut rig, ["a", "b"][at], rules[at]);
                }
                1 => rig.restore(),
                2 if !past.is_empty() => {
                    let picked = past.swap_remove(0);
                    collections::sort_by_key(&mut past, |it| it.number);
                    rig.apply(Command::PurgeJob(vec![id(picked.number)]));
                }
                _ => {
                    rig.submit(payload(number, ["a", "b"][at], b""));
                    let is_dead = rng.bool();
                    if is_dead {
                        let fence = rig.assign_one(number, "p", 1);
                        rig.report(update(number, fence, false));
                    } else {
                        rig.cancel(number);
                    }
                    past.push(FinishedJob { number, queue: at, at: rig.now, is_dead });
                }
            }
            rig.apply_due_work();
            apply_expected_retention(&mut past, &rules, rig.now);
            let expected: Vec<u64> = past.iter().map(|it| it.number).collect();
            assert_eq!(retained_jobs(&rig, 1..=120), expected, "seed {seed}, step {number}");
        }
    }
}

/// Fails one small job in `billing`, and then the jobs 2 to 20 in `thumbs`.
fn flood_with_failures(level: Level, limits: Limits, payload_bytes: &'static [u8]) -> Rig {
    let mut rig = Rig::at_level(level);
    rig.apply(Command::SetLimits(Limits { id_kept_ms: 0, ..limits }));
    let serves = Serves::Payloads(vec![queue("billing"), queue("thumbs")]);
    rig.register(registration("w", 1, 1, serves));
    for number in 1..=20 {
        let (name, bytes) =
            if number == 1 { ("billing", &b"1"[..]) } else { ("thumbs", payload_bytes) };
        assert_eq!(rig.submit(payload(number, name, bytes)), SubmitOutcome::Created);
        rig.run(number, false);
        rig.restore();
    }
    rig
}

#[test]
fn failures_beyond_a_limit_are_purged_from_the_queue_that_holds_most() {
    let by_size = Limits { dead_bytes_max: 35_000, ..Limits::default() };
    let by_memory = Limits { resident_bytes_max: 4 * 12_500, ..Limits::default() };
    for (limits, bytes) in [(by_size, &[7; 10_000][..]), (by_memory, &[7; 3_000])] {
        let rig = flood_with_failures(Level::SAFE_DEFAULTS, limits, bytes);
        assert_eq!(retained_jobs(&rig, 1..=20), [1, 18, 19, 20]);
        let rig = flood_with_failures(Level::FLOOR, limits, bytes);
        assert_eq!(retained_jobs(&rig, 1..=20), [18, 19, 20], "old logs replay by the old rule");
    }
}

#[test]
fn failure_of_a_small_queue_still_expires_by_age() {
    let limits = Limits { dead_bytes_max: 35_000, dead_age_ms_max: 60_000, ..Limits::default() };
    let mut rig = flood_with_failures(Level::SAFE_DEFAULTS, limits, &[7; 10_000]);
    rig.advance_clock(61_000);
    assert_eq!(retained_jobs(&rig, 1..=20), [0; 0]);
}
