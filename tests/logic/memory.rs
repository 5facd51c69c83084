//! Low memory: how a process finds its limits, and how a leader reacts to them.

use std::fs;
use std::path::PathBuf;

use raftq::cli::node;
use raftq::jobs::command::Limits;
use raftq::jobs::job::{Body, NewJob};
use raftq::jobs::options::Options;
use raftq::node::memory::{Lookout, check_load, fit};
use raftq::queue::machine::Machine;
use raftq::raft::core::{Boot, Config as RaftConfig};
use raftq::raft::message::{Configuration, Voter};
use raftq::replica::capacity::memory::{Bound, Memory};
use raftq::replica::core::{Config, Replica};
use raftq::replica::input::{Input, Turn};
use raftq::replica::view::Answer;
use raftq::types::{ClusterId, DirId, JobId, Millis, NodeId, QueueName, Ticks};
use raftq::wire::message::{Code, Refusal, Reply, Request};

use crate::support::harness::scratch;

const MIB: u64 = 1 << 20;

// Detecting the limits.

/// Fake kernel files under a directory that represents `/`.
struct FakeRoot(PathBuf);

impl FakeRoot {
    fn new(name: &str) -> Self {
        let played = Self(scratch(name));
        played
            .write("proc/meminfo", "MemTotal: 1048576 kB\nMemFree: 1 kB\nMemAvailable: 921600 kB\n")
    }

    fn write(self, name: &str, text: &str) -> Self {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        self
    }

    /// Adds a cgroup v2 with its limits, its usage, and the page cache's share of that usage.
    fn group(self, path: &str, [max, high]: [&str; 2], used: u64, cache: u64) -> Self {
        let stat = format!("anon 1\ninactive_file {cache}\nactive_file 0\nslab_reclaimable 0\n");
        self.write(&format!("{path}/memory.max"), max)
            .write(&format!("{path}/memory.high"), high)
            .write(&format!("{path}/memory.current"), &format!("{used}\n"))
            .write(&format!("{path}/memory.stat"), &stat)
    }

    fn look(&self) -> Memory {
        Lookout::new(&self.0).look().unwrap()
    }
}

