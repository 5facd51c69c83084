//! The output and cleanup of `raftq bench` against real nodes. No test checks a speed.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

use crate::exclusive;
use crate::support::binary::raftq_binary;
use crate::support::harness::{self, Cluster, scratch, until};
use crate::support::ports::free_addr;
use crate::support::repeat::repeat;

fn raftq(args: &[&str]) -> Output {
    run_time_scaled(300, args)
}

/// Runs the program with benchmark seconds of this many milliseconds.
fn run_time_scaled(second_ms: u32, args: &[&str]) -> Output {
    let mut command = Command::new(raftq_binary());
    command.args(args).env("RAFTQ_TEST_BENCH_SECOND_MS", second_ms.to_string()).output().unwrap()
}

/// Runs a benchmark. One slow disk sync can outlast a short measurement, so a run that measured
/// nothing is repeated with full seconds.
fn measure(second_ms: u32, args: &[&str]) -> Output {
    let is_empty = |out: &Output| {
        let stdout = String::from_utf8_lossy(&out.stdout);
        String::from_utf8_lossy(&out.stderr).contains("no request completed")
            || stdout.contains("\"per_s\":0.0")
            || stdout.contains("\"p50_ms\":0.0,")
    };
    let mut runs = [second_ms, 1000, 1000, 1000].into_iter().map(|ms| run_time_scaled(ms, args));
    runs.find(|out| !is_empty(out)).unwrap_or_else(|| panic!("{args:?} measured nothing"))
}

/// The last line of stdout, as JSON.
fn last_object(out: &Output) -> Value {
    let stdout = String::from_utf8_lossy(&out.stdout);
    let stderr = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{}: {stdout}{stderr}", out.status);
    serde_json::from_str(stdout.lines().last().unwrap()).unwrap()
}

/// Checks the keys that every measurement reports.
fn check(object: &Value, what: &str) {
    assert_eq!(object["what"], what, "{object}");
    // An election on a busy machine causes errors, so their number is not checked.
    assert!(object["errors"].is_u64(), "{object}");
    for key in ["per_s", "p50_ms", "p99_ms"] {
        assert!(object[key].as_f64().unwrap() > 0.0, "{key} of {object}");
    }
}

#[test]
fn submit_bench_compares_with_the_baseline_and_leaves_no_pending_jobs() {
    let _part = exclusive::part();
    let cluster = Cluster::start("bench", 3, &["--slots", "0"]);
    let dir = scratch("bench-floor");
    let floor = dir.to_str().unwrap();
    let addrs = cluster.addrs();
    let load = ["--secs", "1", "--repeats", "1", "--json", "--addrs", &addrs, "--floor-dir", floor];
    for (what, more) in [("submit", "--in-flight=8"), ("batch", "--jobs=10")] {
        let object = last_object(&measure(300, &[&["bench", what, more], &load[..]].concat()));
        check(&object, what);
        let share = object["share_of_floor"].as_f64().unwrap();
        let (ours, floor) = (&object["per_s"], &object["floor"]["per_s"]);
        assert!(
            (share - ours.as_f64().unwrap() / floor.as_f64().unwrap()).abs() < 1e-9,
            "{object}"
        );
        assert!(object["syncs_per_job"].as_f64().unwrap() > 0.0, "{object}");
    }
    fs::remove_dir(&dir).expect("the floor has left nothing in it");
    assert_eq!(cluster.ok(&["list", "--status", "pending", "--json"]), "");
}

#[test]
fn plot_shows_every_load_level() {
    let _part = exclusive::part();
    let cluster = Cluster::start("bench-plot", 1, &["--slots", "0"]);
    let file = cluster.dir().join("latency.svg");
    let addrs = cluster.addrs();
    let plot = file.to_str().unwrap();
    let args = [
        "bench",
        "submit",
        "--secs",
        "1",
        "--repeats",
        "1",
        "--no-floor",
        "--plot",
        plot,
        "--addrs",
        &addrs,
    ];
    let out = measure(200, &args);
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let svg = fs::read_to_string(&file).unwrap();
    assert_eq!(svg.matches("<circle").count(), 16, "{svg}");
    let stderr = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(stderr.contains("1024 in flight: round 1 of 1"), "{stderr}");
}

