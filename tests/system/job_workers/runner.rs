//! How the built-in worker registers, and starts, reports and releases jobs.

use std::thread;
use std::time::Duration;

use async_std::channel;
use async_std::task;
use raftq::jobs::job::attempt::Attempt;
use raftq::jobs::job::{Body, Serves};
use raftq::replica::view::{Deaths, Notice};
use raftq::types::{Fence, Incarnation, JobId, WorkerId};
use raftq::wire::message::Code;
use raftq::worker::clock::Moment;
use raftq::worker::runner::{Config, Jobs, Runner};
use rustix::process::Pid;

use super::world::{
    Behaviour, CURRENT_INCARNATION, GRACE, Leader, State, WAIT_TIMEOUT, World, is_alive,
};
use crate::support::harness::until;
use crate::support::repeat::repeat;
use crate::support::watchdog::Watchdog;

#[test]
fn started_worker_registers_and_sends_heartbeats() {
    let start = Moment::now();
    let world = World::new("starts", 3, GRACE);
    world.until("three heartbeats", |state| state.heartbeats.len() >= 3);
    let state = world.leader.state();
    let incarnation = world.worker().incarnation();
    let [registration] = state.registrations.as_slice() else { panic!("registers once") };
    assert_eq!((registration.slots, registration.gave_up), (3, None));
    assert_eq!(registration.serves, Serves::Commands);
    assert!(state.heartbeats.iter().all(|beat| beat.1 == incarnation && !beat.2));
    // Measure from the start, because a heartbeat that is recorded late shortens the next gap.
    let third = state.heartbeats[2].0.since(start);
    assert!(third >= Duration::from_millis(2700), "once a second, not three in {third:?}");
}

#[test]
fn unanswered_registration_is_retried_with_the_same_incarnation() {
    let register = Behaviour::Fails;
    let state = State { register, ..State::default() };
    let world = World::with("insists", 1, GRACE, state);
    world.begin(1, "echo early");
    world.until("four attempts", |state| state.registrations.len() >= 4);
    assert!(world.leader.state().heartbeats.is_empty());
    assert_eq!(world.worker().running(), 0, "nothing runs without the right to");
    world.leader.state().register = Behaviour::Answers;
    assert_eq!(world.reported(1)[0].verdict.output, "early\n");
    let state = world.leader.state();
    let first = &state.registrations[0];
    assert!(state.registrations.iter().all(|registration| registration == first));
    assert_eq!(first.gave_up, None);
}

#[test]
fn superseded_registration_picks_a_new_incarnation() {
    let state = State { register: Behaviour::Supersedes, ..State::default() };
    let world = World::with("redraws", 1, GRACE, state);
    world.until("a second start", |state| state.registrations.len() >= 2);
    world.leader.state().register = Behaviour::Answers;
    world.until("a heartbeat", |state| !state.heartbeats.is_empty());
    let state = world.leader.state();
    assert!(
        state.registrations.is_sorted_by(|one, next| one.incarnation < next.incarnation),
        "each start is higher"
    );
    assert!(
        state.registrations[1].incarnation > CURRENT_INCARNATION,
        "and above the one that was named"
    );
    assert!(
        state.registrations.iter().all(|it| it.gave_up.is_none()),
        "none of them held anything"
    );
}

#[test]
fn finished_job_is_reported_with_its_result() {
    let world = World::new("reports", 2, GRACE);
    world.begin(1, "echo hello");
    let report = &world.reported(1)[0];
    assert_eq!((report.job, report.fence), (JobId([1; 16]), Fence(1)));
    assert!(report.verdict.completed);
    assert_eq!(report.verdict.output, "hello\n");
    world.begin(2, "exit 3");
    assert_eq!(world.reported(2)[1].verdict.exit_code, Some(3));
}

#[test]
fn repeatedly_superseded_registration_is_retried_with_backoff() {
    let state = State { register: Behaviour::Supersedes, ..State::default() };
    let start = Moment::now();
    let world = World::with("void", 1, GRACE, state);
    world.until("eight starts", |state| state.registrations.len() >= 8);
    // The minimum delays are 25, 50, 100, 200 and 400 ms, and then 500 ms.
    assert!(Moment::now().since(start) >= Duration::from_millis(1000));
}

#[test]
fn built_in_worker_fails_a_payload_job_with_a_reason() {
    let world = World::new("payload", 1, GRACE);
    let body = Body::Payload("bytes".into());
    let assignment = Attempt { body, ..world.assignment(1, "") };
    world.notify(Notice::Begin {
        incarnation: world.worker().incarnation(),
        assignment,
        deaths: Deaths::default(),
    });
    let report = &world.reported(1)[0];
    assert!(!report.verdict.completed);
    assert!(report.verdict.error.as_ref().unwrap().contains("payload"));
    world.begin(2, "echo next");
    world.reported(2);
}

