//! The report about its own host that each node sends to all members (`wire-spec.md` §14).

use serde::{Deserialize, Serialize};

use crate::types::Millis;
use crate::wire::error::{WireError, check_header};
use crate::wire::frame::Frame;
use crate::wire::{kind, named};

/// The state of a node's clock, disk and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub(crate) wall_ms: Millis,
    /// How long its recent writes took.
    pub(crate) sync_ms: u64,
    /// How long its current write has been outstanding.
    pub(crate) writing_ms: u64,
    pub(crate) is_short_of_memory: bool,
    /// `None` if the system does not report the free space.
    pub(crate) disk: Option<DiskRoom>,
}

/// How much a node can still write. `replica/capacity/disk.rs` interprets the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskRoom {
    pub(crate) free_bytes: u64,
    /// What its next snapshot needs.
    pub(crate) snapshot_bytes: u64,
    /// What it keeps free in addition, for the log.
    pub(crate) reserve_bytes: u64,
    /// How much job output it can still store.
    pub(crate) output_bytes: u64,
    /// Set while it expects to gain space by deleting its own files.
    pub(crate) is_reclaiming: bool,
}

impl Condition {
    pub(crate) fn to_frame(self) -> Frame {
        Frame::new(kind::CONDITION, 0, named::encode(&self))
    }

    pub(crate) fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        check_header(frame)?;
        named::decode("CONDITION", &frame.body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_survives_the_wire_and_no_truncated_one_is_accepted() {
        let disk = Some(DiskRoom { free_bytes: u64::MAX, ..DiskRoom::default() });
        let condition = Condition { wall_ms: Millis(7), sync_ms: 9, disk, ..Condition::default() };
        let frame = condition.to_frame();
        assert_eq!(Condition::from_frame(&frame), Ok(condition));
        for length in 1..frame.body.len() {
            let truncated = Frame::new(kind::CONDITION, 0, frame.body.slice(..length));
            assert!(Condition::from_frame(&truncated).is_err(), "{length} bytes");
        }
    }
}
