//! Saved failures, and the timeouts that a retry reopens or keeps.

use bytes::Bytes;

use crate::jobs::bulk::{RedoMode, RetryMode};
use crate::jobs::checkpoints::failures::FailureOperation::{
    Forget, GoOn, Note, NoteParallel, OpenCursor, Save,
};
use crate::jobs::checkpoints::failures::{FAILURE_ERROR_BYTES_MAX, FailureOperation, FailureWrite};
use crate::jobs::checkpoints::limits::{FAILURES_MAX, JOB_BYTES_MAX, VALUE_BYTES_MAX};
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{Command, Outcome, RetryOutcome};
use crate::jobs::job::signals::SignalState::{Open, TimedOut};
use crate::jobs::job::signals::{SignalError, SignalState, WaitRequest};
use crate::jobs::job::{Status, Verdict};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Options;
use crate::queue::tests::builders::{command_with, id};
use crate::queue::tests::jobs::signals::{request, try_wait};
use crate::queue::tests::rig::Rig;
use crate::types::Level;

fn running_at(level: Level, retries: u32) -> Rig {
    let mut rig = Rig::with_round_trips(level).with_worker(4);
    rig.submit(command_with(1, Options { retries, backoff_ms: 0, ..Options::default() }));
    assert!(rig.try_assign(1));
    rig
}

fn running(retries: u32) -> Rig {
    running_at(Level::SAVED_FAILURES, retries)
}

fn write(rig: &mut Rig, write: FailureWrite) -> CheckpointOutcome {
    let Outcome::FailureWritten(outcome) = rig.apply(Command::WriteFailure(write.into())) else {
        panic!("not the outcome of a failure")
    };
    outcome
}

fn new_write(rig: &Rig, operation: FailureOperation, name: &str) -> FailureWrite {
    let next = if operation == Save { "next" } else { "" }.into();
    FailureWrite { next, ..FailureWrite::new(rig.attempt(1), operation, name) }
}

#[track_caller]
fn apply(rig: &mut Rig, operation: FailureOperation, name: &str) {
    let outcome = write(rig, new_write(rig, operation, name));
    assert!(matches!(outcome, CheckpointOutcome::Applied(_)), "{outcome:?}");
}

fn write_checkpoint(rig: &mut Rig, write: CheckpointWrite) -> CheckpointOutcome {
    let Outcome::Checkpoints(mut all) = rig.apply(Command::WriteCheckpoints(vec![write])) else {
        panic!("not the outcome of a checkpoint")
    };
    all.remove(0)
}

fn new_claim(rig: &Rig, name: &str) -> CheckpointWrite {
    let call = rig.machine.applied_index().0;
    CheckpointWrite { call, ..CheckpointWrite::new(rig.attempt(1), Operation::ClaimStep, name) }
}

/// Runs words as a script's steps: `a` succeeds, `a!` fails, and `a&` fails beside another step.
/// `+` changes a cursor. Returns the steps whose commands ran, and in brackets those that
/// replayed a failure.
fn script(rig: &mut Rig, steps: &str) -> String {
    let mut ran = Vec::new();
    for step in steps.split(' ') {
        if step == "+" {
            let version = rig.machine.applied_index().0;
            let cursor = CheckpointWrite::new(rig.attempt(1), Operation::SaveCursor, "n");
            write_checkpoint(
                rig,
                CheckpointWrite { version, value: version.to_string().into(), ..cursor },
            );
            ran.push(step.into());
            continue;
        }
        let claim = new_claim(rig, step.trim_end_matches(['!', '&']));
        let found = match write_checkpoint(rig, claim.clone()) {
            CheckpointOutcome::Applied(found) => found,
            CheckpointOutcome::RetryFirst(_) => return format!("{} retry", ran.join(" ")),
            other => panic!("{other:?}"),
        };
        if let Some(failure) = found.failures.first() {
            ran.push(format!("[{}]", failure.name));
        } else if found.checkpoints.is_empty() {
            ran.push(step.into());
            let note = |it| FailureWrite { call: claim.call, ..new_write(rig, it, &claim.name) };
            let outcome = match step.chars().last() {
                Some('!') => write(rig, note(Note)),
                Some('&') => write(rig, note(NoteParallel)),
                _ => write_checkpoint(
                    rig,
                    CheckpointWrite { operation: Operation::SaveStep, ..claim },
                ),
            };
            assert!(matches!(outcome, CheckpointOutcome::Applied(_)), "{outcome:?}");
        }
    }
    ran.join(" ")
}

