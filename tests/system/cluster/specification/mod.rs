//! The Raft consensus specification, sentence by sentence, against real nodes with default flags.
//!
//! Load can only delay events. The tests therefore assert lower bounds on times, and require enough
//! samples to meet each upper bound before a deadline.

mod design_card;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::jobs::job::{JobView, Status};
use raftq::raft::message::Message;
use raftq::types::{Index, JobId, NodeId, WorkerId};
use raftq::wire::frame::{BODY_BYTES_MAX, FrameCodec, PREAMBLE};
use raftq::wire::hello::Welcome;
use raftq::wire::message::{Code, LogLine, Reply, Request};
use raftq::wire::peer::PeerMessage;
use raftq::wire::reads::Consistency;
use tokio_util::codec::Decoder;

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::net_client::payload;
use crate::support::raw::{RawConnection, encoded};

fn start(name: &str, nodes: usize) -> (Cluster, Client) {
    let cluster = Cluster::start_exactly(name, nodes, &[], false);
    let client = Client::builder().seeds(cluster.addrs().split(',')).request_timeout(WAIT_TIMEOUT);
    (cluster, client.build().unwrap())
}

/// Submits a job to a queue that has no worker.
fn submit(client: &Client) -> JobId {
    client.submit(Job::payload("idle", "x")).unwrap().id
}

fn others(cluster: &Cluster, node: usize) -> Vec<usize> {
    cluster.ids().into_iter().filter(|id| *id != node).collect()
}

fn send(guest: &mut RawConnection, requests: impl IntoIterator<Item = Request>) {
    let frames = (1..).zip(requests).map(|(corr, request)| encoded(&request.to_frame(corr)));
    guest.stream.write_all(&frames.collect::<Vec<_>>().concat()).unwrap();
}

/// Sends one request to one node, without retries or redirections.
fn ask(cluster: &Cluster, node: usize, request: Request) -> Reply {
    let mut guest = RawConnection::client(cluster.addr(node));
    send(&mut guest, [request]);
    guest.reply().expect("a response").1
}

/// Reads a job from one node's local state machine.
fn local_job(cluster: &Cluster, node: usize, id: JobId) -> Option<JobView> {
    let read = Box::new(Request::get_job(id));
    let request = Request::ReadAt { consistency: Consistency::Stale, read };
    let Reply::ReadAt { reply, .. } = ask(cluster, node, request) else { return None };
    if let Reply::Job(job) = *reply { Some(*job) } else { None }
}

fn wait_status(cluster: &Cluster, node: usize, id: JobId, status: Status) -> JobView {
    until(status.as_str(), || local_job(cluster, node, id).filter(|job| job.status == status))
}

fn log_of(cluster: &Cluster, client: &Client, node: usize) -> Vec<LogLine> {
    client.log_of(cluster.addr(node), Index(1), 1000).unwrap()
}

fn raft_value(cluster: &Cluster, node: usize, key: &str) -> u64 {
    cluster.text_value(node, "raft", key).unwrap().parse().unwrap()
}

/// Replaces a killed node: accepts connections from its peers, but never responds to messages.
struct Listener {
    socket: TcpListener,
    welcome: Welcome,
    links: Vec<(TcpStream, BytesMut)>,
}

impl Listener {
    fn replace(cluster: &mut Cluster, node: usize) -> Self {
        let welcome = RawConnection::client(cluster.addr(node)).welcome;
        cluster.kill(node);
        let socket = TcpListener::bind(cluster.addr(node)).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self { socket, welcome, links: Vec::new() }
    }

    /// Returns the messages received since the last call, each with the index of its link.
    fn receive(&mut self) -> Vec<(usize, PeerMessage)> {
        while let Ok((mut stream, _)) = self.socket.accept() {
            let greeting = [&PREAMBLE[..], &encoded(&self.welcome.to_frame(0))].concat();
            let mut preamble = [0; PREAMBLE.len()];
            if stream.read_exact(&mut preamble).and_then(|()| stream.write_all(&greeting)).is_ok() {
                stream.set_nonblocking(true).unwrap();
                self.links.push((stream, BytesMut::new()));
            }
        }
        let mut messages = Vec::new();
        for (link, (stream, received)) in self.links.iter_mut().enumerate() {
            let mut chunk = [0; 4096];
            while let Ok(count @ 1..) = stream.read(&mut chunk) {
                received.extend_from_slice(&chunk[..count]);
            }
            while let Ok(Some(frame)) = FrameCodec::new(BODY_BYTES_MAX).decode(received) {
                messages.extend(PeerMessage::from_frame(&frame).ok().map(|it| (link, it)));
            }
        }
        messages
    }

