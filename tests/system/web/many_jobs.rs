//! Lists and gauges of a queue that other queues outnumber.

use serde_json::{Value, json};

use super::waits_and_saves::Rig;
use crate::support::http::{call, get, leader_metrics};

#[test]
fn page_is_empty_only_if_no_further_job_matches() {
    let rig = Rig::start("web deep pages");
    let id = rig.submit();
    let fence = rig.reserve(&id);
    rig.wait_for(&id, &fence, "approval", false);
    rig.post("workers/w:report", &json!({"jobs": [{"id": id, "fence": fence, "error": "waits"}]}));
    let others = "{\"payload\":\"y\"}\n".repeat(51_000);
    assert!(rig.cluster.raftq_in(&["submit", "--batch", "-"], others.as_bytes()).status.success());
    let page =
        |query| call(rig.cluster.addr(1), "GET", &format!("jobs?{query}"), &Value::Null).json();
    for query in ["queue=q", "signal=approval", "text=x", "queue=q&by_submission=true"] {
        assert_eq!(page(query)["jobs"][0]["id"], id, "{query}");
    }
    for path in ["/jobs?wait=signal", "/jobs?queue=q"] {
        assert!(get(rig.cluster.addr(1), path).text().contains(&id), "{path}");
    }
    let none = page("signal=other");
    assert_eq!((&none["jobs"], &none["next"]), (&json!([]), &Value::Null));
}

#[test]
fn every_queue_with_ready_or_running_jobs_has_its_gauges() {
    let rig = Rig::start("web gauges");
    rig.reserve(&rig.submit());
    let jobs = (0..150).flat_map(|number| {
        let delayed = json!({"queue": format!("idle{number}"), "payload": "x", "in": "1d"});
        [delayed, json!({"queue": format!("ready{number}"), "payload": "x"})]
    });
    let lines: String = jobs.map(|job| job.to_string() + "\n").collect();
    assert!(rig.cluster.raftq_in(&["submit", "--batch", "-"], lines.as_bytes()).status.success());
    let metrics = leader_metrics(rig.cluster.addr(1));
    assert!(metrics.contains("raftq_queue_running{queue=\"q\"} 1\n"), "{metrics}");
    assert_eq!(metrics.matches("raftq_queue_ready{queue=\"ready").count(), 150);
    assert_eq!(metrics.matches("raftq_queue_ready{queue=\"idle").count(), 100);
}
