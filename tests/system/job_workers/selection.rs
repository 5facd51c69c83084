//! Command workers with `--queue` and `--dedicated`, against real nodes.

use std::fs;

use serde_json::json;

use super::commands::{Process, cluster, result, worker_token, workers};
use crate::support::harness::{Cluster, until};
use crate::support::http;

/// Submits a command that prints its queue. Returns its id and the warnings.
fn submit(cluster: &Cluster, flags: &[&str]) -> (String, String) {
    let command = ["--", "printenv", "RAFTQ_QUEUE"];
    let output = cluster.raftq(&[&["submit"], flags, &command].concat());
    assert!(output.status.success());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    (text(&output.stdout), text(&output.stderr))
}

#[test]
fn dedicated_worker_runs_only_jobs_matching_its_queues_and_tags() {
    let cluster = cluster("selection", 1);
    let config = cluster.dir().join("worker.toml");
    let keys = "commands = true\nqueue = [\"a\", \"b\"]\ndedicated = true\ntag = [\"gpu\"]\n";
    fs::write(&config, keys).unwrap();
    let args = ["worker", "--config", config.to_str().unwrap(), "--name", "w"];
    let token = worker_token(&cluster, "w");
    let _worker = Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &token)]);
    let listed = until("the worker has registered", || workers(&cluster).pop());
    assert_eq!((&listed["queues"], &listed["dedicated"]), (&json!(["a", "b"]), &json!(true)));
    assert!(cluster.ok(&["workers"]).contains("commands of a,b (dedicated)"));
    assert!(http::get(cluster.addr(1), "/workers").text().contains("(commands, dedicated)"));

    let mut waiting = Vec::new();
    for (flags, why) in [
        (&["--queue", "c", "--tag", "gpu"][..], "worker w does not serve queue 'c'"),
        (&["--queue", "a"], "worker w runs only jobs that ask for its tags or resources"),
    ] {
        let (job, warning) = submit(&cluster, flags);
        // The submit of a plain command asks nothing about workers.
        assert_eq!(warning.contains(why), flags.contains(&"--tag"), "{warning}");
        waiting.push((job, why));
    }
    let (job, warning) = submit(&cluster, &["--queue", "b", "--tag", "gpu"]);
    assert_eq!((result(&cluster, &job).as_str(), warning.as_str()), ("b\n", ""));
    for (job, why) in waiting {
        let reasons = cluster.ok(&["why", "--json", &job]);
        assert!(reasons.contains("workers_kept_for_others") && reasons.contains(why), "{reasons}");
        let overview = http::get(cluster.addr(1), "/").text();
        assert!(overview.contains(why), "{overview}");
    }
}
