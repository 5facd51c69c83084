//! Owners, exceptions for groups and the holders of devices, against a real node.

use serde_json::{Value, json};

use crate::support::gate::{Gate, runner, submit};
use crate::support::harness::Cluster;
use crate::support::probe::add_token;
use crate::support::shell::{ExitAndOutput, shell};

struct User<'a> {
    cluster: &'a Cluster,
    token: String,
}

impl User<'_> {
    fn run(&self, words: &str) -> ExitAndOutput {
        shell(self.cluster, &format!("RAFTQ_TOKEN={} raftq {words}", self.token))
    }

    #[track_caller]
    fn ok(&self, words: &str) -> String {
        let (code, stdout, stderr) = self.run(words);
        assert_eq!(code, 0, "{words}: {stderr}");
        stdout.trim().into()
    }

    /// Returns the ids that a subcommand prints.
    #[track_caller]
    fn ids(&self, words: &str) -> Vec<String> {
        let id = |line: &str| {
            serde_json::from_str::<Value>(line).unwrap()["id"].as_str().unwrap().into()
        };
        let text = self.ok(&format!("{words} --json"));
        text.lines().map(id).collect()
    }

    /// Asserts that a bulk command changes one job, and skips one.
    #[track_caller]
    fn assert_skips(&self, words: &str, key: &str) {
        let (code, stdout, stderr) = self.run(&format!("{words} --json"));
        assert!(code == 0 && stderr.contains("skipped 1 job that other"), "{words}: {stderr}");
        let counts: Value = serde_json::from_str(&stdout).unwrap();
        assert!(counts[key] == 1 && counts["skipped"] == 1, "{words}: {counts}");
    }
}

fn users(cluster: &Cluster) -> [User<'_>; 2] {
    cluster.ok(&["auth", "owners", "on"]);
    ["alice", "bob"].map(|name| User { cluster, token: add_token(cluster, name, &["--commands"]) })
}

#[test]
fn enabling_owners_lists_users_and_affects_only_new_jobs() {
    let cluster = Cluster::start("owners switch", 1, &[]);
    let owner = |id: &str| cluster.json(&["get", id]).get("owner").cloned();
    assert_eq!(cluster.json(&["auth", "owners"]), json!({"owners": false}));
    let before = submit(&cluster, &[], "true");
    let [alice, _] = users(&cluster);
    add_token(&cluster, "shop", &[]);
    let (code, _, notes) = shell(&cluster, "raftq auth owners on");
    assert!(code == 0 && notes.contains("  alice\n") && !notes.contains("shop"), "{notes}");
    assert!(notes.contains("warning: ") && notes.contains("--run-as USER"), "{notes}");
    assert!(alice.ok("auth owners").starts_with("on: "));
    assert_eq!(alice.run("auth owners off").0, 7);
    assert_eq!(alice.run("submit --owner bob -- true").0, 7);
    let during = alice.ok("submit -- true");
    cluster.ok(&["auth", "owners", "off"]);
    let after = alice.ok("submit -- true");
    assert_eq!([owner(&before), owner(&during), owner(&after)], [None, Some(json!("alice")), None]);
    assert!(cluster.ok(&["show", &during]).contains("owner      alice\n"));
    assert!(!cluster.ok(&["list"]).contains("alice"));
}

#[test]
fn list_and_cancel_can_filter_by_owner() {
    let cluster = Cluster::start("owners filters", 1, &["--slots", "0"]);
    let unowned = submit(&cluster, &[], "true");
    let [alice, bob] = users(&cluster);
    let [first, other, second] = [&alice, &bob, &alice].map(|user| user.ok("submit -- true"));
    assert_eq!(alice.ids("list --mine"), [&*first, &*second]);
    assert_eq!(bob.ids("list --owner alice --newest --stale"), [&*second, &*first]);
    assert_eq!(bob.ids(&format!("list --owner alice --after {first}")), [&*second]);
    assert!(alice.ids("cancel --owner nobody").is_empty());
    assert_eq!(alice.run("cancel --owner bob").0, 7);
    assert_eq!(alice.ids(&format!("cancel --mine {unowned} {other} {first}")), [&*first]);

    // These jobs take more than one page, and more than one request.
    submit(&cluster, &["--owner", "alice", "--array", "1-1100%2"], "true");
    assert_eq!(alice.ids("cancel --mine").len(), 1102);
    assert_eq!(alice.ids("list --status pending"), [&*unowned, &*other]);
    for words in ["cancel", "cancel --owner ''", "list --mine --owner bob", "dead retry --mine"] {
        assert_eq!(alice.run(words).0, 2, "{words}");
    }
    assert_eq!(alice.run(&format!("dead retry --mine {first}")).0, 2);
}

#[test]
fn retry_of_all_failed_jobs_skips_other_owners() {
    let cluster = Cluster::start("owners retry", 1, &[]);
    let [alice, bob] = users(&cluster);
    let [own, other] = [&alice, &bob].map(|user| user.ok("submit -- false"));
    let attempts = || {
        assert_eq!(cluster.raftq(&["wait", &own, &other]).status.code(), Some(8));
        [&own, &other].map(|id| cluster.json(&["get", id])["attempt"].as_u64().unwrap())
    };
    assert_eq!(attempts(), [1, 1]);
    assert_eq!(alice.ids("dead list --mine"), [&*own]);
    alice.assert_skips("dead retry --all", "retried");
    assert_eq!(alice.run("dead retry --all --owner bob").0, 7);
    assert_eq!(attempts(), [2, 1]);
    cluster.ok(&["dead", "retry", "--all", "--owner", "bob"]);
    assert_eq!(attempts(), [2, 2]);
    cluster.ok(&["dead", "retry", "--all"]);
    assert_eq!(attempts(), [3, 3]);
}

