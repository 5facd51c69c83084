//! The decisions of one call, with a scripted clock and no socket.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftq::client::call::decisions::{
    Call, HOPS_MAX, PAUSE_MAX, PAUSE_MIN, PAUSE_SOON_MAX, Reached, Step,
};
use raftq::client::call::known_nodes::{Addr, Cluster};
use raftq::client::error::Error;
use raftq::client::moment::Moment;
use raftq::jobs::job::{Body, NewJob};
use raftq::types::{ClusterId, DirId, Incarnation, JobId, NodeId, QueueName, Term, WorkerId};
use raftq::wire::hello::Welcome;
use raftq::wire::message::{Code, LeaderHint, Refusal, Reply, Request, Submitted};

const TEN_SECONDS: u64 = 10_000;

fn submit() -> Request {
    let body = Body::Payload(Bytes::from_static(b"x"));
    Request::SubmitJob(NewJob {
        id: JobId([7; 16]),
        queue: QueueName::default(),
        body,
        options: None,
    })
}

fn cancel() -> Request {
    Request::CancelJobs { ids: vec![JobId([7; 16])] }
}

fn hint(addr: &str, term: u64) -> LeaderHint {
    LeaderHint { id: NodeId(1), addr: addr.into(), term: Term(term) }
}

/// A call, its view of the cluster, and a manual clock.
struct World {
    cluster: Cluster,
    call: Call,
    now: Moment,
}

impl World {
    fn new(request: Request, seed: u64) -> Self {
        let mut cluster = Cluster::new(["a", "b", "c"].map(Addr::from), seed);
        let now = Moment(1000);
        let deadline = Moment(1000 + TEN_SECONDS);
        let call = Call::new(Arc::new(request), None, &mut cluster, now, deadline);
        Self { cluster, call, now }
    }

    fn step(&mut self) -> Step {
        self.call.step(&mut self.cluster, self.now)
    }

    /// Takes the next step, including any delay, and connects to the call's first choice.
    fn sends_to(&mut self) -> String {
        if let Step::Wait { until } = self.step() {
            self.now = until;
        }
        match self.step() {
            Step::Reach(addrs) => {
                let first = addrs.first().unwrap().clone();
                let reached = self.call.reached(&self.cluster, &first, self.now);
                assert!(matches!(reached, Reached::Send { .. }), "{reached:?}");
                first.to_string()
            }
            other => panic!("not sent: {other:?}"),
        }
    }

    fn receive_rejection(&mut self, addr: &str, refusal: Refusal) -> Option<Result<Reply, Error>> {
        self.receive_reply(addr, Reply::Refused(refusal))
    }

    fn receive_reply(&mut self, addr: &str, reply: Reply) -> Option<Result<Reply, Error>> {
        self.call.answered(&mut self.cluster, &Addr::from(addr), reply, self.now)
    }

    fn lose_connection(&mut self, addr: &str, was_sent: bool) {
        self.call.lost(&mut self.cluster, &Addr::from(addr), was_sent, "it broke", self.now);
    }

    /// Returns the delay before the next step.
    fn pause(&mut self) -> Duration {
        match self.step() {
            Step::Wait { until } => until.since(self.now),
            Step::Reach(_) => Duration::ZERO,
            Step::Fail(error) => panic!("{error}"),
        }
    }

    fn error_at_deadline(&mut self) -> Error {
        self.now = self.call.deadline();
        match self.step() {
            Step::Fail(error) => error,
            other => panic!("not over: {other:?}"),
        }
    }
}

#[test]
fn leader_hint_is_followed_immediately() {
    let mut world = World::new(submit(), 1);
    assert_eq!(world.sends_to(), "a");
    assert_eq!(world.receive_rejection("a", Refusal::not_leader(hint("c", 5))), None);
    assert_eq!(world.pause(), Duration::ZERO);
    assert_eq!(world.sends_to(), "c");
    let done = Submitted { id: JobId([7; 16]), created: true, index: None };
    assert_eq!(world.receive_reply("c", Reply::Submitted(done)), Some(Ok(Reply::Submitted(done))));
}

