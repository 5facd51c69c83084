//! Metadata, large results, fan-in and cron outcomes, with real commands and workers.

use std::fs;

use raftq::{Context, Job, Worker};
use serde_json::json;

use crate::support::harness::{Cluster, until};
use crate::support::http::call;
use crate::support::probe::Caller;
use crate::web::heartbeats::Heartbeats;

fn id(cluster: &Cluster, args: &[&str]) -> String {
    cluster.ok(args).trim().to_owned()
}

#[test]
fn commands_see_metadata_and_inputs_and_crons_report_failures() {
    let cluster = Cluster::start("fan-in", 1, &[]);
    let large = id(&cluster, &["submit", "--keep-output", "1MiB", "--", "seq", "100000"]);
    let script = r#"echo "$RAFTQ_META_USER_ID $TRACEPARENT""#;
    let meta = ["--meta", "user-id=a $(b)", "--meta", "traceparent=00-1"];
    let small = id(&cluster, &[&["submit"], &meta[..], &["--", "sh", "-c", script]].concat());
    let after = format!("{small},{large}");
    let sum = "raftq inputs | sed -n '1p;$p'";
    let printed = cluster.ok(&["submit", "--wait", "--after", &after, "--", "sh", "-c", sum]);
    assert_eq!(printed, "a $(b) 00-1\n100000\n");
    assert_eq!(cluster.ok(&["result", &large]).len(), 588_895);
    assert_eq!(cluster.json(&["list", "--meta", "traceparent=00-1"])["meta"]["user-id"], "a $(b)");

    let retrying =
        ["submit", "--retries", "1", "--backoff", "1h", "--", "sh", "-c", "echo no; false"];
    let retrying = id(&cluster, &retrying);
    until("the retry", || (cluster.json(&["get", &retrying])["attempt"] == 2).then_some(()));
    assert_eq!(cluster.ok(&["logs", &retrying]), "no\n");

    let batch = id(&cluster, &["batch", "open", "--", "raftq", "inputs"]);
    let rows = ["submit", "--csv", "-", "--queue", "nobody", "--in-batch", &batch];
    assert!(cluster.raftq_in(&rows, b"to,cents\nann,5\nbob,6\n").status.success());
    let first = cluster.json(&["list", "--batch", &batch, "--limit", "1"]);
    let first = cluster.json(&["get", first["id"].as_str().unwrap()]);
    assert_eq!(first["payload"], r#"{"to":"ann","cents":"5"}"#);
    assert_eq!(cluster.ok(&["batch", "cancel", &batch]), "2 jobs cancelled\n");
    assert_eq!(cluster.raftq(&["inputs", &batch]).status.code(), Some(8));

    let mail = cluster.dir().join("mail");
    let notify = format!(
        "{{ echo $RAFTQ_FAILED_JOB; cat; }} >'{0}.tmp'; mv '{0}.tmp' '{0}'",
        mail.display()
    );
    let failing = ["--", "sh", "-c", "echo $RAFTQ_CRON ${RAFTQ_SLOT#*T} | tr -d 0-9.; exit 3"];
    cluster.ok(&[&["cron", "add", "bad", "0 0 1 1 *", "--on-failure", &notify], &failing[..]].concat());
    let job = id(&cluster, &["cron", "trigger", "bad"]);
    let expected = format!("{job}\nJob {job} of cron bad failed: exited with code 3\n\nbad ::Z\n");
    assert_eq!(until("the failure command", || fs::read_to_string(&mail).ok()), expected);
    assert!(cluster.ok(&["cron", "list"]).contains("last job failed with exit code 3"));
    assert_eq!(cluster.json(&["list", "--cron", "bad", "--status", "failed"])["id"], job);
    until("the metric", || {
        let metrics = cluster.text(1, "GET /metrics HTTP/1.0\r\n\r\n");
        metrics.contains("raftq_cron_consecutive_failures{cron=\"bad\"} 1").then_some(())
    });
}

#[test]
fn a_worker_token_reads_the_inputs_of_its_own_attempts_only() {
    let cluster = Cluster::start("fan-in workers", 1, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let token = |name| id(&cluster, &["token", "add", name, "--role", "worker", "--queue", "sum"]);
    let (own, other) = (token("own"), token("other"));
    let post = |path: &str, body| call(addr, "POST", path, &body).json();
    let part =
        json!({"queue": "part", "payload": {"n": 1}, "keep-output": 50_000, "meta": {"a": "b"}});
    let part = post("jobs:batch", json!({"jobs": [part]}))["jobs"][0]["id"].clone();
    let start = post("workers/w:register", json!({"queues": ["part"]}))["incarnation"].clone();
    let heartbeats = Heartbeats::start(addr, "w", &start);
    let attempt = until("an assignment", || {
        post("workers/w:reserve", json!({"incarnation": start, "wait": "5s"}))["jobs"]
            .get(0)
            .cloned()
    });
    assert_eq!((&attempt["meta"], &attempt["payload"]), (&json!({"a": "b"}), &json!(r#"{"n":1}"#)));
    let (output, stderr) = ("x".repeat(49_999), "too much");
    let report = json!({"id": part, "fence": attempt["fence"], "output": output, "stderr": stderr});
    assert_eq!(post("workers/w:report", json!({"jobs": [report]}))["jobs"][0]["output_cut"], true);
    drop(heartbeats);

    let connect = || raftq::Client::builder().seeds([addr]);
    let admin = raftq::blocking::Client::from(connect().build().unwrap());
    let part = part.as_str().unwrap().parse().unwrap();
    let job = Job::payload("sum", "").after([part]).meta("copies", "2").keep_output(1 << 20);
    let sum = admin.submit(job).unwrap().id;
    let node = addr.to_owned();
    let handler = move |job: Context, _| {
        let line = format!("GET /api/v1/jobs/{}/inputs?fence={}", job.id(), job.fence());
        let (_, text) = Caller::with("other", &other).http(&node, &line, "", "").unwrap();
        assert!(text.contains("STALE_FENCE"), "{text}");
        let inputs = job.inputs().all_blocking().map_err(|error| error.to_string())?;
        let copies = job.meta().get("copies").unwrap().parse().unwrap();
        Ok::<_, String>(inputs[0].complete_result()?.repeat(copies))
    };
    let client = connect().token(own).build().unwrap();
    assert!(client.inputs(sum).all_blocking().is_err(), "a worker needs a fence");
    let waiting = admin.clone();
    let finished = async_std::task::spawn_blocking(move || drop(waiting.wait(&[sum], None)));
    let worker = Worker::new(&client).queue_blocking("sum", handler);
    async_std::task::block_on(worker.run_until(finished)).unwrap();
    assert_eq!(admin.result(sum).unwrap().len(), 2 * 49_999);
}

#[test]
fn text_from_a_job_cannot_control_the_terminal() {
    let cluster = Cluster::start("control characters", 1, &[]);
    let (program, name) = ("./a\u{1b}]0;title\u{7}\u{9b}b\u{202e}", "c\u{202e}d\u{2028}e\u{2066}");
    let id = cluster.ok(&["submit", "--group", name, "--unique", name, "--", program]);
    let id = id.trim();
    let commands: [&[&str]; 10] = [
        &["wait", id],
        &["result", id],
        &["get", id],
        &["get", id, "--json"],
        &["show", id],
        &["why", id],
        &["list"],
        &["dead", "list"],
        &["workflow", "show", id],
        &["submit", "--wait", "--", program],
    ];
    for args in commands {
        let output = cluster.raftq(args);
        assert!(matches!(output.status.code(), Some(0 | 8)), "{args:?}: {output:?}");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let controls = ['\u{1b}', '\u{7}', '\u{9b}', '\u{202e}', '\u{2028}', '\u{2066}'];
        assert!(!text.is_empty() && !text.contains(controls), "{args:?}: {text:?}");
    }
    assert_eq!(cluster.json(&["get", id])["group"], name);
}
