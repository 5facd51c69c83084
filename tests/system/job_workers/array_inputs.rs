//! A job that waits for an array reads the results of its elements.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::commands::{Process, cluster, result, worker_token};
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::probe::add_token;

/// This user is an admin on the node's host, so a command must not reach the node directly.
const ONLY_JOB_TOKEN: &str = "set -e; export RAFTQ_ADDRS=$RAFTQ_JOB_ADDR";

/// Submits an array that finishes only after `gate` opens, so that its readers exist by then.
fn array(cluster: &Cluster, gate: &Gate, options: &[&str], name: &str) -> String {
    submit(cluster, options, &format!("{}; echo {name}{{index}}", gate.shell()))
}

#[test]
fn job_token_reads_elements_beyond_the_retention_limit() {
    for finish_order in [[0, 1], [1, 0]] {
        merge_two_arrays_beyond_the_retention_limit(finish_order);
    }
}

fn merge_two_arrays_beyond_the_retention_limit(finish_order: [usize; 2]) {
    let cluster = cluster("array inputs", 1);
    let token = worker_token(&cluster, "w");
    let env = [("RAFTQ_TOKEN", token.as_str())];
    // With a slot for each element, either array can finish first.
    let args = ["worker", "--commands", "--slots", "9"];
    let _worker = Process::start(&cluster, "w.log", &args, &env);
    cluster.ok(&["cluster", "limits", "--finished-keep", "3"]);
    let gates = ["first", "second"].map(|name| Gate::new(&cluster, name));
    let script = format!("{ONLY_JOB_TOKEN}; raftq inputs");
    let batch = cluster.ok(&["batch", "open", "--", "sh", "-c", &script]).trim().to_owned();
    let first = array(&cluster, &gates[0], &["--array", "8-12"], "a");
    let second = array(&cluster, &gates[1], &["--array", "1-4", "--in-batch", &batch], "b");
    let element = cluster.json(&["list", "--batch", &first, "--limit", "1"]);
    let element = element["id"].as_str().unwrap();
    let script = format!(
        "{script}; raftq inputs {second}; raftq result {element}; raftq inputs --json | wc -l"
    );
    let merge = submit(&cluster, &["--after", &format!("{second},{first}")], &script);
    // These keep their own results from being purged.
    for job in [&merge, &batch] {
        submit(&cluster, &["--after", job, "--tag", "absent"], "true");
    }
    cluster.ok(&["batch", "close", &batch]);
    let arrays = [&first, &second];
    for index in finish_order {
        gates[index].open();
        // At most two jobs finish after this array, so it is still retained.
        cluster.ok(&["wait", arrays[index]]);
    }
    let (a, b) = ("a8\na9\na10\na11\na12\n", "b1\nb2\nb3\nb4\n");
    assert_eq!(result(&cluster, &merge), format!("{b}{a}{b}a8\n2\n"));
    assert_eq!(result(&cluster, &batch), b);
    // A completed array keeps its elements until newer jobs have displaced it.
    for _ in 0..3 {
        cluster.ok(&["wait", &submit(&cluster, &[], "true")]);
    }
    for array in arrays {
        let is_purged = || cluster.ok(&["list", "--batch", array, "--json"]).is_empty();
        until("the elements are purged", || is_purged().then_some(()));
    }
}

#[test]
fn job_token_reads_no_other_array_and_no_inputs_of_a_prerequisite() {
    let cluster = cluster("array other", 1);
    let token = worker_token(&cluster, "w");
    let env = [("RAFTQ_TOKEN", token.as_str())];
    let _worker = Process::start(&cluster, "w.log", &["worker", "--commands"], &env);
    let other = submit(&cluster, &["--array", "1"], "echo secret");
    let between = submit(&cluster, &["--after", &other], "true");
    let element = cluster.json(&["list", "--batch", &other]);
    let element = element["id"].as_str().unwrap();
    let script = format!(
        "{ONLY_JOB_TOKEN}; set +e; for read in 'inputs {other}' 'inputs {between}' \
         'result {element}'; do raftq $read; echo $?; done"
    );
    assert_eq!(result(&cluster, &submit(&cluster, &["--after", &between], &script)), "7\n7\n7\n");
}

