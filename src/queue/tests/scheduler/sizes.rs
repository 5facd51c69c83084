//! Jobs of many sizes: what fits, that large jobs start, and what waiting jobs cost.

use std::collections::VecDeque;

use crate::jobs::job::Status;
use crate::jobs::lease::{Lease, ProcessId};
use crate::jobs::options::{Options, Setup};
use crate::queue::apply::resources::SIZES_MAX;
use crate::queue::scheduler::{BLOCKER_AGE_MS_MIN, Proposed, preassign_with_hints};
use crate::queue::step_counter;
use crate::queue::tests::builders::{id, number};
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::fleet::{Fleet, host, in_group, sized_options};
use crate::queue::tests::size::sample_or_full;
use crate::types::Level;

fn mem(mib: u64) -> Options {
    sized_options(1, &[("mem", mib)])
}

#[test]
fn job_fits_a_worker_by_its_exact_needs_not_by_its_size_class() {
    for group in ["", "g"] {
        let mut fleet = Fleet::with_round_trips();
        fleet.register("a", &host(8, &[("mem", 1000)]));
        // More sizes than a group has lines on offer.
        fleet.submit_all((1001..1100).rev().map(|mib| ("q".into(), in_group(group, mem(mib)))));
        let jobs = [700, 300, 100].map(|mib| fleet.submit("q", in_group(group, mem(mib))));
        assert_eq!(fleet.start(), jobs[..2]);
        let (misfit, why) = fleet.rig.machine.first_unschedulable_job().unwrap();
        assert_eq!((misfit.id, why.contains("the largest has mem=1000MiB")), (id(1), true));
        fleet.finish(jobs[1]);
        assert_eq!(fleet.start(), [jobs[2]]);
    }
}

#[test]
fn level_9_lifts_the_limit_on_distinct_job_sizes_and_keeps_job_order() {
    let mut fleet = Fleet::unchecked();
    fleet.rig = Rig::at_level(Level::RESILIENCE).unchecked();
    let sizes = |from: u64| (from..).take(SIZES_MAX).map(|mib| ("q".into(), mem(mib)));
    fleet.submit_all(sizes(1));
    fleet.rig.raise_level(Level::PLACEMENT);
    let (lines, bytes) = (fleet.rig.machine.indexes.lines().len(), fleet.rig.machine.bytes());
    let last = fleet.submit_all(sizes(1000));
    assert_eq!(fleet.rig.machine.indexes.lines().len(), lines + 1);
    assert!(fleet.rig.machine.bytes() > bytes);
    fleet.rig.restore();
    fleet.register("a", &host(4096, &[("mem", 1 << 20)]));
    assert!(fleet.start().into_iter().eq(1..=last));
}

#[test]
fn queue_with_many_job_sizes_gets_no_extra_round_robin_turns() {
    let mut fleet = Fleet::unchecked();
    fleet.register("a", &host(1, &[("mem", 1000)]));
    fleet.submit_all((0..20).map(|n| ("many".into(), mem(900 - n))));
    fleet.submit_all((0..20).map(|_| ("one".into(), mem(500))));
    for expected in (1..=20).flat_map(|job| [job, job + 20]) {
        assert_eq!(fleet.start(), [expected]);
        fleet.finish(expected);
    }
}

/// Finishes the oldest of `running`, one per second, until `large` starts. Returns the seconds.
fn seconds_until_start(fleet: &mut Fleet, large: u64, running: Vec<u64>) -> u64 {
    let mut running = VecDeque::from(running);
    for seconds in 1..100 {
        fleet.rig.advance_clock(1000);
        fleet.finish(running.pop_front().unwrap());
        running.extend(fleet.start());
        if fleet.rig.status(large) == Status::Running {
            return seconds;
        }
    }
    panic!("the large job starves")
}

#[test]
fn large_job_avoids_workers_with_endless_jobs() {
    crate::seeded_bugs::enable_bug_from_env();
    // The endless jobs have different ages, and the last cluster is too large to compare each time.
    for stuck in [1_u32, 3, 40] {
        let mut fleet = Fleet::unchecked();
        for number in 0..stuck {
            fleet.register(&format!("stuck-{number}"), &host(8, &[("mem", 1000)]));
            fleet.submit("q", mem(10));
            fleet.start();
            fleet.rig.advance_clock(3_600_000 >> number.min(12));
        }
        fleet.register("w", &host(4, &[("mem", 1000), ("disk", 9)]));
        let small = || ("q".into(), sized_options(1, &[("disk", 1), ("mem", 200)]));
        fleet.submit_all((0..4).map(|_| small()));
        let running = fleet.start();
        let large = fleet.submit("q", mem(1000));
        fleet.submit_all((0..200).map(|_| small()));
        let seconds = seconds_until_start(&mut fleet, large, running);
        assert!(
            seconds <= BLOCKER_AGE_MS_MIN / 1000 + 10,
            "{seconds} s beside {stuck} endless jobs"
        );
        assert_eq!(fleet.worker_of(large), "w");
    }
}

