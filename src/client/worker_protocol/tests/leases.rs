//! Tests of leased attempts, and of the reports that return jobs.

use super::*;
use crate::jobs::lease::{AttemptLease, ProcessSecret};
use crate::jobs::next_step::NextStep;

/// An attempt with this lease stops at 14.3 s, and is killed at 19.3 s.
const LEASE_MS: u64 = 20_000;

fn assignment_with(fence: u64, lease_ms: Option<u64>, at_most_once: bool) -> Attempt {
    let details = JobDetails { lease_ms, at_most_once, ..JobDetails::NONE };
    Attempt { details, ..assignment(fence) }
}

fn leased_assignment(fence: u64) -> Attempt {
    assignment_with(fence, Some(LEASE_MS), false)
}

fn adoption_reply(withdrawn: &[(u64, Status)]) -> Result<Reply, Error> {
    let of =
        |(fence, status): &(u64, Status)| Withdrawn { fence: Fence(*fence), status: Some(*status) };
    Ok(Reply::ProcessRegistered { withdrawn: withdrawn.iter().map(of).collect() })
}

/// A worker that registered with a cluster that supports leases at time 0, and runs these jobs.
fn worker_running(runs: RunnerKind, jobs: Vec<Attempt>) -> WorkerProtocol {
    let mut protocol = protocol(1);
    (protocol.profile.runs, protocol.profile.process) = (runs, Some(ProcessSecret([1; 16])));
    let (tag, _) = registration(&protocol.poll_actions(at(0))).unwrap();
    protocol.on_response(tag, adoption_reply(&[]), at(0));
    jobs.into_iter().for_each(|job| protocol.accept_new_assignment(job));
    protocol.poll_actions(at(0));
    protocol
}

/// Returns the registration among the orders, with the fences that it keeps.
fn registration(orders: &[DriverAction]) -> Option<(CallTag, Vec<u64>)> {
    let (tag, Request::RegisterWorker(_, Some(process))) = find_call(orders, "REGISTER_WORKER")?
    else {
        panic!("the registration has no secret")
    };
    Some((tag, process.kept.iter().map(|(_, fence)| fence.0).collect()))
}

/// Returns the reports that the orders send.
fn reports(orders: &[DriverAction]) -> Vec<AttemptReport> {
    let requests = calls(orders).into_iter().filter(|(tag, _)| *tag == CallTag::Report);
    let each = requests.flat_map(|(_, request)| {
        let Request::BatchUpdateJobStatus(reports) = request else { panic!("{request:?}") };
        reports
    });
    each.collect()
}

/// Returns the next step and the error of the only report that the orders send.
fn only_report(orders: &[DriverAction]) -> (NextStep, String) {
    let [report] = reports(orders).try_into().unwrap();
    (report.next, report.update.verdict.error.unwrap())
}

fn abandoned_fences(orders: &[DriverAction]) -> Vec<u64> {
    let all =
        orders.iter().map(|it| if let DriverAction::Abandon(fence, _) = it { fence.0 } else { 0 });
    all.filter(|fence| *fence > 0).collect()
}

#[test]
fn leased_attempt_keeps_running_across_reregistration() {
    let mut protocol =
        worker_running(RunnerKind::Handlers, vec![assignment(7), leased_assignment(8)]);
    let orders = protocol.poll_actions(at(2500));
    assert_eq!(abandoned_fences(&orders), [7]);
    let (tag, kept) = registration(&orders).unwrap();
    assert_eq!(kept, [8, 7]);
    protocol.on_stopped(Fence(7));
    assert_eq!(
        reports(&protocol.poll_actions(at(2501))),
        [],
        "the old incarnation could get the job"
    );
    protocol.on_response(tag, adoption_reply(&[]), at(8000));
    let orders = protocol.poll_actions(at(8000));
    let error = "its lease of 3s expired: no leader acknowledged a heartbeat";
    assert_eq!(only_report(&orders), (NextStep::Interrupted, error.into()));
    let Some((tag, Request::Heartbeat { held, .. })) = find_call(&orders, "HEARTBEAT") else {
        panic!()
    };
    assert_eq!(held, [(leased_assignment(8).id, Fence(8))]);
    protocol.on_response(tag, Ok(ack()), at(8001));
    assert_eq!(abandoned_fences(&protocol.poll_actions(at(22_299))), [0; 0]);
    assert_eq!(abandoned_fences(&protocol.poll_actions(at(22_300))), [8]);
}

