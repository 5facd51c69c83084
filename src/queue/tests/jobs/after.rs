//! Job dependencies and batches: waiting, release and rejection.

use crate::jobs::change::{Change, What};
use crate::jobs::command::{
    CancelOutcome, CloseOutcome, Command, Limits, Outcome, PurgeOutcome, RetryOutcome,
    SubmitOutcome, Untied,
};
use crate::jobs::dependencies::{AfterFailed, JobIds, Members};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::Options;
use crate::jobs::reason::Reason;
use crate::queue::index::dependencies::{CYCLE_JOBS_MAX, DEPENDENTS_PER_ENTRY};
use crate::queue::tests::builders::{command, command_with, id, pair, payload, update, worker};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::types::{Level, Millis, UniqueKey};

fn ids(numbers: &[u64]) -> JobIds {
    JobIds::new(numbers.iter().copied().map(id))
}

fn dependent(number: u64, others: &[u64]) -> NewJob {
    command_with(number, Options { after: ids(others), ..Options::default() })
}

fn dependent_with_policy(number: u64, others: &[u64], policy: AfterFailed) -> NewJob {
    let options = Options { after: ids(others), after_failed: Some(policy), ..Options::default() };
    command_with(number, options)
}

fn callback(number: u64) -> NewJob {
    command_with(number, Options { hold: true, ..Options::default() })
}

fn member(number: u64, batch: u64) -> NewJob {
    command_with(number, Options { batch: Some(id(batch)), ..Options::default() })
}

fn member_after(number: u64, batch: u64, others: &[u64]) -> NewJob {
    let batch = Some(id(batch));
    command_with(number, Options { batch, after: ids(others), ..Options::default() })
}

/// A rig with one worker that has many slots.
fn rig() -> Rig {
    Rig::new().with_worker(4096)
}

fn members(rig: &Rig, number: u64) -> Members {
    *rig.job(number).members().unwrap()
}

fn close(rig: &mut Rig, number: u64) -> CloseOutcome {
    let Outcome::BatchClosed(outcome) = rig.apply(Command::CloseBatch(id(number))) else {
        panic!("not the outcome of a close")
    };
    outcome
}

fn cancel(rig: &mut Rig, number: u64) {
    assert_eq!(rig.cancel(number), CancelOutcome::Cancelled);
}

#[test]
fn job_starts_after_all_prerequisites_complete() {
    let mut rig = rig();
    rig.submit_all([command(1), command(2), dependent(3, &[1, 2]), command(4)]);
    assert_eq!(rig.scheduled_jobs(), [id(1), id(2), id(4)]);
    assert_eq!(rig.assign(vec![pair(3, "w", 1)]), 0, "it cannot be given out");
    assert_eq!(rig.machine.counts().held, 1);
    rig.run(1, true);
    assert_eq!(rig.scheduled_jobs(), [id(2), id(4)]);
    assert_eq!(rig.view(3).waits_for, 1);
    rig.run(2, true);
    assert_eq!(rig.scheduled_jobs(), [id(3), id(4)], "it has kept its place");
    assert_eq!(rig.machine.counts().held, 0);
    assert!(rig.machine.next_wake_ms().is_none(), "nothing is left to be done");
    snapshot_round_trip(&rig.machine);
}

#[test]
fn failed_prerequisite_triggers_the_after_failed_policy() {
    let mut rig = rig();
    let first = command_with(1, Options { retries: 1, backoff_ms: 0, ..Options::default() });
    rig.submit_all([first, dependent(2, &[1])]);
    rig.submit_all([
        dependent_with_policy(3, &[1], AfterFailed::Cancel),
        dependent_with_policy(4, &[1], AfterFailed::Run),
    ]);
    rig.run(1, false);
    assert_eq!(rig.status(2), Status::Pending, "it has an attempt left");
    rig.run(1, false);
    assert_eq!([2, 3, 4].map(|job| rig.status(job)), {
        [Status::Failed, Status::Cancelled, Status::Pending]
    });
    assert_eq!(rig.error(2), format!("job {}, which it is after, failed", id(1)));
    assert_eq!(rig.scheduled_jobs(), [id(4)]);
    // A cancelled prerequisite counts as failed.
    rig.submit_all([command(5), dependent(6, &[5])]);
    cancel(&mut rig, 5);
    assert_eq!(rig.error(6), format!("job {}, which it is after, was cancelled", id(5)));
}