    /// Collects intervals between matching messages, in milliseconds on the sender's clock.
    fn intervals(
        &mut self,
        is_wanted: fn(&Message) -> bool,
        are_enough: fn(&[u64]) -> bool,
    ) -> Vec<u64> {
        let (mut last, mut intervals) = (BTreeMap::new(), Vec::new());
        until("messages at the specified intervals", || {
            for (link, sent) in self.receive().into_iter().filter(|(_, it)| is_wanted(&it.message))
            {
                let before = last.insert(link, sent.wall_ms);
                intervals.extend(before.map(|before| sent.wall_ms.since(before)));
            }
            are_enough(&intervals).then_some(())
        });
        intervals
    }
}

/// "Election timeout: 150-300ms (randomized). Heartbeat interval: 50ms." A tick is 10 ms.
#[test]
fn heartbeat_and_election_intervals_match_the_specification() {
    let (mut cluster, _) = start("spec timing", 3);
    let leader = cluster.leader();
    let mut listener = Listener::replace(&mut cluster, leader % 3 + 1);
    listener.intervals(
        |message| matches!(message, Message::AppendEntries { .. }),
        |all| all.iter().filter(|ms| (45..=55).contains(*ms)).count() >= 15,
    );
    // The remaining node requests votes after each election timeout.
    cluster.kill(leader);
    listener.receive();
    let timeouts = listener.intervals(
        |message| matches!(message, Message::PreVote { .. }),
        |all| {
            let ticks = all.iter().filter(|ms| **ms <= 310).map(|ms| (ms + 5) / 10);
            ticks.collect::<BTreeSet<_>>().len() >= 6
        },
    );
    // Allow for one late timestamp.
    assert!(timeouts.iter().filter(|ms| **ms < 139).count() <= 1, "{timeouts:?}");
}

/// "A node is shown as `is_alive: false` in `GetClusterStatus` if no successful
/// AppendEntries/heartbeat has been received from it within this window" of 3 s.
#[test]
fn node_is_reported_alive_for_three_seconds_after_its_last_response() {
    let (mut cluster, client) = start("spec liveness", 3);
    let leader = cluster.leader();
    let silent = leader % 3 + 1;
    let addr = cluster.addr(silent).to_owned();
    cluster.kill(silent);
    until("the node is not alive", || {
        // This table reports the status and the age of the last response atomically.
        let table = cluster.text(leader, "nodes\n");
        let row = table.lines().find(|row| row.split_whitespace().nth(1) == Some(&addr))?;
        let row: Vec<&str> = row.split_whitespace().collect();
        let age_ms = row[7].strip_suffix("ms").and_then(|ms| ms.parse::<u64>().ok());
        match (row[3], age_ms) {
            ("yes", Some(age_ms)) => assert!(age_ms <= 3000, "{table}"),
            ("no", Some(age_ms)) => assert!(age_ms >= 3000, "{table}"),
            _ => {}
        }
        let nodes = client.cluster_status().ok()?.nodes;
        nodes.iter().all(|node| node.is_alive == (node.id != NodeId(silent as u64))).then_some(())
    });
    cluster.spawn(silent);
    cluster.wait_connected();
}

/// "Client sends command to leader", which replicates it, and it is "applied to state machine".
/// `SubmitJob` "adds a new job in Pending state".
#[test]
fn leader_accepts_a_submit_and_every_node_applies_it() {
    let (cluster, client) = start("spec replication", 3);
    until("a follower names the leader", || {
        let follower = cluster.leader() % 3 + 1;
        let reply = ask(&cluster, follower, Request::SubmitJob(payload(1, 1)));
        matches!(reply, Reply::Refused(it) if it.code == Code::NotLeader).then_some(())
    });
    let submitted = client.submit(Job::payload("idle", "x")).unwrap();
    let index = submitted.index.unwrap();
    let is_durable = |node: &usize| raft_value(&cluster, *node, "durable_index") >= index.0;
    assert!(cluster.ids().into_iter().filter(is_durable).count() >= 2);
    for node in cluster.ids() {
        wait_status(&cluster, node, submitted.id, Status::Pending);
        assert_eq!(client.log_of(cluster.addr(node), index, 1).unwrap()[0].kind, "SubmitJob");
    }
}

