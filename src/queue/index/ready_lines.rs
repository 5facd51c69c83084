//! The ready lines, in which jobs wait for a worker, and the order in which the lines take turns.
//!
//! A line contains the ready jobs that have the same queue, priority and class. A job with a group
//! waits in its group instead (see `groups.rs`), and the line lists only the groups
//! that may start a job. The scheduler therefore never sees a blocked group or a closed queue.
//!
//! Suspects (see `suspects.rs`) and sized jobs have lines of their own, because fewer workers may
//! start them. Such a line has jobs of many sizes, and the scheduler searches it by its skylines
//! (see `skyline.rs`).
//!
//! Turns go to whatever has waited longest since its last start. Each line has its own turn, so
//! that starts at another priority or on other kinds of workers cannot starve it.

use std::collections::BTreeSet;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::collections::CollectExt;
use crate::jobs::options::{PRIORITY_MAX, Tags};
use crate::jobs::resources::Size;
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::hardware::next_size_past_unknown_resource;
use crate::queue::index::sorted_map::{Ordered, min_of_options};
use crate::queue::queues::Queue;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{GroupName, JobId, QueueName};

/// An odd multiplier that spreads the number of starts over the digest.
const STARTS_SALT: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// A kind of job. Built-in workers take commands from every queue; custom workers take the payloads
/// of their queues.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Commands,
    Payloads(QueueName),
}

/// A set of jobs that can all be run by exactly the same workers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Class {
    pub work: Work,
    /// The tags that the worker must have.
    pub tags: Tags,
}

impl Class {
    /// Returns the class without tags. This class sorts before all other classes of the same kind.
    #[must_use]
    pub fn untagged(work: Work) -> Self {
        Self { work, tags: Tags::default() }
    }

    /// Returns whether a job of this class and size may run on a dedicated worker.
    pub(in crate::queue) fn has_tags_or_needs(&self, size: &Size) -> bool {
        !self.tags.is_empty() || !size.needs.is_empty()
    }
}

/// The key of a ready line. Keys sort by queue first, because closing a queue closes all its lines.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lane {
    pub queue: QueueName,
    /// The inverted priority: 0 is the most urgent.
    pub rank: u8,
    pub class: Class,
    pub(in crate::queue) is_suspect: bool,
    /// No job of the line is smaller, and all need the same resources. See
    /// [`Size::rounded_down_to_size_class`].
    pub(in crate::queue) size: Size,
}

/// What decides which lines of a queue a worker serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct WorkerFilter {
    pub(in crate::queue) tags: Tags,
    pub(in crate::queue) is_dedicated: bool,
}

impl WorkerFilter {
    /// Returns whether a worker that serves `served` also serves another lane of the same queue.
    pub(in crate::queue) fn also_serves_lane(&self, served: &Lane, other: &Lane) -> bool {
        other.class.work == served.class.work
            && other.class.tags.are_among(&self.tags)
            && (!self.is_dedicated || other.class.has_tags_or_needs(&other.size))
    }
}

impl Lane {
    /// Returns the lowest possible key of a queue's lines.
    #[must_use]
    pub fn first_of(queue: QueueName) -> Self {
        Self::min_key_for_rank(queue, 0)
    }

    /// Returns the lowest possible key of a queue's lines at one priority.
    pub(in crate::queue) fn min_key_for_rank(queue: QueueName, rank: u8) -> Self {
        Self::min_key_for_class(queue, rank, Class::untagged(Work::Commands))
    }

    /// Returns the lowest possible key of a queue's lines of one priority and class.
    pub(in crate::queue) fn min_key_for_class(queue: QueueName, rank: u8, class: Class) -> Self {
        Self { queue, rank, class, is_suspect: false, size: Size::PLAIN }
    }

    /// Returns a key between the lines of this class and those of the next.
    pub(in crate::queue) fn upper_bound_for_class(
        queue: QueueName,
        rank: u8,
        class: Class,
    ) -> Self {
        let size = Size { extra_slots: u32::MAX, ..Size::PLAIN };
        Self { queue, rank, class, is_suspect: true, size }
    }

