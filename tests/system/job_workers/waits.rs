//! How each kind of worker stops a script that calls `raftq sleep` or `raftq wait-for`.

use std::fs;
use std::path::PathBuf;

use super::commands::{Process, cluster, result, worker_token};
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, path_with_raftq, quoted, until};
use crate::support::http;

const WAIT: &str = "raftq wait-for go --within 1d";

/// Ways to wait, and what each has noted once its script has stopped. None uses `set -e`.
const SCRIPTS: [(&str, &str); 10] = [
    ("WAIT", ""),
    ("raftq sleep go 1d || note failed", ""),
    ("if WAIT; then note yes; else note no; fi", ""),
    ("answer=$(WAIT; note inner)", ""),
    ("WAIT | { cat; note reader; }", ""),
    ("( (WAIT; note inner); note outer)", ""),
    ("WAIT & wait", ""),
    // `timeout` starts a process group of its own.
    ("timeout 1h WAIT", ""),
    ("trap 'sleep 0.1; note cleaned; exit 0' TERM; WAIT", "cleaned\n"),
    ("trap 'raftq step late -- true && note step; exit 1' TERM; WAIT", ""),
];

/// A cluster with one worker.
struct Site {
    worker: Option<Process>,
    cluster: Cluster,
    runs_payloads: bool,
}

/// A job, and the file to which its shell function `note` appends.
struct Script {
    id: String,
    notes: PathBuf,
}

impl Script {
    fn notes(&self) -> String {
        fs::read_to_string(&self.notes).unwrap_or_default()
    }
}

impl Site {
    fn built_in() -> Self {
        Self { worker: None, cluster: Cluster::start("waits", 1, &[]), runs_payloads: false }
    }

    fn external(runs_payloads: bool) -> Self {
        let mut site = Self { worker: None, cluster: cluster("waits", 1), runs_payloads };
        site.start_worker();
        site
    }

