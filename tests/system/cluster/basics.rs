//! The basic guarantees, tested from outside with real nodes, commands and kills.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use raftq::client::client::Client;
use raftq::client::worker::Worker;

use crate::support::binary::raftq_binary;
use crate::support::gate::Gate;
use crate::support::harness::{self, Cluster, until};
use crate::support::repeat::repeat;
use crate::support::watchdog::{STALL, Watchdog};

/// Returns the lines of a file, or no lines if the file is missing.
fn lines(path: &std::path::Path) -> Vec<String> {
    fs::read_to_string(path).unwrap_or_default().lines().map(ToString::to_string).collect()
}

/// Returns whether a process exists and is not a zombie.
fn is_alive(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().next());
    state.is_some_and(|state| state != "Z")
}

#[test]
fn a_command_prints_its_output_and_its_exit_code_is_kept() {
    let cluster = Cluster::start("echo", 3, &[]);
    let output = cluster.raftq(&["submit", "--wait", "--", "echo", "hello"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "hello\n");
    assert_eq!(output.status.code(), Some(0));

    let output = cluster.raftq(&["submit", "--wait", "--", "sh", "-c", "exit 3"]);
    assert_eq!(output.status.code(), Some(8));
    let id = cluster.ok(&["submit", "--", "sh", "-c", "echo out; echo err >&2; exit 3"]);
    let id = id.trim();
    assert_eq!(cluster.raftq(&["wait", id]).status.code(), Some(8));
    let job = cluster.json(&["get", id]);
    assert_eq!((&job["exit_code"], &job["status"]), (&3.into(), &"failed".into()), "{job}");
    assert_eq!(job["output"], "out\nerr\n");

    let output = cluster.raftq(&["submit", "--wait", "--", "/no/such/program"]);
    assert_eq!(output.status.code(), Some(8));
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(told.contains("/no/such/program"), "the reason is named: {told}");
    assert_eq!(cluster.raftq(&["get", "00000000000000000000000000000000"]).status.code(), Some(3));
}

#[test]
fn sixty_jobs_run_once_and_spread_evenly_within_the_slots() {
    repeat("spread sixty jobs evenly", 3, spread_sixty_jobs);
}

fn spread_sixty_jobs() -> Result<(), String> {
    let cluster = Cluster::start("spread", 3, &["--slots", "4"]);
    let file = cluster.dir().join("ran");
    let watchdog = Watchdog::start(&cluster);
    // The first jobs wait until the test has seen a worker run several of them.
    let gate = Gate::new(&cluster, "gate");
    let script = format!(
        "echo begin $RAFTQ_FENCE >> '{0}'; {1}; sleep 0.2; echo $RAFTQ_JOB_ID >> '{0}'",
        file.display(),
        gate.shell()
    );
    let batch: String = (0..60)
        .map(|_| serde_json::json!({"command": ["sh", "-c", script]}).to_string() + "\n")
        .collect();
    let output = cluster.raftq_in(&["submit", "--batch", "-"], batch.as_bytes());
    let ids: Vec<String> =
        String::from_utf8(output.stdout).unwrap().lines().map(Into::into).collect();
    assert_eq!(ids.len(), 60, "{}", String::from_utf8_lossy(&output.stderr));
    let all: Vec<&str> = ids.iter().map(String::as_str).collect();
    let mut worst = 0;
    let start = Instant::now();
    let done = loop {
        for line in cluster.ok(&["workers", "--json"]).lines() {
            let worker: serde_json::Value = serde_json::from_str(line).unwrap();
            worst = worst.max(worker["running"].as_u64().unwrap());
        }
        if worst >= 2 {
            gate.open();
        }
        let jobs = cluster.ok(&["list", "--status", "completed", "--limit", "1000", "--json"]);
        if jobs.lines().count() == 60 {
            break jobs;
        }
        assert!(start.elapsed() < harness::WAIT_TIMEOUT, "the jobs do not end: {jobs}");
    };
    assert!(worst <= 4, "a worker had {worst} jobs at once");
    assert!(worst >= 2, "slots were used: {worst}");
    let ran: Vec<String> =
        lines(&file).into_iter().filter(|line| !line.starts_with("begin")).collect();
    assert_eq!(ran.len(), 60, "each job ran once");
    assert_eq!(
        ran.iter().map(String::as_str).collect::<BTreeSet<_>>(),
        all.iter().copied().collect::<BTreeSet<_>>()
    );
    let share = |node: usize| done.matches(&format!("\"worker\":\"node-{node}\"")).count();
    let shares = [1, 2, 3].map(share);
    // A node that stalls correctly gets fewer jobs: four fewer for each 200 ms, the length of a
    // job.
    let stall_min = Duration::from_millis(200);
    let is_even = shares.iter().all(|share| (15..=25).contains(share));
    watchdog.assert(is_even, stall_min, &format!("the nodes ran {shares:?} jobs"))
}

#[test]
fn repeated_leader_kills_lose_no_acknowledged_job() {
    let mut cluster = Cluster::start("leader kill", 3, &[]);
    let mut acknowledged = Vec::new();
    for round in 0..4 {
        for _ in 0..5 {
            acknowledged.push(cluster.ok(&["submit", "--", "true"]).trim().to_string());
        }
        let leader = cluster.leader();
        cluster.kill(leader);
        for _ in 0..5 {
            acknowledged.push(cluster.ok(&["submit", "--", "true"]).trim().to_string());
        }
        cluster.spawn(leader);
        cluster.wait_connected();
        let (next, old) = (cluster.leader(), format!("node {leader} leads, in term "));
        until("the leader logs its term", || cluster.log(next).find("this node leads, in term "));
        let was_followed = cluster.ids().into_iter().any(|id| cluster.log(id).contains(&old));
        assert!(was_followed || round > 0, "no node followed {leader}");
        assert_eq!(acknowledged.len(), (round + 1) * 10);
    }
    let ids: Vec<&str> = acknowledged.iter().map(String::as_str).collect();
    wait_for_success(&cluster, &ids);
    for id in ids {
        assert_eq!(cluster.json(&["get", id])["status"], "completed");
    }
    cluster.wait_digests(0);
}

#[test]
fn cluster_tolerates_a_frozen_minority_but_not_a_frozen_majority() {
    let cluster = Cluster::start("pause", 5, &[]);
    let leader = cluster.leader();
    let others: Vec<usize> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    for id in &others[..2] {
        cluster.signal(*id, "STOP");
    }
    cluster.ok(&["submit", "--", "true"]);
    cluster.signal(others[2], "STOP");
    let start = Instant::now();
    let output = cluster.raftq(&["submit", "--timeout", "5s", "--", "true"]);
    let code = output.status.code().unwrap();
    assert!(code == 6 || code == 4 || code == 1, "never success: {code}");
    assert!(output.stdout.is_empty(), "no id before it is acknowledged");
    assert!(start.elapsed() < Duration::from_secs(9), "never silence: {:?}", start.elapsed());
    for id in &others[..3] {
        cluster.signal(*id, "CONT");
    }
    cluster.wait_connected();
    cluster.ok(&["submit", "--wait", "--", "true"]);
}

#[test]
fn jobs_of_dead_and_frozen_nodes_are_reassigned_with_a_higher_fence() {
    // Each node has a free slot, so one victim's jobs could be reassigned to the other victim.
    let mut cluster = Cluster::start("node death", 5, &["--slots", "2"]);
    let file = cluster.dir().join("pids");
    let script = format!("echo $RAFTQ_JOB_ID $RAFTQ_FENCE $$ >> '{}'; sleep 600", file.display());
    let ids: Vec<String> = (0..5)
        .map(|_| cluster.ok(&["submit", "--", "sh", "-c", &script]).trim().to_string())
        .collect();
    until("five running commands", || (lines(&file).len() == 5).then_some(()));
    let leader = cluster.leader();
    let jobs: Vec<serde_json::Value> = ids.iter().map(|id| cluster.json(&["get", id])).collect();
    let jobs_of = |node: usize| -> Vec<serde_json::Value> {
        let worker = format!("node-{node}");
        jobs.iter().filter(|job| job["worker"] == worker.as_str()).cloned().collect()
    };
    // The spread may be uneven, but five jobs occupy at least three nodes.
    let victims: Vec<usize> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader && !jobs_of(*id).is_empty())
        .take(2)
        .collect();
    let (dead, frozen) = (victims[0], victims[1]);
    let before = [jobs_of(dead), jobs_of(frozen)].concat();
    let pid_of = |id: &str, fence: &str| {
        lines(&file).iter().find_map(|line| {
            let mut words = line.split(' ');
            (words.next() == Some(id) && words.next() == Some(fence))
                .then(|| words.next().unwrap().to_string())
        })
    };
    let text = |value: &serde_json::Value| {
        value.as_str().map_or_else(|| value.to_string(), ToString::to_string)
    };
    let old: Vec<String> = before
        .iter()
        .map(|job| pid_of(&text(&job["id"]), &text(&job["fence"])).expect("its process"))
        .collect();
    let start = Instant::now();
    // A victim that outlives the other by over 0.5 s can be assigned its jobs, so nothing may wait
    // between the two signals.
    cluster.signal(dead, "KILL");
    cluster.signal(frozen, "STOP");
    cluster.kill(dead);
    for job in &before {
        let id = text(&job["id"]);
        let after = until("running elsewhere", || {
            let now = cluster.json(&["get", &id]);
            (now["status"] == "running" && now["fence"] != job["fence"]).then_some(now)
        });
        let fence = |job: &serde_json::Value| text(&job["fence"]).parse::<u64>().unwrap();
        assert!(fence(&after) > fence(job), "{after}");
        assert_eq!(after["attempt"], 2, "{after}");
        until("its new process", || pid_of(&id, &text(&after["fence"])));
    }
    println!("running elsewhere after {:?}", start.elapsed());
    for pid in &old {
        until("the old command is gone", || (!is_alive(pid)).then_some(()));
    }
    cluster.signal(frozen, "CONT");
    cluster.spawn(dead);
    cluster.wait_connected();
    for job in &before {
        let now = cluster.json(&["get", &text(&job["id"])]);
        assert_eq!(now["attempt"], 2, "waking up changed nothing: {now}");
        cluster.ok(&["cancel", &text(&job["id"])]);
    }
}

