//! Crons: which slots create jobs, that each fires once, and what history is kept.

use std::sync::Arc;

use proptest::prelude::*;

use crate::jobs::command::{
    AddCron, Command, CronAddOutcome, CronChangeOutcome, CronFire, Fired, Limits, Outcome,
    SubmitOutcome,
};
use crate::jobs::cron::{
    CRONS_MAX, CronChange, CronView, MADE_UP_MAX, Missed, NewCron, ON_TIME_MS, Placing,
};
use crate::jobs::job::Body;
use crate::jobs::options::Options;
use crate::jobs::queue_rules::QueueChange;
use crate::queue::tests::builders::{id, queue};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::types::{CronName, Index, JobId, Level, Millis};

fn name(text: &str) -> CronName {
    CronName::new(text).unwrap()
}

/// A cron that fires every ten seconds.
pub(crate) fn cron(text: &str, missed: Missed) -> NewCron {
    NewCron {
        name: name(text),
        spec: "@every 10s".into(),
        tz: "UTC".into(),
        missed,
        queue: queue("ticks"),
        body: Body::Command(vec!["true".into()]),
        options: None,
    }
}

pub(crate) fn add(rig: &mut Rig, cron: NewCron, next: u64) -> CronAddOutcome {
    let add =
        AddCron { cron: Arc::new(cron), next_ms: Some(Millis(next)), placing: Placing::default() };
    let Outcome::CronAdded(outcome) = rig.apply(Command::AddCron(add)) else {
        panic!("not the outcome of an addition")
    };
    outcome
}

pub(crate) fn change(
    rig: &mut Rig,
    text: &str,
    change: CronChange,
    next: Option<u64>,
) -> CronChangeOutcome {
    let command = Command::ChangeCron(name(text), change, next.map(Millis));
    let Outcome::CronChanged(outcome) = rig.apply(command) else {
        panic!("not the outcome of a change")
    };
    outcome
}

pub(crate) fn view(rig: &Rig, text: &str) -> CronView {
    rig.machine.crons().get(&name(text)).unwrap().view(true)
}

/// Proposes a slot together with the next slot, as a leader does.
pub(crate) fn fire(rig: &mut Rig, text: &str, slot: u64, next: u64) -> Fired {
    let created = rig.machine.crons().get(&name(text)).map_or(Index(0), |cron| cron.created);
    let (slot_ms, next_ms) = (Millis(slot), Some(Millis(next)));
    let fire = CronFire { name: name(text), created, slot_ms, next_ms, left_out: None };
    fire_all(rig, vec![fire])[0]
}

fn fire_all(rig: &mut Rig, fires: Vec<CronFire>) -> Vec<Fired> {
    let Outcome::CronsFired(outcomes) = rig.apply(Command::FireCron(fires)) else {
        panic!("not the outcome of slots")
    };
    outcomes
}

/// Fires all due slots, as a leader would. Returns the outcome of each.
fn fire_due(rig: &mut Rig, text: &str) -> Vec<Fired> {
    let mut outcomes = Vec::new();
    loop {
        let now = Millis(rig.now);
        let due = rig.machine.crons().due(now).next().map(|(slot, cron)| {
            let after = cron.resumes_after(slot, now);
            (slot.0, slot.0 + ((after.0 - slot.0) / 10_000 + 1) * 10_000)
        });
        let Some((slot, next)) = due else { return outcomes };
        outcomes.push(fire(rig, text, slot, next));
    }
}

fn count_submitted_jobs(outcomes: &[Fired]) -> usize {
    outcomes.iter().filter(|it| matches!(it, Fired::Submitted(_))).count()
}