    fn start_worker(&mut self) {
        let (kind, token): (&[&str], _) = match self.runs_payloads {
            true => (&["--queue=default", "--exec", "sh", "-c", r#"eval "$(cat)""#], String::new()),
            false => (&["--commands"], worker_token(&self.cluster, "w")),
        };
        let (args, path) = ([&["worker", "-v", "--slots=16"], kind].concat(), path_with_raftq());
        let env = [("RAFTQ_TOKEN", token.as_str()), ("PATH", path.as_str())];
        self.worker = Some(Process::start(&self.cluster, "w.log", &args, &env));
    }

    fn submit(&self, options: &[&str], text: &str) -> Script {
        let notes = self.cluster.dir().join(format!("notes-{}", fastrand::u64(..)));
        let file = quoted(notes.to_str().unwrap());
        let text = format!("note() {{ echo $1 >>{file}; }}; {}", text.replace("WAIT", WAIT));
        let id = match self.runs_payloads {
            true => self.cluster.ok(&[&["submit", "--payload", text.as_str()], options].concat()),
            false => submit(&self.cluster, options, &text),
        };
        Script { id: id.trim().into(), notes }
    }

    /// Waits until a job is pending, and its worker has reported the attempt's output.
    fn await_stop(&self, script: &Script) {
        until("the output of a waiting job", || {
            let job = self.cluster.json(&["get", &script.id]);
            assert!(job["error"].is_null() && job["exit_code"].is_null(), "{job}");
            (job["status"] == "pending" && job["output"].as_str()?.contains("before")).then_some(())
        });
        assert!(self.cluster.ok(&["logs", &script.id]).contains("before"));
    }

    fn assert_no_failure(&self) {
        let metrics = http::leader_metrics(self.cluster.addr(1));
        let mut failed = metrics.lines().filter(|it| it.starts_with("raftq_attempts_failed_total"));
        assert!(failed.all(|line| line.ends_with(" 0")), "{metrics}");
        let worker_log = fs::read_to_string(self.cluster.dir().join("w.log")).unwrap_or_default();
        let log = self.cluster.log(1) + &worker_log;
        for words in ["killed by", "left behind", "used up an attempt"] {
            assert!(!log.contains(words), "{log}");
        }
    }

    fn check_scripts(&self) {
        // With this much time to clean up, only a script that SIGTERM has ended stops in time.
        let options = ["--lease", "1h", "--kill-after", "10m", "--interruptions", "0"];
        let scripts = SCRIPTS
            .map(|(text, _)| self.submit(&options, &format!("echo before; {text}; note next")));
        for (script, (text, notes)) in scripts.iter().zip(SCRIPTS) {
            self.await_stop(script);
            assert_eq!(script.notes(), notes, "{text}");
            self.cluster.ok(&["send", &script.id, "go", "1"]);
        }
        for script in &scripts {
            assert!(result(&self.cluster, &script.id).starts_with("before\n"));
            assert_eq!(script.notes().matches("next").count(), 1);
        }
        self.assert_no_failure();
    }
}

#[test]
fn built_in_worker_stops_the_script_of_a_suspended_job() {
    Site::built_in().check_scripts();
}

#[test]
fn command_worker_stops_the_script_of_a_suspended_job() {
    Site::external(false).check_scripts();
}

#[test]
fn payload_worker_stops_the_script_of_a_suspended_job() {
    Site::external(true).check_scripts();
}

#[test]
fn suspended_script_that_ignores_sigterm_is_killed() {
    let site = Site::built_in();
    let options = ["--lease", "1h", "--kill-after", "200ms"];
    let script = site.submit(&options, "echo before; trap '' TERM; WAIT; note next");
    site.await_stop(&script);
    assert_eq!(script.notes(), "");
    site.assert_no_failure();
}

#[test]
fn woken_job_resumes_only_after_its_previous_attempt_exits() {
    for site in [Site::built_in(), Site::external(false)] {
        let gate = Gate::new(&site.cluster, "gate");
        let cleanup = format!("end() {{ note term; {}; note cleaned; exit; }}", gate.shell());
        let text = format!("{cleanup}; trap end TERM; note start; WAIT");
        let script = site.submit(&["--lease", "1h", "--kill-after", "10m"], &text);
        until("the cleanup", || script.notes().contains("term").then_some(()));
        site.cluster.ok(&["send", &script.id, "go", "yes"]);
        // This later job shows that the scheduler has passed over the woken one.
        result(&site.cluster, &site.submit(&[], "true").id);
        gate.open();
        assert_eq!(result(&site.cluster, &script.id).trim(), "yes");
        assert_eq!(script.notes(), "start\nterm\ncleaned\nstart\n");
    }
}

#[test]
fn suspended_job_resumes_after_its_worker_is_killed() {
    let mut site = Site::external(false);
    let text = "trap 'note term; sleep 600' TERM; WAIT; note next";
    let script = site.submit(&["--lease", "3s", "--kill-after", "10m"], text);
    until("the cleanup", || script.notes().contains("term").then_some(()));
    site.worker = None;
    site.start_worker();
    site.cluster.ok(&["send", &script.id, "go", "yes"]);
    assert_eq!(result(&site.cluster, &script.id).trim(), "yes");
    assert_eq!(script.notes(), "term\nnext\n");
    site.assert_no_failure();
}

/// A probation or a backoff for each attempt would exceed the test's deadline.
#[test]
fn repeated_sleeps_cause_no_retry_backoff() {
    let site = Site::built_in();
    let text =
        "[ $RAFTQ_ATTEMPT -gt 12 ] || raftq sleep nap-$RAFTQ_ATTEMPT 1ms; echo $RAFTQ_ATTEMPT";
    let script = site.submit(&["--lease", "1h", "--retries", "1", "--backoff", "1h"], text);
    assert_eq!(result(&site.cluster, &script.id), "13\n");
    site.assert_no_failure();
}

#[test]
fn misused_wait_adds_its_reason_to_the_error_even_without_stderr() {
    for site in [Site::built_in(), Site::external(false), Site::external(true)] {
        for (text, reason) in [
            ("raftq sleep nap 0s; raftq sleep nap 0s", "is used twice"),
            ("raftq step s -- WAIT", "inside a step"),
            ("raftq wait-for go --timeout 3d", "--within"),
        ] {
            let script = site.submit(&[], &format!("exec 2>/dev/null; {text}; note next"));
            assert_eq!(site.cluster.raftq(&["wait", &script.id]).status.code(), Some(8));
            let job = site.cluster.json(&["get", &script.id]);
            let error = job["error"].as_str().unwrap();
            assert!(
                error.starts_with("killed by signal 9 (SIGKILL)") && error.contains(reason),
                "{job}"
            );
            assert!(job["cause"] == "signal" && job["exit_code"].is_null(), "{job}");
        }
    }
}
