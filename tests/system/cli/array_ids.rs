//! What each subcommand says about an array, and which retry it suggests.

use std::collections::BTreeSet;
use std::fs;

use clap::{Command, CommandFactory};
use raftq::cli::CommandLine;

use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, until};

/// Each argument that takes an id, a command line for a failed array `A`, and a part of the answer.
/// The rows run in this order.
const ANSWERS: [(&str, &str, &str); 26] = [
    ("get id", "get A", "list --batch A"),
    ("status ids", "status A", "failed"),
    ("wait ids", "wait A", "exited with code 3: index 2"),
    ("show id", "show A", "exited with code 3: index 2"),
    ("dead show id", "dead show A", "exited with code 3: index 2"),
    ("why id", "why A", "(index 2): exited with code 3"),
    ("logs id", "logs A", "list --batch A"),
    ("result id", "result A", "inputs A"),
    ("inputs id", "inputs --partial A", "result 3"),
    ("list batch", "list --batch A", "result 2"),
    ("watch job", "watch --job A --from oldest --limit 1", "A"),
    ("workflow show id", "workflow show A", "2 completed, 1 failed"),
    ("batch show id", "batch show A", "2 completed, 1 failed"),
    ("batch close id", "batch close A", "2 completed, 1 failed"),
    ("batch cancel id", "batch cancel A", "0 jobs cancelled"),
    ("run-now ids", "run-now A", "list --batch A --status pending --limit 3 | raftq run-now -"),
    ("send id", "send A go", "send the signal to an element"),
    ("dead retry ids", "dead retry A --tag absent", "array A: retried 1 job"),
    ("update ids", "update A --priority 9", "updated 1 element, and skipped 2"),
    ("submit in_batch", "submit --in-batch A -- true", "an array has fixed elements"),
    ("run in_batch", "run --in-batch A -- true", "an array has fixed elements"),
    ("batch open in_batch", "batch open --in-batch A -- true", "an array has fixed elements"),
    ("cancel ids", "cancel A", "A  cancelled"),
    ("workflow retry id", "workflow retry A", "2"),
    ("workflow cancel id", "workflow cancel A", "cancelled array A"),
    ("dead purge ids", "dead purge --cancelled A", "--batch A --status cancelled"),
];

/// The arguments whose id names a prerequisite, a new job, a position in a list, or no job.
const NO_ANSWER: [&str; 16] = [
    "submit after",
    "run after",
    "batch open after",
    "submit id",
    "run id",
    "batch open id",
    "cron trigger id",
    "list after",
    "dead list after",
    "dead retry after",
    "dead purge after",
    "cluster transfer to",
    "cluster remove id",
    "cluster may-stop ids",
    "recover ignore_member",
    "token revoke ids",
];

/// Collects the arguments whose help calls their value an id.
fn id_arguments(command: &Command, path: &str, found: &mut BTreeSet<String>) {
    for argument in command.get_arguments().filter(|it| !it.is_hide_set()) {
        let names = argument.get_value_names().unwrap_or_default();
        if names.iter().any(|name| name.split(',').next() == Some("ID")) {
            found.insert(format!("{path}{}", argument.get_id()));
        }
    }
    for subcommand in command.get_subcommands() {
        id_arguments(subcommand, &format!("{path}{} ", subcommand.get_name()), found);
    }
}

