//! The scheduler's choice: by example, and against a naive oracle.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::collections;
use crate::jobs::command::{Command, Outcome, Pair, Stamped};
use crate::jobs::filter::Filter;
use crate::jobs::intake::Intake;
use crate::jobs::job::{Serves, Status};
use crate::queue::index::workers::{Load, WorkerState};
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::tests::builders::{
    command, id, number, pair, payload, queue, registration, update,
};
use crate::queue::tests::properties::{Op, ops, run};
use crate::queue::tests::rig::Rig;
use crate::types::{Fence, Incarnation, JobId, QueueName, WorkerId};

fn all_alive(_: &WorkerId, _: Incarnation) -> bool {
    true
}

fn scheduled_pairs(rig: &Rig, proposed: &Proposed, max: usize) -> Vec<(u64, String)> {
    summarize(&schedule(&rig.machine, &all_alive, proposed, max))
}

fn summarize(pairs: &[Pair]) -> Vec<(u64, String)> {
    pairs.iter().map(|pair| (number(pair.job), pair.worker.to_string())).collect()
}

fn owned_pairs(expected: &[(u64, &str)]) -> Vec<(u64, String)> {
    expected.iter().map(|(number, name)| (*number, (*name).into())).collect()
}

#[test]
fn schedule_without_jobs_or_workers_chooses_nothing() {
    let mut rig = Rig::new();
    assert!(scheduled_pairs(&rig, &Proposed::default(), 10).is_empty());
    rig.submit_commands([1]);
    assert!(scheduled_pairs(&rig, &Proposed::default(), 10).is_empty());
    let mut rig = Rig::new();
    rig.register_command_worker("a", 1);
    assert!(scheduled_pairs(&rig, &Proposed::default(), 10).is_empty());
}

#[test]
fn schedule_fills_slots_evenly_without_overcommitting() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=9);
    rig.register_command_worker("a", 2);
    rig.register_command_worker("b", 4);
    let expected = owned_pairs(&[(1, "a"), (2, "b"), (3, "b"), (4, "a"), (5, "b"), (6, "b")]);
    assert_eq!(scheduled_pairs(&rig, &Proposed::default(), 100), expected);
    assert_eq!(scheduled_pairs(&rig, &Proposed::default(), 3), expected[..3]);
    assert!(scheduled_pairs(&rig, &Proposed::default(), 0).is_empty());
}

#[test]
fn load_ties_go_to_the_least_recently_assigned_worker() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=4);
    for name in ["a", "b", "c"] {
        rig.register_command_worker(name, 1);
    }
    let mut fences = Vec::new();
    for (number, name) in [(1, "b"), (2, "a")] {
        fences.push((number, rig.assign_one(number, name, 1)));
    }
    for (number, fence) in fences {
        rig.report(update(number, fence, true));
    }
    assert_eq!(scheduled_pairs(&rig, &Proposed::default(), 9), owned_pairs(&[(3, "c"), (4, "b")]));
}

#[test]
fn tie_on_load_goes_to_the_least_recently_assigned_worker_counting_proposals() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=4);
    rig.register_command_worker("a", 4);
    rig.register_command_worker("b", 4);
    let fence = rig.assign_one(1, "b", 1);
    rig.report(update(1, fence, true));
    rig.assign_one(2, "a", 1);
    let mut proposed = Proposed::default();
    let first = schedule(&rig.machine, &all_alive, &proposed, 1);
    assert_eq!(summarize(&first), owned_pairs(&[(3, "b")]));
    proposed.add(&first, &rig.machine);
    // Both workers now have one job, and `a` received its job first.
    assert_eq!(scheduled_pairs(&rig, &proposed, 1), owned_pairs(&[(4, "a")]));
}

#[test]
fn least_recently_assigned_worker_is_preferred_over_a_restarted_one() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=2);
    rig.register_command_worker("a", 1);
    let fence = rig.assign_one(1, "a", 1);
    rig.report(update(1, fence, true));
    rig.register(registration("a", 2, 1, Serves::Commands));
    rig.register_command_worker("b", 1);
    assert_eq!(scheduled_pairs(&rig, &Proposed::default(), 1), owned_pairs(&[(2, "b")]));
}

