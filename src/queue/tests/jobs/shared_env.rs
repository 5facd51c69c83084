//! An array's common variables are stored once, and no client can tell.

use std::ops::Range;

use proptest::prelude::*;

use crate::jobs::bulk::UpdateTarget;
use crate::jobs::command::{Command, Limits, Outcome, Pair, Stamped, StatusUpdate, SubmitOutcome};
use crate::jobs::dependencies::JobIds;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::NewJob;
use crate::jobs::job::correction::Correction;
use crate::jobs::options::{Options, Setup};
use crate::queue::codec;
use crate::queue::tests::builders::{command_with, id, pair, verdict, worker};
use crate::queue::tests::rig::{Rig, records};
use crate::types::{Fence, Incarnation, JobId, Level, Millis};

const ARRAY: u64 = 1;

const VALUE_BYTES: usize = 50_000;

fn rig_with_array(level: Level, size: u32) -> Rig {
    let mut rig = Rig::with_round_trips(level).with_worker(4);
    let setup = Setup { array_size: Some(size), ..Setup::default() }.shared();
    rig.submit_all([command_with(ARRAY, Options { hold: true, setup, ..Options::default() })]);
    rig
}

fn element(position: u64, env: impl IntoIterator<Item = (String, String)>) -> NewJob {
    let setup = Setup { env: env.into_iter().collect(), ..Setup::default() }.shared();
    let job = command_with(0, Options { batch: Some(id(ARRAY)), setup, ..Options::default() });
    NewJob { id: element_id(id(ARRAY), position), ..job }
}

fn large_elements(positions: Range<u64>) -> Vec<NewJob> {
    let env = |at: u64| [("LARGE".into(), "x".repeat(VALUE_BYTES)), ("I".into(), at.to_string())];
    positions.map(|at| element(at, env(at))).collect()
}

fn element_ids(positions: Range<u64>) -> Vec<JobId> {
    positions.map(|at| element_id(id(ARRAY), at)).collect()
}

/// Submits new jobs as a leader does, and returns the length of the entry.
fn submit(rig: &mut Rig, jobs: Vec<NewJob>) -> usize {
    let created = Outcome::SubmittedAtomic(Ok(vec![true; jobs.len()]));
    let stamped = Stamped { now: Millis(1), command: rig.machine.atomic_submit_command(jobs) };
    let entry = codec::encode(&stamped);
    assert_eq!(codec::decode(&entry).unwrap(), stamped);
    assert_eq!(rig.apply(stamped.command), created);
    entry.len()
}

/// Runs an element, and checks that its worker gets the submitted variables.
fn run(rig: &mut Rig, element: &NewJob, completed: bool) {
    assert_eq!(rig.assign(vec![Pair { job: element.id, ..pair(0, "w", 1) }]), 1);
    let assigned = rig.machine.assignments(&worker("w"), Incarnation(1), Fence(0), 1).remove(0);
    let env = |setup: Option<&Setup>| setup.unwrap_or(Setup::NONE).env.clone();
    assert_eq!(
        env(assigned.setup.as_deref()),
        env(element.options.as_ref().unwrap().setup.as_deref())
    );
    rig.report(StatusUpdate {
        job: element.id,
        fence: assigned.fence,
        verdict: verdict(completed),
    });
}

#[test]
fn log_memory_and_snapshot_have_one_copy_from_level_11() {
    for (level, copies) in [(Level::ELEMENTS, 7), (Level::SHARED_ENV, 1)] {
        let mut rig = rig_with_array(level, 7);
        let log = [0..3, 3..4, 4..7].map(|it| submit(&mut rig, large_elements(it))).iter().sum();
        let memory = usize::try_from(rig.machine.indexes.bytes()).unwrap();
        let snapshot = records(&rig.machine).concat().len();
        assert_eq!([log, memory, snapshot].map(|bytes| bytes / VALUE_BYTES), [copies; 3]);
    }
}

#[test]
fn updated_element_keeps_its_variables_after_the_array_is_purged() {
    let (mut rig, elements) = (rig_with_array(Level::SHARED_ENV, 2), large_elements(0..2));
    submit(&mut rig, elements.clone());
    run(&mut rig, &elements[0], true);
    run(&mut rig, &elements[1], false);
    rig.apply(Command::PurgeJob(vec![id(ARRAY), elements[0].id]));
    assert_eq!(rig.machine.jobs.len(), 1);
    let correction = Correction { timeout_ms: Some(9000), ..Correction::default() };
    rig.apply(Command::UpdateJobs(element_ids(1..2), correction.into(), UpdateTarget::ForRetry));
    rig.restore();
    assert_eq!(rig.machine.job(elements[1].id).unwrap().options().timeout_ms, Some(9000));
    assert_eq!(rig.submit(elements[1].clone()), SubmitOutcome::Known);
    rig.apply(Command::retrying(element_ids(1..2)));
    run(&mut rig, &elements[1], true);
    rig.apply(Command::PurgeJob(element_ids(1..2)));
    assert_eq!(rig.machine.indexes.bytes(), 0);
}

