//! An array's status follows its elements.

use proptest::prelude::*;

use crate::jobs::bulk::RetryMode;
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{
    Command, Limits, Outcome, Pair, RetryOutcome, StatusUpdate, SubmitOutcome,
};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::{Options, Setup};
use crate::jobs::reason::JobReason;
use crate::queue::tests::builders::{command_with, id, pair, verdict};
use crate::queue::tests::rig::Rig;
use crate::types::{Level, QueueName};

const ARRAY: u64 = 1;

const MERGE: u64 = 2;

fn element(position: u64) -> NewJob {
    let job = command_with(0, Options { batch: Some(id(ARRAY)), ..Options::default() });
    NewJob { id: element_id(id(ARRAY), position), ..job }
}

fn rig_with_array(size: u32, submitted: u64) -> Rig {
    let mut rig = Rig::with_round_trips(Level::PLACEMENT).with_worker(4);
    let setup = Setup { array_size: Some(size), ..Setup::default() }.shared();
    rig.submit_all([command_with(ARRAY, Options { hold: true, setup, ..Options::default() })]);
    rig.submit_all((0..submitted).map(element));
    rig
}

/// Runs an element if it is pending.
fn run(rig: &mut Rig, position: u64, completed: bool) {
    let job = element(position).id;
    if rig.assign(vec![Pair { job, ..pair(0, "w", 1) }]) == 1 {
        let fence = rig.machine.job(job).unwrap().fence().unwrap();
        rig.report(StatusUpdate { job, fence, verdict: verdict(completed) });
    }
}

#[test]
fn array_parent_needs_no_worker_and_has_no_task_name() {
    let mut rig = Rig::with_round_trips(Level::PLACEMENT);
    let setup = Setup { array_size: Some(1), ..Setup::default() }.shared();
    let meta = [("task", "sweep")].into_iter().collect();
    let options = Options { hold: true, setup, meta, ..Options::default() };
    rig.submit_all([command_with(ARRAY, options), element(0)]);
    let lacks_worker = |job| {
        let reasons = rig.machine.explain_job(job).unwrap().reasons;
        let mut own = reasons.iter().take_while(|it| !matches!(it, JobReason::Element { .. }));
        own.any(|it| matches!(it, JobReason::NoWorker { .. }))
    };
    assert_eq!([id(ARRAY), element(0).id].map(lacks_worker), [false, true]);
    assert_eq!(rig.job(ARRAY).task_name(), None);
}

/// Returns a cluster that keeps no finished job, with an array and the job that waits for it.
fn rig_with_array_and_reader(level: Level, size: u32, is_in_batch: bool) -> Rig {
    let mut rig = Rig::with_round_trips(level).with_worker(4);
    rig.apply(Command::SetLimits(Limits { finished_count_max: 0, ..Limits::default() }));
    let hold = Options { hold: true, ..Options::default() };
    let setup = Setup { array_size: Some(size), ..Setup::default() }.shared();
    let batch = is_in_batch.then(|| id(MERGE));
    let array = command_with(ARRAY, Options { setup, batch, ..hold.clone() });
    if is_in_batch {
        rig.submit_all([command_with(MERGE, hold), array]);
        rig.apply(Command::CloseBatch(id(MERGE)));
    } else {
        let after = JobIds::new([id(ARRAY)]);
        rig.submit_all([array, command_with(MERGE, Options { after, ..Options::default() })]);
    }
    rig.submit_all((0..size.into()).map(element));
    rig
}

fn stored_elements(rig: &Rig, size: u32) -> usize {
    (0..size.into()).filter(|position| rig.machine.job(element(*position).id).is_some()).count()
}

#[test]
fn elements_are_kept_until_the_dependent_of_their_array_completes() {
    for is_in_batch in [false, true] {
        for (level, kept) in [(Level::PLACEMENT, 0), (Level::ELEMENTS, 5)] {
            let rig = &mut rig_with_array_and_reader(level, 5, is_in_batch);
            (0..5).for_each(|position| run(rig, position, true));
            rig.apply_due_work();
            assert_eq!((rig.status(ARRAY), stored_elements(rig, 5)), (Status::Completed, kept));
            rig.run(MERGE, false);
            rig.apply_due_work();
            assert_eq!((rig.status(MERGE), stored_elements(rig, 5)), (Status::Failed, kept));
            rig.retry(MERGE);
            rig.run(MERGE, true);
            rig.apply_due_work();
            assert_eq!(stored_elements(rig, 5), 0);
        }
    }
}

