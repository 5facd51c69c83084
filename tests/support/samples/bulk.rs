//! Sample messages of a bulk operation.

use raftq::wire::message::{Refusal, Reply, Request};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Any, job, other_job};

#[derive(Serialize)]
struct State {
    done: bool,
    refused: Vec<Refusal>,
}

/// Builds a value of a private type from a value that has the same encoding.
pub(super) fn private<T: DeserializeOwned>(value: impl Serialize) -> T {
    rmp_serde::from_slice(&rmp_serde::to_vec_named(&value).expect("an encoding")).expect("a value")
}

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let (operation, action) = (private(other_job()), private("cancel"));
    let refused = vec![Refusal { item: Some(0), ..Refusal::not_found("no such job") }];
    vec![
        (
            "STAGE_JOBS",
            20,
            Any::Request(Request::StageJobs { operation, action, offset: 0, ids: vec![job()] }),
        ),
        ("RUN_STAGED", 21, Any::Request(Request::RunStaged { operation, count: 1, from: 0 })),
        ("BULK_STATE", 21, Any::Reply(Reply::BulkState(private(State { done: true, refused })))),
    ]
}
