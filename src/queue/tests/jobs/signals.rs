//! Waits, sleeps and signals.

use std::mem::discriminant;

use bytes::Bytes;

use crate::jobs::bulk::RetryMode;
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::clock_change::ClockChange;
use crate::jobs::command::{Command, Limits, Outcome, RetryOutcome, UpdateOutcome};
use crate::jobs::job::signals::SignalState::{Open, Received, TimedOut};
use crate::jobs::job::signals::{
    NewSignal, SIGNAL_BYTES_MAX, SignalError, SignalState, WaitRequest,
};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, Setup};
use crate::queue::signals::{EARLY_SIGNALS_MAX, JOB_SIGNAL_BYTES_MAX, WAITS_MAX};
use crate::queue::tests::builders::{command, command_with, id, payload, update};
use crate::queue::tests::rig::Rig;
use crate::types::Level;

const DAY_MS: u64 = 86_400_000;
pub(super) const TIMEOUT_MS: u64 = 45 * DAY_MS;

pub(super) fn running(options: Options) -> Rig {
    let mut rig = Rig::with_round_trips(Level::WAITS).with_worker(4);
    rig.submit(command_with(1, options));
    assert!(rig.try_assign(1));
    rig
}

pub(super) fn request(rig: &Rig, name: &str) -> WaitRequest {
    let ((job, fence), name) = (rig.attempt(1), name.into());
    WaitRequest {
        job,
        fence,
        name,
        timeout_ms: TIMEOUT_MS,
        sleep: false,
        stop: false,
        call: 1,
        signal: None,
    }
}

pub(super) fn try_wait(rig: &mut Rig, request: WaitRequest) -> Result<SignalState, SignalError> {
    let Outcome::WaitState(result) = rig.apply(Command::Wait(request.into(), None)) else {
        panic!("not the outcome of a wait")
    };
    result.map(|signal| signal.state)
}

pub(super) fn wait(rig: &mut Rig, name: &str) -> SignalState {
    try_wait(rig, request(rig, name)).unwrap()
}

pub(super) fn suspend(rig: &mut Rig, name: &str) {
    assert_eq!(wait(rig, name), Open);
    rig.fail(1, NextStep::Usual);
}

pub(super) fn resume(rig: &mut Rig, name: &str) -> SignalState {
    assert!(rig.try_assign(1));
    wait(rig, name)
}

/// Returns whether the signal was a duplicate.
pub(super) fn send(rig: &mut Rig, name: &str, text: impl Into<Bytes>) -> Result<bool, SignalError> {
    send_new(rig, NewSignal::new(id(1), name, text.into(), false).unwrap())
}

pub(super) fn send_new(rig: &mut Rig, signal: NewSignal) -> Result<bool, SignalError> {
    let Outcome::SignalSent(result) = rig.apply(Command::SendSignal(signal.into())) else {
        panic!("not the outcome of a signal")
    };
    result.map(|receipt| receipt.duplicate)
}

pub(super) fn is_written(rig: &mut Rig, operation: Operation) -> bool {
    let write = CheckpointWrite::new(rig.attempt(1), operation, "step");
    let outcome = rig.apply(Command::WriteCheckpoints(vec![write]));
    matches!(outcome, Outcome::Checkpoints(it) if matches!(it[..], [CheckpointOutcome::Applied(_)]))
}

#[track_caller]
pub(super) fn assert_fails<T>(result: Result<T, SignalError>, kind: fn(String) -> SignalError) {
    let error = result.err().expect("an error");
    assert_eq!(discriminant(&error), discriminant(&kind(String::new())), "{error:?}");
}

