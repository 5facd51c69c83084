//! Hand-written codecs for the most frequent messages: payload submits and their responses.
//!
//! The bytes are the same as with serde. [`crate::wire::named`] decodes every other form.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::jobs::groups::decode_group_only_options;
use crate::jobs::job::{BODY_BYTES_MAX, Body, NewJob};
use crate::jobs::options::Options;
use crate::msgpack::unpack::bears;
use crate::msgpack::{Reader, put};
use crate::types::{Index, JobId, QueueName};
use crate::wire::message::{BATCH_JOBS_MAX, Refusal, Submitted};
use crate::wire::named;

/// The keys of a job, each with the bytes up to its value.
const ID: &[u8] = b"\xa2id\xc4\x10";
const QUEUE: &[u8] = b"\xa5queue";
const PAYLOAD: &[u8] = b"\xa4body\x81\xa7payload";

/// The start of a batch and of its response, each up to its array.
const JOBS: &[u8] = b"\x81\xa4jobs";
const RESULTS: &[u8] = b"\x81\xa7results";

/// The start of a successful result in a batch.
const OK: &[u8] = b"\x81\xa2ok";
const CREATED: &[u8] = b"\xa7created";
const INDEX: &[u8] = b"\xa5index";

/// Maximum size of a successful result in a batch.
const RESULT_BYTES_MAX: usize = 50;

/// The decoder does not copy payloads of this size or more. A slice keeps the whole frame in memory
/// until the job's entry is applied, but a copy would cost more.
const SLICE_BYTES_MIN: usize = 64 << 10;

/// Decodes `{id, queue, body: {payload}}` with the keys in the order that our clients use, and
/// optionally `options: {group}`. Returns `None` for any other form and for invalid input.
pub(super) fn decode_submit(body: &Bytes) -> Option<NewJob> {
    let DecodedJob { id, queue, payload, options, rest } = decode_leading_job(body, None)?;
    if !rest.is_empty() || payload.len() > BODY_BYTES_MAX {
        return None;
    }
    let payload = match payload.len() {
        SLICE_BYTES_MIN.. => body.slice_ref(payload),
        _ => Bytes::copy_from_slice(payload),
    };
    Some(NewJob { id, queue, body: Body::Payload(payload), options })
}

/// Decodes `{jobs: [...]}` if every job has the form that `submit` accepts. Payloads are slices of
/// `body`.
pub(super) fn decode_submit_batch(body: &Bytes) -> Option<Vec<NewJob>> {
    let mut reader = Reader::new(body.strip_prefix(JOBS)?);
    let count = reader.array_head().ok()?;
    if !bears::<NewJob>(body.len(), count) {
        return None;
    }
    let mut jobs: Vec<NewJob> = Vec::with_capacity(count);
    let mut left = reader.rest();
    for _ in 0..count {
        let DecodedJob { id, queue, payload, options, rest } =
            decode_leading_job(left, jobs.last())?;
        jobs.push(NewJob { id, queue, body: Body::Payload(body.slice_ref(payload)), options });
        left = rest;
    }
    left.is_empty().then_some(jobs)
}

/// A job decoded from the start of a buffer.
struct DecodedJob<'a> {
    id: JobId,
    queue: QueueName,
    payload: &'a [u8],
    options: Option<Arc<Options>>,
    rest: &'a [u8],
}

fn decode_leading_job<'a>(bytes: &'a [u8], former: Option<&NewJob>) -> Option<DecodedJob<'a>> {
    let (has_options, rest) = match bytes {
        [0x83, rest @ ..] => (false, rest),
        [0x84, rest @ ..] => (true, rest),
        _ => return None,
    };
    let (id, rest) = rest.strip_prefix(ID)?.split_first_chunk()?;
    let mut reader = Reader::new(rest.strip_prefix(QUEUE)?);
    let queue = QueueName::new_or_shared(reader.str().ok()?, former.map(|it| &it.queue)).ok()?;
    let mut reader = Reader::new(reader.rest().strip_prefix(PAYLOAD)?);
    let payload = reader.bytes().ok()?;
    let (options, rest) = if has_options {
        let (options, rest) = decode_group_only_options(
            reader.rest().strip_prefix(b"\xa7options")?,
            former.and_then(|it| it.options.as_ref()),
        )?;
        (Some(options), rest)
    } else {
        (None, reader.rest())
    };
    Some(DecodedJob { id: JobId(*id), queue, payload, options, rest })
}

