//! Sample messages about resources, usage and full output.

use bytes::Bytes;
use raftq::types::{Fence, JobId, QueueName, WorkerId};
use raftq::wire::message::{Reply, Request};
use raftq::wire::output::Asker;
use serde::Serialize;
use serde_json::{Value, json};

use super::bulk::private;
use super::{Any, job};

#[derive(Serialize)]
struct Usage {
    id: JobId,
    queue: &'static str,
    attempts: Value,
}

#[derive(Serialize)]
struct Output {
    status: &'static str,
    attempt: u32,
    fence: Fence,
    worker: &'static str,
    from: u64,
    bytes: Bytes,
    length: u64,
}

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let (id, fence) = (job(), Fence(53_248));
    let worker = WorkerId::new("gpu-1").expect("a valid name");
    let used = json!({"cpu_ms": 1200, "peak_memory_bytes": 1 << 30, "output_bytes": 70_000});
    let usage = Usage { id, queue: "train", attempts: json!([{"fence": fence, "usage": used}]) };
    let offer = json!({"worker": worker, "offered": {"gpu": ["0", "1"]}, "free": {"gpu": ["1"]}});
    let check = Request::CheckNeeds {
        queue: QueueName::new("train").expect("a valid name"),
        command: true,
        tags: private(json!([])),
        slots: Some(8),
        need: private(json!({"gpu": 4})),
    };
    let warning = Some("the largest has gpu=2".into());
    let read =
        Request::ReadFullOutput { id, fence: Some(fence), from: 69_997, asker: Asker::Client };
    let output = Output {
        status: "completed",
        attempt: 1,
        fence,
        worker: "gpu-1",
        from: 69_997,
        bytes: "ok\n".into(),
        length: 70_000,
    };
    let files = Request::CheckOutputFiles { worker, attempts: vec![(id, fence)] };
    vec![
        ("GET_USAGE", 73, Any::Request(Request::GetUsage { id })),
        ("USAGE", 73, Any::Reply(Reply::Usage(private(usage)))),
        ("LIST_RESOURCES", 74, Any::Request(Request::ListResources { worker: None })),
        ("RESOURCES", 74, Any::Reply(Reply::Resources(vec![private(offer)]))),
        ("CHECK_NEEDS", 75, Any::Request(check)),
        ("NEEDS_CHECKED", 75, Any::Reply(Reply::NeedsChecked(warning))),
        ("READ_FULL_OUTPUT", 76, Any::Request(read)),
        ("FULL_OUTPUT", 76, Any::Reply(Reply::FullOutput(private(output)))),
        ("CHECK_OUTPUT_FILES", 77, Any::Request(files)),
        ("UNUSED_OUTPUT_FILES", 77, Any::Reply(Reply::UnusedOutputFiles(vec![(id, fence)]))),
    ]
}
