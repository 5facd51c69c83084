//! Tests of the supervisor's exact timing, with a scripted clock.

use super::*;
use crate::client::worker_protocol::{RunnerKind, Timing};
use crate::jobs::intake::Intake;
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::job::{Body, Serves};
use crate::jobs::lease::{AttemptLease, ProcessSecret};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Tags;
use crate::jobs::resources::{Resources, Selection};
use crate::types::{QueueName, Term, WorkerId};

/// A worker that registered at time 0 and has started a command.
fn busy_worker(source: JobSource) -> Supervisor {
    with_leases(source, &[None])
}

/// A worker that registered at time 0 and has started commands with these leases. Their fences
/// count from 7.
fn with_leases(source: JobSource, leases: &[Option<u64>]) -> Supervisor {
    registered_worker(source, leases, adoption_reply())
}

fn registered_worker(
    source: JobSource,
    leases: &[Option<u64>],
    reply: Result<Reply, Error>,
) -> Supervisor {
    let profile = ProtocolConfig {
        resources: Resources::default(),
        selection: Selection::default(),
        account: None,
        worker: WorkerId::new("w").unwrap(),
        serves: Serves::Commands,
        tags: Tags::default(),
        slots: 2,
        source,
        runs: RunnerKind::Commands,
        timing: Timing::default(),
        process: Some(ProcessSecret([1; 16])),
    };
    let (incarnation, now) = (Incarnation(1), Moment(0));
    let mut worker = Supervisor::new(profile, None, incarnation, None, 1, now);
    worker.step(now);
    worker.handle_input(Input::Response(CallTag::Register { incarnation, sent: now }, reply), now);
    for (number, lease_ms) in (7..).zip(leases) {
        worker.protocol.accept_new_assignment(Attempt {
            id: JobId([number; 16]),
            queue: QueueName::default(),
            attempt: 1,
            fence: Fence(number.into()),
            timeout_ms: None,
            setup: None,
            details: JobDetails { lease_ms: *lease_ms, ..JobDetails::NONE },
            clean: false,
            body: Body::Command(vec!["true".into()]),
        });
    }
    let actions = worker.step(now);
    assert!(matches!(
        actions[..],
        [.., Action::Order(Order::Lease { .. }), Action::Order(Order::Start(_))]
            | [.., Action::Order(Order::Start(_)), Action::Order(Order::Start(_))]
    ));
    worker.handle_input(Input::Guard(Event::Leased { until: Moment(2500) }), now);
    worker
}

fn adoption_reply() -> Result<Reply, Error> {
    Ok(Reply::ProcessRegistered { withdrawn: Vec::new() })
}

/// Steps the worker, and returns its next registration with the fences that it keeps.
fn step_until_registration(worker: &mut Supervisor, now: Moment) -> (CallTag, Vec<Fence>) {
    let found = worker.step(now).into_iter().find_map(|action| {
        let Action::Call { tag, request: Request::RegisterWorker(_, Some(process)), .. } = action
        else {
            return None;
        };
        Some((tag, process.kept.iter().map(|(_, fence)| *fence).collect()))
    });
    found.expect("the worker registers")
}

/// Steps the worker, and returns the reports that it saves.
fn step_and_get_saved_reports(worker: &mut Supervisor, now: u64) -> Option<SavedReports> {
    worker.step(Moment(now)).into_iter().find_map(|action| {
        let Action::SaveReports(saved) = action else { return None };
        saved
    })
}

/// Simulates a minute without a leader, with a guard that responds until `freezes_at`. Returns the
/// time of the first `wanted` action.
fn time_of_action(
    worker: &mut Supervisor,
    freezes_at: u64,
    wanted: fn(&Action) -> bool,
) -> Option<u64> {
    while let now @ Moment(..60_000) = worker.wake_at() {
        for action in worker.step(now) {
            if wanted(&action) {
                return Some(now.0);
            }
            if now.0 < freezes_at
                && let Action::Order(Order::Lease { until }) = action
            {
                worker.handle_input(Input::Guard(Event::Leased { until }), now);
            }
        }
    }
    None
}

#[test]
fn frozen_guard_is_killed_before_job_reassignment_but_a_responsive_one_is_not() {
    let kills = |action: &Action| matches!(action, Action::KillGuard);
    assert_eq!(time_of_action(&mut busy_worker(JobSource::Replica), 2450, kills), Some(2700));
    assert_eq!(time_of_action(&mut busy_worker(JobSource::Replica), u64::MAX, kills), None);
}

