//! Which jobs a full worker receives ahead of its slots, and what becomes of them.

use crate::jobs::command::{Command, Outcome, Pair};
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::intake::Intake;
use crate::jobs::job::{NewJob, Serves, Status};
use crate::jobs::lease::{Lease, ProcessClaim, ProcessId};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, Setup, UniqueUntil};
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::jobs::resources::Selection;
use crate::queue::scheduler::{AheadRequest, Proposed, RoundHints, schedule_ahead};
use crate::queue::tests::builders::{id, number, pair, payload, queue, registration, worker};
use crate::queue::tests::rig::Rig;
use crate::types::{AHEAD_MAX, Level};

const RATE: Option<Rate> = Some(Rate { count: 1_000_000, per_ms: 1000 });

/// Registers the next incarnation of a worker that has one GPU.
fn register(rig: &mut Rig, name: &str, slots: u32, queues: &[&str], kept: &[u64]) {
    let incarnation = rig.machine.worker(&worker(name)).map_or(1, |it| it.incarnation.0 + 1);
    let serves = Serves::Payloads(queues.iter().map(|name| queue(name)).collect());
    let claim = ProcessClaim {
        id: ProcessId([name.as_bytes()[0]; 16]),
        kept: kept.iter().map(|job| rig.attempt(*job)).collect(),
        resources: [("gpu".to_owned(), "1".parse().unwrap())].into_iter().collect(),
        selection: Selection::default(),
        account: None,
    };
    rig.apply(Command::RegisterWorker(registration(name, incarnation, slots, serves), Some(claim)));
}

fn quick(number: u64) -> NewJob {
    payload(number, "quick", b"")
}

/// The worker `w` has two slots for the queues `quick` and `other`, and runs jobs 1 and 2.
fn full_worker() -> Rig {
    let mut rig = Rig::with_round_trips(Level::AHEAD);
    register(&mut rig, "w", 2, &["quick", "other"], &[]);
    rig.submit_all([quick(1), quick(2)]);
    assert_eq!(rig.start_scheduled_jobs(), [1, 2]);
    rig
}

fn choose(rig: &Rig, proposed: &Proposed, requests: &[(&str, u32)]) -> Vec<Pair> {
    let request = |&(name, jobs): &(&str, u32)| AheadRequest {
        worker: worker(name),
        incarnation: rig.incarnation(name),
        jobs,
    };
    let requests: Vec<_> = requests.iter().map(request).collect();
    let (machine, hints) = (rig.machine.clone(), RoundHints::default());
    schedule_ahead(machine, &|_, _| true, proposed, &hints, &requests, 256)
}

/// Applies the scheduler's choice, none of which may be rejected, and returns its jobs.
fn fetch(rig: &mut Rig, requests: &[(&str, u32)]) -> Vec<u64> {
    let pairs = choose(rig, &Proposed::default(), requests);
    assert_eq!(rig.apply(Command::AssignAhead(pairs.clone())), Outcome::Assigned(pairs.len()));
    pairs.iter().map(|pair| number(pair.job)).collect()
}

fn held_by(rig: &Rig, name: &str) -> Vec<u64> {
    let jobs = rig.machine.worker(&worker(name)).unwrap().running.values();
    jobs.map(|job| number(*job)).collect()
}

/// Returns each kind of job that needs a slot: its queue's rule, and its options.
fn kinds_that_need_a_slot() -> Vec<(Option<Command>, Options)> {
    let plain = Options::default;
    let with = |setup: Setup| Options { setup: setup.shared(), ..plain() };
    let grouped = || Options { group: "g".parse().ok(), ..plain() };
    let of_queue = |change| Some(Command::ChangeQueue(queue("other"), change));
    let of_groups = |change| Some(Command::ChangeGroupRules(queue("other"), change));
    let unique = "key".parse().ok();
    vec![
        (None, with(Setup { at_most_once: true, ..Setup::default() })),
        (None, with(Setup { slots: Some(2), ..Setup::default() })),
        (None, with(Setup { need: [("gpu".into(), 1)].into_iter().collect(), ..Setup::default() })),
        (None, with(Setup { lease: Some(Lease::Fixed(60_000)), ..Setup::default() })),
        (None, Options { ttl_ms: Some(60_000), ..plain() }),
        (None, Options { interruptions: Some(1), ..plain() }),
        (None, Options { unique, unique_until: UniqueUntil::Started, ..plain() }),
        (of_queue(QueueChange::Limit(Some(100))), plain()),
        (of_queue(QueueChange::Rate(RATE)), plain()),
        (of_groups(GroupRuleChange::Limit(Some(100))), grouped()),
        (of_groups(GroupRuleChange::OrderedLimit(1)), grouped()),
        (of_groups(GroupRuleChange::Rate(RATE)), grouped()),
    ]
}

