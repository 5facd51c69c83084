//! Text mode as used with `nc`: line handling, limits, and responses that need no quorum.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use raftq::jobs::command::{Command, Registration, Stamped};
use raftq::jobs::job::{NewJob, Serves};
use raftq::jobs::options::{Options, Tags};
use raftq::net::inbox::Ask;
use raftq::net::shared::{Patience, TEXT_CONNECTIONS_MAX};
use raftq::queue::machine::Machine;
use raftq::raft::core::{Role, Status};
use raftq::replica::rates::Rates;
use raftq::replica::view::{Answer, Look};
use raftq::types::{ClusterId, Incarnation, Index, Millis, NodeId, Tag, Term, WorkerId};
use raftq::wire::message::{ClusterStatus, LogLine, NodeStatus, Reply, Request};

use crate::support::net_client::{connect, exchange, job, read_until_closed};
use crate::support::net_node::{Node, Plan, until};

fn machine() -> Machine {
    let mut machine = Machine::new();
    let registration = Registration {
        worker: WorkerId::built_in(NodeId(1)),
        incarnation: Incarnation(1),
        slots: 4,
        serves: Serves::Commands,
        gave_up: None,
        tags: Tags::default(),
    };
    let commands = [
        Command::RegisterWorker(registration, None),
        Command::SubmitJob((0..30).map(job).collect()),
    ];
    for (index, command) in (1..).zip(commands) {
        let _applied = machine.apply(Index(index), &Stamped { now: Millis(1000), command });
    }
    machine
}

fn look() -> Look {
    let node = |id: u64| NodeStatus {
        id: NodeId(id),
        addr: format!("127.0.0.1:{}", 7100 + id),
        role: if id == 1 { "leader".into() } else { "follower".into() },
        is_alive: id != 3,
        match_index: Index(2),
        applied_index: Index(2),
        digest_index: Index(64),
        digest: "0123456789abcdef0123456789abcdef".into(),
    };
    Look {
        machine: machine(),
        raft: Status {
            id: NodeId(1),
            role: Role::Leader,
            term: Term(4),
            vote: Some(NodeId(1)),
            leader: Some(NodeId(1)),
            commit_index: Index(2),
            applied_index: Index(2),
            durable_index: Index(2),
            last_index: Index(2),
            first_index: Index(1),
            window_first_index: Index(1),
            window_entries: 2,
            window_bytes: 200,
            snapshot_index: Index(0),
            uncommitted_entries: 0,
            uncommitted_bytes: 0,
            transferring: None,
            own_term_committed: true,
            refused_messages: 0,
            healing: None,
            peers: Vec::new(),
        },
        cluster: ClusterStatus {
            cluster_id: ClusterId([7; 16]),
            node: NodeId(1),
            from_leader: true,
            term: Term(4),
            leader: Some(NodeId(1)),
            commit_index: Index(2),
            nodes: (1..=3).map(node).collect(),
            ..ClusterStatus::default()
        },
        waiting: 0,
        log_now: Millis(61_000),
        past_from: Index(0),
        rates: Rates::default(),
    }
}

/// Responds to text mode's local reads until the test ends.
fn serve_local_reads(node: &Node) {
    serve_local_reads_with(node, look);
}

fn serve_local_reads_with(node: &Node, look: fn() -> Look) {
    let reads = node.outlets.reads.clone();
    let answering = move || {
        while let Ok(ask) = reads.recv() {
            match ask {
                Ask::Look { reply } => reply.answer(Answer::Look(Box::new(look()))),
                Ask::Request { request: Request::ListLog { from, limit }, reply, .. } => {
                    assert!(limit <= 200);
                    let line = LogLine {
                        index: from,
                        term: Term(4),
                        kind: "SubmitJob".into(),
                        bytes: 90,
                        now_ms: Millis(1000),
                        summary: "a job\nOK".into(),
                    };
                    reply.answer(Reply::Log(vec![line]).into());
                }
                other => panic!("{other:?}"),
            }
        }
    };
    std::thread::Builder::new().name("looks".into()).spawn(answering).unwrap();
}

fn send_text(node: &Node, lines: &str) -> String {
    String::from_utf8(exchange(node.addr, lines.as_bytes())).unwrap()
}

#[test]
fn every_command_responds_with_ok_and_the_connection_closes() {
    let node = Node::start();
    serve_local_reads(&node);
    node.metrics().turn(
        Duration::from_micros(10),
        Duration::from_micros(9),
        crate::support::net_node::clock_now(),
    );
    for command in [
        "help",
        "help jobs",
        "ping",
        "ruok",
        "ready",
        "version",
        "status",
        "leader",
        "nodes",
        "raft",
        "jobs",
        "dead",
        "workers",
        "queues",
        "log",
        "metrics",
        "config",
        "quit",
    ] {
        let answer = send_text(&node, &format!("{command}\n"));
        assert!(answer.ends_with("OK\n"), "{command}: {answer}");
        assert_eq!(answer.lines().filter(|line| *line == "OK").count(), 1, "{command}: {answer}");
    }
}