/// Waits in parts, because the harness gives each command one deadline.
fn wait_for_success(cluster: &Cluster, ids: &[&str]) {
    for part in ids.chunks(50) {
        cluster.ok(&[&["wait"], part].concat());
    }
}

#[test]
fn all_nodes_killed_at_once_keep_every_acknowledged_job() {
    let mut cluster = Cluster::start("power", 5, &[]);
    let batch: String = "{\"command\":[\"true\"]}\n".repeat(300);
    let output = cluster.raftq_in(&["submit", "--batch", "-"], batch.as_bytes());
    let ids = String::from_utf8(output.stdout).unwrap();
    assert_eq!(ids.lines().count(), 300);
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        cluster.spawn(id);
    }
    cluster.wait_connected();
    let ids: Vec<&str> = ids.lines().collect();
    wait_for_success(&cluster, &ids);
    cluster.wait_digests(0);
}

#[test]
fn every_node_finds_a_job_right_after_its_submit() {
    let cluster = Cluster::start("read", 5, &["--slots", "0"]);
    for _ in 0..5 {
        let id = cluster.ok(&["submit", "--", "true"]);
        for node in cluster.ids() {
            let output = cluster.raftq(&["--addrs", cluster.addr(node), "get", id.trim()]);
            assert_eq!(output.status.code(), Some(0), "node {node}");
        }
    }
}

