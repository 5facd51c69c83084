//! Processes that outlive their command or their guard.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use raftq::storage::doctor;
use raftq::types::Fence;
use raftq::worker::clock::Moment;
use raftq::worker::guard::KILL_GRACE;
use raftq::worker::guard::leftover_processes::LINGER;
use raftq::worker::guard_link::Link;
use raftq::worker::guard_protocol::{Event, Order};
use raftq::worker::orphans::{NOTE, end_survivors};
use rustix::process::{Pid, Signal, kill_process};

use super::guard_fixture::{Guard, LONG, WAIT_TIMEOUT, is_alive, text, until, wait_gone};
use crate::support::binary::raftq_binary;
use crate::support::harness::write_executable;

/// Bash does not wait for `> >(...)`, so that process outlives the shell.
#[test]
fn process_substitution_finishes_writing_its_file() {
    let mut guard = Guard::new("substitution");
    let folder = guard.folder.display().to_string();
    let script = format!(
        "cd '{folder}'; seq 1 300000 > >(gzip > numbers.gz); \
         exec > >(sleep 0.3; tee log); echo whole"
    );
    let verdict = guard.run(&["bash", "-c", &script]);
    assert_eq!((verdict.completed, verdict.error.as_deref()), (true, None));
    assert_eq!(text(&verdict), "whole\n", "what it printed is kept as well");
    assert_eq!(fs::read_to_string(guard.folder.join("log")).unwrap(), "whole\n");
    let whole = Command::new("gzip").arg("-t").arg(guard.folder.join("numbers.gz")).status();
    assert!(whole.unwrap().success());
}

/// A service manager signals every process of a unit, here after the shell has exited with 0.
#[test]
fn sigterm_to_a_background_process_fails_the_command_only_if_the_guard_gets_it() {
    for with_guard in [true, false] {
        let mut guard = Guard::new("cut-off");
        guard.lease(LONG);
        guard.shell(1, "echo $$ > shell; sleep 600 & echo $! > child");
        let child = guard.pid_in("child");
        wait_gone(guard.pid_in("shell"));
        let own = Pid::from_child(&guard.child);
        for pid in with_guard.then_some(own).into_iter().chain([child]) {
            kill_process(pid, Signal::TERM).unwrap();
        }
        let error = with_guard.then_some("killed by signal 15 (SIGTERM) in the background");
        let (verdict, _) = guard.ended(1);
        assert_eq!((verdict.completed, verdict.error.as_deref()), (!with_guard, error));
    }
}

#[test]
fn command_fails_if_shutdown_kills_its_background_process() {
    let mut guard = Guard::new("cut-off-late");
    guard.lease(LONG);
    let cleanup = |fence: u64, code: u8| {
        let wait = "while :; do sleep 0.05; done";
        format!("sh -c 'trap \"sleep 2; exit {code}\" TERM; echo $$ > slow{fence}; {wait}' &")
    };
    let work = |fence: u64| format!("sleep 600 & echo $! > work{fence}");
    guard.shell(1, &format!("echo $$ > shell1; {} {}", cleanup(1, 0), work(1)));
    guard.shell(2, &format!("echo $$ > shell2; {}", cleanup(2, 143)));
    // These scripts outlive the signal. The second then stops its own helper.
    guard.shell(3, &format!("({}); until [ -e go3 ]; do sleep 0.05; done", work(3)));
    let helper = "until [ -e go ]; do sleep 0.05; done; kill $(cat work4)";
    guard.shell(4, &format!("({}); {helper}", work(4)));
    let pids = ["work1", "slow1", "slow2", "work3"].map(|file| guard.pid_in(file));
    ["shell1", "shell2"].into_iter().for_each(|file| wait_gone(guard.pid_in(file)));
    for pid in [Pid::from_child(&guard.child)].into_iter().chain(pids) {
        kill_process(pid, Signal::TERM).unwrap();
    }
    let ends = std::iter::repeat_with(|| guard.events.recv_timeout(WAIT_TIMEOUT).unwrap());
    let errors = ends.filter_map(|event| {
        let Event::Ended { verdict, .. } = event else { return None };
        Some(verdict.error.unwrap_or_default())
    });
    let errors: Vec<String> = errors.take(2).collect();
    assert_eq!(errors, ["killed by signal 15 (SIGTERM) in the background"; 2]);
    for (fence, file) in [(3, "go3"), (4, "go")] {
        File::create(guard.folder.join(file)).unwrap();
        assert!(guard.ended(fence).0.completed, "case {fence}");
    }
}

