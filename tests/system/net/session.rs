//! Client requests are rejected immediately or reach the Raft thread, and get one response each.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use raftq::jobs::job::{Body, NewJob};
use raftq::jobs::output_layout::Layout;
use raftq::net::inbox::{
    Ask, PROPOSALS_MAX, ReplyTo, SUBMITS_SHARED_BYTES_MAX, SUBMITS_SHARED_MAX,
};
use raftq::net::shared::{Patience, SUBMIT_BYTES_MAX};
use raftq::queue::machine::Machine;
use raftq::replica::view::Answer;
use raftq::types::{Incarnation, JobId, NodeId, WorkerId};
use raftq::wire::frame::{Frame, IGNORABLE};
use raftq::wire::hello::IN_FLIGHT_MAX;
use raftq::wire::message::{Code, Refusal, Reply, Request, Submitted};
use raftq::wire::reads::{Findings, Viewpoint};

use crate::support::net_client::{Client, encoded, job, payload};
use crate::support::net_node::{LONG, Node, Plan, clock_now, hint, until, waiter};
use crate::support::ports::free_addr;

fn accepted_reply(number: u32) -> Reply {
    Reply::Submitted(Submitted { id: job(number).id, created: true, index: None })
}

fn heartbeat() -> Request {
    let worker = WorkerId::built_in(NodeId(1));
    Request::Heartbeat { worker, incarnation: Incarnation(1), draining: false, held: Vec::new() }
}

/// Fills the proposal lane, as if the Raft thread had stalled.
fn fill_proposals(node: &Node) {
    let (session, _answers) = async_std::channel::bounded(1);
    for corr in 0..u32::try_from(PROPOSALS_MAX).unwrap() {
        let reply = ReplyTo::by(session.clone(), corr);
        let ask = Ask::Submits { jobs: vec![(job(corr), reply)], arrived: clock_now() };
        node.shared.inbox.ask(ask).unwrap();
    }
}

#[test]
fn submit_response_waits_for_the_raft_thread() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    client.send(5, &Request::SubmitJob(job(1)));
    let ask = node.proposal();
    client.ping();
    waiter(ask).answer(accepted_reply(1).into());
    assert_eq!(client.reply(), (5, accepted_reply(1)));
}

#[test]
fn pipelined_submits_share_proposals_and_keep_their_order() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let count = u32::try_from(PROPOSALS_MAX).unwrap();
    let frames = (0..count).map(|corr| encoded(&Request::SubmitJob(job(corr)).to_frame(corr)));
    client.stream.write_all(&frames.flatten().collect::<Vec<u8>>()).unwrap();
    let (mut places, mut ids) = (0, Vec::new());
    while ids.len() < PROPOSALS_MAX {
        let Ask::Submits { jobs, .. } = node.proposal() else { panic!("only submits were sent") };
        assert!(jobs.len() <= SUBMITS_SHARED_MAX);
        places += 1;
        for (job, reply) in jobs {
            ids.push(job.id);
            reply.answer(
                Reply::Submitted(Submitted { id: job.id, created: true, index: None }).into(),
            );
        }
    }
    assert_eq!(ids, (0..count).map(|number| job(number).id).collect::<Vec<_>>());
    assert!(places < 100, "{places} places for {count} submits");
    let replies: BTreeMap<u32, Reply> = (0..count).map(|_| client.reply()).collect();
    assert!(
        replies.iter().all(|(corr, reply)| *reply == accepted_reply(*corr))
            && replies.len() == PROPOSALS_MAX
    );
    client.ping();
}

#[test]
fn submits_merged_into_one_proposal_stay_within_the_byte_limit() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let size = SUBMITS_SHARED_BYTES_MAX / 3;
    for corr in 0..8 {
        client.send(corr, &Request::SubmitJob(payload(corr, size)));
    }
    let mut taken = 0;
    while taken < 8 {
        let Ask::Submits { jobs, .. } = node.proposal() else { panic!("only submits were sent") };
        assert!(jobs.len() <= 2, "{} thirds with their heads in one place", jobs.len());
        taken += jobs.len();
    }
}

