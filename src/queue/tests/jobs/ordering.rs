//! Order and exclusion across retries, cancels and timeouts.

use crate::jobs::bulk::RetryMode;
use crate::jobs::command::{Command, Outcome, RetryOutcome, SubmitOutcome, Untied};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::intake::Extension;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Rate, Retain};
use crate::queue::tests::builders::{command, command_with, id, pair, queue, update, worker};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::types::{Incarnation, Level, Millis, QueueName, UniqueKey};

/// The default `kill_after`, and one lease.
const GRACE_MS: u64 = 8000;

fn options_after(other: u64, policy: AfterFailed) -> Options {
    Options { after: JobIds::new([id(other)]), after_failed: Some(policy), ..Options::default() }
}

fn unique_options() -> Options {
    Options { unique: UniqueKey::new("key").ok(), ..Options::default() }
}

fn rig(jobs: impl IntoIterator<Item = NewJob>) -> Rig {
    let mut rig = Rig::at_level(Level::ORDERING).with_worker(64);
    rig.submit_all(jobs);
    rig
}

/// A closed batch: the callback 1, and the members 2 and 3.
fn rig_with_closed_batch(policy: AfterFailed) -> Rig {
    let member =
        |number| command_with(number, Options { batch: Some(id(1)), ..Options::default() });
    let callback =
        command_with(1, Options { hold: true, after_failed: Some(policy), ..Options::default() });
    let mut rig = rig([callback, member(2), member(3)]);
    rig.apply(Command::CloseBatch(id(1)));
    rig
}

fn retry(rig: &mut Rig, number: u64) {
    assert_eq!(rig.retry(number), RetryOutcome::Retried);
}

/// Checks that a job cannot start, and that a snapshot keeps that state. Returns what `why` says.
fn assert_blocked(rig: &mut Rig, number: u64) -> String {
    assert_eq!(rig.assign(vec![pair(number, "w", 1)]), 0, "job {number} starts");
    assert_eq!(rig.status(number), Status::Pending);
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
    let why = rig.machine.why(id(number)).unwrap();
    why.reasons.iter().map(|reason| why.sentence(reason)).collect()
}

#[test]
fn retried_job_waits_until_its_failed_prerequisite_has_completed() {
    for policy in [AfterFailed::Fail, AfterFailed::Cancel] {
        let mut rig = rig([command(1), command_with(2, options_after(1, policy))]);
        rig.run(1, false);
        retry(&mut rig, 2);
        assert!(assert_blocked(&mut rig, 2).contains(&format!("{} (failed)", id(1))));
        retry(&mut rig, 1);
        assert_blocked(&mut rig, 2);
        rig.run(1, true);
        rig.run(2, true);
    }
}

#[test]
fn job_retried_while_its_prerequisite_is_stopping_keeps_waiting() {
    let dependents =
        (2..=5).map(|number| command_with(number, options_after(1, AfterFailed::Fail)));
    let mut rig = rig([command(1)].into_iter().chain(dependents));
    let fence = rig.assign_one(1, "w", 1);
    rig.cancel(1);
    for number in [2, 4] {
        rig.cancel(number);
        retry(&mut rig, number);
    }
    rig.release("w", 1, &[(1, fence)], false);
    assert_eq!([3, 5].map(|number| rig.status(number)), [Status::Failed; 2]);
    for number in [2, 4] {
        assert!(assert_blocked(&mut rig, number).contains(&format!("{} (cancelled)", id(1))));
    }
    retry(&mut rig, 1);
    rig.run(1, false);
    assert_eq!([2, 4].map(|number| rig.status(number)), [Status::Failed; 2]);
}

#[test]
fn job_retried_before_all_dependents_are_notified_keeps_waiting() {
    let dependents =
        (2..=900).map(|number| command_with(number, options_after(1, AfterFailed::Fail)));
    let mut rig = rig([command(1)].into_iter().chain(dependents));
    rig.run(1, false);
    retry(&mut rig, 2);
    assert!(rig.machine.dependencies().is_due());
    while rig.machine.dependencies().is_due() {
        rig.apply(Command::Tick);
    }
    assert_blocked(&mut rig, 2);
    assert!((3..=900).all(|number| rig.status(number) == Status::Failed));
}

#[test]
fn retry_that_would_create_a_cycle_through_a_batch_is_rejected_in_either_order() {
    for (first, second) in [(2, 3), (3, 2)] {
        let callback = command_with(1, Options { hold: true, ..Options::default() });
        let mut rig = rig([callback, command_with(2, options_after(1, AfterFailed::Fail))]);
        rig.cancel(2);
        rig.submit(command_with(
            3,
            Options { batch: Some(id(1)), ..options_after(2, AfterFailed::Fail) },
        ));
        retry(&mut rig, first);
        let Outcome::Retried(outcomes) = rig.apply(Command::retrying(vec![id(second)])) else {
            panic!()
        };
        assert!(matches!(outcomes[..], [RetryOutcome::Cycle(_)]), "{outcomes:?}");
    }
}

