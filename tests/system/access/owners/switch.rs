//! What `auth owners on` and `off` change.

use super::calls::Response;
use super::completeness::settled;
use super::{Lab, Names};
use crate::support::harness::{Cluster, until};
use crate::support::http;

const SUBMIT: &str = r#"PUT jobs/{id} {"command":["true"]}"#;

#[test]
fn toggling_owner_tracking_keeps_permissions_of_existing_jobs() {
    let lab = Lab::start();
    let [_, follower] = lab.leader_and_follower();
    for (owner, next, expected) in
        [(Some("alice"), "off", Response::Denied), (None, "on", Response::Accepted)]
    {
        let names = Names::new();
        let call = |name, line| settled(|| lab.caller(name, follower).call(&names.fill(line))).0;
        assert_eq!(call("alice", SUBMIT), Response::Accepted);
        lab.cluster.ok(&["auth", "owners", next]);
        assert_eq!(call("alice", SUBMIT), Response::Accepted, "a resent submit");
        assert_eq!(call("bob", r#"POST jobs/{id}:send {"name":"go"}"#), expected);
        assert_eq!(lab.read(follower, &names.fill("jobs/{id}"))["owner"].as_str(), owner);
    }
}

#[test]
fn submitter_cannot_forge_an_owner_while_owner_tracking_is_toggled() {
    let lab = Lab::start();
    let calls = [
        SUBMIT,
        r#"PUT jobs/{id} {"command":["true"],"owner":"alice"}"#,
        r#"PUT jobs/{id} {"command":["true"],"group":"alice"}"#,
        r#"POST jobs:batch {"jobs":[{"id":"{id}","command":["true"],"owner":"alice"}]}"#,
        r#"SUBMIT_JOB {"id":"{id}","body":{"command":["true"]},"options":{"setup":{"owner":"alice"}}}"#,
        r#"SUBMIT_JOB {"id":"{id}","body":{"command":["true"]},"by":{"name":"alice"}}"#,
    ];
    let submit_all = || {
        for (node, call) in
            lab.cluster.ids().into_iter().flat_map(|node| calls.map(|it| (node, it)))
        {
            let names = Names::new();
            let (response, text) = settled(|| lab.caller("bob", node).call(&names.fill(call)));
            assert!(call != SUBMIT || response == Response::Accepted, "{text}");
            let job = lab.read(node, &names.fill("jobs/{id}"));
            let is_only_bobs = job["owner"] == "bob" && !job.to_string().contains("alice");
            assert!(job["owner"].is_null() || is_only_bobs, "{call}: {job}");
        }
    };
    for state in ["off", "on", "off", "on"] {
        std::thread::scope(|scope| {
            let switch = scope.spawn(|| lab.cluster.ok(&["auth", "owners", state]));
            while !switch.is_finished() {
                submit_all();
            }
        });
        submit_all();
    }
}

#[test]
fn warning_about_missing_run_as_appears_in_status_but_not_in_metrics() {
    const KIND: &str = "commands_are_admins";
    let mut cluster = Cluster::start("owners warning", 2, &[]);
    let warned = |cluster: &Cluster| Some(cluster.status()?.to_string().matches(KIND).count());
    assert_eq!(until("the status", || warned(&cluster)), 0);
    until("a warning of each node", || {
        let output = cluster.raftq(&["auth", "owners", "on"]);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let names_both =
            ["Node 1 runs commands", "Node 2 runs commands"].iter().all(|it| text.contains(it));
        (output.status.success() && names_both).then_some(())
    });
    until("both warnings", || warned(&cluster).filter(|count| *count == 2));
    let metrics = until("the findings", || {
        Some(http::get(cluster.addr(1), "/metrics").text())
            .filter(|it| it.contains("raftq_finding"))
    });
    assert!(!metrics.contains(KIND));
    cluster.kill(2);
    cluster.spawn_with(2, &["--slots", "0"]);
    until("one warning", || warned(&cluster).filter(|count| *count == 1));
    cluster.ok(&["auth", "owners", "off"]);
    assert_eq!(until("the status", || warned(&cluster)), 0);
}
