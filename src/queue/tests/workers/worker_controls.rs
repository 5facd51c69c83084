//! Worker controls, progress reports, and the exit code that requests a later retry.

use crate::jobs::command::{Command, Outcome, Registration, UpdateOutcome, WorkerOutcome};
use crate::jobs::intake::{Intake, NOTE_BYTES_MAX, Progress, ProgressReport};
use crate::jobs::job::{EXIT_TRY_LATER, NewJob, Serves, Status, Verdict};
use crate::jobs::options::{Options, RETRIES_MAX};
use crate::queue::tests::builders::{command, id, registration, update, worker};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::types::{Fence, Incarnation, Millis};

fn set_intake(rig: &mut Rig, name: &str, intake: Intake) -> WorkerOutcome {
    let Outcome::WorkerChanged(outcome) = rig.apply(Command::ChangeWorker(worker(name), intake))
    else {
        panic!("not the outcome of a decision")
    };
    outcome
}

fn report_progress(
    rig: &mut Rig,
    number: u64,
    fence: Fence,
    percent: u8,
    note: &str,
) -> UpdateOutcome {
    let report = ProgressReport { job: id(number), fence, percent, note: note.into() };
    let Outcome::ProgressNoted(outcome) = rig.apply(Command::ReportProgress(report)) else {
        panic!("not the outcome of progress")
    };
    outcome
}

fn intake(rig: &Rig, name: &str) -> Intake {
    rig.machine.worker(&worker(name)).unwrap().intake
}

fn progress(rig: &Rig, number: u64) -> Option<Progress> {
    rig.view(number).progress
}

fn register_incarnation_of_w(rig: &mut Rig, start: u64, gave_up: Option<u64>) {
    let gave_up = gave_up.map(Incarnation);
    rig.register(Registration { gave_up, ..registration("w", start, 2, Serves::Commands) });
}

#[test]
fn quiet_worker_keeps_its_jobs_and_gets_no_new_ones() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 2);
    rig.submit_commands(1..=2);
    let fence = rig.assign_one(1, "w", 1);
    let pairs = rig.schedule();
    assert_eq!(pairs.len(), 1);
    assert_eq!(set_intake(&mut rig, "w", Intake::Quiet), WorkerOutcome::Changed { running: 1 });
    assert!(rig.schedule().is_empty());
    // The leader chose these pairs before it applied the change.
    assert_eq!(rig.assign(pairs), 0);
    assert_eq!(rig.report(update(1, fence, true)), UpdateOutcome::Applied);
    assert_eq!(set_intake(&mut rig, "w", Intake::Open), WorkerOutcome::Changed { running: 0 });
    assert_eq!(rig.schedule().len(), 1);
    rig.assign_one(2, "w", 1);
}

#[test]
fn worker_restart_keeps_quiet_mode_but_clears_drain_mode() {
    let mut rig = Rig::new();
    register_incarnation_of_w(&mut rig, 1, None);
    set_intake(&mut rig, "w", Intake::Drain);
    // The same process is still draining after it lost its lease.
    register_incarnation_of_w(&mut rig, 2, Some(1));
    assert_eq!(intake(&rig, "w"), Intake::Drain);
    register_incarnation_of_w(&mut rig, 3, None);
    assert_eq!(intake(&rig, "w"), Intake::Open);
    set_intake(&mut rig, "w", Intake::Quiet);
    register_incarnation_of_w(&mut rig, 4, None);
    assert_eq!(intake(&rig, "w"), Intake::Quiet);
}

#[test]
fn lost_worker_can_be_quieted_but_not_drained() {
    let mut rig = Rig::new();
    assert_eq!(set_intake(&mut rig, "w", Intake::Quiet), WorkerOutcome::NotFound);
    rig.register_command_worker("w", 1);
    rig.lose_worker("w", 1);
    assert_eq!(set_intake(&mut rig, "w", Intake::Drain), WorkerOutcome::Gone);
    assert_eq!(set_intake(&mut rig, "w", Intake::Quiet), WorkerOutcome::Changed { running: 0 });
    assert_eq!(intake(&rig, "w"), Intake::Quiet);
    assert_eq!(rig.machine.counts().workers_live, 0);
}

#[test]
fn quiet_and_draining_workers_have_different_digests() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    let mut other = Rig::new();
    other.register_command_worker("w", 1);
    set_intake(&mut rig, "w", Intake::Quiet);
    set_intake(&mut other, "w", Intake::Drain);
    assert_ne!(rig.machine.digest(), other.machine.digest());
}

#[test]
fn progress_is_kept_after_the_job_finishes() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    rig.submit_commands([1]);
    let fence = rig.assign_one(1, "w", 1);
    assert_eq!(progress(&rig, 1), None);
    let before = rig.machine.digest();
    rig.now += 70;
    assert_eq!(report_progress(&mut rig, 1, fence, 40, "two of five"), UpdateOutcome::Applied);
    let actual = Progress { percent: 40, note: "two of five".into(), at_ms: Millis(rig.now) };
    assert_eq!(progress(&rig, 1), Some(actual.clone()));
    assert_ne!(rig.machine.digest(), before);
    rig.report(update(1, fence, true));
    assert_eq!(progress(&rig, 1), Some(actual));
}

