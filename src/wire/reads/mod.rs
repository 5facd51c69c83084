//! The `consistency` key of reads and the `index` key of their responses (`wire-spec.md` §11,
//! "Reads").

pub(super) mod choices;
pub(super) mod lists;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::msgpack::put;
use crate::types::Index;
use crate::wire::error::WireError;
use crate::wire::message::{Reply, Request};
use crate::wire::{kind, named};

pub use crate::wire::consistency::Consistency;
pub use choices::{Detail, Findings, Viewpoint};

/// Returns whether this kind of request can have `consistency`.
#[must_use]
pub fn is_read(kind: u8) -> bool {
    matches!(
        kind,
        kind::GET_JOB
            | kind::LIST_JOBS
            | kind::LIST_OWNED_JOBS
            | kind::LIST_WAITING_JOBS
            | kind::LIST_WORKERS
            | kind::LIST_QUEUES
            | kind::LIST_GROUPS
            | kind::WHY_JOB
    )
}

/// Returns whether this kind of response can have `index`.
#[must_use]
pub fn tells_index(kind: u8) -> bool {
    matches!(
        kind,
        kind::JOB | kind::JOBS | kind::WAITING_JOBS | kind::WORKERS | kind::QUEUES | kind::GROUPS
    )
}

#[derive(Serialize, Deserialize)]
struct How {
    consistency: Option<Consistency>,
}

#[derive(Serialize, Deserialize)]
struct Where {
    index: Option<Index>,
}

/// Appends the body of `read` with `consistency` added.
pub(in crate::wire) fn append_with_consistency(
    consistency: Consistency,
    read: &Request,
    out: &mut BytesMut,
) {
    let body = read.to_frame(0).body;
    merge_encoded_maps(&body, &named::encode(&How { consistency: Some(consistency) }), out);
}

/// Returns a response body with `index` added.
pub(in crate::wire) fn body_with_index_field(index: Index, body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(body.len() + 16);
    merge_encoded_maps(body, &named::encode(&Where { index: Some(index) }), &mut out);
    out.freeze()
}

/// Wraps `read` in `ReadAt` if its body has `consistency`.
pub(in crate::wire) fn with_requested_consistency(
    name: &'static str,
    body: &[u8],
    read: Request,
) -> Result<Request, WireError> {
    let How { consistency } = named::decode(name, body)?;
    Ok(match consistency {
        Some(consistency) => Request::ReadAt { consistency, read: Box::new(read) },
        None => read,
    })
}

/// Wraps `reply` in `ReadAt` if its body has `index`.
pub(in crate::wire) fn wrap_in_read_at_if_body_has_index(
    name: &'static str,
    body: &[u8],
    reply: Reply,
) -> Result<Reply, WireError> {
    let Where { index } = named::decode(name, body)?;
    Ok(match index {
        Some(index) => Reply::ReadAt { index, reply: Box::new(reply) },
        None => reply,
    })
}

/// Returns the inner response and, if known, the log index of the read.
#[must_use]
pub fn told_index(reply: Reply) -> (Reply, Option<Index>) {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other responses have no read index, or are not reads"
    )]
    match reply {
        Reply::ReadAt { index, reply } => (*reply, Some(index)),
        Reply::Explained(why) => {
            let index = why.index;
            (Reply::Explained(why), Some(index))
        }
        other => (other, None),
    }
}

/// Merges the maps `body` and `more` into one map, in that order. An empty body is treated as an
/// empty map.
pub(in crate::wire) fn merge_encoded_maps(body: &[u8], more: &[u8], out: &mut BytesMut) {
    let (count, pairs) = split_map_header(body);
    let (added, last) = split_map_header(more);
    put::map(out, count + added);
    out.put_slice(pairs);
    out.put_slice(last);
}

/// Returns the number of entries and their bytes. Our own bodies have at most 64 entries.
fn split_map_header(map: &[u8]) -> (usize, &[u8]) {
    match map {
        [] => (0, &[]),
        [head @ 0x80..=0x8f, pairs @ ..] => (usize::from(head & 0x0f), pairs),
        [0xde, high, low, pairs @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), pairs),
        _ => unreachable!("our own bodies are always maps"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_index_field_is_added_to_a_response_map_of_any_size() {
        for count in [0, 1, 14, 15, 16, 40_u8] {
            let mut body = BytesMut::new();
            put::map(&mut body, usize::from(count));
            for at in 0..count {
                body.put_slice(&[0xa1, b'!' + at, at]);
            }
            let whole = body_with_index_field(Index(7), &body);
            let Where { index } = named::decode("JOB", &whole).unwrap();
            assert_eq!(
                (index, split_map_header(&whole).0),
                (Some(Index(7)), usize::from(count) + 1)
            );
        }
        let Where { index } =
            named::decode("JOB", &body_with_index_field(Index(1 << 40), b"")).unwrap();
        assert_eq!(index, Some(Index(1 << 40)));
    }
}
