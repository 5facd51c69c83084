//! Workers as services: signals, notifications, the journal, names and outages.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use rustix::process::Signal;

use super::commands::{Process, cluster, result, worker_token, workers};
use crate::support::binary::raftq_binary;
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, path_with_raftq, quoted, until};
use crate::support::service::{Logged, Manager, Running, assert_exit};

const KINDS: [&[&str]; 2] = [&["--commands"], &["--queue", "q", "--exec", "sh"]];

fn worker(cluster: &Cluster, flags: &[&str]) -> Command {
    let mut command = Command::new(raftq_binary());
    command.args(["--addrs", &cluster.addrs(), "worker"]).args(flags);
    command.env("XDG_CONFIG_HOME", cluster.settings()).env("PATH", path_with_raftq());
    command.env_remove("NOTIFY_SOCKET");
    command
}

/// Submits a script for a worker of this kind. It runs in the cluster's directory.
fn script(cluster: &Cluster, kind: &[&str], options: &[&str], text: &str) -> String {
    let text = format!("cd {}; {text}", quoted(&cluster.dir().display().to_string()));
    if kind == KINDS[0] {
        return submit(cluster, options, &text);
    }
    cluster.ok(&[&["submit", "--queue", "q", "--payload", &text], options].concat()).trim().into()
}

fn await_file(cluster: &Cluster, name: &str) {
    until(name, || cluster.dir().join(name).exists().then_some(()));
}

fn status(cluster: &Cluster, job: &str) -> String {
    cluster.json(&["get", job])["status"].as_str().unwrap().into()
}

#[test]
fn worker_notifies_systemd_of_readiness_while_the_cluster_is_down() {
    let mut cluster = cluster("lifecycle ready", 1);
    cluster.kill(1);
    for kind in KINDS {
        let manager = Manager::new();
        let _worker = manager.start(&mut worker(&cluster, kind));
        for message in ["READY=1", "WATCHDOG=1", "WATCHDOG=1"] {
            manager.wait_for_message(message);
        }
    }
    let manager = Manager::new();
    let _worker = manager.start(&mut worker(&cluster, &["--commands", "--data", "/dev/null/x"]));
    assert!(manager.wait_for_message("STATUS=").contains("--data"));
}

#[test]
fn worker_ignores_sighup_and_extends_systemd_timeout_during_cleanup() {
    for kind in KINDS {
        let (cluster, manager) = (cluster("lifecycle stop", 1), Manager::new());
        let mut command = worker(&cluster, &[&["--grace", "100ms"], kind].concat());
        command.env("NOTIFY_SOCKET", &manager.name).env("WATCHDOG_USEC", "400000");
        let mut worker = Logged::start(&mut command, cluster.dir());
        let gate = Gate::new(&cluster, "gate");
        let text = format!(
            "clean() {{ touch cleaning; {}; touch cleaned; exit 1; }}
             trap clean TERM; (touch started; exec sleep 600) & wait",
            gate.shell()
        );
        let job = script(&cluster, kind, &["--lease", "10m", "--kill-after", "10m"], &text);
        await_file(&cluster, "started");
        worker.signal(Signal::HUP);
        worker.wait_for("SIGHUP");
        worker.signal(Signal::TERM);
        manager.wait_for_message("STOPPING=1");
        await_file(&cluster, "cleaning");
        worker.signal(Signal::HUP);
        for _ in 0..3 {
            manager.wait_for_message("EXTEND_TIMEOUT_USEC=");
        }
        gate.open();
        assert_eq!(worker.wait_exit().code(), Some(0), "{}", worker.text());
        assert!(cluster.dir().join("cleaned").exists());
        assert_eq!(status(&cluster, &job), "pending");
    }
}

