//! The jobs of a killed worker restart within 5 s, which needs the CPU time for their commands.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use crate::exclusive;
use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};
use crate::support::repeat::repeat;
use crate::support::service::Running;
use crate::support::watchdog::{STALL, Watchdog};

const JOBS: usize = 50;

/// A leader that stalls for this long starts all leases again.
const LEADER_STALL: Duration = Duration::from_millis(500);

#[test]
fn fifty_jobs_of_a_killed_worker_are_reassigned_within_five_seconds() {
    let _machine = exclusive::machine();
    repeat("reassign fifty jobs within 5 s", 3, reassign_fifty_jobs);
}

fn reassign_fifty_jobs() -> Result<(), String> {
    let cluster = Cluster::start("worker kill", 3, &["--slots", "0"]);
    let watchdog = Watchdog::start(&cluster);
    let pids = cluster.dir().join("pids");
    fs::create_dir(&pids).unwrap();
    let log = || fs::read_to_string(cluster.dir().join("workers.log")).unwrap();
    // A live worker that loses its lease uses up further attempts.
    let has_lost_lease = || log().contains("abandoned");
    let await_starts = |attempt| {
        until("fifty commands have started", || {
            Some(pid_files(&pids, attempt)).filter(|it| it.len() == JOBS || has_lost_lease())
        })
    };
    let term = || until("a status", || cluster.status())["term"].clone();
    let term_before = term();

    let first = start_worker(&cluster, "first");
    let jobs = "{\"queue\":\"q\",\"payload\":\"x\"}\n".repeat(JOBS);
    let output = cluster.raftq_in(&["submit", "--batch", "-"], jobs.as_bytes());
    assert!(output.status.success(), "{output:?}");
    let first_attempts = await_starts("1");
    let _second = start_worker(&cluster, "second");
    until("both workers are live", || {
        (cluster.ok(&["workers", "--json"]).matches("\"state\":\"live\"").count() == 2)
            .then_some(())
    });
    let killed = SystemTime::now();
    drop(first);
    // The times of the files do not include this thread's own delays.
    let starts = await_starts("2").into_iter().map(|it| it.metadata().unwrap().modified().unwrap());
    let took = starts.max().and_then(|last| last.duration_since(killed).ok()).unwrap_or_default();
    let survivors: Vec<_> = first_attempts.iter().filter(|file| is_running(file)).collect();
    let running = cluster.ok(&["list", "--status", "running", "--worker", "second", "--json"]);

    // A new leader also starts all leases again.
    let stall_min = if term() == term_before { LEADER_STALL } else { STALL };
    let failure = format!("reassignment took {took:?}, and the workers logged:\n{}", log());
    watchdog.assert(took < Duration::from_secs(5) && !has_lost_lease(), stall_min, &failure)?;
    assert!(survivors.is_empty(), "the guard has not killed {survivors:?}");
    assert_eq!(running.lines().count(), JOBS);
    assert_eq!(running.matches("\"attempt\":2,").count(), JOBS, "one attempt was used up, no more");
    Ok(())
}

/// Starts a worker whose commands write their PIDs to `pids/JOB.ATTEMPT`.
fn start_worker(cluster: &Cluster, name: &str) -> Running {
    let log = File::options().create(true).append(true).open(cluster.dir().join("workers.log"));
    let script = "echo $$ > pids/$RAFTQ_JOB_ID.$RAFTQ_ATTEMPT; exec sleep 600";
    let mut command = Command::new(raftq_binary());
    command.args(["--addrs", &cluster.addrs(), "worker", "--queue", "q", "--name", name]);
    command.args(["--slots", &JOBS.to_string(), "--exec", "sh", "-c", script]);
    command.current_dir(cluster.dir()).stdin(Stdio::null()).stdout(Stdio::null());
    Running(command.stderr(log.unwrap()).spawn().unwrap())
}

/// Returns the files of one attempt. The shell creates a file before it writes the PID.
fn pid_files(dir: &Path, attempt: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files
        .filter(|it| it.extension().unwrap() == attempt && it.metadata().unwrap().len() > 0)
        .collect()
}

/// A zombie has no environment, and a process that has reused the PID has another one.
fn is_running(pid_file: &Path) -> bool {
    let pid = fs::read_to_string(pid_file).unwrap();
    let environment = fs::read(format!("/proc/{}/environ", pid.trim())).unwrap_or_default();
    String::from_utf8_lossy(&environment).contains(pid_file.file_stem().unwrap().to_str().unwrap())
}
