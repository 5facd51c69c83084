//! What level 12 adds to waits: rounds, keys, replacements, positions, and retries beside a wait.

use crate::jobs::checkpoints::Operation;
use crate::jobs::command::{Command, RetryOutcome};
use crate::jobs::job::Status;
use crate::jobs::job::signals::SignalError::{Conflict, Rejected};
use crate::jobs::job::signals::SignalState::{Open, Received, TimedOut};
use crate::jobs::job::signals::{
    NewSignal, SendOptions, Signal, SignalError, SignalState, WaitRequest,
};
use crate::jobs::job::waiting::WaitCounts;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Options;
use crate::queue::signals::{JOB_SIGNAL_BYTES_MAX, UNREAD_VALUES_MAX, WAITS_MAX};
use crate::queue::snapshot::image::RECORD_BYTES_MAX;
use crate::queue::tests::builders::{id, queue};
use crate::queue::tests::jobs::signals::{
    self, TIMEOUT_MS, assert_fails, is_written, request, resume, send, send_new, suspend, try_wait,
    wait,
};
use crate::queue::tests::rig::{Rig, records};
use crate::types::Level;

const SIGNAL: &str = "go";

fn running(retries: u32) -> Rig {
    let mut rig = signals::running(Options { retries, backoff_ms: 1000, ..Options::default() });
    rig.raise_level(Level::SIGNAL_QUEUES);
    rig
}

/// Starts an attempt if none is running, and ends it if the round is open.
fn round(rig: &mut Rig, name: &str) -> SignalState {
    assert!(rig.status(1) == Status::Running || rig.try_assign(1));
    let request = WaitRequest { signal: Some(SIGNAL.into()), ..request(rig, name) };
    let state = try_wait(rig, request).unwrap();
    if state == Open {
        rig.fail(1, NextStep::Usual);
    }
    state
}

fn listed(rig: &Rig, name: &str) -> Signal {
    let mut all = rig.machine.signals_of(rig.job(1)).into_iter();
    all.find(|it| it.name == name && it.until_ms.is_some()).unwrap()
}

fn receive(rig: &mut Rig, name: &str) -> String {
    assert_eq!(round(rig, name), Received);
    String::from_utf8(listed(rig, name).value.unwrap().into()).unwrap()
}

fn send_with(
    rig: &mut Rig,
    name: &str,
    key: Option<&str>,
    text: &str,
    replace: bool,
) -> Result<bool, SignalError> {
    let plain = NewSignal::new(id(1), name, text.to_owned().into(), false).unwrap();
    send_new(
        rig,
        NewSignal {
            options: SendOptions { key: key.map(String::from), replace, wait: None },
            ..plain
        },
    )
}

fn send_keyed(rig: &mut Rig, key: &str, text: &str) -> Result<bool, SignalError> {
    send_with(rig, SIGNAL, Some(key), text, false)
}

fn replace(rig: &mut Rig, key: Option<&str>, text: &str) -> Result<bool, SignalError> {
    send_with(rig, SIGNAL, key, text, true)
}

#[test]
fn rounds_receive_each_value_once_and_in_order_whenever_it_arrives() {
    for early in 0..=3 {
        let (mut rig, keys) = (running(0), ["z", "a", "m"]);
        for key in &keys[..early] {
            assert_eq!(send_keyed(&mut rig, key, key), Ok(false));
        }
        for (number, key) in keys.into_iter().enumerate() {
            if number == early {
                assert_eq!(round(&mut rig, key), Open);
                for key in &keys[early..] {
                    assert_eq!(send_keyed(&mut rig, key, key), Ok(false));
                }
            }
            assert_eq!(receive(&mut rig, key), key);
            assert_eq!(send_keyed(&mut rig, key, key), Ok(true));
            assert_fails(send_keyed(&mut rig, key, "other"), Conflict);
        }
        assert_eq!(round(&mut rig, "last"), Open);
        rig.cancel(1);
        assert_eq!(send_keyed(&mut rig, "a", "a"), Ok(true));
        assert_fails(send_keyed(&mut rig, "new", "a"), Rejected);
    }
}

#[test]
fn late_value_reaches_its_round_until_that_has_timed_out() {
    let mut rig = running(0);
    assert_eq!(round(&mut rig, "1"), Open);
    rig.advance_clock(TIMEOUT_MS);
    assert_eq!(send(&mut rig, SIGNAL, "late"), Ok(false));
    assert_eq!(receive(&mut rig, "1"), "late");
    assert_eq!(round(&mut rig, "2"), Open);
    rig.advance_clock(TIMEOUT_MS);
    assert_eq!(round(&mut rig, "2"), TimedOut);
    assert_eq!(send_keyed(&mut rig, "k", "between"), Ok(false));
    assert_eq!(round(&mut rig, "2"), TimedOut);
    assert_eq!(receive(&mut rig, "3"), "between");
}

