//! Tests of leased attempts, and of the reports that return jobs.

use super::*;
use crate::jobs::lease::{AttemptLease, ProcessSecret};
use crate::jobs::next_step::NextStep;

/// An attempt with this lease stops at 14.3 s, and is killed at 19.3 s.
const LEASE_MS: u64 = 20_000;

fn special(fence: u64, lease_ms: Option<u64>, at_most_once: bool) -> Assignment {
    let mut setup = Setup::default();
    (setup.job.lease_ms, setup.job.at_most_once) = (lease_ms, at_most_once);
    Assignment { setup: setup.shared(), ..assignment(fence) }
}

fn leased(fence: u64) -> Assignment {
    special(fence, Some(LEASE_MS), false)
}

fn adopted(withdrawn: &[(u64, Status)]) -> Result<Reply, Error> {
    let of =
        |(fence, status): &(u64, Status)| Withdrawn { fence: Fence(*fence), status: Some(*status) };
    Ok(Reply::ProcessRegistered { withdrawn: withdrawn.iter().map(of).collect() })
}

/// A worker that registered with a cluster that supports leases at time 0, and runs these jobs.
fn running(runs: Runs, jobs: Vec<Assignment>) -> WorkerProtocol {
    let mut protocol = protocol(1);
    (protocol.profile.runs, protocol.profile.process) = (runs, Some(ProcessSecret([1; 16])));
    let (ask, _) = registration(&protocol.step(at(0))).unwrap();
    protocol.on_response(ask, adopted(&[]), at(0));
    jobs.into_iter().for_each(|job| protocol.receive(job));
    protocol.step(at(0));
    protocol
}

/// Returns the registration among the orders, with the fences that it keeps.
fn registration(orders: &[Order]) -> Option<(Ask, Vec<u64>)> {
    let (ask, Request::RegisterProcess(_, process)) = find(orders, "REGISTER_WORKER")? else {
        panic!("the registration has no secret")
    };
    Some((ask, process.kept.iter().map(|(_, fence)| fence.0).collect()))
}

/// Returns the reports that the orders send.
fn reports(orders: &[Order]) -> Vec<AttemptReport> {
    let requests = calls(orders).into_iter().filter(|(ask, _)| *ask == Ask::Report);
    let each = requests.flat_map(|(_, request)| {
        if let Request::BatchUpdateJobStatus(updates) = request {
            return updates.into_iter().map(Into::into).collect();
        }
        let Request::ReportAttempts(reports) = request else { panic!("{request:?}") };
        reports
    });
    each.collect()
}

/// Returns the next step and the error of the only report that the orders send.
fn only_report(orders: &[Order]) -> (NextStep, String) {
    let [report] = reports(orders).try_into().unwrap();
    (report.next, report.update.verdict.error.unwrap())
}

fn abandoned(orders: &[Order]) -> Vec<u64> {
    let all = orders.iter().map(|it| if let Order::Abandon(fence, _) = it { fence.0 } else { 0 });
    all.filter(|fence| *fence > 0).collect()
}

#[test]
fn leased_attempt_outlives_its_incarnation_and_is_adopted() {
    let mut protocol = running(Runs::Handlers, vec![assignment(7), leased(8)]);
    let orders = protocol.step(at(2500));
    assert_eq!(abandoned(&orders), [7]);
    let (ask, kept) = registration(&orders).unwrap();
    assert_eq!(kept, [8, 7]);
    protocol.stopped(Fence(7));
    assert_eq!(reports(&protocol.step(at(2501))), [], "the old incarnation could get the job");
    protocol.on_response(ask, adopted(&[]), at(8000));
    let orders = protocol.step(at(8000));
    let error = "its lease of 3s expired: no leader acknowledged a heartbeat";
    assert_eq!(only_report(&orders), (NextStep::Interrupted, error.into()));
    let Some((ask, Request::Heartbeat { held, .. })) = find(&orders, "HEARTBEAT") else { panic!() };
    assert_eq!(held, [(leased(8).id, Fence(8))]);
    protocol.on_response(ask, Ok(ack()), at(8001));
    assert_eq!(abandoned(&protocol.step(at(22_299))), [0; 0]);
    assert_eq!(abandoned(&protocol.step(at(22_300))), [8]);
}

#[test]
fn expired_attempt_stays_lost_when_contact_returns() {
    let mut protocol = running(Runs::Commands, vec![leased(8)]);
    let (ask, _) = registration(&protocol.step(at(13_900))).unwrap();
    assert_eq!(protocol.wake_at(), at(14_300));
    protocol.on_response(ask, adopted(&[]), at(14_300));
    assert_eq!(abandoned(&protocol.step(at(14_300))), [8]);
    assert_eq!(protocol.kill_at(Fence(8)), Some(at(19_300)));
    protocol.interrupted(Fence(8), Interruption::WorkerStopped, Some(done()));
    let [report] = reports(&protocol.step(at(15_000))).try_into().unwrap();
    let Verdict { completed, output, error, .. } = report.update.verdict;
    assert!(!completed && output == "done" && error.unwrap().starts_with("its lease of 20s"));
}

