//! How the guard process starts, reports and kills commands.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Duration;

use raftq::jobs::job::OUTPUT_BYTES_MAX;
use raftq::types::{Fence, JobId};
use raftq::worker::clock::Moment;
use raftq::worker::guard::KILL_GRACE;
use raftq::worker::guard_protocol::{Event, Order, write_frame};
use rustix::process::{Pid, Signal, kill_process};

use super::guard_fixture::{Guard, LONG, WAIT_TIMEOUT, is_alive, plain, text, until, wait_gone};
use crate::support::binary::raftq_binary;

#[test]
fn timed_out_command_is_terminated_and_fails() {
    let mut guard = Guard::new("timeout");
    guard.lease(LONG);
    let script = "trap 'echo asked; exit 0' TERM; echo begun; sleep 60 & wait";
    guard.start_for(1, &["sh", "-c", script], Some(3000));
    guard.start_for(2, &["sh", "-c", "echo quick"], Some(60_000));
    let (verdict, taken) = guard.ended(1);
    assert!(!taken, "it is a verdict on the job");
    assert_eq!(text(&verdict), "begun\nasked\n");
    assert_eq!(
        (verdict.completed, verdict.exit_code, verdict.error.as_deref()),
        (false, Some(0), Some("timed out after 3s"))
    );
    let mut guard = Guard::new("timeout-deaf");
    guard.lease(LONG);
    guard.start_for(1, &["sh", "-c", "trap '' TERM; while :; do sleep 1; done"], Some(100));
    let (verdict, _) = guard.ended(1);
    assert_eq!(verdict.error.as_deref(), Some("timed out after 100ms"), "it was killed");
}

/// Exit code 75 normally requests a retry, but not when the command is being terminated.
#[test]
fn exit_75_after_a_timeout_does_not_postpone_the_job() {
    let mut guard = Guard::new("timeout-75");
    guard.lease(LONG);
    let script = "trap 'exit 75' TERM; while :; do sleep 0.05; done";
    guard.start_for(1, &["sh", "-c", script], Some(3000));
    let (verdict, taken) = guard.ended(1);
    assert_eq!((verdict.completed, verdict.exit_code, taken), (false, None, false));
    assert_eq!(verdict.error.as_deref(), Some("timed out after 3s"));
    assert_eq!(guard.run(&["sh", "-c", "exit 75"]).exit_code, Some(75), "this one asks");
}

#[test]
fn command_that_prints_completes_with_its_output() {
    let verdict = Guard::new("hello").run(&["echo", "hello"]);
    assert_eq!(text(&verdict), "hello\n");
    assert_eq!((verdict.completed, verdict.exit_code), (true, Some(0)));
    assert_eq!((verdict.output_cut, verdict.error), (false, None));
}

#[test]
fn nonzero_exit_fails_with_its_code() {
    let verdict = Guard::new("three").run(&["sh", "-c", "exit 3"]);
    assert_eq!((verdict.completed, verdict.exit_code), (false, Some(3)));
    assert_eq!(verdict.error.as_deref(), Some("exited with code 3"));
}

#[test]
fn command_that_cannot_start_fails_with_the_reason() {
    let verdict = Guard::new("missing").run(&["no-such-program"]);
    assert_eq!((verdict.completed, verdict.exit_code), (false, None));
    let error =
        "cannot start 'no-such-program': No such file or directory (os error 2): not found in PATH";
    assert!(verdict.error.as_deref().unwrap().starts_with(error), "{verdict:?}");
}

#[test]
fn shell_line_given_as_a_program_fails_with_a_hint() {
    let verdict = Guard::new("line").run(&["echo one && echo two"]);
    let error = verdict.error.unwrap();
    assert!(
        error.ends_with(": to run a shell command line, use: sh -c 'echo one && echo two'"),
        "{error}"
    );
}

