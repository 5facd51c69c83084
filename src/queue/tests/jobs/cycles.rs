//! Cycle detection: its cost, and that each job of an entry gets the result of a naive search.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::command::{Command, Outcome, RetryOutcome, SubmitOutcome};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::NewJob;
use crate::jobs::options::Options;
use crate::queue::apply::cycle_search_cost::ENTRY_LOOKS_MAX;
use crate::queue::index::dependencies::CYCLE_JOBS_MAX;
use crate::queue::machine::Machine;
use crate::queue::tests::builders::{command, command_with, id};
use crate::queue::tests::formats::replay::Rng;
use crate::queue::tests::rig::Rig;
use crate::types::JobId;

/// The result of a cycle search for a batch member with prerequisites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchResult {
    NoCycle,
    Waiter(JobId),
    TooMany,
}

/// The first release's search, which starts from scratch for every job.
fn naive_search(machine: &Machine, callback: JobId, after: &[JobId]) -> SearchResult {
    let is_tied = |id: &JobId| {
        let job = machine.job(*id).unwrap();
        *id == callback || job.waits() != 0 || job.members().is_some_and(|it| !it.released)
    };
    let is_open = |id: &JobId| !machine.job(*id).unwrap().status.is_final();
    let sought: Vec<JobId> = after.iter().copied().filter(is_open).filter(is_tied).collect();
    if sought.is_empty() {
        return SearchResult::NoCycle;
    }
    let mut waiting: BTreeMap<JobId, Vec<JobId>> = BTreeMap::new();
    for (other, _, id) in machine.dependencies().edges() {
        waiting.entry(other).or_default().push(id);
    }
    let (mut seen, mut to_see, mut looks) = (BTreeSet::from([callback]), vec![callback], 0);
    while let Some(next) = to_see.pop() {
        if sought.contains(&next) {
            return SearchResult::Waiter(next);
        }
        let batch = machine.job(next).and_then(|job| job.batch()).map(|(callback, _)| callback);
        for id in waiting.get(&next).into_iter().flatten().copied().chain(batch) {
            looks += 1;
            if looks > CYCLE_JOBS_MAX {
                return SearchResult::TooMany;
            }
            if seen.insert(id) {
                to_see.push(id);
            }
        }
    }
    SearchResult::NoCycle
}

fn search_result_from_outcome(outcome: &SubmitOutcome, callback: JobId) -> SearchResult {
    match outcome {
        SubmitOutcome::Created => SearchResult::NoCycle,
        SubmitOutcome::Invalid(text) if text.contains("of the job's own batch") => {
            SearchResult::Waiter(callback)
        }
        SubmitOutcome::Invalid(text) if text.starts_with("more than") => SearchResult::TooMany,
        SubmitOutcome::Invalid(text) => {
            let other = text.split("cannot depend on ").nth(1).unwrap().split(',').next().unwrap();
            SearchResult::Waiter(other.parse().unwrap())
        }
        other @ (SubmitOutcome::Known
        | SubmitOutcome::AlreadyExists
        | SubmitOutcome::Taken(_)
        | SubmitOutcome::Exhausted
        | SubmitOutcome::Draining
        | SubmitOutcome::Untied(_)) => panic!("{other:?}"),
    }
}

fn submit(rig: &mut Rig, jobs: Vec<NewJob>) -> Vec<SubmitOutcome> {
    let Outcome::Submitted(outcomes) = rig.apply(Command::SubmitJob(jobs)) else { panic!() };
    outcomes
}

fn linked_job(number: u64, batch: Option<u64>, after: Vec<u64>, hold: bool) -> NewJob {
    let after = JobIds::new(after.into_iter().map(id));
    let options = Options { batch: batch.map(id), after, hold, ..Options::default() };
    command_with(number, options)
}

/// Number of callbacks, numbered from 1: either a few that an entry uses repeatedly, or about one
/// per job.
fn callback_count(seed: u64) -> u64 {
    if seed % 4 == 2 { 60 } else { 6 }
}

/// Generates jobs that depend on a few others, numbered near the callbacks or near themselves.
fn random_linked_jobs(rng: &mut Rng, callbacks: u64, first: u64, count: u64) -> Vec<NewJob> {
    let new = |number: u64| {
        let other = |rng: &mut Rng| match rng.below(3) {
            0 => 1 + rng.below(callbacks),
            _ => (number - 1 - rng.below(30)).max(1),
        };
        let batch = (!rng.one_in(3)).then(|| 1 + rng.below(callbacks));
        let after = (0..rng.below(4)).map(|_| other(rng)).collect();
        linked_job(number, batch, after, false)
    };
    (first..first + count).map(new).collect()
}

