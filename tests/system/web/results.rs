//! Truncated results, and how the reports of HTTP workers are read.

use serde_json::{Value, json};

use super::heartbeats::Heartbeats;
use crate::support::harness::{Cluster, until};
use crate::support::http::{self, Answer, call, get};

/// Submits a payload with these options, and returns its attempt once worker `w` has it.
fn attempt(cluster: &Cluster, mut job: Value) -> (String, Value, Heartbeats) {
    let addr = cluster.addr(1);
    let queue = raftq::client::job::new_id().to_string();
    (job["queue"], job["payload"]) = (json!(queue), json!("x"));
    assert_eq!(call(addr, "POST", "jobs", &job).status, 201);
    let start = call(addr, "POST", "workers/w:register", &json!({"queues": [queue]})).json();
    let heartbeats = Heartbeats::start(addr, "w", &start["incarnation"]);
    let reserve = json!({"incarnation": start["incarnation"], "wait": "5s"});
    let job = until("the job is assigned", || {
        call(addr, "POST", "workers/w:reserve", &reserve).json()["jobs"].get(0).cloned()
    });
    (job["id"].as_str().unwrap().into(), job["fence"].clone(), heartbeats)
}

/// Reports on a new job with these raw JSON fields. Returns the response and the job.
fn report(cluster: &Cluster, options: Value, fields: &[u8]) -> (Answer, Value) {
    let (addr, (id, fence, _heartbeats)) = (cluster.addr(1), attempt(cluster, options));
    let start = format!(r#"{{"jobs":[{{"id":"{id}","fence":{fence},"#);
    let body = [start.as_bytes(), fields, b"}]}"].concat();
    let head = format!(
        "POST /api/v1/workers/w:report HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let response = http::parse(&http::send(addr, &[head.as_bytes(), &body].concat())).0;
    (response, get(addr, &format!("/api/v1/jobs/{id}")).json())
}

#[test]
fn truncated_result_needs_the_partial_flag() {
    let cluster = Cluster::start("web partial", 1, &["--output-keep", "0"]);
    let by_command = |bytes: usize| {
        let script = format!("head -c {bytes} /dev/zero");
        let id = cluster.ok(&["submit", "--", "sh", "-c", &script]).trim().to_owned();
        cluster.ok(&["wait", &id]);
        id
    };
    let by_worker = |bytes: usize| {
        let fields = format!(r#""output":"{}""#, "x".repeat(bytes));
        let (response, job) = report(&cluster, json!({}), fields.as_bytes());
        assert_eq!(response.json()["jobs"][0]["output_cut"] == true, bytes > 16_384);
        job["id"].as_str().unwrap().to_owned()
    };
    let http = |id: &str, query| get(cluster.addr(1), &format!("/api/v1/jobs/{id}/result{query}"));
    for id in [by_command(16_384), by_worker(16_384)] {
        assert_eq!(cluster.ok(&["result", &id]).len(), 16_384);
        let whole = http(&id, "?partial=true");
        assert_eq!((whole.text().len(), whole.header("x-raftq-truncated")), (16_384, None));
    }
    for id in [by_command(16_385), by_worker(16_385)] {
        for format in [&[][..], &["--json"]] {
            let output = cluster.raftq(&[&["result", &id], format].concat());
            assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
            assert!(String::from_utf8_lossy(&output.stderr).contains("result --partial"));
        }
        for query in ["", "?partial=false"] {
            let refused = http(&id, query);
            assert!(refused.status == 409 && refused.text().contains("?partial=true"));
        }
        let part = http(&id, "?partial=true");
        assert_eq!((part.status, part.header("x-raftq-truncated")), (200, Some("true")));
        assert_eq!(cluster.ok(&["result", "--partial", &id]), part.text());
    }
    let waited = cluster.raftq(&["submit", "--wait", "--", "seq", "6000"]);
    assert_eq!(waited.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&waited.stderr).contains("was truncated"));
}

#[test]
fn reported_exit_code_decides_the_job_status() {
    let cluster = Cluster::start("web exit codes", 1, &["--slots", "0"]);
    for (options, fields, status, error) in [
        (json!({}), r#""exit_code":0"#, "completed", None),
        (json!({}), r#""exit_code":null"#, "completed", None),
        (json!({}), r#""exit_code":1"#, "failed", Some("exited with code 1")),
        (json!({}), r#""exit_code":256"#, "failed", Some("exited with code 256")),
        (json!({}), r#""exit_code":-9"#, "failed", Some("exited with code -9")),
        (json!({}), r#""exit_code":0,"error":"no""#, "failed", Some("no")),
        (json!({"retries": 1, "backoff": "1h"}), r#""exit_code":2"#, "pending", None),
        (json!({"backoff": "1h"}), r#""exit_code":75"#, "pending", None),
        (json!({"ok-codes": [3, 75]}), r#""exit_code":3"#, "completed", None),
        (json!({"ok-codes": [3, 75]}), r#""exit_code":75"#, "completed", None),
        (json!({"ok-codes": [3]}), r#""output":"no code""#, "completed", None),
        (
            json!({"ok-codes": [3]}),
            r#""exit_code":0"#,
            "failed",
            Some("exited with code 0, which is not among its ok-codes"),
        ),
    ] {
        let (response, job) = report(&cluster, options.clone(), fields.as_bytes());
        assert_eq!(response.json()["jobs"][0]["taken"], true, "{options} {fields}");
        assert_eq!((&job["status"], job["error"].as_str()), (&json!(status), error), "{fields}");
        assert_eq!(job["attempt"], if status == "pending" { 2 } else { 1 }, "{fields}");
    }
}

#[test]
fn zero_values_in_a_report_are_rejected_by_name() {
    let cluster = Cluster::start("web zero values", 1, &["--slots", "0"]);
    for (fields, keys) in [
        (r#""error":"""#, &["`error`"][..]),
        (r#""error":"","exit_code":0,"final":false"#, &["`error`"]),
        (r#""retry_after_ms":0"#, &["`retry_after_ms`"]),
        (r#""retry_after_ms":"0","error":null"#, &["`retry_after_ms`"]),
        (r#""error":"","retry_after_ms":0"#, &["`error`", "`retry_after_ms`"]),
        (r#""output_base64":"""#, &["`output_base64`"]),
    ] {
        let fields = format!(r#""output":"ok",{fields}"#);
        let (response, job) = report(&cluster, json!({}), fields.as_bytes());
        let message = response.json()["message"].as_str().unwrap_or_default().to_owned();
        assert_eq!(response.status, 400, "{fields}");
        assert!(keys.iter().all(|key| message.contains(key)), "{message}");
        assert!(message.starts_with("jobs[0]: "), "{message}");
        assert_eq!((&job["status"], &job["attempt"]), (&json!("running"), &json!(1)), "{fields}");
    }
}

#[test]
fn zero_values_are_accepted_where_the_meaning_is_clear() {
    let cluster = Cluster::start("web clear zeros", 1, &["--slots", "0"]);
    let success = r#""output":"","stderr":"","exit_code":0,"final":false,"interrupted":false,
        "hold_group":false,"progress":{"percent":0,"note":""}"#;
    for (fields, statuses) in [
        (success, &["completed"][..]),
        (r#""error":"","final":true"#, &["failed"]),
        (r#""error":"","retry_after_ms":3600000"#, &["pending"]),
        (r#""retry_after_ms":3600000"#, &["pending"]),
        // The Node.js package sends this for `RetryAfter(0)`.
        (r#""error":"busy","retry_after_ms":0"#, &["pending", "running"]),
    ] {
        let (response, job) = report(&cluster, json!({}), fields.as_bytes());
        assert_eq!(response.json()["jobs"][0]["taken"], true, "{fields}");
        assert!(statuses.iter().any(|status| job["status"] == *status), "{fields}: {job}");
    }
}

#[test]
fn invalid_unicode_in_a_report_becomes_replacement_characters() {
    let cluster = Cluster::start("web malformed", 1, &["--slots", "0"]);
    for (sent, kept) in [
        (&br"thanks \ud83c"[..], "thanks \u{fffd}"),
        (br"\udf89 \ud83cx \ud83c\n \ud83c\u0041.", "\u{fffd} \u{fffd}x \u{fffd}\n \u{fffd}A."),
        (br"\ud83c\ud83c\udf89 \\ud83c", "\u{fffd}\u{1f389} \\ud83c"),
        (b"caf\xe9 \xf0\x9f\x8e", "caf\u{fffd} \u{fffd}"),
    ] {
        for (key, status) in [("output", "completed"), ("error", "failed")] {
            let fields = [format!(r#""{key}":""#).as_bytes(), sent, b"\""].concat();
            let (response, job) = report(&cluster, json!({}), &fields);
            assert_eq!(response.status, 200, "{}", response.text());
            assert_eq!((&job["status"], &job[key]), (&json!(status), &json!(kept)));
        }
    }
    assert_eq!(report(&cluster, json!({}), br#""output":[1]"#).0.status, 400);
}