/// `pkill -HUP raftq` reaches the guard too.
#[test]
fn exit_code_0_stands_if_the_guard_gets_another_signal_than_the_background_process() {
    let signals = [Signal::HUP, Signal::INT, Signal::TERM];
    // A shell's background processes ignore SIGINT.
    let pairs = signals.into_iter().flat_map(|it| [(it, Signal::HUP), (it, Signal::TERM)]);
    for (to_guard, to_child) in pairs {
        let mut guard = Guard::new("other-signal");
        guard.lease(LONG);
        guard.shell(
            1,
            "echo $$ > shell; env --default-signal sh -c 'echo $$ > child; exec sleep 600' &",
        );
        let child = guard.pid_in("child");
        wait_gone(guard.pid_in("shell"));
        kill_process(Pid::from_child(&guard.child), to_guard).unwrap();
        kill_process(child, to_child).unwrap();
        let (verdict, _) = guard.ended(1);
        assert_eq!(verdict.completed, to_guard != to_child, "{to_guard:?}, {to_child:?}");
    }
}

/// Both scripts handle the stop signal, which kills their helpers, and exit with 0.
#[test]
fn exit_code_0_stands_if_the_script_outlives_the_stop_signal_by_a_second() {
    let mut guard = Guard::new("outlives");
    guard.lease(LONG);
    for (fence, last_work) in [(1, ":"), (2, "sleep 3")] {
        let helper = format!("(sleep 600 >/dev/null 2>&1 & echo $! > helper{fence})");
        // Until its `exec`, a child has the shell's trap, which would swallow the signal.
        let work = format!("sh -c 'echo $$ > work{fence}; exec sleep 600' &");
        let work = format!("{work} echo $$ > shell{fence}; wait");
        guard.shell(fence, &format!("{helper}; trap '{last_work}; exit 0' TERM; {work}"));
    }
    let pids = ["helper1", "helper2", "shell1", "shell2", "work1", "work2"];
    let pids = pids.map(|file| guard.pid_in(file));
    for pid in [Pid::from_child(&guard.child)].into_iter().chain(pids) {
        kill_process(pid, Signal::TERM).unwrap();
    }
    let error = guard.ended(1).0.error;
    assert_eq!(error.as_deref(), Some("killed by signal 15 (SIGTERM) in the background"));
    assert!(guard.ended(2).0.completed);
}

#[test]
fn leftover_daemon_is_terminated_and_reported() {
    let mut guard = Guard::new("daemon");
    let folder = guard.folder.display().to_string();
    let daemon =
        "trap 'echo tidied > tidy; exit' TERM; echo $$ > child; while :; do sleep 0.05; done";
    // `sleep 1` exits in time, so it is not counted among the killed processes.
    let script = format!("cd '{folder}'; setsid sh -c \"$0\" & sleep 600 & sleep 1 & echo done");
    let start = Moment::now();
    let verdict = guard.run(&["sh", "-c", &script, daemon]);
    assert!(Moment::now().since(start) >= LINGER);
    assert_eq!((verdict.completed, verdict.exit_code), (true, Some(0)), "that is no failure");
    // The shell may also print that its child was terminated.
    assert!(text(&verdict).starts_with("done\n"), "{}", text(&verdict));
    assert_eq!(fs::read_to_string(guard.folder.join("tidy")).unwrap(), "tidied\n");
    let child = guard.pid_in("child");
    let told = verdict.error.unwrap();
    assert!(told.starts_with("ended 2 processes that it left behind: "), "{told}");
    assert!(
        told.contains(&format!("sh ({})", child.as_raw_pid())) && told.contains("sleep ("),
        "{told}"
    );
    assert!(!is_alive(child));
}

#[test]
fn failure_reason_also_mentions_leftover_processes() {
    let verdict = Guard::new("both-told").run(&["sh", "-c", "sleep 600 & exit 3"]);
    let told = verdict.error.unwrap();
    assert!(told.starts_with("exited with code 3; ended 1 process that"), "{told}");
}

#[test]
fn kill_request_and_timeout_stop_leftover_processes_early() {
    let mut guard = Guard::new("sooner");
    guard.lease(LONG);
    let script = "sleep 600 & setsid sleep 600 & echo done";
    let begin = |guard: &mut Guard, fence: u64, timeout_ms| {
        let script = format!("{script}; touch '{}/over{fence}'", guard.folder.display());
        guard.start_for(fence, &["sh", "-c", &script], timeout_ms);
    };
    begin(&mut guard, 1, None);
    begin(&mut guard, 2, None);
    begin(&mut guard, 3, Some(2500));
    (1..=3).for_each(|fence| guard.await_file(&format!("over{fence}")));
    guard.order(&Order::Kill { fence: Fence(1), grace: KILL_GRACE });
    let mut ends = Vec::new();
    while ends.len() < 3 {
        if let Event::Ended { fence, verdict, taken } =
            guard.events.recv_timeout(WAIT_TIMEOUT).unwrap()
        {
            ends.push((fence.0, verdict.completed && !taken));
        }
    }
    // The killed command has no verdict. The timeout does not fail a command that exited in time.
    assert_eq!(ends, [(1, false), (3, true), (2, true)]);
}

