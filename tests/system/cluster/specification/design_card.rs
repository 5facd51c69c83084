//! The design card, which prescribes raftq's packages, layout and threads, statement by statement.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use futures::future::try_join_all;
use raftq::net::inbox::Ask;
use raftq::types::{Index, NodeId, Term};
use raftq::wire::hello::Role;
use raftq::wire::message::Request;
use raftq::wire::peer::bulk::{BulkMessage, CHUNK_BYTES};
use raftq::{Job, blocking};
use serde::de::IgnoredAny;

use super::{start, submit};
use crate::support::binary::raftq_binary;
use crate::support::harness::{WAIT_TIMEOUT, scratch};
use crate::support::net_client::{Client, exchange, job, raft_heartbeat};
use crate::support::net_node::{Files, LONG, Node, Plan};
use crate::support::ports::{free_addr, free_range};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the files below `dir` that contain `text` outside their comments and tests.
fn files_with(dir: impl AsRef<Path>, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in entries(Path::new(ROOT).join(dir)) {
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if let Ok(source) = fs::read_to_string(&path) {
            let mut code = source.lines().take_while(|line| *line != "mod tests {");
            if code.any(|line| line.contains(text) && !line.trim_start().starts_with("//")) {
                found.push(path.strip_prefix(ROOT).unwrap().to_owned());
            }
        }
    }
    found
}

fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path())
}

/// "Packages: async-std, futures, bytes, tokio-util (codec), serde, rmp-serde, crossbeam-channel,
/// log, env_logger. [...] None of these may be dropped or left unused."
#[test]
fn dependencies_required_by_the_specification_are_used() {
    for path in [
        "async_std::net::",
        "use futures::",
        "use bytes::",
        "tokio_util::codec::",
        "use serde::",
        "rmp_serde::",
        "crossbeam_channel::",
        "log::info!",
        "env_logger::",
    ] {
        assert!(!files_with("src", path).is_empty(), "{path}");
    }
}

/// "Top level of the repository: `Cargo.toml`, `src`, `wire-spec.md`, `tests`, `scripts`."
#[test]
fn top_level_files_match_the_specification() {
    for name in ["Cargo.toml", "src", "wire-spec.md", "tests", "scripts"] {
        assert!(Path::new(ROOT).join(name).exists(), "{name}");
    }
}

/// An "async-std peer-to-peer node". A second reactor would need a second epoll instance.
#[test]
fn node_has_only_one_epoll_instance() {
    let (cluster, client) = start("card reactor", 1);
    submit(&client);
    let files = entries(format!("/proc/{}/fd", cluster.pid(1))).flat_map(fs::read_link);
    assert_eq!(files.filter(|it| it.ends_with("anon_inode:[eventpoll]")).count(), 1);
}

/// "Each node runs a framed MessagePack TCP protocol for both Raft RPCs and client commands."
#[test]
fn one_port_takes_raft_messages_and_commands_as_messagepack_frames() {
    let node = Plan::of_two().start();
    let (message, command) = (raft_heartbeat().to_frame(), Request::SubmitJob(job(1)).to_frame(1));
    rmp_serde::from_slice::<Vec<IgnoredAny>>(&message.body).unwrap();
    rmp_serde::from_slice::<BTreeMap<String, IgnoredAny>>(&command.body).unwrap();
    let mut peer = Client::peer(node.addr, 2, 1, Role::Raft);
    peer.send_frame(&message);
    node.outlets.peers.recv_timeout(LONG).unwrap();
    let mut client = Client::connect(node.addr);
    client.send_frame(&command);
    node.proposal();
}

/// "A crossbeam bounded(256) queue separates the network threads from a dedicated Raft thread."
#[test]
fn proposals_pass_through_a_crossbeam_channel_of_256() {
    let node = Node::start();
    let proposals: &crossbeam_channel::Receiver<Ask> = &node.outlets.proposals;
    assert_eq!(proposals.capacity(), Some(256));
    let mut client = Client::connect(node.addr);
    client.send(1, &Request::SubmitJob(job(1)));
    assert!(matches!(proposals.recv_timeout(LONG), Ok(Ask::Submits { .. })));
}

