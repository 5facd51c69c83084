//! Tests of bulk operations.

use crate::jobs::access::By;
use crate::jobs::bulk::{Action, BulkOutcome, OperationId, Rejection, RunStaged, Stage};
use crate::jobs::command::{Command, Outcome, Pair, Registration, Stamped};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{Body, NewJob, Serves, Status};
use crate::jobs::options::{Options, Tags};
use crate::queue::codec;
use crate::queue::digest::Fold;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::snapshot::restore::Restore;
use crate::types::{Incarnation, Index, JobId, Level, Millis, QueueName, WorkerId};

/// Returns an id whose order is unrelated to `number`.
fn id(number: u64) -> JobId {
    JobId(Fold::new(0).u64(number).finish().to_be_bytes())
}

/// Returns a pseudorandom number below `end`, and advances the seed.
fn draw(seed: &mut u64, end: u64) -> u64 {
    *seed += 1;
    (Fold::new(1).u64(*seed).finish() % u128::from(end)).try_into().unwrap()
}

fn apply(machine: &mut Machine, command: Command) -> Outcome {
    let entry = codec::encode(&Stamped { now: machine.now(), command });
    machine.apply(machine.applied_index().next(), &codec::decode(&entry).unwrap()).outcome
}

fn job(number: u64, queue: &str, options: Options) -> NewJob {
    let (queue, body) = (QueueName::new(queue).unwrap(), Body::Command(vec!["true".into()]));
    NewJob { id: id(number), queue, body, options: Options::shared(options) }
}

fn with_jobs(count: u64, mut options: impl FnMut(u64) -> Options) -> (Machine, Vec<JobId>) {
    let mut machine = Machine::new();
    machine.apply_level(Index(1), Level::RESILIENCE);
    for number in 0..count {
        apply(&mut machine, Command::SubmitJob(vec![job(number, "q", options(number))]));
    }
    (machine, (0..count).map(id).collect())
}

fn stage(operation: u64, action: Action, offset: u32, ids: &[JobId]) -> Command {
    Command::StageJobs(Stage {
        operation: OperationId(id(operation)),
        action,
        offset,
        ids: ids.into(),
    })
}

fn run(operation: u64, count: usize) -> Command {
    let (operation, count) = (OperationId(id(operation)), count.try_into().unwrap());
    Command::RunStaged(RunStaged { operation, count, from: 0 })
}

fn start(machine: &mut Machine, operation: u64, action: Action, ids: &[JobId]) {
    for (offset, part) in (0..).step_by(100).zip(ids.chunks(100)) {
        apply(machine, stage(operation, action, offset, part));
    }
    assert_eq!(apply(machine, run(operation, ids.len())), Outcome::Bulk(BulkOutcome::Unfinished));
}

/// Applies entries while work is due, and continues from a snapshot before each one.
fn finish(machine: &mut Machine) {
    while machine.next_wake_ms().is_some_and(|at| at <= machine.now()) {
        let mut restore = Restore::new();
        machine.records().for_each(|record| restore.push(&record).unwrap());
        let restored = restore.finish().unwrap();
        assert_eq!(restored.bulk, machine.bulk);
        *machine = restored;
        apply(machine, Command::Tick);
    }
    machine.assert_consistent();
}

#[test]
fn result_equals_that_of_one_entry() {
    crate::seeded_bugs::plant_for_test();
    for seed in 0..3 {
        let mut rng = seed << 32;
        let (mut stepwise, all) = with_jobs(900, |number| {
            let after_failed = [AfterFailed::Fail, AfterFailed::Cancel, AfterFailed::Run]
                .into_iter()
                .min_by_key(|_| draw(&mut rng, u64::MAX));
            let base = Options::default();
            match (number, draw(&mut rng, 4)) {
                (0..8, _) => Options { hold: true, after_failed, ..base },
                (_, 0) => Options { batch: Some(id(draw(&mut rng, 8))), ..base },
                (_, 1) => Options { delay_ms: Some(5000), ..base },
                _ => Options {
                    after: JobIds::new([id(draw(&mut rng, number))]),
                    after_failed,
                    ..base
                },
            }
        });
        (0..8).for_each(|number| drop(apply(&mut stepwise, Command::CloseBatch(id(number)))));
        let steps = [
            (Action::RunNow, 300, Command::RunNow as fn(_) -> _),
            (Action::Cancel, 800, Command::CancelJob),
            (Action::Retry, 500, Command::RetryJob),
            (Action::Purge, 300, Command::PurgeJob),
            (Action::Cancel, 900, Command::CancelJob),
            (Action::Retry, 850, Command::RetryJob),
            (Action::RetryIgnoringAfter, 600, Command::RetryJobIgnoringAfter),
        ];
        for (operation, (action, count, whole)) in (0..).zip(steps) {
            let (mut at_once, mut ids) = (stepwise.clone(), all.clone());
            ids.sort_by_cached_key(|_| draw(&mut rng, u64::MAX));
            ids.truncate(count);
            start(&mut stepwise, operation, action, &ids);
            finish(&mut stepwise);
            ids.reverse();
            apply(&mut at_once, whole(ids));
            finish(&mut at_once);
            for id in &all {
                let state =
                    |it: &Machine| it.job(*id).map(|it| (it.status, it.waits(), it.is_held()));
                assert_eq!(state(&stepwise), state(&at_once), "seed {seed}, step {operation}");
            }
        }
    }
}