#[test]
fn sigterm_releases_jobs_without_using_an_attempt() {
    let mut cluster = Cluster::start("term", 3, &["--slots", "1", "--grace", "300ms"]);
    let file = cluster.dir().join("started");
    let script = format!("echo started >> '{}'; exec sleep 600", file.display());
    let ids: Vec<String> =
        (0..3).map(|_| cluster.ok(&["submit", "--", "sh", "-c", &script]).trim().into()).collect();
    // A job is `running` before its worker has received it.
    until("three started commands", || (lines(&file).len() >= 3).then_some(()));
    let running = until("three running jobs", || {
        let jobs: Vec<_> = ids.iter().map(|id| cluster.json(&["get", id])).collect();
        jobs.iter().all(|job| job["status"] == "running").then_some(jobs)
    });
    let leader = cluster.leader();
    let worker = format!("node-{leader}");
    let given = running.iter().find(|job| job["worker"] == worker.as_str()).unwrap();
    let other = running.iter().find(|job| job["worker"] != worker.as_str()).unwrap();
    assert_eq!(cluster.stop(leader), Some(0), "{}", cluster.log(leader));
    cluster.ok(&["cancel", other["id"].as_str().unwrap()]);
    let id = given["id"].as_str().unwrap();
    let after = until("running elsewhere", || {
        let job = cluster.json(&["get", id]);
        (job["status"] == "running" && job["worker"] != worker.as_str()).then_some(job)
    });
    assert_eq!(after["attempt"], 1, "{after}");
    for id in &ids {
        cluster.raftq(&["cancel", id]);
    }
}

