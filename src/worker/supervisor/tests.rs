//! Tests of the supervisor's exact timing, with a scripted clock.

use super::*;
use crate::client::worker_protocol::{Runs, Timing};
use crate::jobs::job::{Body, Serves};
use crate::jobs::options::Tags;
use crate::types::{QueueName, WorkerId};

/// A worker that registered at time 0 and has started a command.
fn working(source: Source) -> Supervisor {
    let profile = Profile {
        worker: WorkerId::new("w").unwrap(),
        serves: Serves::Commands,
        tags: Tags::default(),
        slots: 1,
        source,
        runs: Runs::Commands,
        timing: Timing::default(),
    };
    let (incarnation, now) = (Incarnation(1), Moment(0));
    let mut worker = Supervisor::new(profile, None, incarnation, None, 1, now);
    worker.step(now);
    worker.handle_input(
        Input::Answer(Ask::Register { incarnation, sent: now }, Ok(Reply::Registered)),
        now,
    );
    worker.protocol.receive(Assignment {
        id: JobId([1; 16]),
        queue: QueueName::default(),
        attempt: 1,
        fence: Fence(7),
        timeout_ms: None,
        setup: None,
        clean: false,
        body: Body::Command(vec!["true".into()]),
    });
    let actions = worker.step(now);
    assert!(matches!(
        actions[..],
        [.., Action::Order(Order::Lease { .. }), Action::Order(Order::Start(_))]
    ));
    worker
}

/// Simulates a minute without a leader, with a guard that responds until `freezes_at`. Returns the
/// time of the first `wanted` action.
fn when(worker: &mut Supervisor, freezes_at: u64, wanted: fn(&Action) -> bool) -> Option<u64> {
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
fn frozen_guard_is_killed_before_its_jobs_go_to_others_and_one_that_answers_is_not() {
    let kills = |action: &Action| matches!(action, Action::KillGuard);
    assert_eq!(when(&mut working(Source::Replica), 2450, kills), Some(2700));
    assert_eq!(when(&mut working(Source::Replica), u64::MAX, kills), None);
}

#[test]
fn stop_without_a_leader_does_not_wait_for_a_cleanup_that_is_over() {
    let mut worker = working(Source::LongPoll);
    worker.attempts.values_mut().for_each(|it| it.kill_after = Some(Duration::from_secs(3600)));
    worker.handle_input(Input::Stop(Duration::from_secs(10)), Moment(0));
    worker.ended(Fence(7), Verdict::failed("no".into()), Moment(0));
    let ends = |action: &Action| matches!(action, Action::Order(Order::Stop));
    assert_eq!(when(&mut worker, u64::MAX, ends), Some(16_000));
}
