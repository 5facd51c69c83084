//! Long leases, at-most-once jobs and late reports.

use crate::jobs::command::{Command, Outcome, Registration};
use crate::jobs::job::{EXIT_TRY_LATER, Serves, Status, Verdict};
use crate::jobs::lease::{ForgetOutcome, Lease, ProcessClaim, ProcessId};
use crate::jobs::limits::LimitsChange;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, Setup};
use crate::jobs::resources::{Resources, Selection};
use crate::queue::snapshot::rebase::Rebase;
use crate::queue::tests::builders::{command_with, id, registration, worker};
use crate::queue::tests::rig::Rig;
use crate::types::{Fence, Incarnation, Index, Level, Millis};

const MINUTE_MS: u64 = 60_000;

type Fault = fn(&mut Rig);

fn lease_options(lease: Option<Lease>, at_most_once: bool) -> Options {
    Options {
        setup: Setup { lease, at_most_once, ..Setup::default() }.shared(),
        ..Options::default()
    }
}

fn leased_options() -> Options {
    lease_options(Some(Lease::Fixed(MINUTE_MS)), false)
}

fn verdict_with_output(completed: bool, exit_code: i32) -> Verdict {
    let failed = Verdict::failed("it was stopped".into());
    Verdict { completed, exit_code: Some(exit_code), output: "step 1".into(), ..failed }
}

/// Starts job 1, job 2 and so on, on incarnation 1 of process 1 or of a released worker.
fn rig_with_running_jobs(process: Option<u8>, jobs: impl IntoIterator<Item = Options>) -> Rig {
    let mut rig = Rig::with_round_trips(Level::RESILIENCE);
    register(&mut rig, 1, process, &[]);
    for (number, options) in (1..).zip(jobs) {
        rig.submit(command_with(number, options));
        rig.assign_one(number, "w", 1);
    }
    rig
}

/// Registers an incarnation of `w` that still runs the `kept` jobs.
fn register(rig: &mut Rig, incarnation: u64, process: Option<u8>, kept: &[u64]) -> Outcome {
    let gave_up = (!kept.is_empty()).then(|| Incarnation(incarnation - 1));
    let new = Registration { gave_up, ..registration("w", incarnation, 4, Serves::Commands) };
    let kept = kept.iter().map(|number| rig.attempt(*number)).collect();
    rig.apply(match process {
        Some(it) => {
            let (id, resources) = (ProcessId([it; 16]), Resources::default());
            Command::RegisterWorker(
                new,
                Some(ProcessClaim {
                    id,
                    kept,
                    resources,
                    selection: Selection::default(),
                    account: None,
                }),
            )
        }
        None => Command::RegisterWorker(new, None),
    })
}

/// Declares `w` lost, and returns the index of that entry.
fn lose_worker(rig: &mut Rig) -> Index {
    rig.lose_worker("w", rig.incarnation("w").0);
    rig.machine.applied_index()
}

fn is_detached(rig: &Rig, number: u64) -> bool {
    rig.machine.leases.detachment(id(number)).is_some()
}

#[test]
fn lost_worker_keeps_only_its_leased_attempts() {
    let mut rig = rig_with_running_jobs(Some(1), [leased_options(), Options::default()]);
    let given = rig.machine.assignments(&worker("w"), Incarnation(1), Fence(0), 9);
    let leases: Vec<_> = given.iter().map(|it| it.details.lease_ms).collect();
    assert_eq!(leases, [Some(MINUTE_MS), None]);
    lose_worker(&mut rig);
    assert_eq!(
        [rig.status_and_attempt(1), rig.status_and_attempt(2)],
        [(Status::Running, 1), (Status::Pending, 2)]
    );
    assert!(rig.try_report(1, verdict_with_output(true, 0), NextStep::Usual));
    assert_eq!(
        (rig.status_and_attempt(1), rig.machine.long_lease_of(id(1))),
        ((Status::Completed, 1), None)
    );
}

#[test]
fn at_most_once_job_starts_with_the_longest_automatic_lease_from_level_9() {
    for (level, automatic_ms) in
        [(Level::RESILIENCE, None), (Level::PLACEMENT, Some(5 * MINUTE_MS))]
    {
        let mut rig = Rig::with_round_trips(level);
        register(&mut rig, 1, Some(1), &[]);
        let jobs = [
            (lease_options(Some(Lease::Auto), true), automatic_ms),
            (lease_options(Some(Lease::Auto), false), None),
            (lease_options(Some(Lease::SHORTEST), true), None),
            (lease_options(Some(Lease::Fixed(MINUTE_MS)), true), Some(MINUTE_MS)),
        ];
        for (number, (options, lease_ms)) in (1..).zip(jobs) {
            rig.submit(command_with(number, options));
            rig.assign_one(number, "w", 1);
            assert_eq!(
                rig.machine.long_lease_of(id(number)).map(|it| it.lease_ms),
                lease_ms,
                "{number}"
            );
        }
    }
}