    /// Returns whether the lanes have the same queue, priority and class.
    pub(in crate::queue) fn has_same_queue_rank_and_class(&self, other: &Self) -> bool {
        (&self.queue, self.rank, &self.class) == (&other.queue, other.rank, &other.class)
    }

    /// Returns whether the line has tags or a size. A queue can have many such lines.
    fn has_tags_or_size(&self) -> bool {
        !self.class.tags.is_empty() || !self.size.is_one_slot_without_needs()
    }

    /// Returns whether a start from this lane can use up the turn of `other`, whatever the worker.
    /// Other jobs must not starve suspects, and small jobs must not starve large ones.
    pub(in crate::queue) fn start_consumes_turn_of(&self, other: &Self, is_wide: bool) -> bool {
        let has_size = other.size.is_one_slot_without_needs()
            || self.size.is_at_least(&other.size) && (!is_wide || self.class == other.class)
            || is_planted(Bug::SmallJobsUseTurn);
        (self.is_suspect || !other.is_suspect) && has_size
    }

    /// Returns this lane for jobs that are not suspects, and then for suspects.
    pub(in crate::queue) fn normal_and_suspect_lanes(self) -> [Self; 2] {
        [Self { is_suspect: false, ..self.clone() }, Self { is_suspect: true, ..self }]
    }

    /// Returns an odd hash. Multiplying a turn by it adds the turn to the digest without hashing
    /// again at every start. Turn 0 adds nothing, as the lower feature levels require.
    pub(in crate::queue) fn digest_salt(&self) -> u128 {
        let mut fold = Fold::new(b't');
        fold.bytes(self.queue.as_str().as_bytes()).u8(self.rank);
        fold.u8(u8::from(self.class.work == Work::Commands));
        for tag in self.class.tags.as_slice() {
            fold.bytes(tag.as_str().as_bytes());
        }
        if self.is_suspect {
            fold.u8(b's');
        }
        if !self.size.is_one_slot_without_needs() {
            fold.u8(b'z').u64(self.size.extra_slots.into());
            self.size.needs.iter().for_each(|(name, it)| _ = fold.bytes(name.as_bytes()).u64(it));
        }
        fold.finish() | 1
    }
}

/// A place in the rotation; the lowest turn goes first. The cluster's `n`th start gives the turn
/// `2n + 1`. Below [`crate::types::Level::GROUPS`], all turns are 0, so commit order decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Turn(u64);

impl Turn {
    fn from_start_number(number: u64) -> Self {
        Self(2 * number + 1)
    }

    /// Returns the turn of a newcomer, if `self` belongs to the latest start. A newcomer goes ahead
    /// of that start's owner and behind everyone else. It therefore gets the next slot from a
    /// single flood, but a stream of newcomers starves no one.
    fn for_new_participant(self) -> Self {
        Self(self.0 & !1)
    }

    pub(in crate::queue) fn digest_hash(self, salt: u128) -> u128 {
        salt.wrapping_mul(u128::from(self.0))
    }
}

/// The sort key of a line among lines, or of a group within a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub(in crate::queue) rank: u8,
    pub(in crate::queue) turn: Turn,
    /// The sequence number of the first job, which breaks ties and makes the key unique.
    pub(in crate::queue) sequence: u64,
}

/// A group that may start a job, and that job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct GroupFront {
    pub(in crate::queue) group: GroupName,
    pub(in crate::queue) job: JobId,
}

/// The ready jobs of one queue, priority and class.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The jobs without a group, by sequence number.
    jobs: Ordered<u64, JobId>,
    groups: Ordered<Position, GroupFront>,
    /// The queue's turn among queues.
    turn: Turn,
    /// The turn of `jobs` among the groups. It is 0 while `jobs` is empty.
    ungrouped_turn: Turn,
    /// The line's position, or `None` while the line is being created or removed.
    front: Option<Position>,
    salt: u128,
}

