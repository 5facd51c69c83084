//! Worker shutdown without a leader, and signals that also reach the commands.

use std::time::Duration;

use async_std::task;
use raftq::replica::view::Deaths;
use raftq::types::Fence;
use raftq::worker::clock::Moment;
use rustix::process::{Signal, kill_process};

use super::world::{self, Behaviour, GRACE, World, is_alive};
use crate::support::repeat::repeat;

fn silence_leader(world: &World) {
    let mut state = world.leader.state();
    state.heartbeat = Behaviour::Silent;
    state.update = Behaviour::Silent;
    state.release = Behaviour::Silent;
}

/// When all nodes stop at once, no leader receives the last results.
#[test]
fn unacknowledged_final_reports_are_resent_before_registration() {
    repeat("finish a command before its SIGTERM", 5, resend_an_unacknowledged_stop);
}

fn resend_an_unacknowledged_stop() -> Result<(), String> {
    let mut world = World::new("unheard-stop", 2, Duration::from_secs(2));
    let former = world.worker().incarnation();
    world.begin(1, "echo $$ > pid; while [ ! -e go ]; do sleep 0.01; done; echo whole");
    world.begin(2, "echo $$ > long; exec sleep 600");
    let pids = [world.pid_in("pid"), world.pid_in("long")];
    silence_leader(&world);
    let start = Moment::now();
    let stopping = world.stopping();
    world.touch("go");
    // With this grace period, SIGTERM is due after 0.8 s.
    let is_late = || Moment::now().since(start) >= Duration::from_millis(800);
    world.until("its report, or its SIGTERM", |state| !state.updates.is_empty() || is_late());
    let was_late = is_late();
    let report = task::block_on(stopping);
    if was_late {
        return Err("the command was not reported within 0.8 s".into());
    }
    assert_eq!(report, (0, 1));
    assert!(!pids.into_iter().any(is_alive));

    world.restart();
    world.until("it registers", |state| !state.registrations.is_empty());
    {
        let state = world.leader.state();
        let said = |word: &str| state.said.iter().position(|said| said.starts_with(word));
        assert!(said("update 1") < said("release 0 leaving true"), "{:?}", state.said);
        assert!(said("release 0 leaving true") < said("register"), "{:?}", state.said);
        let told = state.reported()[0];
        assert_eq!((told.fence, told.verdict.output.as_ref()), (Fence(1), &b"whole\n"[..]));
        assert_eq!(state.releases[0].incarnation, former, "what it held waits again for nothing");
        assert_eq!(state.registrations[0].gave_up, None);
    }
    // The results were delivered, so the next restart has nothing to report.
    world.until("a heartbeat", |state| !state.heartbeats.is_empty());
    world.stop();
    world.restart();
    world.until("it registers once more", |state| !state.registrations.is_empty());
    let state = world.leader.state();
    assert!(state.updates.is_empty() && state.releases.is_empty(), "{:?}", state.said);
    Ok(())
}

/// The leader may have assigned jobs that the worker never received, or that its guard killed.
#[test]
fn unacknowledged_deregistration_of_an_idle_worker_is_resent() {
    let mut world = World::new("unheard-idle-stop", 1, Duration::from_millis(200));
    let former = world.worker().incarnation();
    silence_leader(&world);
    world.stop();
    world.restart();
    world.until("it registers", |state| !state.registrations.is_empty());
    let state = world.leader.state();
    assert_eq!(state.releases.first().map(|it| (it.incarnation, it.leaving)), Some((former, true)));
}

/// Simulates a node that is killed during its grace period.
#[test]
fn worker_killed_during_shutdown_deregisters_after_its_restart() {
    let mut world = World::new("cut-off", 1, GRACE);
    let former = world.worker().incarnation();
    world.begin(1, "echo $$ > pid; exec sleep 600");
    let pid = world.pid_in("pid");
    let stopping = world.stopping();
    world.until("it says that it drains", |state| state.heartbeats.iter().any(|beat| beat.2));
    world.until("it has written it down", |_| world.folder.join("worker").exists());
    let kept = std::fs::read(world.folder.join("worker")).unwrap();
    kill_process(pid, Signal::KILL).unwrap();
    task::block_on(stopping);
    std::fs::write(world.folder.join("worker"), kept).unwrap();
    world.restart();
    world.until("it registers", |state| !state.registrations.is_empty());
    let state = world.leader.state();
    assert_eq!(state.releases[0].incarnation, former);
    assert!(state.releases[0].leaving);
}

/// A service manager signals every process of a unit, so the command may exit before the node
/// receives the signal.
#[test]
fn job_is_released_if_its_command_gets_sigterm_just_before_its_worker() {
    for (name, script) in [
        ("signalled", "echo $$ > pid; exec sleep 600"),
        ("shell", "trap 'exit 143' TERM; echo $$ > pid; while :; do sleep 0.05; done"),
    ] {
        // The worker waits 0.5 s for its own signal.
        let (world, report) = repeat("stop within 0.5 s of a signal", 5, || {
            let mut world = World::new(name, 1, GRACE);
            world.begin(1, script);
            let pid = world.pid_in("pid");
            let start = Moment::now();
            kill_process(pid, Signal::TERM).unwrap();
            world.gone(pid);
            let stopping = world.stopping();
            let took = Moment::now().since(start);
            let report = task::block_on(stopping);
            if took >= Duration::from_millis(500) {
                return Err(format!("the stop came after {took:?}"));
            }
            Ok((world, report))
        });
        assert_eq!(report, (0, 1));
        let state = world.leader.state();
        assert!(state.updates.is_empty(), "{name}: {:?}", state.updates);
        assert!(state.has_left());
    }
}