#[test]
fn array_elements_are_marked_as_kept_for_a_dependent_over_several_entries() {
    let rig = &mut rig_with_array_and_reader(Level::ELEMENTS, 400, false).unchecked();
    (0..400).for_each(|position| run(rig, position, true));
    let is_passed_on = |rig: &Rig, position| {
        rig.machine.job(element(position).id).unwrap().retaining_dependent_id() == Some(id(MERGE))
    };
    let passed_on = |rig: &Rig| (0..400).filter(|position| is_passed_on(rig, *position)).count();
    assert!(passed_on(rig) < 100);
    assert!(rig.apply_due_work() < 10);
    assert_eq!(passed_on(rig), 400);
}

#[test]
fn only_the_array_and_its_direct_dependents_can_read_elements() {
    for is_in_batch in [false, true] {
        let rig = &mut rig_with_array_and_reader(Level::ELEMENTS, 1, is_in_batch);
        let after = JobIds::new([id(MERGE)]);
        rig.submit_all([command_with(3, Options { after, ..Options::default() })]);
        let element = rig.machine.job(element(0).id).unwrap();
        let reads = |number| rig.machine.is_input_of(element, rig.job(number));
        assert_eq!([ARRAY, MERGE, 3].map(reads), [true, true, false]);
    }
}

#[test]
fn dependent_failure_is_traced_to_the_failed_array_element() {
    let rig = &mut rig_with_array_and_reader(Level::ELEMENTS, 2, false);
    run(rig, 0, true);
    run(rig, 1, false);
    let failed = &**rig.machine.job(element(1).id).unwrap();
    let consequences = rig.machine.jobs_failed_because_of(&[failed]);
    assert_eq!(consequences.iter().map(|job| job.id).collect::<Vec<_>>(), [id(MERGE)]);
    assert_eq!(
        rig.machine.first_upstream_failure(rig.job(MERGE)).map(|job| job.id),
        Some(failed.id)
    );
}

#[test]
fn explain_counts_unsubmitted_array_elements() {
    let rig = rig_with_array(6, 2);
    let text = rig.reason(ARRAY, "array");
    assert!(text.contains("6 elements: 2 pending, 4 not submitted") && text.contains("--id"));
    assert!(
        rig.machine
            .explain_job(id(ARRAY))
            .unwrap()
            .wire_reasons()
            .all(|it| !it.text.contains("batch"))
    );
}

#[test]
fn explain_hides_details_of_an_element_in_another_queue() {
    let mut rig = rig_with_array(1, 0);
    rig.submit_all([NewJob { queue: QueueName::new("hidden").unwrap(), ..element(0) }]);
    let why = rig.machine.explain_job(id(ARRAY)).unwrap();
    assert_eq!(
        why.wire_reasons().map(|it| it.reason).collect::<Vec<_>>(),
        ["batch", "array", "element"]
    );
    assert!(why.wire_reasons().all(|it| !it.text.contains("hidden")));
}

#[test]
fn an_array_cannot_have_a_ttl() {
    let setup = Setup { array_size: Some(1), ..Setup::default() }.shared();
    let options = Options { hold: true, setup, ..Options::default() };
    assert_eq!(options.invalid_array_error(), None);
    let fault = Options { ttl_ms: Some(1_000), ..options }.invalid_array_error();
    assert!(fault.unwrap().contains("`ttl`"));
}

#[test]
fn partially_submitted_array_never_completes() {
    let rig = &mut rig_with_array(3, 1);
    run(rig, 0, true);
    rig.apply(Command::PurgeJob(vec![element(0).id]));
    assert_eq!(rig.status(ARRAY), Status::Pending);
    assert!(matches!(rig.submit(element(2)), SubmitOutcome::Invalid(_)), "out of order");
    rig.apply(Command::CloseBatch(id(ARRAY)));
    assert_eq!(rig.status(ARRAY), Status::Failed);
    assert_eq!(rig.error(ARRAY), "only 1 of 3 elements were submitted");
}

