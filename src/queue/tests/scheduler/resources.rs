//! The scheduling of sized jobs, their grants and their usage.

use crate::jobs::command::{Command, Outcome, SubmitOutcome};
use crate::jobs::job::{Body, NewJob, Serves, Status};
use crate::jobs::lease::{Lease, ProcessClaim, ProcessId};
use crate::jobs::next_step::{AttemptNote, AttemptReport, NextStep, Note};
use crate::jobs::options::{Options, Setup};
use crate::jobs::queue_rules::QueueChange;
use crate::jobs::reason::Reason;
use crate::jobs::resources::{Selection, Usage, parse_amount};
use crate::queue::apply::resources::SIZES_MAX;
use crate::queue::query::why_disk::OutputRoom;
use crate::queue::scheduler::{Proposed, place, schedule};
use crate::queue::step_counter;
use crate::queue::tests::builders::{command_with, id, pair, queue, registration, update, worker};
use crate::queue::tests::rig::{NONE, Rig};
use crate::types::{GroupName, Level};

fn pairs(text: &str) -> impl Iterator<Item = (String, &str)> {
    text.split_whitespace().map(|it| it.split_once('=').unwrap()).map(|(a, b)| (a.into(), b))
}

fn sized_options(slots: u32, needs: &str) -> Options {
    let need = pairs(needs).map(|(name, amount)| (name, parse_amount(amount).unwrap())).collect();
    let setup = Setup { slots: Some(slots).filter(|it| *it > 1), need, ..Setup::default() };
    Options { setup: setup.shared(), ..Options::default() }
}

/// Creates a rig with workers that each have a name, slots and resources.
fn with_workers(workers: &[(&str, u32, &str)]) -> Rig {
    let mut rig = Rig::with_round_trips(Level::RESILIENCE);
    for (name, slots, resources) in workers {
        register(&mut rig, name, *slots, resources);
    }
    rig
}

/// Registers a new process. The first one has incarnation 1.
fn register(rig: &mut Rig, name: &str, slots: u32, resources: &str) {
    let incarnation = rig.machine.applied_index().0;
    let new = registration(name, incarnation, slots, Serves::Commands);
    let (id, selection) = (ProcessId(u128::from(incarnation).to_be_bytes()), Selection::default());
    let resources = pairs(resources).map(|(name, all)| (name, all.parse().unwrap())).collect();
    rig.apply(Command::RegisterWorker(
        new,
        Some(ProcessClaim { id, kept: Vec::new(), resources, selection, account: None }),
    ));
}

/// Returns a number above those of all submitted jobs.
fn next_number(rig: &Rig) -> u64 {
    rig.machine.next_sequence + 1
}

fn new_job(number: u64, name: &str, options: Options) -> NewJob {
    NewJob { queue: queue(name), ..command_with(number, options) }
}

/// Submits a command, and returns its number.
fn submit(rig: &mut Rig, queue: &str, options: Options) -> u64 {
    let number = next_number(rig);
    rig.submit_all([new_job(number, queue, options)]);
    number
}

fn report(rig: &mut Rig, job: u64, completed: bool, usage: Usage) {
    let (update, next) = (update(job, rig.fence(job), completed), NextStep::Usual);
    rig.apply(Command::BatchUpdateJobStatus(vec![AttemptReport {
        update,
        next,
        usage,
        progress: None,
        is_undisturbed: false,
        ahead: 0,
    }]));
}

fn finish(rig: &mut Rig, job: u64) {
    report(rig, job, true, Usage::default());
}

fn record_wait(rig: &mut Rig, parent: u64, child: u64) {
    let note = AttemptNote::new(id(parent), rig.fence(parent), Note::Awaits(id(child)));
    rig.apply(Command::NoteAttempt(note));
}

fn held_resources(rig: &Rig, job: u64) -> String {
    rig.machine.job_usage(rig.job(job)).resources.to_string()
}

fn worker_of(rig: &Rig, job: u64) -> &str {
    rig.job(job).worker().unwrap().as_str()
}