#[test]
fn already_finished_prerequisite_is_resolved_at_submit() {
    let mut rig = rig();
    rig.submit_all([command(1), command(2)]);
    rig.run(1, true);
    rig.run(2, false);
    rig.submit_all([
        dependent(3, &[1]),
        dependent(4, &[1, 2]),
        dependent_with_policy(5, &[2], AfterFailed::Run),
    ]);
    rig.submit_all([dependent_with_policy(6, &[2], AfterFailed::Cancel)]);
    assert_eq!(rig.scheduled_jobs(), [id(3), id(5)]);
    assert_eq!((rig.status(4), rig.status(6)), (Status::Failed, Status::Cancelled));
    assert_eq!(rig.submit(dependent(4, &[1, 2])), SubmitOutcome::Known);
    assert_eq!(rig.submit(dependent(4, &[1])), SubmitOutcome::AlreadyExists, "another content");
    snapshot_round_trip(&rig.machine);
}

#[test]
fn unknown_prerequisites_and_cycles_have_distinct_errors() {
    let mut rig = rig();
    let untied = |other| SubmitOutcome::Untied(Untied::NoPrerequisite(id(other)));
    assert_eq!(rig.submit(dependent(1, &[9])), untied(9));
    let invalid = |outcome: &SubmitOutcome, part: &str| {
        let SubmitOutcome::Invalid(text) = outcome else { panic!("{outcome:?}") };
        assert!(text.contains(part), "{text}");
    };
    invalid(&rig.submit(dependent(1, &[1])), "depend on itself");
    invalid(&rig.submit(member(1, 1)), "its own batch");
    let many = dependent(200, &(0..65).collect::<Vec<_>>());
    invalid(&rig.submit(many), "at most 64");

    // Within one entry, prerequisites must come first. Wrong order and cycles are both reported.
    let submit = |rig: &mut Rig, jobs: Vec<NewJob>| {
        let Outcome::Submitted(outcomes) = rig.apply(Command::SubmitJob(jobs)) else { panic!() };
        outcomes
    };
    let outcomes = submit(&mut rig, vec![command(1), dependent(2, &[1]), dependent(3, &[2])]);
    assert!(outcomes.iter().all(|it| *it == SubmitOutcome::Created));
    assert_eq!(rig.scheduled_jobs(), [id(1)]);
    let outcomes = submit(&mut rig, vec![dependent(11, &[12]), command(12)]);
    invalid(&outcomes[0], "later in the same request");
    assert_eq!(outcomes[1], SubmitOutcome::Created);
    let outcomes = submit(
        &mut rig,
        vec![dependent(21, &[23]), dependent(22, &[21]), dependent(23, &[22]), command(24)],
    );
    invalid(&outcomes[0], "a cycle");
    invalid(&outcomes[1], "a cycle");
    invalid(&outcomes[2], "a cycle");
    assert_eq!(outcomes[3], SubmitOutcome::Created);

    // A purged job is unknown.
    rig.run(1, true);
    let purged = rig.apply(Command::PurgeJob(vec![id(1)]));
    assert_eq!(purged, Outcome::Purged(vec![PurgeOutcome::Purged]));
    assert_eq!(rig.submit(dependent(4, &[1])), untied(1));
}

#[test]
fn many_dependents_resolve_over_several_entries() {
    let mut rig = rig();
    rig.submit_all([command(1)]);
    let jobs = (2..1002).map(|number| dependent(number, &[1])).collect();
    rig.apply(Command::SubmitJob(jobs));
    let fence = rig.assign_one(1, "w", 1);
    rig.report(update(1, fence, true));
    assert_eq!(rig.scheduled_jobs().len(), DEPENDENTS_PER_ENTRY);
    assert_eq!(rig.machine.next_wake_ms(), Some(Millis(rig.now)), "the leader is to go on");
    // The job is purged, resubmitted and fails. Dependents of the old job still see the old result.
    rig.apply(Command::PurgeJob(vec![id(1)]));
    rig.restore();
    assert_eq!(rig.scheduled_jobs().len(), 2 * DEPENDENTS_PER_ENTRY);
    assert_eq!(rig.apply_due_work(), 2);
    assert_eq!(rig.scheduled_jobs().len(), 1000);
    assert_eq!(rig.scheduled_jobs()[0], id(2));
    snapshot_round_trip(&rig.machine);
}