#[test]
fn large_job_does_not_wait_for_a_worker_held_by_a_detached_attempt() {
    let mut fleet = Fleet::unchecked();
    let stuck = host(4, &[("mem", 1000)]);
    fleet.register("stuck", &stuck);
    let setup = Setup { lease: Some(Lease::Fixed(3_600_000)), ..(*mem(10).setup.unwrap()).clone() };
    let leased = fleet.submit("q", Options { setup: setup.shared(), ..Options::default() });
    assert_eq!(fleet.start(), [leased]);
    // The host reboots, and the new process cannot tell whether the attempt has ended.
    fleet.process = ProcessId([2; 16]);
    fleet.register("stuck", &stuck);
    assert_eq!(fleet.rig.machine.leases.detached_count(), 1);
    fleet.register("w", &host(4, &[("mem", 1000), ("disk", 9)]));
    let small = || ("q".into(), sized_options(1, &[("disk", 1), ("mem", 200)]));
    fleet.submit_all((0..4).map(|_| small()));
    let running = fleet.start();
    let large = fleet.submit("q", mem(1000));
    fleet.submit_all((0..200).map(|_| small()));
    assert!(seconds_until_start(&mut fleet, large, running) <= BLOCKER_AGE_MS_MIN / 1000 + 10);
    assert_eq!(fleet.worker_of(large), "w");
}

#[test]
fn large_job_reserves_a_second_worker_only_if_blocked_by_long_jobs() {
    for (age_ms, is_reserved) in [(BLOCKER_AGE_MS_MIN - 100, false), (BLOCKER_AGE_MS_MIN, true)] {
        let mut fleet = Fleet::with_round_trips();
        fleet.register("a", &host(4, &[]));
        fleet.submit("q", Options::default());
        fleet.start();
        fleet.rig.advance_clock(age_ms);
        fleet.register("b", &host(4, &[]));
        fleet.submit("q", sized_options(2, &[]));
        fleet.start();
        let large = fleet.submit("q", sized_options(4, &[]));
        fleet.submit("q", Options::default());
        let why = fleet.rig.reason(large, "has_reservation");
        assert_eq!(why.contains("also reserved: b"), is_reserved, "{why}");
        assert_eq!(fleet.start().is_empty(), is_reserved);
    }
}

#[test]
fn blocked_largest_worker_does_not_prevent_other_reservations() {
    let mut fleet = Fleet::unchecked();
    fleet.register("big", &host(1, &[("mem", 9000)]));
    fleet.submit("q", mem(5000));
    fleet.start();
    fleet.register("w", &host(4, &[("mem", 1000)]));
    fleet.submit_all((0..4).map(|_| ("q".into(), mem(250))));
    let running = fleet.start();
    fleet.submit_all((0..50).map(|n| ("q".into(), mem(9000 - n))));
    let large = fleet.submit("q", mem(1000));
    fleet.submit_all((0..200).map(|_| ("q".into(), mem(250))));
    assert_eq!(seconds_until_start(&mut fleet, large, running), 4);
}

#[test]
fn job_overtaken_by_smaller_ones_keeps_its_round_robin_position() {
    // The rivals are other queues, and then other groups. Their jobs fit only on the large worker.
    let queues = [("q", ""), ("r", ""), ("s", "")];
    for [own, rivals @ ..] in [queues, [("q", "g"), ("q", "h"), ("q", "i")]] {
        let mut fleet = Fleet::unchecked();
        fleet.register("large", &host(4, &[("mem", 1000)]));
        fleet.register("small", &host(1, &[("mem", 100)]));
        let job = |(queue, group): (&str, &str), mib| (queue.to_owned(), in_group(group, mem(mib)));
        fleet.submit_all((0..200).map(|n| job(rivals[n % 2], 250)));
        let mut on_large = VecDeque::from(fleet.start());
        let large = fleet.submit_all(std::iter::once(job(own, 1000)));
        fleet.submit_all((0..200).map(|_| job(own, 100)));
        let mut on_small = fleet.start();
        for _ in 0..12 {
            fleet.finish(on_small.pop().unwrap());
            on_small = fleet.start();
            fleet.finish(on_large.pop_front().unwrap());
            on_large.extend(fleet.start());
            if on_large.contains(&large) {
                break;
            }
        }
        assert_eq!(fleet.rig.status(large), Status::Running, "{own:?}");
    }
}

/// Returns the queue and the options of the job with this number.
type Generator = fn(u64) -> (String, Options);

