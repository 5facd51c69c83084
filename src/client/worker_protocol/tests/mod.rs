//! Tests of the worker protocol with a scripted clock and scripted responses.

mod ahead;
mod ends;
mod leases;
mod stops;

use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;
use crate::client::error::Story;
use crate::jobs::command::Registration;
use crate::jobs::intake::Intake;
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::job::{Body, Status, Verdict};
use crate::jobs::options::Setup;
use crate::jobs::output_layout::Layout;
use crate::jobs::resources::{Resources, Selection};
use crate::types::{Incarnation, Millis, QueueName, Term};
use crate::wire::message::{Code, Refusal, Withdrawn};

const GRACE: Duration = Duration::from_secs(10);

const SLOTS: u32 = 600;

fn at(ms: u64) -> Moment {
    Moment(ms)
}

fn protocol(seed: u64) -> WorkerProtocol {
    let profile = ProtocolConfig {
        resources: Resources::default(),
        selection: Selection::default(),
        account: None,
        worker: WorkerId::new("w").unwrap(),
        serves: Serves::Payloads(vec![QueueName::new("mail").unwrap()]),
        tags: Tags::default(),
        slots: SLOTS,
        source: JobSource::LongPoll,
        runs: RunnerKind::Handlers,
        timing: Timing::default(),
        process: None,
    };
    WorkerProtocol::new(profile, Incarnation(1), seed)
}

fn assignment(fence: u64) -> Attempt {
    Attempt {
        id: JobId(u128::from(fence).to_be_bytes()),
        queue: QueueName::new("mail").unwrap(),
        attempt: 1,
        fence: Fence(fence),
        timeout_ms: None,
        body: Body::Payload(Bytes::new()),
        setup: None,
        details: JobDetails::NONE,
        clean: false,
    }
}

fn success() -> Verdict {
    let output = Bytes::from_static(b"done");
    Verdict {
        completed: true,
        exit_code: None,
        output,
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    }
}

fn ack() -> Reply {
    Reply::HeartbeatAck { term: Term(1), intake: Intake::Open, withdrawn: Vec::new() }
}

fn rejection(refusal: Refusal) -> Error {
    Error::Refused { refusal: Box::new(refusal), story: Box::<Story>::default() }
}

fn incarnation_ended_error() -> Error {
    rejection(Refusal::failed_precondition("this start is over"))
}

fn unreachable_error() -> Error {
    Error::Unreachable(Box::<Story>::default())
}

fn calls(orders: &[DriverAction]) -> Vec<(CallTag, Request)> {
    orders
        .iter()
        .filter_map(|order| match order {
            DriverAction::Call { tag, request, .. } => Some((*tag, request.clone())),
            DriverAction::Start(_) | DriverAction::ExtendLease(..) | DriverAction::Abandon(..) => {
                None
            }
        })
        .collect()
}

fn find_call(orders: &[DriverAction], kind: &str) -> Option<(CallTag, Request)> {
    calls(orders).into_iter().find(|(_, request)| request.name() == kind)
}

fn request_names(orders: &[DriverAction]) -> Vec<&'static str> {
    orders
        .iter()
        .map(|order| match order {
            DriverAction::Call { request, .. } => request.name(),
            DriverAction::Start(_) => "start",
            DriverAction::ExtendLease(..) => "prolong",
            DriverAction::Abandon(..) => "abandon",
        })
        .collect()
}

/// A worker that sent its registration at time 0.
fn registering_worker() -> (WorkerProtocol, CallTag) {
    let mut protocol = protocol(1);
    let (tag, _) = find_call(&protocol.poll_actions(at(0)), "REGISTER_WORKER").unwrap();
    (protocol, tag)
}

/// A worker that registered at time 0 and received these jobs at `now`.
fn worker_with_assignments(jobs: Vec<Attempt>, now: Moment) -> WorkerProtocol {
    let (mut protocol, tag) = registering_worker();
    protocol.on_response(tag, Ok(Reply::Registered), at(1));
    let (reserve, _) = find_call(&protocol.poll_actions(at(1)), "RESERVE").unwrap();
    protocol.on_response(reserve, Ok(Reply::Reserved(jobs)), now);
    protocol
}

