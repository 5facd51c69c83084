//! Every message survives a round trip, every response fits its frame, and malicious bodies are
//! rejected without a panic or a large allocation.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use raftq::jobs::bulk::UpdateTarget;
use raftq::jobs::command::{Release, StatusUpdate};
use raftq::jobs::job::attempt::{Attempt, JobDetails};
use raftq::jobs::job::{Body, JobView, NewJob, Serves, Status, Verdict};
use raftq::jobs::options::Tags;
use raftq::jobs::output_layout::Layout;
use raftq::msgpack;
use raftq::msgpack::PackError;
use raftq::raft::message::{Entry, EntryKind, Message};
use raftq::types::{
    ClusterId, DirId, Fence, Incarnation, Index, JobId, Millis, NodeId, QueueName, Term, WorkerId,
};
use raftq::wire::error::WireError;
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, HELLO_BYTES_MAX};
use raftq::wire::hello::{Greeting, Reject};
use raftq::wire::hello::{Hello, Welcome};
use raftq::wire::kind;
use raftq::wire::message::{
    ATOMIC_JOBS_MAX, BATCH_JOBS_MAX, BATCH_UPDATES_MAX, Code, Filter, LIST_JOBS_MAX, LeaderHint,
    RESERVE_JOBS_MAX, Refusal, Reply, Request, Submitted, WAIT_JOBS_MAX, WAIT_MS_MAX, WorkerView,
};
use raftq::wire::peer::PeerMessage;
use raftq::wire::peer::bulk::{BulkMessage, CHUNK_BYTES};
use raftq::wire::peer::{ENTRIES_MAX, SLICE_BYTES_MIN};
use raftq::wire::request::{self, LIST_LOG_MAX, job_bytes_max, update_bytes_max};

use super::strategies::{any_message, new_job, update};
use crate::support::samples::{Any, samples, wire};

/// Decodes a frame with every decoder. None may panic.
fn decode_as_every_kind(frame: &Frame) {
    let read: [Result<(), WireError>; 8] = [
        Hello::from_frame(frame).map(drop),
        Welcome::from_frame(frame).map(drop),
        Reject::from_frame(frame).map(drop),
        Greeting::from_frame(frame).map(drop),
        Request::from_frame(frame).map(drop),
        Reply::from_frame(frame).map(drop),
        PeerMessage::from_frame(frame).map(drop),
        BulkMessage::from_frame(frame).map(drop),
    ];
    assert!(read.iter().any(Result::is_err), "one frame cannot be of every kind");
}

proptest! {
    #[test]
    fn every_message_round_trips(message in any_message(), corr in any::<u32>()) {
        let frame = message.to_frame(corr);
        prop_assert_eq!(Any::from_frame(&frame), Ok(message));
    }

    #[test]
    fn random_bodies_cause_no_panic(
        at in 0..kind::ALL.len(),
        noise in vec(any::<u8>(), 0..300),
        flags in any::<u8>(),
    ) {
        let frame = Frame { kind: kind::ALL[at].0, flags: flags & 1, group: 0, corr: 1, body: noise.into() };
        decode_as_every_kind(&frame);
    }

    /// Nearly valid input reaches deeper into the decoders than noise does.
    #[test]
    fn corrupted_messages_cause_no_panic(
        at in any::<prop::sample::Index>(),
        hits in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let samples = samples();
        let (_, corr, message) = &samples[at.index(samples.len())];
        let mut frame = message.to_frame(*corr);
        if frame.body.is_empty() {
            return Ok(());
        }
        let mut body = frame.body.to_vec();
        for (place, byte) in hits {
            let place = place.index(body.len());
            body[place] = byte;
        }
        frame.body = body.clone().into();
        decode_as_every_kind(&frame);
        body.truncate(cut.index(body.len()));
        frame.body = body.into();
        decode_as_every_kind(&frame);
    }

    #[test]
    fn msgpack_skip_accepts_whatever_scan_accepts(noise in vec(any::<u8>(), 0..200)) {
        let mut reader = msgpack::Reader::new(&noise);
        let skipped = reader.skip().and_then(|()| reader.finish());
        if msgpack::scan(&noise).is_ok() {
            prop_assert_eq!(skipped, Ok(()));
        }
    }

    #[test]
    fn batch_size_estimates_are_upper_bounds(job in new_job(), update in update()) {
        let one = |request: Request| request.to_frame(1).body.len();
        let empty = one(Request::SubmitBatch(Vec::new()));
        let (job_bytes, update_bytes) = (job_bytes_max(&job), update_bytes_max(&update));
        prop_assert!(one(Request::SubmitBatch(vec![job])) - empty <= job_bytes);
        let empty = one(Request::BatchUpdateJobStatus(Vec::new()));
        prop_assert!(one(Request::BatchUpdateJobStatus(vec![update.into()])) - empty <= update_bytes);
    }
}