#[test]
fn busy_worker_learns_that_the_level_has_risen() {
    let mut protocol = protocol(1);
    protocol.profile.process = Some(ProcessSecret([1; 16]));
    let (ask, _) = registration(&protocol.step(at(0))).unwrap();
    protocol.on_response(ask, Ok(Reply::Registered), at(0));
    let incarnation = protocol.incarnation;
    let mut repeats = Vec::new();
    for second in 1..=60 {
        let now = at(second * 1000);
        if second == 21 {
            protocol.receive(assignment(7));
        }
        let (ask, _) = find(&protocol.step(now), "HEARTBEAT").unwrap();
        protocol.on_response(ask, Ok(ack()), now);
        if let Some((ask, _)) = registration(&protocol.step(now)) {
            repeats.push(second);
            protocol.on_response(
                ask,
                if second < 30 { Ok(Reply::Registered) } else { adopted(&[]) },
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
    let mut protocol = running(Runs::Handlers, vec![assignment(7)]);
    for lease_ms in [LEASE_MS, 4000] {
        let leases = vec![AttemptLease { fence: Fence(7), lease_ms }];
        let (term, intake, withdrawn) = (Term(1), Intake::Open, Vec::new());
        beat(&mut protocol, Reply::LeasesRenewed { term, intake, withdrawn, leases });
    }
    assert_eq!(abandoned(&protocol.step(at(16_299))), [0; 0]);
    assert_eq!(abandoned(&protocol.step(at(16_300))), [7]);
}

#[test]
fn attempts_that_are_not_adopted_stop() {
    let withdrawn = adopted(&[(7, Status::Cancelled), (8, Status::Pending)]);
    for (answer, kills) in
        [(withdrawn, [Some(19_300), Some(5001), None]), (Ok(Reply::Registered), [Some(5001); 3])]
    {
        let mut protocol = running(Runs::Commands, vec![leased(7), leased(8), leased(9)]);
        let (ask, _) = registration(&protocol.step(at(5000))).unwrap();
        protocol.on_response(ask, answer, at(5001));
        assert_eq!(
            [7, 8, 9].map(|fence| protocol.kill_at(Fence(fence))),
            kills.map(|it| it.map(at))
        );
    }
}

#[test]
fn replaced_worker_stops_leased_attempts_too() {
    let mut protocol = running(Runs::Handlers, vec![leased(8)]);
    let (ask, _) = find(&protocol.step(at(1000)), "HEARTBEAT").unwrap();
    let no = Refusal { incarnation: Some(Incarnation(99)), ..Refusal::failed_precondition("over") };
    protocol.on_response(ask, Err(refused(no)), at(1001));
    assert_eq!(abandoned(&protocol.step(at(1001))), [8]);
}

#[test]
fn rejected_token_keeps_a_leased_result_until_the_lease_ends() {
    let mut protocol = running(Runs::Handlers, vec![leased(8)]);
    protocol.ended(Fence(8), done(), at(1));
    let stopped_at = (3..60).find(|second| {
        let now = at(second * 1000);
        let orders = protocol.step(now);
        let kept = registration(&orders).map(|(_, kept)| kept);
        assert_eq!(kept == Some(vec![8]), *second < 20, "{kept:?} after {second} s");
        for (ask, _) in calls(&orders) {
            protocol.on_response(ask, Err(refused(Refusal::new(Code::Unauthenticated, "no"))), now);
        }
        protocol.stop_report().is_some()
    });
    assert_eq!(stopped_at, Some(21));
}

#[test]
fn cancelled_handler_reports_its_log_when_it_stops() {
    let mut protocol = running(Runs::Handlers, vec![assignment(7)]);
    beat(&mut protocol, ack_with(Intake::Open, &[(7, Some(Status::Cancelled))]));
    protocol.logged(Fence(7), done());
    assert_eq!(reports(&protocol.step(at(1900))), [], "a report would confirm the stop");
    protocol.stopped(Fence(7));
    let orders = protocol.step(at(1901));
    assert_eq!(reports(&orders)[0].update.verdict.output, "done");
    assert!(find(&orders, "RELEASE_JOBS").is_none());
}

#[test]
fn job_waits_for_its_earlier_attempt() {
    for earlier_stops in [true, false] {
        let mut protocol = running(Runs::Handlers, vec![assignment(7)]);
        beat(&mut protocol, ack_with(Intake::Open, &[(7, Some(Status::Pending))]));
        protocol.receive(Assignment { fence: Fence(8), ..assignment(7) });
        protocol.receive(assignment(9));
        assert!(protocol.step(at(1000)).contains(&Order::Start(assignment(9).into())));
        (2..=10).for_each(|_| drop(beat(&mut protocol, ack())));
        assert!(!protocol.running.contains_key(&Fence(8)) && !protocol.reports_wait());
        if earlier_stops {
            protocol.stopped(Fence(7));
            assert!(names(&protocol.step(at(10_999))).contains(&"start"));
        } else {
            assert_eq!(only_report(&protocol.step(at(11_000))).0, NextStep::Unstarted);
        }
    }
}

#[test]
fn stopping_worker_reports_interruptions_once_it_is_known_to_drain() {
    let mut protocol = running(Runs::Handlers, vec![leased(7)]);
    protocol.stop(at(10));
    let (ask, _) = find(&protocol.step(at(10)), "HEARTBEAT").unwrap();
    protocol.stopped(Fence(7));
    assert_eq!(protocol.step(at(11)), []);
    assert_eq!((protocol.unreported().len(), protocol.unreturned().len()), (0, 1));
    protocol.on_response(ask, Ok(ack()), at(12));
    let orders = protocol.step(at(12));
    assert_eq!(only_report(&orders), (NextStep::Interrupted, "its worker was stopped".into()));
    assert!(find(&orders, "RELEASE_JOBS").is_none(), "leaving waits for the report");
}

#[test]
fn cleanup_gets_all_of_kill_after_once_the_wait_for_steps_is_over() {
    let mut protocol = running(Runs::Handlers, (6..=9).map(leased).collect());
    protocol.stop(at(10));
    [6, 7, 8].into_iter().for_each(|fence| protocol.note_steps(Fence(fence), Steps::Running));
    let running_at = |protocol: &mut WorkerProtocol, ms| {
        protocol.step(at(ms));
        protocol.running.keys().map(|fence| fence.0).collect::<Vec<_>>()
    };
    assert_eq!(running_at(&mut protocol, 9), [6, 7, 8, 9]);
    assert_eq!(running_at(&mut protocol, 10), [6, 7, 8]);
    protocol.withdraw(Fence(6), Abandoned::Cancelled, at(20));
    protocol.note_steps(Fence(7), Steps::Idle);
    assert_eq!(running_at(&mut protocol, 20), [8]);
    assert_eq!(running_at(&mut protocol, 2509), [8]);
    assert_eq!(running_at(&mut protocol, 2510), [0; 0]);
    let ends = [7, 8, 9].map(|fence| protocol.ending[&Fence(fence)].kill_at);
    assert_eq!(ends, [5020, 7510, 510].map(|ms| Some(at(ms))));
}

#[test]
fn wait_for_steps_is_half_of_kill_after_and_at_most_five_seconds() {
    for (kill_after_ms, wait_ms) in [(2000, 1000), (10_000, 5000), (10_002, 5000), (60_000, 5000)] {
        let mut protocol = running(Runs::Handlers, vec![leased(7)]);
        protocol.running.values_mut().for_each(|it| it.attempt.kill_after_ms = Some(kill_after_ms));
        protocol.stop(at(0));
        protocol.note_steps(Fence(7), Steps::Running);
        protocol.step(at(wait_ms - 1));
        assert!(protocol.ending.is_empty());
        protocol.step(at(wait_ms));
        assert_eq!(protocol.ending[&Fence(7)].kill_at, Some(at(wait_ms + kill_after_ms)));
    }
}

#[test]
fn stopping_worker_registers_again_for_a_leased_attempt() {
    let mut protocol = running(Runs::Commands, vec![leased(7)]);
    protocol.stop(at(3_600_000));
    assert_eq!(registration(&protocol.step(at(5000))).unwrap().1, [7]);
}

#[test]
fn at_most_once_job_that_never_started_is_not_released() {
    let mut protocol = running(Runs::Handlers, vec![]);
    protocol.receive(special(7, None, true));
    let (ask, kept) = registration(&protocol.step(at(2500))).unwrap();
    assert_eq!(kept, [7]);
    protocol.on_response(ask, adopted(&[]), at(2501));
    assert_eq!(only_report(&protocol.step(at(2501))).0, NextStep::Unstarted);
}

#[test]
fn rejected_interruption_does_not_become_a_failure() {
    let mut protocol = running(Runs::Commands, vec![assignment(7)]);
    protocol.interrupted(Fence(7), Interruption::GuardFailed, None);
    assert_eq!(reports(&protocol.step(at(1))).len(), 1);
    protocol.on_response(Ask::Report, Err(over()), at(2));
    assert_eq!(names(&protocol.step(at(2))), ["RELEASE_JOBS"]);
}