#[test]
fn hint_to_an_unknown_node_is_followed() {
    let mut world = World::new(submit(), 1);
    world.sends_to();
    world.receive_rejection("a", Refusal::not_leader(hint("elsewhere", 5)));
    assert_eq!(world.sends_to(), "elsewhere");
}

#[test]
fn leader_hint_from_an_older_term_is_ignored() {
    let mut world = World::new(submit(), 3);
    world.cluster.learn(&hint("b", 9));
    assert_eq!(world.sends_to(), "b");
    // The leader of term 9 is gone, and a stale node still reports term 8.
    assert_eq!(world.receive_rejection("b", Refusal::not_leader(hint("a", 8))), None);
    assert!(world.pause() > Duration::ZERO, "no leader is known: it pauses");
    assert_eq!(world.cluster.leader(), None, "the old hint is not believed");
    assert_ne!(world.sends_to(), "b", "the round goes on");
}

#[test]
fn known_newer_leader_overrides_a_stale_hint() {
    let mut world = World::new(submit(), 3);
    assert_eq!(world.sends_to(), "a");
    // Meanwhile another call has learnt of the leader of term 9.
    world.cluster.learn(&hint("c", 9));
    world.receive_rejection("a", Refusal::not_leader(hint("b", 8)));
    assert_eq!(world.pause(), Duration::ZERO);
    assert_eq!(world.sends_to(), "c");
}

#[test]
fn redirect_loop_backs_off_after_three_hops() {
    let mut world = World::new(submit(), 5);
    let mut at = world.sends_to();
    for hop in 0..HOPS_MAX {
        let other = if at == "a" { "b" } else { "a" };
        world.receive_rejection(&at, Refusal::not_leader(hint(other, 5)));
        assert_eq!(world.pause(), Duration::ZERO, "hop {hop}");
        at = world.sends_to();
    }
    let other = if at == "a" { "b" } else { "a" };
    world.receive_rejection(&at, Refusal::not_leader(hint(other, 5)));
    let Step::Wait { until } = world.step() else { panic!("it hopped once more") };
    assert!(until.since(world.now) <= PAUSE_MIN);
}

#[test]
fn leader_named_in_the_handshake_avoids_a_redirect() {
    let mut world = World::new(submit(), 1);
    let Step::Reach(addrs) = world.step() else { panic!() };
    let first = addrs.first().unwrap().clone();
    let welcome = Welcome {
        version: 1,
        cluster: ClusterId([1; 16]),
        node: NodeId(1),
        dir: DirId::default(),
        leader: Some(hint("b", 4)),
        nodes: vec![(NodeId(2), "b".into())],
        frame_bytes_max: 1 << 20,
        in_flight_max: 16,
        level: raftq::types::Level::FIRST,
        level_max: raftq::types::Level::NEWEST,
        log: None,
    };
    assert!(world.cluster.welcomed(&first, &welcome));
    assert_eq!(world.call.reached(&world.cluster, &first, world.now), Reached::Elsewhere);
    assert_eq!(world.sends_to(), "b");
}

#[test]
fn another_node_is_used_when_the_leader_is_slow_to_connect() {
    let mut world = World::new(submit(), 1);
    world.cluster.learn(&hint("b", 4));
    let Step::Reach(addrs) = world.step() else { panic!() };
    assert_eq!(addrs.first().map(|addr| &**addr), Some("b"));
    // The leader did not accept the connection within its head start, but "c" did.
    let reached = world.call.reached(&world.cluster, &"c".into(), world.now);
    assert!(matches!(reached, Reached::Send { .. }), "{reached:?}");
}

#[test]
fn retry_honours_retry_after() {
    for seed in 0..100 {
        let mut world = World::new(submit(), seed);
        assert_eq!(world.sends_to(), "a");
        world.receive_rejection("a", Refusal::exhausted("full", 300));
        let pause = world.pause();
        assert!(pause >= Duration::from_millis(300), "{pause:?}");
        assert!(pause <= Duration::from_millis(300) + PAUSE_MIN, "{pause:?}");
        assert_eq!(world.sends_to(), "a", "the same node");
    }
}