#[test]
fn leaderless_stop_ignores_kill_after_of_exited_commands() {
    let mut worker = busy_worker(JobSource::LongPoll);
    worker.attempts.values_mut().for_each(|it| it.kill_after_ms = Some(3_600_000));
    worker.handle_input(Input::Stop(Duration::from_secs(10)), Moment(0));
    worker.on_exited(Fence(7), Verdict::failed("no".into()), Moment(0));
    let ends = |action: &Action| matches!(action, Action::Order(Order::Stop));
    assert_eq!(time_of_action(&mut worker, u64::MAX, ends), Some(16_000));
}

/// A command with this lease gets `SIGTERM` at 14.3 s and `SIGKILL` at 19.3 s.
const LEASE: Option<u64> = Some(20_000);

#[test]
fn command_has_all_of_its_cleanup_time_after_sigterm() {
    let mut worker = with_leases(JobSource::Replica, &[LEASE]);
    worker.handle_input(Input::Stop(Duration::from_secs(10)), Moment(0));
    let kills = |it: &Action| matches!(it, Action::Order(Order::Kill { grace: KILL_GRACE, .. }));
    assert_eq!(time_of_action(&mut worker, u64::MAX, kills), Some(4000));
}

#[test]
fn frozen_guard_is_killed_only_when_its_leased_command_must_stop() {
    let mut worker = with_leases(JobSource::Replica, &[None, LEASE]);
    let kills = |action: &Action| matches!(action, Action::KillGuard);
    let kills_one =
        |it: &Action| matches!(it, Action::KillCommands(all) if all == &[(Fence(7), None)]);
    assert_eq!(time_of_action(&mut worker, 0, kills_one), Some(2700));
    worker.handle_input(Input::CommandsKilled(vec![Fence(7)]), Moment(2700));
    assert_eq!(time_of_action(&mut worker, 0, kills), Some(14_400));
    assert_eq!(worker.attempt_count(), 1, "the ordinary job was returned without the guard");
}

#[test]
fn worker_kills_an_expired_command_if_its_guard_does_not() {
    let kills = |action: &Action| matches!(action, Action::KillCommands(_));
    assert_eq!(
        time_of_action(&mut with_leases(JobSource::Replica, &[LEASE]), 19_000, kills),
        Some(19_500)
    );
}

#[test]
fn command_that_the_worker_killed_never_counts_as_completed() {
    let mut worker = with_leases(JobSource::Replica, &[None, LEASE]);
    time_of_action(&mut worker, 0, |action| matches!(action, Action::KillCommands(_)));
    let verdict = Verdict { completed: true, error: None, ..Verdict::failed(String::new()) };
    let ended = Event::Ended { fence: Fence(7), verdict, taken: false };
    worker.handle_input(Input::Guard(ended), Moment(2800));
    assert_eq!(
        (
            worker.protocol.unacked_status_only_reports().len(),
            worker.protocol.unacked_reports_with_extras().len()
        ),
        (0, 1)
    );
}

#[test]
fn lease_extension_reaches_the_guard_before_kill_all() {
    let mut worker = busy_worker(JobSource::Replica);
    let tag = CallTag::Heartbeat { incarnation: Incarnation(1), sent: Moment(0), draining: false };
    let leases = vec![AttemptLease { fence: Fence(7), lease_ms: 30_000 }];
    let (term, intake, withdrawn) = (Term(1), Intake::Open, Vec::new());
    let reply = Reply::LeasesRenewed { term, intake, withdrawn, leases };
    worker.handle_input(Input::Response(tag, Ok(reply)), Moment(2500));
    let actions = worker.step(Moment(2500));
    assert!(
        matches!(
            actions[..],
            [Action::ExtendLease(_), Action::Call { .. }, Action::Order(Order::KillAll), ..]
        ),
        "{actions:?}"
    );
}

#[test]
fn command_kept_across_reregistration_is_killed_only_if_withdrawn() {
    let mut worker = with_leases(JobSource::Replica, &[LEASE]);
    let now = Moment(5000);
    let (tag, _) = step_until_registration(&mut worker, now);
    worker.handle_input(Input::Response(tag, adoption_reply()), now);
    let mut kills_after = |notice| {
        worker.handle_input(Input::Notice(notice), now);
        worker.step(now).iter().any(|it| matches!(it, Action::Order(Order::Kill { .. })))
    };
    let CallTag::Register { incarnation, .. } = tag else { panic!() };
    assert!(!kills_after(Notice::Held { incarnation, assignments: Vec::new() }));
    let (incarnation, job, fence) = (Incarnation(1), JobId([7; 16]), Fence(7));
    assert!(kills_after(Notice::End { incarnation, job, fence, waits_again: false }));
}

#[test]
fn reregistration_omits_the_attempts_of_a_dead_guard() {
    let mut worker = with_leases(JobSource::Replica, &[LEASE]);
    let (tag, kept) = step_until_registration(&mut worker, Moment(5000));
    assert_eq!(kept, [Fence(7)]);
    worker.handle_input(Input::GuardGone("killed".into()), Moment(5001));
    worker.handle_input(Input::Response(tag, Err(Error::Unknown(Box::default()))), Moment(5001));
    assert_eq!(step_until_registration(&mut worker, Moment(6000)).1, []);
}