fn job(id: u8, output: usize, body: Option<Body>) -> JobView {
    JobView {
        id: JobId([id; 16]),
        queue: QueueName::default(),
        status: Status::Completed,
        attempt: 1,
        worker: None,
        fence: None,
        exit_code: Some(0),
        output: vec![b'x'; output].into(),
        output_cut: true,
        error: None,
        created_ms: Millis(1),
        started_ms: None,
        finished_ms: Some(Millis(2)),
        options: None,
        held_ms: None,
        progress: None,
        waits_for: 0,
        preview: None,
        members: None,
        interrupted: 0,
        past: Vec::new(),
        body,
        layout: Layout::NONE,
        record: None,
    }
}

fn round_trip(reply: &Reply) -> Reply {
    let frame = reply.to_frame(9);
    assert!(frame.body.len() <= BODY_BYTES_MAX, "{} bytes", frame.body.len());
    Reply::from_frame(&frame).expect("our own reply")
}

#[test]
fn oversized_page_is_truncated_and_flagged() {
    let jobs: Vec<JobView> =
        (0..1000_u16).map(|n| job(n.to_be_bytes()[1], 16 << 10, None)).collect();
    let long = Reply::Jobs { jobs: jobs.clone(), more: false, after: Some(JobId([0xff; 16])) };
    let Reply::Jobs { jobs: read, more, after } = round_trip(&long) else { panic!("a page") };
    assert!(more && read.len() > 200 && read.len() < 1000, "{} jobs", read.len());
    assert_eq!(read, jobs[..read.len()]);
    assert_eq!(after, read.last().map(|job| job.id), "it goes on where it was cut");
    // Adding the read index does not change the truncation.
    let index = Index(1 << 60);
    let Reply::ReadAt { index: told, reply } =
        round_trip(&Reply::ReadAt { index, reply: Box::new(long) })
    else {
        panic!("a read")
    };
    assert_eq!((told, *reply), (index, Reply::Jobs { jobs: read, more, after }));
    let small = Reply::Jobs { jobs: jobs[..9].to_vec(), more: false, after: None };
    assert_eq!(round_trip(&small), small);
}

#[test]
fn oversized_reserve_response_keeps_the_lowest_fences() {
    let assignment = |fence| Attempt {
        id: JobId([1; 16]),
        queue: QueueName::default(),
        attempt: 1,
        fence: Fence(fence),
        timeout_ms: None,
        body: Body::Payload(vec![0; 1 << 20].into()),
        setup: None,
        details: JobDetails::NONE,
        clean: false,
    };
    let Reply::Reserved(read) =
        round_trip(&Reply::Reserved((1..=8).rev().map(assignment).collect()))
    else {
        panic!("jobs")
    };
    let fences: Vec<u64> = read.iter().map(|job| job.fence.0).collect();
    assert_eq!(fences, [1, 2, 3], "a later RESERVE after 3 gets the rest");
}

#[test]
fn oversized_wait_response_replaces_excess_jobs_with_errors() {
    let body = Some(Body::Payload(vec![0; 1 << 20].into()));
    let jobs: Vec<Result<JobView, Refusal>> =
        (0..1024_u16).map(|n| Ok(job(n.to_be_bytes()[1], 16 << 10, body.clone()))).collect();
    let Reply::Waited(read) = round_trip(&Reply::Waited(jobs)) else { panic!("results") };
    assert_eq!(read.len(), 1024);
    let fit = read.iter().take_while(|result| result.is_ok()).count();
    assert!(fit > 100, "only {fit} fit");
    for (at, result) in read.iter().enumerate() {
        match result {
            Ok(job) => assert!(job.body.is_none() && usize::from(job.id.0[0]) == at % 256),
            Err(refusal) => assert_eq!(refusal.code, Code::ResourceExhausted),
        }
    }
}

#[test]
fn largest_batch_of_longest_errors_fits_a_frame() {
    let refusal = Refusal {
        retry_after_ms: Some(u64::MAX),
        ..Refusal::new(Code::InvalidArgument, "é".repeat(9000))
    };
    let Reply::SubmittedBatch(read) =
        round_trip(&Reply::SubmittedBatch(vec![Err(refusal); BATCH_JOBS_MAX]))
    else {
        panic!("results")
    };
    assert_eq!(read.len(), BATCH_JOBS_MAX);
    let message = &read[0].as_ref().expect_err("a refusal").message;
    assert_eq!(message.len(), 512, "cut at a whole character");
    let taken = Ok(Submitted { id: JobId::default(), created: true, index: None });
    let all = Reply::SubmittedBatch(vec![taken; ATOMIC_JOBS_MAX]);
    assert_eq!(round_trip(&all), all);
}

