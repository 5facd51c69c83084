//! A real data directory: creation, locking, validation and the disk threads.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use raftq::queue::payload_store::Placed;
use raftq::raft::effects::{Persist, ReadLog};
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, SnapshotMeta};
use raftq::storage::error::OpenError;
use raftq::storage::healing;
use raftq::storage::log::Options;
use raftq::storage::threads::{Event, Opened, Recovered, Storage, open};
use raftq::types::{DirId, Index, NodeId, Term};

use crate::support::disk_events::{last_events, next_event};

const NODE: NodeId = NodeId(3);

/// A temporary directory that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("raftq-{}-{name}", std::process::id()));
        let _left_over = fs::remove_dir_all(&path);
        fs::create_dir(&path).unwrap();
        Self(path)
    }

    fn data(&self) -> PathBuf {
        self.0.join("data")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _gone = fs::remove_dir_all(&self.0);
    }
}

fn options() -> Options {
    Options { segment_bytes: 2000, log_keep_bytes: 0 }
}

/// An open directory. Dropping it does not wait for its threads; [`Node::stop`] does.
struct Node {
    storage: Storage,
    events: Receiver<Event>,
    recovered: Recovered,
}

impl Node {
    fn try_start(path: &Path, node: NodeId) -> Result<Self, OpenError> {
        let (out, events) = bounded(64);
        let Opened { storage, recovered } = open(path, node, &options(), out)?;
        Ok(Self { storage, events, recovered })
    }

    fn start(path: &Path) -> Self {
        Self::try_start(path, NODE).unwrap()
    }

    /// Drops the handle and waits for all threads to exit.
    fn stop(self) {
        drop(self.storage);
        for event in last_events(&self.events) {
            assert!(!matches!(event, Event::Failed { .. }), "{event:?}");
        }
    }

    fn persist(&self, batch: Persist) {
        let wanted = batch.seq;
        self.storage.persist(batch);
        let event = next_event(&self.events);
        assert!(matches!(event, Event::Persisted { seq, .. } if seq == wanted), "{event:?}");
    }

    fn fill(&self, count: u64) {
        for index in 1..=count {
            self.persist(batch(index, vec![entry(index)]));
        }
    }
}

fn refusal(path: &Path, node: NodeId) -> OpenError {
    match Node::try_start(path, node) {
        Ok(_) => panic!("{} was opened", path.display()),
        Err(error) => error,
    }
}

fn entry(index: u64) -> Entry {
    Entry {
        index: Index(index),
        term: Term(2),
        kind: EntryKind::Command,
        data: Bytes::from(format!("entry {index}, {}", "y".repeat(80))),
    }
}

fn batch(seq: u64, entries: Vec<Entry>) -> Persist {
    Persist { seq, entries, ..Persist::default() }
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta { index: Index(index), term: Term(2), configuration: Configuration::default() }
}

fn files(path: &Path, start: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = entries
        .filter(|path| path.file_name().unwrap().to_string_lossy().starts_with(start))
        .collect();
    files.sort();
    files
}

#[test]
fn new_directory_gets_a_unique_persistent_id() {
    let scratch = Scratch::new("identity");
    let first = Node::start(&scratch.data());
    let dir = first.recovered.dir;
    assert_ne!(dir, DirId::default());
    assert_eq!((first.recovered.first_index, first.recovered.last_index), (Index(1), Index(0)));
    first.stop();
    let again = Node::start(&scratch.data());
    assert_eq!(again.recovered.dir, dir);
    again.stop();
    let other = Node::start(&scratch.0.join("other"));
    assert_ne!(other.recovered.dir, dir);
    other.stop();
}

#[test]
fn directory_is_locked_while_open() {
    let scratch = Scratch::new("lock");
    let first = Node::start(&scratch.data());
    assert!(matches!(refusal(&scratch.data(), NODE), OpenError::InUse(_)));
    // The first node is unaffected.
    first.fill(3);
    first.stop();
    let second = Node::start(&scratch.data());
    assert_eq!(second.recovered.last_index, Index(3));
    second.stop();
}

#[test]
fn foreign_directories_are_rejected_and_unchanged() {
    let scratch = Scratch::new("foreign");
    let no_parent = scratch.0.join("no/where");
    assert!(matches!(refusal(&no_parent, NODE), OpenError::NoParent(_)));
    // An inaccessible directory must not be reported as missing.
    let unseen = scratch.0.join("x".repeat(300)).join("data");
    assert!(matches!(refusal(&unseen, NODE), OpenError::Io { .. }));
    fs::write(scratch.0.join("diary.txt"), "dear diary").unwrap();
    assert!(matches!(refusal(&scratch.0, NODE), OpenError::Foreign(_)));
    assert_eq!(files(&scratch.0, "").len(), 1);
    assert!(matches!(refusal(&scratch.0.join("diary.txt"), NODE), OpenError::Io { .. }));
    Node::start(&scratch.data()).stop();
    let told = refusal(&scratch.data(), NodeId(4));
    assert!(matches!(told, OpenError::OtherNode { owner: NODE, .. }), "{told}");
    let fresh = scratch.0.join("fresh");
    fs::create_dir(&fresh).unwrap();
    Node::start(&fresh).stop();
}

