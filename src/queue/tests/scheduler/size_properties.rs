//! Compares the scheduling of sized jobs with a naive scheduler, on generated histories.

use fastrand::Rng;

use crate::collections;
use crate::jobs::bulk::UpdateTarget;
use crate::jobs::command::{Command, Pair};
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::job::Status;
use crate::jobs::job::correction::Correction;
use crate::jobs::options::Options;
use crate::jobs::queue_rules::QueueChange;
use crate::jobs::reason::JobReason;
use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::Class;
use crate::queue::index::resources::WorkerCapacity;
use crate::queue::index::workers::{Load, Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{BLOCKER_AGE_MS_MIN, Proposed, schedule, simulate_reservations};
use crate::queue::tests::builders::{id, number, queue, tags};
use crate::queue::tests::rig::snapshot_round_trip;
use crate::queue::tests::scheduler::fleet::{Fleet, Host, in_group, sized_options};
use crate::queue::tests::size::sample_or_full;
use crate::types::{QueueName, Tag};

static QUEUES: [&str; 3] = ["a", "b", "c"];

/// The jobs that share reservations: their rounded size, their class and their named queue.
type Kind<'a> = (Size, Class, Option<&'a QueueName>);

/// A worker as the naive scheduler sees it.
struct Node<'a> {
    worker: &'a Worker,
    capacity: WorkerCapacity,
    room: WorkerCapacity,
    used: u32,
    /// Orders the workers by their latest assignment.
    chosen: (usize, u64),
    was_free: bool,
    reserved: Vec<Size>,
}

impl Node<'_> {
    /// `queue` is `None` if the job's queue does not count as one that a worker names.
    fn accepts(&self, machine: &Machine, job: &Job, queue: Option<&QueueName>) -> bool {
        let (selection, tags) = (machine.worker_job_filter(&self.worker.id), &job.options().tags);
        let has = |tag: &Tag| self.worker.tags.as_slice().contains(tag);
        tags.as_slice().iter().all(has)
            && self.capacity.fits(&job.slots_and_needs())
            && (selection.queues.is_empty()
                || queue.is_some_and(|it| selection.queues.contains(it)))
            && (!selection.dedicated || !tags.is_empty() || !job.slots_and_needs().needs.is_empty())
    }

    fn blocker_age_ms(&self, machine: &Machine, size: &Size) -> u64 {
        let mut room = self.capacity.clone();
        self.reserved.iter().for_each(|size| room.subtract(size));
        for job in self.worker.running.values().map(|id| machine.job(*id).unwrap()) {
            room.subtract(&job.slots_and_needs());
            if !room.fits(size) {
                return machine
                    .now()
                    .since(machine.attempt_start_log_time(job.run.as_ref().unwrap()));
            }
        }
        0
    }
}

fn reserve(machine: &Machine, nodes: &mut [Node<'_>], job: &Job) {
    let size = job.slots_and_needs();
    let is_open = |node: &&mut Node<'_>| {
        let has_rest =
            node.room.slots > 0 && size.needs.iter().all(|it| node.room.amount(it.0) > 0);
        node.was_free
            && node.accepts(machine, job, Some(&job.queue))
            && (node.reserved.is_empty() || has_rest)
    };
    let mut nodes: Vec<_> = nodes.iter_mut().filter(is_open).collect();
    collections::sort_by_key(&mut nodes, |node| node.room.shortfall_ppm(&size));
    let mut below_ms = u64::MAX;
    for node in nodes {
        let age_ms = node.blocker_age_ms(machine, &size);
        if age_ms < below_ms {
            below_ms = if age_ms < BLOCKER_AGE_MS_MIN { 0 } else { age_ms / 2 };
            node.room.subtract(&size);
            node.reserved.push(size.clone());
        }
    }
}

