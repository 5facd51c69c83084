//! An array's limit bounds its running and stopping elements.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::jobs::bulk::UpdateTarget;
use crate::jobs::command::{Command, Outcome, Pair, StatusUpdate, SubmitOutcome};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::groups::{ExceptionChange, GroupRuleChange};
use crate::jobs::job::correction::Correction;
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::{Options, Setup};
use crate::queue::step_counter;
use crate::queue::tests::builders::{command_with, id, pair, verdict};
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::exceptions::change_exception;
use crate::queue::tests::scheduler::fleet::owned_by;
use crate::types::{JobId, Level, QueueName};

const ARRAY: u64 = 1;

fn element(position: u64) -> JobId {
    element_id(id(ARRAY), position)
}

fn array_job(array_size: Option<u32>, array_limit: Option<u32>) -> NewJob {
    let setup = Setup { array_size, array_limit, ..Setup::default() }.shared();
    command_with(ARRAY, Options { hold: true, setup, ..Options::default() })
}

/// A limit of 0 means none. Only a small array is checked after each entry.
fn rig_with_array(size: u32, limit: u32, options: impl Fn(u64) -> Options) -> Rig {
    let rig = Rig::with_round_trips(Level::OWNERS).with_worker(8);
    let mut rig = if size > 20 { rig.unchecked() } else { rig };
    rig.submit_all([array_job(Some(size), (limit > 0).then_some(limit))]);
    let job = |at| NewJob {
        id: element(at),
        ..command_with(0, Options { batch: Some(id(ARRAY)), ..options(at) })
    };
    rig.apply(Command::SubmitJob((0..u64::from(size)).map(job).collect()));
    rig
}

fn set_limit(rig: &mut Rig, job: JobId, limit: u32) -> bool {
    let correction = Box::new(Correction { array_limit: Some(limit), ..Correction::default() });
    rig.apply(Command::UpdateJobs(vec![job], correction, UpdateTarget::Pending))
        == Outcome::JobsChanged(vec![Ok(())])
}

/// Applies the scheduler's choice, and returns the positions of the elements that start.
fn start(rig: &mut Rig) -> Vec<u64> {
    let pairs = rig.schedule();
    assert_eq!(rig.assign(pairs.clone()), pairs.len());
    pairs.iter().map(|it| rig.machine.job(it.job).unwrap().sequence - 2).collect()
}

fn try_assign(rig: &mut Rig, position: u64) -> bool {
    rig.assign(vec![Pair { job: element(position), ..pair(0, "w", 1) }]) == 1
}

/// Reports an element's latest attempt, if it has one.
fn report(rig: &mut Rig, position: u64, completed: bool) {
    let job = element(position);
    if let Some(fence) = rig.machine.job(job).unwrap().fence() {
        rig.report(StatusUpdate { job, fence, verdict: verdict(completed) });
    }
}

fn reasons(rig: &Rig, position: u64) -> Vec<String> {
    rig.machine.explain_job(element(position)).unwrap().wire_reasons().map(|it| it.reason).collect()
}

fn with_retry(_: u64) -> Options {
    Options { retries: 1, ..Options::default() }
}

#[test]
fn retried_and_stopping_elements_obey_the_array_concurrency_limit() {
    let rig = &mut rig_with_array(6, 2, with_retry);
    assert_eq!(start(rig), [0, 1]);
    assert_eq!(reasons(rig, 2), ["array_at_limit"]);
    report(rig, 0, false);
    assert_eq!(start(rig), [2]);
    rig.advance_clock(5000);
    rig.apply(Command::CancelJob(vec![element(1)]));
    assert_eq!(start(rig), NONE);
    report(rig, 1, false);
    assert_eq!(start(rig), [0]);
    rig.apply(Command::retrying(vec![element(1)]));
    assert_eq!(start(rig), NONE);
    report(rig, 0, true);
    assert_eq!(start(rig), [1]);
}

#[test]
fn update_adds_raises_lowers_and_removes_an_arrays_concurrency_limit() {
    let rig = &mut rig_with_array(1000, 0, with_retry);
    assert!(try_assign(rig, 0) && set_limit(rig, id(ARRAY), 1));
    assert!(!try_assign(rig, 1), "the limit applies before every element is held");
    rig.restore();
    assert_eq!(rig.apply_due_work(), 2);
    assert!(set_limit(rig, id(ARRAY), 3));
    assert_eq!(start(rig), [1, 2]);
    assert!(set_limit(rig, id(ARRAY), 2));
    report(rig, 0, true);
    assert_eq!(start(rig), NONE);
    assert!(set_limit(rig, id(ARRAY), 0));
    assert_eq!(rig.apply_due_work(), 3);
    assert_eq!((start(rig).len(), rig.machine.counts().held), (6, 1));
}

#[test]
fn array_limit_must_be_positive_and_applies_only_to_arrays() {
    let rig = &mut Rig::with_round_trips(Level::OWNERS);
    for job in [array_job(Some(3), Some(0)), array_job(None, Some(1))] {
        assert!(matches!(rig.submit(job), SubmitOutcome::Invalid(_)));
    }
    rig.submit_commands([2]);
    assert!(!set_limit(rig, id(2), 1));
    assert!(!set_limit(&mut rig_with_array(3, 1, with_retry), element(1), 2));
}