#[test]
fn expired_attempt_is_not_revived_by_reconnecting() {
    let mut protocol = worker_running(RunnerKind::Commands, vec![leased_assignment(8)]);
    let (tag, _) = registration(&protocol.poll_actions(at(13_900))).unwrap();
    assert_eq!(protocol.wake_at(), at(14_300));
    protocol.on_response(tag, adoption_reply(&[]), at(14_300));
    assert_eq!(abandoned_fences(&protocol.poll_actions(at(14_300))), [8]);
    assert_eq!(protocol.forced_kill_deadline(Fence(8)), Some(at(19_300)));
    protocol.on_interrupted(Fence(8), Interruption::WorkerStopped, Some(success()));
    let [report] = reports(&protocol.poll_actions(at(15_000))).try_into().unwrap();
    let Verdict { completed, output, error, .. } = report.update.verdict;
    assert!(!completed && output == "done" && error.unwrap().starts_with("its lease of 20s"));
}

#[test]
fn busy_worker_reregisters_to_detect_a_feature_level_upgrade() {
    let mut protocol = protocol(1);
    protocol.profile.process = Some(ProcessSecret([1; 16]));
    let (tag, _) = registration(&protocol.poll_actions(at(0))).unwrap();
    protocol.on_response(tag, Ok(Reply::Registered), at(0));
    let incarnation = protocol.incarnation;
    let mut repeats = Vec::new();
    for second in 1..=60 {
        let now = at(second * 1000);
        if second == 21 {
            protocol.accept_new_assignment(assignment(7));
        }
        let (tag, _) = find_call(&protocol.poll_actions(now), "HEARTBEAT").unwrap();
        protocol.on_response(tag, Ok(ack()), now);
        if let Some((tag, _)) = registration(&protocol.poll_actions(now)) {
            repeats.push(second);
            protocol.on_response(
                tag,
                if second < 30 { Ok(Reply::Registered) } else { adoption_reply(&[]) },
                now,
            );
        }
    }
    assert_eq!(repeats, [23, 33]);
    assert!(protocol.supports_leases && protocol.incarnation == incarnation);
    assert_eq!(protocol.running.len(), 1);
}

#[test]
fn lease_grows_and_never_shrinks() {
    let mut protocol = worker_running(RunnerKind::Handlers, vec![assignment(7)]);
    for lease_ms in [LEASE_MS, 4000] {
        let leases = vec![AttemptLease { fence: Fence(7), lease_ms }];
        let (term, intake, withdrawn) = (Term(1), Intake::Open, Vec::new());
        respond_to_heartbeat(
            &mut protocol,
            Reply::LeasesRenewed { term, intake, withdrawn, leases },
        );
    }
    assert_eq!(abandoned_fences(&protocol.poll_actions(at(16_299))), [0; 0]);
    assert_eq!(abandoned_fences(&protocol.poll_actions(at(16_300))), [7]);
}

#[test]
fn attempts_withdrawn_at_reregistration_are_stopped() {
    let withdrawn = adoption_reply(&[(7, Status::Cancelled), (8, Status::Pending)]);
    for (answer, kills) in
        [(withdrawn, [Some(19_300), Some(5001), None]), (Ok(Reply::Registered), [Some(5001); 3])]
    {
        let mut protocol = worker_running(
            RunnerKind::Commands,
            vec![leased_assignment(7), leased_assignment(8), leased_assignment(9)],
        );
        let (tag, _) = registration(&protocol.poll_actions(at(5000))).unwrap();
        protocol.on_response(tag, answer, at(5001));
        assert_eq!(
            [7, 8, 9].map(|fence| protocol.forced_kill_deadline(Fence(fence))),
            kills.map(|it| it.map(at))
        );
    }
}

#[test]
fn replaced_worker_stops_leased_attempts_too() {
    let mut protocol = worker_running(RunnerKind::Handlers, vec![leased_assignment(8)]);
    let (tag, _) = find_call(&protocol.poll_actions(at(1000)), "HEARTBEAT").unwrap();
    let no = Refusal { incarnation: Some(Incarnation(99)), ..Refusal::failed_precondition("over") };
    protocol.on_response(tag, Err(rejection(no)), at(1001));
    assert_eq!(abandoned_fences(&protocol.poll_actions(at(1001))), [8]);
}

