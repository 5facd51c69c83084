//! The report about its own host that each node sends to all members (`wire-spec.md` §14).

use serde::{Deserialize, Serialize};

use crate::msgpack::unpack::list;
use crate::types::{DirId, Incarnation, Index, Millis, NodeId, Term, WorkerId};
use crate::wire::error::{WireError, check_header};
use crate::wire::frame::Frame;
use crate::wire::{kind, named};

/// The state of a node's clock, disk, memory and links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub wall_ms: Millis,
    /// How long its recent writes took.
    pub sync_ms: u64,
    /// How long its current write has been outstanding.
    pub writing_ms: u64,
    pub is_short_of_memory: bool,
    /// `None` if the system does not report the free space.
    pub disk: Option<DiskRoom>,
    pub links: Option<Links>,
    /// Present for a few seconds after the node has stopped leading.
    pub handover: Option<Handover>,
    /// The node runs commands as its own user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commands_are_admins: bool,
    /// The followers that have no room to catch up. Only a leader names any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacking_room: Vec<NodeId>,
    /// The nodes that this node would reject if the cluster required tokens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untrusted: Vec<NodeId>,
    /// The directories whose committed state contradicts the cluster's. Only a leader names any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contradicted: Vec<DirId>,
}

/// What reaches a node, and what it knows of the cluster's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Links {
    /// The voters whose reports have not arrived for 3 s.
    pub unheard: Vec<NodeId>,
    pub last_index: Index,
    /// How much of an incomplete message has arrived, for each node that is sending one.
    pub partial_bytes: Vec<(NodeId, u64)>,
    /// How much of a snapshot has arrived, while the node waits for more of it.
    pub snapshot_bytes: Option<u64>,
    /// How long entries have waited since the last commit. Only a leader sends it.
    pub commit_wait_ms: Option<u64>,
    /// The latest resignation of any node, within the last minute.
    pub resignation: Option<Resignation>,
    /// The sender's monotonic clock.
    pub sent_ms: Option<u64>,
    /// The latest `sent_ms` of each node, plus the time since it arrived.
    #[serde(default)]
    pub echoes_ms: Vec<(NodeId, u64)>,
    #[serde(default)]
    pub round_trips_ms: Vec<(NodeId, u64)>,
}

/// A leader stepped down, because its entries did not reach a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resignation {
    pub node: NodeId,
    pub term: Term,
    pub age_ms: u64,
}

/// The workers that had fallen silent when a leader's term ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    pub term: Term,
    /// Each worker, with the time for which no leader has acknowledged it.
    #[serde(deserialize_with = "list")]
    pub silent_ms: Vec<(WorkerId, Incarnation, u64)>,
}

/// How much a node can still write. `replica/capacity/disk.rs` interprets the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRoom {
    pub free_bytes: u64,
    /// What its next snapshot needs.
    pub snapshot_bytes: u64,
    /// What it keeps free in addition, for the log.
    pub reserve_bytes: u64,
    /// How much job output it can still store.
    pub output_bytes: u64,
    /// Set while it expects to gain space by deleting its own files.
    pub is_reclaiming: bool,
    /// Set while it cannot count on creating files.
    #[serde(default)]
    pub lacks_inodes: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogRoom>,
    /// The size of a partly received snapshot, which any offer either resumes or deletes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial_bytes: Option<u64>,
    /// The size of its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_bytes: Option<u64>,
}

/// How a node's log takes disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRoom {
    /// The usual size of a new segment.
    pub file_bytes: u64,
    /// The room in the current and the prepared segment, which is no longer part of the free space.
    pub unused_bytes: u64,
}

impl Condition {
    /// Adds what only storage knows.
    pub(crate) fn set_storage_room(&mut self, log: LogRoom, partial_bytes: u64) {
        if let Some(disk) = &mut self.disk {
            (disk.log, disk.partial_bytes) = (Some(log), Some(partial_bytes).filter(|it| *it > 0));
        }
    }

    pub(crate) fn to_frame(&self) -> Frame {
        Frame::new(kind::CONDITION, 0, named::encode(self))
    }

    pub(crate) fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        check_header(frame)?;
        named::decode("CONDITION", &frame.body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations::for_each_mutation;

    fn sample_condition() -> Condition {
        let log = Some(LogRoom { file_bytes: 16 << 20, unused_bytes: u64::MAX });
        let (free_bytes, partial_bytes) = (u64::MAX, Some(1 << 30));
        let disk = Some(DiskRoom { free_bytes, log, partial_bytes, ..DiskRoom::default() });
        let links = Some(Links {
            unheard: vec![NodeId(2), NodeId(3)],
            partial_bytes: vec![(NodeId(1), 1400)],
            resignation: Some(Resignation { node: NodeId(2), term: Term(4), age_ms: 10 }),
            ..Links::default()
        });
        let silent_ms = vec![(WorkerId::new("w").unwrap(), Incarnation(5), 2000); 100];
        let handover = Some(Handover { term: Term(4), silent_ms });
        let (wall_ms, lacking_room) = (Millis(7), vec![NodeId(3)]);
        Condition { wall_ms, sync_ms: 9, disk, links, handover, lacking_room, ..Default::default() }
    }

    #[test]
    fn node_health_report_round_trips_and_truncation_is_rejected() {
        let condition = sample_condition();
        let frame = condition.to_frame();
        assert_eq!(Condition::from_frame(&frame), Ok(condition));
        for length in 1..frame.body.len() {
            let truncated = Frame::new(kind::CONDITION, 0, frame.body.slice(..length));
            assert!(Condition::from_frame(&truncated).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn mutated_health_report_is_rejected_or_round_trips() {
        for_each_mutation(&sample_condition().to_frame().body, |body| {
            let frame = Frame::new(kind::CONDITION, 0, bytes::Bytes::copy_from_slice(body));
            if let Ok(condition) = Condition::from_frame(&frame) {
                assert_eq!(Condition::from_frame(&condition.to_frame()), Ok(condition));
            }
        });
    }
}