/// Returns stdout and stderr of a command line whose words have no spaces.
fn answer(cluster: &Cluster, line: &str) -> String {
    let output = cluster.raftq(&line.split(' ').collect::<Vec<_>>());
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn array_id_test_table_covers_every_id_argument() {
    let mut found = BTreeSet::new();
    id_arguments(&CommandLine::command(), "", &mut found);
    let listed = ANSWERS.iter().map(|row| row.0).chain(NO_ANSWER).map(String::from).collect();
    assert_eq!(found, listed);
}

#[test]
fn every_subcommand_handles_an_array_id() {
    let cluster = Cluster::start("array answers", 1, &[]);
    let array = submit(
        &cluster,
        &["--array", "1-3"],
        "echo result {index}; exit $(({index} == 2 ? 3 : 0))",
    );
    cluster.raftq(&["wait", &array]);
    for (_, line, expected) in ANSWERS {
        let answer = answer(&cluster, &line.replace('A', &array));
        assert!(answer.contains(&expected.replace('A', &array)), "{line}: {answer}");
        assert!(!answer.contains("its batch") && !answer.contains("attempt 1"), "{line}: {answer}");
    }
}

#[test]
fn why_and_update_subcommands_apply_to_array_elements() {
    let cluster = Cluster::start("array why", 1, &["--slots", "2"]);
    cluster.wait_workers();
    let gate = Gate::new(&cluster, "gate");
    let array = submit(&cluster, &["--array", "1-5"], &gate.shell());
    let why = || cluster.ok(&["why", &array]);
    until("two elements run", || why().contains("2 running, 3 pending").then_some(()));
    let updated = answer(&cluster, &format!("update {array} --need gpu=1"));
    assert!(updated.contains("updated 3 elements, and skipped 2"), "{updated}");
    assert!(why().contains("(index 3):") && why().contains("gpu"), "{}", why());
    let reasons = cluster.json(&["why", &array])["reasons"].clone();
    assert!(reasons[0]["reason"] == "batch" && reasons[0]["open"] == 5, "{reasons}");
    assert!(!answer(&cluster, &format!("logs {array}")).contains("waiting for a worker"));
}

#[test]
fn suggested_retry_command_also_reruns_dependents() {
    let cluster = Cluster::start("array suggestion", 1, &[]);
    let fixed = cluster.dir().join("fixed");
    let script = format!("echo {{index}}; [ {{index}} != 2 -o -e '{}' ]", fixed.display());
    let suggestion = |array: &str| {
        let summary = answer(&cluster, &format!("wait {array}"));
        summary
            .lines()
            .find_map(|it| it.strip_prefix("  To retry them: raftq "))
            .unwrap()
            .to_owned()
    };
    let array = submit(&cluster, &["--array", "1-3"], &script);
    assert_eq!(suggestion(&array), format!("dead retry {array}"));
    let second = submit(&cluster, &["--after", &array, "--array", "1-2"], "raftq inputs | wc -l");
    let merge = submit(&cluster, &["--after", &second], "raftq inputs");
    cluster.raftq(&["wait", &merge]);

    let retried = answer(&cluster, &format!("dead retry {array}"));
    assert!(retried.contains("leaves out 2 jobs"), "{retried}");
    assert_eq!(cluster.ok(&["status", &merge]), "failed\n");
    let suggestion = suggestion(&array);
    fs::write(&fixed, "").unwrap();
    cluster.ok(&suggestion.split(' ').collect::<Vec<_>>());
    cluster.ok(&["wait", &merge]);
    assert_eq!(cluster.ok(&["result", &merge]), "3\n3\n");
}

#[test]
fn suggested_retry_includes_a_failed_callback_and_a_failed_prerequisite() {
    let cluster = Cluster::start("array related", 1, &[]);
    let fixed = cluster.dir().join("fixed");
    let first = submit(&cluster, &["--array", "1-2"], &format!("[ -e '{}' ]", fixed.display()));
    let callback = cluster.ok(&["batch", "open", "--", "raftq", "inputs"]).trim().to_owned();
    let options = ["--array", "1-2", "--after", &first, "--in-batch", &callback];
    let second = submit(&cluster, &options, "echo {index}");
    let unrelated = submit(&cluster, &["--after", &first], "true");
    cluster.ok(&["batch", "close", &callback]);
    assert_eq!(cluster.raftq(&["wait", &callback, &unrelated]).status.code(), Some(8));
    let summary = answer(&cluster, &format!("wait {second}"));
    let suggestion = summary.lines().find_map(|it| it.strip_prefix("  To retry them: raftq "));
    fs::write(&fixed, "").unwrap();
    cluster.ok(&suggestion.unwrap().split(' ').collect::<Vec<_>>());
    cluster.ok(&["wait", &callback]);
    assert_eq!(cluster.ok(&["result", &callback]), "1\n2\n");
    assert_eq!(cluster.ok(&["status", &unrelated]), "failed\n");
}

#[test]
fn suggested_retry_leaves_unrelated_jobs_alone() {
    let cluster = Cluster::start("array unrelated", 1, &[]);
    let fixed = cluster.dir().join("fixed");
    let shared = submit(&cluster, &[], "true");
    let unrelated = submit(&cluster, &["--after", &shared, "--tag", "absent"], "true");
    cluster.ok(&["cancel", &unrelated]);
    let gate = Gate::new(&cluster, "gate");
    let script = format!("{}; [ -e '{}' ]", gate.shell(), fixed.display());
    let array = submit(&cluster, &["--after", &shared, "--array", "1-2"], &script);
    let merge = submit(&cluster, &["--after", &array, "--after-failed", "cancel"], "true");
    let unwanted = submit(&cluster, &["--after", &array], "true");
    cluster.ok(&["cancel", &unwanted]);
    gate.open();
    let summary = answer(&cluster, &format!("wait {array}"));
    let suggestion = summary.lines().find_map(|it| it.strip_prefix("  To retry them: raftq "));
    fs::write(&fixed, "").unwrap();
    cluster.ok(&suggestion.unwrap().split(' ').collect::<Vec<_>>());
    cluster.ok(&["wait", &merge]);
    assert_eq!(cluster.ok(&["status", &unrelated, &unwanted]), "cancelled\ncancelled\n");
}

#[test]
fn suggested_retry_command_works_for_a_cancelled_array() {
    let cluster = Cluster::start("array cancelled", 1, &[]);
    let gate = Gate::new(&cluster, "gate");
    let array =
        submit(&cluster, &["--array", "1-2"], &format!("[ {{index}} = 2 ] && {}", gate.shell()));
    let failed = || cluster.json(&["get", &array])["members"]["failed"] == 1;
    until("an element fails", || failed().then_some(()));
    cluster.ok(&["cancel", &array]);
    let summary = answer(&cluster, &format!("wait {array}"));
    let suggestion = summary.lines().find_map(|it| it.strip_prefix("  To retry them: raftq "));
    cluster.ok(&suggestion.unwrap().split(' ').collect::<Vec<_>>());
}

#[test]
fn rejected_retry_changes_nothing() {
    let cluster = Cluster::start("retry rejected", 1, &[]);
    let options = ["--unique", "key", "--priority", "3", "--job-timeout", "1h"];
    let single = submit(&cluster, &options, "false");
    cluster.raftq(&["wait", &single]);
    let array = submit(&cluster, &[&options[..], &["--array", "1-2"]].concat(), "false");
    let free = submit(&cluster, &[], "false");
    cluster.raftq(&["wait", &array, &free]);
    submit(&cluster, &["--unique", "key", "--tag", "absent"], "true");
    let state = || {
        let elements = cluster.ok(&["list", "--batch", &array, "--json"]);
        (cluster.json(&["get", &single]), cluster.json(&["get", &array]), elements)
    };
    let before = state();
    let flags = "--need gpu=1 --slots 2 --job-timeout none --priority 9 --tag other";
    for ids in [single.clone(), array.clone(), format!("{single} {free} {array}")] {
        let answer = answer(&cluster, &format!("dead retry {ids} {flags}"));
        assert!(answer.contains("not retried") && !answer.contains("new options"), "{answer}");
        assert_eq!(state(), before);
    }
    assert!(cluster.ok(&["get", &free]).contains("gpu=1"));
}

#[test]
fn workflow_cancel_and_retry_print_the_affected_jobs() {
    let cluster = Cluster::start("workflow names", 1, &[]);
    let shared = submit(&cluster, &[], "true");
    cluster.ok(&["wait", &shared]);
    let [own, other] = ["mine", "theirs"].map(|queue| {
        submit(&cluster, &["--after", &shared, "--queue", queue, "--tag", "absent"], "true")
    });
    let output = cluster.raftq(&["workflow", "cancel", &own]);
    assert_eq!(output.stdout, b"2\n");
    let named = format!(
        "raftq: cancelled job {own} in queue mine\nraftq: cancelled job {other} in queue theirs\n"
    );
    assert_eq!(String::from_utf8(output.stderr).unwrap(), named);

    let array =
        submit(&cluster, &["--after", &shared, "--array", "1-3", "--tag", "absent"], "true");
    cluster.ok(&["cancel", &array]);
    let output = cluster.raftq(&["workflow", "retry", &array]);
    assert_eq!(output.stdout, b"6\n");
    let named = format!(
        "{}raftq: retried array {array} in queue default, with its unfinished elements\n",
        named.replace("cancelled", "retried")
    );
    assert_eq!(String::from_utf8(output.stderr).unwrap(), named);
}