impl Drop for FakeRoot {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

fn memory(bound: Bound, limit: u64, free: u64) -> Memory {
    Memory { limit_bytes: limit * MIB, free_bytes: free * MIB, bound }
}

const MOUNTED: &str =
    "29 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

#[test]
fn host_without_cgroups_uses_available_memory() {
    assert_eq!(FakeRoot::new("machine").look(), memory(Bound::Machine, 1024, 900));
}

/// The parent cgroup has the tighter limit, and half of its usage is page cache.
#[test]
fn parent_cgroup_limit_applies() {
    let (used, cache) = (200 * MIB, 100 * MIB);
    let played = FakeRoot::new("above")
        .write("proc/self/mountinfo", MOUNTED)
        .write("proc/self/cgroup", "0::/system.slice/raftq.service\n")
        .group("sys/fs/cgroup/system.slice/raftq.service", ["max\n", "734003200\n"], used, cache)
        .group("sys/fs/cgroup/system.slice", ["268435456\n", "max\n"], used, cache);
    assert_eq!(played.look(), memory(Bound::Group, 256, 156));
}

/// A container sees its own cgroup as the root, but its path may refer to the host's hierarchy.
#[test]
fn container_limit_is_read_from_the_cgroup_root() {
    for (mounted, own) in [
        (MOUNTED.to_owned(), "0::/\n"),
        (MOUNTED.replace(" / /sys", " /docker/af /sys"), "0::/docker/af\n"),
        (MOUNTED.to_owned(), "0::/../../other\n"),
    ] {
        let played = FakeRoot::new("container")
            .write("proc/self/mountinfo", &mounted)
            .write("proc/self/cgroup", own)
            .group("sys/fs/cgroup", ["67108864\n", "max\n"], 4 * MIB, 0);
        assert_eq!(played.look(), memory(Bound::Group, 64, 60), "{own}");
    }
}

#[test]
fn cgroup_v1_files_are_read() {
    let mounted = "36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                   37 32 0:34 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n";
    let top = "sys/fs/cgroup/memory";
    let played = FakeRoot::new("one")
        .write("proc/self/mountinfo", mounted)
        .write("proc/self/cgroup", "4:memory:/a\n3:cpu:/b\n0::/\n")
        .write(&format!("{top}/a/memory.limit_in_bytes"), "134217728\n")
        .write(&format!("{top}/a/memory.usage_in_bytes"), "67108864\n")
        .write(&format!("{top}/a/memory.stat"), "total_inactive_file 33554432\n")
        .write(&format!("{top}/memory.limit_in_bytes"), "9223372036854771712\n")
        .write(&format!("{top}/memory.usage_in_bytes"), "67108864\n");
    assert_eq!(played.look(), memory(Bound::Group, 128, 96));
}

#[test]
fn process_rlimit_caps_available_memory() {
    let limits = "Max data size             536870912            unlimited            bytes\n\
                  Max stack size            8388608              unlimited            bytes\n\
                  Max address space         unlimited            unlimited            bytes\n";
    let played = FakeRoot::new("rlimit")
        .write("proc/self/limits", limits)
        .write("proc/self/status", "VmData:\t 500000 kB\nRssAnon:\t 86016 kB\n");
    assert_eq!(played.look(), memory(Bound::Machine, 512, 300));
}

#[test]
fn loading_state_too_large_for_memory_reports_the_amount_needed() {
    let (before, now) = (memory(Bound::Group, 64, 60), memory(Bound::Group, 64, 1));
    assert_eq!(check_load(&before, &memory(Bound::Group, 64, 3), 50, 100), Ok(()));
    let why = check_load(&before, &now, 50, 100).unwrap_err();
    // 59 MiB for each half, 4 MiB already in use, and 12 MiB of working memory.
    assert!(why.contains("about 134 MiB are needed") && why.contains("limit of 64 MiB"), "{why}");
}

#[test]
fn raft_buffers_shrink_with_the_memory_limit() {
    let args = crate::cli_parsing::subcommand_args("raftq node --listen h:1 --data d");
    let mut raft = RaftConfig::new(NodeId(1));
    fit(64 * MIB, &mut node::config(args), &mut raft);
    // The debug text lists every field, including any that is added later.
    let fields = format!("{raft:#?}");
    let limits: Vec<&str> = fields.lines().filter(|line| line.contains("bytes_max: ")).collect();
    assert!(limits.len() >= 7, "{fields}");
    for line in limits {
        let bytes: u64 = line.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
        assert!(bytes <= 4 * MIB, "{line}");
    }
}

// The leader's reaction.

/// A single-node cluster whose disk writes complete immediately.
struct SingleNode {
    replica: Replica<u64>,
    now: u64,
    next: u64,
}

impl SingleNode {
    fn new() -> Self {
        let voters = vec![Voter { id: NodeId(1), addr: "h:1".into(), dir: None }];
        let config = Config {
            raft: RaftConfig::new(NodeId(1)),
            dir: DirId([1; 16]),
            limits: Limits::default(),
            snapshot_bytes_min: 1 << 40,
            level_max: raftq::types::Level::NEWEST,
            history_bytes_max: MIB,
            snapshot_bytes: 0,
            seed: 1,
        };
        let boot = Boot::empty(Configuration {
            cluster: ClusterId::default(),
            voters,
            ..Configuration::default()
        });
        let turn = Turn { now: Ticks(0), wall: Millis(1000) };
        let mut one =
            Self { replica: Replica::new(config, boot, Machine::new(), turn), now: 0, next: 0 };
        while !one.replica.raft().own_term_applied() {
            one.pass(1);
        }
        one
    }

    fn pass(&mut self, ticks: u64) {
        self.now += ticks;
        assert!(self.turns(Vec::new()).is_none());
    }

    fn turns(&mut self, mut inputs: Vec<Input<u64>>) -> Option<Reply> {
        let mut reply = None;
        loop {
            let turn = Turn { now: Ticks(self.now), wall: Millis(1000 + self.now * 10) };
            let output = self.replica.turn(turn, std::mem::take(&mut inputs));
            inputs.extend(output.persist.map(|batch| Input::Persisted { seq: batch.seq }));
            for (_, answer) in output.answers {
                let Answer::Reply(answer) = answer else { panic!("{answer:?}") };
                reply = Some(answer);
            }
            if inputs.is_empty() && !output.again {
                return reply;
            }
        }
    }

    fn ask(&mut self, request: Request) -> Reply {
        let arrived = Ticks(self.now);
        self.turns(vec![Input::Request { request, waiter: 0, arrived }]).expect("an answer")
    }

