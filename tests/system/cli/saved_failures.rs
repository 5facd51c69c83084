//! What a script's retry runs again: failed steps, timeouts, calls, and `--redo`.

use std::fs;

use serde_json::json;

use super::signals::{await_wait, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http::{call, get};
use crate::support::shell::shell;

/// Handles a timeout, and then fails until the file `fixed` exists. A later attempt waits for a day.
const BILLING: &str = "[ $RAFTQ_ATTEMPT = 1 ] && limit=0s || limit=1d
    raftq wait-for month --within $limit --default no &&
    raftq step bill -- sh -c 'test -e fixed || exit 124'";

/// Has a fallback for its child, and both fail until their files exist.
const PURCHASE: &str = "raftq call card --within 1d --chdir . -- test -e card ||
    raftq step invoice -- sh -c 'test -e invoice && echo invoiced'";

/// Sends an alert after a failure, and so looks like a saga.
const ALERTING: &str = "raftq step row-1 -- test -e fixed || { raftq step alert -- true; exit 1; }";

fn await_failure(cluster: &Cluster, id: &str) {
    assert_eq!(
        cluster.raftq(&["wait", id]).status.code(),
        Some(8),
        "{}",
        cluster.ok(&["show", id])
    );
}

/// Returns failed jobs, whose steps would now succeed.
fn failed_jobs<const COUNT: usize>(cluster: &Cluster, script: &str) -> [String; COUNT] {
    let ids = [(); COUNT].map(|()| submit(cluster, &[], script));
    ids.iter().for_each(|id| await_failure(cluster, id));
    fs::write(cluster.dir().join("fixed"), "").unwrap();
    ids
}

/// Runs a command that must succeed, and returns its stderr.
fn notices(cluster: &Cluster, args: &str) -> String {
    let (code, stdout, stderr) = shell(cluster, &format!("raftq {args}"));
    assert!(code == 0 && !stdout.contains("again"), "{args}: {stdout}{stderr}");
    stderr
}

fn read(cluster: &Cluster, name: &str) -> String {
    fs::read_to_string(cluster.dir().join(name)).unwrap_or_default()
}

#[test]
fn woken_script_gets_the_exit_code_and_stdout_of_its_failed_step() {
    let cluster = Cluster::start("saved failure", 1, &[]);
    let script =
        "why=$(raftq step card -- sh -c 'echo card >>effects; printf \"no \\377\"; exit 3')
        code=$?
        raftq step missing -- ./missing || echo $? >>codes
        raftq wait-for transfer --within 1d >&2
        echo $code $(printf %s \"$why\" | od -An -tx1)";
    let id = submit(&cluster, &[], script);
    let failure = await_wait(&cluster, &id, "transfer")["failures"][0].clone();
    assert!(failure["name"] == "card" && failure["next"] == "missing", "{failure}");
    assert!(cluster.ok(&["show", &id]).contains("exited with code 3"));
    cluster.ok(&["send", &id, "transfer"]);
    assert_eq!(cluster.json(&["wait", &id])["stdout"], "3 6e 6f 20 ff\n");
    assert_eq!((&*read(&cluster, "effects"), &*read(&cluster, "codes")), ("card\n", "127\n127\n"));
}

#[test]
fn every_kind_of_retry_can_redo_a_step() {
    let cluster = Cluster::start("redo", 1, &[]);
    let ids @ [one, workflow, by_http, workflow_by_http, _] = &failed_jobs(&cluster, ALERTING);
    cluster.ok(&["dead", "retry", one]);
    await_failure(&cluster, one);
    let (_, log, _) = shell(&cluster, &format!("raftq logs {one} 2>&1"));
    assert!(log.contains(&format!("raftq dead retry {one} --redo=row-1")), "{log}");

    let post = |path: &str, body| call(cluster.addr(1), "POST", path, &body);
    for args in ["retry --restart --redo a", "purge --redo a", "retry --redo ''"] {
        assert_eq!(shell(&cluster, &format!("raftq dead {args} {one}")).0, 2, "{args}");
    }
    let (code, _, said) = shell(&cluster, &format!("raftq dead retry --keep-waits {one}"));
    assert!(code == 2 && said.contains("omit it"), "{said}");
    for args in
        [format!("dead retry {one}"), format!("workflow retry {one}"), "dead retry --all".into()]
    {
        let (code, _, said) = shell(&cluster, &format!("raftq {args} --redo row-1 --redo row"));
        assert!(code == 1 && said.contains("no saved failure"), "{args}: {said}");
    }
    let typo = post("jobs:retry", json!({"ids": [one], "redo": "row"}));
    assert!(typo.status >= 400 && typo.text().contains("no saved failure"), "{}", typo.text());
    assert_eq!(post("jobs:retry", json!({"ids": [one], "redo": "*", "restart": true})).status, 400);
    assert_eq!(post(&format!("workflows/{one}:cancel"), json!({"redo": "*"})).status, 400);
    let job = cluster.json(&["get", one]);
    assert!(job["attempt"] == 2 && job["failures"][0]["name"] == "row-1", "{job}");
    assert!(job["error"].as_str().unwrap().contains("dead retry --redo"), "{job}");

    assert_eq!(post("jobs:retry", json!({"ids": [by_http], "redo": "row-*"})).status, 200);
    let route = format!("workflows/{workflow_by_http}:retry");
    assert_eq!(post(&route, json!({"redo": ["row-1"]})).status, 200);
    for args in [
        format!("dead retry {one}"),
        format!("workflow retry {workflow}"),
        "dead retry --all".into(),
    ] {
        notices(&cluster, &format!("{args} --redo 'row-*'"));
    }
    for id in ids {
        assert_eq!(cluster.json(&["wait", id])["status"], "completed");
    }
}

#[test]
fn redo_of_an_array_reaches_more_elements_than_one_request_takes() {
    let cluster = Cluster::start("redo array", 1, &["--slots", "8"]);
    let script = format!("[ {{index}} -le 128 ] && exec test -e fixed; {ALERTING}");
    let script = script.replace("{ raftq", "(raftq").replace("; }", ")");
    let array = submit(&cluster, &["--array", "1-130"], &script);
    await_failure(&cluster, &array);
    fs::write(cluster.dir().join("fixed"), "").unwrap();
    notices(&cluster, &format!("dead retry {array} --redo row-1"));
    cluster.ok(&["wait", &array]);
}

#[test]
fn retry_reopens_the_timeout_that_ended_the_script() {
    let cluster = Cluster::start("reopened timeout", 1, &[]);
    let script = "[ $RAFTQ_ATTEMPT = 1 ] && limit=0s || limit=1d
        raftq wait-for month --within $limit";
    let [id] = &failed_jobs(&cluster, script);
    assert!(cluster.ok(&["show", id]).contains("waits again in 'month'"));
    assert_eq!(cluster.json(&["get", id])["retry_reopens"], "month");
    cluster.ok(&["dead", "retry", id]);
    assert!(await_wait(&cluster, id, "month").get("retry_reopens").is_none());
}

#[test]
fn retry_keeps_a_handled_timeout_unless_it_is_redone() {
    let cluster = Cluster::start("kept timeout", 1, &[]);
    let [kept, redone] = &failed_jobs(&cluster, BILLING);
    assert!(!cluster.ok(&["show", kept]).contains("waits again"));
    cluster.ok(&["dead", "retry", kept]);
    assert_eq!(cluster.json(&["wait", kept])["stdout"], "no\n");
    cluster.ok(&["dead", "retry", redone, "--redo", "month"]);
    await_wait(&cluster, redone, "month");
}

#[test]
fn script_uses_its_retries_before_it_goes_on_after_a_parallel_failure() {
    let cluster = Cluster::start("parallel failure", 1, &[]);
    let script = "
        raftq step slow -- sh -c 'touch began; until [ -e asked ]; do sleep 0.02; done; echo slow >>effects' &
        until [ -e began ]; do sleep 0.02; done
        raftq step flaky -- sh -c 'echo flaky >>effects; test $RAFTQ_ATTEMPT = 2'
        (sleep 0.3; touch asked) &
        raftq step last -- sh -c 'echo last $RAFTQ_ATTEMPT >>effects'; wait";
    let id = submit(&cluster, &["--retries", "1", "--backoff", "0s"], script);
    cluster.ok(&["wait", &id]);
    let shown = cluster.ok(&["show", &id]);
    assert!(shown.contains("beside another step"), "{shown}");
    assert_eq!(read(&cluster, "effects"), "flaky\nslow\nflaky\nlast 2\n");
}

#[test]
fn background_step_that_fails_last_keeps_its_retries() {
    let cluster = Cluster::start("background failure", 1, &[]);
    let script = "raftq step flaky -- test $RAFTQ_ATTEMPT = 2 & wait $!; code=$?
        raftq step clean -- true; exit $code";
    cluster.ok(&["wait", &submit(&cluster, &["--retries", "1", "--backoff", "0s"], script)]);
}

#[test]
fn nested_steps_do_not_wait_for_each_other_after_a_parallel_failure() {
    let cluster = Cluster::start("nested after failure", 1, &[]);
    let script = "for name in a b; do
            raftq step $name -- sh -c \"touch $name
                until [ -e failed ]; do sleep 0.02; done; raftq step inner-$name -- true\" &
        done
        until [ -e a ] && [ -e b ]; do sleep 0.02; done
        raftq step flaky -- test $RAFTQ_ATTEMPT = 2; touch failed; wait";
    let id = submit(&cluster, &["--retries", "1", "--backoff", "0s"], script);
    assert_eq!(cluster.json(&["wait", &id])["attempt"], 2);
}

#[test]
fn step_that_was_stopped_runs_again_although_a_trap_goes_on() {
    let cluster = Cluster::start("stopped step", 1, &[]);
    let script = "trap 'raftq step cleanup -- true; exit 1' TERM
        raftq step work -- sh -c '[ $RAFTQ_ATTEMPT = 2 ] && echo done || kill -TERM 0'";
    let id = submit(&cluster, &["--retries", "1", "--backoff", "0s"], script);
    assert_eq!(cluster.json(&["wait", &id])["stdout"], "done\n");
}

#[test]
fn script_takes_no_branch_if_sigterm_reaches_its_wait_first() {
    let cluster = Cluster::start("signalled wait", 1, &[]);
    // While the node is frozen, the wait has no response, and no other process gets the signal.
    let script = "touch began; until [ -e frozen ]; do sleep 0.02; done
        if sh -c 'echo $$ $PPID >pids; exec raftq wait-for go --within 1d'
        then echo pay; else echo reject; fi >>effects";
    submit(&cluster, &["--lease", "60s"], script);
    until("the script begins", || cluster.dir().join("began").exists().then_some(()));
    cluster.signal(1, "STOP");
    fs::write(cluster.dir().join("frozen"), "").unwrap();
    let pids =
        until("the wait begins", || Some(read(&cluster, "pids")).filter(|it| it.ends_with('\n')));
    let (wait, script) = pids.trim().split_once(' ').unwrap();
    let status = |pid| fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let catches_sigterm = |status: String| {
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        (u64::from_str_radix(mask.trim(), 16).ok()? & (1 << 14) != 0).then_some(())
    };
    until("the wait is sent", || catches_sigterm(status(wait)));
    assert_eq!(shell(&cluster, &format!("kill -TERM {wait}")).0, 0);
    until("the script ends", || {
        Some(()).filter(|()| status(script).is_empty() || status(script).contains("zombie"))
    });
    cluster.signal(1, "CONT");
    assert_eq!(read(&cluster, "effects"), "");
}

#[test]
fn incomplete_input_fails_the_attempt_although_a_pipeline_hides_it() {
    let cluster = Cluster::start("hidden input", 1, &[]);
    let inputs = ["seq 3000", "false", "echo c"].map(|script| submit(&cluster, &[], script));
    let reader = |after: &[String], script| {
        let id = submit(&cluster, &["--after", &after.join(","), "--after-failed", "run"], script);
        cluster.raftq(&["wait", &id]);
        cluster.json(&["get", &id])
    };
    let job = reader(&inputs, "raftq inputs | tail -n 1");
    assert!(
        job["status"] == "failed" && job["error"].as_str().unwrap().contains(&inputs[1]),
        "{job}"
    );
    assert_eq!(reader(&inputs, "raftq inputs --partial | tail -n 1")["stdout"], "c\n");
    assert_eq!(reader(&inputs, "raftq inputs --json | wc -l")["stdout"], "3\n");
    let closed = "{ until [ -e closed ]; do sleep 0.02; done; raftq inputs; } |
        { exec <&-; touch closed; }";
    assert_eq!(reader(&inputs, closed)["status"], "completed");
}

#[test]
fn repair_skips_and_names_a_child_whose_failure_is_kept() {
    let cluster = Cluster::start("kept failure", 1, &[]);
    let parent = submit(&cluster, &[], PURCHASE);
    await_failure(&cluster, &parent);
    let child = cluster.json(&["get", &parent])["signals"][0]["child"].as_str().unwrap().to_owned();
    let page = |path: String| get(cluster.addr(1), &path).text();
    assert!(page(format!("/jobs/{parent}")).contains("Redo and retry"));
    for name in ["card", "invoice"] {
        fs::write(cluster.dir().join(name), "").unwrap();
    }
    let skipped = format!("skipped job {child}");
    assert!(notices(&cluster, &format!("workflow retry {child}")).contains(&skipped));
    assert_eq!(cluster.json(&["wait", &parent])["stdout"], "invoiced\n");

    for args in [format!("workflow retry {parent}"), "dead retry --all".into()] {
        assert!(notices(&cluster, &args).contains(&skipped), "{args}");
    }
    let retried = call(cluster.addr(1), "POST", &format!("workflows/{parent}:retry"), &json!({}));
    assert_eq!(retried.json()["ended_children"], json!([child]));
    assert!(page(format!("/jobs/{child}")).contains("its call has ended"));
    let workflow = page(format!("/workflows/{child}"));
    assert!(workflow.contains(">Completed</span><div class=\"actions\"></div>"), "{workflow}");
    assert!(!page("/workflows".into()).contains(">Failed</span>"));

    let (code, _, stderr) = shell(&cluster, &format!("raftq dead retry {child}"));
    assert!(code == 1 && stderr.contains("its call has ended"), "{stderr}");
    let child = cluster.json(&["get", &child]);
    assert_eq!((&child["status"], &child["attempt"]), (&json!("failed"), &json!(1)));
}

#[test]
fn redo_of_a_handled_call_runs_its_child_again() {
    let cluster = Cluster::start("redone call", 1, &[]);
    let parents = &failed_jobs::<2>(&cluster, PURCHASE);
    fs::write(cluster.dir().join("card"), "").unwrap();
    for args in [format!("workflow retry {}", parents[0]), "dead retry --all".into()] {
        assert!(!notices(&cluster, &format!("{args} --redo card")).contains("skipped"), "{args}");
    }
    for parent in parents {
        assert_eq!(cluster.json(&["wait", parent])["stdout"], "");
    }
}

#[test]
fn pages_say_that_a_retry_runs_the_child_that_ended_its_parent() {
    let cluster = Cluster::start("reopened call", 1, &[]);
    let [parent] = &failed_jobs(&cluster, "raftq call card --within 1d -- false");
    let page = |path: String| get(cluster.addr(1), &path).text();
    assert!(page(format!("/jobs/{parent}")).contains(", runs again."));
    assert!(page(format!("/workflows/{parent}")).contains(">Failed</span><div class=\"actions\">"));
}