#[test]
fn plain_wait_closes_its_signal_until_a_later_round() {
    for is_answered in [false, true] {
        let mut rig = running(0);
        suspend(&mut rig, SIGNAL);
        match is_answered {
            true => assert_eq!(send_keyed(&mut rig, "a", "1"), Ok(false)),
            false => rig.advance_clock(TIMEOUT_MS),
        }
        assert_fails(send_keyed(&mut rig, "b", "2"), if is_answered { Conflict } else { Rejected });
        let outcome = resume(&mut rig, SIGNAL);
        assert_eq!(round(&mut rig, "next"), Open);
        rig.apply(Command::RunNow(vec![id(1)]));
        assert_eq!(resume(&mut rig, SIGNAL), outcome, "a replay does not close the signal again");
        assert_eq!(send_keyed(&mut rig, "b", "2"), Ok(false));
        assert_eq!(receive(&mut rig, "next"), "2");
    }
}

#[test]
fn deploys_that_rename_a_wait_lose_no_value() {
    let mut rig = signals::running(Options::default());
    suspend(&mut rig, SIGNAL);
    assert_eq!(send(&mut rig, SIGNAL, "1"), Ok(false));
    rig.raise_level(Level::SIGNAL_QUEUES);
    assert_eq!(receive(&mut rig, "a"), "1");
    assert_eq!(send(&mut rig, SIGNAL, "1"), Ok(true));
    for name in ["old", "new", "old"] {
        rig.apply(Command::RunNow(vec![id(1)]));
        assert_eq!(round(&mut rig, name), Open);
    }
    for key in ["2", "3"] {
        assert_eq!(send_keyed(&mut rig, key, key), Ok(false));
    }
    assert_eq!([receive(&mut rig, "new"), receive(&mut rig, "old")], ["2", "3"]);
    assert_eq!(wait(&mut rig, SIGNAL), Open);
}

#[test]
fn round_keeps_its_signal_and_is_not_woken_by_its_own_name() {
    let mut rig = running(0);
    assert_eq!(round(&mut rig, "a"), Open);
    assert_eq!(send(&mut rig, "a", "wrong"), Ok(false));
    let shown = rig.machine.current_wait(rig.job(1)).unwrap();
    assert_eq!((&*shown.name, shown.wait.as_deref()), (SIGNAL, Some("a")));
    assert_eq!(send(&mut rig, SIGNAL, "right"), Ok(false));
    assert_eq!(receive(&mut rig, "a"), "right");
    for signal in [None, Some("other".into())] {
        let changed = WaitRequest { signal, ..request(&rig, "a") };
        assert_fails(try_wait(&mut rig, changed), Conflict);
    }
}

#[test]
fn last_value_of_a_failed_job_can_be_replaced_also_after_a_retry() {
    let mut rig = running(0);
    assert!(is_written(&mut rig, Operation::SaveStep));
    for key in ["a", "b", "unread"] {
        assert_eq!(send_keyed(&mut rig, key, "bad"), Ok(false));
    }
    for is_retry in [false, true] {
        assert!(!is_retry || rig.retry(1) == RetryOutcome::Retried);
        assert_eq!([receive(&mut rig, "1"), receive(&mut rig, "2")], ["bad"; 2]);
        assert_fails(replace(&mut rig, Some("b"), "good"), Rejected);
        rig.fail(1, NextStep::Final);
    }
    for key in [None, Some("a"), Some("unread"), Some("unknown")] {
        assert_fails(replace(&mut rig, key, "good"), Rejected);
    }
    assert_fails(send_with(&mut rig, "2", Some("b"), "good", true), Rejected);
    assert_eq!(replace(&mut rig, Some("b"), "good"), Ok(false));
    assert_fails(send_keyed(&mut rig, "b", "bad"), Conflict);
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    assert_eq!(replace(&mut rig, Some("b"), "good"), Ok(true));
    assert_eq!(receive(&mut rig, "2"), "good");
    assert!(rig.job(1).has_checkpoints());
}

#[test]
fn value_is_final_once_the_job_has_saved_or_awaited_something() {
    let changes: [fn(&mut Rig); 2] = [
        |rig| assert!(is_written(rig, Operation::SaveStep)),
        |rig| assert_eq!(wait(rig, "other"), Open),
    ];
    for change in changes {
        let mut rig = running(0);
        assert_eq!(send(&mut rig, SIGNAL, "bad"), Ok(false));
        assert_eq!(wait(&mut rig, SIGNAL), Received);
        change(&mut rig);
        rig.fail(1, NextStep::Final);
        assert_fails(replace(&mut rig, None, "good"), Rejected);
    }
}

#[test]
fn position_counts_the_saves_before_the_first_outcome_from_level_12() {
    let mut rig = signals::running(Options::default());
    for name in ["old", "before", "after"] {
        assert_eq!(send(&mut rig, name, ""), Ok(false));
    }
    assert_eq!(wait(&mut rig, "old"), Received);
    rig.raise_level(Level::SIGNAL_QUEUES);
    assert_eq!(wait(&mut rig, "before"), Received);
    assert!(is_written(&mut rig, Operation::SaveStep));
    let positions = ["old", "before", "after", "open"].map(|name| {
        wait(&mut rig, name);
        listed(&rig, name).position
    });
    assert_eq!(positions, [None, Some(0), Some(1), None]);
}

