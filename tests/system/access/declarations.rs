//! What a worker's token allows before the worker starts.

use std::future::pending;

use raftq::blocking::{run_worker, run_worker_or};
use raftq::{Client, Worker};
use serde_json::json;

use super::children::request;
use crate::support::harness::Cluster;
use crate::support::probe::add_token;

#[test]
fn blocking_worker_fails_if_the_cluster_rejects_it() {
    let cluster = Cluster::start("rejected worker", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "worker", &["--role", "worker", "--queue", "mail"]);
    let client = Client::builder().seeds([cluster.addr(1)]).token(&token).build().unwrap();
    let worker = || Worker::new(&client).queue("other", async |_, _| Ok::<_, String>(""));
    let ended = run_worker_or(worker(), pending(), pending::<()>()).unwrap();
    for error in [ended.unwrap_err(), run_worker(worker(), pending()).unwrap_err()] {
        assert!(error.to_string().contains("is limited to mail"), "{error}");
    }
}

#[test]
fn worker_checks_only_its_own_queues_and_only_an_admin_records() {
    let cluster = Cluster::start("declarations", 1, &["--slots", "0"]);
    let token =
        |role, queues: &[&str]| add_token(&cluster, role, &[&["--role", role], queues].concat());
    let (worker, admin) = (token("worker", &["--queue", "mail"]), token("admin", &[]));
    let declared = json!({"limit": 2, "crons": [{"name": "report", "spec": "5pm"}]});
    let post = |token: &str, path: &str| {
        request(&cluster, token, "POST", &format!("/api/v1/queues/{path}"), &declared)
    };
    let check = || post(&worker, "mail/declarations/check").json();
    cluster.json(&["cron", "add", "report", "5pm", "--queue", "mail", "--payload", "x"]);
    let limit = "queue mail: limit 2 (the cluster has none)";
    assert_eq!(check(), json!({"unapplied": [limit], "changed": []}));

    assert_eq!(post(&worker, "other/declarations/check").status, 403);
    for token in [&worker, &token("submitter", &[]), &token("reader", &[])] {
        assert_eq!(post(token, "mail/declarations").status, 403);
    }
    assert_eq!(check()["changed"], json!([]));
    assert_eq!(post(&admin, "mail/declarations").status, 200);
    assert_eq!(check(), json!({"unapplied": [], "changed": [limit]}));

    for wrong in [json!({"limit": 0}), json!({"ordered": true}), json!({"limits": 1})] {
        let path = "/api/v1/queues/mail/declarations/check";
        assert_eq!(request(&cluster, &worker, "POST", path, &wrong).status, 400, "{wrong}");
    }
}