/// "A dedicated Raft thread."
#[test]
fn only_the_raft_thread_drives_the_replica() {
    assert_eq!(files_with("src/node", "replica.turn("), [Path::new("src/node/raft_thread/mod.rs")]);
    let (cluster, client) = start("card raft thread", 3);
    for in_flight in [1; 10].into_iter().chain([64; 3]) {
        let submits = (0..in_flight).map(|_| client.as_async().submit(Job::payload("idle", "x")));
        async_std::task::block_on(try_join_all(submits)).unwrap();
    }
    for node in cluster.ids() {
        let threads = entries(format!("/proc/{}/task", cluster.pid(node)));
        let names = threads.flat_map(|thread| fs::read_to_string(thread.join("comm")));
        assert_eq!(names.filter(|name| name == "raft\n").count(), 1);
        let metrics = cluster.text(node, "GET /metrics HTTP/1.0\r\n\r\n");
        let on_other_threads =
            metrics.lines().find_map(|line| line.strip_prefix("raftq_turns_visited_total "));
        assert_eq!(on_other_threads, Some("0"));
    }
}

/// "Snapshots are streamed in chunks."
#[test]
fn snapshot_is_sent_in_chunks() {
    let listener = TcpListener::bind(free_addr()).unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let peers = vec![(NodeId(1), free_addr()), (NodeId(2), addr)];
    let files = Files::with_snapshot(500, 2 * CHUNK_BYTES + 1);
    let sender = Plan { peers, files, ..Plan::default() }.start();
    sender.net().send_snapshot(NodeId(2), Term(4), Index(500));
    let mut links = std::iter::repeat_with(|| Client::accept(&listener, 2));
    let (mut link, _) = links.find(|(_, role)| *role == Role::Bulk).unwrap();
    let next = |link: &mut Client| BulkMessage::from_frame(&link.frame().unwrap()).unwrap();
    let BulkMessage::Offer { id, .. } = next(&mut link) else { panic!("expected an offer") };
    link.send_frame(&BulkMessage::Accept { id, offset: 0 }.to_frame());
    for bytes in [CHUNK_BYTES, CHUNK_BYTES, 1] {
        assert!(matches!(next(&mut link), BulkMessage::Chunk { data, .. } if data.len() == bytes));
    }
}

/// A cluster of `scripts/cluster.sh`, stopped on drop.
struct ScriptCluster {
    dir: PathBuf,
    port: u16,
}

impl ScriptCluster {
    fn run(&self, argument: &str) -> Output {
        Command::new(Path::new(ROOT).join("scripts/cluster.sh"))
            .arg(argument)
            .env("RAFTQ", raftq_binary())
            .env("CLUSTER_DIR", self.dir.join("cluster"))
            .env("BASE_PORT", self.port.to_string())
            .env_remove("RAFTQ_ADDRS")
            .env_remove("NODE_FLAGS")
            .output()
            .unwrap()
    }
}

impl Drop for ScriptCluster {
    fn drop(&mut self) {
        self.run("stop");
        fs::remove_dir_all(&self.dir).ok();
    }
}

/// "Used by: `scripts/cluster.sh 5` to launch nodes; a tiny client library over TCP;
/// netcat-friendly debug commands." `tools/python/spec_client.rs` runs the 40-line client.
#[test]
fn cluster_script_starts_five_nodes_that_serve_both_protocols() {
    let cluster = ScriptCluster { dir: scratch("card script"), port: free_range(5) };
    let started = cluster.run("5");
    assert!(started.status.success(), "{started:?}");
    let addr = format!("127.0.0.1:{}", cluster.port);
    let client = blocking::Client::builder().seeds([addr.as_str()]).request_timeout(WAIT_TIMEOUT);
    let client = client.build().unwrap();
    submit(&client);
    assert_eq!(client.cluster_status().unwrap().nodes.len(), 5);
    let text = String::from_utf8(exchange(addr.parse().unwrap(), b"raft\n")).unwrap();
    assert!(text.contains("role=") && text.ends_with('\n'), "{text}");
}
