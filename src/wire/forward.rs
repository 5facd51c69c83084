//! The `forward` key of a request body, which asks a follower to relay the request to the leader.
//!
//! A client sets it when it can reach a follower but not the leader. Older nodes skip the unknown
//! key and respond with `NOT_LEADER`.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::wire::frame::{Frame, FrameCodec, FrameError};
use crate::wire::message::Request;
use crate::wire::{named, reads};

#[derive(Serialize, Deserialize)]
struct Forward {
    forward: Option<bool>,
}

/// Appends the frame of `request` with `forward: true`. Appends nothing if the frame is too large.
pub(crate) fn encode_forwarded(
    request: &Request,
    corr: u32,
    codec: &FrameCodec,
    out: &mut BytesMut,
) -> Result<(), FrameError> {
    let head = Frame::new(request.kind(), corr, Bytes::new());
    let (body, key) =
        (request.to_frame(corr).body, named::encode(&Forward { forward: Some(true) }));
    codec.encode_with(&head, out, |out| reads::merge_encoded_maps(&body, &key, out))
}

/// Returns whether a request body has `forward: true`. A malformed body or value counts as `false`.
#[cfg(any(feature = "server", test))]
pub(crate) fn is_forwarded(body: &[u8]) -> bool {
    named::decode("request", body).is_ok_and(|Forward { forward }| forward == Some(true))
}

#[cfg(test)]
mod tests {
    use tokio_util::codec::Decoder;

    use super::*;
    use crate::jobs::job::{Body, NewJob};
    use crate::types::{JobId, QueueName};
    use crate::wire::consistency::Consistency;
    use crate::wire::frame::BODY_BYTES_MAX;
    use crate::wire::reads::{Findings, Viewpoint};

    #[test]
    fn forwarded_request_is_marked_and_decodes_unchanged() {
        let id = JobId([7; 16]);
        let job = NewJob::plain(id, QueueName::default(), Body::Payload("forward".into()));
        let read = Box::new(Request::get_job(id));
        let requests = [
            Request::ListWorkers,
            Request::SubmitJob(job.clone()),
            Request::SubmitBatch(vec![job.clone()]),
            Request::SubmitAtomic(vec![job]),
            Request::CancelJobs { ids: vec![id] },
            Request::GetClusterStatus(Viewpoint::Leader, Findings::Omit),
            Request::ReadAt { consistency: Consistency::Stale, read },
        ];
        for request in requests {
            let (mut codec, mut out) = (FrameCodec::new(BODY_BYTES_MAX), BytesMut::new());
            encode_forwarded(&request, 1, &codec, &mut out).unwrap();
            let frame = codec.decode(&mut out).unwrap().unwrap();
            assert!(is_forwarded(&frame.body), "{request:?}");
            assert!(!is_forwarded(&request.to_frame(1).body), "{request:?}");
            assert_eq!(Request::from_frame(&frame).unwrap(), request);
        }
    }

    #[test]
    fn request_is_forwarded_only_if_its_forward_key_is_true() {
        assert!(is_forwarded(b"\x81\xa7forward\xc3"));
        for body in [&b"\x81\xa7forward\xc2"[..], b"\x81\xa7forward\x01", b"\x81\xa7forw", b""] {
            assert!(!is_forwarded(body), "{body:?}");
        }
    }
}