#[test]
fn cycle_and_latency_benchmarks_run() {
    let _part = exclusive::part();
    let cluster = Cluster::start("bench-jobs", 3, &["--slots", "0"]);
    let addrs = cluster.addrs();
    for more in [["cycle", "--workers=2"], ["latency", "--rate=100"]] {
        let args = [&["bench"], &more[..], &["--secs", "1", "--json", "--addrs", &addrs]].concat();
        check(&last_object(&measure(300, &args)), more[0]);
    }
}

#[test]
fn failover_bench_loses_no_acknowledged_job() {
    let _part = exclusive::part();
    let dir = scratch("bench-failover");
    let args = [
        "bench",
        "failover",
        "--kills",
        "1",
        "--rate",
        "50",
        "--json",
        "--dir",
        dir.to_str().unwrap(),
    ];
    let object = last_object(&raftq(&args));
    check(&object, "failover");
    assert!(object["gap_worst_ms"].as_f64().unwrap() > 0.0, "{object}");
    assert!(object["acknowledged"].as_u64().unwrap() > 50, "{object}");
    fs::remove_dir(&dir).expect("the cluster has left nothing in it");
}

/// A running benchmark. Its stderr goes to a file, so that a test can read it during the run.
struct Bench {
    child: Child,
    said: PathBuf,
}

impl Bench {
    fn start(dir: &Path, args: &[&str]) -> Self {
        let said = dir.join(format!("{}.said", args[0]));
        let child = Command::new(raftq_binary())
            .arg("bench")
            .args(args)
            .stdout(Stdio::null())
            .stderr(File::create(&said).unwrap())
            .spawn()
            .unwrap();
        Self { child, said }
    }

    fn stderr_text(&self) -> String {
        fs::read_to_string(&self.said).unwrap()
    }

    /// Waits until it has `count` child processes, and returns their ids.
    fn children(&self, count: usize) -> Vec<String> {
        let children = format!("/proc/{0}/task/{0}/children", self.child.id());
        until("the processes of a bench", || {
            let known = fs::read_to_string(&children).unwrap_or_default();
            let known: Vec<String> = known.split_whitespace().map(str::to_owned).collect();
            (known.len() == count).then_some(known)
        })
    }

    fn signal(&self, signal: &str) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
    }

    /// Waits until it exits, and returns the exit code.
    fn end(&mut self) -> Option<i32> {
        until("the end of a bench", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        if self.child.kill().and_then(|()| self.child.wait()).is_err() || std::thread::panicking() {
            eprintln!("--- a bench said\n{}", self.stderr_text());
        }
    }
}

/// Waits until all these processes have exited. A zombie counts as exited.
fn until_ended(pids: &[String]) {
    until("the end of what a bench has started", || {
        let runs = |pid: &String| {
            let status = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            status.contains("(raftq)") && !status.contains(") Z ")
        };
        (!pids.iter().any(runs)).then_some(())
    });
}

