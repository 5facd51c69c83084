//! Every key in the responses and command output of 43d448b still exists, with the same type.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};
use crate::support::released::text;

/// Creates one object of every kind. Returns the ids of a completed job, a failed job, a job with a
/// prerequisite, and a batch callback.
fn fill(cluster: &Cluster) -> [String; 4] {
    let ok = |args: &[&str]| cluster.ok(args).trim().to_owned();
    for rule in [
        &["queue", "limit", "mail", "2"][..],
        &["queue", "rate", "mail", "50/1m"],
        &["queue", "retain", "mail", "--count", "50"],
        &["queue", "pause", "mail"],
        &["cron", "add", "yearly", "0 0 1 1 *", "--retries", "2", "--", "true"],
    ] {
        ok(rule);
    }
    let failing = ["submit", "--retries", "1", "--backoff", "0ms", "--", "sh", "-c", "exit 7"];
    let failed = ok(&failing);
    let command = r#""$0" progress 40 half; echo done"#;
    let done = ok(&["submit", "--", "sh", "-c", command, raftq_binary()]);
    let wait = |id| cluster.raftq(&["wait", id]);
    assert!(wait(&done).status.success() && wait(&failed).status.code() == Some(8));
    let letter =
        ok(&["submit", "--queue", "mail", "--payload", "x", "--in", "1h", "--unique", "k"]);
    let after = ["submit", "--after", &letter, "--tag", "gpu", "--priority", "9", "--ttl", "9d"];
    let after = ok(&[&after[..], &["--job-timeout", "1m", "--", "true"]].concat());
    let callback = ok(&["batch", "open", "--", "true"]);
    ok(&["submit", "--in-batch", &callback, "--queue", "mail", "--payload", "y"]);
    [done, failed, after, callback]
}

/// Adds the path and type of every key in a value. A null value has no type.
fn walk(value: &Value, path: &str, keys: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => "",
        Value::Bool(_) => " bool",
        Value::Number(_) => " number",
        Value::String(_) => " text",
        Value::Array(items) => {
            items.iter().for_each(|item| walk(item, &format!("{path}[]"), keys));
            " list"
        }
        Value::Object(pairs) => {
            pairs.iter().for_each(|(key, value)| walk(value, &format!("{path}.{key}"), keys));
            " object"
        }
    };
    keys.insert(path.to_owned());
    keys.insert(format!("{path}{kind}"));
}

/// Adds what the command line prints with `--json`.
fn add_command_line_keys(cluster: &Cluster, keys: &mut BTreeSet<String>) {
    let [done, failed, after, callback] = &fill(cluster);
    let mut ask = |name: &str, args: &[&str]| {
        let output = cluster.raftq(&[&["--json"], args].concat());
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(!text.is_empty(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        let parse = |line| serde_json::from_str(line);
        let lines =
            text.lines().map(|line| parse(line).unwrap_or_else(|_| panic!("{args:?}: {line}")));
        lines.for_each(|line: Value| walk(&line, name, keys));
    };
    for id in [done, failed, after, callback] {
        ask("get", &["get", id]);
        ask("show", &["show", id]);
        ask("why", &["why", id]);
    }
    for args in [
        &["list"][..],
        &["queue", "list"],
        &["cron", "list"],
        &["cron", "show", "yearly"],
        &["dead", "list"],
        &["workers"],
        &["cluster", "status"],
        &["cluster", "leader"],
        &["cluster", "ready"],
        &["log", "list"],
    ] {
        ask(&args[..args.len().min(2)].join(" "), args);
    }
    ask("dead show", &["dead", "show", failed]);
    ask("batch show", &["batch", "show", callback]);
    ask("wait", &["wait", done, failed]);
    ask("watch", &["watch", "--from", "oldest", "--limit", "15"]);
    ask("submit", &["submit", "--", "true"]);
    ask("cancel", &["cancel", after, done]);
    ask("dead retry", &["dead", "retry", failed]);
    ask("batch close", &["batch", "close", callback]);
}

/// Adds the keys of a node's text mode and monitoring responses.
fn add_node_keys(cluster: &Cluster, keys: &mut BTreeSet<String>) {
    for verb in ["status", "raft", "version", "leader", "ready"] {
        let answer = cluster.text(1, &format!("{verb}\n"));
        let words = answer.split_whitespace().filter_map(|word| word.split_once('='));
        keys.extend(words.map(|(key, _)| format!("text {verb} {key}=")));
    }
    for path in ["/healthz", "/readyz"] {
        let answer = cluster.text(1, &format!("GET {path} HTTP/1.0\r\n\r\n"));
        keys.extend(answer.split_whitespace().nth(1).map(|status| format!("GET {path} {status}")));
    }
    let metrics = cluster.text(1, "GET /metrics HTTP/1.0\r\n\r\n");
    let (_, metrics) = metrics.split_once("\r\n\r\n").unwrap();
    for line in metrics.lines() {
        match line.strip_prefix("# TYPE ") {
            Some(typed) => drop(keys.insert(format!("metric {typed}"))),
            None if line.starts_with('#') => {}
            None => {
                // The format is `name{label="value",...} number`. Names and labels must never
                // change.
                let name = line.rsplit_once(' ').map_or(line, |(name, _)| name);
                let (name, labels) = name.split_once('{').unwrap_or((name, ""));
                let labels = labels.split(',').filter_map(|label| label.split_once('='));
                let labels: Vec<&str> = labels.map(|(label, _)| label).collect();
                keys.insert(format!("metric {name}{{{}}}", labels.join(",")));
            }
        }
    }
}

/// Returns every key of every response.
pub(crate) fn keys() -> BTreeSet<String> {
    let cluster = Cluster::start("released answers", 1, &["--slots", "2"]);
    let mut keys = BTreeSet::new();
    add_command_line_keys(&cluster, &mut keys);
    until("the node is ready", || cluster.text(1, "ready\n").contains("OK").then_some(()));
    add_node_keys(&cluster, &mut keys);
    keys
}

#[test]
fn responses_keep_every_field_of_release_43d448b() {
    let (then, now) = (text("answers.txt"), keys());
    assert!(then.lines().count() > 300);
    let missing: Vec<&str> = then.lines().filter(|key| !now.contains(*key)).collect();
    assert!(missing.is_empty(), "no longer there: {missing:#?}");
}