#[test]
fn overlong_program_name_fails_with_a_short_error() {
    let word = "x".repeat(1 << 20);
    let verdict = Guard::new("long").run(&[&word]);
    let error = verdict.error.unwrap();
    assert!(error.starts_with("cannot start 'xxx"), "{error}");
    assert!(error.len() < 1024, "{} bytes", error.len());
}

#[test]
fn overlong_argument_error_states_the_system_limit() {
    let mut guard = Guard::new("argument");
    let longest = "x".repeat((128 << 10) - 1);
    assert!(guard.run(&["true", "short", &longest]).completed);
    guard.start(2, &["true", "short", &format!("{longest}x")]);
    let (verdict, taken) = guard.ended(2);
    let error = "cannot start 'true': argument 2 is too long: 131072 bytes, but the system allows \
                 131071 at most";
    assert_eq!((verdict.error.as_deref(), taken), (Some(error), false));
    assert_eq!((verdict.completed, verdict.exit_code), (false, None));
}

#[test]
fn command_killed_by_a_signal_fails_with_its_name() {
    let verdict = Guard::new("signal").run(&["sh", "-c", "kill -9 $$"]);
    assert_eq!((verdict.completed, verdict.exit_code), (false, None));
    assert_eq!(verdict.error.as_deref(), Some("killed by signal 9 (SIGKILL)"));
}

#[test]
fn oversized_output_keeps_head_and_tail_and_is_marked_truncated() {
    let script = "i=0; while [ $i -lt 3000 ]; do echo line-$i; i=$((i+1)); done";
    let verdict = Guard::new("cut").run(&["sh", "-c", script]);
    assert!(verdict.output.len() <= OUTPUT_BYTES_MAX);
    assert!(text(&verdict).starts_with("line-0\n"));
    assert!(text(&verdict).ends_with("line-2998\nline-2999\n"));
    assert!(verdict.output_cut);
}

#[test]
fn stdout_and_stderr_are_interleaved_in_order() {
    let script = "echo one; echo two >&2; echo three; cat";
    let verdict = Guard::new("both").run(&["sh", "-c", script]);
    assert_eq!(text(&verdict), "one\ntwo\nthree\n");
}

#[test]
fn environment_has_job_and_inherited_variables() {
    let script = "echo $RAFTQ_JOB_ID $RAFTQ_ATTEMPT $RAFTQ_FENCE $RAFTQ_TEST_INHERITED";
    let verdict = Guard::new("env").run(&["sh", "-c", script]);
    assert_eq!(text(&verdict), format!("{} 2 1 from the node\n", JobId([7; 16])));
}

#[test]
fn command_starts_with_no_termination_signal_ignored() {
    let verdict = Guard::new("defaults").run(&["grep", "SigIgn", "/proc/self/status"]);
    let ignored = text(&verdict).split_ascii_whitespace().nth(1).unwrap();
    let ignored = u64::from_str_radix(ignored, 16).unwrap();
    for signal in [Signal::HUP, Signal::INT, Signal::PIPE, Signal::TERM] {
        assert_eq!(ignored >> (signal.as_raw() - 1) & 1, 0, "{signal:?} is ignored");
    }
}

#[test]
fn command_gets_no_descriptor_of_the_guard() {
    let script = "ls /proc/self/fd";
    let alone = Command::new("sh").args(["-c", script]).stdin(Stdio::null()).output().unwrap();
    let verdict = Guard::new("descriptors").run(&["sh", "-c", script]);
    assert_eq!(verdict.output, alone.stdout, "left: under the guard, right: without one");
}

#[test]
fn command_has_no_terminal() {
    let verdict = Guard::new("terminal").run(&["sh", "-c", ": </dev/tty"]);
    assert!(!verdict.completed);
}