/// Examines every worker for every job. Each priority must have only one queue, and no groups.
fn naive_schedule(machine: &Machine) -> Vec<Pair> {
    let live = machine.workers().filter(|it| it.state == WorkerState::Live);
    let mut nodes = Vec::new();
    for worker in live {
        let used = machine.occupied_slots(worker);
        nodes.push(Node {
            worker,
            capacity: machine.total_capacity(worker),
            room: WorkerCapacity::new(
                worker.slots - used,
                &machine.allocations().free_resources(&worker.id),
            ),
            used,
            chosen: (0, worker.last_assigned.0),
            was_free: used < worker.slots,
            reserved: Vec::new(),
        });
    }
    let mut jobs: Vec<&Job> = machine.jobs.values().map(|it| &**it).collect();
    jobs.retain(|job| job.is_ready() && machine.queue(&job.queue).unwrap().is_open());
    collections::sort_by_key(&mut jobs, |job| job.place());
    let (mut pairs, mut reserving) = (Vec::new(), Vec::<(Kind<'_>, Size)>::new());
    for job in jobs {
        let size = job.slots_and_needs();
        let names_queue = |node: &Node<'_>| {
            node.worker.is_free()
                && machine.worker_job_filter(&node.worker.id).queues.contains(&job.queue)
        };
        let named = nodes.iter().any(names_queue).then_some(&job.queue);
        let fitting = nodes.iter_mut().filter(|it| it.room.fits(&size));
        let fitting = fitting.filter(|it| it.accepts(machine, job, Some(&job.queue)));
        let rank =
            |it: &&mut Node<'_>| (Load { running: it.used, slots: it.worker.slots }, it.chosen);
        if let Some(node) = fitting.min_by_key(rank) {
            let (worker, incarnation) = (node.worker.id.clone(), node.worker.incarnation);
            pairs.push(Pair { job: job.id, worker, incarnation });
            node.room.subtract(&size);
            (node.used, node.chosen) = (node.used + size.slots(), (pairs.len(), 0));
            continue;
        }
        let kind = (size.rounded_down_to_size_class(), job.class(), named);
        let is_claimed = |node: &Node<'_>| {
            reserving.iter().any(|(other, size)| *other == kind && node.capacity.fits(size))
        };
        if !size.is_one_slot_without_needs()
            && nodes.iter().any(|it| it.accepts(machine, job, named) && !is_claimed(it))
        {
            reserve(machine, &mut nodes, job);
            reserving.push((kind, size));
        }
    }
    pairs
}

fn register(fleet: &mut Fleet, rng: &mut Rng, number: usize) {
    let all = [("gpu", rng.u64(1..5)), ("licence", rng.u64(1..3)), ("mem", rng.u64(500..1000))];
    let resources: Vec<_> = all.into_iter().filter(|_| rng.u8(0..4) > 0).collect();
    let host = Host {
        slots: rng.u32(1..9),
        resources: &resources,
        tags: if rng.u8(0..3) == 0 { &["fast"] } else { &[] },
        queues: if rng.u8(0..5) == 0 { &QUEUES[rng.usize(1..3)..] } else { &[] },
        dedicated: rng.u8(0..5) == 0,
    };
    fleet.register(&format!("w{number:02}"), &host);
}

fn new_job(rng: &mut Rng, has_turns: bool) -> (String, Options) {
    let all = [("gpu", rng.u64(1..6)), ("licence", 1), ("mem", rng.u64(1..1100)), ("typo", 1)];
    let odds = all.into_iter().zip([3, 10, 2, 30]);
    let needs: Vec<_> = odds.filter(|(_, odds)| rng.u8(0..*odds) == 0).map(|it| it.0).collect();
    let mut options = sized_options(if rng.u8(0..3) == 0 { rng.u32(1..10) } else { 1 }, &needs);
    let queue = rng.u8(0..3);
    options.tags = tags(if rng.u8(0..6) == 0 { &["fast"] } else { &[] });
    if !has_turns {
        options.priority = queue;
    } else if rng.bool() {
        options = in_group(&format!("g{}", rng.u8(0..12)), options);
    }
    (QUEUES[usize::from(queue)].into(), options)
}

