//! Retries after an input ran again, and new options for existing jobs, through each interface.

use std::process::Output;

use serde_json::json;

use super::pages::post;
use crate::support::gate::submit;
use crate::support::harness::{Cluster, path_with_raftq};
use crate::support::http::{call, get};

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a batch whose second member fails, and then repairs the cause. Returns the callback and
/// that member.
fn failed_batch(cluster: &Cluster, callback: &str) -> (String, String) {
    let (dir, path) = (cluster.dir().to_str().unwrap(), format!("PATH={}", path_with_raftq()));
    let open = ["batch", "open", "--chdir", dir, "--env", &path, "--", "sh", "-ec", callback];
    let callback = cluster.ok(&open).trim().to_owned();
    let options = ["--chdir", dir, "--in-batch", &callback];
    submit(cluster, &options, "echo one");
    let member = submit(cluster, &options, "test -e fixed && echo two");
    cluster.ok(&["batch", "close", &callback]);
    cluster.raftq(&["wait", &callback]);
    std::fs::write(cluster.dir().join("fixed"), "").unwrap();
    (callback, member)
}

#[test]
fn retry_needs_the_restart_flag_if_a_saved_step_has_stale_inputs() {
    let cluster = Cluster::start("stale step", 1, &[]);
    let script = "raftq step merge -- raftq inputs --partial; test -e fixed";
    let (callback, _) = failed_batch(&cluster, script);
    for retry in [["workflow", "retry", &callback], ["dead", "retry", &callback]] {
        let output = cluster.raftq(&retry);
        assert_eq!(output.status.code(), Some(1));
        assert!(stderr(&output).contains("--restart"), "{}", stderr(&output));
    }
    let addr = cluster.addr(1);
    assert!(
        call(addr, "POST", "jobs:retry", &json!({"ids": [callback]})).text().contains("--restart")
    );
    assert!(post(addr, &format!("do=retry&id={callback}")).text().contains("--restart"));
    assert!(cluster.ok(&["show", &callback]).contains("--restart"));
    let page = get(addr, &format!("/jobs/{callback}")).text();
    assert!(page.contains(r#"value="restart""#) && !page.contains(r#"value="retry""#), "{page}");
    let form = get(addr, &format!("/jobs/{callback}/edit")).text();
    assert!(form.contains(r#"name="restart" required"#), "{form}");

    cluster.ok(&["dead", "retry", "--restart", &callback]);
    cluster.ok(&["wait", &callback]);
    assert_eq!(cluster.ok(&["result", &callback]), "one\ntwo\n");
    assert_eq!(cluster.json(&["get", &callback]).get("stale_inputs"), None);
}

#[test]
fn completed_job_is_marked_stale_when_its_input_runs_again() {
    let cluster = Cluster::start("stale result", 1, &[]);
    let (callback, member) = failed_batch(&cluster, "raftq inputs --partial");
    assert!(!cluster.ok(&["workflow", "show", &member]).contains("stale"));
    let retry = cluster.raftq(&["dead", "retry", &member]);
    assert!(retry.status.success() && stderr(&retry).contains(&callback), "{}", stderr(&retry));
    cluster.ok(&["wait", &member]);

    assert!(cluster.ok(&["show", &callback]).contains("an input ran again"));
    assert!(cluster.ok(&["workflow", "show", &member]).contains("stale result"));
    assert_eq!(cluster.json(&["get", &callback])["stale_inputs"], true);
    for verb in ["show", "retry"] {
        assert_eq!(cluster.json(&["workflow", verb, &member])["stale_inputs"], json!([callback]));
    }
    for page in ["jobs", "workflows"] {
        assert!(
            get(cluster.addr(1), &format!("/{page}/{callback}")).text().contains("id=\"stale\"")
        );
    }
}

#[test]
fn retry_with_changed_options_keeps_the_id_steps_and_dependents() {
    let cluster = Cluster::start("corrected retry", 1, &[]);
    let (id, path) = (raftq::new_id().to_string(), format!("PATH={}", path_with_raftq()));
    let script = "raftq step first -- printenv RAFTQ_ATTEMPT; test \"$RAFTQ_SLOTS\" = 2";
    let original = || submit(&cluster, &["--id", &id, "--env", &path], script);
    original();
    let dependent = submit(&cluster, &["--after", &id], "true");
    cluster.raftq(&["wait", &dependent]);
    let update = cluster.raftq(&["update", &id, "--slots", "2"]);
    assert!(update.status.code() == Some(1) && stderr(&update).contains("dead retry"));

    cluster.ok(&["dead", "retry", &id, "--slots", "2", "--job-timeout", "1h", "--priority", "9"]);
    cluster.ok(&["dead", "retry", &dependent]);
    cluster.ok(&["wait", &dependent]);
    assert_eq!(cluster.ok(&["result", &id]), "1\n");
    assert_eq!(original(), id);
    let job = cluster.json(&["get", &id]);
    assert_eq!([&job["attempt"], &job["priority"], &job["timeout_ms"]], [2, 9, 3_600_000]);
}

#[test]
fn a_pending_job_is_updated_through_each_interface() {
    let cluster = Cluster::start("update", 1, &[]);
    let addr = cluster.addr(1);
    let id = submit(&cluster, &["--tag", "typo", "--need", "gpu=1,db=1"], "true");
    let update = cluster.raftq(&["update", &id, "--need", "gpu=2", "--tag", "a"]);
    assert!(update.status.success() && stderr(&update).contains("waits"), "{}", stderr(&update));
    assert_eq!(cluster.json(&["get", &id])["need"], json!({"db": 1, "gpu": 2}));
    for invalid in [&[][..], &["--slots", "0"], &["--priority", "10"], &["--job-timeout", "0"]] {
        assert_eq!(cluster.raftq(&[&["update", &id], invalid].concat()).status.code(), Some(2));
    }

    let over_http = |body| call(addr, "POST", "jobs:update", &body);
    let answer = over_http(json!({"ids": [id], "need": {"db": 0}, "job-timeout": "1h"}));
    assert_eq!(answer.json()["jobs"][0]["status"], "pending");
    assert_eq!(over_http(json!({"ids": [id]})).status, 400);
    assert_eq!(over_http(json!({"ids": [id], "retries": 1})).status, 400);

    assert!(get(addr, &format!("/jobs/{id}/edit")).text().contains("value=\"gpu=2\""));
    let form = format!("do=update&id={id}&old-need=gpu%3D2&need=&old-tag=a&tag=");
    assert_eq!(post(addr, &form).status, 303);
    cluster.ok(&["wait", &id]);
    assert_eq!(cluster.json(&["get", &id])["timeout_ms"], 3_600_000);
}

#[test]
fn repeated_submit_does_not_warn_about_a_resource_need_removed_by_an_update() {
    let cluster = Cluster::start("repeated submit", 1, &[]);
    let (addr, id) = (cluster.addr(1), raftq::new_id().to_string());
    let job = json!({"id": id, "command": ["true"], "need": {"gpu": 1}});
    assert!(call(addr, "POST", "jobs", &job).json()["warning"].is_string());
    cluster.ok(&["update", &id, "--need", "gpu=0"]);
    for (path, body) in [("jobs:batch", json!({"jobs": [job]})), ("jobs", job)] {
        let answer = call(addr, "POST", path, &body).text();
        assert!(answer.contains(&id) && !answer.contains("warning"), "{answer}");
    }
}
