//! Jobs whose inputs run again after the job has started.

use proptest::prelude::*;

use crate::jobs::bulk::{Action, OperationId, RetryMode, RunStaged, Stage};
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{Command, Outcome, RetryOutcome};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::Status;
use crate::jobs::job::signals::{NewSignal, WaitRequest};
use crate::jobs::options::Options;
use crate::jobs::reason::JobReason;
use crate::queue::tests::builders::{command, command_with, id};
use crate::queue::tests::rig::Rig;
use crate::types::{Level, Millis};

const READER: u64 = 1;
const INPUT: u64 = 2;

/// Returns a rig in which the input has failed, and its dependent or callback is running.
fn rig_with_running_reader(level: Level, is_batch: bool, retries: u32) -> Rig {
    let mut rig = Rig::with_round_trips(level).with_worker(4);
    let base = Options { retries, backoff_ms: 0, ..Options::default() };
    if is_batch {
        let member = Options { batch: Some(id(READER)), ..Options::default() };
        let callback = Options { hold: true, ..base };
        rig.submit_all([command_with(READER, callback), command_with(INPUT, member)]);
        rig.apply(Command::CloseBatch(id(READER)));
    } else {
        let (after, after_failed) = (JobIds::new([id(INPUT)]), Some(AfterFailed::Run));
        let dependent = Options { after, after_failed, ..base };
        rig.submit_all([command(INPUT), command_with(READER, dependent)]);
    }
    rig.run(INPUT, false);
    rig.assign_one(READER, "w", 1);
    rig
}

/// Returns a rig of each kind in which the reader has saved a step.
fn rigs_with_saved_step(level: Level, retries: u32) -> [Rig; 2] {
    [false, true].map(|is_batch| {
        let mut rig = rig_with_running_reader(level, is_batch, retries);
        save_reader_step(&mut rig);
        rig
    })
}

fn save_reader_step(rig: &mut Rig) {
    let write = CheckpointWrite::new(rig.attempt(READER), Operation::SaveStep, "merge");
    rig.apply(Command::WriteCheckpoints(vec![write]));
}

fn rerun_input_successfully(rig: &mut Rig) {
    assert_eq!(rig.retry(INPUT), RetryOutcome::Retried);
    rig.run(INPUT, true);
}

fn reader_has_stale_inputs(rig: &Rig) -> bool {
    rig.machine.view_with_record(id(READER)).unwrap().record().stale_inputs
}

fn assert_reader_needs_restart(rig: &mut Rig) {
    assert_eq!(rig.retry(READER), RetryOutcome::Refused(Status::Failed));
    let ignoring = rig.apply(Command::RetryJob(vec![id(READER)], RetryMode::IGNORING_AFTER));
    assert_eq!(ignoring, Outcome::Retried(vec![RetryOutcome::Refused(Status::Failed)]));
    assert!(reader_has_stale_inputs(rig));
    rig.apply(Command::RetryJob(vec![id(READER)], RetryMode::RESTART));
    rig.assign_one(READER, "w", 1);
    save_reader_step(rig);
    rig.finish(READER, true);
    assert_eq!((rig.status(READER), reader_has_stale_inputs(rig)), (Status::Completed, false));
}

#[test]
fn steps_resume_while_the_inputs_are_unchanged() {
    for rig in &mut rigs_with_saved_step(Level::PLACEMENT, 0) {
        rig.finish(READER, false);
        rig.apply(Command::PurgeJob(vec![id(INPUT)]));
        assert_eq!(rig.retry(READER), RetryOutcome::Retried);
        rig.run(READER, true);
        assert_eq!((rig.status(READER), reader_has_stale_inputs(rig)), (Status::Completed, false));
    }
}

#[test]
fn retry_with_stale_steps_is_rejected_even_if_the_input_was_purged() {
    for is_purged in [false, true] {
        for rig in &mut rigs_with_saved_step(Level::PLACEMENT, 0) {
            rig.finish(READER, false);
            rerun_input_successfully(rig);
            if is_purged {
                rig.apply(Command::PurgeJob(vec![id(INPUT)]));
            }
            assert_reader_needs_restart(rig);
        }
    }
}

#[test]
fn retrying_a_job_with_saved_steps_together_with_its_input_is_rejected() {
    let ids = || vec![id(READER), id(INPUT)];
    for is_bulk in [false, true] {
        for rig in &mut rigs_with_saved_step(Level::PLACEMENT, 0) {
            rig.finish(READER, false);
            if is_bulk {
                let (operation, action) = (OperationId(id(9)), Action::Retry);
                rig.apply(Command::StageJobs(Stage { operation, action, offset: 0, ids: ids() }));
                rig.apply(Command::RunStaged(RunStaged { operation, count: 2, from: 0 }));
                rig.apply_due_work();
            } else {
                rig.apply(Command::retrying(ids()));
            }
            assert_eq!(rig.status(READER), Status::Failed);
            rig.run(INPUT, true);
            assert_reader_needs_restart(rig);
        }
    }
}

#[test]
fn received_signal_is_not_reused_after_an_input_reruns() {
    for is_batch in [false, true] {
        let mut rig = rig_with_running_reader(Level::WAITS, is_batch, 0);
        let ((job, fence), name) = (rig.attempt(READER), "ok".into());
        let wait = WaitRequest {
            job,
            fence,
            name,
            timeout_ms: 9000,
            sleep: false,
            stop: false,
            call: 0,
            signal: None,
        };
        rig.apply(Command::Wait(wait.into(), None));
        rig.finish(READER, false);
        let approval = NewSignal::new(job, "ok", "yes".into(), false).unwrap();
        rig.apply(Command::SendSignal(approval.into()));
        rerun_input_successfully(&mut rig);
        assert!(!rig.try_assign(READER));
        assert_reader_needs_restart(&mut rig);
    }
}