#[test]
fn several_lines_are_answered_in_order() {
    let node = Node::start();
    serve_local_reads(&node);
    let answer = send_text(&node, "ping\nnodes\n\nruok\n");
    let nodes = answer.find("ADDR").expect("a table");
    assert!(answer.starts_with("pong\nOK\n") && answer.ends_with("imok\nOK\n"), "{answer}");
    assert!(nodes > 0 && answer.contains("1*"), "{answer}");
}

#[test]
fn crlf_and_telnet_input_is_accepted_and_output_uses_lf() {
    let node = Node::start();
    let answer = exchange(node.addr, b"\xff\xfd\x03\r\nping\r\n");
    assert_eq!(answer, b"pong\nOK\n");
}

#[test]
fn last_line_needs_no_newline_when_the_input_ends() {
    let node = Node::start();
    let mut stream = connect(node.addr);
    stream.write_all(b"ruok").unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(read_until_closed(&mut stream), b"imok\nOK\n");
}

#[test]
fn half_closed_connection_gets_all_its_answers() {
    let node = Node::start();
    serve_local_reads(&node);
    let mut stream = connect(node.addr);
    stream.write_all(b"status\njobs\nping\n").unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let answer = String::from_utf8(read_until_closed(&mut stream)).unwrap();
    assert_eq!(answer.matches("OK\n").count(), 3, "{answer}");
}

#[test]
fn endless_line_is_rejected_at_the_length_limit() {
    let node = Node::start();
    let answer = send_text(&node, &"s".repeat(1 << 20));
    assert!(answer.starts_with("ERR LINE_TOO_LONG"), "{answer}");
    until("its place is given back", || node.metrics().connections_open.value() == 0);
}

#[test]
fn line_limit_is_4096_bytes() {
    let node = Node::start();
    let fits = format!("ping{}\n", " ".repeat(4092));
    assert_eq!(send_text(&node, &fits), "pong\nOK\n");
    assert!(send_text(&node, &format!(" {fits}")).starts_with("ERR LINE_TOO_LONG"));
}

#[test]
fn binary_input_closes_the_connection() {
    let node = Node::start();
    let answer = exchange(node.addr, b"sta\x00tus\nping\n");
    assert!(answer.starts_with(b"ERR INVALID_ARGUMENT"));
    assert!(!String::from_utf8_lossy(&answer).contains("pong"));
}

#[test]
fn unknown_and_ambiguous_commands_get_hints() {
    let node = Node::start();
    let answer = send_text(&node, "statsu\nl\nPING\n");
    let lines: Vec<&str> = answer.lines().collect();
    assert!(
        lines[0].starts_with("ERR INVALID_ARGUMENT") && lines[0].contains("did you mean status")
    );
    assert!(lines[1].contains("leader or log"), "{answer}");
    assert_eq!(lines[2..], ["pong", "OK"]);
}

#[test]
fn status_raft_and_config_print_stable_key_value_pairs() {
    let node = Node::start();
    serve_local_reads(&node);
    node.metrics().turn(
        Duration::from_micros(10),
        Duration::from_micros(9),
        crate::support::net_node::clock_now(),
    );
    let status = send_text(&node, "status\n");
    for line in [
        "node=1",
        "role=leader",
        "term=4",
        "leader=1",
        "nodes=3",
        "nodes_alive=2",
        "jobs_pending=30",
        "health=ok",
        "uptime_s=10",
    ] {
        assert!(status.lines().any(|l| l == line), "{line} in {status}");
    }
    let raft = send_text(&node, "raft\n");
    for key in ["memory_entries=2", "memory_bytes=200", "voted_for=1", "snapshot_index=0"] {
        assert!(raft.lines().any(|line| line == key), "{key} in {raft}");
    }
    let config = send_text(&node, "config\n");
    assert!(config.contains("data=\"/data dir\"\n") && config.contains("slots=4\n"), "{config}");
}

#[test]
fn jobs_command_honours_its_limit_and_job_command_shows_details() {
    let node = Node::start();
    serve_local_reads(&node);
    let all = send_text(&node, "jobs\n");
    assert_eq!(all.matches("pending").count(), 20, "{all}");
    assert!(all.contains("there are more"));
    assert_eq!(send_text(&node, "jobs limit=1000 queue=default\n").matches("pending").count(), 30);
    assert_eq!(send_text(&node, "jobs status=failed\n").matches("default").count(), 0);
    let one = send_text(&node, &format!("job {}\n", job(3).id));
    assert!(one.contains("status=pending\n") && one.contains("command=true\n"), "{one}");
    let none = send_text(&node, "job 00000000000000000000000000000000\n");
    assert!(none.starts_with("ERR NOT_FOUND"), "{none}");
}