fn exit(rig: &mut Rig, code: i32, next: NextStep) {
    let verdict = Verdict { exit_code: Some(code), ..Verdict::failed("no".into()) };
    assert!(rig.try_report(1, verdict, next));
}

fn cancel(rig: &mut Rig) {
    rig.cancel(1);
    assert!(!rig.try_report(1, Verdict::failed("stopped".into()), NextStep::Usual));
}

fn retry(rig: &mut Rig) {
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    assert!(rig.try_assign(1));
}

fn fail_and_retry(rig: &mut Rig) {
    exit(rig, 1, NextStep::Final);
    retry(rig);
}

fn redo(rig: &mut Rig, pattern: &str) -> bool {
    let outcome = rig.apply(Command::RedoJobs(vec![id(1)], pattern.into(), RedoMode::Apply));
    outcome == Outcome::JobsChanged(vec![Ok(())])
}

fn saved(rig: &Rig) -> Vec<String> {
    rig.job(1).saved_failures().map(|it| format!("{}>{}", it.name, it.next)).collect()
}

fn time_out(rig: &mut Rig, name: &str) {
    assert_eq!(try_wait(rig, WaitRequest { timeout_ms: 0, ..request(rig, name) }), Ok(TimedOut));
}

fn wait(rig: &mut Rig, name: &str) -> SignalState {
    try_wait(rig, request(rig, name)).unwrap()
}

#[test]
fn script_replays_only_the_failures_after_which_it_went_on() {
    for (first, second, expected) in [
        ("card!", "card", "card"),
        ("card! invoice", "card invoice", "[card]"),
        ("card! invoice!", "card invoice", "[card] invoice"),
        ("card! card! card ship!", "card ship", "ship"),
        ("card! card! invoice", "card card invoice", "[card] [card]"),
        ("card! nap card ship!", "card nap card ship", "[card] ship"),
        ("a! b! a! b! a! b!", "a b a b a b", "[a] [b] [a] [b] [a] b"),
        ("card! invoice + parcel!", "card invoice parcel", "[card] parcel"),
        ("card! mail-0 + card! mail-1", "card mail-1 + card", "[card] + card"),
        ("card! mail-0 + card thanks!", "card thanks", "thanks"),
    ] {
        let rig = &mut running(0);
        assert_eq!(script(rig, first), first);
        fail_and_retry(rig);
        assert_eq!(script(rig, second), expected, "{first}");
    }
}

#[test]
fn failure_is_saved_only_before_something_new() {
    let rig = &mut running(0);
    script(rig, "invoice");
    fail_and_retry(rig);
    script(rig, "card! invoice");
    assert_eq!(saved(rig), [""; 0]);
    assert_eq!(wait(rig, "transfer"), Open);
    assert_eq!(saved(rig), ["card>invoice"]);
}

#[test]
fn unsaved_failure_leaves_nothing_behind_however_its_attempt_ends() {
    let ends: [fn(&mut Rig); 5] = [
        |rig| rig.finish(1, true),
        |rig| rig.finish(1, false),
        |rig| rig.fail(1, NextStep::Interrupted),
        |rig| assert_eq!(rig.lose_worker("w", 1), 1),
        cancel,
    ];
    for end in ends {
        let rig = &mut running(1);
        script(rig, "card!");
        assert!(!rig.job(1).has_checkpoints());
        end(rig);
        assert!(rig.job(1).checkpoint_records().is_none());
    }
}

#[test]
fn opening_a_cursor_saves_a_failure_and_saving_one_drops_it() {
    let rig = &mut running(0);
    assert!(!rig.job(1).has_open_failure(rig.fence(1)));
    script(rig, "poll! + card!");
    assert!(rig.job(1).has_open_failure(rig.fence(1)));
    apply(rig, OpenCursor, "rows");
    assert_eq!(saved(rig), ["card>rows"]);
}

#[test]
fn failure_of_a_nested_step_ends_with_its_outer_step() {
    let rig = &mut running(0);
    let outer = new_claim(rig, "outer");
    write_checkpoint(rig, outer.clone());
    script(rig, "inner!");
    write(rig, FailureWrite { call: outer.call, ..new_write(rig, Note, "outer") });
    script(rig, "fallback");
    assert_eq!(saved(rig), ["outer>fallback"]);
}

#[test]
fn claim_also_returns_the_result_of_a_later_round() {
    let rig = &mut running(0);
    script(rig, "card! remind card");
    fail_and_retry(rig);
    let CheckpointOutcome::Applied(found) = write_checkpoint(rig, new_claim(rig, "card")) else {
        panic!()
    };
    assert_eq!((found.failures.len(), found.checkpoints.len()), (1, 1));
}

