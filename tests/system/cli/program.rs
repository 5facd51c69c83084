//! Exit codes, stdout and stderr of the CLI without a cluster.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Output, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::support::binary::raftq_binary;
use crate::support::harness::{until, write_stdin};
use crate::support::ports::free_addr;

const ID: &str = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6";

/// Runs the CLI in a directory without a cluster, with `input` on stdin.
fn raftq_in(args: &[&str], input: &[u8]) -> Output {
    let mut child = Command::new(raftq_binary())
        .args(args)
        .current_dir(std::env::temp_dir())
        // With this variable, clap would not print the help for an empty command line.
        .envs((!args.is_empty()).then(|| ("RAFTQ_ADDRS", free_addr())))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    write_stdin(&mut child, input);
    child.wait_with_output().unwrap()
}

fn raftq(args: &[&str]) -> Output {
    raftq_in(args, b"")
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Asserts a usage error: exit code 2, empty stdout, and `words` on stderr.
fn assert_usage(output: &Output, words: &[&str]) {
    assert_eq!(output.status.code(), Some(2), "{}", stderr(output));
    assert_eq!(stdout(output), "", "data on stdout");
    for word in words {
        assert!(stderr(output).contains(word), "{word:?} is missing: {}", stderr(output));
    }
}

#[test]
fn help_goes_to_stdout_and_succeeds() {
    for args in [&["--help"][..], &["help"], &["submit", "--help"], &["cluster", "status", "-h"]] {
        let output = raftq(args);
        assert_eq!(output.status.code(), Some(0), "{args:?}");
        assert!(stdout(&output).contains("Usage: raftq"), "{args:?}");
        assert_eq!(stderr(&output), "");
        assert!(!stdout(&output).contains('\u{1b}'), "colours in a pipe");
    }
}

#[test]
fn version_prints_the_release_and_highest_level() {
    let (version, level) = (env!("CARGO_PKG_VERSION"), raftq::types::Level::NEWEST);
    for flag in ["--version", "-V"] {
        let output = raftq(&[flag]);
        assert_eq!(output.status.code(), Some(0), "{flag}");
        assert_eq!(stdout(&output), format!("raftq {version} (highest level {level})\n"));
    }
}

#[test]
fn help_lists_every_subcommand_once_under_a_heading() {
    let help = stdout(&raftq(&["--help"]));
    let command = <raftq::cli::CommandLine as clap::CommandFactory>::command();
    for subcommand in command.get_subcommands() {
        let rows = help.matches(&format!("\n  {:<10}", subcommand.get_name())).count();
        assert_eq!(rows, usize::from(!subcommand.is_hide_set()), "{}", subcommand.get_name());
    }
    assert!(help.contains("\nJobs:\n  submit") && !help.contains("Other:"), "{help}");
}

#[test]
fn usage_errors_exit_with_2_and_a_hint() {
    assert_usage(&raftq(&[]), &["Usage: raftq", "Examples:"]);
    assert_usage(&raftq(&["frobnicate"]), &["frobnicate"]);
    assert_usage(&raftq(&["list", "--frobnicate"]), &["--frobnicate"]);
    assert_usage(&raftq(&["list", "--status", "done"]), &["pending, running, completed"]);
    assert_usage(&raftq(&["list", "--limit", "0"]), &["0"]);
    assert_usage(&raftq(&["list", "--limit", "-1"]), &["'-1' for '--limit <N>'"]);
    assert_usage(&raftq(&["log", "list", "--from", "-1"]), &["'-1' for '--from <INDEX>'"]);
    assert_usage(&raftq(&["cluster", "transfer", "--to", "0"]), &["'0' for '--to <ID>'"]);
    assert_usage(&raftq(&["get", ID, "--timeout", "-1s"]), &["`-1s` is not a duration"]);
    assert_usage(&raftq(&["get"]), &["<ID>"]);
    assert_usage(&raftq(&["get", "17"]), &["32 hexadecimal digits", ID]);
    assert_usage(&raftq(&["get", ID, "--timeout", "10"]), &["no unit", "10s"]);
    assert_usage(&raftq(&["get", ID, "--addrs", "localhost"]), &["HOST:PORT"]);
    assert_usage(&raftq(&["submit"]), &["raftq submit -- echo hello"]);
    assert_usage(&raftq(&["submit", "--"]), &["raftq submit -- echo hello"]);
    assert_usage(&raftq(&["submit", "echo", "hello"]), &["two dashes"]);
    assert_usage(&raftq(&["submit", "--", ""]), &["name a program"]);
    assert_usage(&raftq(&["submit", "--payload", "x", "--", "echo"]), &["cannot be used with"]);
    assert_usage(&raftq(&["submit", "--queue", "a b", "--", "true"]), &["a name is 1 to 64"]);
    assert_usage(&raftq(&["submit", "--payload", "@/no/such/file"]), &["/no/such/file"]);
    for (flag, value, word) in [
        ("--priority", "10", "0 (lowest) to 9 (highest)"),
        ("--priority", "-1", "0 (lowest) to 9 (highest)"),
        ("--in", "5", "5s or 5ms"),
        ("--in", "-5s", "`-5s` is not a duration"),
        ("--in", "3661d", "ten years"),
        ("--at", "soon", "2026-11-27T10:00:00Z"),
        ("--at", "2026-11-31", "'2026-11-27 10:00'"),
        ("--ttl", "0s", "omit it"),
        ("--job-timeout", "0s", "omit it"),
        ("--retries", "1001", "at most 1000"),
        ("--retries", "-1", "digits only"),
        ("--backoff-max", "x", "is not a duration"),
        ("--tag", "a b", "a tag is 1 to 64"),
    ] {
        assert_usage(&raftq(&["submit", flag, value, "--", "true"]), &[flag, word]);
    }
    for delay in ["--in", "--delay"] {
        let both = ["submit", delay, "5s", "--at", "10:00", "--", "true"];
        assert_usage(&raftq(&both), &["--in", "cannot be used with '--at"]);
    }
    let pauses = ["submit", "--backoff", "1m", "--backoff-max", "1s", "--", "true"];
    assert_usage(&raftq(&pauses), &["1s", "shorter than the first delay, 1m"]);
    assert_usage(&raftq(&["queue", "limit", "q", "0"]), &["pause it"]);
    assert_usage(&raftq(&["queue", "limit", "q", "x"]), &["or none"]);
    assert_usage(&raftq(&["queue", "rate", "q", "5"]), &["100/1m", "none"]);
    assert_usage(&raftq(&["queue", "rate", "q", "0/1s"]), &["1 to 1000000"]);
    assert_usage(&raftq(&["queue", "pause"]), &["<Q>"]);
    assert_usage(&raftq(&["queue", "pause", "a b"]), &["a name is 1 to 64"]);
    assert_usage(&raftq(&["dead", "retry"]), &["raftq dead retry --all [--queue Q]"]);
    assert_usage(&raftq(&["dead", "purge", "--queue", "q"]), &["--all"]);
    assert_usage(&raftq(&["dead", "purge", "--all", ID]), &["cannot be used with"]);
    assert_usage(&raftq(&["show", "17"]), &["32 hexadecimal digits"]);
    assert_usage(&raftq(&["submit", "--batch", "/no/such/file"]), &["/no/such/file"]);
    assert_usage(&raftq(&["submit", "--batch", "/"]), &["directory"]);
}

#[test]
fn payload_over_the_limit_is_rejected_before_anything_is_sent() {
    let output = raftq_in(&["submit", "--payload", "-"], &vec![b'x'; (1 << 20) + 1]);
    assert_usage(&output, &["1 MiB"]);
}

#[test]
fn invalid_node_config_is_rejected() {
    let node = |id: &str, listen: &str, peers: &str, more: &[&str]| {
        let args =
            ["node", "--id", id, "--listen", listen, "--peers", peers, "--data", "/dev/null/x"];
        raftq(&[&args[..], more].concat())
    };
    let here = "127.0.0.1:7101";
    assert_usage(&node("0", here, "1=127.0.0.1:7101", &[]), &["1 or more"]);
    assert_usage(&node("2", here, "1=127.0.0.1:7101", &[]), &["is missing"]);
    assert_usage(&node("1", here, "1=127.0.0.1:1,1=127.0.0.1:2", &[]), &["twice"]);
    assert_usage(&node("1", here, "1=127.0.0.1:1,2=127.0.0.1:1", &[]), &["twice"]);
    assert_usage(&node("1", here, "1=nowhere", &[]), &["HOST:PORT"]);
    assert_usage(&node("1", "nowhere", "1=127.0.0.1:7101", &[]), &["HOST:PORT"]);
    assert_usage(
        &node("1", "0.0.0.0:7101", "1=127.0.0.1:7101", &[]),
        &["--insecure", "could run commands"],
    );
    assert_usage(&node("1", here, "1=127.0.0.1:7101", &["--slots", "99999"]), &["--slots"]);
    assert_usage(&node("1", here, "1=127.0.0.1:7101", &["--segment", "1"]), &["--segment"]);
    assert_usage(&raftq(&["node", "--id", "1"]), &["--listen", "--data"]);
    assert_usage(
        &raftq(&["node", "--listen", here, "--data", "no such dir"]),
        &["--peers", "--join"],
    );
}

#[test]
fn unreachable_cluster_exits_with_4_and_lists_nodes() {
    let addrs = free_addr();
    for verb in [
        &["submit", "--", "true"][..],
        &["submit", "--wait", "--", "true"],
        &["get", ID],
        &["list"],
        &["wait", ID],
        &["cancel", ID],
        &["show", ID],
        &["dead", "list"],
        &["dead", "show", ID],
        &["dead", "retry", ID],
        &["dead", "purge", "--all"],
        &["queue", "list"],
        &["queue", "pause", "q"],
        &["queue", "drain", "q", "--wait"],
        &["workers"],
        &["cluster", "status"],
        &["cluster", "leader"],
        &["cluster", "transfer"],
        &["log", "list"],
        &["get", ID, "--json"],
    ] {
        // A stall can use up the timeout before the first connection attempt has failed.
        let output = until(&format!("{verb:?} exits on time and names the address"), || {
            let begun = Instant::now();
            let output = raftq(&[&["--addrs", &addrs, "--timeout", "300ms"], verb].concat());
            let is_on_time = begun.elapsed() < Duration::from_secs(5);
            assert_eq!(output.status.code(), Some(4), "{verb:?}: {}", stderr(&output));
            assert_eq!(stdout(&output), "", "{verb:?}: data on stdout");
            (is_on_time && stderr(&output).contains(&addrs)).then_some(output)
        });
        assert!(stderr(&output).contains("no node could be reached"), "{}", stderr(&output));
    }
}

#[test]
fn unresponsive_node_fails_at_the_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap().to_string();
    let begun = Instant::now();
    let output = raftq(&["--addrs", &addr, "--timeout", "500ms", "submit", "--", "true"]);
    assert_eq!(output.status.code(), Some(4), "it was never sent: {}", stderr(&output));
    assert!(begun.elapsed() >= Duration::from_millis(400), "{:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}

#[test]
fn missing_cluster_dir_does_not_fall_back_to_the_default() {
    let output = Command::new(raftq_binary())
        .args(["workers"])
        .env_remove("RAFTQ_ADDRS")
        .env("CLUSTER_DIR", "/no/such/cluster")
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(4));
    assert!(stderr(&output).contains("/no/such/cluster"), "{}", stderr(&output));
}

#[test]
fn malformed_batch_sends_no_request() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let batch = b"{\"command\":[\"true\"]}\n{\"command\":[\"true\"]}\n{\"comand\":[\"true\"]}\n";
    let output = raftq_in(&["--addrs", &addr, "submit", "--batch", "-"], batch);
    assert_usage(&output, &["line 3", "comand", "nothing was submitted"]);
    assert!(listener.accept().is_err(), "somebody called");

    let path = std::env::temp_dir().join(format!("raftq-batch-{}.jsonl", std::process::id()));
    std::fs::write(&path, batch).unwrap();
    let output = raftq(&["--addrs", &addr, "submit", "--batch", path.to_str().unwrap()]);
    std::fs::remove_file(&path).unwrap();
    assert_usage(&output, &["line 3"]);
    assert!(listener.accept().is_err(), "somebody called");
}

