//! How a hanging cron reaches its operator: the failure command, the CLI, pages and metrics.

use crate::support::harness::{Cluster, until};
use crate::support::http::get;

#[test]
fn stalled_cron_and_failing_on_failure_command_are_reported() {
    let cluster = Cluster::start("cron stall", 1, &["--slots", "2"]);
    cluster.ok(&["queue", "limit", "default", "1"]);
    let add = ["cron", "add", "bk", "@every 1s", "--unique", "bk", "--on-failure"];
    cluster
        .ok(&[&add[..], &["echo $RAFTQ_FAILED_JOB; cat; exit 7", "--", "sleep", "600"]].concat());
    let show = || cluster.json(&["cron", "show", "bk"]);
    let cron = until("the failure command", || {
        Some(show()).filter(|it| it["on_failure_outcome"]["exit_code"] == 7)
    });
    assert!(cron["stalled_since_ms"].is_u64() && cron["last_success_ms"].is_null());
    let report = cluster.json(&["get", cron["on_failure_outcome"]["job"].as_str().unwrap()]);
    let start = format!("{}\nCron bk has stalled", cron["last_job"].as_str().unwrap());
    assert!(report["output"].as_str().unwrap().starts_with(&start), "{report}");

    let pages = ["/", "/crons", "/crons/bk"].map(|path| get(cluster.addr(1), path).text());
    let printed = [cluster.ok(&["cron", "list"]), cluster.ok(&["cron", "show", "bk"])];
    for text in pages.iter().chain(&printed).map(|text| text.to_lowercase()) {
        assert!(text.contains("stalled") && text.contains("failed with exit code 7"), "{text}");
    }
    let metrics = until("the leader's metrics", || {
        Some(get(cluster.addr(1), "/metrics").text()).filter(|it| it.contains("cron=\"bk\""))
    });
    let value = |name: &str| -> u64 {
        let series = format!("raftq_cron_{name}{{cron=\"bk\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
    };
    assert_eq!(["stalled", "on_failure_errors", "last_success_seconds"].map(value), [1, 1, 0]);
    assert!(value("refused_slots") >= 3 && value("consecutive_lost_slots") >= 3);

    cluster.ok(&[&add[..], &["true", "--replace", "--", "sleep", "600"]].concat());
    assert!(show()["on_failure_outcome"].is_null());
}

#[test]
fn on_failure_command_waiting_for_a_slot_is_shown_as_pending() {
    let cluster = Cluster::start("cron slots", 1, &["--slots", "1"]);
    let add = ["cron", "add", "bk", "@every 1s", "--unique", "bk", "--on-failure", "true"];
    cluster.ok(&[&add[..], &["--", "sleep", "600"]].concat());
    let show = || cluster.json(&["cron", "show", "bk"]);
    let key = "on_failure_pending_since_ms";
    let cron = until("a pending command", || Some(show()).filter(|it| it[key].is_u64()));
    assert_eq!(get(cluster.addr(1), "/api/v1/crons/bk").json()[key], cron[key]);
    assert!(cluster.ok(&["cron", "list"]).contains("on-failure command pending since"));
    assert!(cluster.ok(&["cron", "show", "bk"]).contains("on-failure  pending since"));
    let wait_errors = |count: u64| {
        let line = format!("raftq_cron_on_failure_errors{{cron=\"bk\"}} {count}\n");
        until(&line, || get(cluster.addr(1), "/metrics").text().find(&line));
    };
    wait_errors(1);

    cluster.ok(&["cron", "pause", "bk"]);
    cluster.ok(&["cancel", cron["last_job"].as_str().unwrap()]);
    wait_errors(0);
    assert!(show()[key].is_null());
}