/// Three jobs failed, in reverse order. The third was retried, and a fourth job is delayed.
fn view_with_failures() -> Look {
    let mut machine = Machine::new();
    let jobs = (0..4).map(|n| {
        let ttl_ms = if n < 3 { Some(3000 - 1000 * u64::from(n)) } else { None };
        let delay_ms = (n == 3).then_some(90_000);
        let tags = Tags::new([Tag::new("gpu").unwrap()]);
        let options = Options { priority: 8, ttl_ms, delay_ms, tags, ..Options::default() };
        NewJob { options: Some(options.into()), ..job(n) }
    });
    let mut commands = vec![(1000, Command::SubmitJob(jobs.collect()))];
    commands.extend([(2000, Command::Tick), (3000, Command::Tick), (4000, Command::Tick)]);
    commands.push((5000, Command::retrying(vec![job(2).id])));
    for (index, (now, command)) in (1..).zip(commands) {
        let _applied = machine.apply(Index(index), &Stamped { now: Millis(now), command });
    }
    Look { machine, ..look() }
}

#[test]
fn dead_command_lists_the_newest_failures_first() {
    let node = Node::start();
    serve_local_reads_with(&node, view_with_failures);
    let [one, two] = [0, 1].map(|n| job(n).id.to_string());
    let dead = send_text(&node, "dead\n");
    let rows: Vec<&str> = dead.lines().filter(|line| line.contains("not begun")).collect();
    assert_eq!(rows.len(), 2, "{dead}");
    assert!(rows[0].starts_with(&one) && rows[1].starts_with(&two), "{dead}");
    assert!(rows[0].ends_with("1    -     57s     not begun within its ttl of 3s"), "{dead}");
    assert!(!dead.contains("in total"), "{dead}");
    let newest = send_text(&node, "dead 1\n");
    assert!(newest.contains(&one) && !newest.contains(&two), "{newest}");
    assert!(newest.contains("# 2 in all"), "{newest}");
}

#[test]
fn job_command_shows_wait_conditions_and_attempts() {
    let node = Node::start();
    serve_local_reads_with(&node, view_with_failures);
    let held = send_text(&node, &format!("job {}\n", job(3).id));
    for line in ["priority=8", "tags=gpu", "held_ms=91000", "ttl_ms=-", "retries=0", "attempt=1"] {
        assert!(held.lines().any(|l| l == line), "{line} in {held}");
    }
    assert!(!held.contains("ATTEMPT"), "{held}");
    let again = send_text(&node, &format!("job {}\n", job(2).id));
    assert!(again.contains("attempt=2\n") && again.contains("held_ms=-\n"), "{again}");
    let row = "1        -       2000        2000      -     not begun within its ttl of 1s\n";
    assert!(again.contains("\nATTEMPT  WORKER  STARTED_MS  ENDED_MS  EXIT  ERROR\n"), "{again}");
    assert!(again.contains(row), "{again}");
    assert!(send_text(&node, "status\n").contains("\njobs_held=1\n"));
}

#[test]
fn why_command_prints_a_line_for_each_wait_reason() {
    let node = Node::start();
    serve_local_reads_with(&node, view_with_failures);
    let why = send_text(&node, &format!("why {}\n", job(3).id));
    let lines = "status=pending\n\
                 delayed=\"It is scheduled to start in 30.0s.\"\n\
                 no_worker=\"No live worker runs commands.\"\nOK\n";
    assert!(why.starts_with("# local view") && why.ends_with(lines), "{why}");
    let ended = send_text(&node, &format!("why {}\n", job(0).id));
    assert!(
        ended.contains("ended=\"It failed 57.0s ago, before attempt 1 started: not"),
        "{ended}"
    );
    assert!(send_text(&node, &format!("why {:032}\n", 0)).starts_with("ERR NOT_FOUND"));
}

#[test]
fn log_entries_cannot_forge_the_final_ok_line() {
    let node = Node::start();
    serve_local_reads(&node);
    let log = send_text(&node, "log from=7 limit=3\n");
    assert!(log.contains("\n7") && log.contains("SubmitJob") && log.contains("a job.OK"), "{log}");
    assert!(log.ends_with("\nOK\n"), "{log}");
}