#[test]
fn retrying_a_prerequisite_does_not_stop_earlier_dependents_from_failing() {
    let mut rig = rig();
    rig.submit_all([command(1)]);
    rig.apply(Command::SubmitJob((2..602).map(|number| dependent(number, &[1])).collect()));
    rig.run(1, false);
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    rig.submit_all([dependent(700, &[1])]);
    rig.apply_due_work();
    assert_eq!((rig.status(2), rig.status(601)), (Status::Failed, Status::Failed));
    assert_eq!(rig.status(700), Status::Pending, "it waits for what is to come");
    snapshot_round_trip(&rig.machine);
    rig.run(1, true);
    assert_eq!(rig.scheduled_jobs(), [id(700)]);
}

#[test]
fn failure_cascades_through_a_long_chain_over_several_entries() {
    let mut rig = rig();
    rig.submit_all([command(1)]);
    rig.submit_all((2..602).map(|number| dependent(number, &[number - 1])));
    rig.run(1, false);
    assert_eq!(rig.status(100), Status::Failed);
    assert_eq!(rig.status(601), Status::Pending);
    snapshot_round_trip(&rig.machine);
    rig.apply_due_work();
    assert_eq!(rig.status(601), Status::Failed);
    assert_eq!(rig.error(601), format!("job {}, which it is after, failed", id(600)));
}

#[test]
fn dependencies_combine_with_ttl_cancel_delay_and_unique_keys() {
    let mut rig = rig();
    rig.submit_all([command(1)]);
    let with = |number, options| command_with(number, Options { after: ids(&[1]), ..options });
    rig.submit_all([
        with(2, Options { ttl_ms: Some(500), ..Options::default() }),
        with(3, Options { delay_ms: Some(2_000), ..Options::default() }),
        with(4, Options { unique: UniqueKey::new("k").ok(), ..Options::default() }),
        with(5, Options::default()),
    ]);
    let other = command_with(6, Options { unique: UniqueKey::new("k").ok(), ..Options::default() });
    assert_eq!(rig.submit(other), SubmitOutcome::Taken(id(4)), "it holds its key while it waits");
    cancel(&mut rig, 5);
    rig.now += 500;
    rig.apply(Command::Tick);
    assert_eq!(rig.status(2), Status::Failed);
    rig.run(1, true);
    assert_eq!(rig.scheduled_jobs(), [id(4)], "the other one is delayed still");
    rig.now += 1_500;
    rig.apply(Command::Tick);
    assert_eq!(rig.scheduled_jobs(), [id(3), id(4)]);
    snapshot_round_trip(&rig.machine);
}

#[test]
fn elapsed_delay_still_waits_for_prerequisites() {
    let mut rig = rig();
    rig.submit_all([command(1)]);
    let options = Options { after: ids(&[1]), delay_ms: Some(100), ..Options::default() };
    rig.submit_all([command_with(2, options)]);
    rig.now += 200;
    rig.apply(Command::Tick);
    assert_eq!(rig.scheduled_jobs(), [id(1)]);
    assert!(rig.changes.is_empty(), "nothing happened that anybody is told: {:?}", rig.changes);
    rig.run(1, true);
    assert_eq!(rig.scheduled_jobs(), [id(2)]);
    assert!(rig.changes.iter().any(|it| it.what == What::Due));
}

#[test]
fn retried_job_ignores_failed_prerequisites_but_waits_for_unfinished_ones() {
    let mut rig = rig();
    rig.submit_all([command(1), command(2), dependent(3, &[1, 2])]);
    rig.run(1, false);
    assert_eq!(rig.status(3), Status::Failed);
    snapshot_round_trip(&rig.machine);
    assert_eq!(rig.retry(3), RetryOutcome::Retried);
    assert_eq!(rig.scheduled_jobs(), [id(2)], "2 has not ended");
    rig.run(2, true);
    assert_eq!(rig.scheduled_jobs(), [id(3)], "the person asked for it");
    // A job that was cancelled while waiting resumes waiting when retried.
    rig.submit_all([command(4), dependent(5, &[4])]);
    cancel(&mut rig, 5);
    rig.retry(5);
    assert!(!rig.scheduled_jobs().contains(&id(5)));
    rig.run(4, true);
    assert!(rig.scheduled_jobs().contains(&id(5)));
    snapshot_round_trip(&rig.machine);
}