#[test]
fn suspended_element_does_not_count_towards_the_array_limit() {
    for (sleep, reason) in [(false, "waiting"), (true, "sleeping")] {
        let rig = &mut rig_with_array(3, 1, with_retry);
        start(rig);
        report(rig, 0, false);
        rig.advance_clock(5000);
        assert_eq!(start(rig), [0]);
        let (job, name) = (element(0), "go".into());
        let fence = rig.machine.job(job).unwrap().fence().unwrap();
        let wait = WaitRequest {
            job,
            fence,
            name,
            timeout_ms: 500,
            sleep,
            stop: true,
            call: 1,
            signal: None,
        };
        rig.apply(Command::Wait(Box::new(wait), None));
        let until_ms = rig.now + 500;
        assert_eq!(start(rig), NONE);
        report(rig, 0, false);
        assert_eq!(start(rig), [1]);
        assert_eq!(reasons(rig, 0), [reason]);
        let keys = rig.machine.explain_job(job).unwrap().wire_reasons().next().unwrap();
        assert_eq!((keys.name.as_deref(), keys.until_ms.unwrap().0), (Some("go"), until_ms));
        rig.advance_clock(500);
        assert_eq!(reasons(rig, 0), ["array_at_limit"]);
        report(rig, 1, true);
        assert_eq!(start(rig), [0]);
    }
}

/// Runs an array with a limit of 5, and continues from a snapshot halfway, as a new leader may.
fn steps_per_element(size: u32) -> u64 {
    let before = step_counter::total_steps();
    let rig = &mut rig_with_array(size, 5, |_| owned_by("ann", Options::default()));
    for round in 0..size / 5 {
        let started = start(rig);
        assert_eq!(started.len(), 5);
        if round == size / 10 {
            rig.restore();
        }
        started.into_iter().for_each(|position| report(rig, position, true));
    }
    assert_eq!(rig.status(ARRAY), Status::Completed);
    (step_counter::total_steps() - before) / u64::from(size)
}

#[test]
fn cost_per_element_is_independent_of_the_array_size() {
    let size = std::env::var("RAFTQ_ENTRY_JOBS").map_or(2000, |it| it.parse().expect("a number"));
    let (small, large) = (steps_per_element(size / 10), steps_per_element(size));
    println!("steps per element: {small} with {} elements, {large} with {size}", size / 10);
    assert!(large <= small + small / 20);
}

/// Counts the running and stopping attempts among these elements.
fn active_count(rig: &Rig, positions: impl Iterator<Item = u64>) -> usize {
    let machine = &rig.machine;
    let is_active = |job: &JobId| {
        machine.status_of(*job) == Some(Status::Running)
            || machine.stopping_attempts().get(*job).is_some()
    };
    positions.map(element).filter(is_active).count()
}

/// Even and odd elements have different owners, and every third waits for its predecessor.
fn mixed_options(at: u64) -> Options {
    let previous = (at % 3 == 2).then(|| element(at - 1));
    let (after, after_failed) = (JobIds::new(previous), previous.map(|_| AfterFailed::Run));
    let priority = if at == 6 { 9 } else { 5 };
    owned_by(&(at % 2).to_string(), Options { after, after_failed, priority, ..with_retry(at) })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(32)
    })]

    #[test]
    fn random_operations_respect_limits_and_finish_the_array(
        is_ordered in any::<bool>(),
        steps in prop::collection::vec((0..10_u8, 0..8_u64, 0..4_u32), 20..60),
    ) {
        let rig = &mut rig_with_array(8, 2, mixed_options);
        let rule = match is_ordered {
            true => GroupRuleChange::OrderedLimit(2),
            false => GroupRuleChange::Limit(Some(2)),
        };
        rig.apply(Command::ChangeGroupRules(QueueName::default(), rule));
        // The limits of the two owners and of the array. 0 means none.
        let mut limits = [2, 2, 2];
        let counts = |rig: &Rig| {
            [(0, 2), (1, 2), (0, 1)].map(|(first, by)| active_count(rig, (first..8).step_by(by)))
        };
        for (kind, at, limit) in steps {
            let before = counts(rig);
            match kind {
                0 | 1 => report(rig, at, limit == 0),
                2 => _ = rig.apply(Command::CancelJob(vec![element(at)])),
                3 => _ = rig.apply(Command::retrying(vec![element(at)])),
                4 => rig.advance_clock(2000),
                5 if set_limit(rig, id(ARRAY), limit) => limits[2] = limit,
                6 => {
                    let change = ExceptionChange::Limit((limit > 0).then_some(limit));
                    prop_assert!(change_exception(rig, "0", change));
                    limits[0] = limit;
                }
                7 => _ = try_assign(rig, at),
                _ => _ = rig.assign(rig.schedule()),
            }
            for ((after, before), limit) in counts(rig).into_iter().zip(before).zip(limits) {
                prop_assert!(limit == 0 || after <= before.max(limit as usize));
            }
        }
        set_limit(rig, id(ARRAY), 1);
        let rig = &mut rig.clone().unchecked();
        for _ in 0..16 {
            (0..8).for_each(|at| report(rig, at, true));
            rig.advance_clock(5000);
            rig.assign(rig.schedule());
        }
        prop_assert!(rig.status(ARRAY).is_final());
    }
}