#[test]
fn cancel_uses_the_control_channel_instead_of_queuing_behind_submits() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let cancel = Request::CancelJobs { ids: vec![job(1).id] };
    let mut bytes = encoded(&Request::SubmitJob(job(1)).to_frame(1));
    bytes.extend(encoded(&cancel.to_frame(2)));
    bytes.extend(encoded(&Request::SubmitJob(job(3)).to_frame(3)));
    client.stream.write_all(&bytes).unwrap();
    assert!(matches!(node.proposal(), Ask::Submits { jobs, .. } if jobs[0].0 == job(1)));
    assert!(matches!(node.proposal(), Ask::Submits { jobs, .. } if jobs[0].0 == job(3)));
    assert!(matches!(node.control(), Ask::Request { request, .. } if request == cancel));
}

#[test]
fn full_proposal_queue_rejects_submits_but_not_reports_or_reads() {
    let node = Node::start();
    fill_proposals(&node);
    let mut client = Client::connect(node.addr);
    client.send(1, &Request::SubmitJob(job(1)));
    let (corr, refusal) = client.refusal();
    assert_eq!((corr, refusal.code, refusal.unknown), (1, Code::ResourceExhausted, false));
    assert!(refusal.retry_after_ms.is_some());
    client.send(2, &heartbeat());
    client.send(3, &Request::get_job(job(1).id));
    let report = node.outlets.reports.recv_timeout(LONG).expect("the heartbeat");
    waiter(report).answer(
        Reply::HeartbeatAck {
            term: raftq::types::Term(4),
            intake: raftq::jobs::intake::Intake::Open,
            withdrawn: Vec::new(),
        }
        .into(),
    );
    waiter(node.read()).answer(Refusal::not_found("no").into());
    assert_eq!(client.reply().0 + client.reply().0, 5);
    client.send(4, &Request::CancelJobs { ids: vec![job(1).id] });
    waiter(node.control()).answer(Refusal::not_found("no").into());
    assert_eq!(client.reply().0, 4);
    assert_eq!(node.metrics().refusals_of(Code::ResourceExhausted), 1);
}

#[test]
fn command_arguments_count_towards_the_submit_memory_limit() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let words = 40_000;
    let body = Body::Command(vec![String::from("w"); words]);
    assert!(body.memory() > 50 * words && body.len() == words);
    let batch = Request::SubmitBatch(vec![NewJob { body, ..job(1) }]);
    let fit = SUBMIT_BYTES_MAX / (50 * words);
    for corr in 0..u32::try_from(fit).unwrap() {
        client.send(corr + 1, &batch);
    }
    let (_, refusal) = client.refusal();
    assert_eq!(refusal.code, Code::ResourceExhausted);
    assert!(refusal.message.contains("pending submits"), "{}", refusal.message);
}

#[test]
fn not_leader_takes_precedence_over_queue_full() {
    let node = Node::start();
    fill_proposals(&node);
    node.publish(|view| {
        view.leads = false;
        view.leader = Some(hint(2));
    });
    let mut client = Client::connect(node.addr);
    client.send(1, &Request::SubmitJob(job(1)));
    let (_, refusal) = client.refusal();
    assert_eq!((refusal.code, refusal.leader), (Code::NotLeader, Some(hint(2))));
    node.publish(|view| view.leads = true);
    client.send(2, &Request::SubmitJob(job(1)));
    assert_eq!(client.refusal().1.code, Code::ResourceExhausted);
}

