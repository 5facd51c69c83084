//! A completed array keeps its elements, in room that nothing else needs.

use std::ops::Range;

use bytes::Bytes;

use crate::jobs::command::{Command, Limits, Pair, StatusUpdate, SubmitOutcome};
use crate::jobs::dependencies::JobIds;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::{NewJob, Status, Verdict};
use crate::jobs::options::{Options, Setup};
use crate::jobs::queue_rules::{QueueChange, RULE_KEEPS_MS, Retain};
use crate::queue::tests::builders::{command, command_with, id, pair, verdict};
use crate::queue::tests::rig::Rig;
use crate::types::{JobId, Level, QueueName};

const ARRAY: u64 = 1;

const READER: u64 = 9;

/// The budget of `small_rig` has room for six results of this size.
const RESULT_BYTES: usize = 15_000;

const LEVELS: [Level; 2] = [Level::ELEMENTS, Level::ARRAY_RESULTS];

fn rig(level: Level, limits: Limits) -> Rig {
    let mut rig = Rig::with_round_trips(level).with_worker(4);
    rig.apply(Command::SetLimits(limits));
    rig
}

fn small_limits(finished_count_max: u64) -> Limits {
    Limits { finished_count_max, resident_bytes_max: 400_000, ..Limits::default() }
}

fn small_rig(level: Level) -> Rig {
    rig(level, small_limits(2))
}

fn complete(rig: &mut Rig, job: JobId, result_bytes: usize) {
    assert_eq!(rig.assign(vec![Pair { job, ..pair(0, "w", 1) }]), 1);
    let fence = rig.machine.job(job).unwrap().fence().unwrap();
    let verdict = Verdict { output: Bytes::from(vec![b'x'; result_bytes]), ..verdict(true) };
    rig.report(StatusUpdate { job, fence, verdict });
}

fn submit_array(rig: &mut Rig, array: u64, size: u32) {
    let setup = Setup { array_size: Some(size), ..Setup::default() }.shared();
    rig.submit_all([command_with(array, Options { hold: true, setup, ..Options::default() })]);
    let element = command_with(0, Options { batch: Some(id(array)), ..Options::default() });
    let ids = (0..size).map(|position| element_id(id(array), position.into()));
    rig.submit_all(ids.map(|id| NewJob { id, ..element.clone() }));
}

fn complete_elements(rig: &mut Rig, array: u64, positions: Range<u64>, result_bytes: usize) {
    positions.for_each(|position| complete(rig, element_id(id(array), position), result_bytes));
    rig.apply_due_work();
}

fn run_array(rig: &mut Rig, array: u64, size: u32, result_bytes: usize) {
    submit_array(rig, array, size);
    complete_elements(rig, array, 0..size.into(), result_bytes);
    assert_eq!(rig.status(array), Status::Completed);
}

fn stored_element_count(rig: &Rig, array: u64) -> usize {
    (0..200).filter(|at| rig.machine.job(element_id(id(array), *at)).is_some()).count()
}

fn submit_reader(rig: &mut Rig, inputs: impl IntoIterator<Item = u64>) {
    let after = JobIds::new(inputs.into_iter().map(id).collect::<Vec<_>>());
    rig.submit_all([command_with(READER, Options { after, ..Options::default() })]);
}

#[test]
fn elements_are_kept_as_long_as_their_array_under_every_retention_limit() {
    let age_ms = 10 * RULE_KEEPS_MS;
    let limits = |limits| Command::SetLimits(limits);
    let rule = |rule| Command::ChangeQueue(QueueName::default(), QueueChange::Retain(Some(rule)));
    for change in [
        limits(Limits { finished_count_max: 1, ..Limits::default() }),
        limits(Limits { finished_bytes_max: 3_000, ..Limits::default() }),
        limits(Limits { finished_age_ms_max: age_ms, ..Limits::default() }),
        rule(Retain { count: Some(1), ..Retain::default() }),
        rule(Retain { age_ms: Some(age_ms), ..Retain::default() }),
    ] {
        for level in LEVELS {
            let rig = &mut rig(level, Limits::default());
            rig.apply(change.clone());
            submit_array(rig, ARRAY, 5);
            complete_elements(rig, ARRAY, 0..4, 2_000);
            rig.advance_clock(2 * age_ms);
            complete_elements(rig, ARRAY, 4..5, 2_000);
            rig.advance_clock(2 * RULE_KEEPS_MS);
            rig.apply_due_work();
            assert_eq!(rig.status(ARRAY), Status::Completed);
            assert_eq!(
                stored_element_count(rig, ARRAY) == 5,
                level == Level::ARRAY_RESULTS,
                "{change:?}"
            );

            rig.submit_commands([2]);
            complete(rig, id(2), 2_000);
            rig.advance_clock(2 * age_ms);
            rig.apply_due_work();
            assert!(rig.machine.job(id(ARRAY)).is_none(), "{change:?}");
            assert_eq!(stored_element_count(rig, ARRAY), 0, "{change:?}");
        }
    }
}