#[test]
fn progress_report_is_rejected_unless_its_attempt_is_running() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    rig.submit_commands([1]);
    assert_eq!(report_progress(&mut rig, 9, Fence(1), 1, ""), UpdateOutcome::NotFound);
    let is_stale = |it| matches!(it, UpdateOutcome::StaleFence { .. });
    assert!(is_stale(report_progress(&mut rig, 1, Fence(0), 1, "")), "it waits");
    let first = rig.assign_one(1, "w", 1);
    report_progress(&mut rig, 1, first, 90, "nearly");
    rig.release("w", 1, &[(1, first)], false);
    assert!(is_stale(report_progress(&mut rig, 1, first, 91, "")), "it was given back");
    let second = rig.assign_one(1, "w", 1);
    assert_eq!(progress(&rig, 1), None, "a new attempt begins at nothing");
    assert!(is_stale(report_progress(&mut rig, 1, first, 92, "")));
    rig.report(update(1, second, true));
    assert!(is_stale(report_progress(&mut rig, 1, second, 100, "")), "it has ended");
    assert_eq!(progress(&rig, 1), None);
}

#[test]
fn out_of_range_progress_is_clamped() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    rig.submit_commands([1]);
    let fence = rig.assign_one(1, "w", 1);
    report_progress(&mut rig, 1, fence, 255, &"é".repeat(NOTE_BYTES_MAX));
    let actual = progress(&rig, 1).unwrap();
    assert_eq!((actual.percent, actual.note.len()), (100, NOTE_BYTES_MAX));
}

#[test]
fn progress_survives_a_restore() {
    for note in ["", "half"] {
        let mut rig = Rig::new();
        rig.register_command_worker("w", 1);
        rig.submit_commands([1]);
        let fence = rig.assign_one(1, "w", 1);
        report_progress(&mut rig, 1, fence, 40, note);
        set_intake(&mut rig, "w", Intake::Quiet);
        assert!(snapshot_round_trip(&rig.machine) == rig.machine, "{note:?}");
    }
}

fn late_report(fence: Fence, code: i32) -> Command {
    let mut report = update(1, fence, false);
    report.verdict = Verdict { exit_code: Some(code), ..report.verdict };
    Command::UpdateJobStatus(report)
}

#[test]
fn retry_later_exit_code_uses_no_attempt() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    rig.submit_commands([1]);
    for round in 1..=5 {
        let fence = rig.assign_one(1, "w", round);
        rig.apply(late_report(fence, EXIT_TRY_LATER));
        let job = rig.machine.job(id(1)).unwrap();
        assert_eq!((job.status, job.attempts_used()), (Status::Pending, 1), "round {round}");
        assert!(job.is_held(), "it waits as any that failed");
        rig.now = job.held_ms().unwrap().0;
        rig.apply(Command::Tick);
        // A repeat of the report changes nothing.
        assert_eq!(
            rig.apply(late_report(fence, EXIT_TRY_LATER)),
            Outcome::Updated(vec![UpdateOutcome::Applied])
        );
        // The worker is also lost three times, and each loss uses an attempt.
        rig.register(registration("w", round + 1, 1, Serves::Commands));
    }
    let fence = rig.assign_one(1, "w", 6);
    assert_eq!(rig.machine.job(id(1)).unwrap().attempt, 6);
    rig.apply(late_report(fence, 74));
    assert_eq!(rig.status(1), Status::Failed, "another code has failed");
    rig.apply(Command::retrying(vec![id(1)]));
    assert_eq!(rig.machine.job(id(1)).unwrap().attempts_used(), 1);
}

#[test]
fn try_later_exit_code_retries_with_backoff_a_limited_number_of_times() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    let options = Options { backoff_ms: 100, backoff_max_ms: 800, ..Options::default() };
    rig.submit(NewJob { options: Options::shared(options), ..command(1) });
    let mut pauses = Vec::new();
    for _ in 0..RETRIES_MAX {
        let fence = rig.assign_one(1, "w", 1);
        rig.apply(late_report(fence, EXIT_TRY_LATER));
        let held = rig.machine.job(id(1)).unwrap().held_ms().unwrap().0;
        pauses.push((held - rig.now) / 100);
        rig.now = held;
        rig.apply(Command::Tick);
    }
    let doubled = |pause: u64, least: u64| (least..=least + least / 4).contains(&pause);
    assert!(
        pauses.iter().zip([1, 2, 4, 8, 8, 8]).all(|(it, least)| doubled(*it, least)),
        "{pauses:?}"
    );
    let fence = rig.assign_one(1, "w", 1);
    rig.apply(late_report(fence, EXIT_TRY_LATER));
    assert_eq!(rig.status(1), Status::Failed);
}