/// Sends submits to a leader whose followers are paused. Returns `None` if the leader has committed
/// one or stepped down before all were sent.
fn submit_without_quorum(cluster: &Cluster, connections: u32, each: u32) -> Option<()> {
    let leader = cluster.leader();
    let connect = |_| RawConnection::client(cluster.addr(leader));
    let mut guests: Vec<RawConnection> = (0..connections).map(connect).collect();
    let signal = |name| others(cluster, leader).into_iter().for_each(|id| cluster.signal(id, name));
    signal("STOP");
    let began = Instant::now();
    for (first, guest) in (0..).step_by(each as usize).zip(&mut guests) {
        let submits = (first..first + each).map(|number| Request::SubmitJob(payload(number, 1)));
        // Immediate rejections arrive before the response to the ping.
        send(guest, submits.chain([Request::Ping]));
    }
    let code = |reply| if let Reply::Refused(refusal) = reply { Some(refusal.code) } else { None };
    let next = |guest: &mut RawConnection| guest.reply().expect("a response").1;
    let immediate = |guest: &mut RawConnection| -> Vec<Option<Code>> {
        std::iter::repeat_with(|| next(guest))
            .take_while(|it| *it != Reply::Pong)
            .map(code)
            .collect()
    };
    let rejected: Vec<_> = guests.iter_mut().map(immediate).collect();
    let mut late = Vec::new();
    for (guest, rejected) in guests.iter_mut().zip(&rejected) {
        late.extend((rejected.len()..each as usize).map(|_| (code(next(guest)), began.elapsed())));
    }
    signal("CONT");
    let mut codes = rejected.iter().flatten().chain(late.iter().map(|(code, _)| code));
    if codes.any(|code| matches!(code, None | Some(Code::Unavailable | Code::NotLeader))) {
        return None;
    }
    assert_eq!(late.len(), 256);
    assert!(rejected.iter().flatten().all(|code| *code == Some(Code::ResourceExhausted)));
    for (code, after) in late {
        assert_eq!(code, Some(Code::DeadlineExceeded));
        assert!((4990..15_000).contains(&after.as_millis()), "after {after:?}");
    }
    Some(())
}

/// "At most 256 pending commands. If the channel is full, `SubmitJob` returns `RESOURCE_EXHAUSTED`
/// immediately", and without a quorum "`DEADLINE_EXCEEDED` after 5 seconds".
#[test]
fn submits_beyond_256_on_one_connection_are_rejected_and_the_others_time_out() {
    let (cluster, client) = start("spec pipeline", 3);
    until("a leader without a quorum", || submit_without_quorum(&cluster, 1, 1000));
    // "The caller should retry with exponential backoff", which the client library does.
    // A job with an option is not merged with others.
    let job = Job::payload("idle", "x").group("a");
    let submits = (0..1000).map(|_| client.as_async().submit(job.clone()));
    async_std::task::block_on(futures::future::try_join_all(submits)).unwrap();
}

#[test]
fn submits_beyond_256_on_many_connections_are_rejected_and_the_others_time_out() {
    let (cluster, _) = start("spec connections", 3);
    until("a leader without a quorum", || submit_without_quorum(&cluster, 100, 3));
}

/// Returns a shell command that runs until the file `done` exists or the test's directory is gone.
fn wait_for_done(cluster: &Cluster) -> [String; 4] {
    let script = r#"while [ -d "$0" ] && [ ! -e "$0/done" ]; do sleep 0.2; done"#;
    ["sh", "-c", script, cluster.dir().to_str().unwrap()].map(String::from)
}

