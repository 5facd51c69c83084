//! Tests of attempts that end without a verdict, and of when their slots are freed.

use super::*;
use crate::client::worker_protocol::backoff::PAUSE_MAX;
use crate::jobs::command::StatusUpdate;

impl WorkerProtocol {
    fn with_commands(mut self) -> Self {
        self.profile.runs = RunnerKind::Commands;
        self
    }

    fn record_release(&mut self, fence: Fence) {
        self.on_interrupted(fence, Interruption::WorkerStopped, None);
    }
}

/// A worker with two slots, two running jobs that are slow to stop, and one waiting job.
fn full_worker() -> WorkerProtocol {
    let (mut protocol, reserve) = busy_worker(&[7, 8]);
    protocol.profile.slots = 2;
    protocol = protocol.with_commands();
    protocol.on_response(reserve, Ok(Reply::Reserved(vec![assignment(9)])), at(100));
    protocol
}

fn count_starts(orders: &[DriverAction]) -> usize {
    request_names(orders).iter().filter(|name| **name == "start").count()
}

/// The leader has reused a slot before the worker knows which job was cancelled.
#[test]
fn queued_job_starts_after_a_cancelled_job_stops() {
    let mut protocol = full_worker();
    let orders = protocol.poll_actions(at(100));
    assert_eq!(
        request_names(&orders),
        ["RESERVE", "HEARTBEAT"],
        "it asks at once what was taken away"
    );
    let Some((_, Request::Heartbeat { held, .. })) = find_call(&orders, "HEARTBEAT") else {
        panic!()
    };
    assert_eq!(held.len(), 3, "with the one that waits");
    let (tag, _) = find_call(&orders, "HEARTBEAT").unwrap();
    protocol.on_response(tag, Ok(ack_with(Intake::Open, &[(7, Some(Status::Cancelled))])), at(101));
    let orders = protocol.poll_actions(at(101));
    assert!(orders.contains(&DriverAction::Abandon(Fence(7), Abandoned::Cancelled)), "{orders:?}");
    assert_eq!(count_starts(&orders), 0, "its command still ends");
    assert!(find_call(&orders, "RELEASE_JOBS").is_none(), "it has not stopped yet");
    protocol.record_release(Fence(7));
    let orders = protocol.poll_actions(at(1500));
    assert_eq!(count_starts(&orders), 1, "{orders:?}");
    assert!(find_call(&orders, "RELEASE_JOBS").is_some(), "the stop is confirmed");
}

#[test]
fn job_cancelled_while_queued_never_starts() {
    let mut protocol = full_worker();
    let (tag, _) = find_call(&protocol.poll_actions(at(100)), "HEARTBEAT").unwrap();
    let both = [(8, Some(Status::Cancelled)), (9, Some(Status::Cancelled))];
    protocol.on_response(tag, Ok(ack_with(Intake::Open, &both)), at(101));
    protocol.poll_actions(at(101));
    protocol.record_release(Fence(8));
    assert_eq!(count_starts(&protocol.poll_actions(at(102))), 0);
}

#[test]
fn release_is_retried_until_acknowledged() {
    let (protocol, _) = busy_worker(&[7, 8]);
    let mut protocol = protocol.with_commands();
    protocol.record_release(Fence(7));
    let (tag, first) = find_call(&protocol.poll_actions(at(10)), "RELEASE_JOBS").unwrap();
    let Request::ReleaseJobs(release) = &first else { panic!() };
    assert!(!release.leaving && release.jobs == [(assignment(7).id, Fence(7))], "{release:?}");
    protocol.on_response(tag, Err(unreachable_error()), at(20));
    let due = protocol.wake_at();
    let (tag, again) = find_call(&protocol.poll_actions(due), "RELEASE_JOBS").unwrap();
    assert_eq!(first, again);
    protocol.on_response(tag, Ok(Reply::Released { count: 1 }), due);
    assert!(find_call(&protocol.poll_actions(due.after(PAUSE_MAX)), "RELEASE_JOBS").is_none());
    assert!(
        find_call(&protocol.poll_actions(due.after(PAUSE_MAX)), "BATCH_UPDATE_JOB_STATUS")
            .is_none()
    );
}

/// The guard missed the lease renewal and killed all commands.
#[test]
fn worker_reregisters_after_its_killed_commands_exit() {
    let (protocol, _) = busy_worker(&[7, 8]);
    let mut protocol = protocol.with_commands();
    protocol.end_incarnation_as_expired("a test", None, at(10));
    protocol.record_release(Fence(7));
    assert_eq!(request_names(&protocol.poll_actions(at(10))), ["abandon", "abandon"]);
    protocol.record_release(Fence(8));
    let orders = protocol.poll_actions(at(11));
    let Some((_, Request::RegisterWorker(anew, None))) = find_call(&orders, "REGISTER_WORKER")
    else {
        panic!("{orders:?}")
    };
    assert_eq!(anew.gave_up, Some(Incarnation(1)), "so that no attempt is used up");
    assert_eq!(request_names(&orders), ["REGISTER_WORKER"], "and nothing is reported");
}

