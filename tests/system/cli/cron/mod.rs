//! The `cron` subcommand against a fake node.

mod alerts;
mod apply;
mod crontabs;
mod times;

use raftq::jobs::cron::{CronChange, CronView, LostSlots, Missed, MissedChoice, NewCron, Placing};
use raftq::jobs::job::Body;
use raftq::jobs::options::Options;
use raftq::types::{CronName, JobId, Millis, QueueName};
use raftq::wire::crons::{CronAdded, CronChanged};
use raftq::wire::message::{Code, Reply, Request};

use crate::cli::fake_node::{FakeNode, json, node_that_refuses, stderr, stdout};

fn name(text: &str) -> CronName {
    CronName::new(text).unwrap()
}

fn view(text: &str) -> CronView {
    CronView {
        name: name(text),
        spec: "30 2 * * *".into(),
        tz: "Europe/Berlin".into(),
        missed: Missed::Once,
        queue: QueueName::new("mail").unwrap(),
        created_ms: Millis(1),
        paused_ms: None,
        next_ms: Some(Millis(1_795_773_600_000)),
        last_slot_ms: None,
        last_job: None,
        last_error: None,
        fired: 3,
        skipped: 1,
        options: None,
        body: None,
        lost: LostSlots::default(),
        source: None,
    }
}

/// Has three crons, and accepts every change.
fn node() -> FakeNode {
    FakeNode::new(|request| match request {
        Request::ListCrons(filter) => {
            let body = Some(Body::Command(vec!["echo".into(), "a b".into()]));
            let crons = match &filter.name {
                Some(name) => vec![CronView { body, ..view(name.as_str()) }],
                None if filter.after.is_some() => vec![],
                None => vec![
                    view("a"),
                    CronView { paused_ms: Some(Millis(7)), next_ms: None, ..view("b") },
                    CronView { last_error: Some("queue mail was drained".into()), ..view("c") },
                ],
            };
            Some(Reply::Crons { crons, more: false })
        }
        Request::AddCron(..) => {
            let next_ms = Some(Millis(1_795_773_600_000));
            Some(Reply::CronAdded(CronAdded { created: true, next_ms, replaced: false }))
        }
        Request::ChangeCron { change, .. } => {
            let job = match change {
                CronChange::Trigger(id) => Some(*id),
                _ => None,
            };
            Some(Reply::CronChanged(CronChanged { next_ms: None, job }))
        }
        Request::ListWorkers => Some(Reply::Workers(vec![])),
        _ => None,
    })
}

#[test]
fn add_sends_the_given_cron() {
    let node = node();
    let args = ["cron", "add", "nightly", "30 2 * * *", "--tz", "Europe/Berlin", "--missed", "all"];
    let more = ["--queue", "mail", "--retries", "3", "--", "./backup", "-x"];
    let output = node.raftq(&[&args[..], &more].concat());
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output), "nightly  added  next 2026-11-27T10:00:00.000Z\n");
    let cron = NewCron {
        name: name("nightly"),
        spec: "30 2 * * *".into(),
        tz: "Europe/Berlin".into(),
        missed: Missed::All,
        queue: QueueName::new("mail").unwrap(),
        body: Body::Command(vec!["./backup".into(), "-x".into()]),
        options: Options::shared(Options { retries: 3, ..Options::default() }),
    };
    assert_eq!(
        node.received().first(),
        Some(&Request::AddCron(Box::new(cron), Placing::default(), MissedChoice::Given))
    );
    let object = json(&node.raftq(&["cron", "add", "p", "@hourly", "--payload", "x", "--json"]));
    let wanted = serde_json::json!({"cron": "p", "created": true, "next_ms": 1_795_773_600_000u64});
    assert_eq!(object, wanted);
}

#[test]
fn invalid_cron_is_a_usage_error() {
    for (args, why) in [
        (&["x", "0 25 * * *", "--", "true"][..], "field 2 (hour): 25 is outside 0 to 23"),
        (&["x", "* * *", "--", "true"], "3 fields"),
        (&["a b", "@daily", "--", "true"], "a name is"),
        (&["x", "@daily"], "missing command"),
        (&["x", "@daily", "--at", "10:00", "--", "true"], "use a delay instead"),
        (&["x", "@daily", "--missed", "some", "--", "true"], "skip, once or all"),
        (&["x", "@daily", "--tz", "a zone", "--", "true"], "Europe/Berlin"),
    ] {
        let node = node();
        let output = node.raftq(&[&["cron", "add"], args].concat());
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        assert!(stderr(&output).contains(why), "{args:?}: {}", stderr(&output));
        assert_eq!(node.received(), [], "{args:?}");
    }
}