#[test]
fn empty_batch_succeeds() {
    for input in [&b""[..], b"\n\n"] {
        let output = raftq_in(&["--addrs", &free_addr(), "submit", "--batch", "-"], input);
        assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(0), ""));
        assert!(stderr(&output).contains("nothing to submit"), "{}", stderr(&output));
    }
}

#[test]
fn malformed_batch_input_error_names_the_line_and_the_likely_cause() {
    for (input, line, word) in [
        (&b"gzip a.log\n"[..], "line 1", "--lines FILE"),
        (b"\xef\xbb\xbfname;size\r\n", "line 1", "--csv FILE"),
        (b"[\n{\"command\":[\"true\"]},\n", "line 3", "cut short"),
    ] {
        let output = raftq_in(&["--addrs", &free_addr(), "submit", "--batch", "-"], input);
        assert_usage(&output, &[line, word, "nothing was submitted"]);
    }
    let word = "x".repeat(131_072);
    let batch = format!("{{\"command\":[\"true\"]}}\n{{\"command\":[\"echo\",\"{word}\"]}}\n");
    let output = raftq_in(&["--addrs", &free_addr(), "submit", "--batch", "-"], batch.as_bytes());
    assert_usage(&output, &["line 2", "131072 bytes", "131071", "nothing was submitted"]);
}