/// A worker that registered at time 0 and runs these attempts.
fn busy_worker(fences: &[u64]) -> (WorkerProtocol, CallTag) {
    let mut protocol =
        worker_with_assignments(fences.iter().copied().map(assignment).collect(), at(2));
    let orders = protocol.poll_actions(at(2));
    let started = request_names(&orders).iter().filter(|name| **name == "start").count();
    assert_eq!(started, fences.len());
    let (reserve, _) = find_call(&orders, "RESERVE").unwrap();
    (protocol, reserve)
}

#[test]
fn worker_registers_then_reserves_and_sends_heartbeats() {
    let mut protocol = protocol(1);
    let orders = protocol.poll_actions(at(0));
    assert_eq!(request_names(&orders), ["REGISTER_WORKER"]);
    let (tag, request) = find_call(&orders, "REGISTER_WORKER").unwrap();
    assert!(matches!(
        request,
        Request::RegisterWorker(Registration { gave_up: None, slots: SLOTS, .. }, None)
    ));
    assert_eq!(
        request_names(&protocol.poll_actions(at(500))),
        Vec::<&str>::new(),
        "one registration at a time"
    );
    protocol.on_response(tag, Ok(Reply::Registered), at(600));
    assert_eq!(request_names(&protocol.poll_actions(at(600))), ["RESERVE"]);
    assert_eq!(protocol.wake_at(), at(1000), "registering counts as a heartbeat");
    let (beat, _) = find_call(&protocol.poll_actions(at(1000)), "HEARTBEAT").unwrap();
    protocol.on_response(beat, Ok(ack()), at(1010));
    assert_eq!(protocol.wake_at(), at(2000));
    assert_eq!(request_names(&protocol.poll_actions(at(2000))), ["HEARTBEAT"]);
}

/// The lease ends half a second before the leader reassigns the jobs.
#[test]
fn worker_abandons_jobs_before_reassignment() {
    let (mut protocol, _) = busy_worker(&[4096, 8192]);
    let mut former = None;
    for second in 1..3 {
        let orders = protocol.poll_actions(at(second * 1000));
        former = find_call(&orders, "HEARTBEAT").map(|(_, request)| request);
        assert_eq!(request_names(&orders), ["HEARTBEAT"]);
    }
    assert_eq!(request_names(&protocol.poll_actions(at(2499))), Vec::<&str>::new());
    assert_eq!(protocol.wake_at(), at(2500));
    let orders = protocol.poll_actions(at(2500));
    assert_eq!(request_names(&orders), ["abandon", "abandon", "REGISTER_WORKER"]);
    let Some((_, Request::RegisterWorker(anew, None))) = find_call(&orders, "REGISTER_WORKER")
    else {
        panic!()
    };
    let Some(Request::Heartbeat { incarnation, .. }) = former else { panic!() };
    assert!(anew.gave_up == Some(incarnation) && anew.incarnation > incarnation);
}

#[test]
fn lease_starts_when_the_acknowledged_heartbeat_was_sent() {
    let (mut protocol, _) = busy_worker(&[4096]);
    let (early, _) = find_call(&protocol.poll_actions(at(1000)), "HEARTBEAT").unwrap();
    protocol.poll_actions(at(2000));
    // The first response arrives after the second heartbeat was sent.
    protocol.on_response(early, Ok(ack()), at(2400));
    assert!(!request_names(&protocol.poll_actions(at(3499))).contains(&"abandon"));
    assert!(request_names(&protocol.poll_actions(at(3500))).contains(&"abandon"));
}

#[test]
fn late_response_does_not_renew_an_expired_lease() {
    let (mut protocol, _) = busy_worker(&[4096]);
    let (beat, _) = find_call(&protocol.poll_actions(at(1000)), "HEARTBEAT").unwrap();
    // The process was frozen, and handles this response at 4.5 s before it checks the clock.
    protocol.on_response(beat, Ok(ack()), at(4500));
    assert!(request_names(&protocol.poll_actions(at(4500))).contains(&"abandon"));
}

