//! Hand-written codecs for the most frequent messages: payload submits and their responses.
//!
//! The bytes are the same as with serde. [`crate::wire::named`] decodes every other form.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::jobs::groups::decode_group_option;
use crate::jobs::job::{BODY_BYTES_MAX, Body, NewJob};
use crate::jobs::options::Options;
use crate::msgpack::unpack::bears;
use crate::msgpack::{Reader, put};
use crate::types::{JobId, QueueName};
use crate::wire::message::Submitted;

/// The decoder does not copy payloads of this size or more. A slice keeps the whole frame in memory
/// until the job's entry is applied, but a copy would cost more.
const SLICE_BYTES_MIN: usize = 64 << 10;

/// Decodes `{id, queue, body: {payload}}` with the keys in the order that our clients use, and
/// optionally `options: {group}`. Returns `None` for any other form and for invalid input.
pub(super) fn submit(body: &Bytes) -> Option<NewJob> {
    let Found { id, queue, payload, options, rest } = job(body, None)?;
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
pub(super) fn submit_batch(body: &Bytes) -> Option<Vec<NewJob>> {
    let mut reader = Reader::new(body.strip_prefix(b"\x81\xa4jobs")?);
    let count = reader.array_head().ok()?;
    if !bears::<NewJob>(body.len(), count) {
        return None;
    }
    let mut jobs: Vec<NewJob> = Vec::with_capacity(count);
    let mut left = reader.rest();
    for _ in 0..count {
        let Found { id, queue, payload, options, rest } = job(left, jobs.last())?;
        jobs.push(NewJob { id, queue, body: Body::Payload(body.slice_ref(payload)), options });
        left = rest;
    }
    left.is_empty().then_some(jobs)
}

/// A job decoded from the start of a buffer.
struct Found<'a> {
    id: JobId,
    queue: QueueName,
    payload: &'a [u8],
    options: Option<Arc<Options>>,
    rest: &'a [u8],
}

fn job<'a>(bytes: &'a [u8], former: Option<&NewJob>) -> Option<Found<'a>> {
    let (has_options, rest) = match bytes {
        [0x83, rest @ ..] => (false, rest),
        [0x84, rest @ ..] => (true, rest),
        _ => return None,
    };
    let (id, rest) = rest.strip_prefix(b"\xa2id\xc4\x10")?.split_first_chunk()?;
    let mut reader = Reader::new(rest.strip_prefix(b"\xa5queue")?);
    let queue = QueueName::new_or_shared(reader.str().ok()?, former.map(|it| &it.queue)).ok()?;
    let mut reader = Reader::new(reader.rest().strip_prefix(b"\xa4body\x81\xa7payload")?);
    let payload = reader.bytes().ok()?;
    let (options, rest) = if has_options {
        let (options, rest) = decode_group_option(
            reader.rest().strip_prefix(b"\xa7options")?,
            former.and_then(|it| it.options.as_ref()),
        )?;
        (Some(options), rest)
    } else {
        (None, reader.rest())
    };
    Some(Found { id: JobId(*id), queue, payload, options, rest })
}

pub(super) fn submitted(answer: &Submitted, out: &mut BytesMut) {
    let Submitted { id, created, index } = answer;
    put::map(out, 2 + usize::from(index.is_some()));
    put::text(out, "id");
    put::bytes(out, &id.0);
    put::text(out, "created");
    put::boolean(out, *created);
    if let Some(index) = index {
        put::text(out, "index");
        put::uint(out, index.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Index;
    use crate::wire::batch_decoding;
    use crate::wire::bodies::JobsOut;
    use crate::wire::named;
    use proptest::prelude::*;

    fn job(payload: usize) -> NewJob {
        let body = Body::Payload(Bytes::from(vec![7; payload]));
        NewJob::plain(JobId([3; 16]), QueueName::new("mail.high-1").unwrap(), body)
    }

    fn grouped(payload: usize, group: &str) -> NewJob {
        let options = Some(Arc::new(Options::of_group(group.parse().unwrap())));
        NewJob { options, ..job(payload) }
    }

    #[test]
    fn group_is_the_only_option_that_is_decoded_here() {
        let jobs = vec![grouped(1, "a"), grouped(1, "a"), grouped(1, &"b".repeat(256)), job(1)];
        let body = named::encode(&JobsOut { jobs: &jobs, atomic: false });
        assert_eq!(submit_batch(&body), Some(jobs));
        assert_eq!(submit(&named::encode(&grouped(1, "a"))), Some(grouped(1, "a")));

        let options =
            Options { keep_output: Some(1024), ..Options::of_group("a".parse().unwrap()) };
        let job = NewJob { options: Some(Arc::new(options)), ..job(1) };
        assert_eq!(submit(&named::encode(&job)), None);
    }

    #[test]
    fn submit_of_our_clients_is_read_here_whatever_its_size() {
        for payload in [0, 1, 255, 256, 65_535, 65_536, BODY_BYTES_MAX] {
            assert_eq!(submit(&named::encode(&job(payload))), Some(job(payload)));
        }
        assert_eq!(submit(&named::encode(&job(BODY_BYTES_MAX + 1))), None);
    }

    /// Overwrites some bytes and removes the last `cut` bytes.
    fn damaged(bytes: &[u8], changes: Vec<(prop::sample::Index, u8)>, cut: usize) -> Bytes {
        let mut bytes = bytes[..bytes.len() - cut].to_vec();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        Bytes::from(bytes)
    }

    #[test]
    fn batch_of_our_clients_is_read_here() {
        for count in [0, 1, 15, 16, 1000] {
            let jobs = vec![job(300); count];
            let body = named::encode(&JobsOut { jobs: &jobs, atomic: false });
            assert_eq!(submit_batch(&body), Some(jobs));
        }
    }

    proptest! {
        #[test]
        fn changed_batch_is_read_alike_or_left(
            payload in 0..300_usize,
            changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            cut in 0..4_usize,
        ) {
            let jobs = [job(payload), grouped(1, "a"), grouped(1, "a"), job(payload)];
            let body = damaged(&named::encode(&JobsOut { jobs: &jobs, atomic: false }), changes, cut);
            if let Some(read) = submit_batch(&body) {
                prop_assert_eq!(batch_decoding::read_any("SUBMIT_BATCH", &body).unwrap(), (read, false));
            }
        }

        /// Whenever the fast path accepts a body, it agrees with the general decoder.
        #[test]
        fn changed_submit_is_read_alike_or_left(
            payload in 0..300_usize,
            changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            cut in 0..4_usize,
        ) {
            let bytes = damaged(&named::encode(&job(payload)), changes, cut);
            if let Some(read) = submit(&bytes) {
                prop_assert_eq!(named::decode::<NewJob>("SUBMIT_JOB", &bytes).unwrap(), read);
            }
        }
    }

    #[test]
    fn answer_has_the_bytes_that_serde_gives_it() {
        for index in [None, Some(Index(0)), Some(Index(300)), Some(Index(u64::MAX))] {
            for created in [true, false] {
                let answer = Submitted { id: JobId([9; 16]), created, index };
                let mut out = BytesMut::new();
                submitted(&answer, &mut out);
                assert_eq!(out, named::encode(&answer));
            }
        }
    }
}
