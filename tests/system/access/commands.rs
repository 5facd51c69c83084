//! A token without `--commands` cannot change a command job.

use serde_json::json;

use crate::support::harness::Cluster;
use crate::support::http;
use crate::support::probe::add_token;

#[test]
fn changing_a_command_needs_the_commands_right() {
    let cluster = Cluster::start("command right", 1, &["--slots", "0"]);
    let plain =
        [add_token(&cluster, "all", &[]), add_token(&cluster, "mail", &["--queue", "mail"])];
    let trusted = add_token(&cluster, "trusted", &["--commands"]);
    let command = |args: &[&str]| {
        cluster.ok(&[args, &["--queue", "mail", "--", "true"]].concat()).trim().to_owned()
    };
    let (delayed, cancelled) = (command(&["submit", "--in", "30d"]), command(&["submit"]));
    let (callback, pending) = (command(&["batch", "open"]), command(&["submit"]));
    command(&["submit", "--unique", "key"]);
    cluster.ok(&["cancel", &cancelled]);
    let requests = [
        ("jobs:run-now".into(), json!({"ids": [delayed]})),
        ("jobs:update".into(), json!({"ids": [pending], "tag": "gpu"})),
        ("jobs:retry".into(), json!({"ids": [cancelled], "priority": 9})),
        ("jobs:retry".into(), json!({"ids": [cancelled]})),
        ("jobs:retry".into(), json!({"ids": [cancelled], "ignore_after": true})),
        ("jobs:cancel".into(), json!({"ids": [pending]})),
        (format!("batches/{callback}:close"), json!({})),
        ("jobs".into(), json!({"queue": "mail", "payload": "x", "unique": "key", "replace": true})),
    ];
    let check = |token: &str, statuses: &[u16]| {
        let headers = [&format!("Authorization: Bearer {token}"), "Content-Type: application/json"];
        for (path, body) in &requests {
            let path = format!("/api/v1/{path}");
            let answer = http::request(cluster.addr(1), "POST", &path, &headers, &body.to_string());
            assert!(statuses.contains(&answer.status), "{path}: {}", answer.text());
        }
    };
    let before = cluster.ok(&["list", "--json"]);
    plain.iter().for_each(|token| check(token, &[403]));
    assert_eq!(cluster.ok(&["list", "--json"]), before);
    let client = raftq::Client::builder().seeds([cluster.addr(1)]).token(plain[0].clone());
    let client = raftq::blocking::Client::from(client.build().unwrap());
    for count in [2, 2000] {
        let mut ids = vec![pending.parse().unwrap(); count];
        ids[0] = client.submit(raftq::Job::payload("mail", "x")).unwrap().id;
        let mut results = client.cancel(&ids).unwrap().into_iter();
        assert_eq!(results.next(), Some(Ok(raftq::Status::Cancelled)));
        assert!(results.all(|it| it.unwrap_err().code == raftq::Code::PermissionDenied));
    }
    check(&trusted, &[200, 201]);
}

#[test]
fn denied_batch_cancel_leaves_the_members_pending() {
    let cluster = Cluster::start("denied callback", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "plain", &[]);
    let batch = cluster.ok(&["batch", "open", "--", "true"]).trim().to_owned();
    let member = cluster.ok(&["submit", "--in-batch", &batch, "--payload", "x"]);
    cluster.ok(&["batch", "close", &batch]);
    let headers = [&format!("Authorization: Bearer {token}"), "Content-Type: application/json"];
    let path = format!("/api/v1/batches/{batch}:cancel");
    let answer = http::request(cluster.addr(1), "POST", &path, &headers, r#"{"callback":true}"#);
    assert_eq!(answer.status, 403, "{}", answer.text());
    assert_eq!(cluster.json(&["get", member.trim()])["status"], "pending");
}
