//! Followers of a job's output: across attempts, in silence, and at their limit.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::waits_and_saves::Rig;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, path_with_raftq, until};
use crate::support::http::get;
use crate::support::local_auth::prove;

const EVENTS: &str = "text/event-stream";
const MARK: &str = "... output may be missing here: an attempt ended before it was read\n";

/// A streamed response. HTTP/1.0 has no chunks.
struct Stream {
    head: String,
    body: BufReader<TcpStream>,
}

impl Stream {
    fn open(addr: &str, path: &str, accept: &str) -> Self {
        let mut socket = TcpStream::connect(addr).unwrap();
        let _proof = prove(&socket);
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let head =
            format!("GET /api/v1/{path} HTTP/1.0\r\nHost: {addr}\r\nAccept: {accept}\r\n\r\n");
        socket.write_all(head.as_bytes()).unwrap();
        let mut stream = Self { head: String::new(), body: BufReader::new(socket) };
        stream.head = stream.read_through("\r\n\r\n");
        stream
    }

    fn follow(addr: &str, id: &str, accept: &str) -> Self {
        Self::open(addr, &format!("jobs/{id}/output?follow=true"), accept)
    }

    fn status(&self) -> &str {
        self.head.split(' ').nth(1).unwrap()
    }

    fn read_through(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            assert!(self.body.read_line(&mut text).unwrap() > 0, "no {end:?} in {text:?}");
        }
        text
    }

    fn rest(mut self) -> String {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        text
    }
}

fn report(rig: &Rig, end: &Value) {
    rig.post("workers/w:report", &json!({ "jobs": [end] }));
}

/// Runs an attempt that logs `reply N`, and ends in a wait for `mN`. Its worker has no live log.
fn reply_and_wait(rig: &Rig, id: &str, turn: usize) {
    let fence = rig.reserve(id);
    rig.wait_for(id, &fence, &format!("m{turn}"), false);
    let log = format!("reply {turn}\n");
    report(rig, &json!({"id": id, "fence": fence, "error": "waiting", "stderr": log}));
}

fn complete(rig: &Rig, id: &str) {
    report(rig, &json!({"id": id, "fence": rig.reserve(id), "output": "done\n"}));
}

#[test]
fn follower_gets_the_log_of_every_attempt_that_it_did_not_see_running() {
    let rig = Rig::start("follow attempts");
    rig.cluster.ok(&["queue", "pause", "q"]);
    let id = rig.submit();
    let mut stream = Stream::follow(rig.cluster.addr(1), &id, "*/*");
    rig.cluster.ok(&["queue", "resume", "q"]);
    for turn in 0..3 {
        reply_and_wait(&rig, &id, turn);
        assert_eq!(stream.read_through("\n"), format!("reply {turn}\n"));
        rig.cluster.ok(&["send", &id, &format!("m{turn}")]);
    }
    complete(&rig, &id);
    assert_eq!(stream.rest(), "done\n");
}

#[test]
fn attempts_that_ended_unread_are_marked() {
    let rig = Rig::start("follow late");
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    reply_and_wait(&rig, &id, 0);
    let mut early = Stream::follow(addr, &id, "*/*");
    assert_eq!(early.read_through("\n"), "reply 0\n");
    rig.cluster.ok(&["send", &id, "m0"]);
    reply_and_wait(&rig, &id, 1);
    let mut late = Stream::follow(addr, &id, "*/*");
    assert_eq!(late.read_through("reply 1\n"), format!("{MARK}reply 1\n"));
    rig.cluster.ok(&["send", &id, "m1"]);
    complete(&rig, &id);
    let logs = rig.cluster.raftq(&["logs", "-f", &id]);
    assert_eq!(logs.stdout, b"done\n");
    assert!(String::from_utf8_lossy(&logs.stderr).contains(MARK.trim()), "{logs:?}");
    assert_eq!(get(addr, &format!("/api/v1/jobs/{id}/output")).text(), "done\n");
}