/// Changes a fleet at random, and calls `check` before each round.
fn run(seed: u64, has_turns: bool, check: fn(&Machine)) {
    let (mut fleet, rng) = (Fleet::unchecked(), &mut Rng::with_seed(seed));
    // Some cases have more workers and jobs than fit in one node of a map.
    let (workers, burst) =
        [(3, 6), (8, 20), (2, 150), (70, 100)][usize::try_from(seed % 4).unwrap()];
    (0..workers).for_each(|number| register(&mut fleet, rng, number));
    let (mut last, mut attempts, mut started) = (0, Vec::<u64>::new(), 0);
    for step in 0..40 {
        let (job, name) = (rng.u64(0..=last), queue(QUEUES[rng.usize(0..3)]));
        match if step == 0 { 0 } else { rng.u8(0..16) } {
            0..=2 => last = fleet.submit_all((0..burst).map(|_| new_job(rng, has_turns))),
            3 => {
                let number = rng.usize(0..workers);
                register(&mut fleet, rng, number);
            }
            4 => fleet.rig.advance_clock(rng.u64(0..3 * BLOCKER_AGE_MS_MIN)),
            5 => attempts.iter().take(2).for_each(|job| _ = fleet.rig.cancel(*job)),
            6 | 7 => {
                let need = sized_options(1, &[("mem", rng.u64(1..50))]).slots_and_needs().needs;
                let correction = Box::new(Correction { need, ..Correction::default() });
                fleet.rig.apply(Command::UpdateJobs(
                    vec![id(job)],
                    correction,
                    UpdateTarget::Pending,
                ));
            }
            8 => {
                let change =
                    if rng.u8(0..3) == 0 { QueueChange::Pause } else { QueueChange::Resume };
                fleet.rig.apply(Command::ChangeQueue(name, change));
            }
            9 if has_turns => {
                let limit = GroupRuleChange::Limit(rng.bool().then_some(2));
                fleet.rig.apply(Command::ChangeGroupRules(name, limit));
            }
            _ => {
                attempts.retain(|job| fleet.rig.job(*job).fence().is_some());
                rng.shuffle(&mut attempts);
                let kept = attempts.len() * 2 / 3;
                attempts.split_off(kept).into_iter().for_each(|job| fleet.finish(job));
            }
        }
        check(&fleet.rig.machine);
        let new = fleet.start();
        started += new.len();
        attempts.extend(new);
    }
    fleet.rig.machine.assert_consistent();
    assert!(started > 0, "seed {seed} starts no job");
}

fn scheduled_pairs(machine: &Machine) -> Vec<Pair> {
    schedule(machine, &|_, _| true, &Proposed::default(), usize::MAX)
}

#[test]
fn resource_scheduling_matches_a_naive_scheduler() {
    for seed in 0..sample_or_full(3, 16) {
        println!("seed {seed}");
        run(seed, false, |machine| {
            let words = |pairs: Vec<Pair>| -> Vec<_> {
                pairs.into_iter().map(|it| (number(it.job), it.worker.to_string())).collect()
            };
            assert_eq!(words(scheduled_pairs(machine)), words(naive_schedule(machine)));
        });
    }
}

#[test]
fn job_that_fits_a_free_worker_starts_unless_that_worker_is_reserved() {
    for seed in 0..sample_or_full(2, 12) {
        println!("seed {seed}");
        run(seed, true, |machine| {
            let pairs = scheduled_pairs(machine);
            if machine.jobs.len() < 200 {
                assert_eq!(
                    pairs,
                    scheduled_pairs(&snapshot_round_trip(machine)),
                    "a cached skyline is out of date"
                );
            }
            if !pairs.is_empty() {
                return;
            }
            let (reserved, _) = simulate_reservations(machine, id(0));
            let free = machine.workers().filter(|it| machine.has_free_slot_counting_stopping(it));
            let free: Vec<_> =
                free.filter(|it| reserved.iter().all(|r| r.worker != it.id)).collect();
            for job in machine.jobs.values().filter(|job| job.status == Status::Pending) {
                let is_unruled = machine.rules(&job.queue).is_none();
                let group = machine.group_of(job);
                let may_start =
                    is_unruled && group.is_none_or(|it| it.is_among_most_urgent_lanes(&job.lane()));
                let fits = free.iter().any(|it| {
                    machine.worker_accepts_job(it, job)
                        && machine.has_free_capacity_for(it, &job.slots_and_needs())
                });
                assert!(
                    !(job.is_ready() && may_start && fits),
                    "job {} is overlooked",
                    number(job.id)
                );
            }
        });
    }
}

#[test]
fn job_that_the_scheduler_leaves_pending_is_never_explained_as_next() {
    for seed in (0..sample_or_full(10, 40)).filter(|seed| seed % 4 < 2) {
        run(seed, seed % 8 < 4, |machine| {
            if !scheduled_pairs(machine).is_empty() {
                return;
            }
            for job in machine.jobs.values().filter(|job| job.status == Status::Pending) {
                let reasons = machine.explain_job(job.id).unwrap().reasons;
                assert!(!reasons.contains(&JobReason::Next), "job {}: {reasons:?}", number(job.id));
            }
        });
    }
}
