//! Hand-written codecs for a busy worker's messages: payload assignments, successful reports and
//! the responses to those reports.
//!
//! The bytes are the same as with serde. Each decoder returns `None` for any other form and for
//! invalid input, and [`crate::wire::named`] then decodes the body or explains the error.

use bytes::{Bytes, BytesMut};

use crate::jobs::command::StatusUpdate;
use crate::jobs::command_setup::{JobDetails, Setup};
use crate::jobs::job::{Assignment, Body, OUTPUT_BYTES_MAX, Verdict, with_details};
use crate::jobs::output_layout::Layout;
use crate::msgpack::{Reader, put};
use crate::types::{Fence, GroupName, JobId, QueueName};
use crate::wire::fast_path::{ID, JOBS, OK, PAYLOAD, QUEUE, RESULTS};
use crate::wire::message::{BATCH_UPDATES_MAX, RESERVE_JOBS_MAX, Refusal};
use crate::wire::named;

/// The keys of an assignment.
const ATTEMPT: &[u8] = b"\xa7attempt";
const FENCE: &[u8] = b"\xa5fence";
const TIMEOUT: &[u8] = b"\xaatimeout_ms";
const GROUP: &[u8] = b"\xa5group";
const RETRIES: &[u8] = b"\xa7retries";
const RETRIES_LEFT: &[u8] = b"\xacretries_left";

/// The number of keys that every assignment has.
const REQUIRED_KEYS: usize = 5;

/// The usual size of an assignment without its payload.
const ASSIGNMENT_BYTES: usize = 128;

/// The start of a batch of reports, up to its array.
const UPDATES: &[u8] = b"\x81\xa7updates";

/// The fixed parts of a successful report: before its id, before its output, and at its end.
const REPORT_JOB: &[u8] = b"\x85\xa3job\xc4\x10";
const REPORT_OUTPUT: &[u8] = b"\xa9completed\xc3\xa6output";
const REPORT_END: &[u8] = b"\xaaoutput_cut\xc2";

const EMPTY_MAP: u8 = 0x80;

/// Reads `key`, if it comes next.
fn key<'a, 'r>(reader: &'r mut Reader<'a>, key: &[u8]) -> Option<&'r mut Reader<'a>> {
    *reader = Reader::new(reader.rest().strip_prefix(key)?);
    Some(reader)
}

/// Reads an id that follows `prefix`.
fn id(reader: &mut Reader<'_>, prefix: &[u8]) -> Option<JobId> {
    let (id, rest) = reader.rest().strip_prefix(prefix)?.split_first_chunk()?;
    *reader = Reader::new(rest);
    Some(JobId(*id))
}

fn number<T: TryFrom<u64>>(reader: &mut Reader<'_>) -> Option<T> {
    reader.unsigned().ok()?.try_into().ok()
}