#[test]
fn leaderless_or_stopping_node_is_unavailable_immediately() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    node.publish(|view| view.stopping = true);
    client.send(1, &Request::SubmitJob(job(1)));
    assert_eq!(client.refusal().1.code, Code::Unavailable);
    node.publish(|view| {
        view.stopping = false;
        view.leads = false;
        view.leader = None;
    });
    let confirmed = Request::GetClusterStatus(Viewpoint::Leader, Findings::Omit);
    let read = Request::get_job(job(1).id);
    for request in [Request::SubmitJob(job(1)), read, heartbeat(), confirmed] {
        client.send(2, &request);
        let (_, refusal) = client.refusal();
        assert_eq!((refusal.code, refusal.unknown), (Code::Unavailable, false), "{request:?}");
    }
    client.send(3, &Request::GetClusterStatus(Viewpoint::Local, Findings::Omit));
    assert!(matches!(node.read(), Ask::Request { .. }), "its own view is told without a leader");
}

#[test]
fn stopped_raft_thread_makes_the_node_unavailable() {
    let mut node = Node::start();
    let (_, others) = raftq::net::inbox::lanes();
    drop(std::mem::replace(&mut node.outlets, others));
    let mut client = Client::connect(node.addr);
    client.send(1, &Request::SubmitJob(job(1)));
    assert_eq!(client.refusal().1.code, Code::Unavailable);
}

#[test]
fn invalid_job_is_rejected_before_proposal() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    for words in [vec![], vec![String::new()]] {
        let empty = NewJob { body: Body::Command(words), ..job(1) };
        client.send(1, &Request::SubmitJob(empty));
        assert_eq!(client.refusal().1.code, Code::InvalidArgument);
    }
    assert_eq!(node.shared.inbox.proposals_waiting(), 0);
}

#[test]
fn late_response_after_timeout_is_discarded() {
    let patience = Patience { request: Duration::from_secs(3), ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    client.send(7, &Request::SubmitJob(job(1)));
    let late = waiter(node.proposal());
    let (corr, refusal) = client.refusal();
    assert_eq!((corr, refusal.code, refusal.unknown), (7, Code::DeadlineExceeded, true));
    // Reuse the correlation id. The late response must not be matched to the new request.
    client.send(7, &Request::SubmitJob(job(2)));
    let second = waiter(node.proposal());
    late.answer(accepted_reply(1).into());
    second.answer(accepted_reply(2).into());
    assert_eq!(client.reply(), (7, accepted_reply(2)));
    client.ping();
    assert_eq!(node.metrics().answers_late.value(), 1);
}

#[test]
fn wait_time_extends_the_request_timeout() {
    let patience = Patience { request: Duration::from_millis(50), ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    client.send(1, &Request::WaitJobs { ids: vec![job(1).id], wait_ms: 3000 });
    client.send(2, &Request::get_job(job(1).id));
    assert_eq!(client.refusal().0, 2, "the plain read first");
    let (corr, refusal) = client.refusal();
    assert_eq!((corr, refusal.code, refusal.unknown), (1, Code::DeadlineExceeded, false));
}

#[test]
fn list_response_is_built_from_a_copy_of_the_state_machine() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    client.send(4, &Request::ListJobs(Box::default()));
    let Ask::Request { request, reply, .. } = node.read() else { panic!("a read was asked") };
    reply.answer(Answer::Image { image: Box::new(Machine::new().into()), request });
    assert_eq!(client.reply(), (4, Reply::Jobs { jobs: Vec::new(), more: false, after: None }));
}

#[test]
fn half_closed_client_gets_every_response() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    client.send(1, &Request::SubmitJob(job(1)));
    client.send(2, &Request::get_job(job(1).id));
    client.close_sending();
    let (submit, read) = (waiter(node.proposal()), waiter(node.read()));
    read.answer(Refusal::not_found("no").into());
    submit.answer(accepted_reply(1).into());
    let first = client.reply().0;
    assert_eq!(first + client.reply().0, 3);
    assert_eq!(client.frame(), None, "and then the end");
}