fn why(rig: &Rig, job: u64) -> String {
    let text = |reason: Reason| {
        let Reason::Other { name, text } = reason else { return format!("{reason:?}\n") };
        format!("{name}: {text}\n")
    };
    rig.machine.why(id(job)).unwrap().reasons.into_iter().map(text).collect()
}

#[test]
fn job_goes_to_the_least_loaded_worker_on_which_it_fits() {
    let mut rig = with_workers(&[("a", 8, ""), ("b", 8, "gpu=0,1"), ("c", 16, "gpu=7,")]);
    rig.register_command_worker("released", 64);
    let wide = submit(&mut rig, "q", sized_options(12, ""));
    let [first, second, third, fourth] =
        [(); 4].map(|()| submit(&mut rig, "q", sized_options(1, "gpu=1")));
    assert_eq!(rig.start_scheduled_jobs(), [wide, first, second, third]);
    assert_eq!([wide, first, second, third].map(|it| worker_of(&rig, it)), ["c", "b", "b", "c"]);
    assert_eq!(
        [first, second, third].map(|it| held_resources(&rig, it)),
        ["gpu=0", "gpu=1", "gpu=7"]
    );
    assert!(why(&rig, fourth).contains("resources_busy: It needs gpu=1"), "{}", why(&rig, fourth));
    finish(&mut rig, second);
    assert_eq!(
        (rig.start_scheduled_jobs(), held_resources(&rig, fourth)),
        (vec![fourth], "gpu=1".into())
    );
}

#[test]
fn jobs_use_idle_devices_before_sharing_one() {
    let mut rig = with_workers(&[("a", 8, "gpu=0,0,1,1")]);
    let jobs = ["gpu=2", "gpu=1", "gpu=1", "gpu=1"]
        .map(|needs| submit(&mut rig, "q", sized_options(1, needs)));
    assert_eq!(rig.start_scheduled_jobs().len(), 3);
    assert_eq!(jobs.map(|job| held_resources(&rig, job)), ["gpu=0,1", "gpu=0", "gpu=1", ""]);
}

#[test]
fn proposed_and_stale_assignments_cannot_share_a_device() {
    let mut rig = with_workers(&[("a", 8, "gpu=0,")]);
    let jobs = [(); 2].map(|()| submit(&mut rig, "q", sized_options(1, "gpu=1")));
    let [first, second] = jobs.map(|job| pair(job, "a", 1));
    let mut proposed = Proposed::default();
    proposed.add(std::slice::from_ref(&first), &rig.machine);
    assert_eq!(schedule(&rig.machine, &|_, _| true, &proposed, 256), []);
    assert_eq!(rig.apply(Command::AssignJob(vec![first, second])), Outcome::Assigned(1));
}

#[test]
fn stopping_and_detached_attempts_keep_their_devices() {
    crate::seeded_bugs::enable_bug_from_env();
    let mut rig = with_workers(&[("a", 8, "gpu=0,1")]);
    let cancelled = submit(&mut rig, "q", sized_options(1, "gpu=1"));
    let setup = Setup {
        lease: Some(Lease::Fixed(60_000)),
        ..(*sized_options(1, "gpu=1").setup.unwrap()).clone()
    };
    let leased = submit(&mut rig, "q", Options { setup: setup.shared(), ..Options::default() });
    let [next, last] = [(); 2].map(|()| submit(&mut rig, "q", sized_options(1, "gpu=1")));
    assert_eq!(rig.start_scheduled_jobs(), [cancelled, leased]);
    rig.cancel(cancelled);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    finish(&mut rig, cancelled);
    assert_eq!(rig.start_scheduled_jobs(), [next]);
    finish(&mut rig, next);
    // Another process takes the name, while the first one may still run its leased attempt.
    register(&mut rig, "a", 8, "gpu=1,");
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    rig.apply(Command::ForgetWorker(worker("a")));
    assert_eq!(
        (rig.start_scheduled_jobs(), held_resources(&rig, leased)),
        (vec![leased], "gpu=1".into())
    );
    assert_eq!(rig.status(last), Status::Pending);
}