#[test]
fn repeated_proposals_fire_a_slot_once() {
    let mut rig = Rig::new();
    let next_ms = Some(Millis(11_000));
    assert_eq!(add(&mut rig, cron("c", Missed::Skip), 11_000), CronAddOutcome::Created { next_ms });
    rig.now = 11_020;
    let Fired::Submitted(job) = fire(&mut rig, "c", 11_000, 21_000) else { panic!("not fired") };
    assert_eq!(fire(&mut rig, "c", 11_000, 21_000), Fired::Stale, "the same slot again");
    assert_eq!(fire(&mut rig, "c", 11_000, 31_000), Fired::Stale, "with another one after it");
    let job_view = rig.machine.view(job).unwrap();
    assert_eq!(
        (job_view.queue, job_view.body.unwrap()),
        (queue("ticks"), cron("c", Missed::Skip).body)
    );
    assert_eq!(job.0[..6], 11_000u64.to_be_bytes()[2..], "its id begins with the slot");
    let view = view(&rig, "c");
    assert_eq!((view.fired, view.last_job), (1, Some(job)));
    assert_eq!((view.last_slot_ms, view.next_ms), (Some(Millis(11_000)), Some(Millis(21_000))));
    assert_eq!(rig.machine.counts().pending, 1);
}

#[test]
fn cron_run_proposed_early_or_out_of_order_is_ignored() {
    let mut rig = Rig::new();
    add(&mut rig, cron("c", Missed::Skip), 11_000);
    rig.now = 10_999;
    assert_eq!(fire(&mut rig, "c", 11_000, 21_000), Fired::Stale, "a millisecond early");
    rig.now = 25_000;
    assert_eq!(fire(&mut rig, "c", 21_000, 31_000), Fired::Stale, "11,000 comes first");
    assert_eq!(fire(&mut rig, "d", 11_000, 21_000), Fired::Stale, "no such cron");
    assert!(matches!(fire(&mut rig, "c", 11_000, 11_000), Fired::Submitted(_)));
    assert_eq!(view(&rig, "c").next_ms, None, "a slot after it that is not after it is none");
    assert_eq!(rig.machine.crons().due(Millis(u64::MAX)).count(), 0);
}

#[test]
fn removed_and_recreated_cron_has_a_new_identity() {
    let mut rig = Rig::new();
    add(&mut rig, cron("c", Missed::Skip), 11_000);
    let created = rig.machine.crons().get(&name("c")).unwrap().created;
    assert_eq!(add(&mut rig, cron("c", Missed::Once), 11_000), CronAddOutcome::AlreadyExists);
    let known = CronAddOutcome::Known { next_ms: Some(Millis(11_000)) };
    assert_eq!(add(&mut rig, cron("c", Missed::Skip), 12_000), known);
    rig.now = 12_000;
    let Fired::Submitted(first) = fire(&mut rig, "c", 11_000, 21_000) else { panic!("not fired") };
    assert_eq!(
        change(&mut rig, "c", CronChange::Remove, None),
        CronChangeOutcome::Changed { next_ms: None }
    );
    assert_eq!(change(&mut rig, "c", CronChange::Remove, None), CronChangeOutcome::NotFound);
    assert!(rig.machine.job(first).is_some(), "its jobs stay");
    add(&mut rig, cron("c", Missed::Skip), 11_000);
    let (slot_ms, next_ms) = (Millis(11_000), None);
    let old = CronFire { name: name("c"), created, slot_ms, next_ms, left_out: None };
    assert_eq!(fire_all(&mut rig, vec![old]), [Fired::Stale], "meant for the one that is gone");
    let Fired::Submitted(second) = fire(&mut rig, "c", 11_000, 21_000) else { panic!("not fired") };
    assert_ne!(first, second, "its jobs have ids of their own");
    assert_eq!(rig.machine.crons_fired(), 2);
}

#[test]
fn cron_run_counts_as_missed_once_it_is_a_minute_late() {
    for (late, fires) in [(0, true), (ON_TIME_MS - 1, true), (ON_TIME_MS, false)] {
        let mut rig = Rig::new();
        add(&mut rig, cron("c", Missed::Skip), 11_000);
        rig.now = 11_000 + late;
        let fired = fire(&mut rig, "c", 11_000, 21_000);
        assert_eq!(matches!(fired, Fired::Submitted(_)), fires, "{late} ms late: {fired:?}");
        assert_eq!(view(&rig, "c").skipped, u64::from(!fires));
    }
}

