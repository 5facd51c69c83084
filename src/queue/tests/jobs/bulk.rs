//! Bulk operations, which change many jobs over several entries.

use crate::jobs::access::By;
use crate::jobs::bulk::{Action, BulkOutcome, OperationId, Rejection, RetryMode, RunStaged, Stage};
use crate::jobs::command::{Command, Outcome, Pair};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::Options;
use crate::queue::digest::Fold;
use crate::queue::tests::builders::{command_with, pair, queue};
use crate::queue::tests::rig::Rig;
use crate::queue::tests::size::sample_or_full;
use crate::types::{JobId, Level, Millis};

/// Returns an id whose order is unrelated to `number`.
fn id(number: u64) -> JobId {
    JobId(Fold::new(0).u64(number).finish().to_be_bytes())
}

/// Returns a pseudorandom number below `end`, and advances the seed.
fn random_below(seed: &mut u64, end: u64) -> u64 {
    *seed += 1;
    (Fold::new(1).u64(*seed).finish() % u128::from(end)).try_into().unwrap()
}

fn job(number: u64, name: &str, options: Options) -> NewJob {
    NewJob { id: id(number), queue: queue(name), ..command_with(number, options) }
}

fn with_jobs(count: u64, mut options: impl FnMut(u64) -> Options) -> (Rig, Vec<JobId>) {
    let mut rig = Rig { decodes: true, ..Rig::at_level(Level::RESILIENCE).unchecked() };
    for number in 0..count {
        rig.apply(Command::SubmitJob(vec![job(number, "q", options(number))]));
    }
    (rig, (0..count).map(id).collect())
}

fn stage(operation: u64, action: Action, offset: u32, ids: &[JobId]) -> Command {
    Command::StageJobs(Stage {
        operation: OperationId(id(operation)),
        action,
        offset,
        ids: ids.into(),
    })
}

fn run_staged_command(operation: u64, count: usize) -> Command {
    let (operation, count) = (OperationId(id(operation)), count.try_into().unwrap());
    Command::RunStaged(RunStaged { operation, count, from: 0 })
}

fn start(rig: &mut Rig, operation: u64, action: Action, ids: &[JobId]) {
    for (offset, part) in (0..).step_by(100).zip(ids.chunks(100)) {
        rig.apply(stage(operation, action, offset, part));
    }
    assert_eq!(
        rig.apply(run_staged_command(operation, ids.len())),
        Outcome::Bulk(BulkOutcome::Unfinished)
    );
}

/// Applies entries while work is due, and continues from a snapshot before each one.
fn drain_due_work(rig: &mut Rig) {
    while rig.is_work_due() {
        rig.restore();
        rig.apply(Command::Tick);
    }
    rig.machine.assert_consistent();
}

#[test]
fn bulk_operation_over_several_entries_matches_a_single_command() {
    crate::seeded_bugs::enable_bug_from_env();
    for seed in 0..sample_or_full(1, 3) {
        let mut rng = seed << 32;
        let (mut stepwise, all) = with_jobs(900, |number| {
            let after_failed = [AfterFailed::Fail, AfterFailed::Cancel, AfterFailed::Run]
                .into_iter()
                .min_by_key(|_| random_below(&mut rng, u64::MAX));
            let base = Options::default();
            match (number, random_below(&mut rng, 4)) {
                (0..8, _) => Options { hold: true, after_failed, ..base },
                (_, 0) => Options { batch: Some(id(random_below(&mut rng, 8))), ..base },
                (_, 1) => Options { delay_ms: Some(5000), ..base },
                _ => Options {
                    after: JobIds::new([id(random_below(&mut rng, number))]),
                    after_failed,
                    ..base
                },
            }
        });
        (0..8).for_each(|number| drop(stepwise.apply(Command::CloseBatch(id(number)))));
        let steps = [
            (Action::RunNow, 300, Command::RunNow as fn(_) -> _),
            (Action::Cancel, 800, Command::CancelJob),
            (Action::Retry, 500, Command::retrying),
            (Action::Purge, 300, Command::PurgeJob),
            (Action::Cancel, 900, Command::CancelJob),
            (Action::Retry, 850, Command::retrying),
            (Action::RetryIgnoringAfter, 600, |ids| {
                Command::RetryJob(ids, RetryMode::IGNORING_AFTER)
            }),
        ];
        for (operation, (action, count, whole)) in (0..).zip(steps) {
            let (mut at_once, mut ids) = (stepwise.clone(), all.clone());
            ids.sort_by_cached_key(|_| random_below(&mut rng, u64::MAX));
            ids.truncate(count);
            start(&mut stepwise, operation, action, &ids);
            drain_due_work(&mut stepwise);
            ids.reverse();
            at_once.apply(whole(ids));
            drain_due_work(&mut at_once);
            for id in &all {
                let state =
                    |it: &Rig| it.machine.job(*id).map(|it| (it.status, it.waits(), it.is_held()));
                assert_eq!(state(&stepwise), state(&at_once), "seed {seed}, step {operation}");
            }
        }
    }
}