#[test]
fn oversized_response_that_cannot_be_truncated_becomes_an_error() {
    let queues: Vec<QueueName> =
        (0..64).map(|n| QueueName::new(&format!("{n:064}")).expect("a name")).collect();
    let worker = |n: u64| WorkerView {
        id: WorkerId::built_in(NodeId(n)),
        incarnation: Incarnation(n),
        serves: Serves::Payloads(queues.clone()),
        tags: Tags::default(),
        slots: 1,
        running: 0,
        state: "live".into(),
        registered_ms: Millis(0),
        intake: raftq::jobs::intake::Intake::Open,
    };
    let Reply::Refused(refusal) = round_trip(&Reply::Workers((0..2000).map(worker).collect()))
    else {
        panic!("a refusal")
    };
    assert_eq!((refusal.code, refusal.unknown), (Code::ResourceExhausted, false));
}

#[test]
fn lists_are_accepted_at_their_limit_and_rejected_above() {
    let ids = |count| vec![JobId::default(); count];
    let jobs = |count| {
        let job = NewJob {
            id: JobId::default(),
            queue: QueueName::default(),
            body: Body::Payload(Bytes::new()),
            options: None,
        };
        vec![job; count]
    };
    let new = |count| Request::SubmitBatch(jobs(count));
    let together = |count| Request::SubmitAtomic(jobs(count));
    let update = StatusUpdate {
        job: JobId::default(),
        fence: Fence(1),
        verdict: Verdict {
            completed: true,
            exit_code: None,
            output: Bytes::new(),
            output_cut: false,
            error: None,
            layout: Layout::NONE,
        },
    };
    let updates = |count| Request::BatchUpdateJobStatus(vec![update.clone().into(); count]);
    let wait = |count| Request::WaitJobs { ids: ids(count), wait_ms: 0 };
    let release = |count| {
        Request::ReleaseJobs(Release {
            worker: WorkerId::built_in(NodeId(1)),
            incarnation: Incarnation(1),
            jobs: vec![(JobId::default(), Fence(1)); count],
            leaving: false,
        })
    };
    let correct = |count| Request::UpdateJobs {
        ids: ids(count),
        options: serde_json::from_str(r#"{"priority": 1}"#).unwrap(),
        target: UpdateTarget::Pending,
    };
    let bounds: [(&dyn Fn(usize) -> Request, usize); 7] = [
        (&correct, BATCH_JOBS_MAX),
        (&new, BATCH_JOBS_MAX),
        (&together, ATOMIC_JOBS_MAX),
        (&updates, BATCH_UPDATES_MAX),
        (&wait, WAIT_JOBS_MAX),
        (&|count| Request::CancelJobs { ids: ids(count) }, WAIT_JOBS_MAX),
        (&release, request::RELEASE_JOBS_MAX),
    ];
    for (make, max) in bounds {
        assert_eq!(Request::from_frame(&make(max).to_frame(1)), Ok(make(max)));
        let refused = Request::from_frame(&make(max + 1).to_frame(1));
        assert!(
            matches!(&refused, Err(WireError::TooMany { count, max: bound, .. }) if *count == max + 1 && *bound == max),
            "{refused:?}"
        );
    }
}

#[test]
fn excessive_page_sizes_and_wait_times_are_clamped_when_decoded() {
    let lowered = |request: Request| Request::from_frame(&request.to_frame(1)).expect("a request");
    let worker = WorkerId::built_in(NodeId(1));
    let incarnation = Incarnation(1);
    let ask =
        Request::Reserve { worker, incarnation, after: Fence(0), max: u32::MAX, wait_ms: u64::MAX };
    assert!(matches!(lowered(ask), Request::Reserve { max, wait_ms, .. }
        if max as usize == RESERVE_JOBS_MAX && wait_ms == WAIT_MS_MAX));
    let list = Request::ListJobs(Box::new(Filter { limit: u32::MAX, ..Filter::default() }));
    assert!(
        matches!(lowered(list), Request::ListJobs(filter) if filter.limit as usize == LIST_JOBS_MAX)
    );
    let log = Request::ListLog { from: Index(1), limit: u32::MAX };
    assert_eq!(lowered(log), Request::ListLog { from: Index(1), limit: LIST_LOG_MAX });
    let wait = Request::WaitJobs { ids: Vec::new(), wait_ms: u64::MAX };
    assert_eq!(lowered(wait), Request::WaitJobs { ids: Vec::new(), wait_ms: WAIT_MS_MAX });
}

#[test]
fn payload_of_a_megabyte_passes_and_one_byte_more_is_rejected() {
    let submit = |bytes| {
        let body = Body::Payload(vec![7; bytes].into());
        Request::SubmitJob(NewJob {
            id: JobId::default(),
            queue: QueueName::default(),
            body,
            options: None,
        })
    };
    assert_eq!(Request::from_frame(&submit(1 << 20).to_frame(1)), Ok(submit(1 << 20)));
    let refused = Request::from_frame(&submit((1 << 20) + 1).to_frame(1)).expect_err("too large");
    assert!(refused.to_string().contains("at most 1048576"), "{refused}");
}

#[test]
fn batch_too_large_for_an_entry_is_rejected() {
    let body = Body::Payload(vec![7; 1 << 20].into());
    let job = NewJob { id: JobId::default(), queue: QueueName::default(), body, options: None };
    let refused = Request::from_frame(&Request::SubmitBatch(vec![job; 2]).to_frame(1));
    assert!(matches!(refused, Err(WireError::TooMany { max: request::BATCH_BYTES_MAX, .. })));
}

#[test]
fn output_above_the_bound_is_rejected_and_error_text_is_cut() {
    let update = |output, error: String| {
        let verdict = Verdict {
            completed: false,
            exit_code: None,
            output: vec![0; output].into(),
            output_cut: false,
            error: Some(error),
            layout: Layout::NONE,
        };
        Request::UpdateJobStatus(StatusUpdate { job: JobId::default(), fence: Fence(1), verdict })
    };
    assert!(Request::from_frame(&update((1 << 20) + 1, String::new()).to_frame(1)).is_err());
    let Ok(Request::UpdateJobStatus(read)) =
        Request::from_frame(&update(16_384, "ß".repeat(600)).to_frame(1))
    else {
        panic!("a report")
    };
    assert_eq!(read.verdict.error, Some("ß".repeat(512)));
}

#[test]
fn largest_handshake_messages_fit_the_hello_size_limit() {
    let addr = format!("{}:65535", "h".repeat(253));
    let welcome = Welcome {
        version: u32::MAX,
        cluster: ClusterId([255; 16]),
        node: NodeId(u64::MAX),
        dir: DirId([255; 16]),
        leader: Some(LeaderHint { id: NodeId(u64::MAX), addr: addr.clone(), term: Term(u64::MAX) }),
        nodes: (0..7).map(|n| (NodeId(u64::MAX - n), addr.clone())).collect(),
        frame_bytes_max: u32::MAX,
        in_flight_max: u32::MAX,
        level: raftq::types::Level::FIRST,
        level_max: raftq::types::Level::NEWEST,
        log: None,
    };
    assert!(welcome.to_frame(1).body.len() <= HELLO_BYTES_MAX);
    let reject = Reject::new(Code::FailedPrecondition, "x".repeat(9000));
    assert!(reject.to_frame(1).body.len() <= HELLO_BYTES_MAX);
    let hello = Hello::client("y".repeat(9000));
    assert!(hello.to_frame(1).body.len() <= HELLO_BYTES_MAX);
}

fn append_of(data: Vec<Bytes>) -> Frame {
    let entries = data.into_iter().zip(1..).map(|(data, index)| Entry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Command,
        data,
    });
    let message = Message::AppendEntries {
        term: Term(1),
        prev_index: Index(0),
        prev_term: Term(0),
        entries: entries.collect(),
        commit_index: Index(0),
        session: 0,
        round: 0,
    };
    PeerMessage {
        group: 0,
        wall_ms: Millis(0),
        applied_index: Index(0),
        digests: Vec::new(),
        message,
    }
    .to_frame()
}