#[test]
fn hundred_concurrent_commands_all_finish() {
    let mut guard = Guard::new("hundred");
    guard.lease(LONG);
    for fence in 1..=100 {
        guard.start(fence, &["sh", "-c", "echo $RAFTQ_FENCE; exit $((RAFTQ_FENCE % 2))"]);
    }
    let mut ended = Vec::new();
    while ended.len() < 100 {
        if let Event::Ended { fence, verdict, taken: false } =
            guard.events.recv_timeout(WAIT_TIMEOUT).unwrap()
        {
            assert_eq!(text(&verdict), format!("{fence}\n"));
            assert_eq!(verdict.completed, fence.0 % 2 == 0);
            ended.push(fence.0);
        }
    }
    ended.sort_unstable();
    assert_eq!(ended, (1..=100).collect::<Vec<_>>());
}

#[test]
fn background_child_holding_the_pipe_is_killed_with_its_command() {
    let mut guard = Guard::new("background");
    guard.lease(LONG);
    guard.shell(1, "sleep 600 & echo $! > child; echo done");
    let (verdict, taken) = guard.ended(1);
    assert_eq!((text(&verdict), verdict.exit_code, taken), ("done\n", Some(0), false));
    wait_gone(guard.pid_in("child"));
}

#[test]
fn background_child_with_a_cleared_environment_is_killed_with_its_command() {
    let mut guard = Guard::new("bare");
    guard.lease(LONG);
    // While another command runs, only the process group identifies the child's owner.
    guard.shell(9, "echo $$ > other; exec sleep 600");
    let other = guard.pid_in("other");
    guard.shell(1, "env -i sleep 600 & echo $! > child; echo done");
    assert_eq!(text(&guard.ended(1).0), "done\n");
    wait_gone(guard.pid_in("child"));
    assert!(is_alive(other));
}

#[test]
fn child_in_its_own_session_is_killed_with_its_command() {
    let mut guard = Guard::new("session");
    guard.lease(LONG);
    guard.shell(
        1,
        "setsid sh -c 'echo $$ > child; sleep 600; :' & while [ ! -s child ]; do :; done",
    );
    let (verdict, _) = guard.ended(1);
    assert_eq!(verdict.exit_code, Some(0));
    wait_gone(guard.pid_in("child"));
}

#[test]
fn command_exit_does_not_kill_children_of_other_commands() {
    let mut guard = Guard::new("other");
    guard.lease(LONG);
    guard.shell(1, "(setsid sh -c 'echo $$ > child; sleep 600; :' &); sleep 600");
    let child = guard.pid_in("child");
    guard.start(2, &["true"]);
    assert!(guard.ended(2).0.completed);
    guard.start(3, &["no-such-program"]);
    assert!(!guard.ended(3).0.completed);
    // Longer than the interval at which the guard looks for orphans.
    guard.start(4, &["sleep", "1.2"]);
    assert!(guard.ended(4).0.completed);
    assert!(is_alive(child));
    guard.order(&Order::Kill { fence: Fence(1), grace: KILL_GRACE });
    assert!(guard.ended(1).1);
    wait_gone(child);
}

#[test]
fn kill_request_gives_the_command_time_to_clean_up() {
    let mut guard = Guard::new("kind");
    guard.lease(LONG);
    guard.shell(
        1,
        "trap 'echo tidied > tidy; exit 7' TERM; echo $$ > pid; while :; do sleep 0.05; done",
    );
    guard.pid_in("pid");
    guard.order(&Order::Kill { fence: Fence(1), grace: KILL_GRACE });
    let (verdict, taken) = guard.ended(1);
    assert!(taken);
    assert_eq!(verdict.exit_code, Some(7));
    assert_eq!(fs::read_to_string(guard.folder.join("tidy")).unwrap(), "tidied\n");
}

#[test]
fn queued_kill_requests_are_executed_without_further_input() {
    let mut guard = Guard::new("backlog");
    guard.lease(LONG);
    guard.shell(1, "trap 'exit 7' TERM; echo $$ > pid; while :; do sleep 0.05; done");
    guard.pid_in("pid");
    let mut orders = Vec::new();
    // The only running command comes last.
    for fence in (1..=2000).rev().map(Fence) {
        write_frame(&mut orders, &Order::Kill { fence, grace: LONG }).unwrap();
    }
    guard.orders.as_mut().unwrap().write_all(&orders).unwrap();
    let (verdict, taken) = guard.ended(1);
    assert!(taken);
    assert_eq!(verdict.exit_code, Some(7));
}

