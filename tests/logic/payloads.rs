//! Large payloads are evicted from memory and read back from their current location on disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftq::jobs::command::{Limits, Registration, StatusUpdate};
use raftq::jobs::job::{Body, NewJob, Serves, Verdict};
use raftq::jobs::limits::LimitsChange;
use raftq::jobs::options::{Options as JobOptions, Tags};
use raftq::queue::machine::Machine;
use raftq::queue::payload_store::{Placed, STORED_BYTES_MIN, STORED_WEIGHT};
use raftq::queue::snapshot::restore::Restore;
use raftq::raft::core::{Boot, Config as RaftConfig};
use raftq::raft::message::{Configuration, SnapshotMeta, Voter};
use raftq::replica::capacity::disk::DiskSpace;
use raftq::replica::core::{Config, Replica};
use raftq::replica::input::{Input, Output, Turn};
use raftq::replica::reads::from_image;
use raftq::replica::view::Answer;
use raftq::storage::disk::Disk;
use raftq::storage::disk::memory::Memory;
use raftq::storage::log::{Log, MakeNow, Options, lock};
use raftq::storage::recover::recover;
use raftq::storage::snapshot::Snapshots;
use raftq::types::{
    ClusterId, DirId, Fence, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName, Term,
    Ticks, WorkerId,
};
use raftq::wire::message::{Code, Reply, Request};

const SEGMENT_BYTES: u64 = 64 << 10;

const GIB: u64 = 1 << 30;

const MIB: u64 = 1 << 20;

/// A single-node cluster on an in-memory disk.
struct Node {
    disk: Memory,
    log: Log<Memory>,
    snapshots: Snapshots<Memory>,
    replica: Replica<u64>,
    now: u64,
    /// Number of responses that were read from an image, possibly with disk I/O.
    from_images: usize,
    written: usize,
}

impl Node {
    fn new(snapshot_bytes_min: u64) -> Self {
        let disk = Memory::default();
        let options = Options { segment_bytes: SEGMENT_BYTES, log_keep_bytes: 0 };
        let config = Config {
            raft: RaftConfig::new(NodeId(1)),
            dir: DirId([1; 16]),
            limits: Limits::default(),
            snapshot_bytes_min,
            level_max: Level::NEWEST,
            history_bytes_max: 1 << 20,
            snapshot_bytes: 0,
            seed: 1,
        };
        let boot = Boot::empty(Configuration {
            cluster: ClusterId::default(),
            voters: vec![Voter { id: NodeId(1), addr: "h:1".into(), dir: None }],
            ..Configuration::default()
        });
        let turn = Turn { now: Ticks(0), wall: Millis(1000) };
        let mut node = Self {
            log: recover(&disk, 7, &options).unwrap().log,
            snapshots: Snapshots::open(&disk).unwrap(),
            disk,
            replica: Replica::new(config, boot, Machine::new(), turn),
            now: 0,
            from_images: 0,
            written: 0,
        };
        while !node.replica.raft().own_term_applied() {
            node.now += 1;
            node.turns(Vec::new());
        }
        node
    }

    fn turns(&mut self, mut inputs: Vec<Input<u64>>) -> Option<Reply> {
        let mut reply = None;
        loop {
            let turn = Turn { now: Ticks(self.now), wall: Millis(1000 + self.now * 10) };
            let output = self.replica.turn(turn, std::mem::take(&mut inputs));
            let again = output.again;
            self.execute_output(output, &mut inputs, &mut reply);
            if inputs.is_empty() && !again {
                return reply;
            }
        }
    }