#[test]
fn unassignable_job_blocks_no_others() {
    let mut rig = Rig::new();
    rig.submit(payload(1, "nobody", b""));
    rig.submit(payload(2, "mail", b""));
    rig.submit_commands([3]);
    rig.submit(payload(4, "mail", b""));
    rig.register_command_worker("a", 4);
    rig.register(registration("m", 1, 1, Serves::Payloads(vec![queue("mail"), queue("post")])));
    assert_eq!(scheduled_pairs(&rig, &Proposed::default(), 9), owned_pairs(&[(2, "m"), (3, "a")]));
}

#[test]
fn multi_queue_worker_gets_jobs_in_commit_order() {
    let mut rig = Rig::new();
    for (number, name) in [(1, "z"), (2, "a"), (3, "z"), (4, "a")] {
        rig.submit(payload(number, name, b""));
    }
    rig.register(registration("w", 1, 3, Serves::Payloads(vec![queue("a"), queue("z")])));
    let expected = owned_pairs(&[(1, "w"), (2, "w"), (3, "w")]);
    assert_eq!(scheduled_pairs(&rig, &Proposed::default(), 9), expected);
}

#[test]
fn job_of_a_lost_worker_is_scheduled_first() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=3);
    rig.register_command_worker("a", 1);
    rig.register_command_worker("b", 1);
    rig.assign_one(1, "a", 1);
    rig.assign_one(2, "b", 1);
    rig.lose_worker("a", 1);
    let fence = rig.machine.job(id(2)).unwrap().fence().unwrap();
    rig.report(update(2, fence, true));
    assert_eq!(scheduled_pairs(&rig, &Proposed::default(), 9), owned_pairs(&[(1, "b")]));
}

#[test]
fn schedule_skips_dead_workers() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=3);
    rig.register_command_worker("a", 2);
    rig.register_command_worker("b", 2);
    let alive = |worker: &WorkerId, start: Incarnation| worker.as_str() == "b" && start.0 == 1;
    let pairs = schedule(&rig.machine, &alive, &Proposed::default(), 9);
    assert_eq!(summarize(&pairs), owned_pairs(&[(1, "b"), (2, "b")]));
}

#[test]
fn scheduler_treats_proposed_jobs_and_their_slots_as_taken() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=6);
    rig.register_command_worker("a", 2);
    rig.register_command_worker("b", 2);
    let mut proposed = Proposed::default();
    assert!(proposed.is_empty());
    let first = schedule(&rig.machine, &all_alive, &proposed, 3);
    assert_eq!(summarize(&first), owned_pairs(&[(1, "a"), (2, "b"), (3, "a")]));
    proposed.add(&first, &rig.machine);
    assert_eq!(proposed.len(), 3);
    let second = schedule(&rig.machine, &all_alive, &proposed, 9);
    assert_eq!(summarize(&second), owned_pairs(&[(4, "b")]));
    proposed.add(&second, &rig.machine);
    assert!(schedule(&rig.machine, &all_alive, &proposed, 9).is_empty());
    // Apply the first entry, so that its assignments are in the machine.
    assert_eq!(rig.assign(first.clone()), 3);
    proposed.remove(&first);
    assert!(schedule(&rig.machine, &all_alive, &proposed, 9).is_empty());
    proposed.remove(&second);
    assert_eq!(
        summarize(&schedule(&rig.machine, &all_alive, &proposed, 9)),
        owned_pairs(&[(4, "b")])
    );
    proposed.clear();
    assert!(proposed.is_empty());
}

#[test]
fn proposals_for_an_old_incarnation_use_no_slots_of_the_new_one() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=2);
    rig.register_command_worker("a", 1);
    let mut proposed = Proposed::default();
    proposed.add(&[pair(1, "a", 1)], &rig.machine);
    rig.register(registration("a", 2, 1, Serves::Commands));
    let pairs = schedule(&rig.machine, &all_alive, &proposed, 9);
    assert_eq!(pairs, [pair(2, "a", 2)]);
}

#[test]
fn schedule_returns_at_most_4096_assignments() {
    let mut rig = Rig::new();
    rig.apply(Command::SubmitJob((1..=5_000).map(command).collect()));
    rig.register_command_worker("a", 4_096);
    rig.register_command_worker("b", 4_096);
    assert_eq!(schedule(&rig.machine, &all_alive, &Proposed::default(), usize::MAX).len(), 4_096);
}