/// Creates callbacks, some jobs, and `waiting` dependents of the first callback.
fn rig_with_random_graph(rng: &mut Rng, callbacks: u64, waiting: u64) -> (Rig, u64) {
    let mut rig = Rig::new().unchecked();
    let mut jobs: Vec<NewJob> =
        (1..=callbacks).map(|number| linked_job(number, None, Vec::new(), true)).collect();
    jobs.extend((100..140).map(command));
    let many = 1 + rng.below(callbacks);
    jobs.extend((140..140 + waiting).map(|number| linked_job(number, None, vec![many], false)));
    assert!(submit(&mut rig, jobs).iter().all(|it| *it == SubmitOutcome::Created));
    (rig, 140 + waiting)
}

/// Initial number of dependents: either a few, or close to the search limit.
fn dependent_count(rng: &mut Rng, seed: u64) -> u64 {
    if seed.is_multiple_of(2) { rng.below(20) } else { CYCLE_JOBS_MAX as u64 + 10 - rng.below(40) }
}

#[test]
fn batched_submits_get_the_same_cycle_checks_as_single_ones() {
    let mut seen = [0; 3];
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let waiting = dependent_count(&mut rng, seed);
        let (mut alone, first) = rig_with_random_graph(&mut rng, callback_count(seed), waiting);
        let mut together = alone.clone();
        let entry = random_linked_jobs(&mut rng, callback_count(seed), first, 70);
        let mut expected = Vec::new();
        for new in &entry {
            let options = new.options.as_deref().unwrap_or(Options::NONE);
            let is_known =
                options.after.as_slice().iter().all(|id| alone.machine.job(*id).is_some());
            let found = options.batch.filter(|_| is_known).map(|callback| {
                (callback, naive_search(&alone.machine, callback, options.after.as_slice()))
            });
            let outcome = submit(&mut alone, vec![new.clone()]).remove(0);
            if let Some((callback, found)) = found {
                assert_eq!(
                    search_result_from_outcome(&outcome, callback),
                    found,
                    "seed {seed}, job {}",
                    new.id
                );
                seen[match found {
                    SearchResult::NoCycle => 0,
                    SearchResult::Waiter(_) => 1,
                    SearchResult::TooMany => 2,
                }] += 1;
            }
            expected.push(outcome);
        }
        let outcomes = submit(&mut together, entry.clone());
        for ((outcome, expected), new) in outcomes.iter().zip(&expected).zip(&entry) {
            // A single submit cannot know that the prerequisite comes later in the entry.
            let is_later = matches!(expected, SubmitOutcome::Untied(_));
            assert!(
                outcome == expected || is_later,
                "seed {seed}: {outcome:?}, {expected:?} for {new:?}"
            );
        }
        assert!(
            together.machine.dependencies().edges().eq(alone.machine.dependencies().edges()),
            "seed {seed}"
        );
        together.machine.assert_consistent();
    }
    assert!(seen.iter().all(|count| *count > 5), "nobody, a waiter, too many: {seen:?}");
}

#[test]
fn batched_retries_get_the_same_cycle_checks_as_single_ones() {
    let mut seen = [0; 3];
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let waiting = dependent_count(&mut rng, seed);
        let (mut alone, first) = rig_with_random_graph(&mut rng, callback_count(seed), waiting);
        submit(&mut alone, random_linked_jobs(&mut rng, callback_count(seed), first, 70));
        let ids: Vec<JobId> =
            (first..first + 70).map(id).filter(|id| alone.machine.job(*id).is_some()).collect();
        alone.apply(Command::CancelJob(ids.clone()));
        // Jobs submitted in between create new cycles.
        submit(
            &mut alone,
            (1..=callback_count(seed))
                .map(|at| {
                    linked_job(
                        first + 200 + at,
                        Some(at),
                        vec![1 + at % callback_count(seed)],
                        false,
                    )
                })
                .collect(),
        );
        while alone.machine.next_wake_ms().is_some() {
            alone.apply(Command::Tick);
        }
        let mut together = alone.clone();
        let mut expected = Vec::new();
        for id in &ids {
            let job = alone.machine.job(*id).unwrap();
            let is_earlier = |other: &JobId| {
                alone.machine.job(*other).is_some_and(|it| it.sequence < job.sequence)
            };
            let after: Vec<JobId> =
                job.options().after.as_slice().iter().copied().filter(is_earlier).collect();
            let found = job
                .batch()
                .map(|(callback, _)| (callback, naive_search(&alone.machine, callback, &after)));
            let Outcome::Retried(mut outcomes) = alone.apply(Command::retrying(vec![*id])) else {
                panic!()
            };
            let outcome = outcomes.remove(0);
            if let Some((callback, found)) = found {
                let (at, judged) = match found {
                    SearchResult::NoCycle => (0, RetryOutcome::Retried),
                    SearchResult::Waiter(other) => (1, RetryOutcome::Cycle(other)),
                    SearchResult::TooMany => (2, RetryOutcome::Cycle(callback)),
                };
                seen[at] += 1;
                assert_eq!(outcome, judged, "seed {seed}, job {id}");
            }
            expected.push(outcome);
        }
        assert_eq!(
            together.apply(Command::retrying(ids)),
            Outcome::Retried(expected),
            "seed {seed}"
        );
        assert!(
            together.machine.dependencies().edges().eq(alone.machine.dependencies().edges()),
            "seed {seed}"
        );
        together.machine.assert_consistent();
    }
    assert!(seen.iter().all(|count| *count > 5), "nobody, a waiter, too many: {seen:?}");
}