#[test]
fn leader_command_prints_one_line_from_the_local_view() {
    let node = Node::start();
    assert_eq!(send_text(&node, "leader\n"), "n1 127.0.0.1:7101 term=4\nOK\n");
    node.publish(|view| view.leader = None);
    assert!(send_text(&node, "leader\n").starts_with("ERR UNAVAILABLE"));
    node.publish(|view| view.ready = false);
    assert!(send_text(&node, "ready\n").starts_with("ERR NOT_READY"));
}

#[test]
fn stalled_raft_thread_is_reported() {
    let patience = Patience { look: Duration::from_millis(50), ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let answer = send_text(&node, "status\nping\n");
    assert!(answer.starts_with("ERR UNAVAILABLE the Raft thread did not respond"), "{answer}");
    assert!(answer.ends_with("pong\nOK\n"), "{answer}");
}

#[test]
fn shell_mode_prompts_until_quit() {
    let node = Node::start();
    let mut stream = connect(node.addr);
    stream.write_all(b"shell\n").unwrap();
    let mut greeting = String::new();
    while !greeting.ends_with("n1[leader]> ") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        greeting.push(char::from(byte[0]));
    }
    // Wait longer than the idle timeout of other text connections.
    std::thread::sleep(Patience::default().text_pause * 2);
    stream.write_all(b"ping\nquit\n").unwrap();
    assert_eq!(read_until_closed(&mut stream), b"pong\nOK\nn1[leader]> OK\n");
}

#[test]
fn text_connection_limit_does_not_affect_binary_protocol_clients() {
    let node = Node::start();
    let held: Vec<_> = (0..TEXT_CONNECTIONS_MAX)
        .map(|_| {
            let mut stream = connect(node.addr);
            // The greeting shows that the connection has a slot, and a shell keeps its slot.
            stream.write_all(b"shell\npin").unwrap();
            let mut greeting = [0; 5];
            stream.read_exact(&mut greeting).unwrap();
            assert_eq!(&greeting, b"raftq");
            stream
        })
        .collect();
    let answer = send_text(&node, "ping\n");
    assert!(answer.starts_with("ERR RESOURCE_EXHAUSTED"), "{answer}");
    crate::support::net_client::Client::connect(node.addr).ping();
    drop(held);
    until("places are given back", || send_text(&node, "ping\n").starts_with("pong"));
}

/// Sends a line and reads the response.
fn type_line(stream: &mut TcpStream, line: &str) -> String {
    stream.write_all(format!("{line}\n").as_bytes()).unwrap();
    let mut answer = String::new();
    for line in BufReader::new(stream).lines().map(Result::unwrap) {
        answer.push_str(&format!("{line}\n"));
        if line == "OK" || line.starts_with("ERR") {
            break;
        }
    }
    answer
}

/// Connects and stays silent for longer than the `first_byte` timeout.
fn connect_and_stay_silent(patience: Patience) -> (Node, TcpStream) {
    let first_byte = Duration::from_millis(100);
    let node = Plan { patience: Patience { first_byte, ..patience }, ..Plan::default() }.start();
    let stream = connect(node.addr);
    until("it is accepted", || node.metrics().connections_open.value() == 1);
    // The silence is the input of the test.
    std::thread::sleep(first_byte * 10);
    (node, stream)
}

#[test]
fn interactive_connection_stays_open_between_commands() {
    let (node, mut stream) = connect_and_stay_silent(Patience::default());
    let help = type_line(&mut stream, "help");
    assert!(help.lines().nth_back(1).unwrap().starts_with("Type shell"), "{help}");
    std::thread::sleep(Patience::default().text_pause * 3);
    assert_eq!(type_line(&mut stream, "ping"), "pong\nOK\n");
    assert!(type_line(&mut stream, "submit echo hi").contains("raftq submit -- "));
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(read_until_closed(&mut stream), b"");
    assert_eq!(node.metrics().connections_silent.value(), 0);
}

#[test]
fn idle_connection_gets_deadline_exceeded_before_it_is_closed() {
    let shell = Duration::from_secs(5);
    let (_node, mut stream) = connect_and_stay_silent(Patience { shell, ..Patience::default() });
    stream.write_all(b"ping\n").unwrap();
    let said = String::from_utf8(read_until_closed(&mut stream)).unwrap();
    assert!(said.starts_with("pong\nOK\nERR DEADLINE_EXCEEDED"), "{said}");
}

#[test]
fn all_silent_connections_are_closed_when_their_limit_is_exceeded() {
    let (node, first) = connect_and_stay_silent(Patience::default());
    let mut silent: Vec<_> = (1..16).map(|_| connect(node.addr)).chain([first]).collect();
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(node.metrics().connections_silent.value(), 0);
    silent.push(connect(node.addr));
    for stream in &mut silent {
        assert_eq!(read_until_closed(stream), b"");
    }
}