#[test]
fn any_identity_corruption_is_rejected() {
    let scratch = Scratch::new("damaged-identity");
    Node::start(&scratch.data()).stop();
    let file = scratch.data().join("identity");
    let whole = fs::read(&file).unwrap();
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 0x10;
        }
        fs::write(&file, &bytes).unwrap();
        assert!(matches!(refusal(&scratch.data(), NODE), OpenError::Identity { .. }), "byte {at}");
        fs::write(&file, whole.get(..at).unwrap()).unwrap();
        assert!(
            matches!(refusal(&scratch.data(), NODE), OpenError::Identity { .. }),
            "cut at {at}"
        );
    }
    fs::remove_file(&file).unwrap();
    assert!(matches!(refusal(&scratch.data(), NODE), OpenError::Foreign(_)));
    fs::write(&file, &whole).unwrap();
    Node::start(&scratch.data()).stop();
}

/// Records in an older format would be ignored, so the log would appear empty.
#[test]
fn older_directory_format_is_rejected_and_unchanged() {
    let scratch = Scratch::new("earlier-format");
    Node::start(&scratch.data()).stop();
    let file = scratch.data().join("identity");
    let now = fs::read(&file).unwrap();
    let at = now.windows(6).position(|window| window == b"format").unwrap() + 6;
    for format in [1, 2] {
        let mut earlier = now.clone();
        *earlier.get_mut(at).unwrap() = format;
        let sum = crc32fast::hash(earlier.get(4..).unwrap());
        earlier.splice(..4, sum.to_le_bytes());
        fs::write(&file, &earlier).unwrap();
        let told = refusal(&scratch.data(), NODE);
        assert!(matches!(told, OpenError::Version(told) if told == u32::from(format)), "{told}");
        assert!(!told.can_heal());
        let (out, _events) = bounded(64);
        let healed = healing::open(&scratch.data(), NODE, &options(), out);
        assert!(matches!(healed, Err(OpenError::Version(_))), "{healed:?}");
        assert_eq!(fs::read(&file).unwrap(), earlier);
    }
    fs::write(&file, &now).unwrap();
    Node::start(&scratch.data()).stop();
}

/// A node that lost its log has also lost its votes, so it must not start as a new node.
#[test]
fn missing_log_is_not_treated_as_a_new_directory() {
    let scratch = Scratch::new("no-log");
    let node = Node::start(&scratch.data());
    let mut vote = batch(1, Vec::new());
    vote.hard_state = Some(HardState { term: Term(7), vote: Some(NodeId(1)) });
    node.persist(vote);
    node.stop();
    let segments = files(&scratch.data(), "log-");
    let first = segments.first().unwrap();
    let bytes = fs::read(first).unwrap();
    // Three cases: the segment is removed, is removed with the preallocated next one, or is zeroed.
    fs::remove_file(first).unwrap();
    assert!(matches!(refusal(&scratch.data(), NODE), OpenError::NoLog));
    for other in segments.iter().skip(1) {
        fs::remove_file(other).unwrap();
    }
    assert!(matches!(refusal(&scratch.data(), NODE), OpenError::NoLog));
    fs::write(first, vec![0; bytes.len()]).unwrap();
    assert!(matches!(refusal(&scratch.data(), NODE), OpenError::NoLog));
    fs::write(first, &bytes).unwrap();
    let node = Node::start(&scratch.data());
    assert_eq!(node.recovered.hard_state.term, Term(7));
    node.stop();
}

#[test]
fn missing_log_segment_is_detected_at_startup() {
    let scratch = Scratch::new("removed");
    let node = Node::start(&scratch.data());
    node.fill(60);
    node.stop();
    let segments = files(&scratch.data(), "log-");
    assert!(segments.len() > 4, "{segments:?}");
    // The last segment is preallocated, so the one before it has the newest records.
    for file in segments.iter().rev().skip(1) {
        let aside = scratch.0.join("aside");
        fs::rename(file, &aside).unwrap();
        let told = refusal(&scratch.data(), NODE);
        let fits = matches!(told, OpenError::Contradiction(_) | OpenError::Gap { .. });
        assert!(fits, "{}: {told}", file.display());
        fs::rename(&aside, file).unwrap();
    }
    let node = Node::start(&scratch.data());
    assert_eq!(node.recovered.last_index, Index(60));
    node.stop();
}

