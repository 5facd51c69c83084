//! Cancel and retry of an array through HTTP, the pages and the Rust library.

use serde_json::json;

use super::pages::post;
use crate::support::gate::submit;
use crate::support::harness::Cluster;
use crate::support::http::{call, get};

#[test]
fn cancel_and_retry_reach_the_elements_through_each_interface() {
    let cluster = Cluster::start("array interfaces", 1, &[]);
    let addr = cluster.addr(1);
    let id = submit(&cluster, &["--array", "1-3", "--tag", "absent"], "true");
    let builder = raftq::Client::builder().seeds([addr]);
    let library = raftq::blocking::Client::from(builder.build().unwrap());
    let ids: [raftq::JobId; 1] = [id.parse().unwrap()];
    let over_http = |verb: &str| {
        let answer = call(addr, "POST", &format!("jobs:{verb}"), &json!({"ids": [id]})).json();
        answer["jobs"][0]["error"].is_null()
    };
    let on_a_page = |verb: &str| post(addr, &format!("do={verb}&id={id}")).status == 303;
    let in_rust = |verb: &str| match verb {
        "cancel" => library.cancel(&ids).unwrap()[0].is_ok(),
        _ => library.retry(&ids).unwrap()[0].is_ok(),
    };
    // This many ids need a bulk operation.
    let mut many = ids.to_vec();
    for number in 1..=1024_u32 {
        many.push(format!("{number:032x}").parse().unwrap());
    }
    let in_bulk = |verb: &str| match verb {
        "cancel" => library.cancel(&many).unwrap()[0].is_ok(),
        _ => library.retry(&many).unwrap()[0].is_ok(),
    };
    let interfaces: [&dyn Fn(&str) -> bool; 4] = [&over_http, &on_a_page, &in_rust, &in_bulk];
    for (number, act) in interfaces.into_iter().enumerate() {
        for (verb, status, state) in
            [("cancel", "cancelled", "cancelled"), ("retry", "pending", "open")]
        {
            assert!(act(verb), "{verb} through interface {number}");
            let job = cluster.json(&["get", &id]);
            assert!(job["status"] == status && job["members"][state] == 3, "{number}: {job}");
            assert_eq!(get(addr, &format!("/jobs/{id}")).status, 200);
        }
        assert!(!act("retry"), "no element has failed");
    }
}
