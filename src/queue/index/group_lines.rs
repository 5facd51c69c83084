//! The pending jobs of one group, by lane and in commit order.

use std::sync::Arc;

use crate::jobs::resources::Size;
use crate::queue::digest::Sum;
use crate::queue::index::group_jobs::SmallJobMap;
use crate::queue::index::ready_lines::{Lane, Position, Turn};
use crate::queue::index::sorted_map::Ordered;
use crate::types::JobId;

/// A lane and its hash. The lines of many groups share one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HashedLane {
    lane: Lane,
    /// See [`Lane::digest_salt`].
    salt: u128,
}

/// A group's ready jobs in one lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct GroupLine {
    lane: Arc<HashedLane>,
    pub(in crate::queue) turn: Turn,
    /// Never empty.
    pub(in crate::queue) jobs: SmallJobMap,
}

impl GroupLine {
    /// Creates a line that has no job yet. `latest` is the lane of the line that was created last,
    /// and is shared if it is equal.
    pub(super) fn new(lane: &Lane, turn: Turn, latest: &mut Option<Arc<HashedLane>>) -> Self {
        latest.take_if(|latest| latest.lane != *lane);
        let salted = || Arc::new(HashedLane { lane: lane.clone(), salt: lane.digest_salt() });
        Self { lane: Arc::clone(latest.get_or_insert_with(salted)), turn, jobs: SmallJobMap::Empty }
    }

    pub(in crate::queue) fn lane(&self) -> &Lane {
        &self.lane.lane
    }

    pub(in crate::queue) fn next_startable_job(&self) -> Option<StartableJob> {
        let (sequence, job) = self.jobs.get_min()?;
        let position = Position { rank: self.lane().rank, turn: self.turn, sequence: *sequence };
        Some(StartableJob { position, job: *job, lane: Arc::clone(&self.lane) })
    }

    fn first_sequence(&self) -> Option<u64> {
        self.jobs.get_min().map(|(sequence, _)| *sequence)
    }

    fn digest_hash(&self) -> u128 {
        self.turn.digest_hash(self.lane.salt)
    }
}

/// A job that a group may start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct StartableJob {
    pub(in crate::queue) position: Position,
    pub(in crate::queue) job: JobId,
    lane: Arc<HashedLane>,
}

impl StartableJob {
    pub(super) fn lane(&self) -> &Lane {
        &self.lane.lane
    }
}

/// What a group needs to know about one of its pending jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct PendingJob {
    pub(super) sequence: u64,
    pub(super) id: JobId,
    /// The job's lane, unless the job is held.
    pub(super) lane: Option<Lane>,
    /// A change of size rewrites the job's entry, so that no skyline is out of date.
    pub(super) size: Size,
    /// Whether the job blocks later jobs if the group is ordered. Every ready job does.
    pub(super) keeps_order: bool,
}

/// The pending jobs of one group.
///
/// In most groups, all pending jobs are ready and in one lane. That line is then stored inline and
/// also serves as the commit order. With many groups, most of the time goes to cache misses and to
/// copying shared nodes, and both grow with the number of allocations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) enum GroupLines {
    #[default]
    Empty,
    Single(GroupLine),
    /// Used only if the other forms do not suffice, so that equal contents compare equal.
    Mixed(Box<MultiLaneJobs>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct MultiLaneJobs {
    /// The jobs that keep their order. The index is maintained under any rules, so that switching
    /// order on takes constant time.
    order: SmallJobMap,
    lines: Ordered<Lane, GroupLine>,
    /// The lane of each line, by the sequence number of its first job.
    fronts: Ordered<u64, Lane>,
    turns: Sum,
}

impl GroupLines {
    pub(in crate::queue) fn get(&self, lane: &Lane) -> Option<&GroupLine> {
        match self {
            Self::Empty => None,
            Self::Single(line) => Some(line).filter(|line| line.lane() == lane),
            Self::Mixed(mixed) => mixed.lines.get(lane),
        }
    }

    /// Iterates over the lines, the most urgent first.
    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = &GroupLine> {
        let (single, mixed) = match self {
            Self::Empty => (None, None),
            Self::Single(line) => (Some(line), None),
            Self::Mixed(mixed) => (None, Some(mixed.lines.values())),
        };
        single.into_iter().chain(mixed.into_iter().flatten())
    }

    pub(in crate::queue) fn line_count(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Single(_) => 1,
            Self::Mixed(mixed) => mixed.lines.len(),
        }
    }

    /// Returns the jobs that keep their order.
    pub(in crate::queue) fn jobs_in_order(&self) -> &SmallJobMap {
        static NONE: SmallJobMap = SmallJobMap::Empty;
        match self {
            Self::Empty => &NONE,
            Self::Single(line) => &line.jobs,
            Self::Mixed(mixed) => &mixed.order,
        }
    }

    /// Returns the line of the first job in [`Self::jobs_in_order`], unless that job is held.
    pub(super) fn line_of_first_ordered_job(&self) -> Option<&GroupLine> {
        match self {
            Self::Empty => None,
            Self::Single(line) => Some(line),
            Self::Mixed(mixed) => mixed.lines.get(mixed.fronts.get(mixed.order.get_min()?.0)?),
        }
    }

    /// Returns the contribution of the turns to the digest.
    pub(super) fn round_robin_digest(&self) -> u128 {
        match self {
            Self::Empty => 0,
            Self::Single(line) => line.digest_hash(),
            Self::Mixed(mixed) => mixed.turns.value(),
        }
    }

    /// Adds a job. `new_line` creates the line for a lane in which the group has no jobs yet.
    pub(super) fn add(&mut self, job: &PendingJob, new_line: impl FnOnce(&Lane) -> GroupLine) {
        assert!(job.keeps_order || job.lane.is_none(), "a ready job keeps its order");
        if !job.keeps_order {
            return;
        }
        match (&mut *self, &job.lane) {
            (Self::Empty, Some(lane)) => {
                let jobs = SmallJobMap::One((job.sequence, job.id));
                *self = Self::Single(GroupLine { jobs, ..new_line(lane) });
            }
            (Self::Single(line), Some(lane)) if line.lane() == lane => {
                line.jobs.insert(job.sequence, job.id);
            }
            (Self::Mixed(mixed), _) => mixed.add(job, new_line),
            (Self::Empty | Self::Single(_), _) => {
                let mut mixed = MultiLaneJobs::default();
                if let Self::Single(line) = std::mem::take(self) {
                    mixed.order = line.jobs.clone();
                    mixed.insert_line_if_nonempty(line);
                }
                mixed.add(job, new_line);
                *self = Self::Mixed(Box::new(mixed));
            }
        }
    }

    pub(super) fn remove(&mut self, job: &PendingJob) {
        match self {
            _ if !job.keeps_order => {}
            Self::Empty => unreachable!("a pending job is in its group"),
            Self::Single(line) => {
                line.jobs.remove(&job.sequence).expect("a ready job is in its line");
                if line.jobs.is_empty() {
                    *self = Self::Empty;
                }
            }
            Self::Mixed(mixed) => {
                mixed.remove(job);
                match mixed.lines.get_min() {
                    Some((_, line)) if line.jobs.len() == mixed.order.len() => {
                        *self = Self::Single(line.clone());
                    }
                    None if mixed.order.is_empty() => *self = Self::Empty,
                    Some(_) | None => {}
                }
            }
        }
    }

    /// Does nothing if the group has no ready job in this lane.
    pub(super) fn set_round_robin_turn(&mut self, lane: &Lane, turn: Turn) {
        match self {
            Self::Single(line) if line.lane() == lane => line.turn = turn,
            Self::Empty | Self::Single(_) => {}
            Self::Mixed(mixed) => {
                if let Some(line) = mixed.remove_line(lane) {
                    mixed.insert_line_if_nonempty(GroupLine { turn, ..line });
                }
            }
        }
    }
}