#[test]
fn entry_that_refers_to_purged_variables_submits_nothing() {
    let mut rig = rig_with_array(Level::SHARED_ENV, 4);
    submit(&mut rig, large_elements(0..2));
    let proposed = rig.machine.atomic_submit_command(large_elements(2..4));
    rig.apply(Command::CancelJob(element_ids(0..2)));
    rig.apply(Command::PurgeJob(element_ids(0..2)));
    assert_eq!(rig.apply(proposed), Outcome::SharedEnvPurged);
    submit(&mut rig, large_elements(2..4));
    run(&mut rig, &large_elements(2..3)[0], true);
}

#[test]
fn shared_variables_count_toward_retention_once_all_elements_finish() {
    for completed in [true, false] {
        let (mut rig, elements) = (rig_with_array(Level::SHARED_ENV, 2), large_elements(0..2));
        let bytes = VALUE_BYTES as u64;
        rig.apply(Command::SetLimits(Limits {
            finished_bytes_max: bytes,
            dead_bytes_max: bytes,
            ..Limits::default()
        }));
        submit(&mut rig, elements.clone());
        run(&mut rig, &elements[0], completed);
        assert!(rig.machine.job(elements[0].id).is_some());
        run(&mut rig, &elements[1], completed);
        // Retention keeps the elements for as long as their array exists.
        rig.apply(Command::PurgeJob(vec![id(ARRAY)]));
        rig.apply_due_work();
        assert!(rig.machine.indexes.bytes() < bytes);
    }
}

#[test]
fn shared_variables_count_toward_the_memory_limit() {
    let mut rig = rig_with_array(Level::SHARED_ENV, 2);
    rig.apply(Command::SetLimits(Limits {
        resident_bytes_max: VALUE_BYTES as u64,
        ..Limits::default()
    }));
    let command = rig.machine.atomic_submit_command(large_elements(0..2));
    let Outcome::SubmittedAtomic(Err(rejected)) = rig.apply(command) else { panic!("accepted") };
    assert_eq!(rejected.outcome, SubmitOutcome::Exhausted);
    assert_eq!(rig.machine.indexes.shared_envs().total_bytes(), 0);
}

#[test]
fn shared_variables_count_once_toward_the_budget_of_retained_inputs() {
    // The budget is a quarter of the memory limit.
    for (budget, kept) in [(VALUE_BYTES, 0), (VALUE_BYTES * 3 / 2, 3)] {
        let (mut rig, elements) = (rig_with_array(Level::SHARED_ENV, 3), large_elements(0..3));
        let resident_bytes_max = 4 * budget as u64;
        rig.apply(Command::SetLimits(Limits {
            resident_bytes_max,
            finished_count_max: 0,
            ..Limits::default()
        }));
        rig.submit_all([command_with(
            2,
            Options { after: JobIds::new([id(ARRAY)]), ..Options::default() },
        )]);
        submit(&mut rig, elements.clone());
        elements.iter().for_each(|element| run(&mut rig, element, true));
        rig.apply_due_work();
        assert_eq!(elements.iter().filter_map(|it| rig.machine.job(it.id)).count(), kept);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn sharing_changes_no_view_assignment_or_identity(
        // More than 128 variables have another encoding.
        inherited in prop_oneof![0..3, 126..130],
        own in prop::collection::vec(prop::collection::vec(("A|M1|Z", "|=é"), 0..3), 6),
        per_request in 1..5_usize,
    ) {
        let inherited = || (0..inherited).map(|at: i32| (format!("M{at}"), "a=b".to_owned()));
        let elements: Vec<NewJob> =
            (0..).zip(own).map(|(at, own)| element(at, inherited().chain(own))).collect();
        let mut rig = rig_with_array(Level::SHARED_ENV, 6);
        for request in elements.chunks(per_request) {
            submit(&mut rig, request.to_vec());
        }
        rig.restore();
        let repeated = rig.machine.atomic_submit_command(elements.clone());
        for command in [repeated, Command::SubmitAtomic(elements.clone(), None)] {
            assert_eq!(rig.apply(command), Outcome::SubmittedAtomic(Ok(vec![false; 6])));
        }
        for element in &elements {
            assert_eq!(rig.machine.job(element.id).unwrap().view(true).options, element.options);
            run(&mut rig, element, true);
        }
    }
}