    fn execute_output(
        &mut self,
        output: Output<u64>,
        inputs: &mut Vec<Input<u64>>,
        reply: &mut Option<Reply>,
    ) {
        if let Some(batch) = output.persist {
            let mut segments = MakeNow { disk: &self.disk, bytes: SEGMENT_BYTES };
            self.log.append(&batch, &mut segments).unwrap();
            inputs.push(Input::Persisted { seq: batch.seq });
        }
        if let Some((meta, machine)) = output.write_snapshot {
            let bytes = self.snapshots.write(&meta, Box::new(machine)).unwrap();
            self.written += 1;
            inputs.push(Input::SnapshotWritten { meta, bytes });
        }
        lock(&self.log.shared()).keep(&output.payloads);
        if let Some(up_to) = output.release {
            while self.log.release_oldest(up_to).unwrap() {}
            inputs.push(Input::Released { first_index: self.log.first_index() });
        }
        for (_, answer) in output.answers {
            *reply = Some(match answer {
                Answer::Reply(reply) => reply,
                Answer::Image { image, request } => {
                    self.from_images += 1;
                    image.answer(&request)
                }
                other => panic!("{other:?}"),
            });
        }
    }

    fn ask(&mut self, request: Request) -> Reply {
        let arrived = Ticks(self.now);
        self.turns(vec![Input::Request { request, waiter: 0, arrived }]).expect("an answer")
    }

    fn submit(&mut self, number: u8, bytes: usize) {
        let reply = self.ask(Request::SubmitJob(job(number, bytes)));
        assert!(matches!(reply, Reply::Submitted(it) if it.created), "job {number}");
    }

    /// Whether a job's payload is in memory.
    fn is_in_memory(&self, number: u8) -> bool {
        self.replica.machine().job(id(number)).unwrap().body.here().is_some()
    }