#[test]
fn bulk_retry_rejects_each_job_that_would_create_a_dependency_cycle() {
    let mut rig = rig([command_with(1, Options { hold: true, ..Options::default() })]);
    for number in 10..20 {
        rig.submit(command_with(number, options_after(1, AfterFailed::Fail)));
        rig.cancel(number);
        let member = Options { batch: Some(id(1)), ..options_after(number, AfterFailed::Fail) };
        rig.submit(command_with(number + 10, member));
        retry(&mut rig, number + 10);
    }
    let outcome = rig.apply(Command::retrying((10..20).map(id).collect()));
    assert_eq!(outcome, Outcome::Retried(vec![RetryOutcome::Cycle(id(1)); 10]));
}

#[test]
fn retrying_a_chain_with_a_purged_prerequisite_fails_it_again() {
    let chain =
        (2..=4).map(|number| command_with(number, options_after(number - 1, AfterFailed::Fail)));
    let mut rig = rig([command(1)].into_iter().chain(chain));
    rig.run(1, false);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    let outcome = rig.apply(Command::retrying((2..=4).map(id).collect()));
    assert_eq!(outcome, Outcome::Retried(vec![RetryOutcome::Retried; 3]));
    assert_eq!([2, 3, 4].map(|number| rig.status(number)), [Status::Failed; 3]);
}

#[test]
fn ignoring_prerequisites_also_skips_the_start_time() {
    for is_retried_first in [false, true] {
        let timed = Options { at_ms: Some(Millis(60_000)), ..options_after(1, AfterFailed::Fail) };
        let mut rig = rig([command(1), command_with(2, timed)]);
        rig.run(1, false);
        if is_retried_first {
            retry(&mut rig, 2);
        }
        rig.apply(Command::RetryJob(vec![id(2)], RetryMode::IGNORING_AFTER));
        rig.run(2, true);
    }
}

#[test]
fn purged_failed_prerequisite_keeps_failing_its_dependent() {
    let mut rig = rig([command(1)]);
    rig.run(1, false);
    rig.submit(command_with(2, options_after(1, AfterFailed::Fail)));
    retry(&mut rig, 2);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    assert_eq!(rig.status(2), Status::Failed);
    rig.now += 3_600_000;
    rig.apply(Command::Tick);
    assert!(!rig.machine.is_known(id(1)));
    retry(&mut rig, 2);
    assert!(rig.view(2).error.unwrap().contains("--ignore-after"));
    rig.apply(Command::RetryJob(vec![id(2)], RetryMode::IGNORING_AFTER));
    rig.run(2, true);
}

#[test]
fn retried_job_frees_its_unique_key_if_a_purged_prerequisite_fails_it() {
    let mut rig = rig([command(1)]);
    rig.run(1, false);
    rig.submit(command_with(
        2,
        Options { unique: unique_options().unique, ..options_after(1, AfterFailed::Fail) },
    ));
    assert_eq!(rig.submit(command_with(3, unique_options())), SubmitOutcome::Created);
    rig.run(3, false);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    let outcome = rig.apply(Command::retrying(vec![id(2), id(3)]));
    assert_eq!(outcome, Outcome::Retried(vec![RetryOutcome::Retried; 2]));
    assert_eq!((rig.status(2), rig.status(3)), (Status::Failed, Status::Pending));
}

#[test]
fn purged_prerequisite_that_had_completed_does_not_block_a_retry() {
    let mut rig = rig([command(1), command_with(2, options_after(1, AfterFailed::Fail))]);
    rig.run(1, true);
    rig.run(2, false);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    rig.now += 3_600_000;
    rig.apply(Command::Tick);
    retry(&mut rig, 2);
    rig.run(2, true);
}

#[test]
fn ignoring_prerequisites_applies_to_one_retry_only() {
    let mut rig = rig([command(1), command_with(2, options_after(1, AfterFailed::Fail))]);
    let ignore = || Command::RetryJob(vec![id(2)], RetryMode::IGNORING_AFTER);
    assert_eq!(rig.apply(ignore()), Outcome::Retried(vec![RetryOutcome::Refused(Status::Pending)]));
    rig.run(1, false);
    retry(&mut rig, 2);
    rig.apply(ignore());
    rig.run(2, false);
    retry(&mut rig, 2);
    assert_blocked(&mut rig, 2);
}

#[test]
fn ready_job_waits_again_when_its_prerequisite_is_retried() {
    let mut rig = rig([command(1), command_with(2, options_after(1, AfterFailed::Run))]);
    rig.run(1, false);
    retry(&mut rig, 1);
    assert_blocked(&mut rig, 2);
    rig.run(1, false);
    rig.run(2, true);
}