#[test]
fn pending_job_with_stale_steps_fails_instead_of_starting() {
    for rig in &mut rigs_with_saved_step(Level::PLACEMENT, 1) {
        rig.finish(READER, false);
        rerun_input_successfully(rig);
        assert!(!rig.try_assign(READER));
        assert!(rig.error(READER).contains(&format!("--restart {}", id(READER))));
        assert_reader_needs_restart(rig);
    }
}

#[test]
fn explain_warns_that_stale_inputs_will_fail_a_pending_job() {
    let is_stale = |reason: &JobReason| matches!(reason, JobReason::StaleInputs { .. });
    let until_ms = Some(Millis(u64::MAX));
    let backoff = JobReason::Retry { attempt: 2, until_ms, exit_code: None, error: String::new() };
    for rig in &mut rigs_with_saved_step(Level::PLACEMENT, 1) {
        rig.finish(READER, false);
        let why = rig.machine.explain_job(id(READER)).unwrap();
        assert!(!why.reasons.iter().any(is_stale), "{why:?}");
        assert!(why.format_reason(&backoff).contains("attempt 2 starts in"));

        rerun_input_successfully(rig);
        let why = rig.machine.explain_job(id(READER)).unwrap();
        let first = why.reasons.first().unwrap();
        assert!(is_stale(first), "{why:?}");
        assert!(why.format_reason(first).contains(&format!("--restart {}", id(READER))));
        assert!(why.format_reason(&backoff).contains("attempt 2 is due in"));
    }
}

#[test]
fn running_job_with_stale_steps_fails_instead_of_completing() {
    for rig in &mut rigs_with_saved_step(Level::PLACEMENT, 1) {
        rerun_input_successfully(rig);
        rig.finish(READER, true);
        assert!(rig.error(READER).contains(&format!("--restart {}", id(READER))));
        assert_reader_needs_restart(rig);
    }
}

#[test]
fn stale_inputs_without_checkpoints_fail_only_a_retried_attempt() {
    for is_batch in [false, true] {
        let rig = &mut rig_with_running_reader(Level::PLACEMENT, is_batch, 1);
        let second = &mut rig.clone();
        rerun_input_successfully(rig);
        rig.finish(READER, true);
        assert_eq!((rig.status(READER), reader_has_stale_inputs(rig)), (Status::Completed, true));
        assert_eq!(
            rig.machine.workflow(id(INPUT)).unwrap().summary(&rig.machine).stale_inputs,
            [id(READER)]
        );

        second.finish(READER, false);
        second.assign_one(READER, "w", 1);
        rerun_input_successfully(second);
        second.finish(READER, true);
        assert_eq!(second.status(READER), Status::Failed);
        assert_eq!(second.retry(READER), RetryOutcome::Retried);
        second.run(READER, true);
        assert_eq!(
            (second.status(READER), reader_has_stale_inputs(second)),
            (Status::Completed, false)
        );
    }
}

#[test]
fn stale_input_check_needs_level_9_and_covers_steps_saved_earlier() {
    for rig in &mut rigs_with_saved_step(Level::RESILIENCE, 0) {
        rig.finish(READER, false);
        let upgraded = &mut rig.clone();
        rerun_input_successfully(rig);
        assert_eq!(rig.retry(READER), RetryOutcome::Retried);
        rig.run(READER, true);
        assert_eq!(rig.status(READER), Status::Completed);

        upgraded.raise_level(Level::PLACEMENT);
        rerun_input_successfully(upgraded);
        assert_reader_needs_restart(upgraded);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn job_never_completes_with_a_step_saved_from_a_stale_input(
        is_batch: bool,
        events in prop::collection::vec((0u8..12, prop::bool::weighted(0.6)), 0..50),
    ) {
        let rig = &mut rig_with_running_reader(Level::PLACEMENT, is_batch, 1).unchecked();
        let input = |rig: &Rig| (rig.job(INPUT).fence(), rig.status(INPUT) == Status::Completed);
        // What the running attempt found, and what the attempt that saved the step found.
        let (mut found, mut saved) = (input(rig), None);
        for (event, is_reader) in events {
            let number = if is_reader { READER } else { INPUT };
            let is_running = rig.status(number) == Status::Running;
            match event {
                0..3 => {
                    let is_assigned = rig.try_assign(number);
                    if is_assigned && is_reader {
                        found = input(rig);
                        prop_assert!(saved.is_none_or(|it| it == found) || !found.1);
                    }
                }
                3 | 4 if is_running && is_reader => {
                    save_reader_step(rig);
                    saved = saved.or(Some(found));
                }
                5 | 6 if is_running => rig.finish(number, false),
                7 if is_running => {
                    rig.finish(number, true);
                    let is_checked = is_reader
                        && rig.status(READER) == Status::Completed
                        && !rig.job(READER).constraints().ignores_after;
                    prop_assert!(!is_checked || saved.is_none_or(|it| it == input(rig)));
                }
                8 | 9 => drop(rig.apply(Command::retrying(vec![id(number)]))),
                10 => drop(rig.apply(Command::RetryJob(vec![id(number)], RetryMode::IGNORING_AFTER))),
                11 => drop(rig.apply(Command::RetryJob(vec![id(number)], RetryMode::RESTART))),
                _ => {}
            }
            saved = saved.filter(|_| rig.job(READER).has_checkpoints());
        }
    }
}