#[test]
fn command_ignoring_sigterm_is_killed_after_grace() {
    let mut guard = Guard::new("deaf");
    guard.lease(LONG);
    guard.shell(1, "trap '' TERM; echo $$ > pid; while :; do sleep 0.1; done");
    let pid = guard.pid_in("pid");
    let (start, grace) = (Moment::now(), Duration::from_millis(500));
    guard.order(&Order::Kill { fence: Fence(1), grace });
    let (verdict, taken) = guard.ended(1);
    assert!(taken && verdict.exit_code.is_none());
    assert!(Moment::now().since(start) >= grace - Duration::from_millis(1));
    wait_gone(pid);
}

#[test]
fn kill_all_stops_every_command_immediately() {
    let mut guard = Guard::new("all");
    guard.lease(LONG);
    for fence in 1..=3 {
        guard.shell(fence, &format!("trap '' TERM; echo $$ > pid{fence}; sleep 600; :"));
        guard.pid_in(&format!("pid{fence}"));
    }
    guard.order(&Order::KillAll);
    let mut taken = 0;
    while taken < 3 {
        if let Event::Ended { taken: true, .. } = guard.events.recv_timeout(WAIT_TIMEOUT).unwrap() {
            taken += 1;
        }
    }
    for fence in 1..=3 {
        wait_gone(guard.pid_in(&format!("pid{fence}")));
    }
    guard.start(9, &["echo", "on it goes"]);
    assert!(guard.ended(9).0.completed, "the lease still holds");
}

#[test]
fn command_start_without_a_lease_is_rejected() {
    let mut guard = Guard::new("unleased");
    guard.start(1, &["echo", "hello"]);
    let (verdict, taken) = guard.ended(1);
    assert!(taken && !verdict.completed && verdict.output.is_empty());
    assert_eq!(verdict.error.as_deref(), Some("lease lost"));
}

#[test]
fn command_start_with_an_expired_lease_is_rejected() {
    let mut guard = Guard::new("past");
    guard.order(&Order::Lease { until: Moment(1) });
    guard.start(1, &["echo", "hello"]);
    assert!(guard.ended(1).1);
}

#[test]
fn expired_lease_kills_all_commands_and_blocks_starts_until_renewed() {
    let mut guard = Guard::new("expiry");
    let until = Moment::now().after(Duration::from_secs(3));
    guard.order(&Order::Lease { until });
    guard.shell(1, "trap '' TERM; echo $$ > pid; (setsid sh -c 'echo $$ > child; sleep 600; :' &); sleep 600; :");
    let (pid, child) = (guard.pid_in("pid"), guard.pid_in("child"));
    let (verdict, taken) = guard.ended(1);
    assert!(taken);
    assert_eq!(verdict.error.as_deref(), Some("lease lost"));
    assert!(Moment::now() >= until, "ended before the lease did");
    wait_gone(pid);
    wait_gone(child);
    guard.start(2, &["true"]);
    assert!(guard.ended(2).1, "refused until a lease comes");
    guard.lease(LONG);
    guard.start(3, &["true"]);
    assert!(guard.ended(3).0.completed);
}

#[test]
fn renewed_lease_keeps_commands_running() {
    let mut guard = Guard::new("renewed");
    guard.lease(Duration::from_secs(3));
    guard.shell(1, "while [ ! -e go ]; do sleep 0.05; done; echo whole");
    for _ in 0..22 {
        guard.lease(Duration::from_secs(3));
        thread::sleep(Duration::from_millis(200));
    }
    fs::write(guard.folder.join("go"), "").unwrap();
    let (verdict, taken) = guard.ended(1);
    assert_eq!((text(&verdict), taken), ("whole\n", false));
}