impl Line {
    fn new(lane: &Lane, turn: Turn) -> Self {
        let (jobs, groups) = (Ordered::new(), Ordered::new());
        Self { jobs, groups, turn, ungrouped_turn: Turn(0), front: None, salt: lane.digest_salt() }
    }

    pub(in crate::queue) fn ungrouped_jobs(&self) -> &Ordered<u64, JobId> {
        &self.jobs
    }

    pub(in crate::queue) fn groups(&self) -> &Ordered<Position, GroupFront> {
        &self.groups
    }

    pub(in crate::queue) fn round_robin_turn(&self) -> Turn {
        self.turn
    }

    pub(in crate::queue) fn ungrouped_turn(&self) -> Turn {
        self.ungrouped_turn
    }

    pub(in crate::queue) fn front_position(&self) -> Option<Position> {
        self.front
    }

    /// Recomputes the fields that depend on the line's contents.
    fn recompute_derived_fields(&mut self, rank: u8) {
        let job = self.jobs.get_min().map(|(sequence, _)| *sequence);
        let group = (!self.groups.is_empty()).then(|| self.groups.get_min()).flatten();
        let first = min_of_options(job, group.map(|(position, _)| position.sequence));
        self.front = first.map(|sequence| Position { rank, turn: self.turn, sequence });
        if job.is_none() {
            self.ungrouped_turn = Turn(0);
        }
    }

    fn digest_hash(&self) -> u128 {
        let ungrouped = self.ungrouped_turn.digest_hash(self.salt.swap_bytes() | 1);
        self.front.map_or(0, |_| self.turn.digest_hash(self.salt).wrapping_add(ungrouped))
    }
}

/// For each class, the queues of its open lines. No class is empty.
pub type Fronts = OrdMap<Class, Ordered<Position, QueueName>>;

/// All ready lines. Methods that take a [`Queue`] maintain its count of tagged lines, which
/// includes the lines of sized jobs.
///
/// - No line is empty.
/// - `fronts` lists the lines of open queues. It omits the tagged lines of wide queues, so that
///   many tags do not slow down opening or closing a queue.
/// - `other_fronts` takes the place of `fronts` for the lines of suspects and of sized jobs. Its
///   key says which they are. No entry is empty.
/// - `wide_queues` lists the queues that are open and wide ([`Queue::is_wide`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct ReadyLines {
    lines: OrdMap<Lane, Line>,
    fronts: Fronts,
    other_fronts: OrdMap<(bool, Size), Fronts>,
    wide_queues: OrdMap<QueueName, ()>,
    /// The number of starts since turns were introduced.
    starts: u64,
    sum: Sum,
}

impl ReadyLines {
    pub(in crate::queue) fn lines(&self) -> &OrdMap<Lane, Line> {
        &self.lines
    }

