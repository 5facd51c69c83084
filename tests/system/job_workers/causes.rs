//! The `cause` of a failed attempt, against a real node.

use serde_json::Value;

use crate::support::gate::{Gate, runner, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http;

fn finished(cluster: &Cluster, id: &str) -> Value {
    until("the job has finished", || {
        Some(cluster.json(&["get", id])).filter(|job| !job["finished_ms"].is_null())
    })
}

#[test]
fn each_kind_of_job_failure_reports_its_cause() {
    let cluster = Cluster::start("causes", 1, &["--slots", "8", "--resource", "mem=1GiB"]);
    let failed = submit(&cluster, &[], "exit 3");
    let cancelled = submit(&cluster, &["--delay", "1h"], "true");
    cluster.ok(&["cancel", &cancelled]);
    let large = "dd if=/dev/zero bs=80M count=1 iflag=fullblock | sleep 600";
    for (cause, id) in [
        ("signal", submit(&cluster, &[], "kill -USR1 $$")),
        ("timeout", submit(&cluster, &["--job-timeout", "100ms"], "sleep 600")),
        ("out_of_memory", submit(&cluster, &["--need", "mem=20MiB"], large)),
        ("start_failed", submit(&cluster, &["--chdir", "/no/such/dir"], "true")),
        ("expired", submit(&cluster, &["--tag", "absent", "--ttl", "1s"], "true")),
        ("prerequisite", submit(&cluster, &["--after", &failed], "true")),
        ("prerequisite", cluster.ok(&["submit", "--array", "1-2", "--", "false"]).trim().into()),
        ("exit_code", failed),
        ("cancelled", cancelled),
    ] {
        let job = finished(&cluster, &id);
        assert_eq!(job["cause"], cause, "{job}");
        assert_eq!(
            http::get(cluster.addr(1), &format!("/api/v1/jobs/{id}")).json()["cause"],
            cause
        );
    }
}

#[test]
fn earlier_attempt_keeps_its_failure_cause_in_the_timeline() {
    let cluster = Cluster::start("causes retry", 1, &[]);
    let gate = Gate::new(&cluster, "gate");
    let script = format!("[ $RAFTQ_ATTEMPT = 2 ] || exit 3; {}", gate.shell());
    let id = submit(&cluster, &["--retries", "1", "--backoff", "10ms"], &script);
    runner(&cluster, &id, 2);
    assert_eq!(cluster.json(&["get", &id])["cause"], "exit_code");
    gate.open();
    let job = finished(&cluster, &id);
    let events = job["timeline"].as_array().unwrap();
    let causes: Vec<_> = events.iter().filter_map(|event| event["cause"].as_str()).collect();
    assert_eq!((job.get("cause"), causes), (None, vec!["exit_code"]), "{job}");
}
