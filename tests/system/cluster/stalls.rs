//! A node that has stalled for over 5 s refuses the requests that waited meanwhile.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use raftq::jobs::queue_rules::QueueChange;
use raftq::types::QueueName;
use raftq::wire::frame::PREAMBLE;
use raftq::wire::hello::Hello;
use raftq::wire::message::{Code, Reply, Request};
use raftq::wire::reads::{Findings, Viewpoint};

use crate::support::gate::{self, Gate};
use crate::support::harness::{Cluster, until};
use crate::support::http;
use crate::support::probe::add_token;
use crate::support::raw::{LONG, RawConnection, dial, encoded, opening};

const STALL: Duration = Duration::from_millis(5_300);

/// Keeps a frozen node frozen for a stall, and resumes it.
fn resume_late(cluster: &Cluster, node: usize) {
    std::thread::sleep(STALL);
    cluster.signal(node, "CONT");
}

fn pause_over_http(headers: &str) -> Vec<u8> {
    let body = r#"{"paused":true}"#;
    let head = "PATCH /api/v1/queues/mail HTTP/1.1\r\nHost: localhost\r\n";
    let length = body.len();
    format!(
        "{head}{headers}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}

fn pause_in_frame(corr: u32) -> Vec<u8> {
    let queue = QueueName::new("mail").unwrap();
    encoded(&Request::ChangeQueue { queue, change: QueueChange::Pause }.to_frame(corr))
}

/// Reads until the input ends with `end`.
fn read_until(stream: &mut impl Read, end: &str) -> String {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap_or_else(|error| panic!("{error}: {text:?}"));
        text.extend(byte);
    }
    String::from_utf8_lossy(&text).into_owned()
}

fn read_response(stream: &mut TcpStream) -> http::Answer {
    http::parse(read_until(stream, "}\n").as_bytes()).0
}

fn get_unknown_path(stream: &mut TcpStream) -> u16 {
    stream.write_all(b"GET /api/v1/nothing HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    read_response(stream).status
}

/// Returns an HTTP connection that has already served a request.
fn kept_alive(addr: &str) -> TcpStream {
    let mut stream = dial(addr);
    assert_eq!(get_unknown_path(&mut stream), 404);
    stream
}

#[track_caller]
fn assert_deferred(answer: &http::Answer, what: &str) {
    let text = answer.text();
    assert!(answer.status == 503 && text.contains("stalled"), "{what}: {} {text}", answer.status);
    assert!(answer.json()["unknown"] == false && answer.header("retry-after").is_some(), "{what}");
}

fn assert_never_paused(cluster: &Cluster, node: usize) {
    let get = || http::get(cluster.addr(node), "/api/v1/queues/mail");
    let queue = until("a read", || Some(get()).filter(|answer| answer.status < 500));
    assert_eq!(queue.status, 404, "{}", queue.text());
}

fn waiting_requests_are_refused(cluster: &Cluster, node: usize) {
    let (addr, pause) = (cluster.addr(node), pause_over_http(""));
    let token = add_token(cluster, "admin", &["--role", "admin"]);
    let with_token = pause_over_http(&format!("Authorization: Bearer {token}\r\n"));
    let mut waiting = [
        ("old connection", kept_alive(addr), &pause[..], 0),
        ("token", kept_alive(addr), &with_token[..], 0),
        ("partial head", kept_alive(addr), &pause[..], 30),
        ("partial body", kept_alive(addr), &pause[..], pause.len() - 3),
        ("silent connection", dial(addr), &pause[..], 0),
    ];
    waiting.iter_mut().for_each(|(_, to, bytes, cut)| to.write_all(&bytes[..*cut]).unwrap());
    let (mut idle_http, mut idle_frames) = (kept_alive(addr), RawConnection::client(addr));
    let (mut frames, mut shell) = (RawConnection::client(addr), dial(addr));
    // More than the node reads in one turn.
    let pauses: Vec<u8> = (1..=600).flat_map(pause_in_frame).collect();
    frames.stream.write_all(&pauses[..9]).unwrap();
    shell.write_all(b"shell\n").unwrap();
    read_until(&mut shell, "> ");

    cluster.signal(node, "STOP");
    waiting.iter_mut().for_each(|(_, to, bytes, cut)| to.write_all(&bytes[*cut..]).unwrap());
    frames.stream.write_all(&pauses[9..]).unwrap();
    shell.write_all(b"status\n").unwrap();
    let (mut new_http, mut new_frames) = (dial(addr), dial(addr));
    new_http.write_all(&pause).unwrap();
    new_frames.write_all(&[opening(&Hello::client("test")), pause_in_frame(2)].concat()).unwrap();
    let mut local = UnixStream::connect(cluster.data(node).join("raftq.sock")).unwrap();
    local.set_read_timeout(Some(LONG)).unwrap();
    local.write_all(&pause).unwrap();
    resume_late(cluster, node);

    for (what, stream, ..) in &mut waiting {
        assert_deferred(&read_response(stream), what);
    }
    assert_deferred(&read_response(&mut new_http), "new connection");
    for _ in 0..600 {
        let Some((_, Reply::Refused(no))) = frames.reply() else { panic!("it was served") };
        assert!(no.code == Code::Unavailable && no.message.contains("stalled") && !no.unknown);
    }
    assert!(read_until(&mut new_frames, "stalled").len() > PREAMBLE.len());
    assert!(read_until(&mut shell, "> ").starts_with("ERR UNAVAILABLE this node stalled"));
    assert_eq!(local.read(&mut [0]).unwrap(), 0, "the local socket closes the connection");

    assert_eq!(get_unknown_path(&mut idle_http), 404, "a new request on an idle connection");
    let status = Request::GetClusterStatus(Viewpoint::Local, Findings::Omit);
    idle_frames.stream.write_all(&encoded(&status.to_frame(1))).unwrap();
    assert!(matches!(idle_frames.reply(), Some((1, Reply::ClusterStatus(_, _)))));
    until("the refused connection is served again", || {
        frames.stream.write_all(&encoded(&status.to_frame(1))).unwrap();
        matches!(frames.reply(), Some((1, Reply::ClusterStatus(_, _)))).then_some(())
    });
    assert_never_paused(cluster, node);
}

#[test]
fn leader_rejects_requests_queued_during_a_stall() {
    let cluster = Cluster::start("stall-l", 3, &["--slots", "0", "--trust-socket-owner"]);
    waiting_requests_are_refused(&cluster, cluster.leader());
}

#[test]
fn follower_rejects_requests_queued_during_a_stall() {
    let cluster = Cluster::start("stall-f", 3, &["--slots", "0", "--trust-socket-owner"]);
    waiting_requests_are_refused(&cluster, cluster.leader() % 3 + 1);
}

#[test]
fn single_node_rejects_requests_queued_in_a_stall_but_keeps_its_job_running() {
    let cluster = Cluster::start("stall-1", 1, &["--trust-socket-owner"]);
    let gate = Gate::new(&cluster, "gate");
    let id = gate::submit(&cluster, &["--lease", "2m"], &gate.shell());
    gate::runner(&cluster, &id, 1);
    waiting_requests_are_refused(&cluster, 1);
    gate.open();
    cluster.ok(&["wait", &id]);
    assert_eq!(cluster.json(&["get", &id])["attempt"], 1);
}

/// The node retries a forwarded write for 10 s, which is longer than the stall.
#[test]
fn write_is_not_forwarded_again_after_a_stall() {
    let mut cluster = Cluster::start("stall-r", 3, &["--slots", "0", "--trust-socket-owner"]);
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    let addr = cluster.addr(1).to_owned();
    until("no leader", || http::get(&addr, "/readyz").text().contains("no leader").then_some(()));
    let refusals = || {
        let metrics = http::get(&addr, "/metrics").text();
        let lines = metrics.lines().filter(|line| line.contains("UNAVAILABLE"));
        lines.collect::<String>()
    };
    let (before, mut stream) = (refusals(), dial(&addr));
    stream.write_all(&pause_over_http("")).unwrap();
    until("the first try", || (refusals() != before).then_some(()));
    cluster.signal(1, "STOP");
    [2, 3].into_iter().for_each(|node| cluster.spawn(node));
    resume_late(&cluster, 1);
    // If a try was under way at the stop, the node cannot know its outcome.
    let answer = read_response(&mut stream);
    assert!(matches!(answer.status, 503 | 504) && answer.text().contains("stalled"), "{answer:?}");
    assert_never_paused(&cluster, 1);
}