#[test]
fn sighup_to_processes_named_raftq_fails_no_job() {
    let (cluster, path) = (cluster("lifecycle reload", 1), path_with_raftq());
    let args = ["worker", "--commands", "--command-path", &path];
    let _worker = Process::start(&cluster, "w.log", &args, &[]);
    for text in [
        "raftq step a -- sh -c 'grep -q raftq /proc/$PPID/comm && kill -HUP $PPID; echo done'",
        r#"exec raftq submit --wait -- sh -c "kill -HUP $$ && echo done""#,
    ] {
        let job = script(&cluster, KINDS[0], &["--lease", "10m"], text);
        assert_eq!(result(&cluster, &job), "done\n", "{text}");
    }
}

#[test]
fn kill_after_cannot_extend_shutdown_without_a_service_manager() {
    let cluster = cluster("lifecycle bound", 1);
    let mut worker =
        Logged::start(&mut worker(&cluster, &["--commands", "--grace", "1s"]), cluster.dir());
    let options = ["--lease", "10m", "--kill-after", "10m"];
    let job = script(&cluster, KINDS[0], &options, "trap '' TERM; touch started; sleep 600");
    await_file(&cluster, "started");
    worker.signal(Signal::TERM);
    assert_eq!(worker.wait_exit().code(), Some(0), "{}", worker.text());
    assert_eq!(status(&cluster, &job), "pending");
}

#[test]
fn log_lines_have_priorities_only_if_stderr_is_the_journal() {
    let mut cluster = cluster("lifecycle journal", 1);
    let token = worker_token(&cluster, "w");
    cluster.kill(1);
    let path = cluster.dir().join("journal");
    let log = |mut command: Command, inode_offset: u64, last_words: &str| {
        let file = File::create(&path).unwrap();
        let (device, inode) = file.metadata().map(|it| (it.dev(), it.ino())).unwrap();
        command.env("JOURNAL_STREAM", format!("{device}:{}", inode + inode_offset));
        let _process = Running(command.env_remove("RUST_LOG").stderr(file).spawn().unwrap());
        until(last_words, || {
            let text = fs::read_to_string(&path).unwrap();
            text.lines().find(|line| line.contains(last_words)).map(String::from)
        })
    };
    let mut exec = worker(&cluster, KINDS[1]);
    exec.env("RAFTQ_TOKEN", token);
    assert!(log(exec, 0, "do not inherit RAFTQ_TOKEN").starts_with("<4>["));
    assert!(log(worker(&cluster, &[]), 0, "worker --help").starts_with("<3>  For"));
    assert!(log(worker(&cluster, &[]), 1, "needs a queue").starts_with("raftq: "));
    assert!(log(cluster.node_command(1), 0, "listens on").starts_with("<6>["));
}

#[test]
fn duplicate_command_worker_is_rejected_while_the_first_is_alive() {
    let cluster = cluster("lifecycle name", 1);
    let start = |dir: &str| {
        let data = cluster.dir().join(dir).display().to_string();
        let args = ["worker", "--commands", "--data", &data];
        Process::start(&cluster, &format!("{dir}.log"), &args, &[])
    };
    let (first, gate) = (start("first"), Gate::new(&cluster, "gate"));
    let text = format!("touch started; {}; echo done", gate.shell());
    let job = script(&cluster, KINDS[0], &["--at-most-once"], &text);
    await_file(&cluster, "started");
    assert_exit(0, Command::new("cp").args(["-a", "first", "copy"]).current_dir(cluster.dir()));
    for mut rival in [start("second"), start("copy")] {
        assert_eq!(rival.exit_code(), Some(2));
        rival.wait_for("--name");
    }
    gate.open();
    assert_eq!(result(&cluster, &job), "done\n");

    drop(first);
    let _second = start("second");
    assert_eq!(result(&cluster, &submit(&cluster, &[], "echo next")), "next\n");
    assert_eq!(workers(&cluster).len(), 1);
}