/// The table of commands, and "`AssignJob` is proposed by the leader's scheduler loop after it
/// selects the least-loaded live worker", so that "every follower applies the same assignment".
#[test]
fn jobs_go_to_the_least_loaded_workers_through_logged_commands() {
    let (cluster, client) = start("spec commands", 3);
    let run = |_| {
        let id = client.submit(Job::command(wait_for_done(&cluster))).unwrap().id;
        wait_status(&cluster, 1, id, Status::Running)
    };
    let jobs: Vec<JobView> = (0..3).map(run).collect();
    assert_eq!(jobs.iter().map(|job| &job.worker).collect::<BTreeSet<_>>().len(), 3);
    for (node, job) in cluster.ids().into_iter().flat_map(|id| jobs.iter().map(move |it| (id, it)))
    {
        let local = wait_status(&cluster, node, job.id, Status::Running);
        assert_eq!((&local.worker, local.fence), (&job.worker, job.fence));
    }
    std::fs::write(cluster.dir().join("done"), "").unwrap();
    let failing = client.submit(Job::command(["false"])).unwrap().id;
    for node in cluster.ids() {
        jobs.iter().for_each(|job| drop(wait_status(&cluster, node, job.id, Status::Completed)));
        wait_status(&cluster, node, failing, Status::Failed);
        assert_eq!(cluster.text_value(node, "status", "workers_live").unwrap(), "3");
        let kinds: BTreeSet<String> =
            log_of(&cluster, &client, node).into_iter().map(|entry| entry.kind).collect();
        for kind in ["SubmitJob", "AssignJob", "RegisterWorker"] {
            assert!(kinds.contains(kind), "{kind}: {kinds:?}");
        }
        assert!(kinds.contains("UpdateJobStatus") || kinds.contains("BatchUpdateJobStatus"));
    }
}

/// "When the in-memory log exceeds 1000 entries, the committed prefix is replaced with a snapshot of
/// the current state (job queue + worker registrations)", and "followers that fall too far behind
/// receive the snapshot via `InstallSnapshot`".
#[test]
fn log_is_compacted_after_1000_entries_and_a_follower_far_behind_gets_the_snapshot() {
    let (mut cluster, client) = start("spec compaction", 3);
    let behind = cluster.leader() % 3 + 1;
    let first = submit(&client);
    cluster.kill(behind);
    // The follower must lag by more than the 64 MiB of retained log plus a 16 MiB segment.
    let large = Job::payload("idle", vec![7; 1 << 20]);
    for _ in 0..84 {
        let id = [client.submit(large.clone()).unwrap().id];
        client.cancel(&id).unwrap();
        client.purge(&id).unwrap();
    }
    let submit_up_to = |last| {
        until("a submit", || {
            while client.submit(Job::payload("idle", "x")).ok()?.index? < Index(last) {}
            Some(())
        });
    };
    submit_up_to(950);
    for node in others(&cluster, behind) {
        assert_eq!(raft_value(&cluster, node, "snapshot_index"), 0);
    }
    submit_up_to(1050);
    for node in others(&cluster, behind) {
        cluster.wait_released(node, 1);
        for key in ["snapshot_index", "memory_snapshot_index"] {
            assert!(raft_value(&cluster, node, key) > 1000, "{key}");
        }
        let is_bounded = || raft_value(&cluster, node, "memory_entries") <= 1000;
        until("at most 1000 entries in memory", || is_bounded().then_some(()));
    }
    cluster.spawn(behind);
    cluster.wait_connected();
    cluster.wait_digests(1000);
    assert!(raft_value(&cluster, behind, "snapshots_received") > 0);
    wait_status(&cluster, behind, first, Status::Pending);
    assert_eq!(cluster.text(behind, "workers\n").matches("node-").count(), 3);
}

