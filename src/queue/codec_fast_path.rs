//! Encodes and decodes the most common entry without serde. That entry submits payloads that have
//! no options. The decoder also accepts jobs whose only option is a group.
//! [`crate::queue::codec`] produces the same bytes, and handles all other entries.

use bytes::{Bytes, BytesMut};

use crate::jobs::command::{Command, Stamped};
use crate::jobs::groups::decode_group_option;
use crate::jobs::job::{Body, NewJob};
use crate::msgpack::unpack::bears;
use crate::msgpack::{Reader, put};
use crate::types::{JobId, Millis, QueueName};

const SUBMIT: u64 = 1;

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
    if reader.array_head().ok()? != 3 {
        return None;
    }
    let now = Millis(reader.unsigned().ok()?);
    if reader.unsigned().ok()? != SUBMIT {
        return None;
    }
    let count = reader.array_head().ok()?;
    if !bears::<NewJob>(bytes.len(), count) {
        return None;
    }
    let mut jobs: Vec<NewJob> = Vec::with_capacity(count);
    for _ in 0..count {
        let fields = reader.array_head().ok().filter(|fields| matches!(fields, 3 | 4))?;
        let id = JobId(reader.bytes().ok()?.try_into().ok()?);
        let former = jobs.last().map(|job| &job.queue);
        let queue = QueueName::new_or_shared(reader.str().ok()?, former).ok()?;
        let payload = bytes.slice_ref(reader.bytes().ok()?);
        let mut options = None;
        if fields == 4 {
            let former = jobs.last().and_then(|job| job.options.as_ref());
            let (group, rest) = decode_group_option(reader.rest(), former)?;
            (options, reader) = (Some(group), Reader::new(rest));
        }
        jobs.push(NewJob { id, queue, body: Body::Payload(payload), options });
    }
    reader.finish().ok()?;
    Some(Stamped { now, command: Command::SubmitJob(jobs) })
}