#[test]
fn retrying_an_array_without_its_elements_is_rejected() {
    let rig = &mut rig_with_array(1, 1);
    rig.submit_all([command_with(100, Options::default())]);
    rig.cancel(100);
    run(rig, 0, false);
    let Outcome::JobsChanged(results) = rig.apply(Command::retrying(vec![id(100), id(ARRAY)]))
    else {
        panic!("the request was not rejected")
    };
    assert!(matches!(results[..], [Err(_), Err(_)]), "{results:?}");
    assert_eq!([rig.status(ARRAY), rig.status(100)], [Status::Failed, Status::Cancelled]);
    let outcome = rig.apply(Command::retrying(vec![id(ARRAY), element(0).id]));
    assert_eq!(outcome, Outcome::Retried(vec![RetryOutcome::Retried; 2]));
}

#[test]
fn retrying_an_array_element_invalidates_checkpoints_of_dependents() {
    let rig = &mut rig_with_array(1, 1);
    let (after, after_failed) = (JobIds::new([id(ARRAY)]), Some(AfterFailed::Run));
    rig.submit_all([command_with(100, Options { after, after_failed, ..Options::default() })]);
    run(rig, 0, false);
    rig.assign_one(100, "w", 1);
    let step = CheckpointWrite::new(rig.attempt(100), Operation::SaveStep, "merge");
    rig.apply(Command::WriteCheckpoints(vec![step]));
    rig.finish(100, false);
    assert_eq!(rig.clone().retry(100), RetryOutcome::Retried);
    rig.apply(Command::retrying(vec![element(0).id]));
    run(rig, 0, true);
    assert_eq!(rig.status(ARRAY), Status::Completed);
    assert_eq!(rig.retry(100), RetryOutcome::Refused(Status::Failed));
}

#[test]
fn dependents_wait_until_a_cancelled_array_has_stopped() {
    let rig = &mut Rig::with_round_trips(Level::PLACEMENT).with_worker(4);
    let held = Options { hold: true, ..Options::default() };
    let after_failed = Some(AfterFailed::Run);
    let setup = Setup { array_size: Some(1), ..Setup::default() }.shared();
    let dependent = |number| {
        let after = JobIds::new([id(ARRAY)]);
        command_with(number, Options { after, after_failed, ..Options::default() })
    };
    rig.submit_all([
        command_with(100, Options { after_failed, ..held.clone() }),
        command_with(ARRAY, Options { batch: Some(id(100)), setup, ..held }),
        element(0),
        dependent(101),
    ]);
    rig.apply(Command::CloseBatch(id(100)));
    rig.cancel(101);
    let job = element(0).id;
    assert_eq!(rig.assign(vec![Pair { job, ..pair(0, "w", 1) }]), 1);
    let fence = rig.machine.job(job).unwrap().fence().unwrap();
    rig.apply(Command::CancelJob(vec![job, id(ARRAY)]));
    assert_eq!(rig.status(ARRAY), Status::Cancelled);
    assert_eq!(rig.retry(101), RetryOutcome::Retried);
    rig.submit_all([dependent(102)]);
    assert_eq!(rig.scheduled_jobs().len(), 0);
    rig.report(StatusUpdate { job, fence, verdict: verdict(false) });
    let mut started = rig.start_scheduled_jobs();
    started.sort_unstable();
    assert_eq!(started, [100, 101, 102]);
}

proptest! {
    #[test]
    fn array_status_is_derived_from_its_elements(steps in prop::collection::vec((0..6_u8, 0..2_u64), 0..16)) {
        let rig = &mut rig_with_array(2, 2);
        for (step, position) in steps {
            let ids = vec![element(position).id];
            match step {
                0 | 1 => run(rig, position, step == 0),
                2 => drop(rig.apply(Command::CancelJob(ids))),
                3 => drop(rig.apply(Command::retrying(ids))),
                4 => drop(rig.apply(Command::RetryJob(vec![id(ARRAY)], RetryMode::IGNORING_AFTER))),
                _ => drop(rig.apply(Command::CancelJob(vec![id(ARRAY)]))),
            }
            let all = [0, 1].map(|at| rig.machine.job(element(at).id).unwrap().status);
            let order = [Status::Pending, Status::Failed, Status::Cancelled, Status::Completed];
            let expected = order.into_iter().find(|it| all.contains(it)).unwrap();
            prop_assert_eq!(rig.status(ARRAY), expected);
            prop_assert!(!rig.scheduled_jobs().contains(&id(ARRAY)));
        }
    }
}