#[test]
fn stop_releases_signalled_commands_and_reports_failures() {
    let mut world = World::new("signalled-late", 2, GRACE);
    world.begin(1, "echo $$ > pid; exec sleep 600");
    world.begin(2, "echo $$ > other; while [ ! -e go ]; do sleep 0.01; done; exit 7");
    let pid = world.pid_in("pid");
    world.pid_in("other");
    let stopping = world.stopping();
    world.until("it says that it drains", |state| state.heartbeats.iter().any(|beat| beat.2));
    kill_process(pid, Signal::TERM).unwrap();
    world.touch("go");
    let report = task::block_on(stopping);
    assert_eq!(report, (1, 1));
    let state = world.leader.state();
    assert_eq!(state.reported()[0].verdict.exit_code, Some(7));
    assert_eq!((state.reported().len(), state.has_left()), (1, true));
}

#[test]
fn command_killed_by_sigterm_fails_if_its_worker_is_not_stopping() {
    let world = World::new("signalled-alone", 1, GRACE);
    world.begin(1, "kill -TERM $$; sleep 600");
    let report = &world.reported(1)[0];
    assert_eq!(report.verdict.error.as_deref(), Some("killed by signal 15 (SIGTERM)"));
    assert_eq!(world.leader.state().released(), [0; 0]);
}

/// Otherwise the leader would immediately assign the same jobs to this worker again.
#[test]
fn jobs_are_released_only_after_the_drain_is_acknowledged() {
    let mut world = World::new("ping-pong", 1, GRACE);
    world.begin(1, "echo $$ > pid; while [ ! -e go ]; do sleep 0.01; done");
    world.pid_in("pid");
    world.begin(2, "echo never >> log");
    world.leader.state().heartbeat = Behaviour::Fails;
    let stopping = world.stopping();
    let beats = |state: &world::State| state.heartbeats.iter().filter(|beat| beat.2).count();
    world.until("it says in vain that it drains", |state| beats(state) >= 3);
    assert!(world.leader.state().releases.is_empty());
    world.leader.state().heartbeat = Behaviour::Answers;
    world.until("what waits is given back", |state| state.released() == [2]);
    world.touch("go");
    task::block_on(stopping);
    assert_eq!(world.file("log"), "");
}

/// The job may have killed those workers. If it runs alone, no other job loses an attempt.
#[test]
fn job_suspected_of_two_worker_crashes_runs_in_isolation() {
    let world = World::new("apart", 3, GRACE);
    let deaths = Deaths { count: 2, longest_ms: 0 };
    world.until("a heartbeat", |state| !state.heartbeats.is_empty());
    world.offer(
        world.assignment(1, "echo $$ > suspect; while [ ! -e go ]; do sleep 0.01; done"),
        deaths,
    );
    world.offer(world.assignment(2, "echo never >> log"), deaths);
    world.begin(3, "echo never >> log");
    world.until("the others go back", |state| state.released() == [2, 3]);
    let suspect = world.pid_in("suspect");
    assert!(is_alive(suspect));
    world.touch("go");
    assert_eq!(world.reported(1)[0].fence, Fence(1));
    world.until("it takes jobs again", |state| state.heartbeats.last().is_some_and(|beat| !beat.2));
    world.begin(4, "echo on it goes");
    world.reported(2);
    assert_eq!(world.file("log"), "");
}

/// A job that had not started cannot have killed the guard.
#[test]
fn guard_death_releases_queued_jobs_without_using_an_attempt() {
    let world = World::new("unbegun", 1, GRACE);
    let former = world.worker().incarnation();
    world.begin(1, "echo $PPID > guard; exec sleep 600");
    let guard = world.pid_in("guard");
    world.begin(2, "echo never >> log");
    // The release of job 3 proves that the worker has received job 2.
    world.begin(3, "echo never >> log");
    world.until("there is no room", |state| state.released() == [3]);
    kill_process(guard, Signal::KILL).unwrap();
    world.until("it registers anew", |state| state.registrations.len() == 2);
    let state = world.leader.state();
    let release = state.releases.last().unwrap();
    assert_eq!((release.incarnation, release.leaving), (former, false));
    assert_eq!(state.released(), [2, 3]);
    assert!(state.said.last().unwrap().starts_with("register"), "{:?}", state.said);
}

#[test]
fn guard_killed_by_a_repeatedly_crashing_job_costs_others_no_attempt() {
    let world = World::new("culprit", 2, GRACE);
    world.begin(1, "echo $$ > pid; exec sleep 600");
    world.pid_in("pid");
    let deaths = Deaths { count: 2, longest_ms: 0 };
    world.offer(world.assignment(2, "kill -9 $PPID; sleep 600"), deaths);
    world.until("it registers anew", |state| state.registrations.len() == 2);
    let state = world.leader.state();
    assert_eq!(state.released(), [1], "the other one pays for the worker's end");
    assert_eq!(state.registrations[1].gave_up, None);
}
