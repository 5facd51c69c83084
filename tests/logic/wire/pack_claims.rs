//! Counts and lengths are untrusted: inflated ones are rejected, and accurate ones are accepted.

use bytes::Bytes;
use raftq::jobs::intake::Intake;
use raftq::jobs::job::{JobView, Status};
use raftq::jobs::output_layout::Layout;
use raftq::msgpack::PackError;
use raftq::msgpack::unpack::{ALLOWANCE_BYTES, List, Structs, unpack};
use raftq::storage::disk::memory::Memory;
use raftq::storage::disk::{Disk, DiskFile};
use raftq::storage::snapshot::file::{read_head, scan};
use raftq::types::{Fence, Index, JobId, Millis, QueueName, Term};
use raftq::wire::frame::Frame;
use raftq::wire::kind;
use raftq::wire::message::{
    ATOMIC_JOBS_MAX, BATCH_UPDATES_MAX, Code, HELD_MAX, LIST_JOBS_MAX, LIST_QUEUES_MAX, LogLine,
    QueueView, Refusal, Reply, Submitted, WAIT_JOBS_MAX, Withdrawn,
};
use raftq::wire::request::LIST_LOG_MAX;
use serde::de::{Deserialize, Deserializer, SeqAccess, Visitor};

/// An element that takes 64 bytes in memory and one byte on the wire.
#[derive(Debug, serde::Deserialize, PartialEq)]
#[serde(from = "u8")]
struct Large([u64; 8]);

impl From<u8> for Large {
    fn from(byte: u8) -> Self {
        Self([byte.into(); 8])
    }
}

/// The size hint that a list received before each element.
#[derive(Debug)]
struct Hints(Vec<usize>);

impl<'de> Deserialize<'de> for Hints {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct HintVisitor;
        impl<'de> Visitor<'de> for HintVisitor {
            type Value = Hints;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a list")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Hints, A::Error> {
                let mut hints = vec![seq.size_hint().unwrap_or(0)];
                while let Some(_element) = seq.next_element::<u8>()? {
                    hints.push(seq.size_hint().unwrap_or(0));
                }
                Ok(Hints(hints))
            }
        }
        deserializer.deserialize_seq(HintVisitor)
    }
}

/// Encodes an array of `count` ones.
fn ones(count: u32) -> Vec<u8> {
    let mut bytes = vec![0xdd];
    bytes.extend(count.to_be_bytes());
    bytes.resize(5 + count as usize, 1);
    bytes
}

#[test]
fn lists_that_expand_beyond_the_memory_allowance_are_rejected() {
    let fits = u32::try_from(ALLOWANCE_BYTES / 64).unwrap();
    let List(read) = unpack::<List<Large>>(&ones(fits), Structs::Named).unwrap();
    assert_eq!(read.len(), fits as usize);
    let refused = unpack::<List<Large>>(&ones(100_000), Structs::Named).unwrap_err();
    assert!(refused.to_string().contains("a list of 100000 elements"), "{refused}");
    // The unused capacity of a growing vector counts toward the limit.
    assert!(unpack::<Vec<Large>>(&ones(fits / 2), Structs::Named).is_ok());
    assert!(unpack::<Vec<Large>>(&ones(fits + 100), Structs::Named).is_err());
}

#[test]
fn long_id_list_decodes_within_the_allocation_limit() {
    let ids: Vec<JobId> = vec![JobId([7; 16]); 100_000];
    let bytes = rmp_serde::to_vec(&ids).unwrap();
    assert_eq!(unpack::<List<JobId>>(&bytes, Structs::Named).unwrap().0, ids);
}

#[test]
fn claimed_list_length_causes_no_preallocation() {
    let mut bytes = rmp_serde::to_vec(&[JobId([7; 16])]).unwrap();
    bytes.splice(..1, [0xdd, 0, 1, 0x86, 0xa0]);
    bytes.resize(bytes.len() + 99_999, 0);
    let hints = unpack::<Hints>(&ones(100_000), Structs::Named).unwrap();
    assert_eq!(hints.0.len(), 100_001);
    assert!(hints.0.iter().all(|hint| *hint <= 8), "{:?}", hints.0.iter().max());
    assert!(unpack::<List<JobId>>(&bytes, Structs::Named).is_err());
}

#[test]
fn type_error_for_a_huge_string_is_short() {
    let mut bytes = vec![0xdb, 0, 0x10, 0, 0];
    bytes.resize(5 + (1 << 20), 1);
    let refused = unpack::<u64>(&bytes, Structs::Named).unwrap_err().to_string();
    assert!(refused.len() < 1024, "{} bytes", refused.len());
    assert!(refused.contains("string"), "{refused}");
}