#[test]
fn leaderless_node_is_skipped_after_a_pause() {
    let mut world = World::new(submit(), 2);
    assert_eq!(world.sends_to(), "a");
    world.receive_rejection("a", Refusal::unavailable("an election is on"));
    assert_eq!(world.sends_to(), "b");
    world.receive_rejection("b", Refusal::unavailable("an election is on"));
    assert_eq!(world.sends_to(), "c");
}

#[test]
fn backoff_doubles_with_full_jitter_up_to_the_cap() {
    let full = Refusal::exhausted("full", 0);
    let none = Refusal::unavailable("an election is on");
    let late = 1000 + 3000;
    for (refusal, now, cap) in [
        (full, 1000, PAUSE_MAX),
        (none.clone(), 1000, PAUSE_SOON_MAX),
        (none.clone(), late - 1, PAUSE_SOON_MAX),
        (none, late, PAUSE_MAX),
    ] {
        // The range of delays before each attempt, over many calls.
        let mut longest = [Duration::ZERO; 9];
        let mut shortest = [Duration::MAX; 9];
        for seed in 0..300 {
            let mut world = World::new(submit(), seed);
            for n in 0..longest.len() {
                let addr = world.sends_to();
                world.now = Moment(now);
                world.receive_rejection(&addr, refusal.clone());
                let pause = world.pause();
                longest[n] = longest[n].max(pause);
                shortest[n] = shortest[n].min(pause);
            }
        }
        for (n, (longest, shortest)) in longest.iter().zip(shortest).enumerate() {
            let bound = PAUSE_MIN.saturating_mul(1 << n).min(cap);
            let is_wide = *longest <= bound && *longest > bound.mul_f64(0.9);
            assert!(is_wide, "{n}: {longest:?} of {bound:?}");
            assert!(shortest < bound.mul_f64(0.1), "{n}: {shortest:?} of {bound:?}");
        }
    }
}

#[test]
fn same_seed_gives_the_same_decisions() {
    let life = |seed| {
        let mut world = World::new(submit(), seed);
        (0..6)
            .map(|_| {
                let addr = world.sends_to();
                world.lose_connection(&addr, false);
                (addr, world.pause())
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(life(11), life(11));
    assert_ne!(life(11), life(12));
}

#[test]
fn submit_on_a_lost_connection_has_an_unknown_outcome_at_the_deadline() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.lose_connection(&addr, true);
    let addr = world.sends_to();
    world.receive_rejection(&addr, Refusal::unavailable("no leader"));
    let error = world.error_at_deadline();
    assert!(matches!(error, Error::Unknown(_)), "{error}");
    assert_eq!(error.ids(), [JobId([7; 16])]);
    assert_eq!(error.attempts(), 2);
    assert!(error.to_string().contains("07070707"), "{error}");
}

#[test]
fn submit_with_an_unknown_outcome_is_retried_for_at_most_fifty_seconds() {
    let hour = Moment(3_600_000);
    for (request, is_bounded) in [(submit(), true), (cancel(), false)] {
        let mut world = World::new(request, 1);
        let request = world.call.request().clone();
        world.call = Call::new(request, None, &mut world.cluster, world.now, hour);
        let addr = world.sends_to();
        world.now = world.now.after(Duration::from_secs(2));
        world.receive_rejection(&addr, Refusal::unavailable("no leader"));
        assert_eq!(world.call.deadline(), hour, "nothing was done yet");
        let addr = world.sends_to();
        let ends = if is_bounded { world.now.after(Duration::from_secs(50)) } else { hour };
        for _ in 0..2 {
            world.now = world.now.after(Duration::from_secs(2));
            world.lose_connection(&addr, true);
            assert_eq!(world.call.deadline(), ends, "counted from the begin of the first such try");
            world.sends_to();
        }
    }
}

#[test]
fn submit_that_was_never_sent_fails_definitely() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.lose_connection(&addr, false);
    let error = world.error_at_deadline();
    assert!(matches!(error, Error::Timeout(_)) && error.is_definite(), "{error}");

    let mut world = World::new(submit(), 1);
    let Step::Reach(_) = world.step() else { panic!() };
    world.call.unreached(&mut world.cluster, "refused".into(), false, world.now);
    let error = world.error_at_deadline();
    assert!(matches!(error, Error::Unreachable(_)) && error.is_definite(), "{error}");
    assert!(error.to_string().contains("refused"), "{error}");
}

#[test]
fn submit_that_times_out_at_the_leader_has_an_unknown_outcome() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.receive_rejection(&addr, Refusal::deadline_exceeded());
    let addr = world.sends_to();
    world.receive_rejection(&addr, Refusal::exhausted("full", 1));
    assert!(matches!(world.error_at_deadline(), Error::Unknown(_)));
}