#[test]
fn attempt_that_reports_no_output_is_marked() {
    let rig = Rig::start("follow cancelled");
    let id = rig.submit();
    rig.reserve(&id);
    let stream = Stream::follow(rig.cluster.addr(1), &id, "*/*");
    rig.cluster.ok(&["cancel", &id]);
    assert_eq!(stream.rest(), MARK);
}

#[test]
fn followers_of_scripts_get_every_line_or_a_mark() {
    const SCRIPT: &str = "n=$RAFTQ_ATTEMPT; echo \"reply $n\"; [ $n = 5 ]";
    let cluster = Cluster::start("follow many", 3, &["--slots", "4"]);
    cluster.wait_workers();
    cluster.ok(&["queue", "pause", "default"]);
    let path = format!("PATH={}", path_with_raftq());
    let submit = ["submit", "--retries", "4", "--backoff", "0s", "--env", &path, "--", "sh", "-c"];
    let follow = |number: usize| {
        let id = cluster.ok(&[&submit[..], &[SCRIPT]].concat());
        Stream::follow(cluster.addr(1 + number % 3), id.trim(), "*/*")
    };
    let streams: Vec<Stream> = (0..20).map(follow).collect();
    cluster.ok(&["queue", "resume", "default"]);
    for text in streams.into_iter().map(Stream::rest) {
        let (mut last, mut is_marked) = (0, false);
        for line in text.lines() {
            match line.strip_prefix("reply ").map(|number| number.parse::<u32>().unwrap()) {
                Some(number) => {
                    assert!(number == last + 1 || is_marked && number > last, "{text}");
                    (last, is_marked) = (number, false);
                }
                None => is_marked = line == MARK.trim(),
            }
        }
        assert_eq!(last, 5, "{text}");
    }
}

#[test]
fn silent_event_stream_has_keepalives_and_the_output_has_none() {
    let rig = Rig::start("follow silence");
    rig.cluster.ok(&["queue", "pause", "q"]);
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    let (plain, mut events) = (Stream::follow(addr, &id, "*/*"), Stream::follow(addr, &id, EVENTS));
    assert!(events.head.contains(EVENTS), "{}", events.head);
    assert_eq!(events.read_through("\n\n"), ": still here\n\n");
    rig.cluster.ok(&["queue", "resume", "q"]);
    complete(&rig, &id);
    assert_eq!(plain.rest(), "done\n");
    let parts = |text: String, prefix| -> Vec<Value> {
        let lines = text.lines().filter_map(|line| line.strip_prefix(prefix));
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    assert_eq!(parts(events.rest(), "data: "), parts(rig.cluster.ok(&["logs", "--json", &id]), ""));
}

#[test]
fn thousand_followers_are_served_and_the_next_gets_429() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let rig = Rig::start("follow limit");
    rig.cluster.ok(&["queue", "pause", "q"]);
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    let changes = || Stream::open(addr, &format!("events?job={id}"), EVENTS);
    let mut outputs: Vec<Stream> = (0..700).map(|_| Stream::follow(addr, &id, "*/*")).collect();
    let mut watches: Vec<Stream> = (0..300).map(|_| changes()).collect();
    assert!(outputs.iter().chain(&watches).all(|stream| stream.status() == "200"));
    assert_eq!(Stream::follow(addr, &id, "*/*").status(), "429");
    assert_eq!(changes().status(), "429");
    outputs.pop();
    let admitted = || Some(Stream::follow(addr, &id, "*/*")).filter(|it| it.status() == "200");
    outputs.push(until("a closed stream frees its place", admitted));
    rig.cluster.ok(&["queue", "resume", "q"]);
    complete(&rig, &id);
    outputs.into_iter().for_each(|stream| assert_eq!(stream.rest(), "done\n"));
    watches.iter_mut().for_each(|stream| drop(stream.read_through("event: change\n")));
}