#[test]
fn tuple_length_must_match() {
    assert_eq!(unpack::<(u8, u8)>(b"\x92\x01\x02", Structs::Named), Ok((1, 2)));
    assert!(unpack::<(u8, u8)>(b"\x91\x01", Structs::Named).is_err());
    let longer = unpack::<(u8, u8)>(b"\x93\x01\x02\x03", Structs::Named);
    assert!(matches!(longer, Err(PackError::Mismatch(_))), "{longer:?}");
    assert_eq!(unpack::<u8>(b"\x01\x02", Structs::Named), Err(PackError::Trailing(1)));
}

/// The job with the smallest encoding.
fn minimal_job(queue: QueueName) -> JobView {
    JobView {
        id: JobId([7; 16]),
        queue,
        status: Status::Failed,
        attempt: 0,
        worker: None,
        fence: None,
        exit_code: None,
        output: Bytes::new(),
        output_cut: false,
        error: None,
        created_ms: Millis(0),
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
        body: None,
        layout: Layout::NONE,
        record: None,
    }
}

#[test]
fn longest_lists_of_minimal_responses_are_accepted() {
    let no = || Refusal::new(Code::NotFound, "");
    let name = QueueName::new("q").unwrap();
    let job = minimal_job(name.clone());
    let queue = QueueView {
        name,
        pending: 0,
        held: 0,
        running: 0,
        completed: 0,
        failed: 0,
        cancelled: 0,
        paused_ms: None,
        draining_ms: None,
        limit: None,
        rate: None,
        retain: None,
    };
    let submitted = Submitted { id: JobId([7; 16]), created: true, index: None };
    let line = LogLine {
        index: Index(1),
        term: Term(1),
        kind: "noop".into(),
        bytes: 0,
        now_ms: Millis(0),
        summary: String::new(),
    };
    let withdrawn = vec![Withdrawn { fence: Fence::new(Index(0), 0), status: None }; HELD_MAX];
    for reply in [
        Reply::Retried(vec![Ok(()); WAIT_JOBS_MAX]),
        Reply::Purged(vec![Ok(()); WAIT_JOBS_MAX]),
        Reply::Purged(vec![Err(no()); WAIT_JOBS_MAX]),
        Reply::Cancelled(vec![Ok(Status::Failed); WAIT_JOBS_MAX]),
        Reply::Waited(vec![Err(no()); WAIT_JOBS_MAX]),
        Reply::Waited(vec![Ok(job.clone()); WAIT_JOBS_MAX]),
        Reply::Updated(vec![Ok(()); BATCH_UPDATES_MAX]),
        Reply::SubmittedBatch(vec![Ok(submitted); ATOMIC_JOBS_MAX]),
        Reply::Jobs { jobs: vec![job; LIST_JOBS_MAX], more: true, after: None },
        Reply::Queues { queues: vec![queue; LIST_QUEUES_MAX], more: true },
        Reply::Log(vec![line; LIST_LOG_MAX as usize]),
        Reply::HeartbeatAck { term: Term(1), intake: Intake::Open, withdrawn },
    ] {
        let read = Reply::from_frame(&reply.to_frame(1));
        assert!(read.as_ref() == Ok(&reply), "kind {:#04x}: {:?}", reply.kind(), read.err());
    }
    // A real server never sends 100,000 five-byte results.
    let mut body = b"\x81\xa7results\xdd\x00\x01\x86\xa0".to_vec();
    for _ in 0..100_000 {
        body.extend(b"\x81\xa2ok\x80");
    }
    let refused = Reply::from_frame(&Frame::new(kind::UPDATED, 1, body.into())).unwrap_err();
    assert!(refused.to_string().contains("100000 results"), "{refused}");
}

#[test]
fn snapshot_record_longer_than_its_file_is_rejected() {
    let disk = Memory::default();
    let mut bytes = b"head".to_vec();
    bytes.extend((15_u32 << 20).to_le_bytes());
    bytes.resize(100, 0);
    let file = disk.create("snap").unwrap();
    file.write_at(&bytes, 0).unwrap();
    let refused = scan(&file, "snap", 4, None, &mut |_| Ok(())).unwrap_err();
    assert!(refused.to_string().contains("a record has an invalid length"), "{refused}");
    assert!(read_head(&file, "snap").is_err());
}