#[test]
fn unkillable_command_keeps_its_slot_after_reregistration() {
    let mut protocol = full_worker();
    protocol.end_incarnation_as_expired("a test", None, at(110));
    protocol.record_release(Fence(7));
    protocol.poll_actions(at(110));
    let due = protocol.wake_at();
    assert!(due > at(5000), "{due:?}");
    let (tag, _) = find_call(&protocol.poll_actions(due), "REGISTER_WORKER").unwrap();
    protocol.on_response(tag, Ok(Reply::Registered), due);
    let (reserve, _) = find_call(&protocol.poll_actions(due), "RESERVE").unwrap();
    protocol.on_response(reserve, Ok(Reply::Reserved(vec![assignment(20), assignment(21)])), due);
    assert_eq!(count_starts(&protocol.poll_actions(due)), 1);
}

#[test]
fn stopping_worker_releases_jobs_after_their_commands_exit() {
    let (protocol, _) = busy_worker(&[7]);
    let mut protocol = protocol.with_commands();
    protocol.start_shutdown(at(100));
    assert_eq!(request_names(&protocol.poll_actions(at(100)))[0], "abandon");
    assert!(find_call(&protocol.poll_actions(at(400)), "RELEASE_JOBS").is_none());
    protocol.record_release(Fence(7));
    let Some((_, Request::ReleaseJobs(release))) =
        find_call(&protocol.poll_actions(at(500)), "RELEASE_JOBS")
    else {
        panic!("it says goodbye")
    };
    assert!(release.leaving);
}

#[test]
fn worker_delegates_command_timeouts_to_the_guard() {
    let mut protocol = protocol(1).with_commands();
    let (tag, _) = find_call(&protocol.poll_actions(at(0)), "REGISTER_WORKER").unwrap();
    protocol.on_response(tag, Ok(Reply::Registered), at(1));
    let (reserve, _) = find_call(&protocol.poll_actions(at(1)), "RESERVE").unwrap();
    let limited = Attempt { timeout_ms: Some(50), ..assignment(7) };
    protocol.on_response(reserve, Ok(Reply::Reserved(vec![limited])), at(100));
    assert_eq!(count_starts(&protocol.poll_actions(at(100))), 1);
    assert!(!request_names(&protocol.poll_actions(at(900))).contains(&"abandon"));
}

/// After a freeze, the worker checks the clock before it reads its guard's messages.
#[test]
fn command_completed_before_abandonment_is_reported() {
    let mut protocol = busy_worker(&[7]).0.with_commands();
    assert_eq!(request_names(&protocol.poll_actions(at(5000))), ["abandon"]);
    protocol.on_finished(Fence(7), success(), at(5000));
    assert_eq!(request_names(&protocol.poll_actions(at(5000))), ["BATCH_UPDATE_JOB_STATUS"]);
}

/// All nodes were stopped, and this one restarts a minute before the others.
#[test]
fn reports_saved_by_the_previous_process_are_sent_before_registering() {
    let mut protocol = protocol(1);
    let update = StatusUpdate { job: assignment(7).id, fence: Fence(7), verdict: success() };
    protocol.inherit_from_previous_process(vec![Incarnation(0)], vec![update.into()]);
    let mut expect = |name, answer, second: u64| {
        let orders = protocol.poll_actions(at(second * 1000));
        assert_eq!(request_names(&orders), [name], "after {second} s");
        protocol.on_response(calls(&orders)[0].0, answer, at(second * 1000));
    };
    (0..60).for_each(|second| expect("BATCH_UPDATE_JOB_STATUS", Err(unreachable_error()), second));
    expect("BATCH_UPDATE_JOB_STATUS", Ok(Reply::Updated(vec![Ok(())])), 60);
    expect("RELEASE_JOBS", Ok(Reply::Released { count: 0 }), 60);
    expect("REGISTER_WORKER", Ok(Reply::Registered), 60);
}

/// If the other job were released sooner, it would return to the same incarnation and lose an
/// attempt.
#[test]
fn worker_drains_before_releasing_other_jobs_after_a_guard_crash() {
    let mut protocol = busy_worker(&[7, 8]).0.with_commands();
    protocol.on_guard_crash(Fence(7));
    protocol.record_release(Fence(8));
    let mut next = |answer| {
        let [(tag, request)] = calls(&protocol.poll_actions(at(10))).try_into().unwrap();
        protocol.on_response(tag, Ok(answer), at(10));
        request
    };
    assert!(matches!(next(ack()), Request::Heartbeat { draining: true, .. }));
    let Request::ReleaseJobs(release) = next(Reply::Released { count: 1 }) else { panic!() };
    assert_eq!((release.jobs, release.leaving), (vec![(assignment(8).id, Fence(8))], false));
    assert!(matches!(
        next(Reply::Registered),
        Request::RegisterWorker(Registration { gave_up: None, .. }, None)
    ));
}

#[test]
fn worker_stops_reserving_when_too_many_jobs_wait_for_a_slot() {
    let mut protocol = full_worker();
    let (reserve, _) = find_call(&protocol.poll_actions(at(100)), "RESERVE").unwrap();
    protocol.on_response(
        reserve,
        Ok(Reply::Reserved(vec![assignment(10), assignment(11)])),
        at(100),
    );
    assert_eq!(request_names(&protocol.poll_actions(at(100))), ["HEARTBEAT"]);
    [7, 8].into_iter().for_each(|fence| protocol.on_finished(Fence(fence), success(), at(100)));
    assert_eq!(
        request_names(&protocol.poll_actions(at(100))),
        ["start", "start", "BATCH_UPDATE_JOB_STATUS", "RESERVE"]
    );
}