#[test]
fn repeated_assignment_starts_once() {
    let world = World::new("once", 2, GRACE);
    let script = "echo $RAFTQ_FENCE >> log; while [ ! -e go ]; do sleep 0.01; done";
    let assignments = vec![world.assignment(1, script)];
    let incarnation = world.worker().incarnation();
    for _ in 0..3 {
        world.begin(1, script);
        world.notify(Notice::Held { incarnation, assignments: assignments.clone() });
    }
    world.pid_in("log");
    world.touch("go");
    world.reported(1);
    // A lagging replica may announce the job again after it was reported.
    world.begin(1, script);
    world.notify(Notice::Held { incarnation, assignments });
    world.begin(2, "echo last");
    world.reported(2);
    assert_eq!(world.file("log"), "1\n");
}

#[test]
fn job_of_another_incarnation_is_ignored() {
    let world = World::new("foreign", 1, GRACE);
    let other = Incarnation(world.worker().incarnation().0 ^ 1);
    let assignment = world.assignment(1, "echo wrong >> log");
    world.notify(Notice::Begin {
        incarnation: other,
        assignment: assignment.clone(),
        deaths: Deaths::default(),
    });
    world.notify(Notice::Held { incarnation: other, assignments: vec![assignment] });
    world.begin(2, "echo right >> log");
    world.reported(1);
    assert_eq!(world.file("log"), "right\n");
}

#[test]
fn assignment_list_starts_new_and_stops_missing_jobs() {
    let world = World::new("held", 2, GRACE);
    world.begin(1, "echo $$ > first; exec sleep 600");
    let first = world.pid_in("first");
    let assignments = vec![world.assignment(2, "echo second")];
    world.notify(Notice::Held { incarnation: world.worker().incarnation(), assignments });
    world.gone(first);
    let reported = world.reported(1);
    assert_eq!(reported.iter().map(|report| report.fence.0).collect::<Vec<_>>(), [2]);
}

#[test]
fn cancelled_job_is_killed_and_not_reported() {
    let world = World::new("cancels", 1, GRACE);
    world.begin(1, "echo $$ > pid; exec sleep 600");
    let pid = world.pid_in("pid");
    world.end(1);
    world.gone(pid);
    world.begin(2, "echo next");
    let reported = world.reported(1);
    assert_eq!(reported.iter().map(|report| report.fence.0).collect::<Vec<_>>(), [2]);
}

#[test]
fn slot_limit_holds_while_commands_are_slow_to_exit() {
    let world = World::new("slots", 2, GRACE);
    for fence in [1, 2] {
        world.begin(
            fence,
            &format!("trap '' TERM; echo $$ > pid{fence}; while :; do sleep 0.1; done"),
        );
    }
    let old = [world.pid_in("pid1"), world.pid_in("pid2")];
    // The leader considers the slots free as soon as it has cancelled the jobs.
    for fence in [1, 2] {
        world.end(fence);
    }
    let [one, two] = old.map(Pid::as_raw_pid);
    for fence in [3, 4] {
        let overlap = "echo overlap >> log || echo free >> log";
        world.begin(
            fence,
            &format!("kill -0 {one} 2>/dev/null && kill -0 {two} 2>/dev/null && {overlap}"),
        );
    }
    let mut most = 0;
    world.until("two reports", |state| {
        most = most.max(world.worker().running());
        state.reported().len() == 2
    });
    assert_eq!(most, 2);
    assert!(!world.file("log").contains("overlap"), "a third command ran");
    for fence in 5..=24 {
        // Like the leader, assign only to free slots. Jobs 1 and 2 are never reported.
        let ended = usize::try_from(fence).unwrap() - 4;
        world.until("a slot is free", |state| state.reported().len() >= ended);
        world.begin(fence, "echo + >> ledger; sleep 0.05; echo - >> ledger");
    }
    world.reported(22);
    let (mut running, mut highest) = (0, 0);
    for line in world.file("ledger").lines() {
        running += if line == "+" { 1 } else { -1 };
        highest = highest.max(running);
    }
    assert_eq!((running, highest), (0, 2));
}

#[test]
fn job_beyond_the_backlog_limit_is_released() {
    let world = World::new("room", 1, GRACE);
    world.begin(1, "echo $$ > pid; exec sleep 600");
    world.pid_in("pid");
    world.begin(2, "true");
    world.begin(3, "true");
    world.until("the third is given back", |state| state.released() == [3]);
    assert!(!world.leader.state().releases[0].leaving);
}