#[test]
fn job_that_began_a_wait_suspends_and_loses_no_signal_however_its_attempt_ends() {
    let ends: [fn(&mut Rig); 7] = [
        |rig| rig.finish(1, true),
        |rig| rig.finish(1, false),
        |rig| rig.fail(1, NextStep::RetryAfter(5)),
        |rig| rig.fail(1, NextStep::Interrupted),
        |rig| assert_eq!(rig.release("w", 1, &[], true), 1),
        |rig| assert_eq!(rig.lose_worker("w", 1), 1),
        |rig| drop(rig.apply_after(DAY_MS, Command::ExpireAttempts(vec![rig.attempt(1)]))),
    ];
    for (end, is_sent_first) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let (timeout_ms, interruptions) = (Some(9000), Some(0));
        let mut rig = running(Options { timeout_ms, interruptions, ..Options::default() });
        rig.advance_clock(2000);
        assert_eq!(wait(&mut rig, "go"), Open);
        if is_sent_first {
            assert_eq!(send(&mut rig, "go", "yes"), Ok(false));
            assert_eq!(wait(&mut rig, "go"), Open, "a resent request keeps its response");
        }
        end(&mut rig);
        assert_eq!(rig.status_and_attempt(1), (Status::Pending, 2));
        assert_eq!((rig.job(1).attempts_used(), rig.view(1).past.len()), (1, 0));
        assert_eq!(rig.job(1).held_ms().is_none(), is_sent_first);
        assert_eq!(send(&mut rig, "go", "yes"), Ok(is_sent_first));
        assert_eq!(rig.report(update(1, rig.fence(1), true)), UpdateOutcome::Applied);
        assert!(rig.job(1).is_ready());
    }
}

#[test]
fn suspending_attempt_rejects_new_steps_but_can_save_or_fail() {
    let mut rig = running(Options::default());
    assert_eq!(wait(&mut rig, "go"), Open);
    assert!(!is_written(&mut rig, Operation::ClaimStep));
    assert!(is_written(&mut rig, Operation::SaveStep));
    let second = request(&rig, "other");
    assert_fails(try_wait(&mut rig, second), SignalError::Conflict);
    rig.fail(1, NextStep::Final);
    assert_eq!(rig.status(1), Status::Failed);
    assert_eq!(send(&mut rig, "go", "yes"), Ok(false));
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    assert_eq!(resume(&mut rig, "go"), Received);
}

#[test]
fn suspended_script_keeps_its_output_and_resumes_only_after_exiting() {
    let mut rig = running(Options::default());
    let stop = WaitRequest { stop: true, ..request(&rig, "go") };
    assert_eq!(try_wait(&mut rig, stop.clone()), Ok(Open));
    assert_eq!(send(&mut rig, "go", "yes"), Ok(false));
    assert_eq!(try_wait(&mut rig, stop), Ok(Open));
    assert!(!rig.try_assign(1));
    rig.fail(1, NextStep::Interrupted);
    assert_eq!(rig.view(1).output, "said\n");
    assert_eq!(resume(&mut rig, "go"), Received);
}

#[test]
fn signal_is_accepted_until_the_deadline_despite_a_clock_jump() {
    for (elapsed_ms, outcome) in [(TIMEOUT_MS - 1, Received), (TIMEOUT_MS, TimedOut)] {
        let mut rig = Rig { step_ms: 0, ..running(Options::default()) };
        suspend(&mut rig, "go");
        rig.apply(Command::ChangeClock(ClockChange::Offset(100 * DAY_MS.cast_signed())));
        rig.advance_clock(elapsed_ms);
        assert_eq!(send(&mut rig, "go", "yes").is_ok(), outcome == Received);
        rig.advance_clock(DAY_MS);
        assert_eq!(resume(&mut rig, "go"), outcome);
    }
}

#[test]
fn first_signal_value_wins_even_after_the_job_completes() {
    let mut rig = running(Options::default());
    assert_eq!(send(&mut rig, "go", "yes"), Ok(false));
    assert_eq!(wait(&mut rig, "go"), Received);
    rig.finish(1, true);
    assert_eq!(send(&mut rig, "go", "yes"), Ok(true));
    assert_fails(send(&mut rig, "go", "no"), SignalError::Conflict);
    assert_fails(send(&mut rig, "other", "no"), SignalError::Rejected);
}