#[test]
fn duplicate_process_and_wiped_directory_are_rejected() {
    let mut cluster = Cluster::start("identity", 3, &[]);
    cluster.ok(&["submit", "--wait", "--", "true"]);
    let output = cluster.node_command(1).arg("--slots").arg("0").output().unwrap();
    assert_ne!(output.status.code(), Some(0));
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(told.contains("in use") || told.contains("lock"), "{told}");

    cluster.wait_directories();
    let victim = cluster.ids().into_iter().find(|id| *id != cluster.leader()).unwrap();
    cluster.kill(victim);
    fs::rename(cluster.data(victim), cluster.dir().join("lost")).unwrap();
    cluster.spawn(victim);
    until("a refusal that names the directory", || {
        cluster.log(victim).contains("directory").then_some(())
    });
    cluster.ok(&["submit", "--wait", "--", "true"]);
    let status = until("a status", || cluster.status());
    let dead = status["nodes"].as_array().unwrap().iter().find(|n| n["id"] == victim).unwrap();
    let commit_index = status["commit_index"].as_u64().unwrap();
    assert!(dead["match_index"].as_u64().unwrap() < commit_index, "{status}");
}

#[test]
fn text_and_http_share_the_port_and_close_their_connections() {
    let cluster = Cluster::start("text", 3, &[]);
    let answer = cluster.text(1, "status\nnodes\njobs\n");
    assert!(answer.matches("\nOK\n").count() >= 2 && answer.ends_with("OK\n"), "{answer}");
    assert!(answer.contains("127.0.0.1"), "{answer}");
    let answer = cluster.text(2, "statsu\n");
    assert!(answer.contains("ERR "), "{answer}");
    for (path, status, word) in [
        ("/readyz", "200", ""),
        ("/healthz", "200", ""),
        ("/metrics", "200", "raftq_"),
        ("/nothing", "404", ""),
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        // A node is not ready during an election.
        let answer = until(path, || {
            Some(cluster.text(1, &request)).filter(|answer| !answer.starts_with("HTTP/1.1 503"))
        });
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {answer}");
        assert!(answer.contains(word), "{path}: {answer}");
    }
}

#[test]
fn garbage_on_the_port_causes_no_election() {
    let cluster = Cluster::start("noise", 3, &[]);
    repeat("keep the term under noise", 3, || keeps_its_term_under_noise(&cluster));
}