#[test]
fn unknown_frames_are_rejected_or_skipped() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let unknown = Frame::new(0x7F, 9, bytes::Bytes::new());
    client.send_frame(&Frame { flags: IGNORABLE, ..unknown.clone() });
    client.send_frame(&unknown);
    let (corr, refusal) = client.refusal();
    assert_eq!((corr, refusal.code), (9, Code::InvalidArgument));
    assert!(refusal.message.contains("0x7f"), "{}", refusal.message);
    // A peer frame from a client is also rejected, because the role determines the valid frames.
    client.send_frame(&Frame::new(raftq::wire::kind::VOTE, 10, bytes::Bytes::new()));
    assert_eq!(client.refusal().1.code, Code::InvalidArgument);
    client.ping();
}

#[test]
fn request_above_the_in_flight_limit_is_rejected() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let request = Request::get_job(JobId::default());
    let held = std::thread::scope(|scope| {
        let reads = &node.outlets.reads;
        let holding = scope.spawn(move || {
            let take = |_| waiter(reads.recv_timeout(LONG).expect("a read"));
            (0..IN_FLIGHT_MAX).map(take).collect::<Vec<ReplyTo>>()
        });
        // Send in parts that fit in the read lane.
        for part in 0..IN_FLIGHT_MAX / 512 {
            let corrs = part * 512..(part + 1) * 512;
            let frames: Vec<u8> = corrs.flat_map(|corr| encoded(&request.to_frame(corr))).collect();
            client.stream.write_all(&frames).unwrap();
            until("the part was taken", || {
                node.metrics().requests.value() >= u64::from((part + 1) * 512)
                    && node.outlets.reads.is_empty()
            });
        }
        holding.join().unwrap()
    });
    client.send(u32::MAX - 1, &request);
    let (corr, refusal) = client.refusal();
    assert_eq!((corr, refusal.code), (u32::MAX - 1, Code::ResourceExhausted));
    for reply in held {
        reply.answer(Refusal::not_found("no").into());
    }
    let answered: std::collections::BTreeSet<u32> =
        (0..IN_FLIGHT_MAX).map(|_| client.refusal().0).collect();
    assert_eq!(answered.len(), IN_FLIGHT_MAX as usize, "each exactly once");
    client.ping();
}

#[test]
fn non_reading_client_is_disconnected() {
    let patience = Patience { write: Duration::from_millis(200), ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    for corr in 0..24 {
        client.send(corr, &Request::get_job(job(1).id));
    }
    let view = raftq::jobs::job::JobView {
        id: job(1).id,
        queue: job(1).queue,
        status: raftq::jobs::job::Status::Pending,
        attempt: 1,
        worker: None,
        fence: None,
        exit_code: None,
        output: bytes::Bytes::new(),
        output_cut: false,
        error: None,
        created_ms: raftq::types::Millis(1),
        started_ms: None,
        finished_ms: None,
        options: None,
        held_ms: None,
        progress: None,
        waits_for: 0,
        preview: None,
        members: None,
        interrupted: 0,
        past: Vec::new(),
        body: Some(payload(1, 1 << 20).body),
        layout: Layout::NONE,
        record: None,
    };
    for _ in 0..24 {
        waiter(node.read()).answer(Reply::Job(Box::new(view.clone())).into());
    }
    until("the session ended", || node.metrics().sessions_open.value() == 0);
    assert_eq!(node.metrics().readers_slow.value(), 1);
}

#[test]
fn draining_node_finishes_pending_requests_and_accepts_no_more() {
    // Another test could bind an ephemeral port as soon as the node has closed it.
    let node = Plan { listen: free_addr(), ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    client.send(1, &Request::SubmitJob(job(1)));
    let submit = waiter(node.proposal());
    node.net().stop_listening();
    submit.answer(accepted_reply(1).into());
    assert_eq!(client.reply(), (1, accepted_reply(1)));
    assert_eq!(client.frame(), None);
    until("nobody listens", || std::net::TcpStream::connect(node.addr).is_err());
}