#[test]
fn minimum_lease_overrides_only_a_shorter_default_lease() {
    let mut rig = Rig::with_round_trips(Level::ELEMENTS);
    register(&mut rig, 1, Some(1), &[]);
    let cases = [
        (Lease::Auto, None, Some(MINUTE_MS)),
        (Lease::SHORTEST, None, Some(MINUTE_MS)),
        (Lease::Fixed(9 * MINUTE_MS), None, Some(9 * MINUTE_MS)),
        (Lease::Auto, Some(Lease::SHORTEST), None),
    ];
    for (number, (default, lease, lease_ms)) in (1..).zip(cases) {
        rig.apply(Command::ChangeLimits(LimitsChange {
            lease: Some(default),
            ..LimitsChange::default()
        }));
        let setup = Setup { lease, lease_min_ms: Some(MINUTE_MS), ..Setup::default() }.shared();
        rig.submit(command_with(number, Options { setup, ..Options::default() }));
        rig.assign_one(number, "w", 1);
        assert_eq!(
            rig.machine.long_lease_of(id(number)).map(|it| it.lease_ms),
            lease_ms,
            "{number}"
        );
    }
    let grown_ms =
        rig.machine.lease_ms_if_extension_due(rig.machine.job(id(1)).unwrap(), 5 * MINUTE_MS);
    assert_eq!(grown_ms, Some(5 * MINUTE_MS));
}

#[test]
fn worker_of_an_older_release_gets_no_long_lease() {
    let mut rig = rig_with_running_jobs(None, [leased_options()]);
    let (job, fence) = rig.attempt(1);
    rig.apply(Command::GrowLeases(vec![(job, fence, MINUTE_MS)]));
    lose_worker(&mut rig);
    assert_eq!(rig.status_and_attempt(1), (Status::Pending, 2));
}

#[test]
fn repeated_registration_can_add_a_process_secret() {
    let mut rig = rig_with_running_jobs(None, [leased_options()]);
    let (job, fence) = rig.attempt(1);
    assert_eq!(register(&mut rig, 1, Some(1), &[]), Outcome::ProcessRegistered(vec![]));
    assert!(matches!(register(&mut rig, 1, Some(2), &[]), Outcome::Registered(_)));
    rig.apply(Command::GrowLeases(vec![(job, fence, MINUTE_MS)]));
    lose_worker(&mut rig);
    assert_eq!(rig.status_and_attempt(1), (Status::Running, 1));
}

#[test]
fn lease_never_shrinks_and_does_not_grow_after_worker_loss() {
    let mut rig = rig_with_running_jobs(Some(1), [Options::default()]);
    let (job, fence) = rig.attempt(1);
    rig.apply(Command::GrowLeases(vec![(job, fence, 30_000), (job, fence, 10_000)]));
    lose_worker(&mut rig);
    rig.apply(Command::GrowLeases(vec![(job, fence, 300_000)]));
    assert_eq!(rig.machine.long_lease_of(job).unwrap().lease_ms, 30_000);
}

#[test]
fn only_a_new_cluster_defaults_to_automatic_leases() {
    assert_eq!(rig_with_running_jobs(None, []).machine.default_lease(), Lease::Auto);
    let mut upgraded = Rig::new();
    (2..=8).for_each(|level| upgraded.raise_level(Level(level)));
    assert_eq!(upgraded.machine.default_lease(), Lease::Fixed(3000));
}

#[test]
fn reregistered_process_adopts_the_attempts_it_kept() {
    let mut rig = rig_with_running_jobs(Some(1), [leased_options(), leased_options()]);
    let (attempt, index) = (rig.attempt(1), lose_worker(&mut rig));
    assert_eq!(register(&mut rig, 2, Some(1), &[1]), Outcome::ProcessRegistered(vec![]));
    assert_eq!(
        [rig.status_and_attempt(1), rig.status_and_attempt(2)],
        [(Status::Running, 1), (Status::Pending, 2)]
    );
    assert_eq!(rig.machine.worker(&worker("w")).unwrap().running.len(), 1);
    assert_eq!(rig.machine.assignments(&worker("w"), Incarnation(2), Fence(0), 9), []);

    // The expiry of the first detachment also ends no later one.
    rig.apply(Command::ExpireLeases(vec![(id(1), index)]));
    lose_worker(&mut rig);
    rig.apply(Command::ExpireLeases(vec![(id(1), index)]));
    assert_eq!((rig.status_and_attempt(1), rig.attempt(1)), ((Status::Running, 1), attempt));
}