#[test]
fn worker_with_an_expired_lease_starts_no_jobs() {
    let (mut protocol, reserve) = busy_worker(&[4096]);
    protocol.on_response(reserve, Ok(Reply::Reserved(vec![assignment(8192)])), at(9000));
    let orders = protocol.poll_actions(at(9000));
    assert_eq!(request_names(&orders), ["abandon", "REGISTER_WORKER"]);
}

#[test]
fn worker_abandons_jobs_as_soon_as_its_incarnation_is_rejected() {
    let (mut protocol, reserve) = busy_worker(&[4096]);
    let (beat, _) = find_call(&protocol.poll_actions(at(1000)), "HEARTBEAT").unwrap();
    protocol.on_response(beat, Err(incarnation_ended_error()), at(1010));
    assert_eq!(request_names(&protocol.poll_actions(at(1010)))[0], "abandon");
    // A response for the previous incarnation is ignored.
    protocol.on_response(reserve, Ok(Reply::Reserved(vec![assignment(8192)])), at(1020));
    assert!(!request_names(&protocol.poll_actions(at(1200))).contains(&"start"));
    protocol.on_response(beat, Err(incarnation_ended_error()), at(1300));
    assert!(protocol.stop_report().is_none());
}

#[test]
fn repeatedly_rejected_registration_backs_off() {
    let mut protocol = protocol(3);
    let (mut now, mut pauses) = (0, Vec::new());
    for _ in 0..12 {
        let begun = now;
        let register = loop {
            if let Some((tag, _)) = find_call(&protocol.poll_actions(at(now)), "REGISTER_WORKER") {
                break tag;
            }
            now += 1;
        };
        pauses.push(now - begun);
        protocol.on_response(register, Err(incarnation_ended_error()), at(now));
    }
    assert!(pauses[1] <= 50, "{pauses:?}");
    assert!(pauses[6..].iter().any(|pause| *pause > 300), "{pauses:?}");
    assert!(pauses.iter().all(|pause| *pause <= 1000), "{pauses:?}");
}

/// The clock was set back between two processes, so the second starts with a lower incarnation.
#[test]
fn worker_picks_an_incarnation_above_the_registered_one() {
    let (mut protocol, tag) = registering_worker();
    let standing = Incarnation::first(Millis(1_800_000_000_000), 5);
    let no = Refusal::new(Code::FailedPrecondition, "over");
    protocol.on_response(tag, Err(rejection(Refusal { incarnation: Some(standing), ..no })), at(1));
    let Some((_, Request::RegisterWorker(anew, None))) =
        find_call(&protocol.poll_actions(at(100)), "REGISTER_WORKER")
    else {
        panic!("it registers again")
    };
    assert!(anew.incarnation > standing);
    assert_eq!(anew.gave_up, None, "what the former process held died with it");
}

/// The worker stalled and was declared lost. Another process took its name and holds jobs.
#[test]
fn replaced_worker_exits_without_releasing_jobs() {
    let (mut protocol, _) = busy_worker(&[4096]);
    let (tag, _) = find_call(&protocol.poll_actions(at(9000)), "REGISTER_WORKER").unwrap();
    let standing = Incarnation::first(Millis(1_800_000_000_000), 5);
    let no = Refusal::new(Code::FailedPrecondition, "over");
    protocol.on_response(
        tag,
        Err(rejection(Refusal { incarnation: Some(standing), ..no })),
        at(9001),
    );
    assert!(calls(&protocol.poll_actions(at(9200))).is_empty());
    assert_eq!(protocol.stop_report().map(|report| report.reason), Some(StopReason::Superseded));
}

/// The heartbeat's rejection includes the current incarnation, which avoids a failed registration.
#[test]
fn worker_reregisters_with_a_higher_incarnation_after_a_rejected_heartbeat() {
    let (mut protocol, _) = busy_worker(&[4096]);
    let (beat, _) = find_call(&protocol.poll_actions(at(1000)), "HEARTBEAT").unwrap();
    let standing = Incarnation(1);
    let no = Refusal::new(Code::FailedPrecondition, "judged lost");
    protocol.on_response(
        beat,
        Err(rejection(Refusal { incarnation: Some(standing), ..no })),
        at(1001),
    );
    let Some((_, Request::RegisterWorker(anew, None))) =
        find_call(&protocol.poll_actions(at(1100)), "REGISTER_WORKER")
    else {
        panic!("it registers anew")
    };
    assert!(anew.incarnation > standing);
    assert_eq!(anew.gave_up, Some(Incarnation(1)), "no more than its own");
}

