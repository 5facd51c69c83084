//! Sample messages of a worker that runs commands outside a node.

use bytes::Bytes;
use raftq::types::{Fence, JobId, WorkerId};
use raftq::wire::kind;
use raftq::wire::message::{Reply, Request};
use serde::Serialize;

use super::bulk::private;
use super::{Any, job};

#[derive(Serialize)]
struct Wanted {
    reads: Vec<Read>,
}

#[derive(Serialize)]
struct Read {
    ticket: u64,
    job: JobId,
    fence: Fence,
    from: u64,
    wait_ms: u64,
}

#[derive(Serialize)]
struct Answer {
    ticket: u64,
    found: &'static str,
    attempt: u32,
    from: u64,
    bytes: Bytes,
}

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let (job, fence) = (job(), Fence(53_248));
    let serve = |answer, wait_ms| {
        let worker = WorkerId::new("build-1").expect("a valid name");
        Any::Request(Request::ServeOutput { worker, answer, wait_ms })
    };
    let reads = vec![Read { ticket: 7, job, fence, from: 4096, wait_ms: 3000 }];
    let answer = Answer { ticket: 7, found: "output", attempt: 1, from: 4096, bytes: "two".into() };
    let ping =
        Request::ReadAsAttempt { job, fence, kind: kind::PING, body: Bytes::new(), wait_ms: 0 };
    let pong = Reply::AttemptRead { kind: kind::PONG, body: Bytes::new() };
    vec![
        ("SERVE_OUTPUT", 70, serve(None, 30_000)),
        ("OUTPUT_WANTED", 70, Any::Reply(Reply::OutputWanted(private(Wanted { reads })))),
        ("SERVE_OUTPUT: an answer", 71, serve(Some(private(answer)), 0)),
        ("READ_AS_ATTEMPT", 72, Any::Request(ping)),
        ("ATTEMPT_READ", 72, Any::Reply(pong)),
    ]
}