#[test]
fn invalid_environment_variable_is_named_in_the_error() {
    let ask = |known: &[u8]| {
        Command::new(raftq_binary())
            .arg("workers")
            .env("RAFTQ_ADDRS", OsStr::from_bytes(known))
            .output()
            .unwrap()
    };
    assert_usage(&ask(b""), &["no address in the list", "see RAFTQ_ADDRS"]);
    assert_usage(&ask(b"127.0.0.1"), &["the port is missing", "see RAFTQ_ADDRS"]);
    assert_usage(&ask(b"\xff:1"), &["UTF-8", "RAFTQ_ADDRS"]);
    let flag = raftq(&["--addrs", "127.0.0.1", "workers"]);
    assert!(!stderr(&flag).contains("see RAFTQ_ADDRS"), "{}", stderr(&flag));
}

#[test]
fn batch_submit_to_an_unreachable_cluster_stops_at_the_first_line() {
    let batch = b"{\"command\":[\"true\"]}\n\n{\"command\":[\"true\"]}\n";
    let addrs = free_addr();
    let output =
        raftq_in(&["--addrs", &addrs, "--timeout", "300ms", "submit", "--batch", "-"], batch);
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(4), ""));
    assert!(stderr(&output).contains("stopped at line 1"), "{}", stderr(&output));
}