/// Encodes any job.
pub(super) fn write_job(job: &NewJob, out: &mut BytesMut) {
    let NewJob { id, queue, body: Body::Payload(payload), options: None } = job else {
        return named::encode_into(job, out);
    };
    put::map(out, 3);
    out.extend_from_slice(ID);
    out.extend_from_slice(&id.0);
    out.extend_from_slice(QUEUE);
    put::text(out, queue.as_str());
    out.extend_from_slice(PAYLOAD);
    put::bytes(out, payload);
}

/// Encodes a batch that is not atomic.
pub(super) fn write_batch<'a>(jobs: impl ExactSizeIterator<Item = &'a NewJob>, out: &mut BytesMut) {
    out.extend_from_slice(JOBS);
    put::array(out, jobs.len());
    jobs.for_each(|job| write_job(job, out));
}

pub(super) fn write_submit_response(answer: &Submitted, out: &mut BytesMut) {
    let Submitted { id, created, index } = answer;
    put::map(out, 2 + usize::from(index.is_some()));
    out.extend_from_slice(ID);
    out.extend_from_slice(&id.0);
    out.extend_from_slice(CREATED);
    put::boolean(out, *created);
    if let Some(index) = index {
        out.extend_from_slice(INDEX);
        put::uint(out, index.0);
    }
}

/// Encodes the response for a batch. Returns `None` if a job was rejected.
pub(super) fn encode_submitted_batch(results: &[Result<Submitted, Refusal>]) -> Option<Bytes> {
    let mut out = BytesMut::with_capacity((results.len() + 1) * RESULT_BYTES_MAX);
    out.extend_from_slice(RESULTS);
    put::array(&mut out, results.len());
    for result in results {
        out.extend_from_slice(OK);
        write_submit_response(result.as_ref().ok()?, &mut out);
    }
    Some(out.freeze())
}

/// Decodes the output of [`write_submit_response`]. Returns `None` for any other form.
pub(super) fn decode_submitted(body: &[u8]) -> Option<Submitted> {
    decode_leading_submitted(body)
        .filter(|(_, rest)| rest.is_empty())
        .map(|(submitted, _)| submitted)
}

/// Decodes the output of [`encode_submitted_batch`]. Returns `None` for any other form.
pub(super) fn decode_submitted_batch(body: &[u8]) -> Option<Vec<Result<Submitted, Refusal>>> {
    let mut reader = Reader::new(body.strip_prefix(RESULTS)?);
    let count = reader.array_head().ok().filter(|count| *count <= BATCH_JOBS_MAX)?;
    let mut results = Vec::with_capacity(count);
    let mut left = reader.rest();
    for _ in 0..count {
        let (submitted, rest) = decode_leading_submitted(left.strip_prefix(OK)?)?;
        results.push(Ok(submitted));
        left = rest;
    }
    left.is_empty().then_some(results)
}

