//! Arrays and `status`, against real nodes.

use std::fs;
use std::process::{Command, Output, Stdio};

use crate::support::binary::raftq_binary;
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http::get;
use crate::support::probe::add_token;

const ID: &str = "0123456789abcdef0123456789abcdef";

/// Runs a command line whose words have no spaces.
fn raftq(cluster: &Cluster, line: &str) -> Output {
    cluster.raftq(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, reason: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(reason), "{output:?}");
}

fn count(cluster: &Cluster, id: &str, state: &str) -> u64 {
    cluster.json(&["get", id])["members"][state].as_u64().unwrap()
}

/// Returns the indexes that the elements have appended to the file `runs`, in ascending order.
fn runs(cluster: &Cluster) -> Vec<u32> {
    let text = fs::read_to_string(cluster.dir().join("runs")).unwrap();
    let mut runs: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    runs.sort_unstable();
    runs
}

#[test]
fn retry_repeats_only_the_failed_elements() {
    let cluster = Cluster::start("array retry", 1, &[]);
    let options = ["--array", "1-6", "--chdir", cluster.dir().to_str().unwrap()];
    let id =
        submit(&cluster, &options, "echo {index} >>runs; [ -e fixed -o $(({index} % 3)) != 0 ]");
    let merge = submit(&cluster, &["--after", &id], "true");
    assert_fails(&cluster.raftq(&["wait", &id, &merge]), 8, "exited with code 1: index 3, 6");
    assert_eq!(cluster.json(&["get", &id])["cause"], "prerequisite");

    assert_eq!(cluster.ok(&["dead", "retry", "--all"]), "3\n");
    assert_fails(&cluster.raftq(&["wait", &id, &merge]), 8, "6 of 6 finished, 2 failed");
    fs::write(cluster.dir().join("fixed"), "").unwrap();
    assert_eq!(cluster.ok(&["dead", "retry", &id, "--priority", "9"]), format!("{id}  pending\n"));
    cluster.ok(&["dead", "retry", &merge]);
    cluster.ok(&["wait", &merge]);
    assert_eq!(runs(&cluster), [1, 2, 3, 3, 3, 4, 5, 6, 6, 6]);
    assert_eq!(cluster.ok(&["status", &id, &merge]), "completed\ncompleted\n");
    assert_fails(&cluster.raftq(&["dead", "retry", &id]), 1, "it is completed");
    let stderr = String::from_utf8(cluster.raftq(&["result", &id]).stderr).unwrap();
    assert!(stderr.contains("is an array") && stderr.contains(&format!("inputs {id}")), "{stderr}");
}

#[test]
fn array_status_reflects_its_elements_and_cancel_reaches_them_all() {
    let cluster = Cluster::start("array cancel", 1, &["--slots", "2"]);
    let gate = Gate::new(&cluster, "gate");
    let id = submit(&cluster, &["--array", "1-5", "--tag", "absent"], &gate.shell());
    let status = cluster.raftq(&["status", &id, ID]);
    assert_eq!((status.status.code(), &status.stdout[..]), (Some(3), &b"pending\nunknown\n"[..]));
    cluster.ok(&["update", &id, "--tag", ""]);
    until("the array runs", || (cluster.ok(&["status", &id]) == "running\n").then_some(()));
    assert_eq!(cluster.ok(&["cancel", &id]), format!("{id}  cancelled\n"));
    assert_eq!(count(&cluster, &id, "cancelled"), 5);
    assert_eq!(cluster.json(&["get", &id])["cause"], "cancelled");
    gate.open();
    cluster.ok(&["dead", "retry", "--cancelled", &id]);
    cluster.ok(&["wait", &id]);
}