#[test]
fn bulk_operation_blocks_job_starts_only_in_its_queue() {
    let (mut rig, ids) = with_jobs(1000, |_| Options::default());
    rig.apply(Command::SubmitJob(vec![job(1000, "other", Options::default())]));
    rig.register_command_worker("w", 8);
    start(&mut rig, 0, Action::Cancel, &ids[1..]);
    assert_eq!(rig.scheduled_jobs(), [id(1000)]);
    let reasons = rig.machine.explain_job(id(0)).unwrap().reasons;
    assert!(
        reasons.iter().any(|it| it.name() == "bulk_operation" && it.blocks_assignment()),
        "{reasons:?}"
    );
    assert!(reasons.iter().all(|it| it.name() != "next"), "{reasons:?}");
    let outdated = Command::AssignJob(vec![Pair { job: id(999), ..pair(0, "w", 1) }]);
    assert_eq!(rig.apply(outdated), Outcome::Assigned(0));
    drain_due_work(&mut rig);
    assert_eq!(rig.scheduled_jobs(), [id(0), id(1000)]);
}

#[test]
fn repeated_bulk_commands_are_idempotent() {
    let (mut rig, ids) = with_jobs(2, |_| Options::default());
    let listed = [id(7), ids[1], ids[0]];
    rig.apply(Command::CancelJob(vec![ids[0]]));
    start(&mut rig, 0, Action::Retry, &listed);
    rig.apply(Command::CancelJob(ids));
    rig.apply(stage(0, Action::Retry, 0, &listed));
    let rejected = vec![(0, Rejection::NotFound), (1, Rejection::Status(Status::Pending))];
    let finished =
        Outcome::Bulk(BulkOutcome::Finished { action: Action::Retry, rejected, more: false });
    for _ in 0..2 {
        assert_eq!(rig.apply(run_staged_command(0, 3)), finished);
    }
    assert_eq!(rig.machine.counts().cancelled, 2);
}

#[test]
fn incompletely_staged_operation_never_runs() {
    let (mut rig, ids) = with_jobs(4, |_| Options::default());
    rig.apply(stage(0, Action::Cancel, 0, &ids[..2]));
    for wrong in [
        stage(0, Action::Cancel, 3, &ids[3..]),
        stage(0, Action::Purge, 2, &ids[2..]),
        run_staged_command(0, 4),
    ] {
        assert_eq!(rig.apply(wrong), Outcome::Bulk(BulkOutcome::Mismatch));
    }
    assert_eq!(rig.machine.next_wake_ms(), Some(Millis(rig.now + 60_000)));
    rig.advance_clock(60_000);
    for late in [stage(0, Action::Cancel, 2, &ids[2..]), run_staged_command(0, 2)] {
        assert_eq!(rig.apply(late), Outcome::Bulk(BulkOutcome::NotFound));
    }
    assert_eq!(rig.machine.counts().pending, 4);
}

#[test]
fn submitter_cannot_block_or_run_the_operation_of_an_admin() {
    let (mut rig, ids) = with_jobs(1, |_| Options::default());
    let by = By { name: "web".into(), token: "t0000001".parse().ok() };
    let signed = |command| Command::By(by.clone(), Box::new(command));
    for operation in 0..=64 {
        let outcome = rig.apply(signed(stage(operation, Action::Cancel, 0, &[])));
        assert_eq!(outcome == Outcome::Bulk(BulkOutcome::Exhausted), operation == 64);
    }
    start(&mut rig, 65, Action::Cancel, &ids);
    assert_eq!(rig.apply(signed(run_staged_command(65, 1))), Outcome::Bulk(BulkOutcome::NotFound));
    drain_due_work(&mut rig);
    assert_eq!(rig.machine.counts().cancelled, 1);
}

#[test]
fn bulk_operation_is_evicted_only_after_its_result_is_reported() {
    let (mut rig, ids) = with_jobs(1, |_| Options::default());
    (0..64).for_each(|operation| start(&mut rig, operation, Action::Cancel, &ids));
    let another = stage(64, Action::Cancel, 0, &ids);
    assert_eq!(rig.apply(another.clone()), Outcome::Bulk(BulkOutcome::Exhausted));
    rig.apply(run_staged_command(5, 1));
    assert_eq!(rig.apply(another), Outcome::Bulk(BulkOutcome::Unfinished));
}