#[test]
fn failed_step_beside_a_wait_uses_the_retries_and_keeps_the_deadline() {
    let mut rig = running(2);
    assert_eq!(wait(&mut rig, SIGNAL), Open);
    let deadline = listed(&rig, SIGNAL).until_ms;
    for backoff_ms in [1000, 2000] {
        rig.fail(1, NextStep::StepFailed);
        // A resent report uses no further retry.
        rig.fail(1, NextStep::StepFailed);
        assert_eq!(rig.machine.current_wait(rig.job(1)).unwrap().until_ms, deadline);
        rig.advance_clock(backoff_ms * 3 / 4);
        assert_eq!(rig.machine.wait_counts(None).waiting, 1);
        rig.advance_clock(backoff_ms / 2);
        assert_eq!(
            rig.machine.wait_counts(None),
            WaitCounts { waiting: 1, ready: 1, ..WaitCounts::default() }
        );
        assert_eq!(rig.machine.wait_ended_at(rig.job(1)), None);
        assert_eq!(resume(&mut rig, SIGNAL), Open);
    }
    rig.fail(1, NextStep::StepFailed);
    assert_eq!((rig.job(1).held_ms(), rig.view(1).past.len()), (deadline, 2));
    assert_eq!(send(&mut rig, SIGNAL, ""), Ok(false));
    assert_eq!(resume(&mut rig, SIGNAL), Received);
    assert_eq!(rig.job(1).attempts_used(), 1);
}

#[test]
fn signal_or_deadline_ends_the_backoff_beside_a_wait() {
    for is_sent_first in [false, true] {
        let mut rig = running(1);
        let short = WaitRequest { timeout_ms: 500, ..request(&rig, SIGNAL) };
        assert_eq!(try_wait(&mut rig, short), Ok(Open));
        assert!(!is_sent_first || send(&mut rig, SIGNAL, "").is_ok());
        rig.fail(1, NextStep::StepFailed);
        assert_eq!(rig.job(1).held_ms(), listed(&rig, SIGNAL).until_ms.filter(|_| !is_sent_first));
        assert_eq!(send(&mut rig, SIGNAL, ""), Ok(is_sent_first));
        assert!(rig.job(1).is_ready());
    }
}

#[test]
fn failed_step_changes_nothing_beside_a_sleep_or_without_a_wait() {
    for is_asleep in [false, true] {
        let [usual, failed] = [NextStep::Usual, NextStep::StepFailed].map(|next| {
            let mut rig = running(1);
            let sleep = WaitRequest { sleep: true, ..request(&rig, "nap") };
            assert!(!is_asleep || try_wait(&mut rig, sleep) == Ok(Open));
            rig.fail(1, next);
            rig.view(1)
        });
        assert_eq!(usual, failed);
    }
}

#[test]
fn job_counts_as_waiting_until_it_is_woken_or_cancelled() {
    let ends: [fn(&mut Rig); 3] = [
        |rig| assert_eq!(send(rig, SIGNAL, ""), Ok(false)),
        |rig| rig.advance_clock(TIMEOUT_MS),
        |rig| drop(rig.apply(Command::CancelJob(vec![id(1)]))),
    ];
    for (end, sleep) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let mut rig = running(0);
        let open = WaitRequest { sleep, ..request(&rig, SIGNAL) };
        assert_eq!(try_wait(&mut rig, open), Ok(Open));
        rig.fail(1, NextStep::Usual);
        rig.restore();
        let counts = |rig: &Rig| {
            [None, Some(&rig.job(1).queue), Some(&queue("other"))]
                .map(|it| rig.machine.wait_counts(it))
        };
        let (one, none) = (
            WaitCounts {
                waiting: (!sleep).into(),
                sleeping: sleep.into(),
                ..WaitCounts::default()
            },
            WaitCounts::default(),
        );
        assert_eq!(counts(&rig), [one, one, none]);
        end(&mut rig);
        assert_eq!(counts(&rig), [none; 3]);
    }
}

#[test]
fn most_rounds_and_unread_values_fit_in_a_snapshot() {
    let (mut rig, count) = (running(0).unchecked(), WAITS_MAX + UNREAD_VALUES_MAX);
    let (name, value) = (|n: usize| format!("{n:0128}"), "x".repeat(JOB_SIGNAL_BYTES_MAX / count));
    let signal = "s".repeat(128);
    for number in 0..count {
        assert_eq!(send_with(&mut rig, &signal, Some(&name(number)), &value, false), Ok(false));
        if number < WAITS_MAX {
            let next = WaitRequest {
                signal: Some(signal.as_str().into()),
                ..request(&rig, &name(number))
            };
            assert_eq!(try_wait(&mut rig, next), Ok(Received));
        }
    }
    assert_fails(send(&mut rig, SIGNAL, ""), Rejected);
    // This leaves room for the longest senders and numbers, and for the other jobs of a record.
    let largest = records(&rig.machine).iter().map(Vec::len).max().unwrap();
    assert!(largest + count * 100 + (64 << 10) < RECORD_BYTES_MAX, "{largest}");
    rig.restore();
}