#[test]
fn invalid_registration_stops_the_worker() {
    let (mut protocol, tag) = registering_worker();
    protocol.on_response(tag, Err(rejection(Refusal::invalid("no such thing"))), at(5));
    let report = protocol.stop_report().unwrap();
    assert!(matches!(report.reason, StopReason::Refused(_)));
}

#[test]
fn unanswered_registration_is_retried_unchanged() {
    let mut protocol = protocol(1);
    let (tag, first) = find_call(&protocol.poll_actions(at(0)), "REGISTER_WORKER").unwrap();
    protocol.on_response(tag, Err(Error::Unknown(Box::<Story>::default())), at(3000));
    assert!(protocol.wake_at() > at(3000));
    let (_, second) = find_call(&protocol.poll_actions(at(4000)), "REGISTER_WORKER").unwrap();
    assert_eq!(first, second);
}

#[test]
fn duplicate_assignments_start_once() {
    let (mut protocol, reserve) = busy_worker(&[4096]);
    protocol.on_response(
        reserve,
        Ok(Reply::Reserved(vec![assignment(4096), assignment(8192)])),
        at(10),
    );
    let orders = protocol.poll_actions(at(10));
    assert_eq!(request_names(&orders), ["start", "RESERVE"]);
    let Some((_, Request::Reserve { after, .. })) = find_call(&orders, "RESERVE") else { panic!() };
    assert_eq!(after, Fence(8192));
}

#[test]
fn immediate_empty_response_causes_no_busy_loop() {
    let (mut protocol, reserve) = busy_worker(&[1]);
    protocol.on_response(reserve, Ok(Reply::Reserved(Vec::new())), at(10));
    assert!(!request_names(&protocol.poll_actions(at(10))).contains(&"RESERVE"));
    assert_eq!(protocol.wake_at(), at(30));
}

#[test]
fn reports_are_batched_and_retried() {
    let (mut protocol, _) = busy_worker(&[1, 2, 3]);
    protocol.on_finished(Fence(1), success(), at(10));
    let (first, request) =
        find_call(&protocol.poll_actions(at(10)), "BATCH_UPDATE_JOB_STATUS").unwrap();
    assert!(matches!(request, Request::BatchUpdateJobStatus(updates) if updates.len() == 1));
    protocol.on_finished(Fence(2), success(), at(11));
    protocol.on_finished(Fence(3), success(), at(12));
    assert_eq!(
        request_names(&protocol.poll_actions(at(12))),
        Vec::<&str>::new(),
        "one report at a time"
    );
    protocol.on_response(first, Err(Error::Unknown(Box::<Story>::default())), at(500));
    let due = protocol.wake_at();
    assert!(due > at(500) && due <= at(550), "{due:?}");
    let (second, request) =
        find_call(&protocol.poll_actions(due), "BATCH_UPDATE_JOB_STATUS").unwrap();
    let Request::BatchUpdateJobStatus(updates) = request else { panic!() };
    let fences: Vec<u64> = updates.iter().map(|it| it.update.fence.0).collect();
    assert_eq!(fences, [1, 2, 3]);
    // One result is accepted, one is stale, and one must be resent.
    let stale = Refusal::stale_fence("n2 has it");
    let results = vec![Ok(()), Err(stale), Err(Refusal::exhausted("full", 1))];
    protocol.on_response(second, Ok(Reply::Updated(results)), at(600));
    let (third, request) =
        find_call(&protocol.poll_actions(at(700)), "BATCH_UPDATE_JOB_STATUS").unwrap();
    assert!(
        matches!(request, Request::BatchUpdateJobStatus(updates) if updates[0].update.fence == Fence(3))
    );
    protocol.on_response(third, Ok(Reply::Updated(vec![Ok(())])), at(710));
    assert_eq!((protocol.finished, protocol.outbox.len()), (2, 0));
}