impl MultiLaneJobs {
    fn add(&mut self, job: &PendingJob, new_line: impl FnOnce(&Lane) -> GroupLine) {
        self.order.insert(job.sequence, job.id);
        let Some(lane) = &job.lane else { return };
        let mut line = self.remove_line(lane).unwrap_or_else(|| new_line(lane));
        line.jobs.insert(job.sequence, job.id);
        self.insert_line_if_nonempty(line);
    }

    fn remove(&mut self, job: &PendingJob) {
        self.order.remove(&job.sequence).expect("a pending job is in its group");
        let Some(lane) = &job.lane else { return };
        let mut line = self.remove_line(lane).expect("a ready job's line exists");
        line.jobs.remove(&job.sequence).expect("a ready job is in its line");
        self.insert_line_if_nonempty(line);
    }

    /// Removes a line, so that it can be changed.
    fn remove_line(&mut self, lane: &Lane) -> Option<GroupLine> {
        let line = self.lines.remove(lane)?;
        self.fronts.remove(&line.first_sequence().expect("no line is empty"));
        self.turns.take(line.digest_hash());
        Some(line)
    }

    /// Inserts a line, unless it is empty.
    fn insert_line_if_nonempty(&mut self, line: GroupLine) {
        let Some(first) = line.first_sequence() else { return };
        self.fronts.insert(first, line.lane().clone());
        self.turns.add(line.digest_hash());
        self.lines.insert(line.lane().clone(), line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::QueueName;

    /// Job `n` is held if `n % 3` is 2, and otherwise ready at the rank `n % 3`.
    fn job(number: u8) -> PendingJob {
        let lane =
            (number % 3 < 2).then(|| Lane::min_key_for_rank(QueueName::default(), number % 3));
        let (id, size) = (JobId([number; 16]), Size::PLAIN);
        PendingJob { sequence: number.into(), id, lane, size, keeps_order: true }
    }

    fn lines_of(numbers: impl Iterator<Item = u8>) -> GroupLines {
        let mut lines = GroupLines::default();
        let new_line = |lane: &Lane| GroupLine::new(lane, Turn::default(), &mut None);
        numbers.for_each(|number| lines.add(&job(number), new_line));
        lines
    }

    #[test]
    fn removing_a_job_leaves_no_trace_in_the_group_index() {
        for set in 0..64 {
            let is_kept = |number: &u8| set >> number & 1 == 1;
            let mut lines = lines_of((0..6).rev());
            (0..6).filter(|it| !is_kept(it)).for_each(|number| lines.remove(&job(number)));
            assert_eq!(lines, lines_of((0..6).filter(is_kept)), "{set:b}");

            let order = lines.jobs_in_order().iter().map(|(sequence, _)| *sequence);
            assert!(order.eq((0..6).filter(is_kept).map(u64::from)), "{set:b}");
            let first = (0..6).find(is_kept).map(job).filter(|job| job.lane.is_some());
            let offer = lines.line_of_first_ordered_job().and_then(GroupLine::next_startable_job);
            assert_eq!(offer.map(|offer| offer.job), first.map(|job| job.id), "{set:b}");
        }
    }
}