/// The steps of an idle round, of an unrelated submit with its report, and of refilling a worker.
fn measure_scheduler_steps(workers: u64, jobs: u64, job: Generator) -> [u64; 3] {
    let mut fleet = Fleet::unchecked();
    let gpu_host = host(16, &[("gpu", 1), ("mem", 65_536)]);
    (0..workers).for_each(|number| fleet.register(&format!("w{number}"), &gpu_host));
    fleet.submit_all(
        (0..workers).map(|_| ("gpu".into(), sized_options(1, &[("gpu", 1), ("mem", 60_000)]))),
    );
    assert_eq!(fleet.start().len() as u64, workers);
    fleet.submit_all((0..jobs).map(job));
    let unrelated = |fleet: &mut Fleet| {
        let job = fleet.new_job("other", Options::default());
        let (machine, proposed) = (&fleet.rig.machine, Proposed::default());
        let jobs = std::slice::from_ref(&job);
        let pairs = preassign_with_hints(machine, &|_, _| true, &proposed, &mut fleet.memory, jobs)
            .unwrap();
        let job_number = number(job.id);
        fleet.rig.submit_all([job]);
        assert_eq!(fleet.rig.assign(pairs), 1);
        assert_eq!(fleet.schedule(), []);
        fleet.finish(job_number);
        assert_eq!(fleet.schedule(), []);
    };
    unrelated(&mut fleet);
    let mut count = |work: &dyn Fn(&mut Fleet)| {
        let before = step_counter::total_steps();
        work(&mut fleet);
        step_counter::total_steps() - before
    };
    let idle = count(&|fleet| assert_eq!(fleet.schedule(), []));
    let submit = count(&unrelated);
    let refill = count(&|fleet| {
        fleet.finish(1);
        fleet.start();
    });
    [idle, submit, refill]
}

#[test]
fn scheduling_cost_is_independent_of_waiting_jobs() {
    fn mib(number: u64) -> u64 {
        6000 + number * 7919 % 10_000
    }
    fn gpu(number: u64) -> Options {
        sized_options(1, &[("gpu", 1), ("mem", mib(number))])
    }
    let backlogs: [(&str, Generator); 8] = [
        ("GPUs", |n| ("gpu".into(), gpu(n))),
        ("memory", |n| ("gpu".into(), mem(mib(n)))),
        ("all slots", |n| ("gpu".into(), sized_options(16, &[("mem", mib(n))]))),
        ("descending", |n| ("gpu".into(), mem(60_000 - n))),
        ("too large", |n| ("gpu".into(), mem(70_000 + n))),
        ("queues", |n| (format!("q{}", n / 10), mem(mib(n)))),
        ("groups", |n| ("gpu".into(), in_group(&format!("g{}", n / 10), mem(mib(n))))),
        ("unknown names", |n| ("gpu".into(), sized_options(1, &[(&format!("licence_{n}"), 1)]))),
    ];
    for (name, job) in backlogs {
        let few = measure_scheduler_steps(200, 1000, job);
        let many = if sample_or_full(false, true) {
            measure_scheduler_steps(600, 10_000, job)
        } else {
            few
        };
        println!("{name}: {few:?} {many:?}");
        assert!(many[0] <= 100, "{name}: an idle round takes {} steps", many[0]);
        assert!(many[1] <= 1200, "{name}: an unrelated submit takes {} steps", many[1]);
        assert!(many[2] <= 4000, "{name}: a refill takes {} steps", many[2]);
    }
}

#[test]
fn small_job_overtakes_large_ones_without_scanning_all_workers() {
    let steps = |workers: u64| {
        let mut fleet = Fleet::unchecked();
        (0..workers).for_each(|n| fleet.register(&format!("w{n}"), &host(4, &[("mem", 1000)])));
        fleet.submit_all((0..500).map(|n| ("q".into(), mem(9000 - n))));
        assert_eq!(fleet.start(), NONE);
        fleet.submit("q", mem(100));
        let before = step_counter::total_steps();
        assert_eq!(fleet.schedule().len(), 1);
        step_counter::total_steps() - before
    };
    let (few, many) = (steps(10), steps(400));
    assert!(many <= few + 100, "{few} steps with few workers, and {many} with many");
}

#[test]
fn scheduling_cost_is_linear_in_distinct_job_sizes() {
    // Below level 9, each size has its own line.
    let examined = |sizes: u64| {
        let mut fleet = Fleet::unchecked();
        fleet.rig = Rig::at_level(Level::RESILIENCE).unchecked();
        fleet.register("a", &host(1000, &[("mem", 1000)]));
        fleet.submit("q", mem(999));
        fleet.start();
        fleet.submit_all((0..sizes).map(|n| ("q".into(), mem(100 + n))));
        let plain = fleet.submit("q", Options::default());
        assert_eq!(fleet.schedule().len(), 1);
        let before = step_counter::total_steps();
        assert_eq!(number(fleet.schedule()[0].job), plain);
        step_counter::total_steps() - before
    };
    let (few, many) = (examined(40), examined(160));
    assert!(many <= 5 * few, "{few} steps for 40 lines, and {many} for 160");
}

#[test]
fn job_that_fits_no_worker_starts_when_a_larger_one_registers() {
    let mut fleet = Fleet::unchecked();
    fleet.register("a", &host(4, &[("mem", 1000)]));
    let job = fleet.submit("q", sized_options(1, &[("licence", 1), ("mem", 2000)]));
    assert_eq!(fleet.start(), NONE);
    fleet.register("a", &host(4, &[("licence", 1), ("mem", 2000)]));
    assert!(fleet.rig.machine.first_unschedulable_job().is_none());
    assert_eq!(fleet.start(), [job]);
}
