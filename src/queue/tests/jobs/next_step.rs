//! What follows a failed attempt, `run-now`, and keys that are released when their job starts.

use crate::jobs::command::{
    ChangeError, Command, Outcome, RetryOutcome, SubmitOutcome, UpdateOutcome,
};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::Status;
use crate::jobs::next_step::{AttemptNote, NextStep, Note};
use crate::jobs::options::{Options, RETRIES_MAX, Setup, UniqueUntil};
use crate::queue::tests::builders::{id, worker};
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::groups::{member_with, rig, submit_to_groups};
use crate::types::{Fence, Incarnation, Level, UniqueKey};

#[test]
fn permanent_failure_by_report_or_exit_code_skips_retries() {
    let mut rig = rig(9);
    let job = |number, code: u8| {
        let setup = Setup { final_codes: [code].into(), ..Setup::default() }.shared();
        member_with(number, "", Options { retries: 5, setup, ..Options::default() })
    };
    rig.apply(Command::SubmitJob(vec![job(1, 2), job(2, 1), job(3, 2)]));
    assert_eq!(rig.start_scheduled_jobs(), [1, 2, 3]);
    rig.fail(1, NextStep::Final);
    // Each attempt exits with code 1.
    rig.finish(2, false);
    rig.finish(3, false);
    let statuses = [1, 2, 3].map(|number| rig.status(number));
    assert_eq!(statuses, [Status::Failed, Status::Failed, Status::Pending]);
}