#[test]
fn abandoned_attempt_is_not_reported() {
    let (mut protocol, _) = busy_worker(&[4096]);
    protocol.poll_actions(at(3000));
    protocol.on_finished(Fence(4096), success(), at(3100));
    assert!(!request_names(&protocol.poll_actions(at(3100))).contains(&"BATCH_UPDATE_JOB_STATUS"));
    assert_eq!((protocol.finished, protocol.abandoned), (0, 1));
}

#[test]
fn pending_reports_precede_reregistration() {
    let (mut protocol, _) = busy_worker(&[1, 2]);
    protocol.on_finished(Fence(1), success(), at(100));
    let (report, _) =
        find_call(&protocol.poll_actions(at(100)), "BATCH_UPDATE_JOB_STATUS").unwrap();
    protocol.on_response(report, Err(unreachable_error()), at(2950));
    let orders = protocol.poll_actions(at(3000));
    assert_eq!(
        request_names(&orders),
        ["abandon", "BATCH_UPDATE_JOB_STATUS"],
        "no registration yet"
    );
    let (report, _) = find_call(&orders, "BATCH_UPDATE_JOB_STATUS").unwrap();
    protocol.on_response(report, Ok(Reply::Updated(vec![Ok(())])), at(3100));
    assert_eq!(request_names(&protocol.poll_actions(at(3100))), ["REGISTER_WORKER"]);
    assert_eq!((protocol.finished, protocol.abandoned), (1, 1));
}

#[test]
fn failing_reports_do_not_block_registration() {
    let (mut protocol, _) = busy_worker(&[1]);
    protocol.on_finished(Fence(1), success(), at(100));
    let registers = (3..60).find(|second| {
        let now = at(second * 1000);
        let (report, _) =
            find_call(&protocol.poll_actions(now), "BATCH_UPDATE_JOB_STATUS").unwrap();
        protocol.on_response(report, Err(rejection(Refusal::exhausted("full", 1))), now);
        find_call(&protocol.poll_actions(now), "REGISTER_WORKER").is_some()
    });
    assert_eq!(registers, Some(18));
}

#[test]
fn slow_registration_needs_a_heartbeat_before_jobs_start() {
    let (mut protocol, tag) = registering_worker();
    protocol.on_response(tag, Ok(Reply::Registered), at(2800));
    protocol.accept_new_assignment(assignment(7));
    let orders = protocol.poll_actions(at(2800));
    assert_eq!(request_names(&orders), ["RESERVE", "HEARTBEAT"]);
    protocol.on_response(find_call(&orders, "HEARTBEAT").unwrap().0, Ok(ack()), at(2801));
    assert_eq!(request_names(&protocol.poll_actions(at(2801))), ["start"]);
}