/// A fake `/readyz` endpoint.
struct Ready {
    addr: String,
    thread: Option<JoinHandle<()>>,
}

impl Ready {
    fn new(answer: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let serve = move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let mut request = [0; 256];
                let count = stream.read(&mut request).unwrap();
                if count == 0 {
                    return;
                }
                assert!(request.starts_with(b"GET /readyz?promoted HTTP/1.1\r\n"));
                stream.write_all(answer.as_bytes()).unwrap();
            }
        };
        Self { addr, thread: Some(std::thread::spawn(serve)) }
    }
}

impl Drop for Ready {
    fn drop(&mut self) {
        // An empty connection stops the thread.
        drop(TcpStream::connect(&self.addr));
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

#[test]
fn cluster_ready_queries_each_node_directly() {
    let well = Ready::new("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nready\n");
    let ill = Ready::new("HTTP/1.1 503 Service Unavailable\r\n\r\nno leader for 812 ms\n");
    let output = raftq(&["--addrs", &well.addr, "cluster", "ready"]);
    assert_eq!(
        (output.status.code(), stdout(&output)),
        (Some(0), format!("{}  ready\n", well.addr))
    );

    let both = format!("{},{}", well.addr, ill.addr);
    let output = raftq(&["--addrs", &both, "cluster", "ready"]);
    assert_eq!(output.status.code(), Some(5));
    assert!(stdout(&output).contains(&format!("{}  not ready: no leader for 812 ms", ill.addr)));

    // The last check of a wait allows only 500 ms, which a stalled node misses.
    until("the wait reports the first node as ready", || {
        let output =
            raftq(&["--addrs", &both, "cluster", "ready", "--wait", "--timeout", "3s", "--json"]);
        assert_eq!(output.status.code(), Some(5), "the wait ends");
        let objects: Vec<serde_json::Value> =
            stdout(&output).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(objects[1]["is_ready"], false);
        (objects[0]["is_ready"] == true).then_some(())
    });

    let output = raftq(&["--addrs", &free_addr(), "cluster", "ready"]);
    assert_eq!(output.status.code(), Some(5), "nobody there is not ready");
}

#[test]
fn broken_pipe_exits_silently() {
    let well = Ready::new("HTTP/1.1 200 OK\r\n\r\nready\n");
    let mut child = Command::new(raftq_binary())
        .args(["--addrs", &well.addr, "cluster", "ready"])
        .stdout(closed_pipe())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    assert_eq!((child.wait().unwrap().code(), said.as_str()), (Some(0), ""));
}

#[test]
fn stdout_that_cannot_be_written_is_a_failure() {
    let well = Ready::new("HTTP/1.1 200 OK\r\n\r\nready\n");
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = Command::new(raftq_binary())
        .args(["--addrs", &well.addr, "cluster", "ready"])
        .stdout(full)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("cannot write to stdout"), "{}", stderr(&output));
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = Command::new(raftq_binary()).arg("--help").stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "help is a result too");
}

fn closed_pipe() -> std::io::PipeWriter {
    let (reader, mut writer) = std::io::pipe().unwrap();
    drop(reader);
    // A child that another test has just forked holds the reader until it calls exec.
    while writer.write_all(b"x").is_ok() {}
    writer
}