    fn payload(&mut self, number: u8) -> Bytes {
        match self.ask(Request::get_job(id(number))) {
            Reply::Job(view) => match view.body {
                Some(Body::Payload(payload)) => payload,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }
}

fn id(number: u8) -> JobId {
    JobId::new(Millis(1), u128::from(number))
}

fn job(number: u8, bytes: usize) -> NewJob {
    let queue = QueueName::new("work").unwrap();
    NewJob::plain(id(number), queue, Body::Payload(Bytes::from(vec![number; bytes])))
}

/// Submits twenty jobs. All but the last are slightly too large to stay in memory.
fn filled(snapshot_bytes_min: u64) -> Node {
    let mut node = Node::new(snapshot_bytes_min);
    for number in 1..20 {
        node.submit(number, STORED_BYTES_MIN + usize::from(number));
    }
    node.submit(20, STORED_BYTES_MIN - 1);
    node
}

fn check(node: &mut Node) {
    for number in 1..20 {
        assert!(!node.is_in_memory(number), "job {number}");
        let bytes = STORED_BYTES_MIN + usize::from(number);
        assert_eq!(node.payload(number), vec![number; bytes], "job {number}");
    }
    assert!(node.is_in_memory(20));
    assert_eq!(node.payload(20).len(), STORED_BYTES_MIN - 1);
    node.replica.machine().assert_consistent();
}

#[test]
fn payload_is_read_from_the_log_before_the_first_snapshot() {
    let mut node = filled(1 << 40);
    check(&mut node);
    assert_eq!((node.from_images, node.written), (19, 0));
}

#[test]
fn payload_survives_log_compaction() {
    let mut node = filled(40 << 10);
    assert!(node.written > 0 && node.log.first_index() > Index(5), "{}", node.log.first_index());
    check(&mut node);
    // An older image can still read payloads that have since been purged or moved.
    let before = node.replica.machine().clone();
    let cancelled = node.ask(Request::CancelJobs { ids: vec![id(1)] });
    assert!(matches!(cancelled, Reply::Cancelled(_)), "{cancelled:?}");
    for number in 21..60 {
        node.submit(number, STORED_BYTES_MIN);
    }
    check(&mut node);
    assert!((1..20).all(|number| before.view(id(number)).unwrap().body.is_some()));
}

#[test]
fn large_output_is_read_from_the_log_and_then_from_a_snapshot() {
    let mut node = Node::new(3 * MIB);
    let (worker, incarnation) = (WorkerId::new("w").unwrap(), Incarnation(1));
    let serves = Serves::Payloads(vec![QueueName::new("work").unwrap()]);
    let (tags, gave_up) = (Tags::default(), None);
    let new = Registration { worker: worker.clone(), incarnation, slots: 9, serves, tags, gave_up };
    node.ask(Request::RegisterWorker(new, None));
    node.ask(Request::Heartbeat { worker, incarnation, draining: false, held: Vec::new() });
    let output = |number: u8| Bytes::from(vec![number; 1 << 20]);
    let report = |node: &mut Node, number: u8, keep_output| {
        let options = JobOptions::shared(JobOptions { keep_output, ..JobOptions::default() });
        node.ask(Request::SubmitJob(NewJob { options, ..job(number, 1) }));
        let fence = node.replica.machine().job(id(number)).unwrap().fence().unwrap();
        let verdict =
            Verdict { completed: true, output: output(number), ..Verdict::failed(String::new()) };
        node.ask(Request::UpdateJobStatus(StatusUpdate { job: id(number), fence, verdict }))
    };
    let too_large = report(&mut node, 9, Some((1 << 20) - 1));
    assert!(matches!(too_large, Reply::Refused(no) if no.code == Code::InvalidArgument));
    for last in 1..=5 {
        assert_eq!(report(&mut node, last, Some(1 << 20)), Reply::Updated(vec![Ok(())]));
        assert!(node.replica.machine().memory_bytes() < 16 << 10);
        for number in 1..=last {
            let Reply::Job(view) = node.ask(Request::get_job(id(number))) else { panic!() };
            assert!(view.output == output(number) && !view.output_cut, "job {number}");
        }
    }
    assert!(node.written > 0 && node.log.first_index() > Index(8));
    let wait = Request::WaitJobs { ids: (1..=5).map(id).collect(), wait_ms: 0 };
    let Reply::Waited(results) = node.ask(wait) else { panic!() };
    let sizes: Vec<_> = results
        .iter()
        .map(|it| it.as_ref().map(|job| job.output.len()).map_err(|no| no.code))
        .collect();
    assert_eq!(sizes[2..4], [Ok(1 << 20), Err(Code::ResourceExhausted)]);
}

/// A backup reads such an image. Only the newest 32 segments are open.
#[test]
fn state_pinned_for_a_backup_can_read_payloads_of_purged_jobs() {
    let mut node = Node::new(3 * MIB);
    (1..46).for_each(|number| node.submit(number, 60 << 10));
    let image = node.replica.machine().clone();
    let pinned = image.pin_payloads();
    node.ask(Request::CancelJobs { ids: (1..46).map(id).collect() });
    node.ask(Request::PurgeJobs { ids: (1..46).map(id).collect() });
    (46..56).for_each(|number| node.submit(number, 60 << 10));
    assert_eq!(node.written, 1);
    assert!(image.parts().all(|part| part.is_ok()));
    drop(pinned);
    while node.log.release_oldest(image.applied_index()).unwrap() {}
    let Reply::Refused(gone) = from_image::answer(&image, &Request::get_job(id(1))) else {
        panic!("its segment was not released")
    };
    assert_eq!(gone.code, Code::FailedPrecondition);
}

/// Otherwise they would keep the unfinished file's disk space, which the repair needs.
#[test]
fn payloads_are_still_read_from_the_log_after_a_failed_snapshot() {
    let mut node = Node::new(1 << 40);
    (1..=100).for_each(|number| node.submit(number, 60 << 10));
    let damage = |number: u8| {
        for name in node.disk.list().unwrap().iter().filter(|name| name.starts_with("log-")) {
            node.disk.damage(name, |bytes| {
                let chunks = bytes.chunks_exact_mut(1024);
                chunks.filter(|it| **it == [number; 1024]).for_each(|it| it.fill(0));
            });
        }
    };
    let image = node.replica.machine().clone();
    let (index, configuration) = (image.applied_index(), Configuration::default());
    damage(100);
    let meta = SnapshotMeta { index, term: Term(1), configuration };
    node.snapshots.write(&meta, Box::new(image.clone())).unwrap_err();
    let first = image.job(id(1)).unwrap();
    assert!(first.whole().is_some());
    damage(1);
    assert!(first.whole().is_none(), "it is not read from the log");
}

#[test]
fn memory_limit_does_not_purge_failed_jobs_with_payloads_on_disk() {
    let mut node = Node::new(1 << 40);
    let mut change = LimitsChange::default();
    change.resident_bytes_max = Some(MIB);
    node.ask(Request::ChangeLimits(change));
    let options = JobOptions::shared(JobOptions { ttl_ms: Some(100), ..JobOptions::default() });
    for number in 1..=20 {
        node.ask(Request::SubmitJob(NewJob { options: options.clone(), ..job(number, 60 << 10) }));
    }
    for _ in 0..100 {
        node.now += 1;
        node.turns(Vec::new());
    }
    let counts = node.replica.machine().counts();
    assert_eq!((counts.failed, counts.dead_dropped), (20, 0));
}

/// At startup, large payloads stay in the newest snapshot file, and the log is applied on top.
#[test]
fn large_payloads_stay_readable_on_disk_after_restart() {
    let node = filled(40 << 10);
    let written: Vec<Vec<u8>> = node.replica.machine().records().collect();
    let snapshots = Snapshots::open(&node.disk.after_power_cut()).unwrap();
    let mut restore = Restore::new();
    let mut push =
        |record: &Placed<'_>| restore.push_placed(record).map_err(|error| error.to_string());
    let meta = snapshots.load(Index(1), &mut push).unwrap().unwrap();
    let machine = restore.finish().unwrap();
    assert_eq!(machine.applied_index(), meta.index);
    let kept = (1..20).filter_map(|number| machine.job(id(number)));
    let stored: Vec<_> = kept.filter(|job| job.body.stored_bytes() > 0).collect();
    assert!(stored.len() > 5);
    for job in stored {
        assert!(job.body.here().is_none());
        assert!(matches!(job.unpacked(), Some(Body::Payload(payload)) if payload.len() > 4000));
    }
    // An image's bytes do not depend on where its payloads are stored.
    let mut whole = Restore::new();
    written.iter().for_each(|record| whole.push(record).unwrap());
    assert!(whole.finish().unwrap().records().eq(written));
}

#[test]
fn worker_is_given_payloads_from_the_disk() {
    let mut node = filled(1 << 40);
    let worker = WorkerId::new("w").unwrap();
    let incarnation = Incarnation(1);
    let registered = node.ask(Request::RegisterWorker(
        Registration {
            worker: worker.clone(),
            incarnation,
            slots: 3,
            serves: Serves::Payloads([QueueName::new("work").unwrap()].into()),
            tags: Tags::default(),
            gave_up: None,
        },
        None,
    ));
    assert!(matches!(registered, Reply::Registered), "{registered:?}");
    node.turns(Vec::new());
    let request = Request::Reserve { worker, incarnation, after: Fence(0), max: 9, wait_ms: 1000 };
    let Reply::Reserved(given) = node.ask(request) else { panic!("no jobs") };
    let given: BTreeMap<JobId, Body> = given.into_iter().map(|it| (it.id, it.body)).collect();
    assert_eq!(given.len(), 3);
    assert_eq!(given[&id(2)], job(2, STORED_BYTES_MIN + 2).body);
    assert_eq!(node.from_images, 1);
}

/// From the level that introduces this rule, only the resident part of a stored payload counts.
#[test]
fn memory_limit_excludes_payloads_on_disk() {
    let mut machine = Node::new(1 << 40).replica.machine().clone();
    assert_eq!(machine.level(), Level::NEWEST);
    let mut node = filled(1 << 40);
    let large: u64 = (1..20).map(|number| STORED_BYTES_MIN as u64 + number).sum();
    let counted = |machine: &Machine| machine.resident_bytes();
    let before = counted(&machine);
    let grown = counted(node.replica.machine()) - before;
    let stored = node.replica.machine().bytes() - node.replica.machine().memory_bytes();
    assert_eq!(stored, large - 19 * STORED_WEIGHT);
    assert!(grown < large / 2, "{grown}");
    // Below that level everything counts.
    machine = Machine::new();
    assert_eq!(machine.resident_bytes(), machine.bytes());
    node.now += 1;
    node.turns(Vec::new());
}

fn report_free_space(node: &mut Node, free_bytes: u64) {
    let space = DiskSpace { total_bytes: 16 * GIB, free_bytes, half_written_bytes: 0 };
    node.turns(vec![Input::Disk(space)]);
}

#[test]
fn submits_are_rejected_when_the_next_snapshot_would_not_fit() {
    let mut node = filled(1 << 40);
    report_free_space(&mut node, 48 * MIB);
    let Reply::Refused(refusal) = node.ask(Request::SubmitJob(job(30, 10))) else {
        panic!("it was taken")
    };
    assert_eq!(refusal.code, Code::ResourceExhausted);
    assert!(refusal.message.contains("the disk of node 1 is nearly full"), "{refusal:?}");
    assert!(refusal.retry_after_ms.is_some() && !refusal.unknown);
    // A duplicate needs no space.
    let known = node.ask(Request::SubmitJob(job(20, STORED_BYTES_MIN - 1)));
    assert!(matches!(known, Reply::Submitted(it) if !it.created));
    report_free_space(&mut node, 49 * MIB);
    node.submit(30, 10);
}

/// Submits are rejected, so no new entries would trigger a snapshot that frees the space.
#[test]
fn low_disk_triggers_one_snapshot_after_jobs_are_purged() {
    let mut node = with_cancelled_jobs();
    let ids = (1..41).map(id).collect();
    assert!(matches!(node.ask(Request::PurgeJobs { ids }), Reply::Purged(_)));
    let written = node.written;
    report_free_space(&mut node, GIB);
    assert_eq!(node.written, written, "there is room");
    report_free_space(&mut node, 100 * MIB);
    pass(&mut node, 1);
    assert_eq!(node.written, written + 1);
    assert!(node.replica.snapshot_bytes() < 20 << 10);
    pass(&mut node, 300);
    assert_eq!(node.written, written + 1, "another one would give nothing back");
}

/// Finished jobs would otherwise occupy the disk for days.
/// Returns a node with 40 cancelled jobs of 1 MiB.
fn with_cancelled_jobs() -> Node {
    let mut node = Node::new(1 << 40);
    for number in 1..41 {
        node.submit(number, 1 << 20);
    }
    let cancelled = node.ask(Request::CancelJobs { ids: (1..41).map(id).collect() });
    assert!(matches!(cancelled, Reply::Cancelled(_)));
    node
}

fn pass(node: &mut Node, ticks: u64) {
    for _ in 0..ticks {
        node.now += 1;
        node.turns(Vec::new());
    }
}

#[test]
fn low_disk_purges_finished_jobs_after_a_delay() {
    let mut node = with_cancelled_jobs();
    report_free_space(&mut node, 180 * MIB);
    pass(&mut node, 150);
    assert_eq!(node.replica.machine().counts().cancelled, 40);
    pass(&mut node, 100);
    let kept = node.replica.machine().counts().cancelled;
    assert!((30..32).contains(&kept), "{kept}");
    node.submit(50, 10);
}

#[test]
fn snapshot_is_skipped_if_it_would_not_fit() {
    let mut node = Node::new(40 << 10);
    report_free_space(&mut node, 10 << 10);
    assert!(matches!(node.ask(Request::SubmitJob(job(1, 10))), Reply::Refused(_)));
    node.turns(vec![Input::Disk(DiskSpace {
        total_bytes: 16 * GIB,
        free_bytes: 49 * MIB,
        half_written_bytes: 0,
    })]);
    for number in 1..9 {
        node.submit(number, STORED_BYTES_MIN);
    }
    report_free_space(&mut node, 20 << 10);
    let written = node.written;
    let cancelled = node.ask(Request::CancelJobs { ids: (1..9).map(id).collect() });
    assert!(matches!(cancelled, Reply::Cancelled(_)));
    assert_eq!(node.written, written);
}