#[test]
fn job_token_cannot_read_array_elements_in_an_unrelated_queue() {
    let cluster = cluster("array queues", 1);
    let token = worker_token(&cluster, "w");
    let env = [("RAFTQ_TOKEN", token.as_str())];
    let _worker = Process::start(&cluster, "w.log", &["worker", "--commands"], &env);
    let flags = ["submit", "--each-line", "-", "--queue", "{line}", "--", "echo", "secret"];
    let array = String::from_utf8(cluster.raftq_in(&flags, b"default\nhidden\n").stdout).unwrap();
    let array = array.trim();
    let hidden = cluster.json(&["list", "--batch", array, "--queue", "hidden"]);
    let hidden = hidden["id"].as_str().unwrap();
    // With its node's address, the command has this user's rights.
    let script = format!(
        "raftq inputs {array}; {ONLY_JOB_TOKEN}; set +e; \
         for read in 'inputs --partial' 'inputs {array}' 'logs {hidden}'; do \
         raftq $read; echo $?; done"
    );
    let merge = submit(&cluster, &["--after", array], &script);
    assert_eq!(result(&cluster, &merge), "secret\nsecret\n7\n7\n7\n");
    let script = format!("{ONLY_JOB_TOKEN}; raftq inputs | cat");
    let merge = submit(&cluster, &["--after", array], &script);
    assert!(!cluster.raftq(&["wait", &merge]).status.success());
    let job = cluster.ok(&["get", &merge]);
    assert!(job.contains("PERMISSION_DENIED") && !job.contains("secret"), "{job}");
}

#[test]
fn exec_job_with_a_worker_token_reads_only_its_prerequisite_arrays_results() {
    let cluster = Cluster::start("array exec", 1, &[]);
    let token = add_token(&cluster, "w", &["--role", "worker", "--queue", "merge"]);
    let (array, other) = (["--array", "1-3"], ["--array", "1"]);
    let [array, other] = [array, other].map(|flags| submit(&cluster, &flags, "echo {index}"));
    let script = format!("raftq inputs && raftq inputs {array}; raftq inputs {other}; echo $?");
    let args = ["worker", "--queue", "merge", "--exec", "sh", "-c", &script];
    let (path, file) = (path_with_raftq(), cluster.dir().join("token"));
    fs::write(&file, token).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let _worker = Process::start(
        &cluster,
        "w.log",
        &args,
        &[("RAFTQ_TOKEN_FILE", file.to_str().unwrap()), ("PATH", &path)],
    );
    let merge = cluster.ok(&["submit", "--queue", "merge", "--after", &array, "--payload", "x"]);
    assert_eq!(result(&cluster, merge.trim()), "1\n2\n3\n1\n2\n3\n7\n");
}

#[test]
fn inputs_skips_an_array_among_prerequisites_and_prints_a_hint() {
    let cluster = Cluster::start("array mixed", 1, &[]);
    let array = submit(&cluster, &["--array", "1-2"], "echo {index}");
    let plain = submit(&cluster, &[], "echo plain");
    for after in [format!("{array},{plain}"), format!("{plain},{array}")] {
        let merge = submit(&cluster, &["--after", &after], "raftq inputs");
        assert_eq!(result(&cluster, &merge), "plain\n");
        assert!(cluster.ok(&["logs", &merge]).contains(&format!("inputs {array}")));
    }
}

#[test]
fn inputs_subcommand_needs_partial_if_an_element_failed_or_was_purged() {
    let cluster = Cluster::start("array incomplete", 1, &[]);
    let array = submit(&cluster, &["--array", "1-3"], "[ {index} != 2 ] && echo {index}");
    let merge = submit(&cluster, &["--after", &array, "--after-failed", "run"], "true");
    cluster.ok(&["wait", &merge]);
    let inputs = |flags: &[&str]| {
        let output = cluster.raftq(&[&["inputs", &merge], flags].concat());
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(inputs(&[]), (8, "1\n".into()));
    assert_eq!(inputs(&["--partial"]), (0, "1\n3\n".into()));
    let failed = cluster.json(&["list", "--batch", &array, "--status", "failed"]);
    cluster.ok(&["dead", "purge", failed["id"].as_str().unwrap()]);
    assert_eq!(inputs(&[]), (1, String::new()));
    assert_eq!(inputs(&["--partial"]), (0, "1\n3\n".into()));
}