/// For any responses and delays: nothing runs beyond the lease, an incarnation never runs an
/// attempt twice, the worker does not spin, and it stops in time.
#[test]
fn random_runs_preserve_invariants() {
    for seed in 0..500 {
        let mut dice = fastrand::Rng::with_seed(seed);
        let mut protocol = protocol(seed);
        let mut now = 0;
        let mut fence = 0;
        let mut calls: Vec<CallTag> = Vec::new();
        let mut running: BTreeMap<Fence, ()> = BTreeMap::new();
        let stop_at = dice.u64(5000..40_000);
        let mut turns = 0;
        while protocol.stop_report().is_none() {
            turns += 1;
            assert!(turns < 20_000, "seed {seed}: it spins at {now}");
            assert!(now < stop_at + 20_000, "seed {seed}: it does not stop");
            if now >= stop_at {
                protocol.start_shutdown(at(now).after(GRACE));
            }
            for order in protocol.poll_actions(at(now)) {
                match order {
                    DriverAction::Call { tag, .. } => calls.push(tag),
                    DriverAction::Start(job) => assert_eq!(running.insert(job.fence, ()), None),
                    DriverAction::ExtendLease(..) => {}
                    // Its handler may have ended just before.
                    DriverAction::Abandon(fence, _) => drop(running.remove(&fence)),
                }
            }
            assert!(
                running.is_empty() || Some(at(now)) < protocol.current_lease_expiry(),
                "seed {seed} at {now}"
            );
            assert!(
                protocol.stop_report().is_some() || protocol.wake_at() > at(now),
                "seed {seed} at {now}"
            );
            // Deliver a response, finish a handler, or advance the clock.
            let wait = protocol.wake_at().0.saturating_sub(now).min(dice.u64(1..1500));
            now += wait.max(1);
            if !calls.is_empty() && dice.u8(..) < 160 {
                let tag = calls.swap_remove(dice.usize(..calls.len()));
                let bad = dice.u8(..) < 60;
                let answer = match tag {
                    _ if bad && dice.u8(..) < 40 => Err(incarnation_ended_error()),
                    _ if bad => Err(unreachable_error()),
                    CallTag::Register { .. }
                    | CallTag::DeclareProcess { .. }
                    | CallTag::DeclareAccount { .. } => Ok(Reply::Registered),
                    CallTag::Heartbeat { .. } => Ok(ack()),
                    CallTag::Reserve { .. } => {
                        fence += 1;
                        Ok(Reply::Reserved(vec![assignment(fence)]))
                    }
                    CallTag::Report => {
                        Ok(Reply::Updated(vec![Ok(()); protocol.reports_in_flight.len()]))
                    }
                    CallTag::Deregister { .. } | CallTag::Release { .. } => {
                        Ok(Reply::Released { count: 0 })
                    }
                    CallTag::Progress { .. } | CallTag::Extend(_) => Ok(Reply::ProgressNoted),
                };
                protocol.on_response(tag, answer, at(now));
            }
            if let Some((fence, ())) = running.first_key_value().map(|(fence, ())| (*fence, ()))
                && dice.u8(..) < 60
            {
                running.remove(&fence);
                protocol.on_finished(fence, success(), at(now));
            }
        }
    }
}

#[test]
fn timeout_is_reported_if_the_worker_stops_before_its_handler_does() {
    let limited = Attempt { timeout_ms: Some(100), ..assignment(7) };
    let mut protocol = worker_with_assignments(vec![limited], at(100));
    protocol.poll_actions(at(100));
    protocol.poll_actions(at(200));
    protocol.start_shutdown(at(300));
    let orders: Vec<DriverAction> =
        [300, 301].into_iter().flat_map(|ms| protocol.poll_actions(at(ms))).collect();
    assert!(find_call(&orders, "BATCH_UPDATE_JOB_STATUS").is_some(), "{orders:?}");
}

#[test]
fn timeout_is_reported_when_the_handler_stops_or_after_kill_after() {
    for handler_stops in [true, false] {
        let setup = Setup { kill_after_ms: Some(200), ..Setup::default() }.shared();
        let limited = Attempt { timeout_ms: Some(500), setup, ..assignment(7) };
        let mut protocol = worker_with_assignments(vec![limited, assignment(8)], at(100));
        protocol.poll_actions(at(100));
        assert_eq!(protocol.wake_at(), at(600));
        assert!(!request_names(&protocol.poll_actions(at(599))).contains(&"abandon"));
        let orders = protocol.poll_actions(at(600));
        assert_eq!(orders, [DriverAction::Abandon(Fence(7), Abandoned::TimedOut)]);
        assert_eq!((protocol.poll_actions(at(799)), protocol.wake_at()), (Vec::new(), at(800)));
        if handler_stops {
            protocol.on_stopped(Fence(7));
        }
        let orders = protocol.poll_actions(at(if handler_stops { 799 } else { 800 }));
        let Some((_, Request::BatchUpdateJobStatus(updates))) =
            find_call(&orders, "BATCH_UPDATE_JOB_STATUS")
        else {
            panic!("nothing is reported: {orders:?}")
        };
        let actual: Vec<_> = updates
            .iter()
            .map(|it| (it.update.fence, it.update.verdict.error.as_deref()))
            .collect();
        assert_eq!(actual, [(Fence(7), Some("timed out after 500ms"))]);
        // A late result is ignored.
        protocol.on_finished(Fence(7), success(), at(801));
        assert!(find_call(&protocol.poll_actions(at(801)), "BATCH_UPDATE_JOB_STATUS").is_none());
    }
}