#[test]
fn submit_that_times_out_before_it_is_proposed_is_a_definite_failure() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.receive_rejection(&addr, Refusal { unknown: false, ..Refusal::deadline_exceeded() });
    let error = world.error_at_deadline();
    assert!(matches!(&error, Error::Refused { refusal, .. } if !refusal.unknown), "{error}");
}

#[test]
fn unanswered_read_is_reported_as_a_timeout() {
    let mut world = World::new(Request::get_job(JobId([7; 16])), 1);
    let addr = world.sends_to();
    world.lose_connection(&addr, true);
    let error = world.error_at_deadline();
    assert!(matches!(error, Error::Timeout(_)), "{error}");
}

#[test]
fn later_rejection_does_not_resolve_an_unknown_outcome() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.lose_connection(&addr, true);
    let addr = world.sends_to();
    let answer = world.receive_rejection(&addr, Refusal::invalid("odd"));
    assert!(matches!(answer, Some(Err(Error::Unknown(_)))), "{answer:?}");
}

#[test]
fn already_exists_after_a_lost_connection_is_a_definite_rejection() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.lose_connection(&addr, true);
    let addr = world.sends_to();
    let answer = world.receive_rejection(&addr, Refusal::already_exists("other content"));
    let Some(Err(Error::Refused { refusal, .. })) = answer else { panic!("{answer:?}") };
    assert_eq!(refusal.code, Code::AlreadyExists);
}

#[test]
fn retry_delay_beyond_the_deadline_fails_immediately() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.receive_rejection(&addr, Refusal::exhausted("full for long", TEN_SECONDS + 1));
    let Step::Fail(error) = world.step() else { panic!("it waits in vain") };
    assert!(
        matches!(&error, Error::Refused { refusal, .. } if refusal.code == Code::ResourceExhausted)
    );
}

#[test]
fn backoff_is_shortened_to_fit_before_the_deadline() {
    for seed in 0..50 {
        let mut world = World::new(submit(), seed);
        for _ in 0..8 {
            let addr = world.sends_to();
            world.now = Moment(1000);
            world.receive_rejection(&addr, Refusal::unavailable("none"));
        }
        world.now = Moment(1000);
        let addr = world.sends_to();
        world.now = Moment(1000 + TEN_SECONDS - 900);
        world.receive_rejection(&addr, Refusal::unavailable("none"));
        assert!(world.pause() <= Duration::from_millis(900));
        world.sends_to();
        assert!(world.now < world.call.deadline());
    }
}

#[test]
fn leaderless_and_unreachable_are_distinguished() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    world.receive_rejection(&addr, Refusal::not_leader(hint("gone", 3)));
    world.call.unreached(&mut world.cluster, "gone: connection refused".into(), false, world.now);
    let error = world.error_at_deadline();
    assert!(matches!(error, Error::NoLeader(_)), "{error}");
    assert_eq!(error.leader().map(|hint| hint.addr.as_str()), Some("gone"));
}

#[test]
fn mismatched_response_is_rejected() {
    let mut world = World::new(submit(), 1);
    let addr = world.sends_to();
    assert_eq!(world.receive_reply(&addr, Reply::Pong), None);
    let addr = world.sends_to();
    let other = Submitted { id: JobId([8; 16]), created: true, index: None };
    assert_eq!(world.receive_reply(&addr, Reply::Submitted(other)), None);
    assert!(matches!(world.error_at_deadline(), Error::Unknown(_)));
}