#[test]
fn lease_loss_kills_leftover_processes_and_discards_the_result() {
    let mut guard = Guard::new("left-lease");
    guard.lease(Duration::from_secs(3));
    guard.shell(1, "trap '' TERM; sleep 600 & echo $! > child");
    let child = guard.pid_in("child");
    let (verdict, taken) = guard.ended(1);
    assert_eq!((verdict.error.as_deref(), taken), (Some("lease lost"), true));
    // The guard waits only 100 ms for a killed process before it reports the verdict.
    wait_gone(child);
}

/// All shells exit with 0 while the guard is stopped, and the guard resumes without a lease.
#[test]
fn resumed_guard_distinguishes_finished_from_killed_commands() {
    let mut guard = Guard::new("wakes");
    let end = Moment::now().after(Duration::from_secs(4));
    guard.order(&Order::Lease { until: end });
    let shells =
        [(1, "true"), (2, "sleep 600 &"), (3, "setsid sleep 600 &")].map(|(fence, last)| {
            guard.shell(
                fence,
                &format!("echo $$ > {fence}; until [ -e go ]; do sleep 0.01; done; {last}"),
            );
            guard.pid_in(&fence.to_string())
        });
    let started = guard.events.iter().filter(|event| matches!(event, Event::Started { .. }));
    assert_eq!(started.take(3).count(), 3);
    kill_process(Pid::from_child(&guard.child), Signal::STOP).unwrap();
    fs::write(guard.folder.join("go"), "").unwrap();
    shells.into_iter().for_each(wait_gone);
    until("the lease is over", || Moment::now() > end);
    kill_process(Pid::from_child(&guard.child), Signal::CONT).unwrap();
    for _ in 0..3 {
        let Ok(Event::Ended { fence, taken, .. }) = guard.events.recv_timeout(WAIT_TIMEOUT) else {
            panic!()
        };
        assert_eq!(taken, fence.0 > 1, "fence {fence}");
    }
}

#[test]
fn daemon_without_an_environment_is_killed_only_with_its_own_command() {
    let mut guard = Guard::new("nameless");
    guard.lease(LONG);
    guard.shell(9, "(env -i setsid sh -c 'echo $$ > other; sleep 600; :' &); exec sleep 600");
    let other = guard.pid_in("other");
    guard.shell(
        1,
        "env -i setsid sh -c 'echo $$ > child; sleep 600; :' & while [ ! -s child ]; do :; done",
    );
    let told = guard.ended(1).0.error.unwrap();
    let child = guard.pid_in("child");
    assert!(told.contains(&format!("({})", child.as_raw_pid())), "{told}");
    wait_gone(child);
    assert!(is_alive(other), "it is another command's");
}

#[test]
fn commands_die_with_the_guard_and_the_next_start_kills_survivors() {
    let mut guard = Guard::new("alone");
    guard.lease(LONG);
    guard.shell(
        1,
        "echo $$ > pid; setsid sh -c 'echo $$ > named; sleep 600; :' & \
         env -i setsid sh -c 'echo $$ > bare; sleep 600; :' & exec sleep 600",
    );
    let [pid, named, bare] = ["pid", "named", "bare"].map(|file| guard.pid_in(file));
    // No node or guard remains to kill the background processes.
    guard.child.kill().unwrap();
    wait_gone(pid);
    assert!(is_alive(named) && is_alive(bare), "they are not tied to the guard");
    fs::write(guard.folder.join(NOTE), "of another program").unwrap();
    end_survivors(&guard.folder);
    assert!(is_alive(named), "a note that is none names nobody");
    fs::write(guard.folder.join(NOTE), format!("{}\n", guard.name)).unwrap();
    end_survivors(&guard.folder);
    assert!(!is_alive(named) && !is_alive(bare));
    end_survivors(Path::new("/no/such/directory"));
}