#[test]
fn retry_after_is_exact_bounded_and_uses_no_attempt() {
    let mut rig = rig(9);
    submit_to_groups(&mut rig, 1, &[""]);
    rig.submit(member_with(2, "", Options { after: JobIds::new([id(1)]), ..Options::default() }));
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.fail(1, NextStep::RetryAfter(5_000));
    rig.advance_clock(4_999);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    rig.advance_clock(1);
    for _ in 1..RETRIES_MAX {
        assert_eq!(rig.start_scheduled_jobs(), [1]);
        rig.fail(1, NextStep::RetryAfter(0));
    }
    assert_eq!((rig.start_scheduled_jobs(), rig.status(2)), (vec![1], Status::Pending));
    rig.fail(1, NextStep::RetryAfter(0));
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn retry_after_uses_the_retry_budget_only_if_flagged_to_count() {
    let steps = [NextStep::Usual, NextStep::CountedRetryAfter(0), NextStep::RetryAfter(0)];
    // Each sequence of four failures is a number in base 3.
    for sequence in 0..81 {
        let mut rig = Rig::at_level(Level::PLACEMENT).with_worker(1);
        rig.submit(member_with(1, "", Options { retries: 2, backoff_ms: 0, ..Options::default() }));
        let mut used = 0;
        for next in [1, 3, 9, 27].map(|digit| steps[sequence / digit % 3]) {
            assert_eq!(rig.start_scheduled_jobs(), [1]);
            rig.fail(1, next);
            used += u32::from(next != NextStep::RetryAfter(0));
            assert_eq!(rig.status(1) == Status::Failed, used > 2, "sequence {sequence}");
            if used > 2 {
                break;
            }
        }
    }
}

#[test]
fn group_pause_counted_as_a_retry_lasts_exactly_the_requested_delay() {
    let mut rig = Rig::with_round_trips(Level::PLACEMENT).with_worker(1);
    rig.submit(member_with(1, "a", Options { retries: 1, ..Options::default() }));
    rig.submit(member_with(2, "a", Options::default()));
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.fail(1, NextStep::CountedHoldGroup(5_000));
    rig.advance_clock(4_999);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    rig.advance_clock(1);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.fail(1, NextStep::CountedRetryAfter(5_000));
    assert_eq!((rig.status(1), rig.start_scheduled_jobs()), (Status::Failed, vec![2]));
}

#[test]
fn assignments_advertise_that_delays_can_use_retries_from_level_9() {
    for (level, expected) in [(Level::RESILIENCE, false), (Level::PLACEMENT, true)] {
        let mut rig = Rig::at_level(level).with_worker(1);
        rig.submit(member_with(1, "", Options { retries: 1, ..Options::default() }));
        assert_eq!(rig.start_scheduled_jobs(), [1]);
        let sent = rig.machine.assignments(&worker("w"), Incarnation(1), Fence(0), 1);
        assert_eq!(sent[0].details.counts_delays, expected);
    }
}

#[test]
fn group_pause_blocks_only_that_group_and_outlives_the_requesting_job() {
    let mut rig = rig(1);
    submit_to_groups(&mut rig, 1, &["a", "a", "b"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.fail(1, NextStep::HoldGroup(5_000));
    rig.cancel(1);
    assert_eq!(rig.start_scheduled_jobs(), [3]);
    rig.finish(3, true);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    assert!(rig.reason(2, "group_held").contains("until 1970-01-01T00:00:06Z"));
    rig.advance_clock(5_000);
    assert_eq!(rig.start_scheduled_jobs(), [2]);
}

#[test]
fn run_now_skips_delays_and_group_pauses_but_not_prerequisites() {
    let mut rig = rig(9);
    submit_to_groups(&mut rig, 1, &["a"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.fail(1, NextStep::HoldGroup(60_000));
    let later = || Options { delay_ms: Some(60_000), ..Options::default() };
    rig.submit(member_with(2, "", later()));
    rig.submit(member_with(3, "", Options { after: JobIds::new([id(2)]), ..later() }));
    let outcome = rig.apply(Command::RunNow([1, 2, 3, 4].map(id).into()));
    let results = vec![Ok(()), Ok(()), Ok(()), Err(ChangeError::NotFound)];
    assert_eq!(outcome, Outcome::JobsChanged(results));
    assert_eq!(rig.start_scheduled_jobs().len(), 2);
    let outcome = rig.apply(Command::RunNow(vec![id(1)]));
    let reason = "the job is running: only a pending job has a delay to skip".into();
    assert_eq!(outcome, Outcome::JobsChanged(vec![Err(ChangeError::Rejected(reason))]));
    rig.finish(2, true);
    assert_eq!(rig.start_scheduled_jobs(), [3]);
}

#[test]
fn requested_retry_behaviour_applies_only_to_the_requesting_attempt() {
    let mut rig = rig(9);
    submit_to_groups(&mut rig, 1, &[""]);
    rig.start_scheduled_jobs();
    let note = |fence| {
        Command::NoteAttempt(AttemptNote::new(id(1), fence, Note::Next(NextStep::RetryAfter(10))))
    };
    assert_ne!(rig.apply(note(Fence(1))), Outcome::ProgressNoted(UpdateOutcome::Applied));
    assert_eq!(rig.apply(note(rig.fence(1))), Outcome::ProgressNoted(UpdateOutcome::Applied));
    rig.finish(1, false);
    rig.advance_clock(10);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.finish(1, false);
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn unique_until_started_allows_one_running_and_one_pending_job() {
    let mut rig = rig(9);
    let job = |number| {
        let (unique, unique_until) = (UniqueKey::new("k").ok(), UniqueUntil::Started);
        let options = Options { unique, unique_until, ..Options::default() };
        member_with(number, "", Options { retries: 1, backoff_ms: 0, ..options })
    };
    assert_eq!(rig.submit(job(1)), SubmitOutcome::Created);
    assert_ne!(rig.submit(job(2)), SubmitOutcome::Created);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    assert_eq!(rig.submit(job(3)), SubmitOutcome::Created);
    assert_ne!(rig.submit(job(4)), SubmitOutcome::Created);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    assert!(rig.reason(3, "unique_key_in_use").contains(&id(1).to_string()));
    rig.finish(1, false);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.finish(1, true);
    assert_eq!(rig.start_scheduled_jobs(), [3]);
}

#[test]
fn manual_retry_is_rejected_while_another_job_holds_the_unique_key() {
    let mut rig = rig(9);
    let job = |number| {
        let (unique, unique_until) = (UniqueKey::new("k").ok(), UniqueUntil::Started);
        member_with(number, "a", Options { unique, unique_until, ..Options::default() })
    };
    rig.submit(job(1));
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.finish(1, false);
    rig.submit(job(2));
    assert_eq!(rig.start_scheduled_jobs(), [2]);
    rig.fail(2, NextStep::RetryAfter(10));
    let retry = || Command::retrying(vec![id(1)]);
    assert_eq!(rig.apply(retry()), Outcome::Retried(vec![RetryOutcome::Taken(id(2))]));
    rig.advance_clock(10);
    assert_eq!(rig.start_scheduled_jobs(), [2]);
    rig.finish(2, true);
    assert_eq!(rig.apply(retry()), Outcome::Retried(vec![RetryOutcome::Retried]));
    assert_eq!(rig.start_scheduled_jobs(), [1]);
}

#[test]
fn run_now_restarts_the_ttl_of_a_delayed_job() {
    let mut rig = rig(9);
    let options = Options { delay_ms: Some(60_000), ttl_ms: Some(1_000), ..Options::default() };
    rig.submit(member_with(1, "", options));
    rig.advance_clock(500);
    rig.apply(Command::RunNow(vec![id(1)]));
    rig.advance_clock(999);
    assert_eq!(rig.status(1), Status::Pending);
    rig.advance_clock(1);
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn error_names_the_prerequisite_that_failed_or_was_cancelled() {
    let mut rig = rig(9);
    submit_to_groups(&mut rig, 1, &["", ""]);
    for (number, other) in [(3, 1), (4, 2)] {
        let after = JobIds::new([id(other)]);
        rig.submit(member_with(number, "", Options { after, ..Options::default() }));
    }
    rig.cancel(2);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.finish(1, false);
    for (number, other, ended) in [(3, 1, "failed"), (4, 2, "was cancelled")] {
        let ending = rig.machine.job(id(number)).unwrap().ending.as_ref().unwrap();
        let expected = format!("prerequisite {} {ended}", id(other));
        assert_eq!(ending.error.as_deref(), Some(expected.as_str()));
    }
}