#[test]
fn reregistration_can_keep_an_unreported_attempt_without_a_lease() {
    let mut rig = rig_with_running_jobs(Some(1), [Options::default(), Options::default()]);
    register(&mut rig, 2, Some(1), &[1]);
    assert_eq!(
        (rig.status_and_attempt(2), rig.machine.long_lease_of(id(1))),
        ((Status::Pending, 1), None)
    );
    assert!(rig.view(2).past[0].error.contains("the lease expired"));
    assert!(rig.try_report(1, verdict_with_output(true, 0), NextStep::Usual));
}

#[test]
fn lease_that_expired_before_reregistration_stays_expired() {
    let mut rig = rig_with_running_jobs(Some(1), [leased_options()]);
    let (attempt, index) = (rig.attempt(1), lose_worker(&mut rig));
    rig.apply(Command::ExpireLeases(vec![(id(1), index)]));
    assert_eq!(register(&mut rig, 2, Some(1), &[1]), Outcome::ProcessRegistered(vec![attempt]));
    assert_eq!(rig.status_and_attempt(1), (Status::Pending, 2));
    assert!(rig.view(1).past[0].error.contains("the lease of 1m expired"));
}

#[test]
fn new_process_with_the_same_worker_name_does_not_adopt_leased_attempts() {
    for process in [Some(2), None] {
        let mut rig = rig_with_running_jobs(Some(1), [leased_options()]);
        register(&mut rig, 2, process, &[1]);
        rig.release("w", 2, &[(1, rig.fence(1))], true);
        assert!(is_detached(&rig, 1) && rig.status_and_attempt(1) == (Status::Running, 1));
    }
}

#[test]
fn forget_ends_the_attempts_of_a_lost_worker_and_rejects_a_live_one() {
    let mut rig = rig_with_running_jobs(Some(1), [leased_options()]);
    let mut forget = |name| rig.apply(Command::ForgetWorker(worker(name)));
    assert_eq!(forget("w"), Outcome::WorkerForgotten(ForgetOutcome::Live));
    assert_eq!(forget("x"), Outcome::WorkerForgotten(ForgetOutcome::NotFound));
    lose_worker(&mut rig);
    let outcome = rig.apply(Command::ForgetWorker(worker("w")));
    assert_eq!(outcome, Outcome::WorkerForgotten(ForgetOutcome::Ended(1)));
    assert_eq!(rig.status_and_attempt(1), (Status::Pending, 2));
}

#[test]
fn retry_waits_for_a_cancelled_attempt_with_a_long_lease_to_stop() {
    let mut rig = rig_with_running_jobs(Some(1), [leased_options()]);
    let attempt = rig.attempt(1);
    rig.apply(Command::CancelJob(vec![id(1)]));
    lose_worker(&mut rig);
    rig.apply(Command::retrying(vec![id(1)]));
    rig.apply_after(MINUTE_MS, Command::ExpireAttempts(vec![attempt]));
    assert_eq!(register(&mut rig, 2, Some(1), &[1]), Outcome::ProcessRegistered(vec![attempt]));
    assert_eq!(rig.machine.occupied_slots(rig.machine.worker(&worker("w")).unwrap()), 1);
    assert!(!rig.try_assign(1));
    rig.try_report(1, verdict_with_output(false, 143), NextStep::Interrupted);
    assert!(rig.try_assign(1));
}

#[test]
fn job_timeout_is_deferred_until_a_reconnected_worker_can_report() {
    let mut rig =
        rig_with_running_jobs(Some(1), [Options { timeout_ms: Some(1000), ..leased_options() }]);
    let expire = Command::ExpireAttempts(vec![rig.attempt(1)]);
    lose_worker(&mut rig);
    rig.apply_after(30_000, expire.clone());
    assert_eq!(rig.machine.overdue_attempts(rig.machine.now(), 9).count(), 0);
    register(&mut rig, 2, Some(1), &[1]);
    rig.apply(expire.clone());
    assert_eq!(rig.status_and_attempt(1), (Status::Running, 1));
    rig.apply_after(3000, expire);
    assert_eq!(rig.status_and_attempt(1), (Status::Failed, 1));
}