#[test]
fn retried_job_keeps_its_start_time_and_counts_its_ttl_from_there() {
    let timed = Options { at_ms: Some(Millis(60_000)), ttl_ms: Some(10), ..Options::default() };
    let delayed = Options { delay_ms: Some(59_000), ..Options::default() };
    for options in [timed, delayed] {
        let mut rig = rig([command_with(1, options)]);
        rig.cancel(1);
        retry(&mut rig, 1);
        rig.now = 59_999;
        assert_blocked(&mut rig, 1);
        rig.now = 60_000;
        rig.run(1, true);
    }
}

#[test]
fn retried_callback_waits_until_every_failed_member_completes() {
    let mut rig = rig_with_closed_batch(AfterFailed::Fail);
    rig.run(2, false);
    rig.run(3, false);
    retry(&mut rig, 1);
    for (member, failed) in [(2, "2 of 2"), (3, "1 of 2")] {
        assert!(assert_blocked(&mut rig, 1).contains(failed));
        retry(&mut rig, member);
        assert_blocked(&mut rig, 1);
        rig.run(member, true);
    }
    rig.run(1, true);
}

#[test]
fn retried_callback_fails_when_a_member_fails_again_or_is_purged() {
    let mut rig = rig_with_closed_batch(AfterFailed::Fail);
    rig.run(2, false);
    rig.run(3, true);
    retry(&mut rig, 1);
    retry(&mut rig, 2);
    rig.run(2, false);
    assert_eq!(rig.status(1), Status::Failed);
    retry(&mut rig, 1);
    rig.apply(Command::PurgeJob(vec![id(2)]));
    assert_eq!(rig.status(1), Status::Failed);
    retry(&mut rig, 1);
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn ready_callback_waits_again_when_a_member_is_retried() {
    let mut rig = rig_with_closed_batch(AfterFailed::Run);
    rig.run(2, false);
    rig.run(3, true);
    retry(&mut rig, 2);
    assert_blocked(&mut rig, 1);
    rig.run(2, true);
    rig.run(1, true);
}

#[test]
fn cancelled_attempt_keeps_its_slot_and_key_and_blocks_dependents_until_stopped() {
    for how in ["report", "release", "lost", "expired"] {
        let other = |job| NewJob { queue: queue("other"), ..job };
        let dependent = |number| other(command_with(number, options_after(1, AfterFailed::Run)));
        let mut rig = rig([command_with(1, unique_options()), command(2), dependent(3)]);
        rig.register_command_worker("gone", 1);
        let fence = rig.assign_one(1, "gone", 1);
        rig.cancel(1);
        assert_eq!(rig.status(1), Status::Cancelled);
        assert_eq!(rig.submit(command_with(4, unique_options())), SubmitOutcome::Created);
        rig.submit(dependent(5));
        rig.apply(Command::PurgeJob(vec![id(1)]));
        for number in [3, 4, 5] {
            assert!(assert_blocked(&mut rig, number).contains("still stopping on gone"));
        }
        rig.apply(Command::ChangeQueue(QueueName::default(), QueueChange::Limit(Some(1))));
        rig.now += GRACE_MS - 1;
        let expire = || Command::ExpireAttempts(vec![(id(1), fence)]);
        rig.apply(expire());
        assert!(assert_blocked(&mut rig, 2).contains("1 of 1"));
        match how {
            "report" => drop(rig.report(update(1, fence, false))),
            "release" => assert_eq!(rig.release("gone", 1, &[(1, fence)], false), 0),
            "lost" => assert_eq!(rig.lose_worker("gone", 1), 1),
            _ => {
                rig.now += 1;
                rig.apply(expire());
            }
        }
        (2..=5).for_each(|number| rig.run(number, true));
    }
}

#[test]
fn retry_and_callback_wait_until_a_cancelled_attempt_is_released() {
    for is_retried in [false, true] {
        let mut rig = rig_with_closed_batch(AfterFailed::Run);
        rig.run(3, true);
        let fence = rig.assign_one(2, "w", 1);
        rig.cancel(2);
        assert_blocked(&mut rig, 1);
        if is_retried {
            retry(&mut rig, 2);
            assert_blocked(&mut rig, 2);
        }
        rig.release("w", 1, &[(2, fence)], false);
        if is_retried {
            rig.run(2, true);
        }
        rig.run(1, true);
    }
}

#[test]
fn attempt_expires_after_its_timeout_its_extension_and_the_grace_period() {
    let mut rig = rig([command_with(1, Options { timeout_ms: Some(1000), ..Options::default() })]);
    let fence = rig.assign_one(1, "w", 1);
    for _repeat in 0..2 {
        rig.apply(Command::ExtendAttempt(Extension::new(id(1), fence, 500)));
    }
    for (step_ms, expected) in [(1500 + GRACE_MS - 1, Status::Running), (1, Status::Failed)] {
        rig.now += step_ms;
        rig.apply(Command::ExpireAttempts(vec![(id(1), fence)]));
        assert_eq!(rig.status(1), expected);
    }
    assert!(rig.view(1).error.unwrap().starts_with("timed out after 1500ms"));
}

#[test]
fn retry_waits_until_the_expired_attempt_has_stopped() {
    for is_confirmed in [true, false] {
        let options = Options { timeout_ms: Some(1000), retries: 1, ..Options::default() };
        let mut rig = rig([command_with(1, options)]);
        let fence = rig.assign_one(1, "w", 1);
        let expire = || Command::ExpireAttempts(vec![(id(1), fence)]);
        rig.now += 1000 + GRACE_MS;
        rig.apply(expire());
        rig.now += GRACE_MS - 1;
        rig.apply(expire());
        assert_eq!(rig.status(1), Status::Pending);
        assert_blocked(&mut rig, 1);
        if is_confirmed {
            rig.apply(Command::UpdateJobStatus(update(1, fence, false)));
        } else {
            rig.now += 1;
            rig.apply(expire());
        }
        rig.run(1, true);
    }
}

#[test]
fn expired_attempt_keeps_its_key_and_blocks_dependents_after_a_purge() {
    let mut rig = rig([
        command_with(1, Options { timeout_ms: Some(1000), ..unique_options() }),
        command_with(2, options_after(1, AfterFailed::Run)),
        command_with(3, options_after(1, AfterFailed::Fail)),
    ]);
    let fence = rig.assign_one(1, "w", 1);
    rig.now += 1000 + GRACE_MS;
    rig.apply(Command::ExpireAttempts(vec![(id(1), fence)]));
    assert_eq!(rig.status(1), Status::Failed);
    assert_eq!(rig.submit(command_with(4, unique_options())), SubmitOutcome::Created);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    for number in [2, 3, 4] {
        assert!(assert_blocked(&mut rig, number).contains("still stopping on w"));
    }
    rig.report(update(1, fence, false));
    rig.run(2, true);
    rig.run(4, true);
    let error = rig.view(3).error.unwrap();
    assert!(error.contains("failed") && !error.contains("cancelled"), "{error}");
}

#[test]
fn new_rate_limit_counts_from_the_last_start() {
    let rate = |count| {
        let rate = Some(Rate { count, per_ms: 60_000 });
        Command::ChangeQueue(QueueName::default(), QueueChange::Rate(rate))
    };
    let mut rig = rig([command(1), command(2)]);
    rig.apply(rate(2));
    rig.run(1, true);
    rig.apply(rate(2));
    assert_blocked(&mut rig, 2);
    rig.now += 10_000;
    rig.apply(rate(3));
    assert_blocked(&mut rig, 2);
    rig.now += 10_000;
    rig.run(2, true);
}

#[test]
fn deduplication_is_rejected_if_it_would_drop_a_prerequisite_or_batch() {
    let tied = |other| Options {
        unique: unique_options().unique,
        ..options_after(other, AfterFailed::Fail)
    };
    let callback = command_with(2, Options { hold: true, ..Options::default() });
    let mut rig = rig([command(1), callback, command_with(3, tied(1))]);
    assert_eq!(rig.submit(command_with(4, tied(1))), SubmitOutcome::Taken(id(3)));
    assert_eq!(rig.submit(command_with(4, unique_options())), SubmitOutcome::Taken(id(3)));
    for options in [tied(2), Options { batch: Some(id(2)), ..unique_options() }] {
        assert_eq!(
            rig.submit(command_with(4, options)),
            SubmitOutcome::Untied(Untied::HolderNotTied(id(3)))
        );
    }
}

#[test]
fn explain_reports_a_draining_worker_until_it_resumes() {
    let mut rig = rig([command(1)]);
    for (is_draining, reason) in [(true, "workers_stopping"), (false, "next")] {
        rig.apply(Command::MarkDraining(vec![(worker("w"), Incarnation(1), is_draining)]));
        assert_eq!(rig.machine.why(id(1)).unwrap().reasons[0].name(), reason);
    }
}

#[test]
fn retention_rule_on_an_empty_queue_schedules_no_further_work() {
    let mut rig = rig([]);
    rig.apply(Command::SubmitJob((1..=600).map(command).collect()));
    rig.apply(Command::CancelJob((1..=600).map(id).collect()));
    let rule = Retain { count: Some(1), ..Retain::default() };
    rig.apply(Command::ChangeQueue(queue("empty"), QueueChange::Retain(Some(rule))));
    assert_eq!(rig.machine.next_wake_ms(), None);
}