#[test]
fn snapshot_restores_a_round_that_is_replayed_without_end() {
    let rig = &mut running(0).unchecked();
    for _ in 0..2 {
        script(rig, "a!");
        write_checkpoint(rig, new_claim(rig, "b"));
    }
    apply(rig, Forget, "a");
    for name in ["a", "b"].repeat(FAILURES_MAX + 2) {
        write_checkpoint(rig, new_claim(rig, name));
    }
    rig.restore();
    assert!(rig.job(1).has_checkpoints());
}

#[test]
fn error_names_a_saved_failure_unless_the_script_stopped_at_another() {
    for (steps, is_named) in [("card! alert", true), ("card! invoice!", false), ("ship", false)] {
        let rig = &mut running(0);
        script(rig, steps);
        exit(rig, 1, NextStep::Usual);
        assert_eq!(rig.error(1).contains("after step \"card\" failed"), is_named, "{steps}");
    }
}

#[test]
fn resent_claim_keeps_the_failure_of_its_step() {
    let rig = &mut running(0);
    let claim = new_claim(rig, "card");
    let note = FailureWrite { call: claim.call, ..new_write(rig, Note, "card") };
    for _ in 0..2 {
        write_checkpoint(rig, claim.clone());
        write(rig, note.clone());
    }
    write_checkpoint(rig, claim);
    script(rig, "invoice");
    write(rig, note);
    script(rig, "ship");
    assert_eq!(saved(rig), ["card>invoice"]);
}

#[test]
fn job_uses_its_retries_before_it_goes_on_after_a_parallel_failure() {
    let rig = &mut running(1);
    assert_eq!(script(rig, "a& b"), "a& retry");
    assert!(matches!(try_wait(rig, request(rig, "go")), Err(SignalError::Rejected(_))));
    rig.finish(1, false);
    assert!(rig.try_assign(1));
    assert_eq!(script(rig, "a& b!"), "a& b!");
    rig.finish(1, false);
    assert_eq!(rig.status(1), Status::Pending, "the fallback has all retries");
}

#[test]
fn only_the_first_save_of_a_failure_restores_the_retries() {
    let rig = &mut running(1);
    rig.finish(1, false);
    for expected in [Status::Pending, Status::Failed] {
        assert!(rig.try_assign(1));
        apply(rig, Save, "card");
        assert!(rig.job(1).has_checkpoints() && rig.job(1).checkpoints().is_empty());
        apply(rig, Forget, "card");
        assert!(!rig.job(1).has_checkpoints());
        rig.finish(1, false);
        assert_eq!(rig.status(1), expected);
    }
}

#[test]
fn only_the_running_attempt_rewrites_a_failure() {
    let rig = &mut running(0);
    let (first, forget) = (new_write(rig, Save, "card"), new_write(rig, Forget, "card"));
    write(rig, first.clone());
    fail_and_retry(rig);
    write(rig, FailureWrite { value: "read".into(), ..new_write(rig, Save, "card") });
    for late in [first, forget] {
        assert_eq!(write(rig, late), CheckpointOutcome::NotRunning(Some(Status::Running)));
    }
    let failure = rig.job(1).saved_failures().next().unwrap();
    assert_eq!((&*failure.value, failure.attempt), (&b"read"[..], 1));
}

#[test]
fn failures_are_limited_in_number_and_share_the_bytes_of_steps() {
    let is_saved = |rig: &mut Rig, round: usize, error_bytes, value_bytes| {
        let (error, value) = ("e".repeat(error_bytes), Bytes::from(vec![0; value_bytes]));
        let new =
            FailureWrite { round: round.to_string(), error, value, ..new_write(rig, Save, "a") };
        match write(rig, new) {
            CheckpointOutcome::Applied(_) => true,
            CheckpointOutcome::Invalid(_) => false,
            other => panic!("{other:?}"),
        }
    };
    let rig = &mut running(0).unchecked();
    assert!(!is_saved(rig, 0, FAILURE_ERROR_BYTES_MAX + 1, 0));
    assert!(!is_saved(rig, 0, 0, VALUE_BYTES_MAX + 1));
    assert!((0..FAILURES_MAX).all(|round| is_saved(rig, round, FAILURE_ERROR_BYTES_MAX, 0)));
    assert!(!is_saved(rig, FAILURES_MAX, 0, 0) && is_saved(rig, 0, 0, 1));
    rig.restore();
    assert_eq!(saved(rig).len(), FAILURES_MAX);

    let rig = &mut running(0).unchecked();
    let count = JOB_BYTES_MAX / VALUE_BYTES_MAX;
    assert!((0..count).all(|round| is_saved(rig, round, 0, VALUE_BYTES_MAX)));
    assert!(!is_saved(rig, count, 1, 0));
    let step = CheckpointWrite::new(rig.attempt(1), Operation::SaveStep, "b");
    let step = CheckpointWrite { value: "1".into(), ..step };
    assert!(matches!(write_checkpoint(rig, step), CheckpointOutcome::Invalid(_)));
}