#[test]
fn guard_acknowledges_leases() {
    let mut guard = Guard::new("answer");
    let until = Moment::now().after(LONG);
    guard.order(&Order::Lease { until });
    assert_eq!(guard.events.recv_timeout(WAIT_TIMEOUT), Ok(Event::Leased { until }));
}

#[test]
fn duplicate_start_request_runs_the_command_once() {
    let mut guard = Guard::new("twice");
    guard.lease(LONG);
    let script = "echo $$ >> log; while [ ! -e go ]; do sleep 0.01; done";
    guard.shell(1, script);
    guard.pid_in("log");
    guard.shell(1, script);
    guard.start(2, &["true"]);
    guard.ended(2);
    fs::write(guard.folder.join("go"), "").unwrap();
    guard.ended(1);
    assert_eq!(fs::read_to_string(guard.folder.join("log")).unwrap().lines().count(), 1);
}

#[test]
fn closed_pipe_kills_all_descendants_and_stops_the_guard() {
    let mut guard = Guard::new("eof");
    guard.lease(LONG);
    guard.shell(
        1,
        "trap '' TERM; echo $$ > pid; sleep 600 & echo $! > child; \
         setsid sh -c 'trap \"\" TERM HUP; echo $$ > session; sleep 600; :' & \
         env -i setsid sh -c 'echo $$ > bare; sleep 600; :' & wait",
    );
    let pids = ["pid", "child", "session", "bare"].map(|file| guard.pid_in(file));
    assert!(pids.into_iter().all(is_alive));
    guard.orders = None;
    assert_eq!(guard.wait(), Some(0));
    for pid in pids {
        assert!(!is_alive(pid), "{pid:?} outlived the guard");
    }
}

#[test]
fn stop_kills_and_reports_all_commands() {
    let mut guard = Guard::new("stop");
    guard.lease(LONG);
    guard.shell(1, "echo $$ > pid; exec sleep 600");
    let pid = guard.pid_in("pid");
    guard.order(&Order::Stop);
    assert!(guard.ended(1).1);
    assert_eq!(guard.wait(), Some(0));
    assert!(!is_alive(pid));
    assert_eq!(guard.events.recv_timeout(WAIT_TIMEOUT), Err(RecvTimeoutError::Disconnected));
}

#[test]
fn commands_die_with_their_node() {
    let mut guard = Guard::with_node("killed");
    guard.lease(LONG);
    guard.shell(1, "echo $$ > pid; exec sleep 600");
    let pid = guard.pid_in("pid");
    guard.node.as_mut().unwrap().kill().unwrap();
    assert_eq!(guard.wait(), Some(0));
    assert!(!is_alive(pid));
}

#[test]
fn guard_kills_commands_of_a_frozen_node_and_rejects_its_late_starts() {
    let mut guard = Guard::with_node("frozen");
    guard.lease(Duration::from_secs(3));
    guard.shell(1, "echo $$ > pid; exec sleep 600");
    let pid = guard.pid_in("pid");
    let node = Pid::from_child(guard.node.as_ref().unwrap());
    kill_process(node, Signal::STOP).unwrap();
    // The guard receives both orders only after the node resumes, when this lease has expired.
    guard.lease(Duration::from_millis(300));
    guard.start(2, &["echo", "too late"]);
    assert_eq!(guard.ended(1).0.error.as_deref(), Some("lease lost"));
    wait_gone(pid);
    kill_process(node, Signal::CONT).unwrap();
    let (verdict, taken) = guard.ended(2);
    assert!(taken && verdict.output.is_empty());
}

#[test]
fn resumed_guard_starts_nothing_after_its_lease_expired() {
    let mut guard = Guard::new("asleep");
    let end = Moment::now().after(Duration::from_secs(3));
    guard.order(&Order::Lease { until: end });
    guard.shell(1, "echo $$ > pid; exec sleep 600");
    let pid = guard.pid_in("pid");
    kill_process(Pid::from_child(&guard.child), Signal::STOP).unwrap();
    guard.shell(2, "echo ran > ran");
    until("the lease is over", || Moment::now() > end);
    assert!(is_alive(pid), "nobody ends it while its guard stands still");
    kill_process(Pid::from_child(&guard.child), Signal::CONT).unwrap();
    assert!(guard.ended(2).1);
    wait_gone(pid);
    assert!(!guard.folder.join("ran").exists());
}

