//! The list of pages, and hostile text to show on them.

use super::harness::{Cluster, until};

/// Every page that exists in an empty cluster.
pub const PAGES: [&str; 12] = [
    "/",
    "/jobs",
    "/workflows",
    "/failed",
    "/queues",
    "/queues/default",
    "/workers",
    "/crons",
    "/new-cron",
    "/cluster",
    "/log",
    "/jobs/new",
];

/// Hostile text that pages must display literally.
pub const HOSTILE: &str =
    "<img src=x onerror=\"window.hit=1\"><script>window.hit=1</script>'\"&amp;\u{202e}";

/// Puts hostile text into commands, payloads, errors, output, notes, groups, metadata and crons.
/// Returns the job ids.
pub fn write_everywhere(cluster: &Cluster) -> Vec<String> {
    let mut ids = Vec::new();
    let mut submit = |args: &[&str]| {
        let id = cluster.ok(&[&["submit"], args].concat()).trim().to_owned();
        ids.push(id);
    };
    submit(&["--", HOSTILE]);
    submit(&["--", "sh", "-c", "printf %s \"$1\"; raftq progress 5 \"$1\"; exit 9", "sh", HOSTILE]);
    submit(&["--queue", "texts", "--unique", HOSTILE, "--payload", HOSTILE]);
    let path = format!("PATH={}", super::harness::path_with_raftq());
    let script = r#"raftq progress 5 "$1"; printf %s "$1"; sleep 600"#;
    submit(&["--queue", "notes", "--env", &path, "--", "sh", "-c", script, "sh", HOSTILE]);
    let (task, variable) = (format!("task={HOSTILE}"), format!("TEXT={HOSTILE}"));
    let labels = ["--group", HOSTILE, "--meta", &task, "--meta", &variable];
    // The second job waits for the first, which waits for its retry.
    cluster.ok(&["queue", "limit", "default", "1", "--per-group", "--ordered"]);
    let retried =
        ["--retries", "1", "--backoff", "1h", "--", "sh", "-c", "echo \"$0\"; false", HOSTILE];
    submit(&[&labels[..], &retried].concat());
    submit(&[&labels[..], &["--", "true"]].concat());
    let cron = ["cron", "add", "hostile", "@yearly", "--queue", "crons", "--env", &variable];
    cluster
        .ok(&[&cron[..], &labels, &["--on-failure", &format!("# {HOSTILE}"), "--", HOSTILE]]
            .concat());
    cluster.ok(&["cron", "trigger", "hostile"]);
    until("the cron and the first attempt fail", || {
        let has_failed = !cluster.json(&["cron", "show", "hostile"])["last_outcome"].is_null();
        (has_failed && cluster.json(&["get", &ids[4]])["attempt"] == 2).then_some(())
    });
    cluster.raftq(&["wait", &ids[0], &ids[1]]);
    until("the note is there", || {
        let job = cluster.json(&["get", &ids[3]]);
        (job["progress"]["note"] == HOSTILE).then_some(())
    });
    ids
}

/// Percent-encodes text for a URL.
pub fn http_query(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02x}")).collect()
}