fn keeps_its_term_under_noise(cluster: &Cluster) -> Result<(), String> {
    let watchdog = Watchdog::start(cluster);
    let term = || until("a status", || cluster.status())["term"].clone();
    let before = term();
    let leader = cluster.leader();
    let silent: Vec<TcpStream> =
        (0..500).map(|_| TcpStream::connect(cluster.addr(leader)).unwrap()).collect();
    let mut noise = TcpStream::connect(cluster.addr(leader)).unwrap();
    let junk: Vec<u8> =
        (0..1_000_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    // The node may close the connection during the write.
    if noise.write_all(&junk).is_ok() {
        let mut rest = Vec::new();
        if noise.read_to_end(&mut rest).is_err() {
            eprintln!("the noisy connection was reset");
        }
    }
    let mut greedy = TcpStream::connect(cluster.addr(leader)).unwrap();
    greedy.write_all(b"\xc1RJQ\r\n\x1a\n\xff\xff\xff\xff\x01\x00\x00\x00").unwrap();
    cluster.ok(&["submit", "--wait", "--", "echo", "fine"]);
    drop(silent);
    watchdog.assert(term() == before, STALL, "there was an election")
}

#[test]
fn invalid_configuration_is_rejected_with_a_hint() {
    let dir = harness::scratch("config");
    let data = dir.join("data");
    let node = |args: &[&str]| {
        let output = Command::new(raftq_binary())
            .arg("node")
            .args(args)
            .arg("--data")
            .arg(&data)
            .output()
            .unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let good = ["--id", "1", "--listen", "127.0.0.1:1", "--peers"];
    for (peers, word) in [
        ("2=127.0.0.1:2", "is missing"),
        ("1=127.0.0.1:1,1=127.0.0.1:2", "twice"),
        ("1=nowhere", "HOST:PORT"),
    ] {
        let (code, told) = node(&[&good[..], &[peers]].concat());
        assert_eq!(code, Some(2), "{told}");
        assert!(told.contains(word), "{peers}: {told}");
    }
    let (code, told) = node(&["--id", "1", "--listen", "0.0.0.0:1", "--peers", "1=127.0.0.1:1"]);
    assert_eq!(code, Some(2), "{told}");
    assert!(told.contains("--insecure"), "{told}");
    fs::create_dir_all(&data).unwrap();
    fs::write(data.join("thesis.txt"), "mine").unwrap();
    let (code, told) = node(&[&good[..], &["1=127.0.0.1:1"]].concat());
    assert_eq!(code, Some(1), "{told}");
    assert!(fs::read_to_string(data.join("thesis.txt")).unwrap() == "mine");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_library_worker_completes_a_thousand_jobs_across_the_death_of_the_leader() {
    let mut cluster = Cluster::start("library worker", 3, &["--slots", "0"]);
    let seeds: Vec<String> = cluster.addrs().split(',').map(ToString::to_string).collect();
    let client = Client::builder().seeds(seeds).build().unwrap();
    let (stop, stopped) = futures::channel::oneshot::channel::<()>();
    let handled = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = Arc::clone(&handled);
    let worker = Worker::new(&client)
        .name("counter")
        .slots(16)
        .queue("count", move |context, payload| {
            let seen = Arc::clone(&seen);
            async move {
                assert!(seen.lock().unwrap().insert(context.fence()), "one token, one attempt");
                Ok::<_, String>(payload)
            }
        })
        .run_until(stopped.map(|_| ()));
    let running = async_std::task::spawn(worker);
    let line = "{\"queue\":\"count\",\"payload\":\"one\"}\n";
    let first = cluster.raftq_in(&["submit", "--batch", "-"], line.repeat(500).as_bytes());
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
    let leader = cluster.leader();
    cluster.kill(leader);
    let second = cluster.raftq_in(&["submit", "--batch", "-"], line.repeat(500).as_bytes());
    assert!(second.status.success(), "{}", String::from_utf8_lossy(&second.stderr));
    cluster.spawn(leader);
    let ids = [first.stdout, second.stdout].concat();
    let ids = String::from_utf8(ids).unwrap();
    let ids: Vec<&str> = ids.lines().collect();
    assert_eq!(ids.len(), 1000);
    wait_for_success(&cluster, &ids);
    stop.send(()).unwrap();
    let report = async_std::task::block_on(running).unwrap();
    assert!(report.finished >= 1000 - 16, "{report:?}");
    assert!(handled.lock().unwrap().len() >= 1000);
}

/// With the log index of a submit, a client can read the job from any node.
#[test]
fn submit_returns_its_log_index() {
    let cluster = Cluster::start("show-index", 3, &["--slots", "0"]);
    for _ in 0..5 {
        let output = cluster.raftq(&["submit", "--show-index", "--", "true"]);
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        let index = told.lines().find_map(|line| line.strip_prefix("raftq: index=")).unwrap();
        let id = String::from_utf8(output.stdout).unwrap();
        for node in cluster.ids() {
            let read = Command::new(raftq_binary())
                .args(["--addrs", cluster.addr(node), "get", "--min-index", index, id.trim()])
                .output()
                .unwrap();
            assert_eq!(read.status.code(), Some(0), "node {node}: {read:?}");
            // The job exists at that index, but not at the previous index.
            let index: u64 = index.parse().unwrap();
            for (index, is_there) in [(index, true), (index - 1, false)] {
                let at = format!("--at-index={index}");
                let list = Command::new(raftq_binary())
                    .args(["--addrs", cluster.addr(node), "list", "--json", &at])
                    .output()
                    .unwrap();
                let told = String::from_utf8_lossy(&list.stdout);
                assert!(list.status.success(), "node {node}: {list:?}");
                assert_eq!(told.contains(id.trim()), is_there, "node {node} as of {index}");
            }
        }
    }
    let told = cluster.json(&["submit", "--json", "--", "true"]);
    assert!(told["index"].as_u64().unwrap() > 0, "{told}");
}
