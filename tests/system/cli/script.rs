//! `scripts/cluster.sh`, mostly with a stub in place of `raftq`.

use std::fs::{self, File, TryLockError};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::binary::raftq_binary;
use crate::support::harness::{until, write_executable};
use crate::support::ports::free_range;
use crate::support::repeat::repeat;

/// A stub whose nodes sleep until SIGTERM and whose other subcommands print fixed output. With the
/// flag `STUBBORN` a node ignores SIGTERM, and with `DIES` it exits immediately. `may-stop` fails
/// for node `$NEEDED`. Nodes sleep by reading a FIFO, because a child process would be mistaken for
/// a node.
const STUB: &str = r#"#!/bin/bash
case "$*" in
    node*DIES*) echo "the last word"; exit 1 ;;
    node*STUBBORN*) trap '' TERM ;;
    node*) trap 'exit 0' TERM ;;
esac
case "$*" in
    node*) exec 8<>"$0.fifo"; while :; do read -r -t 0.05 _ <&8 || true; done ;;
    *'cluster may-stop '"${NEEDED:-none}"*) exit 5 ;;
    *'cluster leader'*) echo 2 ;;
    *'cluster ready'*)
        case ${NODE_FLAGS:-} in *DIES*) exit 5 ;; esac
        if [ -n "${HOLDS:-}" ]; then
            [ "$(wc -l <"$HOLDS.ran")" = 3 ] && [ -z "$(ls "$HOLDS")" ] || exit 5
        fi
        ;;
    *'cluster status'*) echo "asked $RAFTQ_ADDRS" ;;
    submit*) echo hello ;;
esac
"#;

/// A working directory with a space in its path. Dropping it kills its nodes.
struct Workdir {
    dir: PathBuf,
    port: u16,
}

static NEXT: AtomicU32 = AtomicU32::new(0);

impl Workdir {
    fn new() -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("raftq script {} {number}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        fs::create_dir_all(&dir).unwrap();
        let program = dir.join("stand in");
        write_executable(&program, STUB);
        let fifo = dir.join("stand in.fifo");
        assert!(Command::new("mkfifo").arg(fifo).status().unwrap().success());
        Self { dir, port: free_range(4) }
    }

    fn state(&self) -> PathBuf {
        self.dir.join("my cluster")
    }

    fn command(&self, args: &[&str]) -> Command {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster.sh");
        let mut command = Command::new("bash");
        command
            .arg(script)
            .args(args)
            .current_dir(&self.dir)
            .env("CLUSTER_DIR", self.state())
            .env("BASE_PORT", self.port.to_string())
            .env("RAFTQ", self.dir.join("stand in"))
            .env("RAFTQ_ADDRS", "elsewhere:1")
            .env_remove("NODE_FLAGS");
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn refused(&self, args: &[&str]) -> (Option<i32>, String) {
        let output = self.run(args);
        (output.status.code(), stderr(&output))
    }

    fn pid(&self, id: u32) -> String {
        let file = self.state().join(format!("node{id}/pid"));
        fs::read_to_string(file).unwrap().trim().to_owned()
    }

    /// Finds this directory's node processes without using the pid files.
    fn nodes(&self) -> Vec<String> {
        let state = self.state().display().to_string();
        let is_node = |pid: &String| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let words = String::from_utf8_lossy(&words).into_owned();
            words.contains("\0node\0") && words.contains(&format!("\0--data\0{state}"))
        };
        let names = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.file_name());
        let names = names.filter_map(|name| name.into_string().ok());
        // Until a node's child has executed its own program, it has the node's command line.
        let is_child_of_node = |pid: &String| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
            parent.is_none_or(|parent| is_node(&parent.trim().to_string()))
        };
        let pids = names.filter(|name| name.parse::<u32>().is_ok());
        pids.filter(|pid| is_node(pid) && !is_child_of_node(pid)).collect()
    }

    fn states(&self) -> Vec<String> {
        let states = self.run(&["status"]);
        let states = String::from_utf8(states.stdout).unwrap();
        let nodes = states.lines().skip(1).filter(|line| line.contains("127.0.0.1:"));
        let third = |line: &str| line.split_whitespace().nth(2).map(str::to_owned);
        nodes.filter(|line| !line.starts_with("asked")).filter_map(third).collect()
    }

    fn addrs(&self) -> String {
        let ports = [self.port, self.port + 1, self.port + 2];
        ports.map(|port| format!("127.0.0.1:{port}")).join(",")
    }
}