#[test]
fn possibly_started_at_most_once_job_fails_instead_of_being_requeued() {
    let faults: [Fault; 5] = [
        |rig| _ = lose_worker(rig),
        |rig| _ = register(rig, 2, None, &[]),
        |rig| _ = register(rig, 2, None, &[1]),
        |rig| _ = rig.try_report(1, verdict_with_output(false, 143), NextStep::Interrupted),
        |rig| _ = rig.release("w", 1, &[], true),
    ];
    for fault in faults {
        let mut rig = rig_with_running_jobs(None, [lease_options(None, true)]);
        fault(&mut rig);
        assert_eq!(rig.status_and_attempt(1), (Status::Failed, 1));
        assert!(rig.view(1).error.unwrap().starts_with("outcome unknown: "));
    }
    for (code, next) in [(EXIT_TRY_LATER, NextStep::Usual), (1, NextStep::RetryAfter(5))] {
        let mut rig = rig_with_running_jobs(None, [lease_options(None, true)]);
        assert!(rig.try_report(1, verdict_with_output(false, code), next));
        assert_eq!(rig.status_and_attempt(1), (Status::Failed, 1));
    }
}

#[test]
fn unstarted_at_most_once_job_is_requeued() {
    let mut rig = rig_with_running_jobs(Some(1), [lease_options(None, true)]);
    assert!(rig.try_report(1, Verdict::failed(String::new()), NextStep::Unstarted));
    assert_eq!(rig.status_and_attempt(1), (Status::Pending, 1));
}

#[test]
fn restore_marks_at_most_once_jobs_failed_and_respects_leases() {
    let mut rig = rig_with_running_jobs(Some(1), [lease_options(None, true), leased_options()]);
    rig.submit(command_with(3, lease_options(None, true)));
    let how = Rebase { now: Millis(1 << 40), ..Rebase::default() };
    rig.machine = rig.machine.rebase(how).unwrap().0;
    rig.now = rig.machine.now().0;
    rig.apply(Command::Tick);
    assert_eq!(
        [1, 2, 3].map(|it| rig.status_and_attempt(it).0),
        [Status::Failed, Status::Running, Status::Failed]
    );
    assert!(is_detached(&rig, 2));
}

#[test]
fn late_report_adds_its_output_once() {
    let ends: [(Fault, Options, Status); 3] = [
        (
            |rig| _ = rig.apply(Command::CancelJob(vec![id(1)])),
            Options::default(),
            Status::Cancelled,
        ),
        (|rig| _ = lose_worker(rig), lease_options(None, true), Status::Failed),
        (|rig| _ = lose_worker(rig), Options::default(), Status::Pending),
    ];
    for (end, options, status) in ends {
        let mut rig = rig_with_running_jobs(None, [options]);
        end(&mut rig);
        assert!(!rig.try_report(1, verdict_with_output(true, 0), NextStep::Usual));
        let view = rig.view(1);
        assert_eq!((view.status, &view.output[..]), (status, &b"step 1"[..]));
        let error = view.error.as_ref().unwrap_or_else(|| &view.past[0].error);
        assert!(error.ends_with("reported that the attempt had completed"), "{error}");
        rig.try_report(
            1,
            Verdict { output: "other".into(), ..verdict_with_output(true, 0) },
            NextStep::Usual,
        );
        assert_eq!(rig.view(1), view);
    }
}

#[test]
fn interrupted_attempt_keeps_its_number_reason_and_output() {
    let mut rig = rig_with_running_jobs(Some(1), [leased_options()]);
    assert!(rig.try_report(1, verdict_with_output(false, 143), NextStep::Interrupted));
    let view = rig.view(1);
    assert_eq!(
        (rig.status_and_attempt(1), &view.output[..]),
        ((Status::Pending, 1), &b"step 1"[..])
    );
    assert_eq!(
        (&*view.past[0].error, view.past[0].exit_code),
        ("given back: it was stopped", Some(143))
    );
}

#[test]
fn leased_jobs_become_crash_suspects_only_when_attempts_are_lost() {
    let mut rig = rig_with_running_jobs(Some(1), [leased_options()]);
    for incarnation in 2..=3 {
        register(&mut rig, incarnation, Some(1), &[]);
        assert!(rig.try_assign(1));
    }
    rig.submit(command_with(2, leased_options()));
    assert!(rig.try_assign(2));
    let state = |rig: &Rig, number| {
        let job = rig.machine.job(id(number)).unwrap();
        (job.status, job.attempt, job.is_suspect())
    };
    lose_worker(&mut rig);
    assert_eq!(state(&rig, 2), (Status::Running, 1, false));
    register(&mut rig, 4, Some(1), &[]);
    assert_eq!(state(&rig, 1), (Status::Pending, 3, true));
    assert_eq!(state(&rig, 2), (Status::Pending, 1, true));
}