#[test]
fn failed_report_is_resent_in_one_batch_with_later_reports() {
    let world = World::new("again", 4, GRACE);
    world.leader.state().update = Behaviour::Fails;
    world.begin(1, "echo one");
    world.until("three attempts", |state| state.updates.len() >= 3);
    for fence in 2..=4 {
        world.begin(fence, "true");
    }
    world.until("all four in one batch", |state| {
        state.updates.last().is_some_and(|batch| batch.len() == 4)
    });
    let attempts = {
        let mut state = world.leader.state();
        state.update = Behaviour::Answers;
        state.updates.len()
    };
    world.until("an answer", |state| state.updates.len() > attempts);
    world.begin(5, "true");
    world.reported(5);
    let state = world.leader.state();
    let last = state.updates.last().unwrap();
    assert_eq!(last.len(), 1, "what was answered is not said again");
    assert!(
        state.updates.iter().all(|batch| batch.first().unwrap().fence != Fence(5) || batch == last)
    );
}

#[test]
fn stale_report_is_dropped_and_a_retryable_one_is_resent() {
    let world = World::new("stale", 2, GRACE);
    world.leader.state().refuse = Some((Fence(1), Code::StaleFence));
    world.begin(1, "true");
    world.reported(1);
    world.leader.state().refuse = Some((Fence(2), Code::Unavailable));
    world.begin(2, "true");
    world.until("it is sent again", |state| state.updates.len() >= 4);
    let state = world.leader.state();
    assert!(state.updates[1..].iter().flatten().all(|update| update.fence == Fence(2)));
}

#[test]
fn worker_declared_lost_kills_its_commands_and_reregisters() {
    let world = World::new("lost", 2, GRACE);
    let former = world.worker().incarnation();
    world.begin(1, "trap '' TERM; echo $$ > pid; (setsid sh -c 'echo $$ > child; sleep 600; :' &); sleep 600; :");
    let (pid, child) = (world.pid_in("pid"), world.pid_in("child"));
    world.leader.state().heartbeat = Behaviour::Supersedes;
    world.until("a second registration", |state| state.registrations.len() >= 2);
    assert!(!is_alive(pid), "it registers anew only when its commands are gone");
    {
        let mut state = world.leader.state();
        state.heartbeat = Behaviour::Answers;
        // Keep only acknowledged heartbeats.
        state.heartbeats.clear();
    }
    world.gone(child);
    {
        let state = world.leader.state();
        let anew = &state.registrations[1];
        assert!(anew.gave_up == Some(former) && anew.incarnation > former);
    }
    world.until("a heartbeat of the new start", State::newest_incarnation_has_heartbeat);
    let incarnation = world.worker().incarnation();
    let late = world.assignment(2, "echo late >> log");
    world.notify(Notice::Begin {
        incarnation: former,
        assignment: late,
        deaths: Deaths::default(),
    });
    let assignment = world.assignment(3, "echo anew >> log");
    world.notify(Notice::Begin { incarnation, assignment, deaths: Deaths::default() });
    assert_eq!(world.reported(1)[0].fence, Fence(3), "the first attempt is not reported");
    assert_eq!(world.file("log"), "anew\n");
}

#[test]
fn leaderless_worker_kills_commands_within_three_seconds_and_reregisters() {
    repeat("silence the leader of a worker", 3, silence_the_leader);
}

fn silence_the_leader() -> Result<(), String> {
    let watchdog = Watchdog::of_timer();
    let world = World::new("leaderless", 2, GRACE);
    world.begin(1, "trap '' TERM; echo $$ > pid; sleep 600; :");
    let pid = world.pid_in("pid");
    world.until("a heartbeat", State::newest_incarnation_has_heartbeat);
    let (silent_from, last_answered) = {
        let mut state = world.leader.state();
        (state.register, state.heartbeat) = (Behaviour::Silent, Behaviour::Silent);
        (Moment::now(), state.heartbeats.last().unwrap().0)
    };
    world.gone(pid);
    let now = Moment::now();
    let (lease, silence) = (now.since(last_answered), now.since(silent_from));
    // The worker counts from when it sent the heartbeat, which a stall delivers late.
    let is_timely = lease >= Duration::from_millis(2400) && silence < Duration::from_millis(3500);
    let failure =
        format!("the command ended {lease:?} after a heartbeat, {silence:?} into silence");
    watchdog.assert(is_timely, Duration::from_millis(100), &failure)?;
    {
        let mut state = world.leader.state();
        (state.register, state.heartbeat) = (Behaviour::Answers, Behaviour::Answers);
    }
    world.until("it registers anew", |state| {
        state.registrations.last().is_some_and(|registration| registration.gave_up.is_some())
            && state.newest_incarnation_has_heartbeat()
    });
    world.begin(2, "echo back");
    assert_eq!(world.reported(1)[0].verdict.output, "back\n");
    Ok(())
}