#[test]
fn missed_cron_slots_follow_the_skip_once_or_all_policy() {
    // Slots are 10 s apart from 11,000, and there is no leader until 205,000. The 14 slots up to
    // 141,000 are late, and the 6 from 151,000 to 201,000 are on time.
    for (missed, jobs, entries, skipped) in
        [(Missed::Skip, 6, 7, 1), (Missed::Once, 7, 7, 0), (Missed::All, 20, 20, 0)]
    {
        let mut rig = Rig::new();
        add(&mut rig, cron("c", missed), 11_000);
        rig.now = 205_000;
        let outcomes = fire_due(&mut rig, "c");
        assert_eq!(
            (count_submitted_jobs(&outcomes), outcomes.len()),
            (jobs, entries),
            "{missed:?}"
        );
        let view = view(&rig, "c");
        assert_eq!((view.fired, view.skipped), (jobs as u64, skipped), "{missed:?}");
        assert_eq!(view.next_ms, Some(Millis(211_000)));
        // A second outage behaves the same.
        rig.now = 405_000;
        assert_eq!(count_submitted_jobs(&fire_due(&mut rig, "c")), jobs, "{missed:?}");
    }
}

#[test]
fn catch_up_of_missed_runs_is_bounded() {
    let mut rig = Rig::new();
    add(&mut rig, cron("c", Missed::All), 11_000);
    rig.now = 11_000 + 10_000 * 2_000_000;
    let outcomes = fire_due(&mut rig, "c");
    assert_eq!(
        count_submitted_jobs(&outcomes),
        MADE_UP_MAX as usize + 6,
        "and those of the last minute"
    );
    assert_eq!(outcomes.len(), MADE_UP_MAX as usize + 6, "the others are jumped over");
}

#[test]
fn paused_cron_does_not_fire_and_resumes_without_catching_up() {
    let mut rig = Rig::new();
    add(&mut rig, cron("c", Missed::All), 11_000);
    assert_eq!(
        change(&mut rig, "c", CronChange::Pause, None),
        CronChangeOutcome::Changed { next_ms: None }
    );
    let since = view(&rig, "c").paused_ms;
    assert_eq!(since, Some(Millis(1_000)));
    rig.now = 11_000;
    change(&mut rig, "c", CronChange::Pause, None);
    assert_eq!(view(&rig, "c").paused_ms, since, "the first one counts");
    assert_eq!(fire(&mut rig, "c", 11_000, 21_000), Fired::Stale);
    let next_ms = Some(Millis(31_000));
    assert_eq!(
        change(&mut rig, "c", CronChange::Resume, Some(31_000)),
        CronChangeOutcome::Changed { next_ms }
    );
    assert_eq!(
        change(&mut rig, "c", CronChange::Resume, Some(99_000)),
        CronChangeOutcome::Changed { next_ms }
    );
    assert_eq!(view(&rig, "c").paused_ms, None);
}

#[test]
fn manual_cron_trigger_is_idempotent_by_job_id() {
    let mut rig = Rig::new();
    add(&mut rig, cron("c", Missed::Skip), 11_000);
    let next_ms = Some(Millis(11_000));
    for _ in 0..2 {
        let outcome = change(&mut rig, "c", CronChange::Trigger(id(7)), None);
        assert_eq!(outcome, CronChangeOutcome::Changed { next_ms });
    }
    assert_eq!((rig.machine.counts().pending, view(&rig, "c").last_job), (1, Some(id(7))));
    assert_eq!(view(&rig, "c").fired, 0, "it was no slot");
    rig.submit_commands([8]);
    let refused = CronChangeOutcome::Refused(id(8), SubmitOutcome::AlreadyExists);
    assert_eq!(change(&mut rig, "c", CronChange::Trigger(id(8)), None), refused);
}

#[test]
fn rejected_cron_job_sets_the_last_error_of_its_cron() {
    let mut rig = Rig::new();
    add(&mut rig, cron("c", Missed::Skip), 11_000);
    rig.apply(Command::ChangeQueue(queue("ticks"), QueueChange::Drain));
    rig.now = 11_000;
    assert_eq!(fire(&mut rig, "c", 11_000, 21_000), Fired::Refused);
    let error = view(&rig, "c").last_error.unwrap();
    assert!(error.contains("queue ticks was being drained"), "{error}");
    assert_eq!(view(&rig, "c").fired, 0);
    rig.apply(Command::ChangeQueue(queue("ticks"), QueueChange::Resume));
    rig.now = 21_000;
    assert!(matches!(fire(&mut rig, "c", 21_000, 31_000), Fired::Submitted(_)));
    assert_eq!(view(&rig, "c").last_error, None);
}