#[test]
fn briefly_lost_command_worker_keeps_its_name_and_its_leased_job() {
    let cluster = cluster("lifecycle lost name", 1);
    let flags = ["--commands", "--name", "w"];
    let first = Logged::start(&mut worker(&cluster, &flags), cluster.dir());
    let gate = Gate::new(&cluster, "gate");
    let text = format!("touch started; {}; echo done", gate.shell());
    let job = script(&cluster, KINDS[0], &["--at-most-once"], &text);
    await_file(&cluster, "started");
    first.signal(Signal::STOP);
    until("the worker is lost", || workers(&cluster).pop().filter(|it| it["state"] == "lost"));
    let mut second = Running::start(&mut worker(&cluster, &flags));
    until("the second waits", || cluster.log(1).contains("named w waits").then_some(()));
    first.signal(Signal::CONT);
    assert_eq!(until("the second exits", || second.0.try_wait().unwrap()).code(), Some(2));
    gate.open();
    assert_eq!(result(&cluster, &job), "done\n");
}

#[test]
fn worker_replaced_under_the_same_name_exits_with_a_forget_hint() {
    let cluster = cluster("lifecycle displaced", 1);
    let flags = ["--name", "w", "--queue", "q", "--exec", "sh"];
    let mut first = Logged::start(&mut worker(&cluster, &flags), cluster.dir());
    let text = "[ -e started ] || { touch started; exec sleep 600; }; echo done";
    let job = script(&cluster, KINDS[1], &["--lease", "1h"], text);
    await_file(&cluster, "started");
    let _second = Running::start(&mut worker(&cluster, &flags));
    assert_eq!(first.wait_exit().code(), Some(1), "{}", first.text());
    assert!(first.text().contains("worker forget w"), "{}", first.text());
    assert_eq!(cluster.json(&["worker", "forget", "w"])["attempts"], 1);
    assert_eq!(result(&cluster, &job), "done\n");
}

#[test]
fn subcommands_inside_a_job_survive_an_outage() {
    let mut cluster = cluster("lifecycle outage", 1);
    let path = path_with_raftq();
    let args = ["worker", "--commands", "--slots", "10", "--command-path", &path];
    let _worker = Process::start(&cluster, "w.log", &args, &[]);
    let input = submit(&cluster, &[], "echo input");
    let other = submit(&cluster, &[], "echo other");
    cluster.ok(&["wait", &input, &other]);
    let gate = Gate::new(&cluster, "gate");
    // The comments exceed the pipe's buffer, so `submit` has begun before the outage.
    let late =
        "{ yes '#' | head -n 99999; pause; echo 'echo late'; } | raftq submit --wait --lines";
    let retry = "pause; [ $RAFTQ_ATTEMPT = 2 ] || { raftq retry-after 10ms; exit 1; }";
    let cases = [
        ("progress", "pause; raftq progress 40; touch continued".to_owned(), ""),
        ("inputs", "pause; raftq inputs".into(), "input\n"),
        ("retry", retry.into(), ""),
        ("result", format!("pause; raftq result {input}"), "input\n"),
        // The job token does not cover this job, which only a leader can tell.
        ("status", format!("pause; raftq status {other}"), "completed\n"),
        ("submit", "pause; raftq submit --wait -- echo child".into(), "child\n"),
        ("late", late.into(), "late\n"),
    ];
    let jobs = cases.each_ref().map(|(name, text, _)| {
        let pause = format!("pause() {{ touch {name}; {}; }}", gate.shell());
        let text = format!("set -e; exec 2>{name}.log; {pause}; {text}");
        script(&cluster, KINDS[0], &["--lease", "10m", "--after", &input], &text)
    });
    cases.iter().for_each(|(name, ..)| await_file(&cluster, name));
    cluster.kill(1);
    gate.open();
    await_file(&cluster, "continued");
    for (name, ..) in &cases[1..] {
        let stderr = || fs::read_to_string(cluster.dir().join(format!("{name}.log"))).unwrap();
        until(name, || stderr().contains("waiting for the cluster").then_some(()));
    }
    cluster.spawn(1);
    cluster.wait_connected();
    for (job, (name, _, expected)) in jobs.iter().zip(cases) {
        assert_eq!(result(&cluster, job), expected, "{name}");
    }
}
