//! What the commands and the log say when retention purges jobs.

use std::process::Output;

use serde_json::json;

use crate::support::harness::{Cluster, until};

fn failed(cluster: &Cluster) -> usize {
    cluster.ok(&["list", "--status", "failed", "--limit", "1000", "--json"]).lines().count()
}

/// Starts a node with 200 failed jobs of about 3 KB in the queue `q`.
fn with_failed_jobs(name: &str) -> Cluster {
    let cluster = Cluster::start(name, 1, &["--slots", "0"]);
    let lines = format!("echo {}\n", "x".repeat(3000)).repeat(200);
    let submit = ["submit", "--queue", "q", "--ttl", "1ms", "--lines", "-"];
    assert!(cluster.raftq_in(&submit, lines.as_bytes()).status.success());
    until("the failures", || (failed(&cluster) == 200).then_some(()));
    cluster
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into()
}

/// Adds up the counts in the node's log lines that give this cause.
fn logged(cluster: &Cluster, cause: &str) -> u64 {
    let count =
        |line: &str| line.split_once("purged ")?.1.split_once(" failed")?.0.parse::<u64>().ok();
    cluster.log(1).lines().filter(|line| line.contains(cause)).filter_map(count).sum()
}

#[test]
fn purge_count_matches_in_dry_run_output_and_log() {
    for change in [
        &["cluster", "limits", "--dead-bytes", "50000"][..],
        &["cluster", "limits", "--resident-max", "1MiB"],
        &["queue", "retain", "q", "--dead-count", "7"],
    ] {
        let cluster = with_failed_jobs("purge-report");
        let settings = || (cluster.ok(&["cluster", "limits"]), cluster.ok(&["queue", "list"]));
        let before = settings();
        let preview = cluster.json(&[change, &["--dry-run"]].concat());
        let purged = preview["purge"]["failed"].as_u64().unwrap();
        assert!((100..200).contains(&purged), "{preview}");
        assert_eq!(settings(), before);

        let output = cluster.raftq(change);
        assert!(output.status.success(), "{output:?}");
        assert!(stderr(&output).contains(&format!("purging {purged} failed jobs")), "{output:?}");
        until("the log line", || (logged(&cluster, "retention limit") == purged).then_some(()));
        assert_eq!(failed(&cluster) as u64, 200 - purged);
        cluster.ok(&["dead", "purge", "--all"]);
        until("the log line", || (logged(&cluster, "on request") == 200 - purged).then_some(()));
    }
}

/// The log's clock stands still while nothing is written.
#[test]
fn dry_run_uses_current_job_ages_on_an_idle_cluster() {
    let cluster = with_failed_jobs("purge-age");
    let all = json!({"completed": 0, "cancelled": 0, "failed": 200, "more": false});
    let preview = || cluster.json(&["cluster", "limits", "--dead-age", "1s", "--dry-run"]);
    until("the jobs to age", || (preview()["purge"] == all).then_some(()));
}

#[test]
fn retry_warns_only_if_inputs_were_purged() {
    let cluster = Cluster::start("retry-inputs", 1, &["--finished-keep", "0"]);
    let submit = |args: &[&str]| cluster.ok(&[&["submit"], args].concat()).trim().to_owned();
    let first = submit(&["--in", "1h", "--", "echo", "result"]);
    let second = submit(&["--after", &first, "--after-failed", "run", "--", "false"]);
    cluster.ok(&["cancel", &first]);
    let retry = |picked: &str| {
        assert_eq!(cluster.raftq(&["wait", &second]).status.code(), Some(8));
        stderr(&cluster.raftq(&["dead", "retry", picked]))
    };
    assert!(!retry("--all").contains("input"));
    cluster.ok(&["dead", "purge", "--cancelled", &first]);
    for picked in ["--all", &second] {
        let warning = retry(picked);
        assert!(warning.contains(&format!("1 input of job {second} was purged")), "{warning}");
    }
}
