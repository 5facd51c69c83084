//! Each job option, set alone, reaches a worker. The tables of options decide what is tested.

use std::sync::Arc;

use serde_json::json;

use crate::jobs::command::Command;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::Serves;
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::lease::{Lease, ProcessClaim, ProcessId};
use crate::jobs::options::{Options, Property, Row, Setup, UniqueUntil};
use crate::jobs::resources::{Resources, Selection};
use crate::queue::tests::builders::{command, command_with, id, registration, tags, worker};
use crate::queue::tests::rig::Rig;
use crate::types::{Fence, GroupName, Incarnation, Level, Millis, UniqueKey};
use crate::wire::message::Reply;

/// The job that has the option.
const JOB: u64 = 1;

/// A completed job.
const PREREQUISITE: u64 = 2;

/// The callback of an open batch.
const CALLBACK: u64 = 3;

/// The options that only a cron or the cluster sets.
const INTERNAL_OPTIONS: [&str; 2] = ["cron", "on_failure"];

fn one_license() -> Resources {
    [("license".to_owned(), "1".parse().unwrap())].into_iter().collect()
}

/// Submits a job with these options, and returns what its worker decodes.
fn received_attempt(options: Options) -> Attempt {
    let mut rig = Rig::with_round_trips(Level::NEWEST);
    let mut new = registration("w", 1, 4, Serves::Commands);
    new.tags = tags(&["gpu"]);
    let claim = ProcessClaim {
        id: ProcessId([1; 16]),
        kept: Vec::new(),
        resources: one_license(),
        selection: Selection::default(),
        account: None,
    };
    rig.apply(Command::RegisterWorker(new, Some(claim)));
    let callback = command_with(CALLBACK, Options { hold: true, ..Options::default() });
    rig.submit_all([command(PREREQUISITE), callback]);
    rig.run(PREREQUISITE, true);
    let is_callback = options.hold;
    rig.submit_all([command_with(JOB, options)]);
    if is_callback {
        rig.apply(Command::CloseBatch(id(JOB)));
    }
    rig.advance_clock(1000);
    rig.apply_due_work();
    assert_eq!(rig.start_scheduled_jobs(), [JOB]);
    let sent = rig.machine.assignments(&worker("w"), Incarnation(1), Fence(0), 2);
    let Ok(Reply::Reserved(mut jobs)) = Reply::from_frame(&Reply::Reserved(sent).to_frame(0))
    else {
        panic!("not a list of assignments")
    };
    assert_eq!(jobs.len(), 1);
    Attempt { fence: Fence(0), ..jobs.remove(0) }
}

/// Sets one option and any option that it requires, and changes `actual` to what the worker must
/// get.
fn set_option(name: &str, options: &mut Options, actual: &mut Attempt) {
    let (key, details) = (UniqueKey::new("key").ok(), &mut actual.details);
    match name {
        "priority" => options.priority = 9,
        "delay_ms" => options.delay_ms = Some(500),
        "at_ms" => options.at_ms = Some(Millis(1500)),
        "ttl_ms" => options.ttl_ms = Some(60_000),
        "timeout_ms" => (options.timeout_ms, actual.timeout_ms) = (Some(700), Some(700)),
        "retries" => {
            (options.retries, details.retries, details.retries_left) = (3, 3, 3);
            details.counts_delays = true;
        }
        "backoff_ms" => options.backoff_ms = 5,
        "backoff_max_ms" => options.backoff_max_ms = 5000,
        "tags" => options.tags = tags(&["gpu"]),
        "unique" => options.unique = key,
        "unique_for_ms" => (options.unique, options.unique_for_ms) = (key, Some(60_000)),
        "unique_until" => (options.unique, options.unique_until) = (key, UniqueUntil::Started),
        "replace" => (options.unique, options.replace) = (key, true),
        "after" => options.after = JobIds::new([id(PREREQUISITE)]),
        "after_failed" => (options.hold, options.after_failed) = (true, Some(AfterFailed::Fail)),
        "batch" => options.batch = Some(id(CALLBACK)),
        "hold" => options.hold = true,
        "interruptions" => {
            (options.interruptions, details.has_interruption_limit) = (Some(2), true);
        }
        "group" => {
            options.group = GroupName::new("acme").ok();
            details.group = GroupName::new("acme").ok();
        }
        "meta" => {
            options.meta.insert("task", "charge");
            details.meta.insert("task", "charge");
        }
        "keep_output" => (options.keep_output, details.keep_output) = (Some(2048), Some(2048)),
        _ => panic!("say here what a worker receives for the option `{name}`"),
    }
}

