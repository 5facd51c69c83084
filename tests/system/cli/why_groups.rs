//! The keys of group reasons in `why --json` and over HTTP, against a real node.

use std::time::Duration;

use raftq::wire::message::{Reply, Request};
use raftq::{CallOptions, Code, Error};
use serde_json::{Value, json};

use crate::support::harness::{Cluster, until};
use crate::support::http;

fn reason(why: &Value, name: &str) -> Value {
    let found = why["reasons"].as_array().unwrap().iter().find(|it| it["reason"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {why}")).clone()
}

#[test]
fn group_and_queue_wait_reasons_have_the_same_json_keys() {
    let cluster = Cluster::start("why groups", 1, &[]);
    let run = |line: &str| cluster.ok(&line.split(' ').collect::<Vec<_>>()).trim().to_owned();
    run("queue limit default 1 --per-group --ordered");
    run("queue rate default 1/1h --per-group");
    run("queue rate default 1/1h");
    let [first, second, third] = [(); 3].map(|()| run("submit --group a -- sleep 600"));
    until("a start", || (cluster.json(&["get", &first])["status"] == "running").then_some(()));
    for why in [
        cluster.json(&["why", &third]),
        cluster.json(&["why", &third, "--stale"]),
        http::get(cluster.addr(1), &format!("/api/v1/jobs/{third}/why")).json(),
    ] {
        let rate = reason(&why, "group_rate");
        assert_eq!(rate["rate"], reason(&why, "queue_rate")["rate"]);
        assert!(rate["until_ms"].as_u64() > why["now_ms"].as_u64(), "{why}");
        let limit = reason(&why, "group_at_limit");
        let keys = ["group", "running", "limit", "job_ids"].map(|key| &limit[key]);
        assert_eq!(json!(keys), json!(["a", 1, 1, [first]]));
        let order = reason(&why, "group_order");
        assert_eq!(json!([order["ahead"], order["job_id"]]), json!([1, second]));
    }

    // The library gets its usual types, and a token for another queue gets nothing.
    let call = |queue: &str| {
        let token = run(&format!("token add {queue} --role reader --queue {queue}"));
        let builder = raftq::Client::builder().seeds([cluster.addr(1)]).token(token);
        let request = Request::WhyJob { id: third.parse().unwrap() };
        let options = CallOptions::timeout(Duration::from_secs(60));
        async_std::task::block_on(builder.build().unwrap().call(request, options))
    };
    assert!(matches!(call("default"), Ok(Reply::Explained(_))));
    let hidden = call("other");
    assert!(
        matches!(hidden, Err(Error::Refused { refusal, .. }) if refusal.code == Code::NotFound)
    );
}
