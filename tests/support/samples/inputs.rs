//! Sample messages for reading a job's inputs.

use raftq::jobs::dependencies::inputs::ReadInputs;
use raftq::types::Fence;
use raftq::wire::message::{Reply, Request};
use serde_json::json;

use super::{Any, job, other_job};

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let read = ReadInputs::new(other_job(), Some(Fence(53_248)));
    let input = json!({"id": job().0, "status": "completed", "exit_code": 0, "result": "42"});
    let page = serde_json::from_value(json!({"inputs": [input], "next": 1})).expect("a page");
    vec![
        ("READ_INPUTS", 90, Any::Request(Request::ReadInputs(read))),
        ("INPUTS", 90, Any::Reply(Reply::Inputs(page))),
    ]
}