/// Sets one option of a setup. If the cluster applies it, also sets what the cluster grants.
fn set_setup_option(row: &Row, setup: &mut Setup, granted: &mut JobDetails) {
    let (name, is_for_cluster) = (row.name, row.has(Property::AppliedByCluster));
    match name {
        "kill_after_ms" => setup.kill_after_ms = Some(0),
        "lease" => (setup.lease, granted.lease_ms) = (Some(Lease::Fixed(9000)), Some(9000)),
        "lease_min_ms" => (setup.lease_min_ms, granted.lease_ms) = (Some(8000), Some(8000)),
        "at_most_once" => {
            (setup.at_most_once, granted.at_most_once) = (true, true);
            granted.lease_ms = Some(300_000);
        }
        "owner" => {
            (setup.owner, granted.run_as_owner) = ("alice".parse().ok(), "alice".parse().ok())
        }
        "submitter_queues" => setup.submitter_queues = vec!["mail".parse().unwrap()],
        "slots" => (setup.slots, granted.slots) = (Some(2), Some(2)),
        "need" => {
            (setup.need, granted.resources) = (setup.need.with_amount("license", 1), one_license())
        }
        _ if is_for_cluster => panic!("say here what a worker receives for the option `{name}`"),
        _ => *setup = example_of(name),
    }
}

/// Returns a setup with only this option, set to the first value that its type accepts.
fn example_of(name: &str) -> Setup {
    let values = [json!(true), json!(7), json!("text"), json!([7]), json!({"NAME": "text"})];
    let parse = |value| serde_json::from_value(json!({name: value})).ok();
    values.into_iter().find_map(parse).unwrap_or_else(|| panic!("add a value for `{name}`"))
}

#[test]
fn each_job_option_reaches_the_worker_when_set_alone() {
    let plain = received_attempt(Options::default());
    let names = Options::NONE.rows().map(|(name, ..)| name);
    for name in names.filter(|name| !INTERNAL_OPTIONS.contains(name)) {
        let (mut options, mut actual) = (Options::default(), plain.clone());
        set_option(name, &mut options, &mut actual);
        assert!(options.rows().any(|(row, is_set, _)| row == name && is_set), "{name}");
        assert_eq!(received_attempt(options), actual, "{name}");
    }
}

#[test]
fn each_setup_option_reaches_the_worker_when_set_alone() {
    let plain = received_attempt(Options::default());
    for row in Setup::ROWS {
        let (name, is_for_cluster) = (row.name, row.has(Property::AppliedByCluster));
        // An array never runs, and the flag means nothing without an owner.
        if name.starts_with("array_") || ["owner_is_admin", "parent"].contains(&name) {
            continue;
        }
        let (mut setup, mut actual) = (Setup::default(), plain.clone());
        set_setup_option(row, &mut setup, &mut actual.details);
        assert_eq!(setup.payload_fault().is_some(), row.has(Property::CommandsOnly), "{name}");
        let setup = Some(Arc::new(setup));
        actual.setup = setup.clone().filter(|_| !is_for_cluster);
        // Only the leader reads the queues of the submitter.
        assert_eq!(actual == plain, name == "submitter_queues", "{name}");
        assert_eq!(received_attempt(Options { setup, ..Options::default() }), actual, "{name}");
    }
}