#[test]
fn crons_are_bounded_in_number_and_in_bytes() {
    let mut rig = Rig::new().unchecked();
    let mut outcome = |number: usize| {
        let cron = Arc::new(cron(&format!("c{number}"), Missed::Skip));
        rig.apply(Command::AddCron(AddCron { cron, next_ms: None, placing: Placing::default() }))
    };
    for number in 0..CRONS_MAX {
        assert_eq!(outcome(number), Outcome::CronAdded(CronAddOutcome::Created { next_ms: None }));
    }
    assert_eq!(outcome(CRONS_MAX), Outcome::CronAdded(CronAddOutcome::TooMany));
    let limits = Limits { resident_bytes_max: 20_000, ..Limits::default() };
    let mut rig = Rig::with_limits(limits);
    let large =
        |text| NewCron { body: Body::Payload(vec![1; 15_000].into()), ..cron(text, Missed::Skip) };
    assert!(matches!(add(&mut rig, large("a"), 11_000), CronAddOutcome::Created { .. }));
    assert_eq!(add(&mut rig, large("b"), 11_000), CronAddOutcome::Exhausted);
    assert!(rig.machine.counts().resident_bytes > 15_000);
    change(&mut rig, "a", CronChange::Remove, None);
    assert_eq!(rig.machine.counts().resident_bytes, 0);
}

#[test]
fn invalid_cron_is_rejected_with_a_reason() {
    let plain = || cron("c", Missed::Skip);
    let options = |options| Options::shared(options);
    for (wrong, why) in [
        (NewCron { spec: "0 25 * * *".into(), ..plain() }, "field 2 (hour): 25 is outside 0 to 23"),
        (NewCron { spec: "x".repeat(300), ..plain() }, "300 bytes"),
        (NewCron { tz: "../etc/passwd".into(), ..plain() }, "Europe/Berlin"),
        (NewCron { tz: String::new(), ..plain() }, "Europe/Berlin"),
        (NewCron { body: Body::Command(vec![]), ..plain() }, "empty command"),
        (
            NewCron {
                options: options(Options { at_ms: Some(Millis(1)), ..Options::default() }),
                ..plain()
            },
            "use a delay instead",
        ),
        (
            NewCron {
                options: options(Options { replace: true, ..Options::default() }),
                ..plain()
            },
            "cannot replace",
        ),
        (
            NewCron { options: options(Options { priority: 11, ..Options::default() }), ..plain() },
            "0 to 9",
        ),
    ] {
        let CronAddOutcome::Invalid(fault) = add(&mut Rig::new(), wrong, 11_000) else {
            panic!("{why}: taken")
        };
        assert!(fault.contains(why), "{fault}");
    }
}

fn replace(rig: &mut Rig, cron: NewCron, next: u64) -> Outcome {
    let placing = Placing { replace: true, source: Some(name("file")) };
    let command =
        Command::AddCron(AddCron { cron: Arc::new(cron), next_ms: Some(Millis(next)), placing });
    rig.apply(command)
}

