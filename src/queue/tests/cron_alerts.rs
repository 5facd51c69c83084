//! Stalled crons, and failure commands that must run whatever blocks the cron.

use std::sync::Arc;

use crate::jobs::command::{Command, Fired, Pair, StatusUpdate};
use crate::jobs::cron::{CronChange, Missed, NewCron};
use crate::jobs::filter::Filter;
use crate::jobs::job::{JobView, Status};
use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::queue::tests::builders::{pair, queue, verdict};
use crate::queue::tests::crons::{add, change, cron, fire, view};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::types::{JobId, Level, Millis, UniqueKey};
use crate::wire::crons::LIST_CRONS_MAX;
use crate::wire::message::Reply;

const HOUR_MS: u64 = 3_600_000;

/// Creates the cron `c`, which has a failure command.
fn rig(level: Level, options: Options) -> Rig {
    let mut rig = Rig::at_level(level);
    rig.register_command_worker("w", 8);
    let on_failure = Some(Arc::new("./notify".into()));
    let options = Options::shared(Options { on_failure, ..options });
    add(&mut rig, NewCron { options, ..cron("c", Missed::Skip) }, 10_000);
    rig
}

fn expiring_options() -> Options {
    Options { ttl_ms: Some(1_000), ..Options::default() }
}

fn unique_options() -> Options {
    Options { unique: UniqueKey::new("k").ok(), ..Options::default() }
}

/// Fires the next slot, and checks that a snapshot keeps the result.
fn fire_next_slot(rig: &mut Rig, next_in_ms: u64) -> Option<JobId> {
    let at = view(rig, "c").next_ms.unwrap().0;
    rig.now = at;
    let fired = fire(rig, "c", at, at + next_in_ms);
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
    if let Fired::Submitted(job) = fired { Some(job) } else { None }
}

fn try_start(rig: &mut Rig, job: JobId) -> bool {
    rig.assign(vec![Pair { job, ..pair(0, "w", 1) }]) == 1
}

fn run(rig: &mut Rig, job: JobId, completed: bool) {
    assert!(try_start(rig, job));
    let fence = rig.machine.job(job).unwrap().fence().unwrap();
    rig.report(StatusUpdate { job, fence, verdict: verdict(completed) });
}

fn failure_commands(rig: &Rig) -> Vec<JobView> {
    let (jobs, _) = rig.machine.list(&Filter { limit: 100, ..Filter::default() });
    let is_command =
        |job: &JobView| job.options.as_ref().unwrap().cron.as_ref().unwrap().failed_job.is_some();
    jobs.into_iter().filter(is_command).collect()
}

#[test]
fn on_failure_command_bypasses_ttl_and_queue_rules_from_level_8() {
    let rate = QueueChange::Rate(Some(Rate { count: 1, per_ms: HOUR_MS }));
    for level in [Level::GROUPS, Level::RESILIENCE] {
        for rule in [QueueChange::Limit(Some(1)), rate, QueueChange::Drain] {
            let mut rig = rig(level, expiring_options());
            let hung = fire_next_slot(&mut rig, 500).unwrap();
            fire_next_slot(&mut rig, 10_000);
            rig.apply(Command::ChangeQueue(queue("ticks"), rule));
            assert!(try_start(&mut rig, hung));
            rig.advance_clock(2_000);
            rig.advance_clock(2_000);
            let has_run = failure_commands(&rig).pop().is_some_and(|it| try_start(&mut rig, it.id));
            assert_eq!(has_run, level == Level::RESILIENCE, "{rule:?}");
        }
    }
}

#[test]
fn pause_delays_failure_commands_and_late_ones_expire() {
    let mut rig = rig(Level::RESILIENCE, expiring_options());
    rig.apply(Command::ChangeQueue(queue("ticks"), QueueChange::Pause));
    for _ in 0..3 {
        fire_next_slot(&mut rig, HOUR_MS / 2);
        rig.advance_clock(2_000);
        rig.advance_clock(2_000);
    }
    let commands = failure_commands(&rig);
    let statuses: Vec<_> = commands.iter().map(|it| it.status).collect();
    assert_eq!(statuses, [Status::Pending, Status::Pending, Status::Failed]);
    assert!(!try_start(&mut rig, commands[0].id));
    assert_eq!(view(&rig, "c").on_failure_outcome().unwrap().failures, 1);
}

