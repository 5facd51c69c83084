//! A fake node with scripted responses, and helpers that run the CLI against it.

use std::process::{Command, Output, Stdio};

use bytes::Bytes;
use raftq::jobs::change::Position;
use raftq::jobs::job::{Body, JobView, NewJob, Status};
use raftq::jobs::output_layout::Layout;
use raftq::queue::machine::Machine;
use raftq::replica::reads::from_image;
use raftq::types::{Fence, Index, JobId, Level, Millis, NodeId, QueueName, WorkerId};
use raftq::wire::message::{Code, Refusal, Reply, Request, Submitted, Watched};
use raftq::wire::reads::Detail;

use crate::support::binary::raftq_binary;
use crate::support::harness::write_stdin;
use crate::support::scripted_node::{Node, Received};

pub(crate) const ID: JobId = JobId([0xab; 16]);

/// A fake single-node cluster. Its threads run until the test process exits.
pub(crate) struct FakeNode {
    pub(crate) addr: String,
    seen: Received,
}

impl FakeNode {
    /// `answer` returns the response to a request, or `None` to close the connection.
    ///
    /// The node responds to [side lookups](is_side_lookup) itself, and builds the record of a job
    /// from the script's response to `GetJob`.
    pub(crate) fn new(answer: impl Fn(&Request) -> Option<Reply> + Send + Sync + 'static) -> Self {
        Self::unassisted(move |request| match is_side_lookup(request) {
            true => Some(side_lookup_reply(request)),
            false => answer_with_record(request, &answer),
        })
    }

    /// Like [`FakeNode::new`], but `answer` gets every request as it is.
    pub(crate) fn unassisted(answer: impl Fn(&Request) -> Option<Reply> + Send + 'static) -> Self {
        let node = Node::bind();
        let addr = node.addr.clone();
        let seen = node.serve(move |line, corr, request| match answer(&request) {
            Some(reply) => line.reply(corr, reply),
            None => line.close(),
        });
        Self { addr, seen }
    }

    pub(crate) fn raftq(&self, args: &[&str]) -> Output {
        self.raftq_in(args, b"")
    }

    pub(crate) fn raftq_in(&self, args: &[&str], input: &[u8]) -> Output {
        let mut child = self.command(args).stdin(Stdio::piped()).spawn().unwrap();
        write_stdin(&mut child, input);
        child.wait_with_output().unwrap()
    }

    /// Returns a CLI command for this node, with a default `--timeout`.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(raftq_binary());
        command.args(["--addrs", &self.addr]);
        if !args.contains(&"--timeout") {
            command.args(["--timeout", "10s"]);
        }
        command
            .args(args)
            .env_remove("RAFTQ_ADDRS")
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Returns the requests received, except side lookups.
    pub(crate) fn received(&self) -> Vec<Request> {
        self.seen.requests().into_iter().filter(|request| !is_side_lookup(request)).collect()
    }
}

/// Returns whether a request only adds a detail or a warning to the output of a subcommand.
fn is_side_lookup(request: &Request) -> bool {
    matches!(
        request,
        Request::CheckNeeds { .. }
            | Request::GetOwners
            | Request::GetWorkflow { .. }
            | Request::ListLeases { .. }
            | Request::ListResources { .. }
    )
}

/// Responds as an empty cluster would, but warns of no job's needs.
fn side_lookup_reply(request: &Request) -> Reply {
    if let Request::CheckNeeds { .. } = request {
        return Reply::NeedsChecked(None);
    }
    let mut machine = Machine::new();
    machine.apply_level(Index(1), Level::NEWEST);
    from_image::answer(&machine, request)
}

fn answer_with_record(
    request: &Request,
    answer: impl Fn(&Request) -> Option<Reply>,
) -> Option<Reply> {
    fn into_record(reply: Reply) -> Reply {
        match reply {
            Reply::Job(job) => {
                Reply::Job(Box::new(JobView { record: Some(Box::default()), ..*job }))
            }
            Reply::ReadAt { index, reply } => {
                Reply::ReadAt { index, reply: Box::new(into_record(*reply)) }
            }
            other => other,
        }
    }
    let &Request::GetJob { id, detail: Detail::Record | Detail::Checkpoints } = request.plain()
    else {
        return answer(request);
    };
    let read = Request::get_job(id);
    let read = match *request {
        Request::ReadAt { consistency, .. } => {
            Request::ReadAt { consistency, read: Box::new(read) }
        }
        _ => read,
    };
    answer(&read).map(into_record)
}

pub(crate) fn job(id: JobId, status: Status) -> JobView {
    JobView {
        id,
        queue: QueueName::default(),
        status,
        attempt: 1,
        worker: Some(WorkerId::built_in(NodeId(1))),
        fence: Some(Fence::new(Index(5), 0)),
        exit_code: match status {
            Status::Completed => Some(0),
            Status::Failed => Some(3),
            Status::Pending | Status::Running | Status::Cancelled => None,
        },
        output: Bytes::from_static(b"hello \xff\n"),
        output_cut: false,
        error: (status == Status::Failed).then(|| "exit code 3".into()),
        created_ms: Millis(1),
        started_ms: Some(Millis(2)),
        finished_ms: status.is_final().then_some(Millis(3)),
        options: None,
        held_ms: None,
        progress: None,
        waits_for: 0,
        preview: None,
        members: None,
        interrupted: 0,
        past: Vec::new(),
        body: Some(Body::Command(vec!["echo".into(), "a b".into()])),
        layout: Layout::NONE,
        record: None,
    }
}

pub(crate) fn submitted(job: &NewJob) -> Submitted {
    Submitted { id: job.id, created: true, index: None }
}

/// Returns the response to a watch that saw no change.
pub(crate) fn no_changes() -> Reply {
    Reply::Watched(Watched { events: Vec::new(), next: Position::before(Index(9)) })
}

/// Accepts every job, and reports it with `status`.
pub(crate) fn node_that_ends_jobs_as(status: Status) -> FakeNode {
    FakeNode::new(move |request| match request {
        Request::SubmitJob(job) => Some(Reply::Submitted(submitted(job))),
        Request::SubmitBatch(jobs) => {
            Some(Reply::SubmittedBatch(jobs.iter().map(|job| Ok(submitted(job))).collect()))
        }
        Request::WaitJobs { ids, .. } => {
            Some(Reply::Waited(ids.iter().map(|id| Ok(job(*id, status))).collect()))
        }
        Request::CancelJobs { ids } => {
            Some(Reply::Cancelled(ids.iter().map(|_| Ok(status)).collect()))
        }
        Request::GetJob { id, .. } => Some(Reply::Job(Box::new(job(*id, status)))),
        other => Some(Reply::Refused(Refusal::new(Code::Internal, format!("{other:?}")))),
    })
}

pub(crate) fn node_that_refuses(code: Code, unknown: bool) -> FakeNode {
    FakeNode::new(move |_request| {
        Some(Reply::Refused(Refusal { unknown, ..Refusal::new(code, "the reason") }))
    })
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub(crate) fn json(output: &Output) -> serde_json::Value {
    serde_json::from_slice(&output.stdout).unwrap()
}