/// Returns how many small jobs start after a large one is submitted, and before it starts.
fn count_overtaking_small_jobs(small_queue: &str, rule: Option<QueueChange>, sizes: u32) -> usize {
    let mut rig = with_workers(&[("a", 4, "gpu=0,1,2,3"), ("b", 4, "gpu=0,1,2,3")]);
    if sizes > 0 {
        rig = rig.unchecked();
    }
    rule.map(|rule| rig.apply(Command::ChangeQueue(queue("q"), rule)));
    (0..sizes).for_each(|number| _ = submit(&mut rig, "q", sized_options(5 + number, "")));
    (0..8).for_each(|_| _ = submit(&mut rig, small_queue, sized_options(1, "gpu=1")));
    let mut running = std::collections::VecDeque::from(rig.start_scheduled_jobs());
    let large = submit(&mut rig, "q", sized_options(1, "gpu=4"));
    (0..35).for_each(|_| _ = submit(&mut rig, small_queue, sized_options(1, "gpu=1")));
    let mut passed = 0;
    loop {
        finish(&mut rig, running.pop_front().unwrap());
        let started = rig.start_scheduled_jobs();
        if started.contains(&large) {
            return passed;
        }
        passed += started.len();
        running.extend(started);
    }
}

#[test]
fn large_job_is_overtaken_by_a_bounded_number_of_small_jobs() {
    crate::seeded_bugs::enable_bug_from_env();
    assert_eq!(count_overtaking_small_jobs("q", None, 0), 3);
    assert!(count_overtaking_small_jobs("other", None, 0) <= 5);
    assert!(count_overtaking_small_jobs("q", Some(QueueChange::Limit(Some(6))), 0) <= 7);
    // With this many sizes, the queue is wide.
    assert_eq!(count_overtaking_small_jobs("q", None, 200), 3);
}

#[test]
fn large_job_keeps_its_turn_while_small_jobs_start_on_other_workers() {
    crate::seeded_bugs::enable_bug_from_env();
    let mut rig = with_workers(&[("a", 2, "gpu=0,1"), ("b", 1, "")]);
    let first = submit(&mut rig, "q", sized_options(1, "gpu=1"));
    submit(&mut rig, "q", sized_options(1, "gpu=2"));
    assert_eq!(rig.start_scheduled_jobs(), [first]);
    for _ in 0..2 {
        let plain = submit(&mut rig, "q", Options::default());
        assert_eq!(rig.start_scheduled_jobs(), [plain]);
        finish(&mut rig, plain);
    }
    submit(&mut rig, "other", sized_options(1, "gpu=1"));
    assert_eq!(rig.start_scheduled_jobs(), NONE);
}

#[test]
fn reservation_does_not_starve_jobs_for_other_workers() {
    // The rivals of the payloads are a group of their queue, and then another queue.
    for (rival_queue, group) in [("q", GroupName::new("g").ok()), ("other", None)] {
        let mut rig = with_workers(&[("a", 2, "")]);
        let serves = Serves::Payloads(["other", "q"].map(queue).into());
        rig.register(registration("payloads", 9, 1, serves));
        submit(&mut rig, "q", Options::default());
        rig.start_scheduled_jobs();
        let mut payloads = |queue, options: Options| {
            let numbers = [0, 1, 2, 3].map(|offset| next_number(&rig) + offset);
            let job = |number| NewJob {
                body: Body::Payload("x".into()),
                ..new_job(number, queue, options.clone())
            };
            rig.apply(Command::SubmitJob(numbers.map(job).into()));
            numbers
        };
        let own = payloads("q", Options::default());
        let rivals = payloads(rival_queue, Options { group, ..Options::default() });
        submit(&mut rig, "q", sized_options(2, ""));
        submit(&mut rig, "q", Options::default());
        for job in own.into_iter().zip(rivals).flat_map(<[u64; 2]>::from) {
            assert_eq!(rig.start_scheduled_jobs(), [job], "{rival_queue}");
            finish(&mut rig, job);
        }
    }
}