/// Responds to the next heartbeat with `answer`, without delay.
fn respond_to_heartbeat(protocol: &mut WorkerProtocol, answer: Reply) -> Request {
    let now = protocol.session.heartbeat_due;
    let (tag, request) = find_call(&protocol.poll_actions(now), "HEARTBEAT").unwrap();
    protocol.on_response(tag, Ok(answer), now);
    request
}

fn ack_with(intake: Intake, withdrawn: &[(u64, Option<Status>)]) -> Reply {
    let over = |(fence, status): &(u64, Option<Status>)| Withdrawn {
        fence: Fence(*fence),
        status: *status,
    };
    let withdrawn = withdrawn.iter().map(over).collect();
    Reply::HeartbeatAck { term: Term(1), intake, withdrawn }
}

#[test]
fn heartbeat_lists_running_jobs_and_withdrawn_ones_are_abandoned() {
    let (mut protocol, _) = busy_worker(&[7, 8, 9]);
    let over = [(7, Some(Status::Cancelled)), (9, None), (4, Some(Status::Cancelled))];
    let Request::Heartbeat { held, .. } =
        respond_to_heartbeat(&mut protocol, ack_with(Intake::Open, &over))
    else {
        panic!("no heartbeat")
    };
    assert_eq!(held.iter().map(|(_, fence)| fence.0).collect::<Vec<_>>(), [7, 8, 9]);
    let orders = protocol.poll_actions(at(1003));
    assert!(orders.contains(&DriverAction::Abandon(Fence(7), Abandoned::Cancelled)), "{orders:?}");
    assert!(orders.contains(&DriverAction::Abandon(Fence(9), Abandoned::TakenAway)), "{orders:?}");
    assert_eq!(request_names(&orders).iter().filter(|name| **name == "abandon").count(), 2);
    // A late result is ignored.
    protocol.on_finished(Fence(7), success(), at(1004));
    assert!(find_call(&protocol.poll_actions(at(1004)), "BATCH_UPDATE_JOB_STATUS").is_none());
}

#[test]
fn jobs_that_exceed_one_heartbeat_are_listed_in_later_heartbeats() {
    let fences: Vec<u64> = (1..=600).collect();
    let (mut protocol, _) = busy_worker(&fences);
    let mut named = BTreeSet::new();
    for _ in 0..3 {
        let Request::Heartbeat { held, .. } = respond_to_heartbeat(&mut protocol, ack()) else {
            panic!()
        };
        assert!(held.len() <= crate::wire::message::HELD_MAX);
        named.extend(held.into_iter().map(|(_, fence)| fence.0));
    }
    assert!(named.into_iter().eq(fences));
}

#[test]
fn drained_worker_exits_when_idle_unless_resumed() {
    for resumed in [false, true] {
        let (mut protocol, _) = busy_worker(&[7]);
        respond_to_heartbeat(&mut protocol, ack_with(Intake::Drain, &[]));
        let Request::Heartbeat { draining, .. } =
            respond_to_heartbeat(&mut protocol, ack_with(Intake::Drain, &[]))
        else {
            panic!()
        };
        assert!(draining && protocol.stop.is_none(), "what runs has all the time it needs");
        if resumed {
            respond_to_heartbeat(&mut protocol, ack());
        }
        let now = protocol.session.heartbeat_due;
        protocol.on_finished(Fence(7), success(), now);
        let (report, _) =
            find_call(&protocol.poll_actions(now), "BATCH_UPDATE_JOB_STATUS").unwrap();
        protocol.on_response(report, Ok(Reply::Updated(vec![Ok(())])), now);
        let orders = protocol.poll_actions(now);
        let Some((release, _)) = find_call(&orders, "RELEASE_JOBS") else {
            assert!(resumed, "{orders:?}");
            continue;
        };
        assert!(!resumed);
        protocol.on_response(release, Ok(Reply::Released { count: 0 }), now);
        protocol.poll_actions(now);
        assert_eq!(protocol.stop_report().map(|report| report.reason), Some(StopReason::Drained));
    }
}

