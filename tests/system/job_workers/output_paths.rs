//! The options `stdout` and `stderr`, which send a command's output to files.

use std::fs;

use serde_json::json;

use super::run::bash;
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http;
use crate::support::probe::{Caller, add_token};

const SCRIPT: &str = "echo a; echo b >&2; echo c";

#[test]
fn every_submit_interface_accepts_output_paths() {
    let cluster = Cluster::start("paths", 1, &[]);
    let dir = cluster.dir().to_str().unwrap();
    let read = |name: &str| fs::read_to_string(cluster.dir().join(name)).unwrap_or_default();
    let flags = ["--chdir", dir, "--stdout", "{id}.{{out}}", "--stderr", "{id}.{attempt}"];
    let job = json!({
        "command": ["sh", "-c", SCRIPT], "chdir": dir, "stdout": flags[3], "stderr": flags[5],
    });
    let line = cluster.raftq_in(&["submit", "--batch", "-"], job.to_string().as_bytes()).stdout;
    let posted = http::call(cluster.addr(1), "POST", "jobs", &job).json();
    let line = String::from_utf8(line).unwrap();
    let flagged = submit(&cluster, &flags, SCRIPT);
    for id in [flagged.as_str(), line.trim(), posted["id"].as_str().unwrap()] {
        cluster.ok(&["wait", id]);
        assert_eq!([read(&format!("{id}.{{out}}")), read(&format!("{id}.1"))], ["a\nc\n", "b\n"]);
        let job = cluster.json(&["get", id]);
        assert_eq!([&job["stdout"], &job["stdout_path"]], ["", flags[3]]);
    }
    let cron =
        ["cron", "add", "c", "@every 1s", "--chdir", dir, "--stdout", "cron", "--", "echo", "x"];
    cluster.ok(&cron);
    until("the cron has written", || (read("cron") == "x\n").then_some(()));
}

#[test]
fn stdout_and_stderr_can_share_a_file_that_is_truncated_first() {
    let cluster = Cluster::start("paths shared", 1, &[]);
    let run = format!("seq 99 >all; raftq run --stdout all --stderr ./all -- sh -c '{SCRIPT}'");
    assert_eq!(
        bash(&cluster, &format!("{run} && cat all")),
        (0, "a\nb\nc\n".into(), String::new())
    );
    let one = bash(&cluster, &format!("raftq run --stderr /dev/null -- sh -c '{SCRIPT}'"));
    assert_eq!(one, (0, "a\nc\n".into(), String::new()));
}

#[test]
fn resumed_attempt_warns_that_it_truncated_an_output_file() {
    let cluster = Cluster::start("paths resumed", 1, &[]);
    let dir = cluster.dir().to_str().unwrap();
    let start = |flags: &str, first: &str, second: &str| {
        let options = ["--chdir", dir, "--retries", "1", "--backoff", "0s"];
        let options: Vec<&str> = options.into_iter().chain(flags.split(' ')).collect();
        let script = format!("[ $RAFTQ_ATTEMPT = 2 ] || {{ {first}; exit 1; }}; {second}");
        submit(&cluster, &options, &script)
    };
    let warnings = |verb: &str, id: &str| {
        let text = cluster.ok(&[verb, id]);
        text.lines().filter(|line| line.contains("emptied") && line.contains(">>")).count()
    };
    let saves = "echo a; echo b >&2; raftq cursor n 1";
    for (flags, first, expected) in [
        ("--stdout {id}", saves, 1),
        ("--stdout {id} --stderr {id}", saves, 1),
        ("--stdout {id} --stderr {id}.err", saves, 2),
        ("--stdout {id}", "raftq step s --stream -- echo a", 1),
        ("--stdout {id}", "echo a", 0),
        ("--stdout {id}", "raftq cursor n 1", 0),
        ("--stdout {id}.{attempt}", saves, 0),
    ] {
        let id = start(flags, first, "echo c${RAFTQ_RESUMES+!}");
        cluster.ok(&["wait", &id]);
        assert_eq!([warnings("logs", &id), warnings("show", &id)], [expected; 2], "{flags}");
        let path = cluster.dir().join(id + if flags.contains("attempt") { ".2" } else { "" });
        assert_eq!(fs::read_to_string(path).unwrap(), "c\n");
    }
    let gate = Gate::new(&cluster, "gate");
    let running = start("--stdout {id}", saves, &gate.shell());
    until("show warns of a running attempt", || (warnings("show", &running) == 1).then_some(()));
    gate.open();
    fs::create_dir(cluster.dir().join("gone")).unwrap();
    let unstarted = start("--stdout {id} --stderr gone/e", &format!("{saves}; rm -r gone"), ":");
    assert!(!cluster.raftq(&["wait", &unstarted]).status.success());
    assert_eq!(warnings("show", &unstarted), 1);
}