#[test]
fn reservation_leaves_unneeded_resources_to_other_jobs_and_is_explained() {
    crate::seeded_bugs::enable_bug_from_env();
    let mut rig = with_workers(&[("a", 4, "gpu=0,1")]);
    let first = submit(&mut rig, "q", sized_options(1, "gpu=1"));
    let large = submit(&mut rig, "q", sized_options(2, "gpu=2"));
    let small = submit(&mut rig, "q", sized_options(1, "gpu=1"));
    let [plain, late] = [(); 2].map(|()| submit(&mut rig, "q", Options::default()));
    assert_eq!(rig.start_scheduled_jobs(), [first, plain]);
    assert!(why(&rig, large).contains("has_reservation: Worker a is reserved for it"));
    for job in [small, late] {
        let why = why(&rig, job);
        assert!(
            why.contains(&format!("worker_reserved: Worker a is reserved for job {}", id(large))),
            "{why}"
        );
        assert!(!why.contains("Next"), "{why}");
    }
    let new = new_job(next_number(&rig), "idle", Options::default());
    assert_eq!(place(&rig.machine, &|_, _| true, &Proposed::default(), &[new]), None);
    let urgent = submit(&mut rig, "q", Options { priority: 9, ..Options::default() });
    assert_eq!(rig.start_scheduled_jobs(), [urgent]);
    rig.cancel(large);
    assert_eq!(rig.start_scheduled_jobs(), [small]);
}

#[test]
fn job_with_a_reservation_names_the_reservation_that_blocks_it() {
    let mut rig = with_workers(&[("a", 4, ""), ("b", 2, "")]);
    let running = [(); 2].map(|()| submit(&mut rig, "q", Options::default()));
    assert_eq!(rig.start_scheduled_jobs(), running);
    let large = submit(&mut rig, "q", sized_options(4, ""));
    let medium = submit(&mut rig, "q", sized_options(2, ""));
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    let why = why(&rig, medium);
    assert!(why.contains(&format!("Worker a is reserved for job {}", id(large))), "{why}");
    assert!(
        why.contains("Worker b is reserved for it") && !why.contains("Nothing blocks"),
        "{why}"
    );
}

#[test]
fn job_behind_one_without_disk_space_also_waits_for_it() {
    let mut rig = with_workers(&[("a", 4, "")]);
    let large = Options { keep_output: Some(1 << 20), priority: 9, ..Options::default() };
    let jobs = [submit(&mut rig, "q", large), submit(&mut rig, "r", Options::default())];
    for (free_bytes, name) in [(500 << 10, "disk_full"), (2 << 20, "next")] {
        let room = OutputRoom { free_bytes, attempt_bytes_max: 1 << 20 };
        let image = rig.machine.image_with_output_room(Some(room));
        for job in jobs {
            let reasons = image.explain_job(id(job)).unwrap().reasons;
            assert_eq!(reasons.iter().map(|it| it.name()).collect::<Vec<_>>(), [name]);
        }
    }
}

#[test]
fn worker_is_not_reserved_for_a_large_job_while_its_job_awaits_a_child() {
    let mut rig = with_workers(&[("a", 2, "")]);
    let parent = submit(&mut rig, "q", Options::default());
    rig.start_scheduled_jobs();
    submit(&mut rig, "q", sized_options(2, ""));
    let child = submit(&mut rig, "q", Options::default());
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    record_wait(&mut rig, parent, child);
    assert_eq!(rig.start_scheduled_jobs(), [child]);
}

#[test]
fn child_job_reserves_the_worker_of_its_waiting_parent_if_it_fits() {
    let mut rig = with_workers(&[("a", 4, "")]);
    let [parent, other] = [(); 2].map(|()| submit(&mut rig, "q", Options::default()));
    rig.start_scheduled_jobs();
    let child = submit(&mut rig, "q", sized_options(3, ""));
    record_wait(&mut rig, parent, child);
    submit(&mut rig, "q", Options::default());
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    finish(&mut rig, other);
    assert_eq!(rig.start_scheduled_jobs(), [child]);
}