    /// Iterates over a queue's lines, the most urgent first.
    pub(in crate::queue) fn lines_of<'a>(
        &'a self,
        queue: &QueueName,
    ) -> impl Iterator<Item = (&'a Lane, &'a Line)> {
        let lines = self.lines.range(Lane::first_of(queue.clone())..);
        lines.take_while(move |(lane, _)| lane.queue == *queue)
    }

    /// Returns the lines of one queue, priority and class, from `first` on, whose jobs need no
    /// resources other than `names`. The other lines cost nothing each.
    pub(in crate::queue) fn lines_needing_only_resources(
        &self,
        first: &Lane,
        names: &BTreeSet<String>,
    ) -> Vec<(&Lane, &Line)> {
        let (mut found, mut rest) = (Vec::new(), self.lines.range(first.clone()..));
        while let Some((lane, line)) =
            rest.next().filter(|(it, _)| it.has_same_queue_rank_and_class(first))
        {
            #[cfg(test)]
            crate::queue::step_counter::count_one_step();
            match next_size_past_unknown_resource(&lane.size, names) {
                Some(size) => rest = self.lines.range(Lane { size, ..lane.clone() }..),
                None => found.push((lane, line)),
            }
        }
        found
    }

    pub(in crate::queue) fn one_slot_non_suspect_fronts(&self) -> &Fronts {
        &self.fronts
    }

    pub(in crate::queue) fn sized_or_suspect_fronts(&self) -> &OrdMap<(bool, Size), Fronts> {
        &self.other_fronts
    }

    fn update_line_front(
        &mut self,
        lane: &Lane,
        before: Option<Position>,
        after: Option<Position>,
    ) {
        if !lane.is_suspect && lane.size.is_one_slot_without_needs() {
            return update_front_position(&mut self.fronts, lane, before, after);
        }
        let key = (lane.is_suspect, lane.size.clone());
        let fronts = self.other_fronts.entry(key.clone()).or_default();
        update_front_position(fronts, lane, before, after);
        if fronts.is_empty() {
            self.other_fronts.remove(&key);
        }
    }

    pub(in crate::queue) fn open_queues_with_many_lines(&self) -> &OrdMap<QueueName, ()> {
        &self.wide_queues
    }

    pub(in crate::queue) fn total_start_count(&self) -> u64 {
        self.starts
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value().wrapping_add(STARTS_SALT.wrapping_mul(u128::from(self.starts)))
    }

    /// Returns the turn that the next start gives.
    pub(in crate::queue) fn next_round_robin_turn(&self) -> Turn {
        Turn::from_start_number(self.starts + 1)
    }

    /// Returns the turn of a group that joins a line now.
    pub(in crate::queue) fn turn_for_new_group(&self, lane: &Lane) -> Turn {
        self.lines
            .get(lane)
            .map_or(Turn::from_start_number(self.starts), Line::round_robin_turn)
            .for_new_participant()
    }

    /// Adds a job that has no group.
    pub(in crate::queue) fn add_job(
        &mut self,
        lane: &Lane,
        queue: &mut Queue,
        sequence: u64,
        id: JobId,
    ) {
        // A job behind the first one changes neither the line's position nor its turns.
        if queue.counts.waiting() > 1
            && lane.size.is_one_slot_without_needs()
            && let Some(line) = self.lines.get_mut(lane)
            && line.front.is_some_and(|front| front.sequence < sequence)
            && !line.jobs.is_empty()
        {
            line.jobs.insert(sequence, id);
            return;
        }
        self.update_line(lane, queue, IfMissing::Create, |line| {
            if line.jobs.is_empty() {
                line.ungrouped_turn = line.turn.for_new_participant();
            }
            line.jobs.insert(sequence, id);
        });
    }

    pub(in crate::queue) fn remove_job(&mut self, lane: &Lane, queue: &mut Queue, sequence: u64) {
        self.update_line(lane, queue, IfMissing::Create, |line| {
            line.jobs.remove(&sequence).expect("a ready job is in its line");
        });
    }

    pub(in crate::queue) fn add_group(
        &mut self,
        lane: &Lane,
        queue: &mut Queue,
        position: Position,
        front: GroupFront,
    ) {
        self.update_line(lane, queue, IfMissing::Create, |line| {
            _ = line.groups.insert(position, front)
        });
    }

    /// Records that the sizes of a group's jobs may have changed.
    pub(in crate::queue) fn invalidate_group_job_sizes(
        &mut self,
        lane: &Lane,
        queue: &mut Queue,
        at: Position,
    ) {
        self.update_line(lane, queue, IfMissing::Skip, |line| {
            line.groups.invalidate_cached_pareto_front(&at)
        });
    }

    pub(in crate::queue) fn remove_group(
        &mut self,
        lane: &Lane,
        queue: &mut Queue,
        position: Position,
    ) {
        self.update_line(lane, queue, IfMissing::Create, |line| {
            line.groups.remove(&position).expect("an open group is in its line");
        });
    }

    /// Records a start from `lane`. Every line of the same queue and priority that the worker could
    /// have served moves to the back, so that a queue gains nothing from using several tags.
    /// [`Lane::start_consumes_turn_of`] has the exceptions.
    pub(in crate::queue) fn rotate_round_robin(
        &mut self,
        lane: &Lane,
        queue: &mut Queue,
        is_grouped: bool,
        reach: impl FnOnce() -> WorkerFilter,
    ) {
        let turn = self.next_round_robin_turn();
        self.starts += 1;
        let move_back = |line: &mut Line| {
            line.turn = turn;
            if !is_grouped {
                line.ungrouped_turn = turn;
            }
        };
        if queue.counts.waiting() == 0 {
            return;
        }
        // The started job has left its line, so `tagged_lines` may no longer count that line.
        if queue.tagged_lines == 0 && !lane.has_tags_or_size() && !lane.is_suspect {
            return self.update_line(lane, queue, IfMissing::Skip, move_back);
        }
        for lane in self.lanes_losing_turn_on_start(lane, queue, &reach()) {
            self.update_line(&lane, queue, IfMissing::Skip, move_back);
        }
    }

    /// Returns the lanes whose turn a start from `lane` on a worker with this reach uses up. To
    /// bound the work, a wide queue omits the lanes of other classes with several tags or a size.
    fn lanes_losing_turn_on_start(
        &self,
        lane: &Lane,
        queue: &Queue,
        reach: &WorkerFilter,
    ) -> Vec<Lane> {
        let work = &lane.class.work;
        let first = |tags| {
            Lane::min_key_for_class(
                lane.queue.clone(),
                lane.rank,
                Class { work: work.clone(), tags },
            )
        };
        if queue.is_wide() {
            let single = reach.tags.as_slice().iter().map(|tag| Tags::new([tag.clone()]));
            let plain = single.chain([Tags::default(), lane.class.tags.clone()]).map(first);
            let own = (!lane.size.is_one_slot_without_needs()).then(|| {
                let names = lane.size.needs.iter().map(|(name, _)| name.to_owned()).collect_set();
                self.lines_needing_only_resources(&first(lane.class.tags.clone()), &names)
            });
            let own = own.into_iter().flatten().map(|(other, _)| other.clone());
            let all = plain.flat_map(Lane::normal_and_suspect_lanes).chain(own);
            return all
                .filter(|it| {
                    lane.start_consumes_turn_of(it, true) && reach.also_serves_lane(lane, it)
                })
                .collect();
        }
        let lanes = self.lines_of(&lane.queue).map(|(other, _)| other);
        let lanes =
            lanes.filter(|other| other.rank == lane.rank && reach.also_serves_lane(lane, other));
        lanes.filter(|other| lane.start_consumes_turn_of(other, false)).cloned().collect()
    }

    /// Sets the number of starts from an image.
    pub(in crate::queue) fn restore_total_start_count(&mut self, starts: u64) {
        self.starts = starts;
    }

    /// Sets a line's turns from an image. Does nothing if there is no such line.
    pub(in crate::queue) fn restore_round_robin_turns(
        &mut self,
        lane: &Lane,
        queue: &mut Queue,
        turns: (Turn, Turn),
    ) {
        self.update_line(lane, queue, IfMissing::Skip, |line| {
            (line.turn, line.ungrouped_turn) = turns
        });
    }

    /// Changes a line, updates `fronts` and the digest, and drops the line if it becomes empty.
    fn update_line(
        &mut self,
        lane: &Lane,
        queue: &mut Queue,
        missing: IfMissing,
        change: impl FnOnce(&mut Line),
    ) {
        let line = match (self.lines.get_mut(lane), missing) {
            (Some(line), _) => line,
            (None, IfMissing::Skip) => return,
            (None, IfMissing::Create) => {
                self.count_tagged_or_sized_line(lane, queue, true);
                let turn = Turn::from_start_number(self.starts).for_new_participant();
                self.lines.entry(lane.clone()).or_insert(Line::new(lane, turn))
            }
        };
        let before = line.front;
        self.sum.take(line.digest_hash());
        change(line);
        line.recompute_derived_fields(lane.rank);
        self.sum.add(line.digest_hash());
        let after = line.front;
        if queue.is_open() && (!lane.has_tags_or_size() || !queue.is_wide()) {
            self.update_line_front(lane, before, after);
        }
        if after.is_none() {
            self.lines.remove(lane);
            self.count_tagged_or_sized_line(lane, queue, false);
        }
    }

    /// Updates a queue's line count. Call this before adding a line or after removing a line. If
    /// the queue becomes wide or stops being wide, also updates `fronts` for the queue's other
    /// lines.
    fn count_tagged_or_sized_line(&mut self, lane: &Lane, queue: &mut Queue, is_new: bool) {
        if !lane.has_tags_or_size() {
            return;
        }
        let was_wide = queue.is_wide();
        queue.tagged_lines = if is_new { queue.tagged_lines + 1 } else { queue.tagged_lines - 1 };
        if was_wide == queue.is_wide() || !queue.is_open() {
            return;
        }
        let tagged = self.lines_of(&lane.queue).filter(|(lane, _)| lane.has_tags_or_size());
        let tagged = tagged.map(|(lane, line)| (lane.clone(), line.front)).collect();
        self.add_or_remove_fronts(tagged, was_wide);
        match was_wide {
            true => self.wide_queues.remove(&lane.queue),
            false => self.wide_queues.insert(lane.queue.clone(), ()),
        };
    }

    /// Shows or hides a queue's lines, after [`Queue::is_open`] has changed.
    pub(in crate::queue) fn show_or_hide_queue_lines(&mut self, name: &QueueName, queue: &Queue) {
        let is_open = queue.is_open();
        if !queue.is_wide() {
            let all = self.lines_of(name).map(|(lane, line)| (lane.clone(), line.front)).collect();
            return self.add_or_remove_fronts(all, is_open);
        }
        let untagged = (0..=PRIORITY_MAX).flat_map(|rank| {
            let classes = [Work::Commands, Work::Payloads(name.clone())].map(Class::untagged);
            classes.map(|class| Lane::min_key_for_class(name.clone(), rank, class))
        });
        let untagged = untagged.flat_map(Lane::normal_and_suspect_lanes);
        let untagged = untagged.filter_map(|lane| {
            let front = self.lines.get(&lane)?.front;
            Some((lane, front))
        });
        self.add_or_remove_fronts(untagged.collect(), is_open);
        match is_open {
            true => self.wide_queues.insert(name.clone(), ()),
            false => self.wide_queues.remove(name),
        };
    }

    /// Adds lines to `fronts`, or removes them.
    fn add_or_remove_fronts(&mut self, lines: Vec<(Lane, Option<Position>)>, is_listed: bool) {
        for (lane, front) in lines {
            let (before, after) = if is_listed { (None, front) } else { (front, None) };
            self.update_line_front(&lane, before, after);
        }
    }
}

/// What [`ReadyLines::update_line`] does if the line does not exist.
#[derive(Clone, Copy)]
enum IfMissing {
    Create,
    Skip,
}

fn update_front_position(
    fronts: &mut Fronts,
    lane: &Lane,
    before: Option<Position>,
    after: Option<Position>,
) {
    if before == after {
        // The sizes of the line's jobs may have changed.
        if let Some(position) = after.filter(|_| !lane.size.is_one_slot_without_needs())
            && let Some(lines) = fronts.get_mut(&lane.class)
        {
            lines.invalidate_cached_pareto_front(&position);
        }
        return;
    }
    let lines = match fronts.get_mut(&lane.class) {
        Some(lines) => lines,
        None => fronts.entry(lane.class.clone()).or_default(),
    };
    if let Some(after) = after {
        lines.insert(after, lane.queue.clone());
    }
    if let Some(before) = before {
        lines.remove(&before).expect("an open line is in `fronts`");
    }
    if lines.is_empty() {
        fronts.remove(&lane.class);
    }
}