#[test]
fn pending_report_precedes_reregistration() {
    let world = World::new("first", 1, GRACE);
    world.until("a heartbeat", |state| !state.heartbeats.is_empty());
    {
        let mut state = world.leader.state();
        (state.heartbeat, state.update) = (Behaviour::Silent, Behaviour::Fails);
    }
    world.begin(1, "echo done");
    world.until("it has given up", |_| world.worker().incarnation() > Incarnation(1));
    world.leader.state().said.clear();
    {
        let mut state = world.leader.state();
        (state.heartbeat, state.update) = (Behaviour::Answers, Behaviour::Answers);
    }
    world.until("it registers anew", |state| state.registrations.len() == 2);
    let state = world.leader.state();
    let place = |word: &str| state.said.iter().position(|said| said.starts_with(word));
    assert!(place("update") < place("register"), "{:?}", state.said);
}

#[test]
fn stop_finishes_running_commands_and_releases_queued_jobs() {
    let mut world = World::new("grace", 1, GRACE);
    world.begin(1, "echo $$ > pid; while [ ! -e go ]; do sleep 0.01; done; echo whole");
    world.pid_in("pid");
    world.begin(2, "echo never >> log");
    let stopping = world.stopping();
    world.until("what waits is given back", |state| state.released() == [2]);
    world.until("it says that it drains", |state| state.heartbeats.iter().any(|beat| beat.2));
    world.touch("go");
    let report = task::block_on(stopping);
    assert_eq!(report, (1, 0));
    assert_eq!(world.reported(1)[0].verdict.output, "whole\n");
    assert_eq!(world.file("log"), "");
    assert_eq!(world.leader.state().said.last().unwrap(), "release 0 leaving true");
}

#[test]
fn stop_kills_and_releases_jobs_that_outlast_the_grace_period() {
    // Half of the grace period lies between SIGTERM and SIGKILL, and the trap must run within it.
    let mut world = World::new("overtime", 2, Duration::from_secs(6));
    world.begin(1, "trap '' TERM; echo $$ > deaf; while :; do sleep 0.1; done");
    world.begin(
        2,
        "trap 'echo tidied > tidy; exit 0' TERM; echo $$ > kind; while :; do sleep 0.05; done",
    );
    let pids = [world.pid_in("deaf"), world.pid_in("kind")];
    let report = world.stop();
    assert_eq!(report, (0, 2));
    assert!(!pids.into_iter().any(is_alive));
    assert_eq!(world.file("tidy"), "tidied\n");
    let state = world.leader.state();
    assert!(state.updates.is_empty(), "an attempt that was cut off is no verdict");
    assert!(state.has_left(), "{:?}", state.said);
}

#[test]
fn leaderless_stop_is_bounded_and_leaves_no_process() {
    let mut world = World::without_saved_reports("alone", Duration::from_millis(100));
    world.begin(1, "echo $$ > pid; exec sleep 600");
    let pid = world.pid_in("pid");
    {
        let mut state = world.leader.state();
        (state.heartbeat, state.update, state.release) =
            (Behaviour::Silent, Behaviour::Silent, Behaviour::Silent);
    }
    let start = Moment::now();
    let report = world.stop();
    assert_eq!(report, (0, 1));
    assert!(Moment::now().since(start) < Duration::from_secs(6));
    assert!(!is_alive(pid));
}

/// The worker knows that its new registrations failed, so it leaves as the old incarnation.
#[test]
fn stop_deregisters_the_old_incarnation_if_reregistration_failed() {
    let mut world = World::new("unheard", 1, GRACE);
    let former = world.worker().incarnation();
    world.begin(1, "echo $$ > pid; exec sleep 600");
    world.pid_in("pid");
    {
        let mut state = world.leader.state();
        state.heartbeat = Behaviour::Supersedes;
        state.register = Behaviour::Fails;
    }
    world.until("it asks to be registered", |state| state.registrations.len() > 1);
    world.stop();
    let state = world.leader.state();
    let release = state.releases.last().unwrap();
    assert!(release.leaving && release.incarnation == former, "{:?}", state.said);
}

