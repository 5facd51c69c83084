//! `raftq dev`, with and without a command.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::support::harness::{path_with_raftq, until};
use crate::support::net_client::exchange;
use crate::support::ports::{free_addr, free_range};
use crate::support::service::{Folder, Logged, assert_exit};

/// Runs until it is signalled, without leaving a long-lived child behind.
const IDLE: &str = "echo started >&2; while :; do sleep 0.05; done";

/// Returns `raftq` with its own temporary directory.
fn raftq(folder: &Folder, line: &str) -> Command {
    fs::create_dir_all(folder.0.join("tmp")).unwrap();
    let mut command = folder.raftq(line);
    command.env("TMPDIR", folder.0.join("tmp")).env("PATH", path_with_raftq());
    command
}

fn dev_script(folder: &Folder, script: &str) -> Command {
    let mut command = raftq(folder, "dev -- sh -c");
    command.arg(script);
    command
}

fn temporary_files(folder: &Folder) -> Vec<PathBuf> {
    fs::read_dir(folder.0.join("tmp")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn exists(pid: &str) -> bool {
    Path::new("/proc").join(pid.trim()).exists()
}

/// Starts `raftq dev` without a command, and returns the line that it prints when it is ready.
fn serve(folder: &Folder, line: &str) -> (Logged, String) {
    let mut dev = Logged::start(raftq(folder, line).stdout(Stdio::piped()), &folder.0);
    let mut line = String::new();
    BufReader::new(dev.process.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(!line.is_empty(), "{}", dev.text());
    (dev, line.trim().to_owned())
}

#[test]
fn dev_command_uses_its_own_node_and_drops_inherited_credentials() {
    let folder = Folder::with("");
    let mut command = raftq(&folder, "dev -- raftq submit --lease 1m --wait -- echo hello");
    // Without `raftq` on PATH, the command finds the running binary.
    command.env("PATH", "/usr/bin:/bin").env("RAFTQ_ADDRS", free_addr());
    for name in ["RAFTQ_TOKEN", "RAFTQ_TOKEN_FILE", "RAFTQ_CA", "RAFTQ_CERT"] {
        command.env(name, "of-another-cluster");
    }
    assert_eq!(assert_exit(0, &mut command), "hello\n");
    assert!(temporary_files(&folder).is_empty());
}

#[test]
fn dev_exits_with_the_exit_code_of_its_command() {
    let folder = Folder::with("");
    assert_exit(42, &mut dev_script(&folder, "exit 42"));
    assert_exit(137, &mut dev_script(&folder, "kill -KILL $$"));
    assert!(
        assert_exit(127, &mut raftq(&folder, "dev -- ./missing")).contains("cannot run ./missing")
    );
    assert!(
        assert_exit(126, &mut raftq(&folder, "dev -- ./f.toml")).contains("cannot run ./f.toml")
    );
    assert!(temporary_files(&folder).is_empty());
}

#[test]
fn signals_reach_the_command_while_the_node_keeps_running() {
    for (signal, name) in [(Signal::TERM, "TERM"), (Signal::USR1, "USR1")] {
        let folder = Folder::with("");
        let script = format!("trap 'raftq submit --wait -- true && exit 7' {name}; {IDLE}");
        let mut dev = Logged::start(&mut dev_script(&folder, &script), &folder.0);
        dev.wait_for("started");
        dev.signal(signal);
        assert_eq!(dev.wait_exit().code(), Some(7), "{}", dev.text());
        assert!(temporary_files(&folder).is_empty());
    }
}

#[test]
fn dev_kills_background_processes_when_its_command_exits() {
    let folder = Folder::with("");
    let script = "setsid sleep 100 & echo $!; trap '' TERM; sleep 100 & echo $!";
    let pids = assert_exit(0, &mut dev_script(&folder, script));
    assert_eq!(pids.lines().map(exists).collect::<Vec<_>>(), [false, false]);
}

#[test]
fn failure_of_the_node_stops_the_command() {
    let folder = Folder::with("");
    let script = format!("echo $$ > pid; kill -KILL $(pgrep -P $PPID -x raftq); {IDLE}");
    let stderr = assert_exit(1, &mut dev_script(&folder, &script));
    assert!(stderr.contains("the node was killed by signal 9"), "{stderr}");
    assert!(!exists(&fs::read_to_string(folder.0.join("pid")).unwrap()));
    assert!(temporary_files(&folder).is_empty());
}

#[test]
fn node_without_a_command_runs_until_a_signal() {
    let (folder, port) = (Folder::with(""), free_range(1));
    let (mut dev, addr) = serve(&folder, &format!("dev --port {port}"));
    assert_eq!(addr, format!("127.0.0.1:{port}"));
    let submit = format!("--addrs {addr} submit --wait -- echo hello");
    assert_eq!(assert_exit(0, &mut raftq(&folder, &submit)), "hello\n");
    let text = String::from_utf8(exchange(addr.parse().unwrap(), b"status\njobs\n")).unwrap();
    assert!(text.contains("completed") && !text.contains("ERR"), "`nc` needs no token: {text}");
    dev.signal(Signal::INT);
    assert_eq!(dev.wait_exit().code(), Some(0), "{}", dev.text());
    assert!(dev.text().contains(&format!("set RAFTQ_ADDRS={addr}")), "{}", dev.text());
    assert!(TcpStream::connect(&addr).is_err() && temporary_files(&folder).is_empty());
}

#[test]
fn killed_supervisor_leaves_no_node_and_the_next_start_removes_its_data() {
    let folder = Folder::with("");
    let (mut dev, line) = serve(&folder, &format!("dev --json --port {}", free_range(1)));
    let ready: serde_json::Value = serde_json::from_str(&line).unwrap();
    dev.signal(Signal::KILL);
    dev.wait_exit();
    until("the node exits", || TcpStream::connect(ready["addr"].as_str()?).err());
    assert_eq!(temporary_files(&folder), [PathBuf::from(ready["data"].as_str().unwrap())]);
    assert_exit(0, &mut raftq(&folder, "dev -- true"));
    assert!(temporary_files(&folder).is_empty());
}

#[test]
fn port_in_use_is_rejected_before_the_command_runs() {
    let (folder, taken) = (Folder::with(""), TcpListener::bind("127.0.0.1:0").unwrap());
    let line = format!("dev --port {} -- touch ran", taken.local_addr().unwrap().port());
    assert!(assert_exit(1, &mut raftq(&folder, &line)).contains("--port 0"));
    assert!(!folder.0.join("ran").exists() && temporary_files(&folder).is_empty());
}

#[test]
fn jobs_in_a_persistent_data_directory_survive_a_port_change() {
    let (folder, first, second) = (Folder::with(""), free_range(1), free_range(1));
    let on = |port: u16, command: &str| {
        assert_exit(
            0,
            &mut raftq(&folder, &format!("dev --data a/b --port {port} -- raftq {command}")),
        )
    };
    let id = on(first, "submit --queue mail --payload kept");
    assert!(on(second, &format!("get {}", id.trim())).contains("pending"));
    // Another cluster may take the former port, so the node's worker and commands must not use it.
    let addrs = on(first, "submit --wait -- printenv RAFTQ_ADDRS");
    assert_eq!(addrs, format!("127.0.0.1:{first}\n"));
}