#[test]
fn signal_does_not_end_a_backoff_or_an_unrelated_wait() {
    let mut rig = running(Options { retries: 1, ..Options::default() });
    suspend(&mut rig, "go");
    assert_eq!(send(&mut rig, "other", ""), Ok(false));
    assert!(rig.job(1).is_held());
    rig.apply(Command::RunNow(vec![id(1)]));
    rig.run(1, false);
    assert_eq!(send(&mut rig, "go", ""), Ok(false));
    assert!(rig.job(1).is_backing_off());
}

#[test]
fn suspension_after_a_failed_attempt_reports_no_failure() {
    let mut rig = running(Options { retries: 1, backoff_ms: 0, ..Options::default() }).unchecked();
    rig.finish(1, false);
    assert!(rig.try_assign(1));
    suspend(&mut rig, "go");
    assert_eq!(rig.changes.iter().map(|it| it.error.is_some()).collect::<Vec<_>>(), [false]);
    assert_eq!(rig.machine.drain_finish_events().count(), 0);
    assert!(!rig.job(1).is_backing_off());
}

#[test]
fn repeated_run_now_keeps_the_signal_wait_deadline() {
    let mut rig = running(Options::default()).unchecked();
    suspend(&mut rig, "go");
    let deadline = rig.job(1).held_ms().unwrap();
    for _ in 0..1001 {
        rig.apply(Command::RunNow(vec![id(1)]));
        assert!(rig.try_assign(1));
        suspend(&mut rig, "go");
    }
    assert_eq!((rig.job(1).held_ms(), rig.job(1).attempts_used()), (Some(deadline), 1));
}

#[test]
fn retry_repeats_a_timed_out_wait_unless_a_later_step_was_saved() {
    for (sleep, saves, restarts, expected) in [
        (false, false, false, Open),
        (false, true, false, TimedOut),
        (true, false, false, TimedOut),
        (true, true, true, Open),
    ] {
        let mut rig = running(Options::default());
        let poll = WaitRequest { sleep, timeout_ms: 0, ..request(&rig, "go") };
        assert_eq!(try_wait(&mut rig, poll), Ok(TimedOut));
        assert!(!saves || is_written(&mut rig, Operation::SaveStep));
        rig.finish(1, false);
        let ids = vec![id(1)];
        rig.apply(if restarts {
            Command::RetryJob(ids, RetryMode::RESTART)
        } else {
            Command::retrying(ids)
        });
        assert!(rig.try_assign(1));
        let again = WaitRequest { sleep, ..request(&rig, "go") };
        assert_eq!(try_wait(&mut rig, again), Ok(expected));
    }
}

#[test]
fn wait_is_rejected_for_a_reused_name_or_an_at_most_once_job() {
    let mut rig = running(Options::default());
    let poll = WaitRequest { timeout_ms: 0, ..request(&rig, "go") };
    assert_eq!(try_wait(&mut rig, poll.clone()), Ok(TimedOut));
    for reuse in [WaitRequest { call: 2, ..poll.clone() }, WaitRequest { sleep: true, ..poll }] {
        assert_fails(try_wait(&mut rig, reuse), SignalError::Conflict);
    }
    let setup = Setup { at_most_once: true, ..Setup::default() }.shared();
    let mut rig = running(Options { setup, ..Options::default() });
    let once = request(&rig, "go");
    assert_fails(try_wait(&mut rig, once), SignalError::Invalid);
}