fn entries_of(frame: &Frame) -> Vec<Entry> {
    match PeerMessage::from_frame(frame).map(|message| message.message) {
        Ok(Message::AppendEntries { entries, .. }) => entries,
        other => panic!("{other:?}"),
    }
}

/// Log entries are long-lived, so a small one must not keep its whole frame in memory.
#[test]
fn small_entries_are_copied_and_large_ones_share_the_frame() {
    let small = Bytes::from(vec![1; SLICE_BYTES_MIN - 1]);
    let large = Bytes::from(vec![2; 100_000]);
    let frame = append_of(vec![small.clone(), large.clone(), small]);
    let start = frame.body.as_ptr().addr();
    let is_inside =
        |entry: &Entry| (start..start + frame.body.len()).contains(&entry.data.as_ptr().addr());
    let inside: Vec<bool> = entries_of(&frame).iter().map(is_inside).collect();
    assert_eq!(inside, [false, true, false]);
    let crowd = append_of(vec![Bytes::from(vec![3; 5000]); 100]);
    let start = crowd.body.as_ptr().addr();
    let pinned = entries_of(&crowd)
        .iter()
        .any(|entry| (start..start + crowd.body.len()).contains(&entry.data.as_ptr().addr()));
    assert!(!pinned, "an entry of 5 kB would keep a frame of 500 kB");
}

