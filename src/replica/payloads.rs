//! Finds the large payloads and outputs in log entries. They are on disk, so they can be evicted
//! from memory.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::{Command, Stamped, StatusUpdate};
use crate::jobs::job::{Body, NewJob, OUTPUT_BYTES_MAX};
use crate::msgpack::{PackError, Reader};
use crate::queue::codec::layout_of_reports;
use crate::queue::kept_output::StoredPart;
use crate::queue::machine::Machine;
use crate::queue::payload_store::{InEntry, Kept, STORED_BYTES_MIN, offset_in};
use crate::raft::message::Entry;

pub(super) fn has_large_payload(command: &Command) -> bool {
    large_payloads(command).next().is_some()
}

/// Iterates over the command's jobs that have a large payload.
fn large_payloads(command: &Command) -> impl Iterator<Item = (&NewJob, &Bytes)> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only submits contain payloads")]
    let jobs = match if let Command::By(_, inner) = command { inner } else { command } {
        Command::SubmitJob(jobs) | Command::SubmitAtomic(jobs, _) | Command::Call(jobs, _) => {
            jobs.as_slice()
        }
        _ => &[],
    };
    jobs.iter().filter_map(|job| match &job.body {
        Body::Payload(payload) if payload.len() >= STORED_BYTES_MIN => Some((job, payload)),
        Body::Payload(_) | Body::Command(_) => None,
    })
}

/// Returns the large payloads and outputs that an applied entry added to the queue. The payloads
/// are slices of the entry's data.
#[must_use]
pub fn brought(entry: &Entry, stamped: &Stamped, machine: &Machine) -> Vec<InEntry> {
    if entry.data.len() < STORED_BYTES_MIN {
        return Vec::new();
    }
    let jobs = large_payloads(&stamped.command).filter_map(|(new, payload)| {
        // A new job shares its payload with the entry. A job that already existed has its own copy.
        let kept = &machine.job(new.id)?.body;
        let Kept::Stored(body) = kept else { return None };
        let whole = kept.here().filter(|whole| whole.as_ptr() == payload.as_ptr())?;
        let at = offset_in(&entry.data, &whole)?;
        Some(InEntry { index: entry.index, term: entry.term, at, body: Arc::clone(body) })
    });
    jobs.chain(locate_large_outputs_in_entry(entry, &stamped.command, machine)).collect()
}

/// Returns the large outputs that the state shares with an entry's reports.
fn locate_large_outputs_in_entry(
    entry: &Entry,
    command: &Command,
    machine: &Machine,
) -> Vec<InEntry> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only reports contain outputs")]
    let updates: Vec<&StatusUpdate> = match command {
        _ if entry.data.len() <= OUTPUT_BYTES_MAX || !machine.has_kept_outputs() => Vec::new(),
        Command::UpdateJobStatus(update) => vec![update],
        Command::BatchUpdateJobStatus(reports) => {
            reports.iter().map(|report| &report.update).collect()
        }
        _ => Vec::new(),
    };
    if updates.iter().all(|update| update.verdict.output.len() <= OUTPUT_BYTES_MAX) {
        return Vec::new();
    }
    // An output that is not found stays in memory until the next snapshot.
    let encoded = encoded_outputs(&entry.data).unwrap_or_default();
    let found = updates.into_iter().zip(encoded).filter_map(|(update, encoded)| {
        let job = machine.job(update.job)?;
        let body = Arc::clone(job.stored_part(StoredPart::Output)?);
        let (whole, reported) = (job.kept_output()?.bytes.here()?, &update.verdict.output);
        let is_shared = whole.as_ptr() == reported.as_ptr() && whole.len() == encoded.len();
        let at = offset_in(&entry.data, encoded).filter(|_| is_shared)?;
        Some(InEntry { index: entry.index, term: entry.term, at, body })
    });
    found.collect()
}

/// Returns the output of each report, as a slice of the encoded entry.
fn encoded_outputs(data: &[u8]) -> Result<Vec<&[u8]>, PackError> {
    let mut reader = Reader::new(data);
    reader.array_head()?;
    // The time.
    reader.skip()?;
    let (is_list, path) = layout_of_reports(reader.unsigned()?);
    let count = if is_list { reader.array_head()? } else { 1 };
    (0..count).map(|_| read_bytes_at_path(&mut reader, path)).collect()
}

/// Consumes one value, and returns the binary at `path` in its nested arrays.
fn read_bytes_at_path<'a>(reader: &mut Reader<'a>, path: &[usize]) -> Result<&'a [u8], PackError> {
    let Some((position, rest)) = path.split_first() else { return reader.bytes() };
    let fields = reader.array_head()?;
    (0..*position).try_for_each(|_| reader.skip())?;
    let bytes = read_bytes_at_path(reader, rest)?;
    (position + 1..fields).try_for_each(|_| reader.skip())?;
    Ok(bytes)
}