#[test]
fn retry_reopens_a_timeout_only_if_the_job_stopped_at_it() {
    type End = fn(&mut Rig);
    let stopped: [End; 3] = [
        |rig| exit(rig, 1, NextStep::Final),
        |rig| exit(rig, 124, NextStep::Usual),
        |rig| exit(rig, 8, NextStep::Usual),
    ];
    let went_on: [End; 7] = [
        |rig| exit(rig, 1, NextStep::Usual),
        cancel,
        |rig| (script(rig, "refund!"), exit(rig, 124, NextStep::Usual)).1,
        |rig| (apply(rig, GoOn, "refund"), exit(rig, 1, NextStep::Final)).1,
        |rig| (apply(rig, OpenCursor, "rows"), exit(rig, 124, NextStep::Usual)).1,
        |rig| {
            rig.fail(1, NextStep::Interrupted);
            assert!(rig.try_assign(1));
            exit(rig, 1, NextStep::Final);
        },
        |rig| {
            rig.fail(1, NextStep::RetryAfter(0));
            assert!(rig.try_assign(1));
            exit(rig, 1, NextStep::Final);
        },
    ];
    // Below level 14, only a save keeps the timeout.
    let rig = &mut running_at(Level::FLOOR, 0);
    time_out(rig, "approval");
    write_checkpoint(rig, new_claim(rig, "refund"));
    exit(rig, 1, NextStep::Usual);
    retry(rig);
    assert_eq!(wait(rig, "approval"), Open);

    let cases =
        stopped.map(|end| (end, Open)).into_iter().chain(went_on.map(|end| (end, TimedOut)));
    for (number, (end, expected)) in cases.enumerate() {
        let rig = &mut running(0);
        time_out(rig, "approval");
        end(rig);
        retry(rig);
        assert_eq!(wait(rig, "approval"), expected, "case {number}");
    }
}

#[test]
fn cursor_that_precedes_a_replayed_timeout_does_not_keep_it() {
    let rig = &mut running(1);
    time_out(rig, "approval");
    exit(rig, 124, NextStep::Usual);
    assert!(rig.try_assign(1));
    apply(rig, OpenCursor, "month");
    assert_eq!(wait(rig, "approval"), TimedOut);
    exit(rig, 124, NextStep::Usual);
    retry(rig);
    assert_eq!(wait(rig, "approval"), Open);
}

#[test]
fn redo_forgets_the_matching_failures_and_timeouts_of_a_finished_job() {
    let rig = &mut running(0);
    script(rig, "row-1! row-2! card! done");
    let sleep = WaitRequest { timeout_ms: 0, sleep: true, ..request(rig, "row-nap") };
    assert_eq!(try_wait(rig, sleep), Ok(TimedOut));
    ["row-approval", "transfer"].into_iter().for_each(|name| time_out(rig, name));
    assert!(!redo(rig, "*"), "the job is running");
    exit(rig, 1, NextStep::Usual);
    assert!(!redo(rig, "done") && !redo(rig, "row-nap") && !redo(rig, "row"));
    assert!(redo(rig, "row-*") && redo(rig, "row-1"));
    retry(rig);
    assert_eq!(script(rig, "row-1 row-2 card done"), "row-1 row-2 [card]");
    assert_eq!(rig.machine.signals_of(rig.job(1)).len(), 2, "the sleep is kept");
    assert_eq!((wait(rig, "transfer"), wait(rig, "row-approval")), (TimedOut, Open));
}

#[test]
fn restart_discards_saved_and_forgotten_failures() {
    let rig = &mut running(0);
    script(rig, "a! b! c!");
    exit(rig, 1, NextStep::Usual);
    assert!(redo(rig, "*"));
    rig.apply(Command::RetryJob(vec![id(1)], RetryMode::RESTART));
    assert!(rig.job(1).checkpoint_records().is_none());
}
