//! The wire frames of 43d448b still decode to the same values and encode to the same bytes.

use bytes::BytesMut;
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec};
use raftq::wire::kind::EXPLAINED;
use tokio_util::codec::Decoder;

use crate::support::released::{named, text};
use crate::support::samples::{Any, samples, wire};
use crate::support::wire_text::{diagnostic, hex};

/// Samples that have changed since that release. Their old frames must still decode.
const CHANGED: [&str; 3] = ["HELLO of a node", "WELCOME", "CLUSTER_STATUS"];

/// Returns a frame's body as text, without the sentences of an explanation, which may be reworded.
fn without_sentences(frame: &Frame) -> String {
    let body = diagnostic(&frame.body);
    if frame.kind != EXPLAINED {
        return body;
    }
    let body = body.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut parts = body.split(r#""text": ""#);
    let head = parts.next().unwrap().to_owned();
    parts.fold(head, |kept, part| kept + part.split_once('"').unwrap().1)
}

#[test]
fn released_frames_round_trip_unchanged() {
    let text = text("frames.txt");
    let samples = samples();
    let (mut kinds, mut known) = (Vec::new(), 0);
    for (name, bytes) in named(&text) {
        let mut buffer = BytesMut::from(bytes.as_slice());
        let frame = FrameCodec::new(BODY_BYTES_MAX).decode(&mut buffer).unwrap().unwrap();
        let message = Any::from_frame(&frame).unwrap_or_else(|error| panic!("{name}: {error}"));
        let again = message.to_frame(frame.corr);
        assert_eq!(without_sentences(&again), without_sentences(&frame), "{name}");
        if frame.kind != EXPLAINED {
            assert_eq!(hex(&wire(&again)), hex(&bytes), "{name}");
        }
        if let Some((_, _, sample)) = samples.iter().find(|(sample, ..)| *sample == name)
            && !CHANGED.contains(&name)
        {
            assert_eq!(&message, sample, "{name}");
            known += 1;
        }
        kinds.push(frame.kind);
    }
    assert!(known > 90, "only {known} of the samples are held against their values");
    kinds.sort_unstable();
    kinds.dedup();
    assert_eq!(kinds.len(), 79, "frames.txt has one of every kind that 43d448b knows");
}
