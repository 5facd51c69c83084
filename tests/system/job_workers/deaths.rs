//! What happens to commands and attempt counts when a guard dies or freezes.

use std::time::Duration;

use async_std::task;
use raftq::jobs::job::attempt::Attempt;
use raftq::replica::view::Deaths;
use raftq::types::{Fence, Incarnation};
use raftq::worker::clock::Moment;
use rustix::process::{Signal, kill_process};

use super::world::{Behaviour, GRACE, State, World, is_alive};
use crate::support::repeat::repeat;
use crate::support::watchdog::Watchdog;

#[test]
fn guard_death_kills_commands_before_the_worker_reregisters() {
    let world = World::new("beheaded", 2, GRACE);
    let former = world.worker().incarnation();
    world.begin(
        1,
        "echo $PPID > guard; trap '' TERM; echo $$ > pid; \
         (setsid sh -c 'echo $$ > child; sleep 600; :' &); sleep 600; :",
    );
    let (guard, pid, child) = (world.pid_in("guard"), world.pid_in("pid"), world.pid_in("child"));
    kill_process(guard, Signal::KILL).unwrap();
    let mut alive = false;
    world.until("it registers anew", |state| {
        let again = state.registrations.len() >= 2;
        alive |= again && (is_alive(pid) || is_alive(child));
        again
    });
    assert!(!alive, "it registers anew only when its processes are gone");
    world.assert_reregisters(2, former, None);
    assert_eq!(world.leader.state().released(), [0; 0], "a job that was begun is not given back");
}

#[test]
fn killing_the_guard_costs_an_attempt_and_guard_restarts_back_off() {
    let world = World::with_recorded_guard_starts("patricide");
    let takes_jobs = |of: Incarnation| {
        world.until("the start takes jobs", |state| {
            state.heartbeats.last().is_some_and(|beat| beat.1 == of && !beat.2)
        });
    };
    for fence in 1..=5 {
        let former = world.worker().incarnation();
        takes_jobs(former);
        let script = "date +%s%N >> kills; kill -9 $PPID; sleep 600";
        world.begin(fence, script);
        world.until("a new start", |_| world.worker().incarnation() != former);
    }
    let incarnation = world.worker().incarnation();
    takes_jobs(incarnation);
    world.begin(9, "echo on it goes");
    assert_eq!(world.reported(1)[0].fence, Fence(9), "no end of the others is known");
    let state = world.leader.state();
    assert!(state.registrations.iter().all(|registration| registration.gave_up.is_none()));
    assert_eq!(state.released(), [0; 0]);
    assert!(
        state.heartbeats.iter().any(|beat| beat.1 == incarnation && beat.2),
        "it takes no jobs while no guard lives"
    );
    let times = |file| {
        let text = world.file(file);
        text.lines().map(|line| line.parse().unwrap()).collect::<Vec<u64>>()
    };
    let (starts, kills) = (times("starts"), times("kills"));
    assert_eq!((starts.len(), kills.len()), (6, 5));
    let pauses = kills.iter().zip(&starts[1..]).map(|(kill, start)| (start - kill) / 1_000_000);
    for (pause, most) in pauses.zip([50, 100, 200, 400, 800]) {
        assert!(pause >= most / 2, "{pause} ms, and it should be half of {most} at least");
    }
}

#[test]
fn finished_job_is_reported_before_reregistration_after_guard_death() {
    let world = World::new("beforehand", 2, GRACE);
    world.leader.state().update = Behaviour::Fails;
    world.begin(1, "echo done");
    world.until("the end is known", |state| !state.updates.is_empty());
    world.begin(2, "kill -9 $PPID; sleep 600");
    world.until("a new start", |_| world.worker().incarnation() > Incarnation(1));
    world.leader.state().said.clear();
    world.leader.state().update = Behaviour::Answers;
    world.until("it registers anew", |state| state.registrations.len() == 2);
    let state = world.leader.state();
    let place = |word: &str| state.said.iter().position(|said| said.starts_with(word));
    assert!(place("update") < place("register"), "{:?}", state.said);
}

#[test]
fn guard_death_during_stop_skips_deregistration() {
    let mut world = World::new("parting", 1, GRACE);
    world.begin(
        1,
        "echo $$ > pid; while [ ! -e go ]; do sleep 0.01; done; kill -9 $PPID; sleep 600",
    );
    let pid = world.pid_in("pid");
    world.begin(2, "echo never");
    let stopping = world.stopping();
    world.until("what waits is given back", |state| state.released() == [2]);
    world.touch("go");
    let report = task::block_on(stopping);
    assert_eq!(report, (0, 1));
    assert!(!is_alive(pid));
    assert!(world.leader.state().releases.iter().all(|release| !release.leaving));
}

#[test]
fn frozen_guard_with_a_pending_kill_is_replaced_promptly() {
    repeat("replace a frozen guard", 3, replace_frozen_guard);
}