#[test]
fn result_is_kept_until_lease_expiry_if_the_token_is_rejected() {
    let mut protocol = worker_running(RunnerKind::Handlers, vec![leased_assignment(8)]);
    protocol.on_finished(Fence(8), success(), at(1));
    let stopped_at = (3..60).find(|second| {
        let now = at(second * 1000);
        let orders = protocol.poll_actions(now);
        let kept = registration(&orders).map(|(_, kept)| kept);
        assert_eq!(kept == Some(vec![8]), *second < 20, "{kept:?} after {second} s");
        for (tag, _) in calls(&orders) {
            protocol.on_response(
                tag,
                Err(rejection(Refusal::new(Code::Unauthenticated, "no"))),
                now,
            );
        }
        protocol.stop_report().is_some()
    });
    assert_eq!(stopped_at, Some(21));
}

#[test]
fn cancelled_handler_reports_its_log_when_it_stops() {
    let mut protocol = worker_running(RunnerKind::Handlers, vec![assignment(7)]);
    respond_to_heartbeat(&mut protocol, ack_with(Intake::Open, &[(7, Some(Status::Cancelled))]));
    protocol.record_abandoned_handler_log(Fence(7), success());
    assert_eq!(reports(&protocol.poll_actions(at(1900))), [], "a report would confirm the stop");
    protocol.on_stopped(Fence(7));
    let orders = protocol.poll_actions(at(1901));
    assert_eq!(reports(&orders)[0].update.verdict.output, "done");
    assert!(find_call(&orders, "RELEASE_JOBS").is_none());
}

#[test]
fn new_attempt_waits_for_the_previous_one_to_stop() {
    for earlier_stops in [true, false] {
        let mut protocol = worker_running(RunnerKind::Handlers, vec![assignment(7)]);
        respond_to_heartbeat(&mut protocol, ack_with(Intake::Open, &[(7, Some(Status::Pending))]));
        protocol.accept_new_assignment(Attempt { fence: Fence(8), ..assignment(7) });
        protocol.accept_new_assignment(assignment(9));
        assert!(protocol.poll_actions(at(1000)).contains(&DriverAction::Start(assignment(9))));
        (2..=10).for_each(|_| drop(respond_to_heartbeat(&mut protocol, ack())));
        assert!(!protocol.running.contains_key(&Fence(8)) && !protocol.has_pending_reports());
        if earlier_stops {
            protocol.on_stopped(Fence(7));
            assert!(request_names(&protocol.poll_actions(at(10_999))).contains(&"start"));
        } else {
            assert_eq!(only_report(&protocol.poll_actions(at(11_000))).0, NextStep::Unstarted);
        }
    }
}

#[test]
fn stopping_worker_reports_interruptions_after_its_drain_is_acknowledged() {
    let mut protocol = worker_running(RunnerKind::Handlers, vec![leased_assignment(7)]);
    protocol.start_shutdown(at(10));
    let (tag, _) = find_call(&protocol.poll_actions(at(10)), "HEARTBEAT").unwrap();
    protocol.on_stopped(Fence(7));
    assert_eq!(protocol.poll_actions(at(11)), []);
    assert_eq!(
        (
            protocol.unacked_status_only_reports().len(),
            protocol.unacked_reports_with_extras().len()
        ),
        (0, 1)
    );
    protocol.on_response(tag, Ok(ack()), at(12));
    let orders = protocol.poll_actions(at(12));
    assert_eq!(only_report(&orders), (NextStep::Interrupted, "its worker was stopped".into()));
    assert!(find_call(&orders, "RELEASE_JOBS").is_none(), "leaving waits for the report");
}

#[test]
fn kill_after_timer_starts_after_the_wait_for_running_steps() {
    let mut protocol =
        worker_running(RunnerKind::Handlers, (6..=9).map(leased_assignment).collect());
    protocol.start_shutdown(at(10));
    [6, 7, 8]
        .into_iter()
        .for_each(|fence| protocol.set_step_activity(Fence(fence), StepActivity::Running));
    let running_at = |protocol: &mut WorkerProtocol, ms| {
        protocol.poll_actions(at(ms));
        protocol.running.keys().map(|fence| fence.0).collect::<Vec<_>>()
    };
    assert_eq!(running_at(&mut protocol, 9), [6, 7, 8, 9]);
    assert_eq!(running_at(&mut protocol, 10), [6, 7, 8]);
    protocol.on_job_withdrawn(Fence(6), Abandoned::Cancelled, at(20));
    protocol.set_step_activity(Fence(7), StepActivity::Idle);
    assert_eq!(running_at(&mut protocol, 20), [8]);
    assert_eq!(running_at(&mut protocol, 2509), [8]);
    assert_eq!(running_at(&mut protocol, 2510), [0; 0]);
    let ends = [7, 8, 9].map(|fence| protocol.stopping[&Fence(fence)].kill_at);
    assert_eq!(ends, [5020, 7510, 510].map(|ms| Some(at(ms))));
}

