//! Tests of shutdown in each state of a worker.

use super::*;

/// The worker gave up and is stopped before it registers again. Its jobs must not wait until the
/// worker is declared lost, and must not lose an attempt.
#[test]
fn stop_deregisters_the_incarnation_that_held_jobs() {
    let (mut protocol, _) = busy_worker(&[4096]);
    let (beat, _) = find_call(&protocol.poll_actions(at(1000)), "HEARTBEAT").unwrap();
    protocol.on_response(beat, Err(incarnation_ended_error()), at(1001));
    protocol.start_shutdown(at(1001).after(GRACE));
    let orders = protocol.poll_actions(at(1001));
    assert_eq!(request_names(&orders), ["abandon", "RELEASE_JOBS"]);
    let Some((ask, Request::ReleaseJobs(release))) = find_call(&orders, "RELEASE_JOBS") else {
        panic!("it says goodbye")
    };
    assert!(release.leaving && release.incarnation == Incarnation(1));
    protocol.on_response(ask, Ok(Reply::Released { count: 0 }), at(1002));
    protocol.poll_actions(at(1002));
    assert!(protocol.stop_report().is_some());
}

/// The worker may be registered and receive jobs that would never run, so it checks and leaves.
#[test]
fn stopping_worker_retries_an_unconfirmed_registration_then_deregisters() {
    let mut protocol = protocol(1);
    let (ask, first) = find_call(&protocol.poll_actions(at(0)), "REGISTER_WORKER").unwrap();
    protocol.start_shutdown(at(10).after(GRACE));
    protocol.on_response(ask, Err(Error::Unknown(Box::<Story>::default())), at(20));
    assert_eq!(request_names(&protocol.poll_actions(at(20))), Vec::<&str>::new());
    let due = protocol.wake_at();
    let (ask, again) = find_call(&protocol.poll_actions(due), "REGISTER_WORKER").unwrap();
    assert_eq!(first, again);
    protocol.on_response(ask, Ok(Reply::Registered), due);
    let orders = protocol.poll_actions(due);
    assert!(request_names(&orders).contains(&"RELEASE_JOBS"), "{:?}", request_names(&orders));
}

#[test]
fn heartbeats_continue_until_deregistration_is_acknowledged() {
    let (mut protocol, _) = busy_worker(&[7]);
    protocol.start_shutdown(at(10));
    assert_eq!(
        request_names(&protocol.poll_actions(at(10))),
        ["abandon", "RELEASE_JOBS", "HEARTBEAT"]
    );
    assert_eq!(request_names(&protocol.poll_actions(at(1010))), ["HEARTBEAT"]);
}

#[test]
fn graceful_stop_finishes_jobs_and_deregisters() {
    let (mut protocol, reserve) = busy_worker(&[1, 2]);
    protocol.start_shutdown(at(100).after(GRACE));
    let orders = protocol.poll_actions(at(100));
    let Some((_, Request::Heartbeat { draining, .. })) = find_call(&orders, "HEARTBEAT") else {
        panic!("the leader hears at once: {orders:?}")
    };
    assert!(draining);
    // A job that was in transit does not start. Leaving releases it.
    protocol.on_response(reserve, Ok(Reply::Reserved(vec![assignment(3)])), at(110));
    assert_eq!(request_names(&protocol.poll_actions(at(110))), Vec::<&str>::new());
    protocol.on_finished(Fence(1), success(), at(200));
    protocol.on_finished(Fence(2), success(), at(200));
    let (report, _) =
        find_call(&protocol.poll_actions(at(200)), "BATCH_UPDATE_JOB_STATUS").unwrap();
    assert_eq!(
        request_names(&protocol.poll_actions(at(210))),
        Vec::<&str>::new(),
        "the report first"
    );
    protocol.on_response(report, Ok(Reply::Updated(vec![Ok(()), Ok(())])), at(220));
    let Some((release, Request::ReleaseJobs(gives))) =
        find_call(&protocol.poll_actions(at(220)), "RELEASE_JOBS")
    else {
        panic!()
    };
    assert!(gives.leaving && gives.jobs.is_empty());
    protocol.on_response(release, Ok(Reply::Released { count: 1 }), at(230));
    protocol.poll_actions(at(230));
    let report = protocol.stop_report().unwrap();
    assert_eq!(report, StopReport { reason: StopReason::Asked, finished: 2, abandoned: 0 });
}

#[test]
fn expired_grace_period_releases_remaining_jobs() {
    let (mut protocol, _) = busy_worker(&[1, 2]);
    protocol.start_shutdown(at(100).after(GRACE));
    for second in 1..=10 {
        let now = at(second * 1000);
        if let Some((beat, _)) = find_call(&protocol.poll_actions(now), "HEARTBEAT") {
            protocol.on_response(beat, Ok(ack()), now);
        }
    }
    let orders = protocol.poll_actions(at(10_100));
    assert_eq!(request_names(&orders)[..2], ["abandon", "abandon"]);
    let Some((release, Request::ReleaseJobs(gives))) = find_call(&orders, "RELEASE_JOBS") else {
        panic!()
    };
    assert!(gives.leaving);
    // A failed leave request is retried for a while.
    protocol.on_response(release, Err(unreachable_error()), at(11_000));
    assert!(request_names(&protocol.poll_actions(at(11_100))).contains(&"RELEASE_JOBS"));
    protocol.poll_actions(at(16_100));
    assert_eq!(protocol.stop_report().unwrap().abandoned, 2);
}

#[test]
fn unregistered_worker_stops_once_its_pending_registration_fails() {
    let mut protocol = protocol(1);
    let (ask, _) = find_call(&protocol.poll_actions(at(0)), "REGISTER_WORKER").unwrap();
    protocol.start_shutdown(at(10).after(GRACE));
    protocol.poll_actions(at(10));
    assert!(protocol.stop_report().is_none(), "the registration on its way may yet be taken");
    protocol.on_response(ask, Err(unreachable_error()), at(20));
    protocol.poll_actions(at(20));
    assert!(protocol.stop_report().is_some());
}

#[test]
fn job_received_while_draining_is_released_after_a_heartbeat() {
    let (mut protocol, _) = busy_worker(&[7]);
    protocol.start_shutdown(at(10).after(GRACE));
    for fence in [None, Some(8)] {
        fence.into_iter().for_each(|fence| protocol.accept_new_assignment(assignment(fence)));
        let orders = protocol.poll_actions(at(10));
        assert_eq!(request_names(&orders), ["HEARTBEAT"]);
        protocol.on_response(calls(&orders)[0].0, Ok(ack()), at(10));
    }
    assert_eq!(request_names(&protocol.poll_actions(at(10))), ["RELEASE_JOBS"]);
}