#[test]
fn missing_final_log_segments_are_rejected() {
    let scratch = Scratch::new("tail");
    let node = Node::start(&scratch.data());
    node.fill(60);
    node.stop();
    let mut segments = files(&scratch.data(), "log-");
    fs::remove_file(segments.pop().unwrap()).unwrap();
    for file in segments.iter().skip(1).rev() {
        fs::remove_file(file).unwrap();
        let error = refusal(&scratch.data(), NODE);
        assert!(error.can_heal() && error.to_string().contains("end of the log"), "{error}");
    }
}

/// An earlier version, or a crash, leaves an identity that does not name the newest segment.
#[test]
fn identity_file_naming_an_older_segment_is_accepted_and_updated() {
    let scratch = Scratch::new("lagging-identity");
    let node = Node::start(&scratch.data());
    let identity = fs::read(scratch.data().join("identity")).unwrap();
    node.fill(60);
    node.stop();
    fs::write(scratch.data().join("identity"), identity).unwrap();
    let node = Node::start(&scratch.data());
    assert_eq!(node.recovered.last_index, Index(60));
    node.stop();
    files(&scratch.data(), "log-").iter().rev().take(2).for_each(|it| fs::remove_file(it).unwrap());
    assert!(refusal(&scratch.data(), NODE).is_damage());
}

#[test]
fn log_and_snapshot_survive_compaction_and_restart() {
    let scratch = Scratch::new("handle");
    let node = Node::start(&scratch.data());
    let mut vote = batch(0, Vec::new());
    vote.hard_state = Some(HardState { term: Term(2), vote: Some(NodeId(5)) });
    node.persist(vote);
    node.fill(60);
    let before = node.storage.log_bytes();
    assert!(before > 60 * 100, "{before}");
    assert_eq!(node.storage.stats().syncs.load(std::sync::atomic::Ordering::Relaxed), 61);

    let read = ReadLog { token: 9, from: Index(5), to: Index(50), bytes_max: 1 << 20 };
    node.storage.read_log(read, false);
    match next_event(&node.events) {
        Event::LogRead { token: 9, result: Ok(found) } => {
            assert_eq!(found, (5..=50).map(entry).collect::<Vec<_>>());
        }
        event => panic!("{event:?}"),
    }

    // The image is dropped on the thread that wrote it.
    struct Image(mpsc::Sender<Option<String>>);
    impl Drop for Image {
        fn drop(&mut self) {
            let thread = std::thread::current().name().map(String::from);
            let _nobody_hears = self.0.send(thread);
        }
    }
    let (dropped, drops) = mpsc::channel();
    let image = Image(dropped);
    let source = move |each: &mut dyn FnMut(&[u8]) -> bool| {
        let held = &image;
        assert!(each(b"one") && each(b"two"));
        let _still = held;
    };
    node.storage.write_snapshot(meta(40), Box::new(source));
    let event = next_event(&node.events);
    assert!(matches!(&event, Event::SnapshotWritten { meta, .. } if meta.index == Index(40)));
    assert_eq!(drops.recv().unwrap().as_deref(), Some("disk-snapshot"));

    node.storage.release(Index(40));
    let first = match next_event(&node.events) {
        Event::Released { first_index } => first_index,
        event => panic!("{event:?}"),
    };
    assert!(first > Index(10) && first <= Index(41), "{first}");
    assert!(node.storage.log_bytes() < before);
    node.storage.read_log(ReadLog { token: 10, ..read }, false);
    let event = next_event(&node.events);
    let gone = matches!(&event, Event::LogRead { token: 10, result: Err(gone) } if gone.first_index == first);
    assert!(gone, "{event:?}");
    node.stop();

    let node = Node::start(&scratch.data());
    let state = node.recovered.hard_state;
    assert_eq!(state, HardState { term: Term(2), vote: Some(NodeId(5)) });
    assert_eq!((node.recovered.first_index, node.recovered.last_index), (first, Index(60)));
    let mut records = Vec::new();
    let mut push = |record: &Placed<'_>| {
        records.push(record.to_vec());
        Ok(())
    };
    let loaded = node.storage.snapshots().load(node.storage.log_first(), &mut push).unwrap();
    assert_eq!(loaded, Some(meta(40)));
    assert_eq!(records, [b"one", b"two"]);
    node.stop();
}

#[test]
fn compacted_log_without_its_snapshot_is_rejected() {
    let scratch = Scratch::new("gap");
    let node = Node::start(&scratch.data());
    node.fill(60);
    node.storage.write_snapshot(
        meta(50),
        Box::new(|each: &mut dyn FnMut(&[u8]) -> bool| assert!(each(b"all"))),
    );
    assert!(matches!(next_event(&node.events), Event::SnapshotWritten { .. }));
    node.storage.release(Index(50));
    assert!(matches!(next_event(&node.events), Event::Released { .. }));
    node.stop();
    for snapshot in files(&scratch.data(), "snap-") {
        fs::remove_file(snapshot).unwrap();
    }
    assert!(matches!(refusal(&scratch.data(), NODE), OpenError::Gap { .. }));
}