#[test]
fn callback_runs_when_its_closed_batch_has_finished() {
    let mut rig = rig();
    rig.submit_all([callback(1), member(2, 1), member(3, 1)]);
    assert_eq!(rig.scheduled_jobs(), [id(2), id(3)]);
    rig.run(2, true);
    rig.run(3, false);
    let expected = Members { completed: 1, failed: 1, ..Members::default() };
    assert_eq!(members(&rig, 1), expected, "more may come");
    assert!(rig.scheduled_jobs().is_empty());
    rig.submit_all([member(4, 1)]);
    let CloseOutcome::Closed(counts) = close(&mut rig, 1) else { panic!() };
    assert_eq!((counts.open, counts.closed, counts.submitted()), (1, true, 3));
    // Members can be added while another member is unfinished.
    rig.submit_all([member(5, 1)]);
    rig.run(4, true);
    assert_eq!(rig.scheduled_jobs(), [id(5)]);
    snapshot_round_trip(&rig.machine);
    cancel(&mut rig, 5);
    assert_eq!(rig.scheduled_jobs(), [id(1)]);
    let released = Members { completed: 2, failed: 1, cancelled: 1, ..Members::default() };
    assert_eq!(members(&rig, 1), Members { closed: true, released: true, ..released });
    let over = SubmitOutcome::Untied(Untied::BatchEnded(id(1)));
    assert_eq!(rig.submit(member(6, 1)), over);
    assert!(matches!(close(&mut rig, 1), CloseOutcome::Closed(_)), "said again, nothing changes");
    rig.run(1, true);
    assert_eq!(rig.submit(member(6, 1)), over);
    // A retried member no longer affects the batch.
    rig.retry(3);
    rig.run(3, true);
    assert_eq!(members(&rig, 1), Members { closed: true, released: true, ..released });
    snapshot_round_trip(&rig.machine);
}

#[test]
fn closing_an_empty_batch_runs_its_callback_and_a_non_batch_is_rejected() {
    let mut rig = rig();
    rig.submit_all([callback(1), command(2)]);
    close(&mut rig, 1);
    assert_eq!(rig.scheduled_jobs(), [id(1), id(2)]);
    assert_eq!(close(&mut rig, 2), CloseOutcome::NotABatch);
    assert_eq!(close(&mut rig, 3), CloseOutcome::NotFound);
    let untied = SubmitOutcome::Untied;
    assert_eq!(rig.submit(member(4, 2)), untied(Untied::NotABatch(id(2))));
    assert_eq!(rig.submit(member(4, 3)), untied(Untied::NoBatch(id(3))));
}

#[test]
fn callback_follows_its_after_failed_option_when_a_batch_member_fails() {
    for (policy, status) in [
        (AfterFailed::Fail, Status::Failed),
        (AfterFailed::Cancel, Status::Cancelled),
        (AfterFailed::Run, Status::Pending),
    ] {
        let mut rig = rig();
        let options = Options { hold: true, after_failed: Some(policy), ..Options::default() };
        rig.submit_all([command_with(1, options), member(2, 1), member(3, 1)]);
        close(&mut rig, 1);
        rig.run(2, false);
        assert_eq!(rig.status(1), Status::Pending, "one is open");
        rig.run(3, true);
        assert_eq!(rig.status(1), status);
        if status != Status::Pending {
            assert_eq!(rig.error(1), "1 of the 2 jobs of its batch failed or were cancelled");
            snapshot_round_trip(&rig.machine);
            // An explicit retry is still allowed.
            rig.retry(1);
        }
        assert_eq!(rig.scheduled_jobs(), [id(1)]);
        snapshot_round_trip(&rig.machine);
    }
}

#[test]
fn retrying_a_callback_and_its_batch_member_together_runs_the_member_first() {
    for ids in [[1, 2], [2, 1]] {
        let mut rig = rig();
        let options =
            Options { hold: true, after_failed: Some(AfterFailed::Fail), ..Options::default() };
        rig.submit_all([command_with(1, options), member(2, 1), dependent(3, &[1])]);
        close(&mut rig, 1);
        rig.run(2, false);
        assert_eq!([1, 2, 3].map(|it| rig.status(it)), [Status::Failed; 3]);
        rig.apply(Command::retrying(ids.into_iter().chain([3]).map(id).collect()));
        snapshot_round_trip(&rig.machine);
        assert_eq!(rig.scheduled_jobs(), [id(2)], "{ids:?}");
        rig.run(2, true);
        assert_eq!(rig.scheduled_jobs(), [id(1)]);
        rig.run(1, true);
        assert_eq!(rig.scheduled_jobs(), [id(3)]);
    }
}