    fn job(&mut self, bytes: usize) -> NewJob {
        self.next += 1;
        let id = JobId::new(Millis(1), u128::from(self.next));
        // A large payload would not stay in memory.
        let body = Body::Command(vec!["true".into(), "x".repeat(bytes)]);
        NewJob { id, queue: QueueName::default(), body, options: None }
    }

    fn submit(&mut self, job: NewJob) -> Result<JobId, Refusal> {
        match self.ask(Request::SubmitJob(job)) {
            Reply::Submitted(submitted) => Ok(submitted.id),
            Reply::Refused(refusal) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    fn look(&mut self, free: u64) {
        assert!(self.turns(vec![Input::Memory(memory(Bound::Group, 64, free))]).is_none());
    }
}

/// Requests that drain the queue succeed, duplicates are recognized, and rejected jobs are not
/// logged.
#[test]
fn leader_short_of_memory_rejects_new_jobs_but_lets_the_queue_drain() {
    let mut one = SingleNode::new();
    let job = one.job(500_000);
    let first = one.submit(job.clone()).unwrap();
    let mut ids = Vec::new();
    for _ in 0..15 {
        let job = one.job(500_000);
        ids.push(one.submit(job).unwrap());
    }
    one.look(7);
    let last = one.replica.raft().last_index();
    let new = one.job(10);
    for refused in [
        one.ask(Request::SubmitJob(new.clone())),
        one.ask(Request::SubmitAtomic(vec![job.clone(), new.clone()])),
    ] {
        let Reply::Refused(refusal) = refused else { panic!("{refused:?}") };
        assert_eq!(refusal.code, Code::ResourceExhausted);
        assert!(refusal.message.contains("control group's memory limit of 64 MiB"), "{refusal:?}");
        assert!(refusal.retry_after_ms.is_some() && !refusal.unknown);
    }
    let Reply::SubmittedBatch(each) = one.ask(Request::SubmitBatch(vec![job.clone(), new.clone()]))
    else {
        panic!("a batch has an answer for each")
    };
    assert!(each[0].as_ref().is_ok_and(|it| !it.created) && each[1].is_err());
    assert_eq!(one.submit(job), Ok(first), "it is there already, and needs no more memory");
    assert!(one.replica.raft().last_index() > last, "known jobs are decided by the log");
    assert!(!one.replica.machine().is_known(new.id));
    // Most finished jobs are purged to free memory.
    let Reply::Cancelled(_) = one.ask(Request::CancelJobs { ids }) else { panic!("no cancel") };
    one.pass(1);
    let counts = one.replica.machine().counts();
    assert_eq!((counts.pending, counts.cancelled), (1, 0), "{counts:?}");
    assert_eq!(one.submit(new.clone()), Ok(new.id));
}

#[test]
fn memory_shortage_purges_no_failed_job() {
    let mut one = SingleNode::new();
    let options = Options::shared(Options { ttl_ms: Some(100), ..Options::default() });
    for _ in 0..15 {
        let job = NewJob { options: options.clone(), ..one.job(500_000) };
        one.submit(job).unwrap();
    }
    (0..100).for_each(|_| one.pass(1));
    assert_eq!(one.replica.machine().counts().failed, 15);
    for shortage in [Input::PeerShort(NodeId(1)), Input::Memory(memory(Bound::Group, 64, 7))] {
        one.turns(vec![shortage]);
        one.pass(1);
        let counts = one.replica.machine().counts();
        assert_eq!((counts.failed, counts.dead_dropped), (15, 0));
    }
    let job = one.job(10);
    assert!(one.submit(job).unwrap_err().message.contains("purge failed jobs"));
}

#[test]
fn voter_short_of_memory_blocks_submits_temporarily() {
    let mut one = SingleNode::new();
    one.turns(vec![Input::PeerShort(NodeId(3))]);
    let job = one.job(10);
    assert!(one.submit(job).is_ok(), "a node without a vote holds nobody up");
    // The only voter stands in for a peer.
    one.turns(vec![Input::PeerShort(NodeId(1))]);
    let job = one.job(10);
    let refusal = one.submit(job.clone()).unwrap_err();
    assert!(refusal.message.contains("node 1 has too little memory"), "{refusal:?}");
    one.pass(1499);
    assert!(one.submit(job.clone()).is_err());
    one.pass(1);
    assert_eq!(one.submit(job.clone()), Ok(job.id));
}