#[test]
fn array_purge_removes_retained_elements_over_several_entries() {
    let limits = Limits { finished_count_max: 1, ..Limits::default() };
    let rig = &mut rig(Level::ARRAY_RESULTS, limits).unchecked();
    run_array(rig, ARRAY, 200, 0);
    rig.apply(Command::PurgeJob(vec![id(ARRAY)]));
    assert!((100..200).contains(&stored_element_count(rig, ARRAY)));
    rig.machine.assert_consistent();
    rig.restore();
    rig.apply_due_work();
    assert_eq!(stored_element_count(rig, ARRAY), 0);
}

#[test]
fn retained_elements_are_evicted_before_inputs_of_other_jobs() {
    for is_failed in [false, true] {
        let rig = &mut rig(Level::ARRAY_RESULTS, small_limits(100));
        rig.submit_commands(10..14);
        submit_reader(rig, 10..14);
        (10..14).for_each(|number| complete(rig, id(number), RESULT_BYTES));
        if is_failed {
            rig.run(READER, false);
        }
        run_array(rig, ARRAY, 6, RESULT_BYTES);
        rig.apply(Command::SetLimits(small_limits(1)));
        rig.apply_due_work();
        assert!((10..14).all(|number| rig.machine.job(id(number)).is_some()));
        assert_eq!(stored_element_count(rig, ARRAY), 2);
    }
}

#[test]
fn retaining_a_new_input_evicts_a_retained_array_element() {
    for is_failed in [false, true] {
        let rig = &mut rig(Level::ARRAY_RESULTS, small_limits(1));
        run_array(rig, ARRAY, 6, RESULT_BYTES);
        rig.apply(Command::SetLimits(small_limits(100)));
        rig.submit_commands(10..14);
        submit_reader(rig, 10..14);
        (10..14).for_each(|number| complete(rig, id(number), RESULT_BYTES));
        if is_failed {
            rig.run(READER, false);
        }
        assert_eq!(stored_element_count(rig, ARRAY), 6);
        // The first try makes room, and the second one retains the input.
        rig.apply(Command::DropJob((10..14).flat_map(|number| [id(number); 2]).collect()));
        assert!((10..14).all(|number| rig.machine.job(id(number)).is_some()));
        assert_eq!(stored_element_count(rig, ARRAY), 2);
    }
}

#[test]
fn oldest_retained_elements_are_evicted_when_the_budget_is_full() {
    let rig = &mut rig(Level::ARRAY_RESULTS, small_limits(100));
    run_array(rig, ARRAY, 6, RESULT_BYTES);
    rig.apply(Command::SetLimits(small_limits(1)));
    assert_eq!(stored_element_count(rig, ARRAY), 6);
    rig.apply(Command::SetLimits(small_limits(100)));
    run_array(rig, 2, 4, RESULT_BYTES);
    assert_eq!((stored_element_count(rig, ARRAY), stored_element_count(rig, 2)), (6, 4));
    submit_array(rig, 3, 9);
    complete_elements(rig, 3, 0..9, RESULT_BYTES);
    assert_eq!((stored_element_count(rig, ARRAY), stored_element_count(rig, 3)), (0, 9));
}

#[test]
fn retained_elements_do_not_reduce_submit_capacity() {
    let accepted = LEVELS.map(|level| {
        let rig = &mut rig(level, small_limits(1)).unchecked();
        run_array(rig, ARRAY, 40, 1_500);
        rig.advance_clock(Limits::default().id_kept_ms + 1);
        assert_eq!(stored_element_count(rig, ARRAY), if level == Level::ELEMENTS { 0 } else { 40 });
        let is_accepted = |number: &u64| {
            let outcome = rig.submit(command(*number));
            assert!(rig.machine.memory_bytes() <= 400_000);
            outcome == SubmitOutcome::Created
        };
        let accepted = (100..).take_while(is_accepted).count();
        rig.machine.assert_consistent();
        assert_eq!(stored_element_count(rig, ARRAY), 0);
        accepted
    });
    assert_eq!(accepted[0], accepted[1]);
}

#[test]
fn new_dependent_protects_retained_array_elements_from_eviction() {
    let rig = &mut small_rig(Level::ARRAY_RESULTS);
    run_array(rig, ARRAY, 5, RESULT_BYTES);
    submit_reader(rig, [ARRAY]);
    let spares = rig.machine.oldest_retained_elements(usize::MAX);
    assert_eq!(spares.len(), 4);
    rig.apply(Command::DropJob(spares));
    assert_eq!(
        (stored_element_count(rig, ARRAY), rig.machine.oldest_retained_elements(1)),
        (5, vec![])
    );
}

#[test]
fn lower_memory_limit_or_memory_shortage_evicts_retained_array_elements() {
    let rig = &mut rig(Level::ARRAY_RESULTS, small_limits(1));
    run_array(rig, ARRAY, 6, RESULT_BYTES);
    rig.apply(Command::SetLimits(Limits { resident_bytes_max: 200_000, ..small_limits(1) }));
    assert_eq!(stored_element_count(rig, ARRAY), 3);
    rig.apply(Command::DropJob(rig.machine.oldest_retained_elements(2)));
    assert_eq!(stored_element_count(rig, ARRAY), 1);
    assert!(rig.machine.job(element_id(id(ARRAY), 5)).is_some());
}