#[test]
fn crons_print_as_a_table_and_json() {
    let text = stdout(&node().raftq(&["cron", "list"]));
    let lines: Vec<&str> = text.lines().collect();
    let head: Vec<&str> = lines[0].split_whitespace().collect();
    assert_eq!(head, ["CRON", "SPEC", "ZONE", "QUEUE", "NEXT", "LAST", "FIRED", "NOTE"]);
    assert!(lines[1].starts_with("a ") && lines[1].contains("2026-11-27T10:00:00.000Z"), "{text}");
    assert!(lines[2].ends_with("paused") && lines[3].ends_with("queue mail was drained"), "{text}");
    assert!(lines[1].ends_with("missed 1"), "{text}");
    let object = json(&node().raftq(&["cron", "show", "a", "--json"]));
    assert_eq!(object["command"], serde_json::json!(["echo", "a b"]));
    assert_eq!((&object["missed"], &object["skipped"]), (&"once".into(), &1.into()));
    let shown = stdout(&node().raftq(&["cron", "show", "a"]));
    assert!(shown.contains("job         echo 'a b'\n"), "{shown}");
    assert!(
        !shown.contains("paused") && !shown.contains("last"),
        "what is not is left out: {shown}"
    );
}

#[test]
fn each_subcommand_sends_its_cron_change() {
    let id: JobId = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6".parse().unwrap();
    for (args, change, said) in [
        (&["pause", "a"][..], CronChange::Pause, "a  paused\n"),
        (&["resume", "a"], CronChange::Resume, "a  resumed\n"),
        (&["remove", "a"], CronChange::Remove, "a  removed\n"),
        (
            &["trigger", "a", "--id", "0192f3a07c6e4b1d8f00a1b2c3d4e5f6"],
            CronChange::Trigger(id),
            "0192f3a07c6e4b1d8f00a1b2c3d4e5f6\n",
        ),
    ] {
        let node = node();
        let output = node.raftq(&[&["cron"], args].concat());
        assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(0), said), "{args:?}");
        assert_eq!(node.received(), [Request::ChangeCron { name: name("a"), change }]);
    }
}

#[test]
fn triggered_job_id_goes_to_stderr_if_stdout_fails() {
    let node = node();
    let id = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6";
    for format in [&[][..], &["--json"]] {
        let args = [&["cron", "trigger", "a", "--id", id], format].concat();
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let output = node.command(&args).stdout(full).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        let told = stderr(&output);
        assert!(
            told.contains(&format!("job {id} was accepted, but printing its id failed")),
            "{told}"
        );
    }
}

#[test]
fn unknown_outcome_has_a_retry_hint() {
    let cases = [
        (&["add", "a", "@daily", "--payload", "x"][..], "safe to repeat"),
        (&["pause", "a"], "safe to repeat"),
        (&["remove", "a"], "exit code 3 means that the cron was already removed"),
        (&["trigger", "a"], "cron trigger a --id "),
    ];
    // Each run waits for its whole timeout, so they run concurrently.
    let runs = cases.map(|(args, hint)| {
        let node = node_that_refuses(Code::DeadlineExceeded, true);
        let mut command = node.command(&[&["cron"], args, &["--timeout", "3s"]].concat());
        (args, hint, command.spawn().unwrap())
    });
    for (args, hint, child) in runs {
        let output = child.wait_with_output().unwrap();
        assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(6), ""), "{args:?}");
        assert!(stderr(&output).contains(hint), "{}", stderr(&output));
    }
}

#[test]
fn add_shows_the_next_three_run_times_and_warnings() {
    let node = node();
    let told = |args: &[&str]| {
        let mut command = node.command(&[&["cron", "add", "x"], args].concat());
        stderr(&command.env("TZ", "Europe/Berlin").output().unwrap())
    };
    let said = told(&["0 10 1-7 * fri", "--", "date", r"+\%F"]);
    for part in [
        "Fri 2026-11-27 10:00 UTC, 11:00 here\n  Tue 2026-12-01 10:00 UTC, 11:00 here\n  Wed 2026-12-02",
        "--replace --tz Europe/Berlin",
        "either day field",
        "'0 10 * * fri#1'",
        "stays in the command",
    ] {
        assert!(said.contains(part), "{said}");
    }
    let said = told(&["11am", "--tz", "Europe/Berlin", "--", "true"]);
    assert!(
        said.contains("Sun 2026-11-29 11:00 Europe/Berlin\n") && !said.contains("--replace"),
        "{said}"
    );
}