#[test]
fn guard_id_on_disk_matches_the_guard_environment() {
    let guard = Guard::new("noted");
    let program = Path::new(raftq_binary());
    let link =
        Link::open(program, &["guard".into()], 1, false, Some(&guard.folder), |_| {}).unwrap();
    let note = fs::read_to_string(guard.folder.join(NOTE)).unwrap();
    let variable = format!("RAFTQ_GUARD={}", note.trim_end());
    // The parent resumes during the child's `exec`, before the child has its new environment.
    until(&format!("the guard has {variable}"), || {
        let environment = fs::read(format!("/proc/{}/environ", link.pid())).unwrap();
        environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
    });
    assert_eq!(NOTE, doctor::GUARD, "the doctor knows the file");
}

#[test]
fn descriptor_shortage_does_not_fail_the_command() {
    let mut guard = Guard::with_descriptors("few", 40);
    guard.lease(LONG);
    for fence in 1..=40 {
        guard.shell(fence, "while [ ! -e go ]; do sleep 0.05; done");
    }
    let (mut unfit, mut completed) = (0, 0);
    while unfit + completed < 40 {
        match guard.events.recv_timeout(WAIT_TIMEOUT).unwrap() {
            Event::Unfit { why, .. } => {
                assert!(
                    why.starts_with("cannot start 'sh': ") && why.contains("os error 24"),
                    "{why}"
                );
                unfit += 1;
                fs::write(guard.folder.join("go"), "").unwrap();
            }
            Event::Ended { verdict, .. } => {
                assert!(verdict.completed, "{verdict:?}");
                completed += 1;
            }
            Event::Started { .. }
            | Event::Leased { .. }
            | Event::Seen { .. }
            | Event::Signalled => {}
        }
    }
    assert!(unfit > 0 && completed > 0, "{unfit} unfit, {completed} completed");
}

#[test]
fn text_file_busy_is_transient_but_exec_format_error_fails_the_job() {
    let mut guard = Guard::new("exec");
    guard.lease(LONG);
    let make = |name: &str, text: &str| {
        let path = guard.folder.join(name);
        write_executable(&path, text);
        path
    };
    let (busy, foreign) = (make("busy", "#!/bin/sh\n"), make("foreign", "\x7fELF of another kind"));
    let writer = File::options().append(true).open(&busy).unwrap();
    guard.start(1, &[busy.to_str().unwrap()]);
    let why = loop {
        let event = guard.events.recv_timeout(WAIT_TIMEOUT).unwrap();
        assert!(!matches!(event, Event::Started { .. } | Event::Ended { .. }), "{event:?}");
        if let Event::Unfit { fence: Fence(1), why } = event {
            break why;
        }
    };
    assert!(why.ends_with("(os error 26)"), "{why}");
    drop(writer);
    guard.start(2, &[foreign.to_str().unwrap()]);
    let error = guard.ended(2).0.error.unwrap();
    let told = "Exec format error (os error 8): it was built for another architecture";
    assert!(error.ends_with(told), "{error}");
}

#[test]
fn commands_get_a_higher_oom_score_than_the_guard() {
    let mut guard = Guard::new("score");
    let verdict = guard.run(&["cat", "/proc/self/oom_score_adj"]);
    let own = fs::read_to_string(format!("/proc/{}/oom_score_adj", guard.child.id())).unwrap();
    let [command, own] = [text(&verdict), &own].map(|score| score.trim().parse::<i32>().unwrap());
    assert_eq!(command, (own.max(0) + 500).min(1000), "the guard has {own}");
    until("the guard lives", || is_alive(Pid::from_child(&guard.child)));
}

#[test]
fn children_in_other_process_groups_get_one_sigterm_and_a_grace_period() {
    let mut guard = Guard::new("other groups");
    guard.lease(LONG);
    let saver = "trap \"echo saved >> $0\" TERM; : > $0.up; until [ -e go ]; do sleep 0.01; done";
    // The first process survives the signal. `child` has its own group, and `orphan` has no parent.
    let script = format!(
        "trap : TERM; (setsid sh -c '{saver}' orphan &); setsid sh -c '{saver}' child & \
         echo $$ > first; until [ -e leave ]; do sleep 0.01; done"
    );
    guard.shell(1, &script);
    let first = guard.pid_in("first");
    ["orphan.up", "child.up"].into_iter().for_each(|file| guard.await_file(file));
    guard.order(&Order::Kill { fence: Fence(1), grace: LONG });
    ["orphan", "child"].into_iter().for_each(|file| guard.await_file(file));
    File::create(guard.folder.join("leave")).unwrap();
    until("the first process has exited", || !is_alive(first));
    // A second signal would follow that exit at once.
    std::thread::sleep(Duration::from_millis(200));
    File::create(guard.folder.join("go")).unwrap();
    guard.ended(1);
    for file in ["orphan", "child"] {
        assert_eq!(fs::read_to_string(guard.folder.join(file)).unwrap(), "saved\n", "{file}");
    }
}
