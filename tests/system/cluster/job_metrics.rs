//! The metrics of finished jobs and attempts.

use serde_json::json;

use crate::support::harness::{Cluster, until};
use crate::support::http;

const FINISHED: &str = "raftq_jobs_finished_total";
const PROMETHEUS: &[&str] = &["X-Prometheus-Scrape-Timeout-Seconds: 10"];

/// Returns a page with the job metrics, which a node omits while its Raft thread is slow.
fn scrape(cluster: &Cluster, node: usize, headers: &[&str]) -> String {
    until("the job metrics", || {
        let page = http::request(cluster.addr(node), "GET", "/metrics", headers, "").text();
        page.contains(FINISHED).then_some(page)
    })
}

/// Returns the values of the series that start with `prefix`.
fn values(page: &str, prefix: &str) -> Vec<f64> {
    let lines = page.lines().filter(|line| line.starts_with(prefix));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
}

/// Returns a task's completed, failed and cancelled jobs, failed attempts, and timed attempts.
fn totals(page: &str, queue: &str, task: &str) -> Vec<f64> {
    [FINISHED, "raftq_attempts_failed_total", "raftq_attempt_duration_seconds_count"]
        .iter()
        .flat_map(|name| values(page, &format!("{name}{{queue=\"{queue}\",task=\"{task}\"")))
        .collect()
}

fn finished_on(cluster: &Cluster, node: usize) -> f64 {
    values(&scrape(cluster, node, &[]), FINISHED).iter().sum()
}

/// Submits one job for each task, and waits until they have all expired.
fn expire(cluster: &Cluster, tasks: impl IntoIterator<Item = impl ToString>) {
    let line = |task| json!({"payload": "x".repeat(1000), "meta": {"task": task}}).to_string();
    let lines: Vec<String> = tasks.into_iter().map(|task| line(task.to_string())).collect();
    let submit = ["submit", "--ttl", "1ms", "--batch", "-"];
    let output = cluster.raftq_in(&submit, lines.join("\n").as_bytes());
    assert!(output.status.success(), "{output:?}");
    until("the expiry", || {
        cluster.ok(&["list", "--status", "pending", "--json"]).is_empty().then_some(())
    });
}

#[test]
fn every_finished_job_is_counted_even_if_purged_immediately() {
    let cluster = Cluster::start("job metrics", 1, &["--slots", "4"]);
    cluster.ok(&["cluster", "limits", "--finished-keep", "0", "--dead-bytes", "0"]);
    let submit = |task: &str, options: &[&str], script: &str| {
        let start = ["submit", "--meta", &format!("task={task}"), "--backoff", "1ms"];
        let command = ["--lease", "10m", "--", "sh", "-c", script];
        cluster.ok(&[&start, options, &command].concat()).trim().to_owned()
    };
    cluster.ok(&["submit", "--queue", "plain", "--lease", "10m", "--", "sleep", "0.3"]);
    submit("fails", &["--retries", "2"], "false");
    submit("recovers", &["--retries", "2"], "test $RAFTQ_ATTEMPT = 2");
    submit("postpones", &[], "test $RAFTQ_ATTEMPT = 2 || exit 75");
    submit("array", &["--array", "1-3"], "true");
    submit("expires", &["--ttl", "1ms", "--tag", "absent"], "true");
    let id = submit("cancelled", &[], "sleep 600");
    until("the start", || (cluster.json(&["get", &id])["status"] == "running").then_some(()));
    cluster.ok(&["cancel", &id]);
    until("the purge", || cluster.ok(&["list", "--json"]).is_empty().then_some(()));

    let page = scrape(&cluster, 1, &[]);
    for (queue, task, expected) in [
        ("plain", "", [1, 0, 0, 0, 1]),
        ("default", "fails", [0, 1, 0, 3, 3]),
        ("default", "recovers", [1, 0, 0, 1, 2]),
        ("default", "postpones", [1, 0, 0, 0, 1]),
        ("default", "array", [3, 0, 0, 0, 3]),
        ("default", "expires", [0, 1, 0, 0, 0]),
        ("default", "cancelled", [0, 0, 1, 0, 0]),
    ] {
        assert_eq!(totals(&page, queue, task), expected.map(f64::from), "{task}");
    }
    let duration = |part: &str, more: &str| {
        let labels = format!("queue=\"plain\",task=\"\"{more}");
        values(&page, &format!("raftq_attempt_duration_seconds_{part}{{{labels}}}"))
    };
    assert_eq!(duration("bucket", ",le=\"0.1\""), [0.0]);
    assert_eq!(duration("bucket", ",le=\"300\""), [1.0]);
    assert!((0.1..300.0).contains(&duration("sum", "").iter().sum::<f64>()), "{page}");
}