#[test]
fn failing_on_failure_hook_is_reported_until_it_succeeds() {
    let mut rig = rig(Level::RESILIENCE, Options::default());
    for completed in [false, true] {
        let job = fire_next_slot(&mut rig, 10_000).unwrap();
        run(&mut rig, job, completed);
    }
    let command = failure_commands(&rig)[0].id;
    run(&mut rig, command, false);
    fire_next_slot(&mut rig, 10_000);
    let note = |rig: &Rig| view(rig, "c").note(|at| at.to_string());
    assert_eq!(note(&rig), "last job completed; on-failure command failed with exit code 1");
    rig.apply(Command::retrying(vec![command]));
    run(&mut rig, command, true);
    assert_eq!((note(&rig), failure_commands(&rig).len()), ("last job completed".into(), 1));
}

#[test]
fn cron_is_reported_stalled_once_after_three_rejected_runs_from_level_8() {
    for (level, reports) in [(Level::GROUPS, 0), (Level::RESILIENCE, 1)] {
        let mut rig = rig(level, unique_options());
        for earlier in [0, reports] {
            let hung = fire_next_slot(&mut rig, 10_000).unwrap();
            // The first job takes 40 s, so the second may take 80 s after its slot.
            for _ in 0..5 * earlier {
                assert_eq!(fire_next_slot(&mut rig, 10_000), None);
            }
            for expected in [0, 0, reports, reports] {
                assert_eq!(fire_next_slot(&mut rig, 10_000), None);
                assert_eq!(failure_commands(&rig).len(), earlier + expected);
                assert_eq!(view(&rig, "c").stalled_since_ms().is_some(), expected == 1);
            }
            run(&mut rig, hung, true);
            assert_eq!(view(&rig, "c").stalled_since_ms(), None);
        }
    }
}

#[test]
fn unpaused_cron_counts_as_stalled_after_an_hour_plus_its_job_delay() {
    let delayed = Options { delay_ms: Some(5_000), ..Options::default() };
    for (options, limit_ms) in
        [(Options::default(), HOUR_MS), (unique_options(), HOUR_MS), (delayed, HOUR_MS + 5_000)]
    {
        let mut rig = rig(Level::RESILIENCE, options);
        fire_next_slot(&mut rig, limit_ms - 1);
        fire_next_slot(&mut rig, 1);
        assert_eq!(view(&rig, "c").stalled_since_ms(), None);
        fire_next_slot(&mut rig, 1);
        assert_eq!(view(&rig, "c").stalled_since_ms(), Some(Millis(10_000)));
        assert_eq!(failure_commands(&rig).len(), 1);
        change(&mut rig, "c", CronChange::Pause, None);
        assert_eq!(view(&rig, "c").stalled_since_ms(), None);
    }
}

#[test]
fn unique_key_held_by_a_completed_job_does_not_mark_a_cron_stalled() {
    let mut rig =
        rig(Level::RESILIENCE, Options { unique_for_ms: Some(9 * HOUR_MS), ..unique_options() });
    let job = fire_next_slot(&mut rig, HOUR_MS).unwrap();
    run(&mut rig, job, true);
    assert!((0..4).all(|_| fire_next_slot(&mut rig, HOUR_MS).is_none()));
    assert_eq!(view(&rig, "c").stalled_since_ms(), None);
}

#[test]
fn last_success_survives_an_upgrade_and_a_failure() {
    let mut rig = rig(Level::GROUPS, Options::default());
    let job = fire_next_slot(&mut rig, 10_000).unwrap();
    run(&mut rig, job, true);
    rig.raise_level(Level::RESILIENCE);
    let job = fire_next_slot(&mut rig, 10_000).unwrap();
    run(&mut rig, job, false);
    assert_eq!(view(&rig, "c").last_success_ms(), Some(Millis(10_000)));
}

#[test]
fn full_page_of_minimal_cron_views_round_trips() {
    let mut rig = Rig::new();
    add(&mut rig, cron("c", Missed::Skip), 1);
    let short = rig.machine.crons().after(None).next().unwrap().view(false);
    let page = Reply::Crons { crons: vec![short; LIST_CRONS_MAX], more: false };
    assert_eq!(Reply::from_frame(&page.to_frame(1)).unwrap(), page);
}