impl Drop for Workdir {
    fn drop(&mut self) {
        for pid in self.nodes() {
            Command::new("kill").args(["-9", &pid]).status().ok();
        }
        fs::remove_dir_all(&self.dir).ok();
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn is_alive(pid: &str) -> bool {
    let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    !words.is_empty()
}

#[test]
fn start_runs_the_nodes_and_a_second_start_changes_nothing() {
    let place = Workdir::new();
    let output = place.run(&["3"]);
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(output.stdout.is_empty(), "what is said goes to stderr");
    assert!(stderr(&output).contains("node 2 leads"), "{}", stderr(&output));
    let pids = [1, 2, 3].map(|id| place.pid(id));
    let again = place.run(&["3"]);
    assert!(
        again.status.success() && stderr(&again).contains("were running already"),
        "{}",
        stderr(&again)
    );
    assert_eq!(pids, [1, 2, 3].map(|id| place.pid(id)));
    assert_eq!(place.states(), ["running"; 3]);
    assert_eq!(place.ok(&["leader"]), "2\n");
    assert_eq!(place.ok(&["addrs"]).trim(), place.addrs());
    assert_eq!(place.ok(&["raftq", "submit", "--", "x"]), "hello\n");
    let asked = place.ok(&["raftq", "cluster", "status"]);
    assert_eq!(asked.trim(), format!("asked {}", place.addrs()), "this cluster, not RAFTQ_ADDRS");
}

#[test]
fn kill_stops_a_node_and_restart_starts_it() {
    let place = Workdir::new();
    place.ok(&["3"]);
    let pid = place.pid(2);
    place.ok(&["kill", "2"]);
    assert!(!is_alive(&pid));
    assert_eq!(place.states(), ["running", "dead", "running"]);
    let (code, text) = place.refused(&["kill", "2"]);
    assert_eq!(code, Some(1));
    assert!(text.contains("node 2 does not run") && text.contains("restart 2"), "{text}");
    place.ok(&["restart", "2"]);
    assert_eq!(place.states(), ["running"; 3]);
    assert_ne!(place.pid(2), pid);
    place.ok(&["kill", "1"]);
    place.ok(&["3"]);
    assert_eq!(place.states(), ["running"; 3], "a start brings the dead ones back");
}

#[test]
fn stop_also_ends_paused_and_unresponsive_nodes() {
    let place = Workdir::new();
    place.ok(&["3"]);
    place.ok(&["pause", "3"]);
    until("node 3 is paused", || {
        (place.states() == ["running", "running", "paused"]).then_some(())
    });
    place.ok(&["resume", "3"]);
    assert_eq!(place.states(), ["running"; 3]);
    place.ok(&["pause", "3"]);
    let pids = [1, 2, 3].map(|id| place.pid(id));
    place.ok(&["stop"]);
    assert!(!pids.iter().any(|pid| is_alive(pid)), "somebody is still there");
    place.command(&["3"]).env("NODE_FLAGS", "STUBBORN").output().unwrap();
    let pids = [1, 2, 3].map(|id| place.pid(id));
    // The stub opens its FIFO after it has set its trap.
    until("the nodes ignore SIGTERM", || {
        pids.iter().all(|pid| fs::read_link(format!("/proc/{pid}/fd/8")).is_ok()).then_some(())
    });
    let stopped = place.command(&["stop"]).env("STOP_SECONDS", "1").output().unwrap();
    assert!(stderr(&stopped).contains("SIGKILL"), "{}", stderr(&stopped));
    assert!(!pids.iter().any(|pid| is_alive(pid)), "somebody is still there");
    assert!(place.run(&["stop"]).status.success(), "nothing to stop is no mistake");
}

#[test]
fn missing_and_stale_pid_files_are_tolerated() {
    let place = Workdir::new();
    place.ok(&["3"]);
    let mut stranger = Command::new("sleep").arg("600").spawn().unwrap();
    let file = |id: u32| place.state().join(format!("node{id}/pid"));
    fs::remove_file(file(1)).unwrap();
    fs::write(file(2), format!("{}\n", stranger.id())).unwrap();
    fs::write(file(3), "none of your business").unwrap();
    assert_eq!(place.states(), ["running"; 3]);
    assert_eq!(place.refused(&["clean"]).0, Some(1));
    place.ok(&["kill", "2"]);
    assert_eq!(place.states(), ["running", "dead", "running"]);
    place.ok(&["stop"]);
    assert!(place.nodes().is_empty(), "somebody is still there");
    fs::write(file(1), format!("{}\n", stranger.id())).unwrap();
    place.ok(&["3"]);
    assert_eq!(place.states(), ["running"; 3], "a stale pid keeps no node from starting");
    fs::remove_dir_all(place.state()).unwrap();
    assert_eq!(place.refused(&["clean"]).0, Some(1), "they run, even if nothing is left of them");
    assert_eq!(place.refused(&["3"]).0, Some(1), "nor are they taken for a new cluster");
    place.ok(&["stop"]);
    assert!(place.nodes().is_empty(), "somebody is still there");
    assert!(stranger.try_wait().unwrap().is_none(), "the stranger was ended");
    stranger.kill().unwrap();
    stranger.wait().unwrap();
}

#[test]
fn clean_fails_while_a_data_directory_is_locked() {
    let place = Workdir::new();
    place.ok(&["3"]);
    place.ok(&["stop"]);
    let data = place.state().join("node2/data");
    fs::create_dir(&data).unwrap();
    let lock = File::create(data.join("lock")).unwrap();
    lock.lock().unwrap();
    let (code, text) = place.refused(&["clean"]);
    assert_eq!(code, Some(1));
    assert!(text.contains("node2/data") && text.contains("lslocks"), "{text}");
    lock.unlock().unwrap();
    place.ok(&["clean"]);
}

#[test]
fn concurrent_starts_create_one_cluster() {
    let place = Workdir::new();
    let starts = [(); 3].map(|()| {
        place.command(&["3"]).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    });
    for start in starts {
        let output = start.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
    let mut nodes = place.nodes();
    let mut known = [1, 2, 3].map(|id| place.pid(id)).to_vec();
    nodes.sort();
    known.sort();
    assert_eq!(nodes, known);
}

#[test]
fn concurrent_call_waits_for_the_lock_with_a_timeout() {
    let place = Workdir::new();
    place.ok(&["3"]);
    let pids = place.nodes();
    let mark = File::open(place.state().join("raftq-cluster")).unwrap();
    match mark.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => panic!("the nodes hold the lock of the script"),
        Err(TryLockError::Error(error)) => panic!("{error}"),
    }
    let verbs = [&["3"][..], &["stop"], &["kill", "1"], &["pause", "1"], &["restart", "1"]];
    let calls = verbs.map(|verb| {
        let mut command = place.command(verb);
        command.env("LOCK_SECONDS", "1").stdin(Stdio::null());
        (verb, command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap())
    });
    for (verb, call) in calls {
        let output = call.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{verb:?}");
        assert!(stderr(&output).contains("still at work"), "{}", stderr(&output));
    }
    assert_eq!(place.states(), ["running"; 3], "who only looks need not wait");
    assert_eq!(place.nodes(), pids);
    let mut stop = place.command(&["stop"]).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    let mut told = BufReader::new(stop.stderr.take().unwrap());
    told.read_line(&mut line).unwrap();
    assert!(line.contains("waiting"), "{line}");
    drop(mark);
    assert!(stop.wait().unwrap().success());
    assert!(place.nodes().is_empty(), "somebody is still there");
}

#[test]
fn busy_port_is_named_and_nothing_is_written() {
    // Another process may bind the port first.
    let (place, held) = repeat("occupy the port of node 2", 10, || {
        let place = Workdir::new();
        TcpListener::bind(("127.0.0.1", place.port + 1)).map(|held| (place, held))
    });
    let (code, text) = place.refused(&["3"]);
    assert_eq!(code, Some(1));
    assert!(text.contains(&format!("port {} (node 2) is taken", place.port + 1)), "{text}");
    assert!(text.contains("BASE_PORT="), "{text}");
    assert!(!place.state().exists(), "the advice would lead nowhere");
    let other = place.command(&["3"]).env("BASE_PORT", free_range(4).to_string()).output();
    let other = other.unwrap();
    assert!(other.status.success(), "{}", stderr(&other));
    drop(held);
}

#[test]
fn nodes_inherit_no_descriptors() {
    let place = Workdir::new();
    let open = place.dir.join("open");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster.sh");
    let command = place.command(&[]);
    let args = command.get_args().map(ToOwned::to_owned).collect::<Vec<_>>();
    assert_eq!(args, [script.as_os_str()]);
    let mut caller = Command::new("bash");
    caller.args(["-c", "exec 3<>open 7>>open 42>>open; exec bash \"$0\" 3"]).args(args);
    caller.current_dir(&place.dir);
    caller.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = caller.output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let nodes = place.nodes();
    assert_eq!(nodes.len(), 3);
    for pid in nodes {
        let links = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
        let files: Vec<_> = links.filter_map(|link| fs::read_link(link.path()).ok()).collect();
        assert!(files.iter().any(|file| file.ends_with("log")), "{files:?}");
        assert!(!files.contains(&open), "{files:?}");
        assert!(!files.iter().any(|file| file.ends_with("raftq-cluster")), "{files:?}");
    }
}

#[test]
fn script_works_from_another_shell_or_symlink() {
    let place = Workdir::new();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster.sh");
    symlink(script, place.dir.join("link")).unwrap();
    place.ok(&["3"]);
    let mut command = Command::new("sh");
    command.args(["link", "addrs"]).current_dir(&place.dir).env("CLUSTER_DIR", "my cluster");
    let output = command.output().unwrap();
    assert_eq!(
        String::from_utf8_lossy(&output.stdout).trim(),
        place.addrs(),
        "{}",
        stderr(&output)
    );
}

#[test]
fn real_nodes_are_found_and_stopped_without_a_pid_file() {
    let place = Workdir::new();
    let real = |args: &[&str]| {
        let mut command = place.command(args);
        command.env("RAFTQ", raftq_binary()).stdout(Stdio::null()).stderr(Stdio::piped());
        command
    };
    let starts = [(); 2].map(|()| real(&["3"]).spawn().unwrap());
    for start in starts {
        let output = start.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
    assert_eq!(place.nodes().len(), 3);
    for id in 1..=3 {
        fs::remove_file(place.state().join(format!("node{id}/pid"))).unwrap();
    }
    // A running node exits when it notices that its directory has moved.
    let signal = |name| Command::new("kill").arg(name).args(place.nodes()).status().unwrap();
    assert!(signal("-STOP").success());
    fs::rename(place.state(), place.dir.join("moved")).unwrap();
    let moved = real(&["clean"]).env("CLUSTER_DIR", place.dir.join("moved")).output().unwrap();
    assert_eq!(moved.status.code(), Some(1), "{}", stderr(&moved));
    assert!(stderr(&moved).contains("lslocks"), "{}", stderr(&moved));
    fs::rename(place.dir.join("moved"), place.state()).unwrap();
    assert!(signal("-CONT").success());
    assert_eq!(real(&["clean"]).output().unwrap().status.code(), Some(1));
    let stopped = real(&["stop"]).output().unwrap();
    assert!(stderr(&stopped).contains("stopped: 1 2 3"), "{}", stderr(&stopped));
    assert!(place.nodes().is_empty(), "somebody is still there");
    assert!(real(&["clean"]).output().unwrap().status.success());
}

#[test]
fn failed_start_shows_the_log_tail() {
    let place = Workdir::new();
    let output = place.command(&["3"]).env("NODE_FLAGS", "DIES").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("the last word"), "{}", stderr(&output));
}

/// During exec, a process has no command line that identifies it.
#[test]
fn slowly_starting_node_is_not_reported_as_dead() {
    const SETSID: &str = r#"#!/usr/bin/env bash
hold=$(mktemp "$HOLDS/XXXXXX")
echo >>"$HOLDS.ran"
printf '%s\0' "$@" >"$hold"
sleep 0.3
exec bash -c 'sleep 0.4; mapfile -d "" words <"$0"; rm "$0"; exec "${words[@]}"' "$hold"
"#;
    let place = Workdir::new();
    let holds = place.dir.join("holds");
    fs::create_dir(&holds).unwrap();
    write_executable(&place.dir.join("setsid"), SETSID);
    let path = std::env::var("PATH").unwrap();
    let path = format!("{}:{path}", place.dir.display());
    let started = place.command(&["3"]).env("PATH", path).env("HOLDS", &holds).output().unwrap();
    assert!(started.status.success(), "{}", stderr(&started));
    let ran = fs::read_to_string(holds.with_extension("ran")).unwrap();
    assert_eq!(ran.lines().count(), 3, "the stub started every node");
    assert_eq!(place.states(), ["running"; 3]);
}

#[test]
fn restart_keeps_the_original_flags() {
    let place = Workdir::new();
    let started = place.command(&["3"]).env("NODE_FLAGS", "--slots 7").output().unwrap();
    assert!(started.status.success(), "{}", stderr(&started));
    place.ok(&["kill", "1"]);
    place.ok(&["restart", "1"]);
    let words = fs::read_to_string(format!("/proc/{}/cmdline", place.pid(1))).unwrap();
    assert!(words.contains("--slots\x007\0"), "{words:?}");
}

#[test]
fn clean_deletes_only_its_own_stopped_cluster() {
    let place = Workdir::new();
    place.ok(&["3"]);
    let (code, text) = place.refused(&["clean"]);
    assert_eq!(code, Some(1));
    assert!(text.contains("node 1 runs"), "{text}");
    place.ok(&["stop"]);
    place.ok(&["clean"]);
    assert!(!place.state().exists());
    place.ok(&["clean"]);

    fs::create_dir(place.state()).unwrap();
    fs::write(place.state().join("precious"), "mine").unwrap();
    assert_eq!(place.refused(&["clean"]).0, Some(2));
    assert_eq!(place.refused(&["3"]).0, Some(2), "nor is it used");
    assert!(place.state().join("precious").exists());
}

#[test]
fn size_and_ports_of_an_existing_cluster_cannot_change() {
    let place = Workdir::new();
    place.ok(&["3"]);
    let (code, text) = place.refused(&["5"]);
    assert_eq!(code, Some(2));
    assert!(text.contains("has 3 nodes") && text.contains("clean"), "{text}");
    assert_eq!(text.matches("cluster.sh add").count(), 2, "{text}");
    assert!(place.refused(&["2"]).1.contains("cluster.sh remove 3"));
    let moved = place.command(&["3"]).env("BASE_PORT", "9").output().unwrap();
    assert_eq!(moved.status.code(), Some(2));
    assert!(stderr(&moved).contains("CLUSTER_DIR"), "{}", stderr(&moved));
}

#[test]
fn invalid_arguments_are_rejected_with_a_hint() {
    let place = Workdir::new();
    assert_eq!(place.refused(&["frobnicate"]).0, Some(2));
    for wrong in [&["8"][..], &["0"], &["100000"], &["3x"], &[""], &["3", "4"], &["stop", "3"]] {
        assert_eq!(place.refused(wrong).0, Some(2), "{wrong:?}");
    }
    let no_program = place.command(&["3"]).env("RAFTQ", "/nowhere").output().unwrap();
    assert_eq!(no_program.status.code(), Some(2), "{}", stderr(&no_program));
    assert!(!place.state().exists(), "nothing is written before all is well");
    assert_eq!(place.refused(&["leader"]).0, Some(4), "no cluster has no leader");
    let (code, text) = place.refused(&["kill", "1"]);
    assert_eq!(code, Some(1));
    assert!(text.contains("scripts/cluster.sh 5"), "{text}");
    place.ok(&["3"]);
    for wrong in
        [&["kill"][..], &["kill", "4"], &["kill", "x"], &["restart", "0"], &["logs", "1", "-x"]]
    {
        assert_eq!(place.refused(wrong).0, Some(2), "{wrong:?}");
    }
    assert!(place.ok(&["help"]).contains("pause ID"));
}

#[test]
fn restart_keeps_the_original_command_directory_and_path() {
    let place = Workdir::new();
    place.ok(&["1"]);
    let path = std::env::var("PATH").unwrap();
    let mut restart = place.command(&["restart", "1"]);
    assert!(
        restart
            .current_dir("/")
            .env("PATH", format!("{path}:/other"))
            .output()
            .unwrap()
            .status
            .success()
    );
    let environ = fs::read(format!("/proc/{}/environ", place.pid(1))).unwrap();
    let has =
        |variable: String| environ.split(|byte| *byte == 0).any(|it| it == variable.as_bytes());
    assert!(has(format!("RAFTQ_COMMAND_DIR={}", place.dir.canonicalize().unwrap().display())));
    assert!(has(format!("RAFTQ_COMMAND_PATH={path}")));
}

#[test]
fn upgrade_builds_first_checks_each_stop_and_restarts_the_leader_last() {
    let place = Workdir::new();
    place.ok(&["3"]);
    let pids = [1, 2, 3].map(|id| place.pid(id));
    symlink("/bin/false", place.dir.join("cargo")).unwrap();
    let path = format!("{}:{}", place.dir.display(), std::env::var("PATH").unwrap());
    let text = stderr(
        &place.command(&["upgrade"]).env_remove("RAFTQ").env("PATH", path).output().unwrap(),
    );
    assert!(text.contains("building the program") && text.contains("the build failed"), "{text}");
    assert!(pids.iter().all(|pid| is_alive(pid)));

    let needed = place.command(&["upgrade"]).env("NEEDED", "3").output().unwrap();
    assert_eq!(needed.status.code(), Some(5), "{}", stderr(&needed));
    assert_eq!(pids.map(|pid| is_alive(&pid)), [false, true, true]);

    let text = stderr(&place.command(&["3"]).env("NODE_FLAGS", "--slots 7").output().unwrap());
    assert!(text.contains("run without them: 1 2 3") && text.contains("upgrade"), "{text}");
    for (old, new) in [("stand in", "newer"), ("stand in.fifo", "newer.fifo")] {
        symlink(old, place.dir.join(new)).unwrap();
    }
    let text = stderr(&place.command(&["upgrade"]).env("RAFTQ", "newer").output().unwrap());
    let order: Vec<_> =
        text.lines().filter_map(|line| line.strip_prefix("restarting node ")).collect();
    assert_eq!(order, ["1", "3", "2"], "{text}");
    assert_eq!(place.nodes().len(), 3);
    for pid in place.nodes() {
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
        assert!(words.contains("/newer\0") && words.contains("--slots\x007\0"), "{words:?}");
    }
}

#[test]
fn cluster_restarts_after_nodes_are_replaced_added_and_removed() {
    let place = Workdir::new();
    let real = |args: &[&str]| {
        let output = place.command(args).env("RAFTQ", raftq_binary()).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    real(&["3"]);
    let job = real(&["raftq", "submit", "--queue", "kept", "--payload", "x"]);
    real(&["kill", "3"]);
    fs::remove_dir_all(place.state().join("node3")).unwrap();
    real(&["replace", "3"]);
    assert_eq!(real(&["add"]), "4");
    real(&["remove", "1"]);
    real(&["remove", "1"]);
    assert_eq!(place.nodes().len(), 3);
    assert!(place.refused(&["restart", "1"]).1.contains("these numbers: 2 3 4"));
    real(&["stop"]);
    assert!(place.nodes().is_empty(), "somebody is still there");
    real(&["3"]);
    assert_eq!(
        real(&["addrs"]),
        [1, 2, 3].map(|at| format!("127.0.0.1:{}", place.port + at)).join(",")
    );
    // The two new nodes form the majority.
    real(&["kill", "2"]);
    assert!(real(&["raftq", "get", &job]).contains("kept"));
}