fn replace_frozen_guard() -> Result<(), String> {
    let world = World::new("stunned", 2, GRACE);
    let former = world.worker().incarnation();
    world.begin(1, "echo $PPID > guard; echo $$ > pid; exec sleep 600");
    world.begin(2, "echo $$ > cancelled; exec sleep 600");
    let (guard, pid) = (world.pid_in("guard"), world.pid_in("pid"));
    let cancelled = world.pid_in("cancelled");
    let (watchdog, frozen_at) = (Watchdog::of_timer(), Moment::now());
    kill_process(guard, Signal::STOP).unwrap();
    world.end(2);
    world.gone(cancelled);
    let took = Moment::now().since(frozen_at);
    let is_prompt = took < Duration::from_millis(2900);
    let excess = took.saturating_sub(Duration::from_millis(2900));
    watchdog.assert(is_prompt, excess, &format!("the command ended after {took:?}"))?;
    world.until("the other job is given back", |state| state.released().contains(&1));
    assert!(!is_alive(pid) && !is_alive(guard));

    // The job runs again and the next guard freezes too. This time the job loses an attempt.
    let again = world.assignment(1, "echo $PPID > next; exec sleep 600");
    world.offer(Attempt { fence: Fence(3), ..again }, Deaths::default());
    world.begin(4, "echo $$ > fourth; exec sleep 600");
    world.pid_in("fourth");
    kill_process(world.pid_in("next"), Signal::STOP).unwrap();
    world.end(4);
    world.until("it registers anew", |state| state.registrations.len() >= 2);
    // Releasing the cancelled attempts 2 and 4 only confirms that they have stopped.
    let mut released = world.leader.state().released();
    released.retain(|fence| ![2, 4].contains(fence));
    assert_eq!(released, [1]);
    world.assert_reregisters(5, former, None);
    Ok(())
}

#[test]
fn frozen_guard_without_a_pending_kill_is_replaced_after_a_delay() {
    let world = World::new("dazed", 1, GRACE);
    let former = world.worker().incarnation();
    world.begin(1, "echo $PPID > guard; echo $$ > pid; exec sleep 600");
    let (guard, pid) = (world.pid_in("guard"), world.pid_in("pid"));
    let frozen_at = Moment::now();
    kill_process(guard, Signal::STOP).unwrap();
    world.gone(pid);
    let after = Moment::now().since(frozen_at);
    assert!(after > Duration::from_secs(5), "a slow guard is no dead one: {after:?}");
    assert!(after < Duration::from_secs(14), "{after:?}");
    world.until("its job is given back", |state| state.released() == [1]);
    world.begin(2, "echo next");
    assert_eq!((world.reported(1)[0].fence, world.worker().incarnation()), (Fence(2), former));
}

#[test]
fn leaderless_worker_kills_its_frozen_guard_when_the_lease_ends() {
    let world = World::new("numb", 1, GRACE);
    world.begin(1, "echo $PPID > guard; echo $$ > pid; exec sleep 600");
    let (guard, pid) = (world.pid_in("guard"), world.pid_in("pid"));
    world.until("a heartbeat", State::newest_incarnation_has_heartbeat);
    let answered = {
        let mut state = world.leader.state();
        (state.register, state.heartbeat) = (Behaviour::Silent, Behaviour::Silent);
        state.heartbeats.last().unwrap().0
    };
    // Freeze the guard so late that the worker notices only after the lease has expired.
    let freeze_at = answered.after(Duration::from_millis(2300));
    world.until("the lease is nearly over", |_| Moment::now() >= freeze_at);
    kill_process(guard, Signal::STOP).unwrap();
    world.gone(pid);
    let outlived = Moment::now().since(answered.after(Duration::from_secs(3)));
    assert!(outlived < Duration::from_secs(3), "{outlived:?}");
    world.leader.state().register = Behaviour::Answers;
    world.until("it registers anew", |state| state.registrations.len() >= 2);
    let state = world.leader.state();
    let former = state.registrations[0].incarnation;
    assert_eq!(state.registrations[1].gave_up, Some(former), "it gave up before the guard died");
}

#[test]
fn stop_with_a_frozen_guard_is_bounded_and_leaves_no_process() {
    repeat("freeze the guard between SIGTERM and SIGKILL", 5, stop_with_a_frozen_guard);
}

fn stop_with_a_frozen_guard() -> Result<(), String> {
    let mut world = World::without_saved_reports("petrified", Duration::from_millis(100));
    world.begin(
        1,
        "trap 'echo 1 > asked' TERM; echo $PPID > guard; echo $$ > pid; while :; do sleep 0.05; done",
    );
    let (guard, pid) = (world.pid_in("guard"), world.pid_in("pid"));
    let start = Moment::now();
    let stopping = world.stopping();
    world.until("the command is signalled", |_| !world.file("asked").is_empty() || !is_alive(pid));
    let frozen = kill_process(guard, Signal::STOP);
    // SIGKILL is due after 0.5 s, and the guard may exit after that.
    let took = Moment::now().since(start);
    if took >= Duration::from_millis(500) {
        kill_process(guard, Signal::CONT).ok();
        task::block_on(stopping);
        return Err(format!("the freeze came after {took:?}"));
    }
    frozen.unwrap();
    world.pid_in("asked");
    let mut alive = false;
    world.until("it leaves", |state| {
        let left = state.releases.iter().any(|release| release.leaving);
        alive |= left && (is_alive(pid) || is_alive(guard));
        left
    });
    assert!(!alive, "it leaves only when its commands are gone");
    // The result is the same whichever timeout expired first.
    let report = task::block_on(stopping);
    assert_eq!(report, (0, 1));
    assert!(Moment::now().since(start) < Duration::from_secs(6));
    Ok(())
}

#[test]
fn stop_with_a_frozen_idle_guard_leaves_no_guard() {
    let mut world = World::without_saved_reports("statue", GRACE);
    world.begin(1, "echo $PPID > guard");
    let guard = world.pid_in("guard");
    world.reported(1);
    kill_process(guard, Signal::STOP).unwrap();
    let start = Moment::now();
    world.stop();
    assert!(Moment::now().since(start) < Duration::from_secs(7));
    assert!(!is_alive(guard));
}
