//! What level 13 adds to waits: repeats of lost attempts, retries after a wake-up, retries that
//! keep a timeout, and answers to one wait.

use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::checkpoints::Operation;
use crate::jobs::command::{Command, RetryOutcome, UpdateOutcome};
use crate::jobs::job::signals::SignalError::{Conflict, Rejected};
use crate::jobs::job::signals::SignalState::{Open, Received, TimedOut};
use crate::jobs::job::signals::{NewSignal, SendOptions, SignalError, SignalState, WaitRequest};
use crate::jobs::job::{Serves, Status};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Options;
use crate::queue::tests::builders::{id, registration, update};
use crate::queue::tests::jobs::signals::{
    self, TIMEOUT_MS, assert_fails, is_written, request, send, send_new, suspend, try_wait, wait,
};
use crate::queue::tests::rig::Rig;
use crate::types::Level;

const BACKOFF_MS: u64 = 1000;

/// The cluster's default for the attempts that a job may lose to dead workers.
const DEATHS_MAX: u32 = 3;

fn running(retries: u32) -> Rig {
    let (backoff_ms, backoff_max_ms, interruptions) = (BACKOFF_MS, BACKOFF_MS, Some(0));
    let options =
        Options { retries, backoff_ms, backoff_max_ms, interruptions, ..Options::default() };
    let mut rig = signals::running(options);
    rig.raise_level(Level::REPEATS);
    rig
}

/// Starts the next attempt, and lets it run for long enough to count as interrupted.
fn start(rig: &mut Rig) {
    rig.assign_one(1, "w", rig.incarnation("w").0);
    rig.advance_clock(2000);
}

fn restart_worker(rig: &mut Rig) {
    rig.register(registration("w", rig.incarnation("w").0 + 1, 4, Serves::Commands));
}

fn crash(rig: &mut Rig) {
    assert_eq!(rig.lose_worker("w", rig.incarnation("w").0), 1);
    restart_worker(rig);
}

fn deploy(rig: &mut Rig) {
    assert_eq!(rig.release("w", rig.incarnation("w").0, &[], true), 1);
    restart_worker(rig);
}

fn interrupt(rig: &mut Rig) {
    rig.fail(1, NextStep::Interrupted);
}

fn fail(rig: &mut Rig) {
    rig.fail(1, NextStep::Usual);
}

fn pass_time(rig: &mut Rig, ms: u64) {
    rig.apply_after(ms, Command::Tick);
}

fn approve(rig: &mut Rig) {
    assert_eq!(send(rig, "go", "yes"), Ok(false));
}

fn time_out(rig: &mut Rig) {
    pass_time(rig, TIMEOUT_MS);
}

#[track_caller]
fn assert_waits_until_deadline(rig: &Rig) {
    assert_eq!(rig.status(1), Status::Pending);
    assert!(rig.job(1).held_ms().is_some());
    assert_eq!(rig.job(1).held_ms(), rig.job(1).wait_deadline_ms());
}

/// Fails attempts before their wait until the job has failed, and returns their number.
fn count_remaining_attempts(rig: &mut Rig) -> u32 {
    let mut count = 0;
    while rig.status(1) == Status::Pending {
        pass_time(rig, 2 * BACKOFF_MS);
        start(rig);
        fail(rig);
        count += 1;
    }
    count
}

#[test]
fn lost_or_interrupted_attempt_is_repeated_beside_its_wait() {
    let ends: [fn(&mut Rig); 4] = [crash, deploy, interrupt, restart_worker];
    for (end, sleep) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let mut rig = running(0);
        rig.advance_clock(2000);
        let open = |rig: &mut Rig| try_wait(rig, WaitRequest { sleep, ..request(rig, "go") });
        assert_eq!(open(&mut rig), Ok(Open));
        end(&mut rig);
        assert!(rig.job(1).is_ready());
        assert_eq!(rig.view(1).interrupted, 0);
        let deadline = rig.job(1).wait_deadline_ms();
        let why = rig.reason(1, if sleep { "sleeping" } else { "waiting" });
        assert!(why.contains("is repeated now") && !why.contains("step"), "{why}");
        start(&mut rig);
        assert_eq!(open(&mut rig), Ok(Open));
        fail(&mut rig);
        assert_waits_until_deadline(&rig);
        assert_eq!(rig.job(1).wait_deadline_ms(), deadline);
        assert!(!rig.job(1).is_repeating_lost_attempt());
    }
}