#[test]
fn only_other_queues_start_jobs_meanwhile() {
    let (mut machine, ids) = with_jobs(1000, |_| Options::default());
    apply(&mut machine, Command::SubmitJob(vec![job(1000, "other", Options::default())]));
    let (worker, incarnation) = (WorkerId::new("w").unwrap(), Incarnation(1));
    let (serves, tags) = (Serves::Commands, Tags::default());
    let new =
        Registration { worker: worker.clone(), incarnation, slots: 8, serves, tags, gave_up: None };
    apply(&mut machine, Command::RegisterWorker(new));
    let chosen = |machine: &Machine| -> Vec<JobId> {
        schedule(machine, &|_, _| true, &Proposed::default(), 8).iter().map(|it| it.job).collect()
    };
    start(&mut machine, 0, Action::Cancel, &ids[1..]);
    assert_eq!(chosen(&machine), [id(1000)]);
    let outdated = Command::AssignJob(vec![Pair { job: id(999), worker, incarnation }]);
    assert_eq!(apply(&mut machine, outdated), Outcome::Assigned(0));
    finish(&mut machine);
    assert_eq!(chosen(&machine), [id(0), id(1000)]);
}

#[test]
fn repeated_commands_change_nothing() {
    let (mut machine, ids) = with_jobs(2, |_| Options::default());
    let listed = [id(7), ids[1], ids[0]];
    apply(&mut machine, Command::CancelJob(vec![ids[0]]));
    start(&mut machine, 0, Action::Retry, &listed);
    apply(&mut machine, Command::CancelJob(ids));
    apply(&mut machine, stage(0, Action::Retry, 0, &listed));
    let rejected = vec![(0, Rejection::NotFound), (1, Rejection::Status(Status::Pending))];
    let finished =
        Outcome::Bulk(BulkOutcome::Finished { action: Action::Retry, rejected, more: false });
    for _ in 0..2 {
        assert_eq!(apply(&mut machine, run(0, 3)), finished);
    }
    assert_eq!(machine.counts().cancelled, 2);
}

#[test]
fn incomplete_list_never_runs() {
    let (mut machine, ids) = with_jobs(4, |_| Options::default());
    apply(&mut machine, stage(0, Action::Cancel, 0, &ids[..2]));
    for wrong in
        [stage(0, Action::Cancel, 3, &ids[3..]), stage(0, Action::Purge, 2, &ids[2..]), run(0, 4)]
    {
        assert_eq!(apply(&mut machine, wrong), Outcome::Bulk(BulkOutcome::Mismatch));
    }
    assert_eq!(machine.next_wake_ms(), Some(Millis(60_000)));
    machine.apply(
        machine.applied_index().next(),
        &Stamped { now: Millis(60_000), command: Command::Tick },
    );
    for late in [stage(0, Action::Cancel, 2, &ids[2..]), run(0, 2)] {
        assert_eq!(apply(&mut machine, late), Outcome::Bulk(BulkOutcome::NotFound));
    }
    assert_eq!(machine.counts().pending, 4);
}

#[test]
fn submitter_cannot_block_or_run_the_operation_of_an_admin() {
    let (mut machine, ids) = with_jobs(1, |_| Options::default());
    let by = By { name: "web".into(), token: "t0000001".parse().ok() };
    let signed = |command| Command::By(by.clone(), Box::new(command));
    for operation in 0..=64 {
        let outcome = apply(&mut machine, signed(stage(operation, Action::Cancel, 0, &[])));
        assert_eq!(outcome == Outcome::Bulk(BulkOutcome::Exhausted), operation == 64);
    }
    start(&mut machine, 65, Action::Cancel, &ids);
    assert_eq!(apply(&mut machine, signed(run(65, 1))), Outcome::Bulk(BulkOutcome::NotFound));
    finish(&mut machine);
    assert_eq!(machine.counts().cancelled, 1);
}

#[test]
fn only_reported_operations_are_evicted() {
    let (mut machine, ids) = with_jobs(1, |_| Options::default());
    (0..64).for_each(|operation| start(&mut machine, operation, Action::Cancel, &ids));
    let another = stage(64, Action::Cancel, 0, &ids);
    assert_eq!(apply(&mut machine, another.clone()), Outcome::Bulk(BulkOutcome::Exhausted));
    apply(&mut machine, run(5, 1));
    assert_eq!(apply(&mut machine, another), Outcome::Bulk(BulkOutcome::Unfinished));
}