#[test]
fn shutdown_waits_for_steps_for_half_of_kill_after_up_to_five_seconds() {
    for (kill_after_ms, wait_ms) in [(2000, 1000), (10_000, 5000), (10_002, 5000), (60_000, 5000)] {
        let mut protocol = worker_running(RunnerKind::Handlers, vec![leased_assignment(7)]);
        protocol.running.values_mut().for_each(|it| it.attempt.kill_after_ms = Some(kill_after_ms));
        protocol.start_shutdown(at(0));
        protocol.set_step_activity(Fence(7), StepActivity::Running);
        protocol.poll_actions(at(wait_ms - 1));
        assert!(protocol.stopping.is_empty());
        protocol.poll_actions(at(wait_ms));
        assert_eq!(protocol.stopping[&Fence(7)].kill_at, Some(at(wait_ms + kill_after_ms)));
    }
}

#[test]
fn stopping_worker_reregisters_to_keep_an_attempt_with_a_long_lease() {
    let mut protocol = worker_running(RunnerKind::Commands, vec![leased_assignment(7)]);
    protocol.start_shutdown(at(3_600_000));
    assert_eq!(registration(&protocol.poll_actions(at(5000))).unwrap().1, [7]);
}

#[test]
fn queued_at_most_once_job_is_reported_as_unstarted_after_reregistration() {
    let mut protocol = worker_running(RunnerKind::Handlers, vec![]);
    protocol.accept_new_assignment(assignment_with(7, None, true));
    let (tag, kept) = registration(&protocol.poll_actions(at(2500))).unwrap();
    assert_eq!(kept, [7]);
    protocol.on_response(tag, adoption_reply(&[]), at(2501));
    assert_eq!(only_report(&protocol.poll_actions(at(2501))).0, NextStep::Unstarted);
}

#[test]
fn job_is_released_if_its_interruption_report_is_rejected() {
    let mut protocol = worker_running(RunnerKind::Commands, vec![assignment(7)]);
    protocol.on_interrupted(Fence(7), Interruption::GuardFailed, None);
    assert_eq!(reports(&protocol.poll_actions(at(1))).len(), 1);
    protocol.on_response(CallTag::Report, Err(incarnation_ended_error()), at(2));
    assert_eq!(request_names(&protocol.poll_actions(at(2))), ["RELEASE_JOBS"]);
}

#[test]
fn only_an_undisturbed_child_reports_its_success_after_a_cancel() {
    let worker = |runs, is_child| {
        let details = JobDetails { is_child, ..JobDetails::NONE };
        worker_running(runs, vec![Attempt { details, ..assignment(7) }])
    };
    let outcome = |mut protocol: WorkerProtocol| {
        let [report] = reports(&protocol.poll_actions(at(2))).try_into().unwrap();
        (report.update.verdict.completed, report.is_undisturbed)
    };
    for is_child in [false, true] {
        let mut handlers = worker(RunnerKind::Handlers, is_child);
        handlers.on_job_withdrawn(Fence(7), Abandoned::Cancelled, at(1));
        handlers.on_stopped_undisturbed(Fence(7), success());
        assert_eq!(outcome(handlers), (is_child, is_child));

        let mut commands = worker(RunnerKind::Commands, is_child);
        commands.on_job_withdrawn(Fence(7), Abandoned::Cancelled, at(1));
        commands.on_finished(Fence(7), success(), at(1));
        assert_eq!(outcome(commands), (true, is_child));
    }
    let mut signalled = worker(RunnerKind::Commands, true);
    signalled.on_job_withdrawn(Fence(7), Abandoned::Cancelled, at(1));
    signalled.on_interrupted(Fence(7), Interruption::WorkerStopped, Some(success()));
    assert_eq!(outcome(signalled), (false, false));

    let mut rejected = worker(RunnerKind::Handlers, true);
    rejected.record_disturbance(Fence(7));
    rejected.on_finished(Fence(7), success(), at(1));
    assert_eq!(outcome(rejected), (true, false));
}