fn entries(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Lists the unfinished jobs of a benchmark.
fn unfinished_jobs(cluster: &Cluster) -> String {
    let list = |status| cluster.ok(&["list", "--queue", "bench", "--status", status, "--json"]);
    list("pending") + &list("running")
}

fn wait_for_jobs(cluster: &Cluster) {
    let first = ["list", "--queue", "bench", "--limit", "1", "--json"];
    until("a job of a bench", || (!cluster.ok(&first).is_empty()).then_some(()));
}

#[test]
fn stopped_bench_cancels_jobs_and_stops_its_baseline() {
    let _part = exclusive::part();
    let dir = scratch("bench-stopped");
    let floor = dir.join("floor");
    for (args, floor_nodes, signal, code) in [
        (&["submit", "--repeats=2"][..], 1, "-INT", 130),
        (&["batch", "--jobs=10"], 1, "-TERM", 143),
        (&["cycle", "--workers=2"], 0, "-INT", 130),
        (&["latency", "--rate=500"], 0, "-TERM", 143),
    ] {
        let cluster = Cluster::start("bench-stopped", 1, &["--slots", "0"]);
        let addrs = cluster.addrs();
        let mut args = [args, &["--secs", "600", "--addrs", &addrs]].concat();
        if floor_nodes > 0 {
            args.extend(["--floor-dir", floor.to_str().unwrap()]);
        }
        let mut bench = Bench::start(&dir, &args);
        wait_for_jobs(&cluster);
        let children = bench.children(floor_nodes);
        bench.signal(signal);
        assert_eq!(bench.end(), Some(code), "{args:?}");
        assert_eq!(unfinished_jobs(&cluster), "", "{args:?}");
        assert!(!bench.stderr_text().contains("Left behind"), "{args:?}");
        until_ended(&children);
        if floor_nodes > 0 {
            assert_eq!(entries(&floor), [""; 0], "{args:?}");
        }
    }
    fs::remove_dir_all(&dir).unwrap();
}

/// A cluster keeps a limited number of finished jobs, and purges the oldest from any queue.
#[test]
fn bench_does_not_evict_finished_jobs_of_other_queues() {
    let _part = exclusive::part();
    let cluster = Cluster::start("bench-keeps", 1, &["--slots", "1", "--finished-keep", "5000"]);
    let (dir, addrs) = (scratch("bench-keeps"), cluster.addrs());
    let mine = cluster.ok(&["submit", "--", "echo", "mine"]);
    cluster.ok(&["wait", mine.trim()]);
    let load = ["--secs", "2", "--json", "--addrs", &addrs];
    for args in
        [&["batch", "--no-floor", "--repeats=1"][..], &["cycle"], &["latency", "--rate=500"]]
    {
        last_object(&measure(300, &[&["bench"], args, &load].concat()));
        assert_eq!(cluster.ok(&["result", mine.trim()]), "mine\n", "{args:?}");
    }
    // An interrupted benchmark must not evict them either.
    let args = ["batch", "--no-floor", "--secs", "600", "--addrs", &addrs];
    let mut bench = Bench::start(&dir, &args);
    until("more jobs than are kept", || {
        let queues = cluster.ok(&["queue", "list", "--json"]);
        let bench = queues.lines().find(|queue| queue.contains("\"bench\""))?;
        let bench: Value = serde_json::from_str(bench).unwrap();
        (bench["pending"].as_u64()? > 6000).then_some(())
    });
    bench.signal("-INT");
    assert_eq!(bench.end(), Some(130));
    assert_eq!(cluster.ok(&["result", mine.trim()]), "mine\n");
    assert_eq!(cluster.ok(&["list", "--queue", "bench", "--json"]), "", "nothing is left of it");
    drop(bench);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn a_bench_whose_leader_is_killed_cancels_its_jobs() {
    let _part = exclusive::part();
    repeat("kill the leader of a benchmark", 3, check_cancel_after_leader_kill);
}

/// Returns `Err` if there was an election before the kill. The benchmark may then be connected to
/// a follower.
fn check_cancel_after_leader_kill() -> Result<(), &'static str> {
    let mut cluster = Cluster::start("bench-broken", 3, &["--slots", "0"]);
    let before = until("a leader", || cluster.status());
    let (dir, addrs) = (scratch("bench-broken"), cluster.addrs());
    let floor = dir.join("floor");
    let args = ["submit", "--secs", "600", "--addrs", &addrs, "--floor-dir"];
    let mut bench = Bench::start(&dir, &[&args[..], &[floor.to_str().unwrap()]].concat());
    wait_for_jobs(&cluster);
    if until("a leader", || cluster.status())["term"] != before["term"] {
        drop(bench);
        // The baseline process may still be writing to the directory.
        fs::remove_dir_all(&dir).ok();
        return Err("there was an election before the kill");
    }
    cluster.kill(usize::try_from(before["leader"].as_u64().unwrap()).unwrap());
    assert_eq!(bench.end(), Some(1));
    assert!(!bench.stderr_text().contains("Left behind"));
    assert_eq!(unfinished_jobs(&cluster), "");
    assert_eq!(entries(&floor), [""; 0]);
    fs::remove_dir_all(&dir).unwrap();
    Ok(())
}

#[test]
fn second_signal_exits_immediately_and_explains_the_cleanup() {
    let _part = exclusive::part();
    let cluster = Cluster::start("bench-hurried", 1, &["--slots", "0"]);
    let (dir, addrs) = (scratch("bench-hurried"), cluster.addrs());
    let args = ["submit", "--secs", "600", "--timeout", "600s", "--addrs", &addrs, "--floor-dir"];
    let mut bench = Bench::start(&dir, &[&args[..], &[dir.to_str().unwrap()]].concat());
    wait_for_jobs(&cluster);
    let children = bench.children(1);
    // A frozen node does not respond to the cancel requests.
    cluster.signal(1, "STOP");
    bench.signal("-TERM");
    until("its word that it stops", || bench.stderr_text().contains("stopping").then_some(()));
    bench.signal("-INT");
    assert_eq!(bench.end(), Some(143));
    let said = bench.stderr_text();
    until_ended(&children);
    assert!(!entries(&dir).iter().any(|name| name.starts_with("raftq-floor")), "{said}");
    cluster.signal(1, "CONT");
    assert_ne!(unfinished_jobs(&cluster), "");
    assert!(said.contains("Left behind"), "{said}");
    let advice = said.lines().find(|line| line.contains("xargs")).unwrap();
    let program = format!("raftq() {{ {} \"$@\"; }}; ", harness::quoted(raftq_binary()));
    // The node only now processes the submits that it received while it was frozen.
    until("nothing is left", || {
        let done = Command::new("sh").args(["-c", &format!("{program}{advice}")]).output().unwrap();
        assert!(done.status.success(), "{advice}");
        unfinished_jobs(&cluster).is_empty().then_some(())
    });
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn stopped_failover_bench_cleans_up() {
    let _part = exclusive::part();
    for (signal, code) in [("-INT", 130), ("-TERM", 143)] {
        let dir = scratch("bench-failover-stopped");
        let data = dir.join("data");
        let mut bench = Bench::start(&dir, &["failover", "--dir", data.to_str().unwrap()]);
        let nodes = bench.children(3);
        bench.signal(signal);
        assert_eq!(bench.end(), Some(code));
        until_ended(&nodes);
        assert_eq!(entries(&data), [""; 0]);
        fs::remove_dir_all(&dir).unwrap();
    }
}

#[test]
fn killed_bench_leaves_no_nodes_and_the_next_run_removes_its_data() {
    let _part = exclusive::part();
    let dir = scratch("bench-killed");
    let data = dir.join("data");
    let at = data.to_str().unwrap();
    let mut killed = Bench::start(&dir, &["failover", "--dir", at]);
    let nodes = killed.children(3);
    let dead = entries(&data);
    killed.signal("-KILL");
    assert_eq!(killed.end(), None);
    until_ended(&nodes);
    assert_eq!(entries(&data), dead);

    let living = Bench::start(&dir, &["failover", "--dir", at]);
    living.children(3);
    let now = entries(&data);
    assert!(now.len() == 1 && now != dead, "{now:?} after {dead:?}");
    let kept = entries(&data.join(&now[0]));
    let mut other = Bench::start(&dir, &["failover", "--dir", at]);
    other.children(3);
    let left = entries(&data.join(&now[0]));
    assert!(kept.iter().all(|name| left.contains(name)), "{left:?} of {kept:?} of one that lives");
    other.signal("-INT");
    assert_eq!(other.end(), Some(130));
    assert_eq!(entries(&data), now);
    drop(living);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn invalid_bench_arguments_are_reported() {
    let _part = exclusive::part();
    let nobody = free_addr();
    for (args, code, word) in [
        (&["bench", "submit", "--payload", "1GiB"][..], 2, "at most"),
        (&["bench", "submit", "--in-flight", "0"][..], 2, "1..=4096"),
        (
            &["bench", "submit", "--addrs", nobody.as_str(), "--timeout", "1s"][..],
            4,
            nobody.as_str(),
        ),
        (&["bench", "floor", "--floor-dir", "/proc/nowhere"][..], 1, "--floor-dir"),
        (&["bench", "batch", "--payload", "64KiB"][..], 2, "--jobs 31"),
    ] {
        let out = raftq(args);
        let stderr = String::from_utf8_lossy(&out.stderr);
        assert_eq!(out.status.code(), Some(code), "{args:?}: {stderr}");
        assert!(stderr.contains(word), "{args:?}: {stderr}");
    }
}
