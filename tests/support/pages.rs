//! The list of pages, and hostile text to show on them.

use super::harness::{Cluster, until};

/// Every page that exists in an empty cluster.
pub const PAGES: [&str; 11] = [
    "/",
    "/jobs",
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

/// Puts hostile text into commands, payloads, errors, output, notes and crons. Returns the job ids.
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
    let variable = format!("TEXT={HOSTILE}");
    cluster.ok(&["cron", "add", "hostile", "@hourly", "--env", &variable, "--", HOSTILE]);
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