/// Decodes a body whose only key is a list of at most `count_max` items. `item` also receives the
/// previous item.
fn list<T>(
    body: &[u8],
    prefix: &[u8],
    count_max: usize,
    item: impl Fn(&mut Reader<'_>, Option<&T>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut reader = Reader::new(body.strip_prefix(prefix)?);
    let count = reader.array_head().ok().filter(|count| *count <= count_max)?;
    // Decode one item first, so that a bogus count allocates nothing.
    let mut items = Vec::new();
    for _ in 0..count {
        let next = item(&mut reader, items.last())?;
        items.reserve_exact(count - items.len());
        items.push(next);
    }
    reader.finish().ok().map(|()| items)
}

/// Encodes any `RESERVED` response.
pub(super) fn encode_reserved(jobs: &[Assignment]) -> Bytes {
    let bytes = jobs.iter().map(|job| ASSIGNMENT_BYTES + job.body.len()).sum();
    let mut out = BytesMut::with_capacity(bytes);
    out.extend_from_slice(JOBS);
    put::array(&mut out, jobs.len());
    jobs.iter().for_each(|job| write_assignment(job, &mut out));
    out.freeze()
}

fn write_assignment(job: &Assignment, out: &mut BytesMut) {
    let Assignment { id, queue, attempt, fence, timeout_ms, setup, clean, body } = job;
    let JobDetails { group, retries, retries_left, meta, keep_output, cron } = job.details();
    let is_plain = !(*clean || setup.as_deref().is_some_and(Setup::has_settings))
        && meta.is_empty()
        && keep_output.is_none()
        && cron.is_none();
    let (Body::Payload(payload), true) = (body, is_plain) else { return named::append(job, out) };
    let optional = [timeout_ms.is_some(), group.is_some(), *retries > 0, *retries_left > 0];
    put::map(out, REQUIRED_KEYS + optional.into_iter().filter(|is_set| *is_set).count());
    out.extend_from_slice(ID);
    out.extend_from_slice(&id.0);
    out.extend_from_slice(QUEUE);
    put::text(out, queue.as_str());
    write_number(ATTEMPT, u64::from(*attempt), out);
    write_number(FENCE, fence.0, out);
    if let Some(timeout_ms) = timeout_ms {
        write_number(TIMEOUT, *timeout_ms, out);
    }
    if let Some(group) = group {
        out.extend_from_slice(GROUP);
        put::text(out, group.as_str());
    }
    for (key, count) in [(RETRIES, *retries), (RETRIES_LEFT, *retries_left)] {
        if count > 0 {
            write_number(key, u64::from(count), out);
        }
    }
    out.extend_from_slice(PAYLOAD);
    put::bytes(out, payload);
}

#[inline]
fn write_number(key: &[u8], number: u64, out: &mut BytesMut) {
    out.extend_from_slice(key);
    put::uint(out, number);
}

/// Decodes a `RESERVED` response. Payloads are copied, so that a slow handler does not keep the
/// whole frame in memory.
pub(super) fn reserved(body: &[u8]) -> Option<Vec<Assignment>> {
    list(body, JOBS, RESERVE_JOBS_MAX, assignment)
}

fn assignment(reader: &mut Reader<'_>, former: Option<&Assignment>) -> Option<Assignment> {
    let (head, rest) = reader.rest().split_first()?;
    *reader = Reader::new(rest);
    let id = id(reader, ID)?;
    let queue = key(reader, QUEUE)?.str().ok()?;
    let queue = QueueName::new_or_shared(queue, former.map(|it| &it.queue)).ok()?;
    let attempt = number(key(reader, ATTEMPT)?)?;
    let fence = Fence(number(key(reader, FENCE)?)?);
    let (mut timeout_ms, mut details, mut keys) = (None, JobDetails::NONE, REQUIRED_KEYS);
    if let Some(value) = key(reader, TIMEOUT) {
        (timeout_ms, keys) = (Some(number(value)?), keys + 1);
    }
    if let Some(value) = key(reader, GROUP) {
        (details.group, keys) = (Some(GroupName::new(value.str().ok()?).ok()?), keys + 1);
    }
    if let Some(value) = key(reader, RETRIES) {
        (details.retries, keys) = (number(value)?, keys + 1);
    }
    if let Some(value) = key(reader, RETRIES_LEFT) {
        (details.retries_left, keys) = (number(value)?, keys + 1);
    }
    if usize::from(*head) != usize::from(EMPTY_MAP) + keys {
        return None;
    }
    let body = Body::Payload(Bytes::copy_from_slice(key(reader, PAYLOAD)?.bytes().ok()?));
    let setup = with_details(None, details);
    Some(Assignment { id, queue, attempt, fence, timeout_ms, setup, clean: false, body })
}

/// Encodes a batch of reports. `write_other` encodes those that are not plain successes.
pub(super) fn write_reports(
    updates: &[StatusUpdate],
    out: &mut BytesMut,
    write_other: impl Fn(&StatusUpdate, &mut BytesMut),
) {
    out.extend_from_slice(UPDATES);
    put::array(out, updates.len());
    for update in updates {
        let Verdict { completed, exit_code, output, output_cut, error, layout } = &update.verdict;
        if !*completed
            || exit_code.is_some()
            || *output_cut
            || error.is_some()
            || !layout.is_empty()
        {
            write_other(update, out);
            continue;
        }
        out.extend_from_slice(REPORT_JOB);
        out.extend_from_slice(&update.job.0);
        write_number(FENCE, update.fence.0, out);
        out.extend_from_slice(REPORT_OUTPUT);
        put::bytes(out, output);
        out.extend_from_slice(REPORT_END);
    }
}

/// Decodes a batch of plain successes whose outputs are within the default limit.
pub(super) fn reports(body: &[u8]) -> Option<Vec<StatusUpdate>> {
    list(body, UPDATES, BATCH_UPDATES_MAX, |reader, _| {
        let job = id(reader, REPORT_JOB)?;
        let fence = Fence(number(key(reader, FENCE)?)?);
        let output = key(reader, REPORT_OUTPUT)?.bytes().ok()?;
        key(reader, REPORT_END).filter(|_| output.len() <= OUTPUT_BYTES_MAX)?;
        let verdict = Verdict {
            completed: true,
            exit_code: None,
            output: Bytes::copy_from_slice(output),
            output_cut: false,
            error: None,
            layout: Layout::NONE,
        };
        Some(StatusUpdate { job, fence, verdict })
    })
}

/// Encodes the response for a batch of reports. Returns `None` if a report was rejected.
pub(super) fn encode_updated(results: &[Result<(), Refusal>]) -> Option<Bytes> {
    let mut out = BytesMut::with_capacity((results.len() + 3) * (OK.len() + 1));
    out.extend_from_slice(RESULTS);
    put::array(&mut out, results.len());
    for result in results {
        result.as_ref().ok()?;
        out.extend_from_slice(OK);
        out.extend_from_slice(&[EMPTY_MAP]);
    }
    Some(out.freeze())
}

/// Decodes the output of [`encode_updated`].
pub(super) fn updated(body: &[u8]) -> Option<Vec<Result<(), Refusal>>> {
    list(body, RESULTS, BATCH_UPDATES_MAX, |reader, _| {
        key(key(reader, OK)?, &[EMPTY_MAP]).map(|_| Ok(()))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::option::{of, weighted};
    use proptest::prelude::*;

    use super::*;
    use crate::jobs::cron::CronOrigin;
    use crate::jobs::output_layout::{Span, Stream};
    use crate::types::Millis;
    use crate::wire::bodies::{Nothing, UpdateBody, any_batch_update};
    use crate::wire::message::Request;
    use crate::wire::reply;

    /// Returns whether an assignment is plain enough for the fast path, and the assignment.
    fn assignments() -> impl Strategy<Value = (bool, Assignment)> {
        let count = || prop_oneof![Just(0), any::<u32>()];
        let details = (of("[a-c]{1,40}"), count(), count());
        let fields = any::<([u8; 16], u32, u64, Option<u64>)>();
        let rarity = weighted(0.3, 0..6);
        (fields, "[a-b]", details, vec(any::<u8>(), 0..300), rarity).prop_map(|parts| {
            let ((id, attempt, fence, timeout_ms), queue, details, payload, rarity) = parts;
            let (group, retries, retries_left) = details;
            let group = group.map(|name| name.parse().unwrap());
            let keep_output = (rarity == Some(0)).then_some(1024);
            let meta = (rarity == Some(4)).then_some(("a", "b")).into_iter().collect();
            let origin =
                CronOrigin { name: "c".parse().unwrap(), slot_ms: Millis(1), failed_job: None };
            let cron = (rarity == Some(5)).then(|| Arc::new(origin));
            let details = JobDetails { group, retries, retries_left, meta, keep_output, cron };
            let setup = (rarity == Some(1))
                .then(|| Arc::new(Setup { kill_after_ms: Some(5), ..Setup::default() }));
            let body = match rarity {
                Some(2) => Body::Command(vec!["true".into()]),
                _ => Body::Payload(payload.into()),
            };
            let (id, queue, fence) = (JobId(id), queue.parse().unwrap(), Fence(fence));
            let (setup, clean) = (with_details(setup, details), rarity == Some(3));
            let job = Assignment { id, queue, attempt, fence, timeout_ms, setup, clean, body };
            (rarity.is_none(), job)
        })
    }

    /// Returns whether a report is a plain success, and the report.
    fn updates() -> impl Strategy<Value = (bool, StatusUpdate)> {
        let fields = (any::<([u8; 16], u64)>(), vec(any::<u8>(), 0..300), weighted(0.3, 0..5));
        fields.prop_map(|((id, fence), output, rarity)| {
            let verdict = Verdict {
                completed: rarity != Some(0),
                exit_code: (rarity == Some(1)).then_some(0),
                output: output.into(),
                output_cut: rarity == Some(2),
                error: (rarity == Some(3)).then(|| "failed".into()),
                layout: Layout::new((rarity == Some(4)).then_some((Span::Gap(Stream::Stderr), 0))),
            };
            (rarity.is_none(), StatusUpdate { job: JobId(id), fence: Fence(fence), verdict })
        })
    }

    fn encode_reports(updates: &[StatusUpdate]) -> Bytes {
        Request::BatchUpdateJobStatus(updates.to_vec()).to_frame(1).body
    }

    /// Returns every variant of `bytes` that is truncated or has one byte changed by `mask`.
    fn variants(bytes: &[u8], mask: u8) -> impl Iterator<Item = Vec<u8>> {
        (0..bytes.len()).flat_map(move |at| {
            let mut changed = bytes.to_vec();
            changed[at] ^= mask;
            [changed, bytes[..at].to_vec()]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn assignments_agree_with_serde(jobs in vec(assignments(), 0..4), mask in 1..=u8::MAX) {
            let (plain, jobs): (Vec<bool>, Vec<_>) = jobs.into_iter().unzip();
            let body = encode_reserved(&jobs);
            prop_assert_eq!(&body, &named::encode(&BTreeMap::from([("jobs", &jobs)])));
            prop_assert_eq!(reserved(&body), (!plain.contains(&false)).then_some(jobs));
            for body in variants(&body, mask) {
                if let Some(read) = reserved(&body) {
                    prop_assert_eq!(reply::assignments("RESERVED", &body).unwrap(), read);
                }
            }
        }

        #[test]
        fn reports_agree_with_serde(updates in vec(updates(), 0..4), mask in 1..=u8::MAX) {
            let (plain, updates): (Vec<bool>, Vec<_>) = updates.into_iter().unzip();
            let body = encode_reports(&updates);
            let bodies: Vec<_> = updates.iter().map(UpdateBody::from).collect();
            prop_assert_eq!(&body, &named::encode(&BTreeMap::from([("updates", bodies)])));
            prop_assert_eq!(reports(&body), (!plain.contains(&false)).then_some(updates));
            for body in variants(&body, mask) {
                if let Some(read) = reports(&body) {
                    let expected = any_batch_update("BATCH", &body).unwrap();
                    prop_assert_eq!(Request::BatchUpdateJobStatus(read), expected);
                }
            }
        }

        #[test]
        fn responses_to_reports_agree_with_serde(count in 0..20_usize, mask in 1..=u8::MAX) {
            let results = vec![Ok(()); count];
            let body = encode_updated(&results).unwrap();
            prop_assert_eq!(&body, &reply::encode_results(&results, |()| Nothing {}));
            prop_assert_eq!(updated(&body), Some(results));
            for body in variants(&body, mask) {
                if let Some(read) = updated(&body) {
                    prop_assert_eq!(reply::done("UPDATED", &body).unwrap(), read);
                }
            }
        }
    }

    #[test]
    fn reports_beyond_a_limit_are_left_to_the_general_decoder() {
        let is_read = |count, output_bytes| {
            let verdict = Verdict {
                completed: true,
                output: vec![7; output_bytes].into(),
                error: None,
                ..Verdict::failed(String::new())
            };
            let update = StatusUpdate { job: JobId([1; 16]), fence: Fence(1), verdict };
            reports(&encode_reports(&vec![update; count])).is_some()
        };
        assert!(is_read(BATCH_UPDATES_MAX, 0) && is_read(1, OUTPUT_BYTES_MAX));
        assert!(!is_read(BATCH_UPDATES_MAX + 1, 0) && !is_read(1, OUTPUT_BYTES_MAX + 1));
        assert_eq!(encode_updated(&[Ok(()), Err(Refusal::invalid("no"))]), None);
    }
}
