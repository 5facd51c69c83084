//! The programs that `docs/rust.md` and `docs/libraries.md` show, against a real cluster.

#[cfg(test)]
mod first_task {
    include!("../../examples/first_task.rs");

    pub(super) fn run() {
        main().unwrap();
    }
}

#[path = "../../examples/shop/main.rs"]
#[expect(dead_code, reason = "the tests call `run`, not `main`")]
mod shop;

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::support::harness::{Cluster, until};
use crate::support::http;
use crate::support::ports::free_addr;
use crate::support::probe::add_token;

/// A process that runs an example. It is killed when dropped.
struct Example(Child);

impl Example {
    fn start(cluster: &Cluster, command: &str, variables: &[(&str, &str)]) -> Self {
        // The test binary includes the examples, so they cannot be stale builds.
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["examples::run_example_in_child_process", "--ignored", "--nocapture"])
            .env("EXAMPLE", command)
            .env("RAFTQ_ADDRS", cluster.addrs())
            .env("XDG_CONFIG_HOME", cluster.settings())
            .envs(variables.iter().copied())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        Self(child.unwrap())
    }

    /// Waits for the exit, checks its status, and returns the output.
    fn finish(mut self, is_success: bool) -> String {
        let status = until("the example exits", || self.0.try_wait().unwrap());
        let output = std::io::read_to_string(self.0.stdout.take().unwrap()).unwrap()
            + &std::io::read_to_string(self.0.stderr.take().unwrap()).unwrap();
        assert_eq!(status.success(), is_success, "{output}");
        output
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
#[ignore = "started by the other tests of this module"]
fn run_example_in_child_process() {
    match std::env::var("EXAMPLE").unwrap().as_str() {
        "first task" => first_task::run(),
        command => assert_eq!(shop::run(command), ExitCode::SUCCESS),
    }
}

#[test]
fn the_examples_run_with_restricted_tokens() {
    let cluster = Cluster::start_encrypted("rust-examples", 1, &["--slots", "0"]);
    let first_task = Example::start(&cluster, "first task", &[]);
    Example::start(&cluster, "apply", &[]).finish(true);
    assert!(first_task.finish(true).contains("2 + 3 = 5"));

    let worker_token = add_token(&cluster, "worker", &["--role", "worker", "--queue", "shop"]);
    let web_token = add_token(&cluster, "web", &["--queue", "shop"]);
    let ca = cluster.settings().join("raftq/ca.crt");
    let start = |command: &str, token: &str| {
        Example::start(
            &cluster,
            command,
            &[("RAFTQ_CA", ca.to_str().unwrap()), ("RAFTQ_TOKEN", token)],
        )
    };
    let address = free_addr();
    let (worker, _web) =
        (start("worker", &worker_token), start(&format!("web {address}"), &web_token));
    assert!(start("apply", &web_token).finish(false).contains("PERMISSION_DENIED"));
    assert!(start("worker", &web_token).finish(false).contains("PERMISSION_DENIED"));
    let misconfigured = Example::start(&cluster, "worker", &[("RAFTQ_ADDRS", "http://a:1")]);
    assert!(misconfigured.finish(false).contains("RAFTQ_ADDRS: invalid address"));

    until("the web server listens", || TcpStream::connect(&address).ok());
    let checkout = |items: &[u64]| {
        let order = json!({ "customer": "ada", "items": items });
        http::request(&address, "POST", "/checkout", &[], &order.to_string())
    };
    let invoice = checkout(&[300, 100, 200]).json();
    assert_eq!(invoice["cents"], 600, "{invoice}");
    let receipts = invoice["receipts"].as_array().unwrap();
    assert_eq!(receipts.iter().map(|it| &it["cents"]).collect::<Vec<_>>(), [300, 100, 200]);
    // The gateway responds to its first request with 429.
    let first = cluster.json(&["get", receipts[0]["payment"].as_str().unwrap()]);
    assert_eq!(first["group"], "ada");
    assert!(first["timeline"].to_string().contains("too many requests"), "{first}");
    assert!(first["output"].as_str().unwrap().starts_with("charging 300 cents\n"), "{first}");
    assert_eq!(checkout(&[999_999]).status, 402);

    let report = cluster.ok(&["cron", "trigger", "report"]);
    cluster.ok(&["wait", report.trim()]);
    assert_eq!(cluster.ok(&["result", report.trim()]).trim(), "null");
    assert!(start("load 8", &web_token).finish(true).contains("8 jobs have the right result"));

    kill_process(Pid::from_child(&worker.0), Signal::TERM).unwrap();
    assert!(worker.finish(true).contains("daily report"));
}

#[test]
fn the_manual_shows_the_code_of_the_examples() {
    let read = |path| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let files = ["first_task", "shop/main", "shop/tasks", "shop/web"];
    let sources = words(&files.map(|file| read(format!("tests/examples/{file}.rs"))).concat());
    let pages = ["rust", "libraries"].map(|page| read(format!("docs/{page}.md")));
    let text = pages.concat();
    let blocks = text.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let blocks: Vec<&str> = blocks.collect();
    assert!(blocks[0].lines().count() <= 10, "a first task takes at most 10 lines");
    for part in blocks.iter().flat_map(|block| block.split("\n\n")) {
        assert!(sources.contains(&words(part)), "not in the examples:\n{part}");
    }
}