#[test]
fn jobs_of_one_submit_cannot_share_an_output_file() {
    let cluster = Cluster::start("paths collide", 1, &[]);
    let try_submit = |input: &str, flags: &str| {
        let words: Vec<&str> =
            ["submit", "--tag", "absent"].into_iter().chain(flags.split(' ')).collect();
        cluster.raftq_in(&words, input.as_bytes())
    };
    let crossed = concat!(
        r#"{"command":["true"],"chdir":"/a","stdout":"./b"}"#,
        "\n",
        r#"{"command":["true"],"stderr":"/a/b"}"#,
    );
    for (input, flags) in [
        ("", "--array 1-2 --stdout out -- true"),
        ("", "--array 1-2 --stdout {index} --stderr err.{attempt} -- true"),
        ("a\nb\na\n", "--each-line - --stdout {line} -- true"),
        ("name\na\nb\n", "--csv - --unique {name} --stdout out -- true"),
        ("true\ntrue\n", "--lines - --atomic --stdout out"),
        (crossed, "--batch -"),
    ] {
        let output = try_submit(input, flags);
        let is_explained = String::from_utf8_lossy(&output.stderr).contains("would overwrite");
        assert!(output.status.code() == Some(2) && is_explained, "{flags}: {output:?}");
    }
    assert_eq!(cluster.ok(&["list", "--json"]), "");
    for (input, flags) in [
        ("", "--array 1-2 --stdout {index} --stderr {index} -- true"),
        ("", "--array 1-2 --chdir /{index} --stdout out -- true"),
        ("true\ntrue\n", "--lines - --stdout {id} --stderr /dev/null"),
        ("name\na\na\n", "--csv - --unique {name} --stdout {name} -- true"),
    ] {
        let output = try_submit(input, flags);
        assert!(output.status.success(), "{flags}: {output:?}");
    }
}

#[test]
fn bad_path_fails_the_job_before_it_starts() {
    let cluster = Cluster::start("paths bad", 1, &[]);
    for (flags, expected, reasons) in [
        ("--stdout missing/out", 8, ["write stdout to", "missing/out: No such file"]),
        ("--stderr .", 8, ["write stderr to", "Is a directory"]),
        ("--stdout {name}", 2, ["stdout", "placeholder"]),
        ("--stderr ''", 2, ["stderr", "bytes long"]),
    ] {
        let (code, _, stderr) =
            bash(&cluster, &format!("raftq submit --here --wait {flags} -- touch started"));
        assert!(code == expected && reasons.iter().all(|it| stderr.contains(it)), "{stderr}");
    }
    assert_eq!(bash(&cluster, "test -e started").0, 1);
    assert_eq!(bash(&cluster, "raftq run --stdout missing/out -- true").0, 125);
    assert!(cluster.ok(&["list", "--json"]).lines().all(|job| job.contains("start_failed")));
    let (code, _, stderr) = bash(&cluster, "raftq submit --payload x --stdout out");
    assert!(code == 2 && stderr.contains("commands only"), "{stderr}");
}

#[test]
fn output_paths_require_a_command_job_and_permission_to_run_commands() {
    let cluster = Cluster::start("paths token", 1, &[]);
    let caller = Caller::with("web", &add_token(&cluster, "web", &[]));
    let path = cluster.dir().join("out");
    for (job, expected) in [
        (json!({"payload": "x", "stdout": path}), 400),
        (json!({"payload": "x", "stderr": path}), 400),
        (json!({"command": ["true"], "stdout": path}), 403),
    ] {
        let (status, text) = until("the node knows the token", || {
            let response = caller.http(cluster.addr(1), "POST /api/v1/jobs", "", &job.to_string());
            response.ok().filter(|(status, _)| ![401, 503].contains(status))
        });
        assert_eq!(status, expected, "{text}");
    }
    assert_eq!(cluster.ok(&["list", "--json"]), "");
}