#[test]
fn signal_and_wait_limits_are_enforced_and_fit_in_a_snapshot() {
    let mut rig = running(Options::default()).unchecked();
    assert_fails(send(&mut rig, "big", vec![0; SIGNAL_BYTES_MAX + 1]), SignalError::Invalid);
    for number in 0..EARLY_SIGNALS_MAX {
        let is_large = number < JOB_SIGNAL_BYTES_MAX / SIGNAL_BYTES_MAX;
        let value = vec![0; if is_large { SIGNAL_BYTES_MAX } else { 0 }];
        assert_eq!(send(&mut rig, &format!("early {number}"), value), Ok(false));
    }
    assert_fails(send(&mut rig, "go", ""), SignalError::Rejected);
    for number in 1..WAITS_MAX {
        let poll = WaitRequest { timeout_ms: 0, ..request(&rig, &number.to_string()) };
        assert_eq!(try_wait(&mut rig, poll), Ok(TimedOut));
    }
    suspend(&mut rig, "go");
    assert_fails(send(&mut rig, "go", "x"), SignalError::Rejected);
    assert_eq!(send(&mut rig, "go", ""), Ok(false));
    assert_eq!(resume(&mut rig, "go"), Received);
    let excess = request(&rig, "one more");
    assert_fails(try_wait(&mut rig, excess), SignalError::Invalid);
    rig.restore();
}

#[test]
fn snapshot_restores_many_empty_signals_and_timed_out_waits() {
    let mut rig = running(Options::default()).unchecked();
    for number in 2..500 {
        rig.submit(command(number));
        let signal = NewSignal::new(id(number), "a", Bytes::new(), false).unwrap();
        assert_eq!(send_new(&mut rig, signal), Ok(false));
    }
    for number in 0..WAITS_MAX {
        let poll = WaitRequest { timeout_ms: 0, ..request(&rig, &number.to_string()) };
        assert_eq!(try_wait(&mut rig, poll), Ok(TimedOut));
    }
    rig.restore();
}

#[test]
fn only_awaited_signals_are_accepted_at_the_memory_limit() {
    let mut rig = running(Options::default());
    rig.submit_commands(2..20);
    suspend(&mut rig, "go");
    let resident_bytes_max = rig.machine.resident_bytes();
    rig.apply(Command::SetLimits(Limits { resident_bytes_max, ..Limits::default() }));
    assert_eq!(send(&mut rig, "other", ""), Err(SignalError::Exhausted));
    assert_eq!(send(&mut rig, "go", ""), Ok(false));
}

#[test]
fn signal_value_is_text_for_commands_and_json_for_tasks() {
    let mut options = Options::default();
    options.meta.insert("task", "refund");
    let task = NewJob { options: Options::shared(options), ..payload(1, "shop", b"{}") };
    let big = "123456789012345678901234567890";
    for (value, is_json, text, json) in [
        ("yes", false, "yes", None),
        ("\"yes\"", false, "\"yes\"", Some("\"yes\"")),
        ("\"y\\u00e9s\"", true, "yés", Some("\"y\\u00e9s\"")),
        (" true\n", false, " true\n", Some("true")),
        ("", false, "", Some("null")),
        ("null", true, "", Some("null")),
        ("\u{feff}[1]", true, "[1]", Some("[1]")),
        ("\u{feff}\"a\"", true, "a", Some("\"a\"")),
        ("\u{feff}[1]", false, "\u{feff}[1]", None),
        ("\u{feff}", false, "\u{feff}", None),
        (big, true, big, Some(big)),
    ] {
        for (job, expected) in [(command(1), Some(text)), (task.clone(), json)] {
            let mut rig = Rig::with_round_trips(Level::WAITS);
            rig.submit(job);
            let signal = NewSignal::new(id(1), "go", value.into(), is_json).unwrap();
            assert_eq!(send_new(&mut rig, signal).is_ok(), expected.is_some(), "{value}");
            let stored = rig.machine.signals_of(rig.job(1)).pop().and_then(|it| it.value);
            assert_eq!(stored, expected.map(Bytes::from));
        }
    }
    assert!(NewSignal::new(id(1), "go", "yes".into(), true).is_err());
}
