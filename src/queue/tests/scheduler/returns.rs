//! Where a job goes after a worker has returned it.

use std::collections::BTreeSet;

use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, Setup};
use crate::queue::tests::scheduler::fleet::{Fleet, host, in_group, sized_options};

const UNKNOWN: &str = "this worker does not know the task refund";
const DELAY: NextStep = NextStep::RetryAfter(0);

/// Creates idle workers, and a canary that runs job 1 in one of its slots.
fn with_canary(old: usize, slots: u32) -> Fleet {
    let mut fleet = Fleet::unchecked();
    fleet.register("canary", &host(slots, &[]));
    fleet.submit("q", Options::default());
    fleet.start();
    (0..old).for_each(|number| fleet.register(&format!("old{number}"), &host(8, &[])));
    fleet
}

/// Starts a job, ends its attempt, and returns its worker.
fn run_one_attempt(fleet: &mut Fleet, job: u64, error: &str, next: NextStep) -> String {
    assert_eq!(fleet.start(), [job]);
    let worker = fleet.worker_of(job).to_owned();
    assert!(fleet.rig.try_report(job, Verdict::failed(error.into()), next));
    worker
}

#[test]
fn declined_job_tries_each_worker_once_before_repeating() {
    for options in [Options::default(), sized_options(2, &[]), in_group("g", Options::default())] {
        let mut fleet = with_canary(40, 8);
        let job = fleet.submit("q", options);
        let mut next = || run_one_attempt(&mut fleet, job, UNKNOWN, DELAY);
        assert_eq!((0..40).map(|_| next()).collect::<BTreeSet<_>>().len(), 40);
        assert_eq!([next(), next()], ["canary", "old0"]);
    }
}

#[test]
fn job_avoids_its_previous_worker_only_if_that_worker_declined_it() {
    let long = format!("{}: waiting for another version", "€".repeat(100));
    for (error, next, expected) in [
        ("unknown field 'cents': waiting for another version", DELAY, "canary"),
        (&long, DELAY, "canary"),
        ("the job needs version 2 of refund, not 1", DELAY, "canary"),
        ("the job belongs to another application (shop): give each its own queue", DELAY, "canary"),
        ("cannot start a process for the task: ImportError", DELAY, "canary"),
        (UNKNOWN, NextStep::Unstarted, "canary"),
        (UNKNOWN, NextStep::Usual, "old0"),
        ("status 429", DELAY, "old0"),
        ("its worker was stopped", NextStep::Interrupted, "old0"),
    ] {
        let mut fleet = with_canary(1, 8);
        let at_most_once = next == NextStep::Unstarted;
        let setup = Setup { at_most_once, ..Setup::default() }.shared();
        let retries = u32::from(!at_most_once);
        let job =
            fleet.submit("q", Options { retries, setup, backoff_ms: 0, ..Options::default() });
        let workers = [(); 2].map(|()| run_one_attempt(&mut fleet, job, error, next));
        assert_eq!(workers, ["old0", expected], "{error}");
    }
}

#[test]
fn ordinary_failure_after_a_decline_is_retried_on_the_same_worker() {
    let mut fleet = with_canary(1, 8);
    let job = fleet.submit("q", Options { retries: 2, backoff_ms: 0, ..Options::default() });
    assert_eq!(run_one_attempt(&mut fleet, job, UNKNOWN, DELAY), "old0");
    let error = "a long error ".repeat(100);
    assert_eq!(
        [(); 2].map(|()| run_one_attempt(&mut fleet, job, &error, NextStep::Usual)),
        ["canary"; 2]
    );
}

#[test]
fn declined_job_reuses_its_worker_if_no_other_fits() {
    for slots in [1, 2] {
        let mut fleet = with_canary(1, slots);
        let job = fleet.submit("q", sized_options(slots, &[]));
        assert_eq!([(); 2].map(|()| run_one_attempt(&mut fleet, job, UNKNOWN, DELAY)), ["old0"; 2]);
    }
}

#[test]
fn decline_affects_no_other_job_or_restarted_worker() {
    let mut fleet = with_canary(1, 8);
    let job = fleet.submit("q", Options::default());
    run_one_attempt(&mut fleet, job, UNKNOWN, DELAY);
    fleet.submit("q", Options::default());
    let workers = |fleet: &mut Fleet| -> Vec<String> {
        fleet.schedule().iter().map(|pair| pair.worker.to_string()).collect()
    };
    assert_eq!(workers(&mut fleet), ["canary", "old0"]);
    fleet.register("old0", &host(8, &[]));
    assert_eq!(workers(&mut fleet)[0], "old0");
}