#[test]
fn workflow_and_batch_commands_skip_other_owners() {
    let cluster = Cluster::start("owners workflow", 1, &[]);
    let batch = cluster.ok(&["batch", "open", "--", "true"]).trim().to_owned();
    let [alice, bob] = users(&cluster);
    let first = alice.ok("submit -- true");
    cluster.ok(&["wait", &first]);
    let both = |flags: String| {
        [&alice, &bob].map(|user| user.ok(&format!("submit --in 1h {flags} -- true")))
    };
    let [own, other] = both(format!("--after {first}"));
    alice.assert_skips(&format!("workflow cancel {own}"), "changed");
    assert_eq!(alice.run(&format!("workflow cancel {other}")).0, 7);
    assert_eq!(cluster.ok(&["status", &own, &other]), "cancelled\npending\n");
    bob.ok("cancel --mine");
    alice.assert_skips(&format!("workflow retry {own}"), "changed");
    assert_eq!(cluster.ok(&["status", &own, &other]), "pending\ncancelled\n");

    let [own, other] = both(format!("--in-batch {batch}"));
    alice.assert_skips(&format!("batch cancel {batch}"), "cancelled");
    assert_eq!(cluster.ok(&["status", &own, &other]), "cancelled\npending\n");
}

#[test]
fn workers_and_top_show_the_owner_of_a_running_job() {
    let cluster = Cluster::start("owners devices", 1, &["--resource", "gpu=a,b"]);
    cluster.ok(&["auth", "owners", "on"]);
    let gate = Gate::new(&cluster, "gate");
    let id = submit(&cluster, &["--owner", "alice", "--need", "gpu=2"], &gate.shell());
    runner(&cluster, &id, 1);
    let held =
        |device: &str| json!({"resource": "gpu", "device": device, "job": id, "owner": "alice"});
    assert_eq!(cluster.json(&["workers"])["devices"], json!([held("a"), held("b")]));
    assert!(!cluster.ok(&["workers"]).contains("DEVICES"));
    assert!(cluster.ok(&["top", "--count", "1"]).contains("  alice  "));
    gate.open();
}

#[test]
fn group_overrides_can_be_set_listed_and_removed() {
    let cluster = Cluster::start("group exceptions", 1, &["--slots", "0"]);
    let queue = |words: &str| shell(&cluster, &format!("raftq queue {words}"));
    cluster.ok(&["queue", "pause", "q"]);
    let rate = json!({"count": 5, "per_ms": 1000});
    for (words, expected) in [
        ("limit q 8", json!([{"group": "acme", "limit": 8}])),
        ("rate q 5/s", json!([{"group": "acme", "limit": 8, "rate": rate}])),
        ("limit q default", json!([{"group": "acme", "rate": rate}])),
        ("rate q default", Value::Null),
        ("limit q none", json!([{"group": "acme", "limit": null}])),
    ] {
        assert_eq!(queue(&format!("{words} --group acme")).0, 0, "{words}");
        assert_eq!(cluster.json(&["queue", "list"])["group_exceptions"], expected, "{words}");
    }
    for words in [
        "limit q default",
        "rate q default --per-group",
        "limit q 0 --group a",
        "limit q 1 --group a --per-group",
        "limit q 1 --group a --ordered",
    ] {
        assert_eq!(queue(words).0, 2, "{words}");
    }
    assert!(queue("list").1.ends_with("paused,group-exceptions=1\n"));
    assert!(queue("groups q").2.contains("group 'acme': no limit"));
}

#[test]
fn cancel_of_own_jobs_works_with_a_limited_token() {
    let cluster = Cluster::start("owners limited", 1, &["--slots", "0"]);
    let [alice, bob] = users(&cluster);
    let token = add_token(&cluster, "alice", &["--commands", "--queue", "a", "--queue", "b*"]);
    let own = ["a", "b1", "c"].map(|queue| alice.ok(&format!("submit --queue {queue} -- true")));
    bob.ok("submit --queue a -- true");
    assert_eq!(User { cluster: &cluster, token }.ids("cancel --mine"), own[..2]);
}

#[test]
fn many_denials_name_the_owner_and_end_with_a_summary() {
    let cluster = Cluster::start("owners summary", 1, &["--slots", "0"]);
    let [alice, bob] = users(&cluster);
    bob.ok("submit --array 1-30 -- true {index}");
    let ids = [alice.ok("submit -- true"), bob.ids("list --group bob").join(" ")].join(" ");
    let (code, stdout, stderr) = alice.run(&format!("cancel {ids}"));
    assert_eq!((code, stdout.lines().count(), stderr.lines().count()), (7, 31, 7), "{stderr}");
    assert!(stderr.contains("belongs to another owner (bob)"), "{stderr}");
    assert!(stderr.contains("access was denied to 30 jobs in all"), "{stderr}");
    assert!(stderr.ends_with("raftq: 30 of 31 jobs not cancelled\n"), "{stderr}");
}