fn submit_other(rig: &mut Rig, number: u64, (rule, options): (Option<Command>, Options)) {
    rule.map(|rule| rig.apply(rule));
    rig.submit(NewJob { options: Options::shared(options), ..payload(number, "other", b"") });
}

#[test]
fn full_worker_holds_as_many_more_jobs_as_it_asks_for() {
    let mut rig = full_worker();
    rig.submit_all((3..300).map(quick));
    assert_eq!(fetch(&mut rig, &[("w", 3)]), [3, 4, 5]);
    assert_eq!(fetch(&mut rig, &[("w", 3)]), [0; 0]);
    assert_eq!(rig.start_scheduled_jobs(), [0; 0]);
    let why = rig.machine.why(id(3)).unwrap();
    assert!(why.sentence(&why.reasons[0]).contains("The worker prefetched it"));
    let all = rig.machine.assignments(&worker("w"), rig.incarnation("w"), rig.fence(1), 9);
    assert!(all.iter().map(|it| it.details.ahead).eq([false, true, true, true]));

    let mut proposed = Proposed::default();
    proposed.add(&[pair(6, "w", 1)], &rig.machine);
    assert_eq!(choose(&rig, &proposed, &[("w", 5)]), [pair(7, "w", 1)]);
    fetch(&mut rig, &[("w", u32::MAX)]);
    assert_eq!(held_by(&rig, "w").len(), 2 + AHEAD_MAX as usize);
    assert_eq!(rig.apply(Command::AssignAhead(vec![pair(299, "w", 1)])), Outcome::Assigned(0));
}

#[test]
fn state_machine_rejects_every_job_that_needs_a_slot() {
    for kind in kinds_that_need_a_slot() {
        let mut rig = full_worker();
        submit_other(&mut rig, 3, kind.clone());
        let outcome = rig.apply(Command::AssignAhead(vec![pair(3, "w", 1)]));
        assert_eq!(outcome, Outcome::Assigned(0), "{kind:?}");
    }
    let mut rig = full_worker();
    rig.submit(quick(3));
    assert!(!rig.try_assign(3), "an ordinary entry needs a slot");
    rig.apply(Command::ChangeWorker(worker("w"), Intake::Quiet));
    assert_eq!(rig.apply(Command::AssignAhead(vec![pair(3, "w", 1)])), Outcome::Assigned(0));
}

#[test]
fn job_that_needs_a_slot_starts_despite_an_endless_backlog() {
    for kind in kinds_that_need_a_slot() {
        let mut rig = full_worker();
        rig.submit_all((3..100).map(quick));
        fetch(&mut rig, &[("w", 8)]);
        submit_other(&mut rig, 100, kind.clone());
        let mut finished = 0;
        while rig.status(100) == Status::Pending {
            rig.finish(held_by(&rig, "w")[0], true);
            rig.start_scheduled_jobs();
            fetch(&mut rig, &[("w", 8)]);
            finished += 1;
            assert!(finished <= 11, "only the jobs that the worker held may precede {kind:?}");
        }
        assert!(!rig.job(100).is_ahead());
    }
}

#[test]
fn nothing_goes_ahead_beside_a_job_with_several_slots() {
    let mut rig = full_worker();
    submit_other(&mut rig, 3, kinds_that_need_a_slot().remove(1));
    for job in [1, 2] {
        rig.finish(job, true);
    }
    assert_eq!(rig.start_scheduled_jobs(), [3]);
    rig.submit(quick(4));
    assert_eq!(fetch(&mut rig, &[("w", 9)]), [0; 0]);
    assert_eq!(rig.apply(Command::AssignAhead(vec![pair(4, "w", 1)])), Outcome::Assigned(0));
}

