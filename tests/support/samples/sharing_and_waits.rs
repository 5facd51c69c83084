//! Sample messages about owners, exceptions for groups, declarations, waits and signals.

use bytes::Bytes;
use raftq::jobs::bulk::{KeptProgress, RetryMode};
use raftq::jobs::declarations::{DeclarationReport, Declarations, DeclareMode};
use raftq::jobs::filter::{Filter, Order};
use raftq::jobs::job::Body;
use raftq::jobs::job::signals::{SendOptions, SendRequest};
use raftq::types::{Fence, JobId};
use raftq::wire::message::{Reply, Request};
use serde::Serialize;
use serde_json::{Value, json};

use super::bulk::private;
use super::{Any, job};

fn list_by_submission(filter: Filter) -> Request {
    Request::ListJobs(Box::new(Filter { order: Order::Submission, ..filter }))
}

#[derive(Serialize)]
struct Wait {
    job: JobId,
    #[serde(flatten)]
    rest: Value,
}

#[derive(Serialize)]
struct Call {
    job: JobId,
    jobs: [Child; 1],
    digests: Bytes,
    #[serde(flatten)]
    rest: Value,
}

#[derive(Serialize)]
struct Child {
    queue: &'static str,
    body: Body,
}

#[derive(Serialize)]
struct Calls {
    calls: [CallResults; 1],
}

#[derive(Serialize)]
struct CallResults {
    name: &'static str,
    digests: Bytes,
    from: u32,
    results: [ChildResult; 1],
}

#[derive(Serialize)]
struct ChildResult {
    id: JobId,
    status: &'static str,
    result: Bytes,
}

pub(super) fn samples() -> Vec<(&'static str, u32, Any)> {
    let rest = json!({"fence": 53_248, "name": "approval", "timeout_ms": 60_000});
    let wait = Request::Wait(private(Wait { job: job(), rest }), None);
    let state = json!({"name": "approval", "state": "open", "until_ms": 1_730_000_060_000_u64});
    let send = Request::SendSignal(SendRequest::json(job(), "approval", "true").into());
    let receipt = json!({"status": "pending", "duplicate": false});
    let owners = json!({"enabled": true, "caller": "alice", "is_admin": false});
    let list = list_by_submission(Filter { owner: Some(private("alice")), ..Filter::default() });
    let (queue, group, change) = (private("mail"), private("acme"), private(json!({"limit": 5})));
    let exception = Request::ChangeGroupException { queue, group, change };
    let mut all = vec![
        ("WAIT_FOR_SIGNAL", 100, Any::Request(wait)),
        ("WAIT_STATE", 100, Any::Reply(Reply::WaitState(private(state)))),
        ("SEND_SIGNAL", 101, Any::Request(send)),
        ("SIGNAL_SENT", 101, Any::Reply(Reply::SignalSent(private(receipt)))),
        ("SET_OWNERS", 102, Any::Request(Request::SetOwners { enabled: true })),
        ("GET_OWNERS", 103, Any::Request(Request::GetOwners)),
        ("OWNERS", 103, Any::Reply(Reply::Owners(private(owners)))),
        ("LIST_OWNED_JOBS", 104, Any::Request(list)),
        ("CHANGE_GROUP_EXCEPTION", 105, Any::Request(exception)),
    ];
    all.extend(signal_queues());
    all.extend(retries_and_answers());
    all
}

fn signal_queues() -> Vec<(&'static str, u32, Any)> {
    let rest = json!({"fence": 53_248, "name": "turn-2", "timeout_ms": 60_000, "signal": "say"});
    let wait = Request::Wait(private(Wait { job: job(), rest }), None);
    let send = |value, options| {
        Request::SendSignal(
            SendRequest { options, ..SendRequest::json(job(), "say", value) }.into(),
        )
    };
    let keyed = SendOptions { key: Some("event-7".into()), ..SendOptions::default() };
    let replace = send("2", SendOptions { replace: true, ..keyed.clone() });
    let keyed = send("1", keyed);
    let list = list_by_submission(Filter {
        wait: Some(private(json!({"kind": "signal", "signal": "say"}))),
        ..Filter::default()
    });
    let page = json!({"jobs": [], "counts": {"waiting": 3, "sleeping": 1}});
    let note =
        Request::NoteWaitError { job: job(), fence: Fence(53_248), error: "used twice".into() };
    vec![
        ("WAIT_FOR_NEXT_SIGNAL", 106, Any::Request(wait)),
        ("SEND_KEYED_SIGNAL", 107, Any::Request(keyed)),
        ("REPLACE_SIGNAL", 108, Any::Request(replace)),
        ("LIST_WAITING_JOBS", 109, Any::Request(list)),
        ("WAITING_JOBS", 109, Any::Reply(Reply::WaitingJobs(private(page)))),
        ("NOTE_WAIT_ERROR", 110, Any::Request(note)),
    ]
}

fn retries_and_answers() -> Vec<(&'static str, u32, Any)> {
    let retry = Request::RetryJobs {
        ids: vec![job()],
        mode: RetryMode { ignores_after: false, keeps: KeptProgress::StepsAndWaits },
    };
    let mut answer = SendRequest::json(job(), "say", "true");
    answer.options.wait = Some("turn-2".into());
    let answer = Request::SendSignal(answer.into());
    let digests = Bytes::from_static(&[0xd1; 8]);
    let call = Call {
        job: job(),
        jobs: [Child { queue: "mail", body: Body::Payload("42".into()) }],
        digests: digests.clone(),
        rest: json!({"fence": 53_248, "name": "label", "timeout_ms": 60_000}),
    };
    let read =
        Request::ReadCalls { job: job(), fence: Fence(53_248), name: "label".into(), from: 0 };
    let result = ChildResult { id: JobId([0x0c; 16]), status: "completed", result: "7".into() };
    let page =
        Calls { calls: [CallResults { name: "label", digests, from: 0, results: [result] }] };
    let rest = json!({"fence": 53_248, "name": "label", "timeout_ms": 60_000});
    let child = Request::Wait(private(Wait { job: job(), rest }), Some(JobId([0x0c; 16])));
    let declared = Box::new(Declarations { limit: Some(2), ..Declarations::default() });
    let declare =
        Request::Declare { queue: "mail".parse().unwrap(), mode: DeclareMode::Check, declared };
    let unapplied = vec!["queue mail: limit 2 (the cluster has none)".into()];
    let report = DeclarationReport { unapplied, changed: Vec::new() };
    vec![
        ("DECLARE", 119, Any::Request(declare)),
        ("DECLARATIONS", 119, Any::Reply(Reply::Declarations(report))),
        ("RETRY_KEEPING_WAITS", 111, Any::Request(retry)),
        ("ANSWER_WAIT", 113, Any::Request(answer)),
        ("WAIT_FOR_CHILD", 114, Any::Request(child)),
        ("CALL", 117, Any::Request(Request::Call(private(call)))),
        ("READ_CALLS", 118, Any::Request(read)),
        ("CALLS", 118, Any::Reply(Reply::Calls(private(page)))),
    ]
}
