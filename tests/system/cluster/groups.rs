//! Groups and next steps, through the CLI and the HTTP API of a real node.

use serde_json::json;

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, quoted, until};
use crate::support::http;

#[test]
fn ordered_group_waits_for_a_job_that_asked_to_be_retried_later() {
    let cluster = Cluster::start("groups", 1, &["--slots", "4"]);
    let submit = |group: &str, script: &str| {
        let args = ["submit", "--group", group, "--retries", "3", "--final-codes", "65", "--"];
        cluster.ok(&[&args[..], &["sh", "-c", script]].concat()).trim().to_owned()
    };
    cluster.ok(&["queue", "limit", "default", "1", "--per-group", "--ordered"]);
    assert!(cluster.ok(&["queue", "list"]).contains("per-group(limit=1,ordered)"));

    let raftq = quoted(raftq_binary());
    let script =
        format!("[ $RAFTQ_ATTEMPT = 1 ] || exit 65; {raftq} retry-after 1h --hold-group; false");
    let first = submit("café 1", &script);
    let second = submit("café 1", "printf %s \"$RAFTQ_GROUP\"");
    until("the group is held", || cluster.ok(&["why", &second]).contains("on hold").then_some(()));
    let csv =
        ["submit", "--wait", "--csv", "-", "--group", "{who}", "--", "printenv", "RAFTQ_GROUP"];
    assert_eq!(cluster.raftq_in(&csv, b"who\nother\n").stdout, b"other\n");
    let optional = ["submit", "--wait", "--csv", "-", "--group", "{who?}", "--", "sh", "-c"];
    let optional = [&optional[..], &["echo ${RAFTQ_GROUP-none}"]].concat();
    assert_eq!(cluster.raftq_in(&optional, b"who,n\n,1\nother,2\n").stdout, b"none\nother\n");
    let groups = http::get(cluster.addr(1), "/api/v1/queues/default/groups").json();
    assert_eq!((&groups["count"], &groups["groups"][0]["pending"]), (&json!(1), &json!(2)));

    cluster.ok(&["run-now", &first]);
    cluster.ok(&["wait", &second]);
    assert_eq!(cluster.json(&["get", &second])["output"], "café 1");
    let failed = cluster.json(&["list", "--group", "café 1", "--status", "failed"]);
    assert_eq!((&failed["id"], &failed["attempt"]), (&json!(first), &json!(2)));
    assert_eq!(http::get(cluster.addr(1), "/api/v1/jobs?group=").status, 400);

    // A new limit does not end the order silently.
    let patch = |rules| {
        let answer = http::call(cluster.addr(1), "PATCH", "queues/default", &rules);
        assert_eq!(answer.status, 200, "{}", answer.text());
        cluster.ok(&["queue", "list"])
    };
    assert!(patch(json!({"limit_per_group": 2, "ordered": false})).contains("(limit=2)"));
    assert!(patch(json!({"limit_per_group": 3})).contains("(limit=3)"));
    patch(json!({"limit_per_group": 1, "ordered": true}));
    assert!(patch(json!({"limit_per_group": 2})).contains("(limit=2,ordered)"));
    for was_ordered in [true, false] {
        let said = cluster.raftq(&["queue", "limit", "default", "2", "--per-group"]).stderr;
        assert_eq!(String::from_utf8_lossy(&said).contains("no longer ordered"), was_ordered);
    }
}