#[test]
#[should_panic(expected = "a gap in the entries after 0")]
fn encoding_entries_with_an_index_gap_panics() {
    let entry = |index| Entry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Noop,
        data: Bytes::new(),
    };
    let message = Message::AppendEntries {
        term: Term(1),
        prev_index: Index(0),
        prev_term: Term(0),
        entries: vec![entry(1), entry(3)],
        commit_index: Index(0),
        session: 0,
        round: 0,
    };
    let message = PeerMessage {
        group: 0,
        wall_ms: Millis(0),
        applied_index: Index(0),
        digests: Vec::new(),
        message,
    };
    drop(message.to_frame());
}

#[test]
fn append_with_too_many_entries_is_rejected() {
    let data = Bytes::from_static(&[0; 32]);
    let frame = append_of(vec![data.clone(); ENTRIES_MAX]);
    assert_eq!(entries_of(&frame).len(), ENTRIES_MAX);
    let frame = append_of(vec![data; ENTRIES_MAX + 1]);
    assert!(PeerMessage::from_frame(&frame).is_err());
}

#[test]
fn too_many_tiny_entries_are_rejected_before_allocation() {
    assert_eq!(entries_of(&append_of(vec![Bytes::new(); 800])).len(), 800);
    let frame = append_of(vec![Bytes::new(); 20_000]);
    let refused = PeerMessage::from_frame(&frame).expect_err("20,000 entries in 100 KB");
    assert!(refused.to_string().contains("20000 entries in"), "{refused}");
}

#[test]
fn chunk_above_its_bound_is_rejected() {
    let chunk = |bytes| BulkMessage::Chunk { id: [1; 16], offset: 0, data: vec![0; bytes].into() };
    assert!(BulkMessage::from_frame(&chunk(CHUNK_BYTES).to_frame()).is_ok());
    assert!(BulkMessage::from_frame(&chunk(CHUNK_BYTES + 1).to_frame()).is_err());
}

#[test]
fn body_with_too_many_values_is_rejected_before_decoding() {
    // The values of an unknown key count toward the limit, so four million are rejected.
    let mut body = b"\x81\xa1x\xdd\x00\x3f\xff\xf0".to_vec();
    body.resize(body.len() + 0x3f_fff0, 0xc0);
    assert!(body.len() <= BODY_BYTES_MAX);
    let refused = Request::from_frame(&Frame::new(kind::PING, 1, body.into()));
    let too_many = PackError::TooMany(raftq::wire::named::BODY_ELEMENTS_MAX);
    assert_eq!(refused, Err(WireError::Body { name: "PING", error: too_many }));
}

#[test]
fn only_transient_codes_and_unknown_outcomes_are_retryable() {
    let retryable: Vec<&str> = Code::ALL
        .into_iter()
        .filter(|code| Refusal::new(*code, "").is_retryable())
        .map(Code::as_str)
        .collect();
    assert_eq!(retryable, ["DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "UNAVAILABLE", "NOT_LEADER"]);
    assert!(Refusal::deadline_exceeded().unknown);
    assert!(Refusal::internal("").with_unknown_outcome().is_retryable());
}

#[test]
fn negotiation_picks_the_highest_common_version() {
    let hello = |version_min, version_max| Hello { version_min, version_max, ..Hello::client("x") };
    assert_eq!(hello(1, 1).version(), Some(1));
    assert_eq!(hello(0, 9).version(), Some(1));
    assert_eq!(hello(2, 9).version(), None);
    assert_eq!(hello(0, 0).version(), None);
}

/// Each sample must survive encoding and decoding unchanged.
#[test]
fn samples_cover_every_kind_of_frame() {
    let mut kinds: Vec<u8> =
        samples().iter().map(|(_, corr, message)| wire(&message.to_frame(*corr))[4]).collect();
    kinds.sort_unstable();
    kinds.dedup();
    // A condition is not part of the library, and has unit tests.
    let public = kind::ALL.iter().filter(|(_, name)| *name != "CONDITION");
    assert_eq!(kinds, public.map(|(kind, _)| *kind).collect::<Vec<u8>>());
}