#[test]
fn step_that_always_kills_its_worker_waits_and_then_fails() {
    let mut rig = running(0);
    for death in 1..=DEATHS_MAX {
        assert_eq!(wait(&mut rig, "go"), Open);
        crash(&mut rig);
        if death < DEATHS_MAX {
            start(&mut rig);
        }
    }
    assert_waits_until_deadline(&rig);
    assert!(rig.reason(1, "waiting").contains("raftq run-now"));
    time_out(&mut rig);
    for _ in 0..DEATHS_MAX {
        start(&mut rig);
        assert_eq!(wait(&mut rig, "go"), TimedOut);
        crash(&mut rig);
    }
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn repeat_that_never_reaches_its_wait_does_not_fail_the_job() {
    let ends: [fn(&mut Rig); 2] = [crash, fail];
    let wakes: [fn(&mut Rig); 2] = [approve, time_out];
    for (end, wake) in ends.into_iter().flat_map(|end| wakes.map(|wake| (end, wake))) {
        let mut rig = running(3);
        assert_eq!(wait(&mut rig, "go"), Open);
        deploy(&mut rig);
        for _ in 0..=3 {
            pass_time(&mut rig, 2 * BACKOFF_MS);
            start(&mut rig);
            end(&mut rig);
            assert_eq!(rig.machine.wait_counts(None).waiting, 1);
        }
        assert_waits_until_deadline(&rig);
        wake(&mut rig);
        assert!(rig.job(1).is_ready());
        assert_eq!(count_remaining_attempts(&mut rig), 4);
    }
}

#[test]
fn interruption_of_a_repeat_is_free_until_the_wait_is_over() {
    let mut rig = running(0);
    assert_eq!(wait(&mut rig, "go"), Open);
    for _ in 0..3 {
        deploy(&mut rig);
        start(&mut rig);
    }
    approve(&mut rig);
    assert_eq!(wait(&mut rig, "go"), Received);
    deploy(&mut rig);
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn worker_that_releases_every_sealed_attempt_does_not_spin() {
    let mut rig = running(0);
    let mut delays_s = Vec::new();
    for _ in 0..10 {
        assert_eq!(wait(&mut rig, "go"), Open);
        interrupt(&mut rig);
        let delay_ms = rig.job(1).held_ms().map_or(0, |at| at.since(rig.machine.now()));
        delays_s.push(delay_ms / 1000);
        pass_time(&mut rig, delay_ms);
        start(&mut rig);
    }
    assert_eq!(delays_s, [0, 0, 0, 1, 10, 60, 600, 3600, 3600, 3600]);
}

#[test]
fn signal_ends_the_backoff_of_a_repeat() {
    let mut rig = running(5);
    assert_eq!(wait(&mut rig, "go"), Open);
    crash(&mut rig);
    start(&mut rig);
    fail(&mut rig);
    assert!(rig.job(1).held_ms() < rig.job(1).wait_deadline_ms() && rig.job(1).is_held());
    approve(&mut rig);
    assert!(rig.job(1).is_ready());
}

#[test]
fn repeat_can_complete_or_fail_finally() {
    for completes in [true, false] {
        let mut rig = running(5);
        assert_eq!(wait(&mut rig, "go"), Open);
        crash(&mut rig);
        start(&mut rig);
        if completes {
            rig.finish(1, true)
        } else {
            rig.fail(1, NextStep::Final)
        }
        assert_eq!(rig.status(1), if completes { Status::Completed } else { Status::Failed });
    }
}

#[test]
fn late_result_of_a_lost_repeat_is_stale() {
    let mut rig = running(0);
    assert_eq!(wait(&mut rig, "go"), Open);
    deploy(&mut rig);
    start(&mut rig);
    crash(&mut rig);
    let outcome = rig.report(update(1, rig.fence(1), true));
    assert!(matches!(outcome, UpdateOutcome::StaleFence { .. }), "{outcome:?}");
}

#[test]
fn stopped_script_is_not_repeated() {
    let mut rig = running(0);
    let stop = WaitRequest { stop: true, ..request(&rig, "go") };
    assert_eq!(try_wait(&mut rig, stop), Ok(Open));
    interrupt(&mut rig);
    crash(&mut rig);
    assert_waits_until_deadline(&rig);
}

#[test]
fn woken_job_has_all_its_retries() {
    // The retries go to a step beside the wait, to a crash, or to the code before the wait.
    let histories: [fn(&mut Rig); 4] = [
        |rig| (0..3).for_each(|count| fail_beside_wait(rig, count > 0)),
        // The job is woken during its last backoff, before any report finds no retry left.
        |rig| (0..2).for_each(|count| fail_beside_wait(rig, count > 0)),
        |rig| {
            assert_eq!(wait(rig, "go"), Open);
            crash(rig);
        },
        |rig| {
            fail(rig);
            pass_time(rig, 2 * BACKOFF_MS);
            start(rig);
            suspend(rig, "go");
        },
    ];
    fn fail_beside_wait(rig: &mut Rig, is_retry: bool) {
        if is_retry {
            pass_time(rig, 2 * BACKOFF_MS);
            start(rig);
        }
        assert_eq!(wait(rig, "go"), Open);
        rig.fail(1, NextStep::StepFailed);
    }
    let wakes: [fn(&mut Rig); 2] = [approve, time_out];
    for (history, wake) in histories.into_iter().flat_map(|it| wakes.map(|wake| (it, wake))) {
        let mut rig = running(2);
        history(&mut rig);
        wake(&mut rig);
        assert_eq!(count_remaining_attempts(&mut rig), 3);
    }
}

#[test]
fn run_now_does_not_restore_retries() {
    let mut rig = running(1);
    fail(&mut rig);
    pass_time(&mut rig, 2 * BACKOFF_MS);
    start(&mut rig);
    suspend(&mut rig, "go");
    rig.apply(Command::RunNow(vec![id(1)]));
    assert_eq!(count_remaining_attempts(&mut rig), 1);
}

#[test]
fn level_12_neither_repeats_nor_restores_retries() {
    let mut rig = signals::running(Options { retries: 1, backoff_ms: 0, ..Options::default() });
    rig.raise_level(Level::SIGNAL_QUEUES);
    fail(&mut rig);
    start(&mut rig);
    assert_eq!(wait(&mut rig, "go"), Open);
    crash(&mut rig);
    assert_waits_until_deadline(&rig);
    approve(&mut rig);
    assert_eq!(count_remaining_attempts(&mut rig), 1);
}

#[test]
fn retry_waits_again_after_a_failed_step_unless_it_keeps_waits() {
    let mut rig = running(0);
    suspend(&mut rig, "go");
    time_out(&mut rig);
    let fail_after_timeout = |rig: &mut Rig| {
        start(rig);
        assert_eq!(wait(rig, "go"), TimedOut);
        assert!(is_written(rig, Operation::ClaimStep));
        assert_eq!(rig.job(1).wait_reopened_by_retry(), None);
        fail(rig);
        assert_eq!(rig.job(1).wait_reopened_by_retry(), Some("go"));
    };
    fail_after_timeout(&mut rig);
    rig.apply(Command::RetryJob(
        vec![id(1)],
        RetryMode { keeps: KeptProgress::StepsAndWaits, ignores_after: false },
    ));
    assert_fails(send(&mut rig, "go", "late"), Rejected);
    fail_after_timeout(&mut rig);
    // A job that alerts someone after its timeout, and then fails, relies on this.
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    start(&mut rig);
    suspend(&mut rig, "go");
    approve(&mut rig);
}

/// Starts an attempt if none is running, and ends it if the round is open.
fn round(rig: &mut Rig, name: &str) -> SignalState {
    assert!(rig.status(1) == Status::Running || rig.try_assign(1));
    let state = try_wait(rig, WaitRequest { signal: Some("go".into()), ..request(rig, name) });
    if state == Ok(Open) {
        fail(rig);
    }
    state.unwrap()
}

fn answer(rig: &mut Rig, wait: &str, key: Option<&str>, text: &str) -> Result<bool, SignalError> {
    let plain = NewSignal::new(id(1), "go", text.to_owned().into(), false).unwrap();
    let options = SendOptions { key: key.map(Into::into), replace: false, wait: Some(wait.into()) };
    send_new(rig, NewSignal { options, ..plain })
}

#[test]
fn answer_to_an_ended_round_reaches_no_later_one() {
    let mut rig = running(0);
    assert_eq!(round(&mut rig, "first"), Open);
    approve(&mut rig);
    for is_read in [false, true] {
        if is_read {
            assert_eq!([round(&mut rig, "first"), round(&mut rig, "second")], [Received, Open]);
        }
        assert_eq!(answer(&mut rig, "first", Some("first"), "yes"), Ok(true));
        assert_fails(answer(&mut rig, "first", Some("first"), "no"), Conflict);
    }
    time_out(&mut rig);
    assert_fails(answer(&mut rig, "second", Some("second"), "no"), Rejected);
    assert_eq!([round(&mut rig, "second"), round(&mut rig, "third")], [TimedOut, Open]);
    for wait in ["second", "unknown"] {
        assert_fails(answer(&mut rig, wait, Some(wait), "no"), Rejected);
    }
    assert!(rig.job(1).is_held());
    // An earlier sender has used this key, or none.
    assert_eq!(answer(&mut rig, "third", None, "yes"), Ok(false));
    assert_eq!(round(&mut rig, "third"), Received);
}

#[test]
fn answer_to_a_round_that_a_deploy_has_replaced_is_rejected() {
    let mut rig = running(0);
    assert_eq!(round(&mut rig, "old"), Open);
    rig.apply(Command::RunNow(vec![id(1)]));
    assert_eq!(round(&mut rig, "new"), Open);
    assert_fails(answer(&mut rig, "old", None, "yes"), Rejected);
    assert_eq!(answer(&mut rig, "new", None, "yes"), Ok(false));
}
