//! In every interleaving of the Raft thread and the disk threads, batches complete once and in
//! order, reads complete once, a failure is its thread's last event, and all threads exit.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use raftq::raft::effects::{Persist, ReadLog};
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, SnapshotMeta};
use raftq::types::{Index, NodeId, Term};
use shuttle::rand::{Rng, thread_rng};

use crate::storage::disk::Disk;
use crate::storage::disk::memory::{Fault, Memory};
use crate::storage::identity;
use crate::storage::log::Options;
use crate::storage::threads::{Event, Storage, open_on};
use crate::{Receiver, bounded};

/// Batches per run.
const BATCHES: u64 = 4;

/// A capacity of one makes the disk threads block as often as possible.
const EVENTS_MAX: usize = 1;

const NODE: NodeId = NodeId(1);

/// An in-memory disk that uses shuttle's threads.
#[derive(Clone, Debug)]
struct ShuttleDisk(Memory);

impl Disk for ShuttleDisk {
    type File = <Memory as Disk>::File;

    fn create(&self, name: &str) -> io::Result<Self::File> {
        self.0.create(name)
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        self.0.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn make_dir(&self, name: &str) -> io::Result<()> {
        self.0.make_dir(name)
    }

    fn sync_inner(&self, name: &str) -> io::Result<()> {
        self.0.sync_inner(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }

    fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        shuttle::thread::Builder::new().name(name.into()).spawn(work).map(drop)
    }
}

/// The events received from the disk.
#[derive(Default)]
struct DiskEvents {
    persisted: u64,
    reads: BTreeMap<u64, u32>,
    snapshots: u32,
    failed: Option<String>,
}

impl DiskEvents {
    fn record(&mut self, event: Event) {
        match event {
            Event::Persisted { seq, .. } => {
                // Threads fail independently, so a batch can still become durable after a read or
                // snapshot fails.
                let by_log = self.failed.as_ref().filter(|what| is_log_failure(what));
                assert_eq!(by_log, None, "the log's failure was not its last word");
                assert_eq!(seq, self.persisted + 1, "a batch out of turn");
                self.persisted = seq;
            }
            Event::LogRead { token, .. } => *self.reads.entry(token).or_default() += 1,
            Event::Released { .. } => {}
            Event::SnapshotWritten { .. } => self.snapshots += 1,
            // Prefer the log's failure, because no batch may complete after it.
            Event::Failed { what } if is_log_failure(&what) => self.failed = Some(what),
            Event::Failed { what } => self.failed = self.failed.take().or(Some(what)),
        }
    }
}

/// Whether the failure comes from the log thread or from its handle.
fn is_log_failure(what: &str) -> bool {
    ["the log", "old log files"].iter().any(|subject| what.starts_with(subject))
}

/// Uses tiny segments, so that a separate thread creates a new one every batch or two.
fn open(disk: &Memory, is_new: bool) -> (Storage<ShuttleDisk>, Receiver<Event>, Index) {
    let disk = ShuttleDisk(disk.clone());
    let identity = if is_new { identity::make(&disk, NODE) } else { identity::load(&disk) };
    let options = Options { segment_bytes: 2048, log_keep_bytes: 0 };
    let (out, events) = bounded(EVENTS_MAX);
    let opened = open_on(disk, identity.unwrap(), None, &options, out).unwrap();
    (opened.storage, events, opened.recovered.last_index)
}

fn batch(seq: u64) -> Persist {
    let data = Bytes::from(vec![b'x'; 900]);
    let entry = Entry { index: Index(seq), term: Term(1), kind: EntryKind::Command, data };
    let hard_state = (seq == 1).then_some(HardState { term: Term(1), vote: Some(NODE) });
    Persist {
        seq,
        hard_state,
        reset: None,
        entries: vec![entry],
        commit_index: Index(seq - 1),
        healed: false,
    }
}

fn meta(index: u64) -> SnapshotMeta {
    let configuration = Configuration::default();
    SnapshotMeta { index: Index(index), term: Term(1), configuration }
}

/// Acts as the Raft thread: submits batches, reads and a snapshot until a failure occurs or
/// `batches` are submitted. Returns the read tokens.
fn act_as_raft_thread(
    storage: &Storage<ShuttleDisk>,
    events: &Receiver<Event>,
    heard: &mut DiskEvents,
    batches: u64,
) -> u64 {
    let mut tokens = 0;
    for seq in 1..=batches {
        storage.persist(batch(seq));
        if seq > 1 && thread_rng().gen_bool(0.5) {
            tokens += 1;
            let (from, to) = (Index(1), Index(seq - 1));
            storage.read_log(ReadLog { token: tokens, from, to, bytes_max: 1 << 20 }, false);
        }
        if seq == 3 {
            storage.write_snapshot(
                meta(2),
                Box::new(|each: &mut dyn FnMut(&[u8]) -> bool| assert!(each(b"record"))),
            );
        }
        if heard.snapshots > 0 {
            // Release only entries that a durable snapshot covers.
            storage.release(Index(2));
        }
        while heard.persisted < seq {
            heard.record(events.recv().unwrap());
            if heard.failed.is_some() {
                return tokens;
            }
        }
    }
    tokens
}

#[test]
fn failing_disk_reports_only_durable_writes_in_any_interleaving() {
    explore(|| {
        let disk = Memory::default();
        let (storage, events, _) = open(&disk, true);
        disk.fail_at(thread_rng().gen_range(0..4), Fault::Io);
        storage.persist(batch(1));
        drop(storage);
        // The iterator ends only when every thread has exited.
        let reported: Vec<Event> = events.iter().collect();
        let has_failed = reported.iter().any(|event| matches!(event, Event::Failed { .. }));
        let is_told = reported.iter().any(|event| matches!(event, Event::Persisted { .. }));
        assert!(has_failed || is_told, "silence");
        let (storage, events, last_index) = open(&disk.after_power_cut(), false);
        assert!(last_index == Index(1) || !is_told, "what is not durable was told");
        drop(storage);
        events.iter().for_each(drop);
    });
}

fn runs() -> usize {
    let asked = std::env::var("RAFTQ_SCHEDULES").ok().and_then(|text| text.parse().ok());
    asked.unwrap_or(300)
}

fn explore(body: impl Fn() + Send + Sync + 'static) {
    shuttle::check_random(body, runs());
}

#[test]
fn each_disk_request_gets_one_response_in_any_interleaving() {
    explore(|| {
        let disk = Memory::default();
        let (storage, events, _) = open(&disk, true);
        let mut heard = DiskEvents::default();
        let tokens = act_as_raft_thread(&storage, &events, &mut heard, BATCHES);
        drop(storage);
        // The iterator ends only when every thread has exited.
        events.iter().for_each(|event| heard.record(event));
        assert_eq!(heard.failed, None);
        assert_eq!(heard.persisted, BATCHES);
        assert_eq!(heard.snapshots, 1);
        assert_eq!(heard.reads, (1..=tokens).map(|token| (token, 1)).collect(), "each read once");
    });
}

#[test]
fn shutdown_stops_all_threads_in_any_interleaving() {
    explore(|| {
        let disk = Memory::default();
        let (storage, events, _) = open(&disk, true);
        let mut heard = DiskEvents::default();
        let batches = thread_rng().gen_range(0..=BATCHES);
        act_as_raft_thread(&storage, &events, &mut heard, batches);
        // Shut down in random order with one request of each kind in flight. Shuttle detects
        // deadlocks.
        storage.persist(batch(batches + 1));
        let (from, to) = (Index(1), Index(1));
        storage.read_log(ReadLog { token: 9, from, to, bytes_max: 1 }, false);
        if thread_rng().gen_bool(0.5) {
            drop(events);
            drop(storage);
        } else {
            drop(storage);
            drop(events);
        }
    });
}

#[test]
fn failing_disk_keeps_acknowledged_writes_in_any_interleaving() {
    explore(|| {
        let disk = Memory::default();
        let (storage, events, _) = open(&disk, true);
        disk.fail_at(disk.calls() + thread_rng().gen_range(1..20), Fault::Io);
        let mut heard = DiskEvents::default();
        act_as_raft_thread(&storage, &events, &mut heard, BATCHES);
        drop(storage);
        events.iter().for_each(|event| heard.record(event));
        assert!(heard.failed.is_some() || heard.persisted == BATCHES, "silence");
        // Everything that was acknowledged is durable.
        let (storage, events, last_index) = open(&disk.after_power_cut(), false);
        assert!(last_index.0 >= heard.persisted, "{last_index} of {}", heard.persisted);
        drop(storage);
        events.iter().for_each(drop);
    });
}
