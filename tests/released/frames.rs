//! Frames of the wire: those of 43d448b mean what they meant, and are written alike.

use bytes::BytesMut;
use raftq::wire::frame::{BODY_BYTES_MAX, FrameCodec};
use tokio_util::codec::Decoder;

use crate::support::released::{named, text};
use crate::support::samples::{Any, samples, wire};
use crate::support::wire_text::{diagnostic, hex};

/// Samples that have become others since. Their old frames are read all the same.
const CHANGED: [&str; 3] = ["HELLO of a node", "WELCOME", "CLUSTER_STATUS"];

#[test]
fn every_frame_is_read_as_it_was_and_written_alike() {
    let text = text("frames.txt");
    let samples = samples();
    let (mut kinds, mut known) = (Vec::new(), 0);
    for (name, bytes) in named(&text) {
        let mut buffer = BytesMut::from(bytes.as_slice());
        let frame = FrameCodec::new(BODY_BYTES_MAX).decode(&mut buffer).unwrap().unwrap();
        let message = Any::from_frame(&frame).unwrap_or_else(|error| panic!("{name}: {error}"));
        let again = message.to_frame(frame.corr);
        assert_eq!(diagnostic(&again.body), diagnostic(&frame.body), "{name}");
        assert_eq!(hex(&wire(&again)), hex(&bytes), "{name}");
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
