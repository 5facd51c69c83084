//! A worker of quick jobs asks for more than its slots, and returns those that wait.

use super::*;
use crate::jobs::next_step::NextStep;

/// A worker with two slots, and the calls that it has open.
struct Rig {
    protocol: WorkerProtocol,
    reserve: Option<CallTag>,
    started: Vec<u64>,
    reports: Vec<AttemptReport>,
    last_fence: u64,
}

impl Rig {
    fn new() -> Self {
        let (mut protocol, tag) = registering_worker();
        protocol.profile.slots = 2;
        protocol.on_response(tag, Ok(Reply::ProcessRegistered { withdrawn: Vec::new() }), at(1));
        let (started, reports) = (Vec::new(), Vec::new());
        let mut rig = Self { protocol, reserve: None, started, reports, last_fence: 0 };
        rig.poll(1);
        rig
    }

    /// Takes a step. The cluster acknowledges reports after a millisecond.
    fn poll(&mut self, now: u64) {
        for action in self.protocol.poll_actions(at(now)) {
            if let DriverAction::Start(attempt) = &action {
                self.started.push(attempt.fence.0);
            }
            let DriverAction::Call { tag, request, .. } = action else { continue };
            if let Request::BatchUpdateJobStatus(reports) = request {
                let reply = Reply::Updated(vec![Ok(()); reports.len()]);
                self.protocol.on_response(tag, Ok(reply), at(now + 1));
                self.reports.extend(reports);
            } else if matches!(tag, CallTag::Reserve { .. }) {
                self.reserve = Some(tag);
            }
        }
    }

    fn receive(&mut self, are_ahead: &[bool], now: u64) {
        let jobs = are_ahead.iter().map(|&ahead| {
            self.last_fence += 1;
            let details = JobDetails { ahead, ..JobDetails::NONE };
            Attempt { details, ..assignment(self.last_fence) }
        });
        let reply = Reply::Reserved(jobs.collect());
        self.protocol.on_response(self.reserve.take().unwrap(), Ok(reply), at(now));
        self.poll(now);
    }

    /// Returns how many jobs the report asks for.
    fn finish(&mut self, fence: u64, now: u64) -> u32 {
        self.protocol.on_finished(Fence(fence), success(), at(now));
        self.poll(now);
        self.reports.last().unwrap().ahead
    }

    fn run(&mut self, start: u64, end: u64) -> u32 {
        self.receive(&[false], start);
        self.finish(self.last_fence, end)
    }
}

#[test]
fn worker_asks_for_two_round_trips_of_jobs_until_one_is_slow() {
    let mut rig = Rig::new();
    let asked: Vec<u32> = (2..42).map(|now| rig.run(now, now)).collect();
    assert_eq!(asked, [[0; 31].as_slice(), &[3; 9]].concat());
    assert_eq!((0..200).map(|_| rig.run(50, 50)).max(), Some(128));
    assert_eq!(rig.run(50, 70), 0);
    assert_eq!(rig.run(70, 70), 0);
}

#[test]
fn jobs_ahead_wait_for_a_slot_and_return_after_50_ms() {
    let mut rig = Rig::new();
    rig.receive(&[false, false, true, true, true], 10);
    assert_eq!(rig.started, [1, 2]);
    assert!(rig.reserve.is_some(), "the leader may have assigned more");
    rig.finish(1, 11);
    assert_eq!(rig.started, [1, 2, 3]);
    assert_eq!(rig.protocol.wake_at(), at(60));
    rig.finish(2, 60);
    assert_eq!(rig.started, [1, 2, 3], "an overdue job never starts");
    let returned = rig.reports.iter().filter(|it| it.next == NextStep::Unstarted);
    assert!(returned.map(|it| it.update.fence.0).eq([4, 5]));
    assert_eq!((0..40).map(|_| rig.run(1059, 1059)).max(), Some(0));
    assert_eq!(rig.run(1060, 1060), 41);
}
