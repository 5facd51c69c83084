//! A command's output is printed whole, or the exit code says that it is not.

use serde_json::Value;

use super::commands::{Process, cluster, worker_token};
use super::run::bash;
use crate::support::gate::{Gate, submit};
use crate::support::harness::Cluster;

const LONG: &str = "seq 9000 >&2; seq 100000; echo warning >&2";

fn numbers(count: u32) -> String {
    (1..=count).map(|number| format!("{number}\n")).collect()
}

#[test]
fn long_output_is_complete_with_separate_streams() {
    let cluster = Cluster::start("whole output", 3, &[]);
    let (out, err) = (numbers(100_000), numbers(9000) + "warning\n");
    let waited = bash(&cluster, &format!("raftq submit --wait -- sh -c '{LONG}'"));
    assert!(waited == (0, out.clone(), err.clone()));
    let lines =
        format!("printf '%s\\n' '{LONG}' 'echo short' '{LONG}' | raftq submit --wait --lines");
    assert!(bash(&cluster, &lines) == (0, format!("{out}short\n{out}"), err.repeat(2)));
    let failed = bash(&cluster, "raftq submit --wait -- sh -c 'seq 100000; exit 1'");
    assert!((failed.0, &failed.1) == (8, &out));
    let job = cluster.ok(&["submit", "--json", "--wait", "--", "sh", "-c", LONG]);
    let job: Value = serde_json::from_str(&job).unwrap();
    assert!(job["stdout"] == out && job.get("output_cut").is_none());
    let id = job["id"].as_str().unwrap();
    assert!(bash(&cluster, &format!("raftq result {id}")) == (0, out.clone(), String::new()));
    assert!(cluster.json(&["result", id])["stdout"] == out);
    assert!(cluster.ok(&["logs", "-f", id]) == job["output"].as_str().unwrap());
    assert_eq!(job["output"].as_str().unwrap().len(), out.len() + err.len());
}

#[test]
fn incomplete_output_exits_with_1() {
    for keep in ["0", "1MiB"] {
        let cluster = Cluster::start("whole output missing", 1, &["--output-keep", keep]);
        let id = submit(&cluster, &[], "seq 400000");
        cluster.ok(&["wait", &id]);
        for line in [
            "submit --wait -- seq 400000",
            "submit --wait --json -- seq 400000",
            "submit --wait -- sh -c 'seq 400000 >&2'",
            "submit --wait --lines <<<$'seq 400000\\nfalse\\ntrue'",
            &format!("result {id}"),
            &format!("logs -f {id}"),
        ] {
            let (code, _, stderr) = bash(&cluster, &format!("raftq {line}"));
            assert!(code == 1 && stderr.contains("is incomplete"), "{keep}: {line}: {code}");
        }
    }
}

#[test]
fn output_of_each_attempt_can_be_read_and_followed() {
    let cluster = Cluster::start("whole output attempts", 1, &[]);
    let gate = Gate::new(&cluster, "gate");
    let first = submit(&cluster, &[], &gate.shell());
    let script = "case $RAFTQ_ATTEMPT in 1) seq 100000;; 2) echo two >&2;; 3) ;; \
                  *) echo last; exit;; esac; false";
    let id = submit(&cluster, &["--retries", "3", "--backoff", "0s", "--after", &first], script);
    let mut follower = Process::start(&cluster, "f.log", &["logs", "-f", "--json", &id], &[]);
    follower.wait_for("waiting for a worker");
    gate.open();
    assert_eq!(follower.exit_code(), Some(0));
    let log = std::fs::read_to_string(cluster.dir().join("f.log")).unwrap();
    let parts: Vec<Value> =
        log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    for (attempt, expected) in (1..).zip([numbers(100_000).as_str(), "two\n", "", "last\n"]) {
        let own = parts.iter().filter(|part| part["attempt"] == attempt);
        let followed: String = own.filter_map(|part| part["output"].as_str()).collect();
        assert!(followed == expected, "followed attempt {attempt}");
        assert!(cluster.ok(&["logs", "--attempt", &format!("{attempt}"), &id]) == expected);
    }
    assert_eq!(cluster.raftq(&["logs", "--attempt", "5", &id]).status.code(), Some(3));
}

#[test]
fn large_output_does_not_evict_the_output_of_another_job() {
    let cluster = Cluster::start("whole output noisy", 1, &["--output-keep", "2MiB"]);
    let quiet = submit(&cluster, &[], "seq 10000");
    cluster.ok(&["wait", &quiet]);
    cluster.ok(&["wait", &submit(&cluster, &[], "head -c 8000000 /dev/zero")]);
    assert!(cluster.ok(&["result", &quiet]) == numbers(10_000));
}

#[test]
fn job_token_reads_the_long_result_of_an_input() {
    let cluster = cluster("whole output token", 1);
    let (token, dir) = (worker_token(&cluster, "w"), cluster.dir().display().to_string());
    let args = ["worker", "--commands", "--name", "w", "--output-dir", &dir];
    let _worker = Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &token)]);
    let [input, other] = [(); 2].map(|()| submit(&cluster, &[], "seq 100000"));
    let script = format!(
        "for verb in result 'logs -f' 'logs --attempt 1'; do for id in {input} {other}; do \
         RAFTQ_TOKEN=invalid raftq $verb $id 2>/dev/null | wc -l; done; done"
    );
    cluster.ok(&["wait", &other]);
    let counts = cluster.ok(&["submit", "--wait", "--after", &input, "--", "sh", "-c", &script]);
    assert_eq!(counts, "100000\n0\n".repeat(3));
}