/// Kills as many leaders as the cluster must tolerate, and then one more. Checks the four safety
/// guarantees after each failure.
fn survives(nodes: usize, failures: usize) {
    let (mut cluster, client) = start("spec sizing", nodes);
    let mut alive = cluster.ids();
    let mut jobs = vec![submit(&client)];
    let mut entries = BTreeMap::new();
    for failed in 0..=failures {
        let leader = cluster.leader();
        let before = log_of(&cluster, &client, leader);
        let term = raft_value(&cluster, leader, "term");
        jobs.push(submit(&client));
        let after = log_of(&cluster, &client, leader);
        let has_led_throughout = before.last().is_some_and(|entry| entry.term.0 == term)
            && raft_value(&cluster, leader, "term") == term;
        assert!(after.starts_with(&before) || !has_led_throughout, "leader append-only");
        for entry in alive.iter().flat_map(|node| log_of(&cluster, &client, *node)) {
            let known = entries.entry((entry.index, entry.term)).or_insert_with(|| entry.clone());
            assert_eq!(*known, entry, "log matching");
        }
        for id in &jobs {
            client.get(*id).unwrap_or_else(|error| panic!("after {failed} failures: {error}"));
        }
        // The kill would lose a line that the logging thread has not written yet.
        until("the leader logs its term", || cluster.log(leader).find("this node leads, in term "));
        cluster.kill(leader);
        alive.retain(|node| *node != leader);
    }
    for node in alive {
        let reply = ask(&cluster, node, Request::SubmitJob(payload(1, 1)));
        assert!(matches!(reply, Reply::Refused(_)), "committed without a majority: {reply:?}");
    }
    let logs: String = cluster.ids().into_iter().map(|node| cluster.log(node)).collect();
    let led = logs.lines().filter_map(|line| line.split_once("this node leads, in term "));
    let terms: Vec<&str> = led.map(|(_, term)| term).collect();
    assert!(terms.len() > failures, "{terms:?}");
    assert_eq!(terms.iter().collect::<BTreeSet<_>>().len(), terms.len(), "election safety");
}

#[test]
fn three_nodes_survive_one_failure() {
    survives(3, 1);
}

/// "Even numbers add overhead without improving fault tolerance."
#[test]
fn four_nodes_survive_only_one_failure() {
    survives(4, 1);
}

#[test]
fn five_nodes_survive_two_failures() {
    survives(5, 2);
}

#[test]
fn seven_nodes_survive_three_failures() {
    survives(7, 3);
}

/// A `raftq worker` process, killed on drop.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Freezes the leader for 4.5 s. Returns `None` if the election was too slow to finish well within
/// a lease.
fn freeze_leader(cluster: &Cluster, client: &Client, ids: &[JobId]) -> Option<()> {
    let leader = cluster.leader();
    let rest = others(cluster, leader);
    let running = |id: &JobId| wait_status(cluster, leader, *id, Status::Running);
    // The leader's own worker is frozen too, so its lease correctly expires.
    let is_elsewhere =
        |job: &JobView| job.worker != Some(WorkerId::built_in(NodeId(leader as u64)));
    let before: Vec<JobView> = ids.iter().map(running).filter(is_elsewhere).collect();
    let began = Instant::now();
    cluster.signal(leader, "STOP");
    let leads = |node: &usize| cluster.text_value(*node, "raft", "role").unwrap() == "leader";
    let next = until("another leader", || rest.iter().copied().find(leads));
    // A leader renews no lease before its first commit, which a linearizable read also waits for.
    cluster.text(next, "workers\n");
    let was_prompt = began.elapsed() < Duration::from_secs(1);
    std::thread::sleep(Duration::from_millis(4500).saturating_sub(began.elapsed()));
    cluster.signal(leader, "CONT");
    cluster.wait_connected();
    for job in before.iter().filter(|_| was_prompt) {
        let now = client.get(job.id).unwrap();
        assert_eq!((now.status, now.fence), (Status::Running, job.fence), "{:?}", job.worker);
    }
    was_prompt.then_some(())
}

#[test]
fn frozen_leader_causes_no_job_loss_on_other_workers() {
    let (cluster, client) = start("spec frozen leader", 3);
    let mut ids = Vec::new();
    // Each worker contacts a different node first.
    let start_worker = |node| {
        let mut worker = Command::new(raftq_binary());
        worker.args(["worker", "--addrs", cluster.addr(node), "--queue", "long", "--exec"]);
        worker.args(wait_for_done(&cluster)).env("XDG_CONFIG_HOME", cluster.settings());
        Worker(worker.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    };
    let _workers: Vec<Worker> = cluster.ids().into_iter().map(start_worker).collect();
    for _ in 0..3 {
        ids.push(client.submit(Job::command(wait_for_done(&cluster))).unwrap().id);
        ids.push(client.submit(Job::payload("long", "x")).unwrap().id);
    }
    until("a prompt election", || freeze_leader(&cluster, &client, &ids));
}