/// Decodes a result from the start of a buffer, and also returns the remaining bytes.
fn decode_leading_submitted(bytes: &[u8]) -> Option<(Submitted, &[u8])> {
    let (id, rest) = bytes.strip_prefix(b"\x83")?.strip_prefix(ID)?.split_first_chunk()?;
    let (created, rest) = match rest.strip_prefix(CREATED)? {
        [0xc2, rest @ ..] => (false, rest),
        [0xc3, rest @ ..] => (true, rest),
        _ => return None,
    };
    let mut reader = Reader::new(rest.strip_prefix(INDEX)?);
    let index = Some(Index(reader.unsigned().ok()?));
    Some((Submitted { id: JobId(*id), created, index }, reader.rest()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::bodies::JobsOut;
    use crate::wire::{batch_decoding, reply};
    use proptest::prelude::*;

    fn job(payload: usize) -> NewJob {
        let body = Body::Payload(Bytes::from(vec![7; payload]));
        NewJob::plain(JobId([3; 16]), QueueName::new("mail.high-1").unwrap(), body)
    }

    fn grouped_job(payload: usize, group: &str) -> NewJob {
        let options = Some(Arc::new(Options::for_group(group.parse().unwrap())));
        NewJob { options, ..job(payload) }
    }

    #[test]
    fn fast_path_falls_back_for_options_other_than_group() {
        let jobs = vec![
            grouped_job(1, "a"),
            grouped_job(1, "a"),
            grouped_job(1, &"b".repeat(256)),
            job(1),
        ];
        let body = named::encode(&JobsOut { jobs: &jobs, atomic: false });
        assert_eq!(decode_submit_batch(&body), Some(jobs));
        assert_eq!(decode_submit(&named::encode(&grouped_job(1, "a"))), Some(grouped_job(1, "a")));

        let options =
            Options { keep_output: Some(1024), ..Options::for_group("a".parse().unwrap()) };
        let job = NewJob { options: Some(Arc::new(options)), ..job(1) };
        assert_eq!(decode_submit(&named::encode(&job)), None);
    }

    #[test]
    fn fast_path_decodes_submits_of_any_valid_size() {
        for payload in [0, 1, 255, 256, 65_535, 65_536, BODY_BYTES_MAX] {
            assert_eq!(decode_submit(&named::encode(&job(payload))), Some(job(payload)));
        }
        assert_eq!(decode_submit(&named::encode(&job(BODY_BYTES_MAX + 1))), None);
    }

    /// Overwrites some bytes and removes the last `cut` bytes.
    fn corrupt(bytes: &[u8], changes: Vec<(prop::sample::Index, u8)>, cut: usize) -> Bytes {
        let mut bytes = bytes[..bytes.len() - cut].to_vec();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        Bytes::from(bytes)
    }

    #[test]
    fn fast_path_decodes_batches() {
        for count in [0, 1, 15, 16, 1000] {
            let jobs = vec![job(300); count];
            let body = named::encode(&JobsOut { jobs: &jobs, atomic: false });
            assert_eq!(decode_submit_batch(&body), Some(jobs));
        }
    }

    proptest! {
        #[test]
        fn mutated_batch_matches_serde_or_falls_back(
            payload in 0..300_usize,
            changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            cut in 0..4_usize,
        ) {
            let jobs = [job(payload), grouped_job(1, "a"), grouped_job(1, "a"), job(payload)];
            let body = corrupt(&named::encode(&JobsOut { jobs: &jobs, atomic: false }), changes, cut);
            if let Some(read) = decode_submit_batch(&body) {
                prop_assert_eq!(batch_decoding::decode_batch_slow_path("SUBMIT_BATCH", &body).unwrap(), (read, false));
            }
        }

        #[test]
        fn mutated_results_match_serde_or_fall_back(
            changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            cut in 0..4_usize,
        ) {
            let body =
                corrupt(&encode_submitted_batch(&accepted_results(3)).unwrap(), changes, cut);
            if let Some(read) = decode_submitted_batch(&body) {
                prop_assert_eq!(reply::decode_results("SUBMITTED_BATCH", &body).unwrap(), read);
            }
        }

        /// Whenever the fast path accepts a body, it agrees with the general decoder.
        #[test]
        fn mutated_submit_matches_serde_or_falls_back(
            payload in 0..300_usize,
            changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            cut in 0..4_usize,
        ) {
            let bytes = corrupt(&named::encode(&job(payload)), changes, cut);
            if let Some(read) = decode_submit(&bytes) {
                prop_assert_eq!(named::decode::<NewJob>("SUBMIT_JOB", &bytes).unwrap(), read);
            }
        }
    }

    #[test]
    fn response_encoding_matches_serde() {
        for index in [None, Some(Index(0)), Some(Index(300)), Some(Index(u64::MAX))] {
            for created in [true, false] {
                let answer = Submitted { id: JobId([9; 16]), created, index };
                let mut out = BytesMut::new();
                write_submit_response(&answer, &mut out);
                assert_eq!(out, named::encode(&answer));
                assert_eq!(decode_submitted(&out), index.map(|_| answer));
            }
        }
    }

    #[test]
    fn job_encoding_matches_serde() {
        let command = NewJob { body: Body::Command(vec!["true".into()]), ..job(0) };
        let all = [job(0), job(255), job(256), job(65_536), grouped_job(1, "a"), command];
        for count in [0, 1, 15, 16] {
            let jobs: Vec<NewJob> = all.iter().cycle().take(count).cloned().collect();
            let mut out = BytesMut::new();
            write_batch(jobs.iter(), &mut out);
            assert_eq!(out, named::encode(&JobsOut { jobs: &jobs, atomic: false }));
        }
    }

    fn accepted_results(count: usize) -> Vec<Result<Submitted, Refusal>> {
        let indexes = [0, 300, u64::MAX].into_iter().cycle().take(count);
        let result =
            |index| Submitted { id: JobId([9; 16]), created: index > 0, index: Some(Index(index)) };
        indexes.map(result).map(Ok).collect()
    }

    #[test]
    fn result_encoding_matches_serde() {
        for results in [0, 1, 15, 16, BATCH_JOBS_MAX].map(accepted_results) {
            let body = encode_submitted_batch(&results).unwrap();
            assert_eq!(body, reply::encode_results(&results, |submitted| *submitted));
            assert_eq!(decode_submitted_batch(&body), Some(results));
        }
        let mixed = [accepted_results(1), vec![Err(Refusal::invalid("no"))]].concat();
        assert_eq!(encode_submitted_batch(&mixed), None);
    }
}
