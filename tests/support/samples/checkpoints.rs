//! Sample messages about checkpoints, corrections and workflows.

use bytes::Bytes;
use raftq::jobs::bulk::{RedoMode, RetryMode, UpdateTarget};
use raftq::types::{Fence, JobId};
use raftq::wire::message::{Reply, Request};
use serde::Serialize;
use serde_json::{Value, json};

use super::bulk::private;
use super::{Any, job};

#[derive(Serialize)]
struct Write {
    job: JobId,
    value: Bytes,
    #[serde(flatten)]
    rest: Value,
}

#[derive(Serialize)]
struct Listing {
    id: JobId,
    queue: &'static str,
    checkpoints: [Saved; 1],
}

#[derive(Serialize)]
struct Saved {
    value: Bytes,
    #[serde(flatten)]
    rest: Value,
}

#[derive(Serialize)]
struct Workflow {
    id: JobId,
    unfinished: [JobId; 1],
    #[serde(flatten)]
    rest: Value,
}

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let (id, fence, value) = (job(), Fence(53_248), Bytes::from("42"));
    let rest = json!({"fence": fence, "operation": "save_step", "name": "sum", "duration_ms": 7});
    let write = Request::WriteCheckpoint(private(Write { job: id, value: value.clone(), rest }));
    let rest = json!({
        "name": "sum", "kind": "step", "attempt": 1, "fence": fence,
        "saved_ms": 1_730_000_000_000_u64, "duration_ms": 7, "version": 0,
    });
    let listing = Listing { id, queue: "mail", checkpoints: [Saved { value, rest }] };
    let rest = json!({
        "queues": ["mail"], "stages": [], "omitted_stages": 1, "retryable": [], "too_large": false,
        "counts": {"pending": 1, "running": 0, "completed": 0, "failed": 0, "cancelled": 0},
    });
    let read = Request::ReadCheckpoints { id, fence: Some(fence), name: None };
    let restart = Request::RetryJobs { ids: vec![id], mode: RetryMode::RESTART };
    let keys = json!({
        "fence": fence, "operation": "save", "name": "card", "next": "invoice", "error": "declined",
    });
    let failure = Request::WriteFailure(private(Write { job: id, value: "{}".into(), rest: keys }));
    let redo = Request::RedoJobs { ids: vec![id], name: "row-*".into(), mode: RedoMode::Apply };
    let options = private(json!({"priority": 9, "need": {"gpu": 2}}));
    let update = Request::UpdateJobs { ids: vec![id], options, target: UpdateTarget::Pending };
    let workflow = Reply::Workflow(private(Workflow { id, unfinished: [id], rest }));
    vec![
        ("WRITE_CHECKPOINT", 78, Any::Request(write)),
        ("READ_CHECKPOINTS", 79, Any::Request(read)),
        ("CHECKPOINTS", 79, Any::Reply(Reply::Checkpoints(private(listing)))),
        ("WRITE_FAILURE", 115, Any::Request(failure)),
        ("REDO_JOBS", 116, Any::Request(redo)),
        ("RESTART_JOBS", 80, Any::Request(restart)),
        ("UPDATE_JOBS", 90, Any::Request(update)),
        ("GET_WORKFLOW", 81, Any::Request(Request::GetWorkflow { id })),
        ("WORKFLOW", 81, Any::Reply(workflow)),
    ]
}
