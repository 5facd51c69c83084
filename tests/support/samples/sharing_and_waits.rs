//! Sample messages about owners, exceptions for groups, waits and signals.

use raftq::types::JobId;
use raftq::wire::message::{Reply, Request};
use serde::Serialize;
use serde_json::{Value, json};

use super::bulk::private;
use super::{Any, job};

#[derive(Serialize)]
struct Wait {
    job: JobId,
    #[serde(flatten)]
    rest: Value,
}

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let rest = json!({"fence": 53_248, "name": "approval", "timeout_ms": 60_000});
    let wait = Request::WaitForSignal(private(Wait { job: job(), rest }));
    let state = json!({"name": "approval", "state": "open", "until_ms": 1_730_000_060_000_u64});
    let send = Request::SendSignal {
        id: job(),
        name: "approval".into(),
        value: "true".into(),
        json: true,
    };
    let receipt = json!({"status": "pending", "duplicate": false});
    let owners = json!({"enabled": true, "caller": "alice", "is_admin": false});
    let list = Request::ListOwnedJobs { owner: private("alice"), filter: Box::default() };
    let (queue, group, change) = (private("mail"), private("acme"), private(json!({"limit": 5})));
    let exception = Request::ChangeGroupException { queue, group, change };
    vec![
        ("WAIT_FOR_SIGNAL", 100, Any::Request(wait)),
        ("WAIT_STATE", 100, Any::Reply(Reply::WaitState(private(state)))),
        ("SEND_SIGNAL", 101, Any::Request(send)),
        ("SIGNAL_SENT", 101, Any::Reply(Reply::SignalSent(private(receipt)))),
        ("SET_OWNERS", 102, Any::Request(Request::SetOwners { enabled: true })),
        ("GET_OWNERS", 103, Any::Request(Request::GetOwners)),
        ("OWNERS", 103, Any::Reply(Reply::Owners(private(owners)))),
        ("LIST_OWNED_JOBS", 104, Any::Request(list)),
        ("CHANGE_GROUP_EXCEPTION", 105, Any::Request(exception)),
    ]
}