#[test]
fn per_try_timeout_depends_on_the_request() {
    let patience = |request| {
        let mut world = World::new(request, 1);
        let Step::Reach(addrs) = world.step() else { panic!() };
        match world.call.reached(&world.cluster, addrs.first().unwrap(), world.now) {
            Reached::Send { until } => until.since(world.now).as_millis(),
            Reached::Elsewhere => panic!(),
        }
    };
    assert_eq!(patience(submit()), 6000);
    let worker = WorkerId::new("w").unwrap();
    let incarnation = Incarnation(1);
    assert_eq!(
        patience(Request::Heartbeat { worker, incarnation, draining: false, held: Vec::new() }),
        1000
    );
    let ids = vec![JobId([1; 16])];
    assert_eq!(patience(Request::WaitJobs { ids: ids.clone(), wait_ms: 2000 }), 8000);
    assert_eq!(patience(Request::WaitJobs { ids, wait_ms: 20_000 }), 10_000, "the deadline wins");
}

#[test]
fn unanswered_request_moves_to_another_node_immediately() {
    let mut world = World::new(submit(), 1);
    world.cluster.learn(&hint("b", 2));
    assert_eq!(world.sends_to(), "b");
    world.call.unanswered(&mut world.cluster, &"b".into(), true, world.now);
    assert_eq!(world.pause(), Duration::ZERO);
    assert_ne!(world.sends_to(), "b");
    assert!(matches!(world.error_at_deadline(), Error::Unknown(_)));
}

#[test]
fn exhausted_retry_budget_delays_calls_without_failing_them() {
    let mut cluster = Cluster::new(["a", "b"].map(Addr::from), 1);
    let now = Moment(1000);
    let mut pauses = Vec::new();
    for _ in 0..3000 {
        let deadline = Moment(1000 + TEN_SECONDS);
        let mut call = Call::new(Arc::new(submit()), None, &mut cluster, now, deadline);
        call.lost(&mut cluster, &"a".into(), true, "it broke", now);
        match call.step(&mut cluster, now) {
            Step::Wait { until } => pauses.push(until.since(now)),
            Step::Reach(_) => pauses.push(Duration::ZERO),
            Step::Fail(error) => panic!("{error}"),
        }
    }
    let (early, late) = (&pauses[..1000], &pauses[2000..]);
    assert!(early.iter().all(|pause| *pause <= PAUSE_MIN));
    let spread = late.iter().filter(|pause| **pause > Duration::from_secs(1)).count();
    // A fifth of the budget has refilled. Half of the other calls wait more than half of the cap.
    assert!((300..500).contains(&spread), "{spread} of 1000 wait long");
}

#[test]
fn call_pinned_to_a_node_ignores_the_known_leader() {
    let mut cluster = Cluster::new(["a", "b"].map(Addr::from), 1);
    cluster.learn(&hint("b", 2));
    let only = Some(Addr::from("x"));
    let mut call =
        Call::new(Arc::new(submit()), only, &mut cluster, Moment(0), Moment(TEN_SECONDS));
    assert_eq!(call.step(&mut cluster, Moment(0)), Step::Reach(vec!["x".into()]));
    assert!(matches!(call.reached(&cluster, &"x".into(), Moment(0)), Reached::Send { .. }));
}

#[test]
fn rejection_by_every_node_fails_immediately() {
    let mut world = World::new(submit(), 1);
    let Step::Reach(_) = world.step() else { panic!() };
    world.call.unreached(&mut world.cluster, "another cluster".into(), true, world.now);
    let Step::Fail(error) = world.step() else { panic!("it asks on") };
    assert!(error.to_string().contains("another cluster") && error.is_definite(), "{error}");
}

#[test]
fn leadership_transfer_without_a_target_is_not_retried() {
    let mut world = World::new(Request::TransferLeadership { to: None }, 1);
    let addr = world.sends_to();
    world.lose_connection(&addr, true);
    assert!(matches!(world.step(), Step::Fail(Error::Unknown(_))));
    let mut world = World::new(Request::TransferLeadership { to: Some(NodeId(2)) }, 1);
    let addr = world.sends_to();
    world.lose_connection(&addr, true);
    world.sends_to();
}
