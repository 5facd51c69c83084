//! Pins the forms of reads that the examples in `wire-spec.md` omit, and their responses.

use std::fmt::Write;

use raftq::jobs::command::{Command, Stamped};
use raftq::jobs::filter::{Order, State};
use raftq::jobs::job::{Body, NewJob, Status};
use raftq::queue::machine::Machine;
use raftq::replica::reads::from_image;
use raftq::types::{Fence, Index, JobId, Level, Millis, QueueName};
use raftq::wire::frame::Frame;
use raftq::wire::message::{Filter, Reply, Request};
use raftq::wire::output::{Asker, ReadOutput, ServedBy};
use raftq::wire::reads::{Consistency, Detail, Findings, Viewpoint};

const ID: JobId = JobId([7; 16]);

fn full_filter() -> Filter {
    Filter {
        status: Some(Status::Pending),
        queue: Some(QueueName::default()),
        worker: "w".parse().ok(),
        after: Some(ID),
        limit: 5,
        tag: "gpu".parse().ok(),
        text: Some("x".into()),
        since_ms: Some(Millis(1)),
        until_ms: Some(Millis(2)),
        id_part: Some("0707".into()),
        newest: true,
        previews: true,
        batch: Some(ID),
        cron: "c".parse().ok(),
        group: "g".parse().ok(),
        ..Filter::default()
    }
}

/// Returns the reads that an image can answer.
fn reads_of_jobs() -> Vec<Request> {
    let (id, owner) = (ID, || "ann".parse().unwrap());
    let newest = Filter { newest: true, previews: true, ..Filter::default() };
    let list = |filter| Request::ListJobs(Box::new(Filter { order: Order::Submission, ..filter }));
    let wait = || serde_json::from_str(r#"{"kind": "sleep"}"#).unwrap();
    vec![
        Request::get_job(id),
        Request::GetJob { id, detail: Detail::Record },
        Request::GetJob { id, detail: Detail::Checkpoints },
        Request::ListJobs(Box::new(newest.clone())),
        list(newest),
        list(full_filter()),
        list(Filter { owner: Some(owner()), ..full_filter() }),
        list(Filter { wait: Some(Default::default()), ..Filter::default() }),
        list(Filter { wait: Some(wait()), owner: Some(owner()), ..full_filter() }),
    ]
}

fn other_reads() -> Vec<Request> {
    let (id, fence) = (ID, Some(Fence(9)));
    vec![
        Request::GetClusterStatus(Viewpoint::Local, Findings::Omit),
        Request::GetClusterStatus(Viewpoint::Leader, Findings::Include),
        Request::GetClusterStatus(Viewpoint::Local, Findings::Include),
        Request::ReadOutput(ReadOutput {
            id,
            fence,
            from: 3,
            over: true,
            wait_ms: 4,
            served_by: ServedBy::Leader,
        }),
        Request::ReadFullOutput { id, fence, from: 3, asker: Asker::Node },
    ]
}

/// Returns one line for each frame, with its kind and its body.
fn listing() -> String {
    let mut machine = Machine::new();
    machine.apply_level(Index(1), Level(13));
    let job = |id| NewJob::plain(id, QueueName::default(), Body::Payload("x".into()));
    let command = Command::SubmitJob(vec![job(ID), job(JobId([6; 16]))]);
    machine.apply(Index(2), &Stamped { now: Millis(1), command });
    let stale = |read| Request::ReadAt { consistency: Consistency::Stale, read: Box::new(read) };
    let mut requests = reads_of_jobs();
    requests.extend(reads_of_jobs().into_iter().map(stale));
    let mut replies: Vec<_> = requests.iter().map(|it| from_image::answer(&machine, it)).collect();
    requests.extend(other_reads());
    replies.push(Reply::ClusterStatus(Box::default(), Some(Vec::new())));

    let mut text = String::new();
    let mut add = |frame: Frame| {
        write!(text, "{:02x} ", frame.kind).unwrap();
        frame.body.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
        text.push('\n');
    };
    for request in requests {
        assert_eq!(Request::from_frame(&request.to_frame(1)).as_ref(), Ok(&request));
        add(request.to_frame(1));
    }
    for reply in replies {
        assert_eq!(Reply::from_frame(&reply.to_frame(1)).as_ref(), Ok(&reply));
        add(reply.to_frame(1));
    }
    text
}

#[test]
fn reads_keep_their_bytes() {
    let (found, pinned) = (listing(), include_str!("reads.txt"));
    assert_eq!(found.lines().collect::<Vec<_>>(), pinned.lines().collect::<Vec<_>>());
}

#[test]
fn state_is_sent_as_the_status_so_that_older_nodes_reject_it() {
    let (status, state) = (Some(Status::Pending), Some(State::Retrying));
    let request = Request::ListJobs(Box::new(Filter { status, state, ..Filter::default() }));
    let frame = request.to_frame(1);
    assert!(frame.body.starts_with(b"\x85\xa6status\xa8retrying"), "{frame:?}");
    assert!(request.level() > Level(13));
    assert_eq!(Request::from_frame(&frame), Ok(request));
}
