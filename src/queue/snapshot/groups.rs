//! The image records of groups, sweeps, turns and exceptions.
//!
//! These records follow the jobs. Restoring the jobs creates the groups and lines, and the records
//! then overwrite the state that cannot be derived. The digest detects a missing record.

use serde::{Deserialize, Serialize};

use crate::jobs::groups::ExceptionChange;
use crate::jobs::options::Tags;
use crate::jobs::resources::Size;
use crate::queue::index::groups::GroupState;
use crate::queue::index::ready_lines::{Class, Lane, Turn, Work};
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::ImageError;
use crate::queue::snapshot::restore_job::inconsistency_error;
use crate::types::{GroupName, Level, QueueName};

#[derive(Serialize, Deserialize)]
pub(super) struct GroupRecord {
    queue: QueueName,
    name: GroupName,
    pub(super) state: GroupState,
}

/// One rule that a group overrides.
pub(super) type ExceptionRecord = (QueueName, GroupName, ExceptionChange);

/// The turn of a queue or of a group in one line.
#[derive(Serialize, Deserialize)]
pub(super) struct TurnRecord {
    queue: QueueName,
    rank: u8,
    is_payload: bool,
    tags: Tags,
    group: Option<GroupName>,
    turn: Turn,
    /// 0 in the record of a group.
    ungrouped_turn: Turn,
    /// Whether the jobs are suspects, and their size. From level 8 on. Must stay last, because the
    /// default is not serialized.
    #[serde(default, skip_serializing_if = "is_default_size_non_suspect")]
    shape: (bool, Size),
}

fn is_default_size_non_suspect((is_suspect, size): &(bool, Size)) -> bool {
    !is_suspect && size.is_one_slot_without_needs()
}

impl TurnRecord {
    fn new(lane: &Lane, group: Option<&GroupName>, turn: Turn, ungrouped_turn: Turn) -> Self {
        let Lane { queue, rank, class: Class { work, tags }, is_suspect, size } = lane.clone();
        let (is_payload, group) = (work != Work::Commands, group.cloned());
        Self {
            queue,
            rank,
            is_payload,
            tags,
            group,
            turn,
            ungrouped_turn,
            shape: (is_suspect, size),
        }
    }
}

impl Machine {
    pub(super) fn group_records(&self) -> impl Iterator<Item = GroupRecord> {
        self.indexes.groups().iter().map(|(queue, name, group)| GroupRecord {
            queue: queue.clone(),
            name: name.clone(),
            state: group.state(),
        })
    }

    /// Returns the turns that are not 0. A restore starts every turn at 0.
    pub(super) fn round_robin_records(&self) -> impl Iterator<Item = TurnRecord> {
        let of_queues = self.indexes.lines().iter();
        let of_queues = of_queues.map(|(lane, line)| {
            TurnRecord::new(lane, None, line.round_robin_turn(), line.ungrouped_turn())
        });
        let of_groups = self.indexes.groups().iter().flat_map(|(_, name, group)| {
            let lines = group.lines().iter();
            lines.map(move |line| {
                TurnRecord::new(line.lane(), Some(name), line.turn, Turn::default())
            })
        });
        of_queues.chain(of_groups).filter(|it| it.turn.max(it.ungrouped_turn) > Turn::default())
    }

    pub(super) fn group_exception_records(&self) -> impl Iterator<Item = ExceptionRecord> {
        self.indexes.group_exceptions().iter().flat_map(|(queue, it)| {
            let limit = it.overrides_limit.then_some(ExceptionChange::Limit(it.limit));
            let rate = it.overrides_rate.then_some(ExceptionChange::Rate(it.rate));
            limit.into_iter().chain(rate).map(move |rule| (queue.clone(), it.group.clone(), rule))
        })
    }

    /// Leaves the groups unchanged, because their own records have their rules.
    pub(super) fn restore_group_exceptions(
        &mut self,
        records: Vec<ExceptionRecord>,
    ) -> Result<(), ImageError> {
        records.into_iter().try_for_each(|(queue, group, rule)| {
            if self.level < Level::OWNERS {
                return Err(inconsistency_error("exceptions need a higher feature level"));
            }
            self.indexes
                .change_group_exception(&queue, &group, rule)
                .map_err(|it| inconsistency_error(&it))
        })
    }

    pub(super) fn restore_group(&mut self, record: &GroupRecord) {
        let queue = self.indexes.shared(&record.queue);
        self.indexes.restore_group(&queue, &record.name, record.state);
    }

    pub(super) fn restore_round_robin_turn(&mut self, record: TurnRecord) {
        let TurnRecord { queue, rank, is_payload, tags, group, turn, ungrouped_turn, shape } =
            record;
        let (is_suspect, size) = shape;
        let work = if is_payload { Work::Payloads(queue.clone()) } else { Work::Commands };
        let lane = Lane { queue, rank, class: Class { work, tags }, is_suspect, size };
        match group {
            Some(name) => self.indexes.restore_group_turn(&lane, &name, turn),
            None => self.indexes.restore_round_robin_turns(&lane, (turn, ungrouped_turn)),
        }
    }
}