#[test]
fn failed_dependents_never_become_ready_and_run_in_order_after_a_retry() {
    let mut rig = rig();
    rig.submit_all([command(1), dependent(2, &[1]), dependent(3, &[2])]);
    rig.run(1, false);
    assert_eq!([1, 2, 3].map(|it| rig.status(it)), [Status::Failed; 3]);
    let is_due = |it: &Change| it.what == What::Due;
    assert!(!rig.changes.iter().any(is_due), "{:?}", rig.changes);
    rig.apply(Command::retrying([3, 2, 1].map(id).to_vec()));
    snapshot_round_trip(&rig.machine);
    for number in 1..=3 {
        assert_eq!(rig.scheduled_jobs(), [id(number)]);
        rig.run(number, true);
    }
}

#[test]
fn callback_waits_for_a_retried_batch_member() {
    let mut rig = rig();
    rig.submit_all([callback(1), member(2, 1), member(3, 1)]);
    close(&mut rig, 1);
    rig.run(2, false);
    rig.retry(2);
    assert_eq!(members(&rig, 1), Members { open: 2, closed: true, ..Members::default() });
    rig.run(3, true);
    assert_eq!(rig.scheduled_jobs(), [id(2)]);
    rig.run(2, true);
    assert_eq!(rig.scheduled_jobs(), [id(1)]);
    assert_eq!(members(&rig, 1).completed, 2);
}

#[test]
fn cancelled_batch_callback_rejects_new_members_and_waits_again_after_a_retry() {
    let mut rig = rig();
    rig.submit_all([callback(1), member(2, 1), dependent(9, &[1])]);
    cancel(&mut rig, 1);
    assert_eq!(rig.status(9), Status::Failed);
    assert_eq!(rig.status(2), Status::Pending, "its jobs go on");
    assert_eq!(rig.submit(member(3, 1)), SubmitOutcome::Untied(Untied::BatchEnded(id(1))));
    rig.retry(1);
    assert_eq!(rig.scheduled_jobs(), [id(2)]);
    rig.run(2, true);
    close(&mut rig, 1);
    assert_eq!(rig.scheduled_jobs(), [id(1)]);
    snapshot_round_trip(&rig.machine);
}

#[test]
fn batches_nest_and_a_callback_can_be_a_prerequisite() {
    let mut rig = rig();
    let inner = command_with(2, Options { hold: true, batch: Some(id(1)), ..Options::default() });
    rig.submit_all([callback(1), inner, member(3, 2), dependent(4, &[1])]);
    close(&mut rig, 1);
    close(&mut rig, 2);
    for next in [3, 2, 1, 4] {
        assert_eq!(rig.scheduled_jobs(), [id(next)]);
        rig.run(next, true);
    }
}

#[test]
fn member_that_depends_on_its_own_callback_is_rejected() {
    let mut rig = rig();
    rig.submit_all([callback(1), dependent(2, &[1]), dependent(3, &[2])]);
    for other in [1, 2, 3] {
        let SubmitOutcome::Invalid(text) = rig.submit(member_after(9, 1, &[other])) else {
            panic!("it was taken")
        };
        assert!(text.contains("a cycle") && text.contains(&id(other).to_string()), "{text}");
    }
    // Through another batch: 4 waits for its member 5, which waits for 1.
    rig.submit_all([callback(4), member_after(5, 4, &[1])]);
    assert!(matches!(rig.submit(member_after(9, 1, &[4])), SubmitOutcome::Invalid(_)));
    // Finished jobs are not part of any cycle.
    cancel(&mut rig, 2);
    assert_eq!(rig.status(3), Status::Failed);
    let options = Options {
        batch: Some(id(1)),
        after: ids(&[2]),
        after_failed: Some(AfterFailed::Run),
        ..Options::default()
    };
    rig.submit_all([command_with(9, options)]);
    snapshot_round_trip(&rig.machine);
}