/// A naive scheduler that examines every worker for every job.
fn oracle(
    machine: &Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &[Vec<Pair>],
    max: usize,
) -> Vec<Pair> {
    let mut taken: BTreeMap<(WorkerId, Incarnation), (u32, usize)> = BTreeMap::new();
    let mut turn = 0;
    let mut take = |taken: &mut BTreeMap<_, (u32, usize)>, pair: &Pair| {
        turn += 1;
        let it = taken.entry((pair.worker.clone(), pair.incarnation)).or_default();
        *it = (it.0 + 1, turn);
    };
    let spoken_for: Vec<JobId> = proposed.iter().flatten().map(|pair| pair.job).collect();
    proposed.iter().flatten().for_each(|pair| take(&mut taken, pair));
    let filter = Filter { status: Some(Status::Pending), limit: u32::MAX, ..Default::default() };
    let views = machine.list(&filter).0;
    let mut jobs: Vec<_> = views.iter().map(|view| machine.job(view.id).unwrap()).collect();
    jobs.retain(|job| !spoken_for.contains(&job.id));
    jobs.retain(|job| !job.is_held());
    collections::sort_by_key(&mut jobs, |job| {
        (std::cmp::Reverse(job.options().priority), job.sequence)
    });
    let mut given: BTreeMap<QueueName, u64> = BTreeMap::new();
    for id in &spoken_for {
        *given.entry(machine.job(*id).unwrap().queue.clone()).or_default() += 1;
    }
    let mut pairs = Vec::new();
    for job in jobs {
        if pairs.len() == max {
            break;
        }
        let given = given.entry(job.queue.clone()).or_default();
        let running =
            machine.queues().find(|(name, _)| **name == job.queue).unwrap().1.counts.running;
        let room = machine.rules(&job.queue).map(|rules| rules.room(running, machine.now()));
        if room.is_some_and(|room| *given >= room) {
            continue;
        }
        let best = machine
            .workers()
            .filter(|worker| worker.state == WorkerState::Live && worker.intake == Intake::Open)
            .filter(|worker| alive(&worker.id, worker.incarnation) && worker.takes(&job.class()))
            .filter_map(|worker| {
                let start = (worker.id.clone(), worker.incarnation);
                let (slots, turn) = taken.get(&start).copied().unwrap_or_default();
                let load =
                    Load { running: worker.running.len() as u32 + slots, slots: worker.slots };
                let last =
                    if turn > 0 { (Fence(u64::MAX), turn) } else { (worker.last_assigned, 0) };
                (load.running < load.slots).then_some((load, last, start))
            })
            .min();
        if let Some((_, _, (worker, incarnation))) = best {
            let pair = Pair { job: job.id, worker, incarnation };
            take(&mut taken, &pair);
            *given += 1;
            pairs.push(pair);
        }
    }
    pairs
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn schedule_matches_a_naive_oracle(
        ops in ops(),
        dead in 0u8..16,
        rounds in prop::collection::vec(0usize..6, 1..4),
    ) {
        let mut machine = Machine::new();
        run(&mut machine, &ops, &mut |_, _, _| {});
        let alive = |worker: &WorkerId, _: Incarnation| {
            let letter = worker.as_str().bytes().next().unwrap_or(0);
            dead & (1 << (letter & 3)) == 0
        };
        let mut proposed = Proposed::default();
        let mut sets: Vec<Vec<Pair>> = Vec::new();
        for max in rounds {
            let pairs = schedule(&machine, &alive, &proposed, max);
            prop_assert_eq!(&pairs, &oracle(&machine, &alive, &sets, max));
            proposed.add(&pairs, &machine);
            sets.push(pairs);
        }
        for set in &sets {
            proposed.remove(set);
        }
        prop_assert!(proposed.is_empty());
        // Every chosen pair is valid if applied immediately.
        let all: Vec<Pair> = sets.concat();
        let count = all.len();
        let stamped = Stamped {
            now: machine.now(),
            command: Command::AssignJob(all),
        };
        let applied = machine.apply(machine.applied_index().next(), &stamped);
        prop_assert_eq!(applied.outcome, Outcome::Assigned(count));
    }
}

/// Checks the generator: it must reach states in which the scheduler has a choice.
#[test]
fn register_and_submit_operations_produce_a_schedulable_job() {
    let mut machine = Machine::new();
    let ops = [
        Op::Register { worker: 0, start: 1, slots: 2, serves: 0, gave_up: None },
        Op::Submit(vec![(1, 0), (2, 1)]),
    ];
    run(&mut machine, &ops, &mut |_, _, _| {});
    assert!(!schedule(&machine, &all_alive, &Proposed::default(), 9).is_empty());
}