#[test]
fn guard_reports_its_own_sigterm_before_the_exits_of_commands() {
    let mut guard = Guard::new("signalled");
    guard.lease(LONG);
    guard.shell(1, "echo $$ > pid; exec sleep 600");
    let pid = guard.pid_in("pid");
    // A signal to all processes of a node reaches them one at a time.
    kill_process(Pid::from_child(&guard.child), Signal::TERM).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let mut told = Vec::new();
    while told.len() < 2 {
        match guard.events.recv_timeout(WAIT_TIMEOUT).unwrap() {
            Event::Signalled => told.push("signalled"),
            Event::Ended { .. } => told.push("ended"),
            Event::Started { .. }
            | Event::Leased { .. }
            | Event::Seen { .. }
            | Event::Unfit { .. } => {}
        }
    }
    assert_eq!(told, ["signalled", "ended"]);
}

#[test]
fn guard_and_commands_survive_signals_to_the_guard() {
    let mut guard = Guard::new("signals");
    guard.lease(LONG);
    guard.shell(1, "echo $$ > pid; while [ ! -e go ]; do sleep 0.01; done; echo whole");
    guard.pid_in("pid");
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        kill_process(Pid::from_child(&guard.child), signal).unwrap();
    }
    fs::write(guard.folder.join("go"), "").unwrap();
    assert_eq!(text(&guard.ended(1).0), "whole\n");
}

#[test]
fn garbage_on_the_pipe_makes_the_guard_exit_with_an_error() {
    let mut guard = Guard::new("noise");
    let pipe = guard.orders.as_mut().unwrap();
    pipe.write_all(&[0xff; 64]).unwrap();
    assert_eq!(guard.wait(), Some(1));
}

#[test]
fn lease_expiry_kills_commands_even_if_the_node_stops_reading() {
    // No thread reads this guard's events, so its pipe fills up.
    let folder = std::env::temp_dir().join(format!("raftq-guard-deafnode-{}", std::process::id()));
    fs::create_dir_all(&folder).unwrap();
    let mut child = Command::new(raftq_binary())
        .arg("guard")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut orders = child.stdin.take().unwrap();
    let send = |orders: &mut ChildStdin, order: &Order| write_frame(orders, order).unwrap();
    let until_then = Moment::now().after(Duration::from_secs(6));
    send(&mut orders, &Order::Lease { until: until_then });
    for fence in 1..=20 {
        let argv = ["sh", "-c", "head -c 20000 /dev/zero"].map(String::from).to_vec();
        send(&mut orders, &Order::Start(plain(fence, argv)));
    }
    let script = format!("echo $$ > '{}'; exec sleep 600", folder.join("pid").display());
    let argv = vec!["sh".into(), "-c".into(), script];
    send(&mut orders, &Order::Start(plain(99, argv)));
    let pid = read_pid(&folder.join("pid"));
    wait_gone(pid);
    assert!(Moment::now() >= until_then);
    drop(orders);
    until("the guard has ended", || child.try_wait().unwrap().is_some());
    fs::remove_dir_all(&folder).unwrap();
}

fn read_pid(path: &Path) -> Pid {
    let mut pid = None;
    until("a process number is written", || {
        let text = fs::read_to_string(path).unwrap_or_default();
        pid = text.strip_suffix('\n').and_then(|line| line.parse().ok()).and_then(Pid::from_raw);
        pid.is_some()
    });
    pid.unwrap()
}

#[test]
fn request_too_large_for_a_frame_is_not_written() {
    let argv = vec!["x".repeat(3 << 20)];
    let start = plain(1, argv);
    let error = write_frame(&mut io::sink(), &Order::Start(start)).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}
