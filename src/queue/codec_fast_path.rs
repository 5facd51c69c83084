//! Encodes and decodes the most common entries without serde.
//!
//! The encoder handles submits of payloads that have no options. The decoder also accepts jobs
//! whose only option is a group, assignments, and batches of reports that have no error or layout.
//! [`crate::queue::codec`] produces the same bytes, and handles all other entries.

use bytes::{Bytes, BytesMut};

use crate::jobs::command::{Command, Pair, Stamped, StatusUpdate};
use crate::jobs::groups::decode_group_only_options;
use crate::jobs::job::{Body, NewJob, Verdict};
use crate::jobs::next_step::AttemptReport;
use crate::jobs::output_layout::Layout;
use crate::msgpack::unpack::bears;
use crate::msgpack::{Reader, put};
use crate::types::{Fence, Incarnation, JobId, Millis, QueueName, WorkerId};

/// The codes of the commands in `jobs/command.rs` and `queue/codec.rs`.
const SUBMIT: u64 = 1;
const ASSIGN: u64 = 2;
const REPORT_BATCH: u64 = 5;

/// An assignment shares its worker's name with one of this many previous assignments. Free workers
/// take turns, so the previous assignment alone rarely matches.
const RECENT_PAIRS: usize = 8;

/// The maximum encoded size of a job's id and MessagePack headers.
const JOB_BYTES: usize = 26;

/// Returns `None` if the fast path does not apply.
pub(super) fn encode(stamped: &Stamped) -> Option<Bytes> {
    let Command::SubmitJob(jobs) = &stamped.command else { return None };
    let mut bytes = 32;
    for job in jobs {
        let Body::Payload(payload) = &job.body else { return None };
        bytes += JOB_BYTES + job.queue.as_str().len() + payload.len();
        if job.options.is_some() {
            return None;
        }
    }
    let mut out = BytesMut::with_capacity(bytes);
    put::array(&mut out, 3);
    put::uint(&mut out, stamped.now.0);
    put::uint(&mut out, SUBMIT);
    put::array(&mut out, jobs.len());
    for job in jobs {
        put::array(&mut out, 3);
        put::bytes(&mut out, &job.id.0);
        put::text(&mut out, job.queue.as_str());
        if let Body::Payload(payload) = &job.body {
            put::bytes(&mut out, payload);
        }
    }
    Some(out.freeze())
}

/// Returns `None` if the entry is malformed or the fast path does not apply. Payloads are slices of
/// `bytes`. Consecutive jobs in the same queue share the queue name.
pub(super) fn decode(bytes: &Bytes) -> Option<Stamped> {
    let mut reader = Reader::new(bytes);
    expect_field_count(&mut reader, 3)?;
    let now = Millis(reader.unsigned().ok()?);
    let command = match reader.unsigned().ok()? {
        SUBMIT => {
            Command::SubmitJob(decode_list(reader, |reader, jobs| decode_job(reader, jobs, bytes))?)
        }
        ASSIGN => Command::AssignJob(decode_list(reader, decode_assignment)?),
        REPORT_BATCH => {
            Command::BatchUpdateJobStatus(decode_list(reader, |reader, _| decode_report(reader))?)
        }
        _ => return None,
    };
    Some(Stamped { now, command })
}

/// Decodes a list that ends the entry. `item` also receives the previous items.
fn decode_list<T>(
    mut reader: Reader<'_>,
    item: impl Fn(&mut Reader<'_>, &[T]) -> Option<T>,
) -> Option<Vec<T>> {
    let count = reader.array_head().ok().filter(|count| bears::<T>(reader.left(), *count))?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(item(&mut reader, &items)?);
    }
    reader.finish().ok().map(|()| items)
}

/// Reads the header of a struct that has exactly `count` fields.
fn expect_field_count(reader: &mut Reader<'_>, count: usize) -> Option<()> {
    (reader.array_head().ok()? == count).then_some(())
}

fn decode_id(reader: &mut Reader<'_>) -> Option<JobId> {
    reader.bytes().ok()?.try_into().ok().map(JobId)
}

fn decode_job(reader: &mut Reader<'_>, previous: &[NewJob], entry: &Bytes) -> Option<NewJob> {
    let fields = reader.array_head().ok().filter(|fields| matches!(fields, 3 | 4))?;
    let (id, former) = (decode_id(reader)?, previous.last());
    let queue = QueueName::new_or_shared(reader.str().ok()?, former.map(|it| &it.queue)).ok()?;
    let payload = entry.slice_ref(reader.bytes().ok()?);
    let mut options = None;
    if fields == 4 {
        let former = former.and_then(|job| job.options.as_ref());
        let (group, rest) = decode_group_only_options(reader.rest(), former)?;
        (options, *reader) = (Some(group), Reader::new(rest));
    }
    Some(NewJob { id, queue, body: Body::Payload(payload), options })
}

fn decode_assignment(reader: &mut Reader<'_>, previous: &[Pair]) -> Option<Pair> {
    expect_field_count(reader, 3)?;
    let (job, name) = (decode_id(reader)?, reader.str().ok()?);
    let mut recent = previous.iter().rev().take(RECENT_PAIRS).map(|pair| &pair.worker);
    let worker = match recent.find(|worker| worker.as_str() == name) {
        Some(worker) => worker.clone(),
        None => WorkerId::new(name).ok()?,
    };
    Some(Pair { job, worker, incarnation: Incarnation(reader.unsigned().ok()?) })
}

fn decode_report(reader: &mut Reader<'_>) -> Option<AttemptReport> {
    expect_field_count(reader, 3)?;
    let (job, fence) = (decode_id(reader)?, Fence(reader.unsigned().ok()?));
    expect_field_count(reader, 5)?;
    let completed = reader.boolean().ok()?;
    let exit_code = match reader.nil().ok()? {
        true => None,
        false => Some(reader.unsigned().ok()?.try_into().ok()?),
    };
    let (output, output_cut) = (reader.bytes().ok()?, reader.boolean().ok()?);
    let output = reader.nil().ok()?.then(|| Bytes::copy_from_slice(output))?;
    let verdict =
        Verdict { completed, exit_code, output, output_cut, error: None, layout: Layout::NONE };
    Some(StatusUpdate { job, fence, verdict }.into())
}
