//! Steps, cursors and their limits.

use bytes::Bytes;

use crate::jobs::bulk::RetryMode;
use crate::jobs::checkpoints::limits::{
    CHECKPOINTS_MAX, JOB_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{Command, Limits, Outcome, RetryOutcome};
use crate::jobs::job::{Serves, Status, Verdict};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Options;
use crate::queue::tests::builders::{command_with, id, registration};
use crate::queue::tests::rig::Rig;
use crate::types::Level;

fn rig_with_running_job(retries: u32) -> Rig {
    let mut rig = Rig::with_round_trips(Level::RESILIENCE).with_worker(4);
    rig.submit(command_with(1, Options { retries, backoff_ms: 0, ..Options::default() }));
    rig.assign_one(1, "w", 1);
    rig
}

fn save_step_write(rig: &Rig, name: &str, value: impl Into<Bytes>) -> CheckpointWrite {
    let write = CheckpointWrite::new(rig.attempt(1), Operation::SaveStep, name);
    CheckpointWrite { value: value.into(), ..write }
}

fn save_cursor_write(rig: &Rig, version: u64, value: &'static str) -> CheckpointWrite {
    CheckpointWrite {
        operation: Operation::SaveCursor,
        version,
        ..save_step_write(rig, "rows", value)
    }
}

fn claim_step_write(rig: &Rig, name: &str, call: u64) -> CheckpointWrite {
    CheckpointWrite { operation: Operation::ClaimStep, call, ..save_step_write(rig, name, "") }
}

/// Applies the writes in one entry, and returns a word for each outcome, or a claimed value.
fn write(rig: &mut Rig, writes: impl IntoIterator<Item = CheckpointWrite>) -> Vec<String> {
    let command = Command::WriteCheckpoints(writes.into_iter().collect());
    let Outcome::Checkpoints(outcomes) = rig.apply(command) else { panic!() };
    let word = |outcome| match outcome {
        CheckpointOutcome::Applied(it) => match it.checkpoints.first() {
            Some(found) => String::from_utf8_lossy(&found.value).into(),
            None => "ok".into(),
        },
        CheckpointOutcome::NotRunning(_) => "stale".into(),
        CheckpointOutcome::Conflict(_) => "conflict".into(),
        CheckpointOutcome::Invalid(_) => "invalid".into(),
        CheckpointOutcome::RetryFirst(_) => "retry first".into(),
        CheckpointOutcome::Exhausted => "exhausted".into(),
    };
    outcomes.into_iter().map(word).collect()
}

fn saved_checkpoints(rig: &Rig) -> Vec<String> {
    let all = rig.machine.job(id(1)).unwrap().checkpoints().into_iter();
    all.map(|it| format!("{}={}", it.name, String::from_utf8_lossy(&it.value))).collect()
}

fn fail(rig: &mut Rig) {
    assert!(rig.try_report(1, Verdict::failed("no".into()), NextStep::Usual));
}

#[test]
fn saved_step_cannot_be_overwritten() {
    let rig = &mut rig_with_running_job(1);
    let writes = [
        save_step_write(rig, "b", "1"),
        save_step_write(rig, "b", "1"),
        save_step_write(rig, "b", "2"),
        save_step_write(rig, "a", ""),
    ];
    assert_eq!(write(rig, writes), ["ok", "ok", "conflict", "ok"]);
    fail(rig);
    rig.try_assign(1);
    let writes = [
        save_step_write(rig, "b", "2"),
        CheckpointWrite { name: "b".into(), ..save_cursor_write(rig, 1, "1") },
    ];
    assert_eq!(write(rig, writes), ["conflict", "conflict"]);
    assert_eq!(saved_checkpoints(rig), ["b=1", "a="]);
}

#[test]
fn only_the_running_attempt_writes_checkpoints() {
    let rig = &mut rig_with_running_job(1);
    let old = [
        save_step_write(rig, "a", "1"),
        save_cursor_write(rig, 1, "1"),
        claim_step_write(rig, "a", 1),
    ];
    fail(rig);
    assert_eq!(write(rig, old.clone()), ["stale"; 3]);
    rig.try_assign(1);
    assert_eq!(write(rig, old), ["stale"; 3]);
    assert!(saved_checkpoints(rig).is_empty());
}

#[test]
fn a_late_save_does_not_rewind_a_cursor() {
    let rig = &mut rig_with_running_job(0);
    let writes = [(1, "a"), (3, "c"), (3, "c"), (1, "a"), (2, "b"), (3, "x"), (0, "y")];
    let writes = writes.map(|(version, value)| save_cursor_write(rig, version, value));
    let outcomes = ["ok", "ok", "ok", "conflict", "conflict", "conflict", "invalid"];
    assert_eq!(
        (write(rig, writes), saved_checkpoints(rig)),
        (outcomes.map(String::from).into(), vec!["rows=c".into()])
    );
}

#[test]
fn second_call_using_a_saved_step_name_in_one_attempt_conflicts() {
    let rig = &mut rig_with_running_job(1);
    let save = |call| CheckpointWrite { call, ..save_step_write(rig, "a", "value") };
    let writes = [
        claim_step_write(rig, "a", 1),
        claim_step_write(rig, "a", 2),
        save(2),
        save(1),
        claim_step_write(rig, "a", 3),
    ];
    assert_eq!(write(rig, writes), ["ok", "ok", "ok", "conflict", "conflict"]);
    fail(rig);
    rig.try_assign(1);
    let writes = [4, 4, 5].map(|call| claim_step_write(rig, "a", call));
    assert_eq!(write(rig, writes), ["value", "value", "conflict"]);
}

#[test]
fn worker_loss_after_a_new_checkpoint_does_not_count_against_retries() {
    let rig = &mut rig_with_running_job(0);
    let mut incarnations = 2..;
    let mut lose_after = |rig: &mut Rig, save: CheckpointWrite| {
        assert_eq!(write(rig, [save]), ["ok"]);
        rig.register(registration("w", incarnations.next().unwrap(), 4, Serves::Commands));
        rig.try_assign(1);
    };
    for number in 1..=5 {
        lose_after(rig, save_step_write(rig, &number.to_string(), ""));
    }
    lose_after(rig, save_cursor_write(rig, 1, "same"));
    assert_eq!(rig.status_and_attempt(1), (Status::Running, 7));
    lose_after(rig, save_cursor_write(rig, 2, "same"));
    lose_after(rig, save_step_write(rig, "1", ""));
    assert_eq!(rig.status_and_attempt(1), (Status::Failed, 8));
}

#[test]
fn accepted_restart_discards_checkpoints_but_retry_keeps_them() {
    let rig = &mut rig_with_running_job(0);
    let (restart, retried) =
        (Command::RetryJob(vec![id(1)], RetryMode::RESTART), vec![RetryOutcome::Retried]);
    write(rig, [save_step_write(rig, "a", "1")]);
    assert_ne!(rig.apply(restart.clone()), Outcome::Retried(retried.clone()));
    fail(rig);
    assert_eq!(rig.apply(Command::retrying(vec![id(1)])), Outcome::Retried(retried.clone()));
    rig.try_assign(1);
    assert_eq!(saved_checkpoints(rig), ["a=1"]);
    fail(rig);
    assert_eq!(rig.apply(restart), Outcome::Retried(retried));
    assert!(saved_checkpoints(rig).is_empty());
}

#[test]
fn checkpoint_limits_accept_the_maximum_and_reject_one_more() {
    let rig = &mut rig_with_running_job(0);
    let names =
        ["x".repeat(NAME_BYTES_MAX), "x".repeat(NAME_BYTES_MAX + 1), "".into(), "a\n".into()];
    assert_eq!(
        write(rig, names.map(|it| save_step_write(rig, &it, ""))),
        ["ok", "invalid", "invalid", "invalid"]
    );
    assert_eq!(
        write(rig, [save_step_write(rig, "large", vec![0; VALUE_BYTES_MAX + 1])]),
        ["invalid"]
    );
    let large = (0..JOB_BYTES_MAX / VALUE_BYTES_MAX).map(|it| format!("large {it}"));
    let large: Vec<_> =
        large.map(|name| save_step_write(rig, &name, vec![0; VALUE_BYTES_MAX])).collect();
    assert!(write(rig, large).iter().all(|it| it == "ok"));
    assert_eq!(write(rig, [save_step_write(rig, "one byte", "x")]), ["invalid"]);
    let rest = (saved_checkpoints(rig).len()..CHECKPOINTS_MAX)
        .map(|it| save_step_write(rig, &it.to_string(), ""));
    let rest: Vec<_> = rest.collect();
    assert!(write(rig, rest).iter().all(|it| it == "ok"));
    assert_eq!(write(rig, [save_step_write(rig, "one more", "")]), ["invalid"]);
}

#[test]
fn checkpoints_may_exceed_the_memory_limit_by_a_bounded_amount() {
    let rig = &mut rig_with_running_job(0);
    write(rig, [save_step_write(rig, "filler", vec![0; 40_000])]);
    let resident_bytes_max = rig.machine.resident_bytes();
    rig.apply(Command::SetLimits(Limits { resident_bytes_max, ..Limits::default() }));
    let writes = ["a", "b"].map(|name| save_step_write(rig, name, vec![0; 8000]));
    assert_eq!(write(rig, writes), ["ok", "exhausted"]);
}