#[test]
fn retry_that_would_create_a_cycle_is_rejected() {
    let mut rig = rig();
    // Job 3 is in batch 1 and waits for callback 2. Once cancelled, it blocks nothing.
    rig.submit_all([callback(1), callback(2), member_after(3, 1, &[2])]);
    cancel(&mut rig, 3);
    rig.submit_all([member_after(4, 2, &[1])]);
    assert_eq!(rig.retry(3), RetryOutcome::Cycle(id(2)));
    assert_eq!(rig.status(3), Status::Cancelled);
    close(&mut rig, 1);
    assert_eq!(rig.scheduled_jobs(), [id(1)]);
}

#[test]
fn search_for_a_cycle_is_bounded() {
    let mut rig = rig();
    rig.submit_all([command(1), callback(2)]);
    let many = CYCLE_JOBS_MAX as u64;
    for first in (0..many).step_by(256) {
        let jobs = (first..first + 256).map(|number| dependent(10 + number, &[2])).collect();
        rig.apply_unchecked(Command::SubmitJob(jobs));
    }
    // A job without prerequisites needs no cycle search.
    rig.submit_all([member_after(4, 2, &[1]), dependent(7, &[1]), dependent(8, &[2])]);
    let SubmitOutcome::Invalid(text) = rig.submit(member_after(5, 2, &[7])) else {
        panic!("it was taken")
    };
    assert!(text.contains("more than 4096"), "{text}");
    rig.submit_all([member(6, 2)]);
}

#[test]
fn reused_callback_id_ignores_earlier_members() {
    let mut rig = Rig::with_limits(Limits { id_kept_ms: 10, ..Default::default() });
    rig.register_command_worker("w", 8);
    rig.submit_all([callback(1), member(2, 1)]);
    cancel(&mut rig, 1);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    rig.now += 100;
    rig.apply(Command::Tick);
    rig.submit_all([callback(1), member(3, 1)]);
    rig.run(2, true);
    assert_eq!(members(&rig, 1), Members { open: 1, ..Members::default() });
    snapshot_round_trip(&rig.machine);
}

#[test]
fn waiting_job_names_its_prerequisites() {
    let mut rig = rig();
    rig.submit_all([command(1), command(2), dependent(3, &[1, 2]), callback(4), member(5, 4)]);
    rig.assign_one(2, "w", 1);
    let reasons = |rig: &Rig, number| rig.machine.why(id(number)).unwrap().reasons;
    let expected = Reason::After {
        job: id(2),
        status: Some(Status::Running),
        worker: Some(worker("w")),
        more: 1,
    };
    assert_eq!(reasons(&rig, 3)[0], expected, "the one that runs comes first");
    let batch = Reason::Batch { open: 1, submitted: 1, is_closed: false };
    assert_eq!(reasons(&rig, 4)[0], batch);
    assert!(!reasons(&rig, 4).contains(&Reason::Next));
}

#[test]
fn dependency_memory_is_counted_and_released() {
    let mut rig = rig();
    rig.submit_all([command(1), command(2)]);
    let before = rig.machine.resident_bytes();
    let options = dependent(3, &[1, 2]).options;
    let new = NewJob { options, ..payload(3, "default", b"x") };
    let weight = crate::queue::job::weight(&new);
    rig.submit_all([new]);
    assert_eq!(rig.machine.resident_bytes() - before, weight);
    cancel(&mut rig, 3);
    rig.apply(Command::PurgeJob(vec![id(3)]));
    assert!(rig.machine.resident_bytes() <= before + 160, "but for the id");
}

#[test]
fn outcome_of_a_purged_prerequisite_is_remembered_from_feature_level_6() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 4);
    rig.submit_commands(1..=4);
    for number in 1..=3 {
        let fence = rig.assign_one(number, "w", 1);
        rig.report(update(number, fence, number < 3));
    }
    rig.cancel(4);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    rig.raise_level(Level::CORRECTIONS);
    rig.apply(Command::PurgeJob(vec![id(2), id(3), id(4)]));
    rig.restore();
    assert_eq!(
        rig.submit(dependent(11, &[1])),
        SubmitOutcome::Untied(Untied::NoPrerequisite(id(1)))
    );
    rig.submit(dependent(12, &[2]));
    rig.submit(dependent(13, &[2, 3]));
    rig.submit(dependent_with_policy(14, &[4], AfterFailed::Cancel));
    rig.submit(dependent_with_policy(15, &[3], AfterFailed::Run));
    assert_eq!((rig.status(13), rig.status(14)), (Status::Failed, Status::Cancelled));
    assert_eq!(rig.scheduled_jobs(), [id(12), id(15)]);
    snapshot_round_trip(&rig.machine);
}