#[test]
fn blocked_job_and_job_of_other_workers_stop_nothing() {
    let mut rig = full_worker();
    register(&mut rig, "v", 1, &["quick"], &[]);
    rig.submit_all((3..9).map(quick));
    assert_eq!(rig.start_scheduled_jobs(), [3]);
    let urgent = Options { priority: 9, ..kinds_that_need_a_slot().remove(0).1 };
    submit_other(&mut rig, 100, (None, urgent));
    assert_eq!(fetch(&mut rig, &[("w", 2), ("v", 2)]), [4, 5]);
    assert_eq!(held_by(&rig, "v"), [3, 4, 5]);
    rig.apply(Command::ChangeQueue(queue("other"), QueueChange::Pause));
    assert_eq!(fetch(&mut rig, &[("w", 2)]), [6, 7]);
}

#[test]
fn least_loaded_worker_gets_the_job_counting_what_it_holds_ahead() {
    let mut rig = full_worker();
    register(&mut rig, "v", 4, &["quick"], &[]);
    rig.submit_all((3..16).map(quick));
    assert_eq!(fetch(&mut rig, &[("v", 9)]), [0; 0], "it has a free slot");
    assert_eq!(rig.start_scheduled_jobs(), [3, 4, 5, 6]);
    assert_eq!(fetch(&mut rig, &[("w", 3)]), [7, 8, 9]);
    assert_eq!(fetch(&mut rig, &[("w", 9), ("v", 9)]).len(), 6);
    assert_eq!((held_by(&rig, "w").len(), held_by(&rig, "v").len()), (5, 10));
}

#[test]
fn crash_costs_no_attempt_ahead_and_the_next_attempt_needs_a_slot() {
    let mut rig = full_worker();
    rig.submit(quick(3));
    assert_eq!(fetch(&mut rig, &[("w", 1)]), [3]);
    rig.lose_worker("w", 1);
    assert_eq!((rig.job(1).crashed_attempts().count(), rig.job(1).attempts_used()), (1, 2));
    assert_eq!((rig.job(3).crashed_attempts().count(), rig.job(3).attempts_used()), (0, 1));
    register(&mut rig, "w", 2, &["quick"], &[]);
    assert_eq!(rig.start_scheduled_jobs(), [1, 2]);
    assert_eq!(fetch(&mut rig, &[("w", 1)]), [0; 0]);
    for job in [1, 2] {
        rig.finish(job, true);
    }
    while rig.start_scheduled_jobs() == [3] {
        rig.lose_worker("w", rig.incarnation("w").0);
        register(&mut rig, "w", 2, &["quick"], &[]);
    }
    assert_eq!(rig.status(3), Status::Failed, "a job that crashes its workers is still found");
}

#[test]
fn returned_job_needs_a_slot_but_a_failed_one_does_not() {
    let mut rig = full_worker();
    let retried = Options { retries: 1, backoff_ms: 0, ..Options::default() };
    rig.submit_all([NewJob { options: Options::shared(retried), ..quick(3) }, quick(4)]);
    assert_eq!(fetch(&mut rig, &[("w", 2)]), [3, 4]);
    rig.fail(3, NextStep::Usual);
    rig.fail(4, NextStep::Unstarted);
    assert_eq!(rig.status_and_attempt(4), (Status::Pending, 1));
    assert_eq!(fetch(&mut rig, &[("w", 2)]), [3]);
}

#[test]
fn next_incarnation_adopts_the_attempts_ahead_too() {
    let mut rig = full_worker();
    // These sort before the jobs that have slots.
    rig.submit_all([quick(0), quick(3)]);
    assert_eq!(fetch(&mut rig, &[("w", 2)]), [0, 3]);
    register(&mut rig, "w", 2, &["quick"], &[0, 1, 2, 3]);
    assert_eq!(held_by(&rig, "w"), [1, 2, 0, 3]);
    register(&mut rig, "w", 1, &["quick"], &[0, 1, 2, 3]);
    assert_eq!(held_by(&rig, "w"), [1, 0, 3]);
    assert!(rig.machine.leases().detachment(id(2)).is_some());
}