#[test]
fn duplicate_name_stops_only_the_older_worker() {
    let (mut protocol, _) = busy_worker(&[7]);
    let now = protocol.session.heartbeat_due;
    let (tag, _) = find_call(&protocol.poll_actions(now), "HEARTBEAT").unwrap();
    let newer = Refusal {
        incarnation: Some(Incarnation(99)),
        ..Refusal::failed_precondition("a higher one has registered")
    };
    protocol.on_response(tag, Err(rejection(newer.clone())), now);
    assert_eq!(protocol.stop_report().map(|report| report.reason), Some(StopReason::Superseded));
    assert_eq!(request_names(&protocol.poll_actions(now)), ["abandon"], "and registers no more");
    // A new worker does not stop, because the clock may have been set back since its predecessor
    // started.
    let (mut new, tag) = registering_worker();
    new.on_response(tag, Err(rejection(newer)), at(1));
    assert!(new.stop_report().is_none());
    assert!(new.incarnation > Incarnation(99));
}

#[test]
fn progress_precedes_the_report_and_stale_progress_triggers_a_heartbeat() {
    let (mut protocol, _) = busy_worker(&[7]);
    protocol.queue_progress(Fence(7), (40, "half".into()), at(10));
    protocol.queue_progress(Fence(1), (40, "of nothing".into()), at(10));
    let orders = protocol.poll_actions(at(10));
    let Some((tag, Request::ReportProgress(report))) = find_call(&orders, "REPORT_PROGRESS") else {
        panic!("{orders:?}")
    };
    assert_eq!((report.fence, report.percent, report.note.as_str()), (Fence(7), 40, "half"));
    let before = protocol.session.heartbeat_due;
    protocol.on_response(tag, Err(rejection(Refusal::stale_fence("over"))), at(20));
    assert!(before > at(20) && protocol.session.heartbeat_due == at(20));
    protocol.queue_progress(Fence(7), (100, String::new()), at(30));
    protocol.on_finished(Fence(7), success(), at(31));
    let orders = request_names(&protocol.poll_actions(at(31)));
    let place = |name| orders.iter().position(|it| *it == name);
    assert!(place("REPORT_PROGRESS").unwrap() < place("BATCH_UPDATE_JOB_STATUS").unwrap());
}

#[test]
fn report_carries_the_last_progress_unless_the_cluster_has_confirmed_it() {
    for (is_confirmed, later, expected) in [
        (true, None, None),
        (false, None, Some(40)),
        (true, Some(90), Some(90)),
        (false, Some(90), Some(90)),
    ] {
        let mut attempt = assignment(7);
        attempt.details.extended_reports = true;
        let mut protocol = worker_with_assignments(vec![attempt], at(1));
        protocol.poll_actions(at(1));
        protocol.queue_progress(Fence(7), (40, String::new()), at(10));
        let orders = protocol.poll_actions(at(10));
        let (tag, _) = find_call(&orders, "REPORT_PROGRESS").unwrap();
        if is_confirmed {
            protocol.on_response(tag, Ok(Reply::ProgressNoted), at(20));
        }
        if let Some(percent) = later {
            protocol.queue_progress(Fence(7), (percent, String::new()), at(30));
        }
        protocol.on_finished(Fence(7), success(), at(31));
        assert!(!request_names(&protocol.poll_actions(at(31))).contains(&"REPORT_PROGRESS"));
        let report = protocol.pending_reports().next().unwrap();
        assert_eq!(report.progress.as_ref().map(|it| it.percent), expected);
    }
}

#[test]
fn extension_postpones_the_timeout() {
    let limited = Attempt { timeout_ms: Some(500), ..assignment(7) };
    let mut protocol = worker_with_assignments(vec![limited], at(100));
    protocol.poll_actions(at(100));
    protocol.extend_timeout(Fence(7), Duration::from_millis(200));
    assert!(!request_names(&protocol.poll_actions(at(799))).contains(&"abandon"));
    assert!(request_names(&protocol.poll_actions(at(800))).contains(&"abandon"));
}