#[test]
fn saved_reports_distinguish_unstarted_from_interrupted_attempts() {
    let mut worker = with_leases(JobSource::Replica, &[LEASE, LEASE]);
    worker.handle_input(Input::Guard(Event::Started { fence: Fence(8), pid: 1 }), Moment(1));
    for fence in [Fence(7), Fence(8)] {
        let verdict = Verdict::failed("lease lost".into());
        worker.handle_input(Input::Guard(Event::Ended { fence, verdict, taken: true }), Moment(1));
    }
    worker.handle_input(Input::Stop(Duration::ZERO), Moment(1));
    let steps: Vec<_> = step_and_get_saved_reports(&mut worker, 1)
        .unwrap()
        .into_reports()
        .iter()
        .map(|report| report.next)
        .collect();
    assert_eq!(steps, [NextStep::Unstarted, NextStep::Interrupted]);
}

#[test]
fn incarnation_created_during_shutdown_is_saved_for_deregistration() {
    let mut worker = with_leases(JobSource::Replica, &[LEASE]);
    let first = worker.incarnation();
    worker.handle_input(Input::Stop(Duration::from_secs(60)), Moment(1));
    assert_eq!(
        step_and_get_saved_reports(&mut worker, 1).unwrap().incarnations_to_deregister(),
        [first]
    );
    // The worker's lease expires, and the leased command needs a new incarnation.
    assert_eq!(
        step_and_get_saved_reports(&mut worker, 2500).unwrap().incarnations_to_deregister(),
        [first, worker.incarnation()]
    );
    assert_ne!(worker.incarnation(), first);
    assert_eq!(step_and_get_saved_reports(&mut worker, 2501), None);
}

#[test]
fn result_during_a_shutdown_is_saved_immediately() {
    let mut worker = with_leases(JobSource::Replica, &[LEASE, LEASE]);
    worker.handle_input(Input::Stop(Duration::from_secs(60)), Moment(1));
    assert_eq!(step_and_get_saved_reports(&mut worker, 1).unwrap().count(), 0);
    let (fence, verdict) = (Fence(7), Verdict::failed("no".into()));
    worker.handle_input(Input::Guard(Event::Ended { fence, verdict, taken: false }), Moment(2));
    assert_eq!(
        step_and_get_saved_reports(&mut worker, 2).unwrap().into_reports()[0].update.fence,
        fence
    );
}

#[test]
fn crash_during_a_shutdown_is_not_saved_as_a_clean_stop() {
    let mut worker = with_leases(JobSource::Replica, &[LEASE]);
    worker.handle_input(Input::Stop(Duration::from_secs(60)), Moment(1));
    assert!(step_and_get_saved_reports(&mut worker, 1).is_some());
    worker.handle_input(Input::GuardGone("killed".into()), Moment(2));
    assert!(
        worker.step(Moment(2)).iter().any(|action| matches!(action, Action::SaveReports(None)))
    );
}

#[test]
fn guard_crash_is_blamed_on_the_isolated_job_only_without_lease_support() {
    crate::seeded_bugs::enable_bug_from_env();
    for (supports_leases, blamed) in [(false, 1), (true, 2)] {
        let reply = if supports_leases { adoption_reply() } else { Ok(Reply::Registered) };
        let mut worker = registered_worker(JobSource::Replica, &[None, None], reply);
        let deaths = Deaths { count: DEATHS_MIN, longest_ms: 0 };
        worker.probations.current =
            Probation::new_if_repeated_crashes(Fence(8), deaths, Moment(0), Moment(0));
        worker.probations.current.as_mut().unwrap().start(Moment(0));
        assert_eq!(worker.find_guard_crash_suspects().len(), blamed);
    }
}

#[test]
fn account_fault_is_reported_without_pausing_the_worker() {
    let (mut worker, now) = (busy_worker(JobSource::LongPoll), Moment(10));
    let (fence, verdict) = (Fence(7), Verdict::failed("no account".into()));
    worker.handle_input(Input::AccountFault(fence, AccountFault::Missing), now);
    worker.handle_input(Input::Guard(Event::Ended { fence, verdict, taken: false }), now);
    let mut steps = Vec::new();
    for action in worker.step(now) {
        let Action::Call { request, .. } = action else { continue };
        assert!(!matches!(request, Request::Heartbeat { draining: true, .. }));
        if let Request::BatchUpdateJobStatus(reports) = request {
            steps.extend(reports.iter().map(|it| it.next));
        }
    }
    assert_eq!((steps, worker.attempt_count()), (vec![NextStep::AccountMissing], 0));
}