/// The worker still sends its leave request, in case the leader receives it.
#[test]
fn stop_deregisters_despite_unanswered_registration() {
    let state = State { register: Behaviour::Silent, ..State::default() };
    let mut world = World::with("hung", 1, GRACE, state);
    world.until("it asks to be registered", |state| !state.registrations.is_empty());
    world.stop();
    let state = world.leader.state();
    let release = state.releases.last().unwrap();
    assert!(release.leaving && release.incarnation == state.registrations[0].incarnation);
}

/// The leader may have registered the worker and assigned jobs that would never run.
#[test]
fn stop_during_registration_waits_for_the_outcome_and_deregisters() {
    let state = State { register: Behaviour::Loses, ..State::default() };
    let mut world = World::with("midway", 1, GRACE, state);
    world.until("it asks to be registered", |state| !state.registrations.is_empty());
    let stopping = world.stopping();
    let asked = world.leader.state().registrations.len();
    world.until("it asks on", |state| state.registrations.len() > asked);
    assert!(world.leader.state().releases.is_empty());
    world.leader.state().register = Behaviour::Answers;
    assert_eq!(task::block_on(stopping), (0, 0));
    let state = world.leader.state();
    let release = state.releases.last().unwrap();
    assert!(release.leaving && release.incarnation == state.registrations[0].incarnation);
}

#[test]
fn stop_of_an_idle_worker_is_quick() {
    let mut world = World::without_saved_reports("idle", GRACE);
    world.until("a heartbeat", |state| !state.heartbeats.is_empty());
    let start = Moment::now();
    assert_eq!(world.stop(), (0, 0));
    assert!(Moment::now().since(start) < Duration::from_secs(2));
}

#[test]
fn dropped_worker_kills_commands_without_releasing_jobs() {
    let mut world = World::new("dropped", 1, GRACE);
    world.begin(1, "trap '' TERM; echo $$ > pid; sleep 600; :");
    let pid = world.pid_in("pid");
    world.worker = None;
    world.gone(pid);
    assert!(world.leader.state().releases.is_empty());
}

#[test]
fn new_leader_gets_an_immediate_heartbeat() {
    let world = World::new("inaugural", 1, GRACE);
    world.until("a heartbeat", |state| !state.heartbeats.is_empty());
    // The next regular heartbeat is due in 1 s. The worker must send one sooner.
    until("a heartbeat ahead of schedule", || {
        let (count, last) = {
            let state = world.leader.state();
            (state.heartbeats.len(), state.heartbeats.last().unwrap().0)
        };
        world.notify(Notice::Leader);
        world.until("another heartbeat", |state| state.heartbeats.len() > count);
        let since = world.leader.state().heartbeats[count].0.since(last);
        (since < Duration::from_millis(800)).then_some(())
    });
}

#[test]
fn guard_spawn_failure_is_reported_immediately() {
    let config = Config {
        worker: WorkerId::new("node-1").unwrap(),
        slots: 1,
        tags: raftq::jobs::options::Tags::default(),
        guard: "/no/such/program".into(),
        guard_args: Vec::new(),
        adopts: false,
        grace: GRACE,
        first: Incarnation(1),
        seed: 7,
        live: raftq::worker::live_output::Live::default(),
        notes: None,
    };
    let (_notices, heard) = channel::bounded(1);
    let start = |config| Runner::start(config, Jobs::Commands(heard.clone()), Leader::default());
    assert!(start(Config { slots: 0, ..config.clone() }).is_err());
    assert!(start(config).is_err());
}

#[test]
fn worker_stops_taking_jobs_if_its_guard_keeps_exiting() {
    // `true` exits immediately, so it never works as a guard.
    let config = Config {
        worker: WorkerId::new("node-1").unwrap(),
        slots: 1,
        tags: raftq::jobs::options::Tags::default(),
        guard: "true".into(),
        guard_args: Vec::new(),
        adopts: false,
        grace: GRACE,
        first: Incarnation(1),
        seed: 7,
        live: raftq::worker::live_output::Live::default(),
        notes: None,
    };
    let (_notices, heard) = channel::bounded(1);
    let leader = Leader::default();
    let worker = Runner::start(config, Jobs::Commands(heard), leader.clone()).unwrap();
    let start = Moment::now();
    while !leader.state().heartbeats.iter().any(|beat| beat.2) {
        assert!(Moment::now().since(start) < WAIT_TIMEOUT, "it takes jobs that it cannot run");
        thread::sleep(Duration::from_millis(5));
    }
    task::block_on(worker.stop());
}