#[test]
fn cycle_search_limit_matches_a_naive_search_at_the_boundary() {
    let max = CYCLE_JOBS_MAX as u64;
    let mut rig = Rig::new().unchecked();
    // The batches have from one fewer to two more dependents than the search limit.
    let waits_for = |at: u64| (1..=4).filter(|batch| at < max + batch - 2).collect::<Vec<_>>();
    let mut jobs: Vec<NewJob> =
        (1..=9).map(|number| linked_job(number, None, vec![], true)).collect();
    jobs.extend([command(10), linked_job(11, None, vec![10], false)]);
    jobs.extend((0..max + 2).map(|at| linked_job(100 + at, None, waits_for(at), false)));
    // In a diamond, jobs after the join count once.
    jobs.extend([linked_job(20, Some(6), vec![5], false), linked_job(21, Some(6), vec![5], false)]);
    jobs.extend((0..max - 4).map(|at| linked_job(5_000 + at, None, vec![6], false)));
    // The same with one job too many.
    jobs.extend([linked_job(22, Some(8), vec![7], false), linked_job(23, Some(8), vec![7], false)]);
    jobs.extend((0..max - 3).map(|at| linked_job(10_000 + at, None, vec![8], false)));
    assert!(submit(&mut rig, jobs).iter().all(|it| *it == SubmitOutcome::Created));

    let batches = [1, 2, 3, 4, 5, 7];
    let search = |batch: &u64| naive_search(&rig.machine, id(*batch), &[id(11)]);
    let expected: Vec<SearchResult> = batches.iter().map(search).collect();
    let (nobody, too_many) = (SearchResult::NoCycle, SearchResult::TooMany);
    assert_eq!(expected, [nobody, nobody, too_many, too_many, nobody, too_many]);
    let new = |batch: &u64| linked_job(20_000 + batch, Some(*batch), vec![11], false);
    let outcomes = submit(&mut rig, batches.iter().map(new).collect());
    let judged =
        outcomes.iter().zip(batches).map(|(it, batch)| search_result_from_outcome(it, id(batch)));
    assert_eq!(judged.collect::<Vec<_>>(), expected);
}

#[test]
fn joining_many_batches_exceeds_the_cycle_search_budget() {
    let most = (ENTRY_LOOKS_MAX / CYCLE_JOBS_MAX) as u64;
    let batches = |count| (0..count).map(id).collect::<Vec<JobId>>();
    let opened = (0..most + 8)
        .map(|number| command_with(number, Options { hold: true, ..Options::default() }));
    let after = JobIds::new((0..most + 8).map(id));
    let waits =
        |number| command_with(number, Options { after: after.clone(), ..Options::default() });
    let mut rig = Rig::new().unchecked();
    let mut submit = |jobs: Vec<NewJob>| {
        rig.apply(Command::SubmitJob(jobs));
        rig.machine.is_too_much_to_join(&batches(most + 8))
    };
    assert!(!submit(opened.collect()), "nobody waits");
    assert!(!submit((1_000..1_100).map(waits).collect()), "many batches, and few that wait");
    assert!(submit((2_000..2_000 + CYCLE_JOBS_MAX as u64).map(waits).collect()));
    assert!(!rig.machine.is_too_much_to_join(&batches(most - 1)));
    // Consecutive members share one search; alternating batches restart it.
    let by_turns: Vec<JobId> = (0..1_000).map(|at| id(at % 2)).collect();
    assert!(!rig.machine.is_too_much_to_join(&[id(0); 1_000]));
    assert!(rig.machine.is_too_much_to_join(&by_turns));
}