#[test]
fn replaced_cron_keeps_paused_state_counters_and_due_slot() {
    let every = |length| NewCron { spec: format!("@every {length}"), ..cron("c", Missed::Once) };
    let replaced = |next: Option<u64>| {
        Outcome::CronAdded(CronAddOutcome::Replaced { next_ms: next.map(Millis) })
    };
    let mut rig = Rig::at_level(Level::CORRECTIONS);
    add(&mut rig, cron("c", Missed::Skip), 11_000);
    assert_eq!(replace(&mut rig, every("10s"), 12_000), replaced(Some(11_000)), "the same beat");
    rig.now = 11_000;
    let created = rig.machine.crons().get(&name("c")).unwrap().created;
    assert_eq!(replace(&mut rig, every("5s"), 16_000), replaced(Some(11_000)), "it is due");
    let old = CronFire {
        name: name("c"),
        created,
        slot_ms: Millis(11_000),
        next_ms: Some(Millis(21_000)),
        left_out: None,
    };
    assert_eq!(fire_all(&mut rig, vec![old]), [Fired::Stale], "by the old schedule");
    fire(&mut rig, "c", 11_000, 16_000);
    assert_eq!(replace(&mut rig, every("2s"), 13_000), replaced(Some(13_000)));
    change(&mut rig, "c", CronChange::Pause, None);
    assert_eq!(replace(&mut rig, every("3s"), 14_000), replaced(None));
    assert_eq!(
        replace(&mut rig, every("3s"), 14_000),
        Outcome::CronAdded(CronAddOutcome::Known { next_ms: None })
    );
    rig.apply(Command::SetLimits(Limits { resident_bytes_max: 20_000, ..Limits::default() }));
    let large = NewCron { body: Body::Payload(vec![1; 30_000].into()), ..every("4s") };
    assert_eq!(replace(&mut rig, large, 15_000), Outcome::CronAdded(CronAddOutcome::Exhausted));
    let view = view(&rig, "c");
    assert_eq!((&*view.spec, view.fired, view.paused_ms), ("@every 3s", 1, Some(Millis(11_000))));
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
}

#[test]
fn detail_recorded_for_missed_and_rejected_runs_depends_on_feature_level() {
    for (level, note) in [
        (Level::COMMANDS, "missed 1"),
        (Level::CORRECTIONS, "missed 1, last 21000; refused 1, last 11000"),
    ] {
        let mut rig = Rig::at_level(level);
        add(&mut rig, cron("c", Missed::Skip), 11_000);
        rig.apply(Command::ChangeQueue(queue("ticks"), QueueChange::Drain));
        rig.now = 11_000;
        assert_eq!(fire_due(&mut rig, "c"), [Fired::Refused]);
        rig.apply(Command::ChangeQueue(queue("ticks"), QueueChange::Resume));
        rig.now = 85_000;
        assert_eq!(count_submitted_jobs(&fire_due(&mut rig, "c")), 6);
        assert_eq!(view(&rig, "c").note(|at| at.0.to_string()), note);
        assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    /// Two leaders propose slots in any order, late or repeatedly. No slot may create two jobs.
    #[test]
    fn slot_creates_at_most_one_job_in_any_proposal_order(
        steps in prop::collection::vec((0u64..30_000, 0usize..3, any::<bool>()), 1..60),
        missed in prop::sample::select(Missed::ALL.to_vec()),
    ) {
        let mut rig = Rig::new();
        add(&mut rig, cron("c", missed), 11_000);
        let mut proposed: Vec<CronFire> = Vec::new();
        let mut jobs: Vec<JobId> = Vec::new();
        for (wait, again, restart) in steps {
            rig.now += wait;
            let now = Millis(rig.now);
            let due = rig.machine.crons().due(now).next().map(|(slot, cron)| {
                let after = cron.resumes_after(slot, now).0;
                let next = slot.0 + ((after - slot.0) / 10_000 + 1) * 10_000;
                (slot, Millis(next), cron.created)
            });
            if let Some((slot_ms, next, created)) = due {
                proposed.push(CronFire { name: name("c"), created, slot_ms, next_ms: Some(next), left_out: None});
            }
            if restart {
                change(&mut rig, "c", CronChange::Pause, None);
                change(&mut rig, "c", CronChange::Resume, Some(now.0 + 10_000));
            }
            let repeated: Vec<CronFire> = proposed.iter().rev().take(again + 1).cloned().collect();
            for fired in fire_all(&mut rig, repeated) {
                if let Fired::Submitted(job) = fired {
                    jobs.push(job);
                }
            }
        }
        let fired = jobs.len();
        jobs.sort();
        jobs.dedup_by_key(|job| job.0[..6].to_vec());
        prop_assert_eq!(jobs.len(), fired, "a slot has two jobs");
        prop_assert_eq!(view(&rig, "c").fired, fired as u64);
    }
}