#[test]
fn jobs_waiting_for_a_device_do_not_block_a_multi_slot_reservation() {
    let mut rig = with_workers(&[("a", 5, "gpu=0, mem=8GiB")]);
    submit(&mut rig, "q", sized_options(1, "gpu=1"));
    let plain = submit(&mut rig, "q", Options::default());
    rig.start_scheduled_jobs();
    (1..=4).for_each(|gib| {
        _ = submit(&mut rig, "q", sized_options(1, &format!("gpu=1 mem={gib}GiB")))
    });
    let wide = submit(&mut rig, "q", sized_options(3, ""));
    submit(&mut rig, "q", Options::default());
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    finish(&mut rig, plain);
    assert_eq!(rig.start_scheduled_jobs(), [wide]);
}

#[test]
fn job_that_fits_no_worker_reserves_nothing_and_is_explained() {
    let mut rig = with_workers(&[("a", 4, "gpu=0,1"), ("b", 2, "mem=8GiB")]);
    for (slots, needs, expected) in [
        (1, "gpus=1", "none declares the resource `gpus` (only gpu, mem)"),
        (1, "mem=9GiB", "the largest has mem=8GiB"),
        (5, "", "5 slots: the largest has 4"),
        (1, "gpu=1 mem=1GiB", "none has all of it"),
    ] {
        let job = submit(&mut rig, "q", sized_options(slots, needs));
        assert!(why(&rig, job).contains(expected), "{}", why(&rig, job));
    }
    let plain = [(); 6].map(|()| submit(&mut rig, "q", Options::default()));
    assert_eq!(rig.start_scheduled_jobs(), plain);
}

#[test]
fn queue_position_is_a_lower_bound_if_jobs_need_different_slot_counts() {
    let mut rig = with_workers(&[]);
    let [_, second, _, last] =
        [2, 2, 3, 2].map(|slots| submit(&mut rig, "q", sized_options(slots, "")));
    assert!(why(&rig, second).contains("ahead: 1, higher: 0, is_more: false"));
    assert!(why(&rig, last).contains("ahead: 2, higher: 0, is_more: true"));
}

#[test]
fn scheduling_cost_is_independent_of_jobs_that_do_not_fit() {
    let steps = [10, 10_000].map(|count| {
        let mut rig = with_workers(&[("a", 4, "gpu=0,")]).unchecked();
        (0..count)
            .for_each(|n| _ = submit(&mut rig, "q", sized_options(1, ["gpu=1", "gpu=2"][n % 2])));
        assert_eq!(rig.start_scheduled_jobs().len(), 1);
        let plain = submit(&mut rig, "q", Options::default());
        // The first round after a change reads the nodes that have changed.
        rig.schedule();
        let before = step_counter::total_steps();
        let pairs = schedule(&rig.machine, &|_, _| true, &Proposed::default(), 256);
        let steps = step_counter::total_steps() - before;
        assert_eq!(pairs.iter().map(|pair| pair.job).collect::<Vec<_>>(), [id(plain)]);
        steps
    });
    assert_eq!(steps[0], steps[1]);
}

#[test]
fn number_of_distinct_job_sizes_is_limited_at_level_8() {
    let mut rig = with_workers(&[]).unchecked();
    let jobs: Vec<_> = (1..=SIZES_MAX)
        .map(|n| submit(&mut rig, "q", sized_options(1, &format!("x={n}"))))
        .collect();
    submit(&mut rig, "other", sized_options(1, "x=1"));
    let outcome = rig.submit(new_job(next_number(&rig), "q", sized_options(2, "")));
    assert!(matches!(outcome, SubmitOutcome::Invalid(why) if why.contains("256 different")));
    rig.cancel(jobs[7]);
    submit(&mut rig, "q", sized_options(2, ""));
}

#[test]
fn usage_is_recorded_once_for_each_attempt() {
    let mut rig = with_workers(&[("a", 1, "")]);
    let job = submit(&mut rig, "q", Options { retries: 20, backoff_ms: 0, ..Options::default() });
    let usage = |ms| Usage { cpu_ms: Some(ms), ..Usage::default() };
    for attempt in 1..=12 {
        assert_eq!(rig.start_scheduled_jobs(), [job]);
        report(&mut rig, job, attempt == 12, usage(attempt));
        report(&mut rig, job, attempt == 12, usage(99));
    }
    let attempts = rig.machine.job_usage(rig.job(job)).attempts;
    assert!(attempts.iter().map(|it| it.usage).eq((4..=12).map(usage)));
}