#[test]
fn job_is_counted_once_across_leader_changes_snapshots_and_restarts() {
    let flags = ["--slots", "0", "--log-keep", "64KiB", "--snapshot-at", "128KiB"];
    let mut cluster =
        Cluster::start("job metrics", 3, &[&flags[..], &["--segment", "64KiB"]].concat());
    let wait_sum = |cluster: &Cluster, jobs: f64| {
        let sum = || cluster.ids().into_iter().map(|id| finished_on(cluster, id)).sum::<f64>();
        assert_eq!(until("the total", || Some(sum()).filter(|it| *it >= jobs)), jobs);
    };
    cluster.kill(3);
    // Enough log to leave node 3 behind a snapshot. It lacks at least the first of these entries.
    expire(&cluster, ["charge"; 200]);
    let missed = cluster.text_value(cluster.leader(), "raft", "applied_index").unwrap();
    (1..10).for_each(|_| expire(&cluster, ["charge"; 200]));
    for id in [1, 2] {
        cluster.wait_released(id, missed.parse().unwrap());
    }
    cluster.spawn(3);
    cluster.wait_connected();
    until("a snapshot", || {
        (values(&scrape(&cluster, 3, &[]), "raftq_snapshots_received_total") != [0.0]).then_some(())
    });
    for to in [3, 2, 1] {
        until("the transfer", || {
            cluster.raftq(&["cluster", "transfer", "--to", &to.to_string()]);
            (cluster.leader() == to).then_some(())
        });
        expire(&cluster, ["charge"; 5]);
    }
    wait_sum(&cluster, 2015.0);

    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.wait_connected();
    expire(&cluster, ["charge"]);
    wait_sum(&cluster, 1.0);
}

#[test]
fn prometheus_sees_a_new_series_start_at_zero() {
    let cluster = Cluster::start("job metrics", 1, &["--slots", "0"]);
    let failed = |headers| totals(&scrape(&cluster, 1, headers), "default", "charge")[1];
    expire(&cluster, ["charge"; 7]);
    assert_eq!([&[], PROMETHEUS, PROMETHEUS].map(failed), [7.0, 0.0, 7.0]);
    expire(&cluster, ["charge"]);
    assert_eq!(failed(PROMETHEUS), 8.0);
}

#[test]
fn task_names_are_escaped_and_bounded() {
    let cluster = Cluster::start("job metrics", 1, &["--slots", "0"]);
    let long = "€".repeat(66);
    expire(&cluster, ["a\"} 1\nb\\", &format!("{long}€"), &format!("{long}€€"), "(other)"]);
    expire(&cluster, 0..497);
    expire(&cluster, ["0", "too", "many"]);
    let page = scrape(&cluster, 1, &[]);
    let failed = |task| totals(&page, "default", task)[1];
    assert_eq!([r#"a\"} 1\nb\\"#, &long, "(other)", "0"].map(failed), [1.0, 2.0, 1.0, 2.0]);
    assert_eq!(totals(&page, "(other)", "(other)")[1], 2.0);
    assert_eq!(values(&page, "raftq_attempts_failed_total").len(), 501);
}

#[test]
fn unauthenticated_metrics_count_jobs_per_task_but_hide_task_names() {
    let cluster = Cluster::start("job metrics", 1, &["--slots", "0", "--open-metrics"]);
    expire(&cluster, ["payroll"; 3]);
    expire(&cluster, ["bonus"; 2]);
    expire(&cluster, [""]);
    // A proxy's header turns off the trust in the caller's uid.
    let anonymous = &[PROMETHEUS[0], "Via: proxy"];
    let failed = |headers: &[&str], tasks: [&str; 3]| {
        let page = scrape(&cluster, 1, headers);
        tasks.map(|task| totals(&page, "default", task)[1])
    };
    // Each kind of scraper sees the series start at zero.
    for expected in [[0.0; 3], [3.0, 2.0, 1.0]] {
        assert_eq!(failed(anonymous, ["(hidden 1)", "(hidden 2)", ""]), expected);
        assert_eq!(failed(PROMETHEUS, ["payroll", "bonus", ""]), expected);
    }
    let page = scrape(&cluster, 1, anonymous);
    assert!(!page.contains("payroll") && !page.contains("bonus"), "{page}");
}