#[test]
fn array_larger_than_the_retention_limit_is_counted_and_retried() {
    let cluster = Cluster::start("array retention", 1, &[]);
    cluster.ok(&["cluster", "limits", "--finished-keep", "2"]);
    let options = ["--array", "1-8", "--chdir", cluster.dir().to_str().unwrap()];
    let id = submit(&cluster, &options, "echo {index} >>runs; [ -e fixed -o {index} != 1 ]");
    assert_fails(&cluster.raftq(&["wait", &id]), 8, "8 of 8 finished, 1 failed");
    let completed = cluster.ok(&["list", "--batch", &id, "--status", "completed", "--json"]);
    assert_eq!(completed.lines().count(), 7);
    fs::write(cluster.dir().join("fixed"), "").unwrap();
    cluster.ok(&["dead", "retry", &id]);
    cluster.ok(&["wait", &id]);
    assert_eq!(runs(&cluster), [1, 1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn array_retry_is_rejected_for_a_taken_key_or_purged_element() {
    let cluster = Cluster::start("array refused", 1, &[]);
    let id = submit(&cluster, &["--array", "1", "--unique", "key"], "false");
    assert_fails(&cluster.raftq(&["wait", &id]), 8, "1 failed");
    let holder = submit(&cluster, &["--unique", "key", "--tag", "absent"], "true");
    assert_fails(&cluster.raftq(&["dead", "retry", &id]), 1, &holder);
    let element = cluster.json(&["list", "--batch", &id]);
    assert!(element["status"] == "failed" && element["attempt"] == 1, "{element}");
    cluster.ok(&["dead", "purge", element["id"].as_str().unwrap()]);
    assert_fails(&cluster.raftq(&["dead", "retry", &id]), 1, "no failed element");
}

#[test]
fn interrupted_submit_resumes_under_the_same_id() {
    let cluster = Cluster::start("array resume", 1, &[]);
    let words =
        |id| ["submit", "--id", id, "--each-line", "-", "--queue", "{line}", "--payload", "x"];
    // The first request is accepted, and the draining queue rejects the second.
    let lines = "early\n".repeat(299) + "late\n";
    let other = ID.replace('0', "1");
    cluster.ok(&["queue", "drain", "late"]);
    for id in [ID, &other] {
        let stopped = cluster.raftq_in(&words(id), lines.as_bytes());
        let stderr = String::from_utf8_lossy(&stopped.stderr);
        assert!(!stopped.status.success() && stderr.contains(&format!("--id {id}")), "{stderr}");
        assert_eq!(count(&cluster, id, "submitted"), 256);
    }
    cluster.ok(&["queue", "resume", "late"]);
    cluster.ok(&["cancel", &other]);
    assert_eq!(count(&cluster, &other, "cancelled"), 256);
    for _ in 0..2 {
        let resumed = cluster.raftq_in(&words(ID), lines.as_bytes());
        assert!(
            resumed.status.success() && resumed.stdout.starts_with(ID.as_bytes()),
            "{resumed:?}"
        );
        assert_eq!(count(&cluster, ID, "submitted"), 300);
    }
    let changed = cluster.raftq_in(&words(ID), lines.replace("late", "other").as_bytes());
    assert!(!changed.status.success() && changed.stdout.is_empty(), "{changed:?}");
}

#[test]
fn submit_survives_a_failover() {
    let mut cluster = Cluster::start("array failover", 3, &[]);
    let leader = cluster.leader();
    let submit = Command::new(raftq_binary())
        .args(["submit", "--id", ID, "--array", "1-3000", "--queue", "q", "--payload", "{index}"])
        .args(["--timeout", "30s"])
        .env("RAFTQ_ADDRS", cluster.addrs())
        .env("XDG_CONFIG_HOME", cluster.settings())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    until("the array exists", || cluster.raftq(&["get", ID]).status.success().then_some(()));
    cluster.kill(leader);
    let output = submit.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(count(&cluster, ID, "open"), 3000);
    // This many elements need a bulk operation.
    cluster.ok(&["cancel", ID]);
    assert_eq!(count(&cluster, ID, "cancelled"), 3000);
}

#[test]
fn array_lines_are_passed_literally_in_every_encoding() {
    let cluster = Cluster::start("array lines", 1, &[]);
    let lines = ["café  *", " $(touch x) `id` 'a\" ;", "{id} {index} {{line}} }", "-n ~ \\t"];
    let text = lines.join("\n");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{}", lines.join("\r\n")).encode_utf16().flat_map(bytes).collect()
    };
    let inputs = [
        text.clone().into_bytes(),
        format!("\u{feff}{}\r\n\r\n", lines.join("\r\n")).into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    for (number, input) in inputs.iter().enumerate() {
        let dir = cluster.dir().join(format!("out{number}"));
        fs::create_dir(&dir).unwrap();
        let flags = ["submit", "--wait", "--each-line", "-", "--chdir", dir.to_str().unwrap()];
        let rest = ["--stdout", "{line}.{attempt}", "--", "printf", "%s|", "{index}", "<{line}>"];
        let output = cluster.raftq_in(&[&flags[..], &rest[..]].concat(), input);
        assert!(output.status.success(), "{output:?}");
        for (index, line) in (1..).zip(lines) {
            let printed = fs::read_to_string(dir.join(format!("{line}.1"))).unwrap();
            assert_eq!(printed, format!("{index}|<{line}>|"));
        }
        assert_eq!(fs::read_dir(&dir).unwrap().count(), lines.len());
    }
}

#[test]
fn repeated_submit_does_not_warn_about_missing_workers() {
    let cluster = Cluster::start("array repeat", 1, &[]);
    let line = r#"{"id":"00000000000000000000000000000001","command":["true"]}"#;
    for (flags, input) in [
        (format!("--id {ID} --array 1-2 -- true"), ""),
        (format!("--id {} -- true", ID.replace('0', "1")), ""),
        ("--batch -".to_owned(), line),
    ] {
        let command = format!("submit --tag absent {flags}");
        let words: Vec<&str> = command.split(' ').collect();
        // The first submit may omit its warning, if the list of workers is late.
        assert!(cluster.raftq_in(&words, input.as_bytes()).status.success(), "{flags}");
        let repeated = cluster.raftq_in(&words, input.as_bytes());
        let has_warned = String::from_utf8_lossy(&repeated.stderr).contains("absent");
        assert!(repeated.status.success() && !has_warned, "{repeated:?}");
    }
}

#[test]
fn unsupported_array_placeholder_gets_a_warning() {
    let cluster = Cluster::start("array braces", 1, &[]);
    for (words, has_warning) in [
        ("convert {index} {.}.jpg", true),
        ("sh -c echo,{index:03}", true),
        ("echo {index} ${#}", false),
        ("find {index} -exec ls {} +", false),
    ] {
        let output = raftq(&cluster, &format!("submit --array 1 --tag absent -- {words}"));
        let has_warned = String::from_utf8_lossy(&output.stderr).contains("stays as it is");
        assert!(output.status.success() && has_warned == has_warning, "{output:?}");
    }
    let output = raftq(&cluster, "submit --array 1 --tag absent -- echo {index:03}");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && error.contains("{{index:03}}"), "{output:?}");
}

#[test]
fn array_submit_needs_access_only_to_the_queues_of_its_elements() {
    let cluster = Cluster::start("array queues", 1, &[]);
    let token = add_token(&cluster, "b", &["--queue", "b1", "--queue", "b2"]);
    for (range, code) in [("1-3", 7), ("1-2", 0), ("1-2", 0)] {
        let output = Command::new(raftq_binary())
            .args(["submit", "--id", ID, "--array", range, "--queue", "b{index}", "--payload", "x"])
            .envs([("RAFTQ_ADDRS", &cluster.addrs()), ("RAFTQ_TOKEN", &token)])
            .env("XDG_CONFIG_HOME", cluster.settings())
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
}

#[test]
fn oversized_array_is_rejected_before_it_is_fully_expanded() {
    let cluster = Cluster::start("array oversized", 1, &[]);
    let line = format!("submit --array 1-100000 --env A={}{{index}} -- true", "a".repeat(110_000));
    assert_fails(&raftq(&cluster, &line), 1, "for its first");
}

#[test]
fn array_fits_if_its_common_variables_fit_once() {
    let cluster = Cluster::start("array variables", 1, &[]);
    cluster.ok(&["cluster", "limits", "--resident-max", "16MiB"]);
    let value = "a".repeat(60_000);
    let common = format!("A={value}");
    let options = ["--array", "1-300", "--tag", "absent", "--env", &common, "--env", "B=b{index}"];
    let array = submit(&cluster, &options, "true");
    let list = cluster.ok(&["list", "--meta", "index=300", "--json"]);
    let last: serde_json::Value = serde_json::from_str(&list).unwrap();
    assert_eq!(last["env"], serde_json::json!({"A": value, "B": "b300"}));
    let element = last["id"].as_str().unwrap();
    for path in [format!("{array}?env=show"), format!("{element}?env=show")] {
        let page = get(cluster.addr(1), &format!("/jobs/{path}")).text();
        assert!(page.contains(&value[..40]), "{path}");
    }
}

#[test]
fn invalid_array_submits_nothing() {
    let cluster = Cluster::start("array invalid", 1, &[]);
    for (line, reason) in [
        ("submit --array 1-100001 -- true", "at most 100000"),
        ("submit --array 1-9%0 -- true", "1 to 100000"),
        ("submit --array 1-9%100001 -- true", "1 to 100000"),
        ("submit --array 1-9% -- true", "invalid limit"),
        ("submit --array 1-9%2 --array-limit 2 -- true", "not both"),
        ("submit --array-limit 2 -- true", "--array"),
        ("submit --array 1-3 -- echo {line}", "unknown placeholder"),
        ("submit --array 1-3 --stdout {name} -- true", "placeholder"),
        ("submit --array 1-3 --csv - -- true", "cannot be used with"),
        ("submit --each-line - -- sh -c {line}", "as code"),
        ("submit --each-line - -- echo {line}", "no lines"),
    ] {
        assert_fails(&raftq(&cluster, line), 2, reason);
    }
    let many = "a\n".repeat(100_001);
    let inputs: [(&[u8], &str); 6] = [
        (b"a\0b\0", "without -print0"),
        (b"./a\0./b\0", "without -print0"),
        (b"caf\xe9\n", "rename the file"),
        (b"tea\ncaf\xe9\n", "line 2: it is not UTF-8"),
        (b"first\0second\0", "zero byte"),
        (many.as_bytes(), "at most 100000"),
    ];
    for (input, reason) in inputs {
        let output =
            cluster.raftq_in(&["submit", "--each-line", "-", "--", "echo", "{line}"], input);
        assert_fails(&output, 2, reason);
    }
    assert_eq!(cluster.ok(&["list", "--json"]), "");
}

#[test]
fn array_limit_is_set_changed_and_removed() {
    let cluster = Cluster::start("array limit", 1, &["--slots", "8"]);
    let gate = Gate::new(&cluster, "gate");
    let limit = |id: &str| cluster.json(&["get", id])["array_limit"].as_u64();
    let await_running = |count| {
        let running = || cluster.ok(&["list", "--status", "running", "--json"]).lines().count();
        until("the elements run", || (running() == count).then_some(()));
    };
    let id =
        submit(&cluster, &["--array", "1-6%2"], &format!("[ {{index}} != 1 ] && {}", gate.shell()));
    assert_eq!(limit(&id), Some(2));
    until("the failure", || (count(&cluster, &id, "failed") == 1).then_some(()));
    await_running(2);
    cluster.ok(&["update", &id, "--array-limit", "3"]);
    await_running(3);
    cluster.ok(&["dead", "retry", &id, "--array-limit", "4"]);
    assert_eq!(limit(&id), Some(4));
    cluster.ok(&["update", &id, "--array-limit", "none", "--priority", "9"]);
    assert_eq!(limit(&id), None);
    await_running(5);
    gate.open();

    let largest = submit(&cluster, &["--array", "1", "--array-limit", "100000"], "true");
    assert_eq!(limit(&largest), Some(100_000));
    let single = submit(&cluster, &["--in", "1h"], "true");
    assert!(!cluster.raftq(&["update", &single, "--array-limit", "1"]).status.success());
}
