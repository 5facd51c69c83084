//! Point-in-time reads: periodic images of the queue, which are rolled forward to any index.

use std::collections::VecDeque;

use crate::jobs::dependencies::inputs::INPUTS_BYTES_MAX;
use crate::queue::codec;
use crate::queue::machine::Machine;
use crate::raft::message::{Entry, EntryKind};
use crate::replica::membership::level;
use crate::replica::reads::from_image;
use crate::types::Index;
use crate::wire::message::{Reply, Request};

/// Tells a user why earlier states and changes are gone.
pub(crate) const HISTORY_LIMITS: &str =
    "a node keeps only recent history, and after a restart nothing from before its last snapshot";

/// The number of images kept. A read replays at most the entries between two images. Those entries
/// contain about 5,000 jobs. More images would speed up these rare reads, but would add overhead on
/// every node.
const IMAGES: u64 = 32;

/// The number of images kept if there are many groups. Groups take turns, so nearly every group
/// changes between two images, and each image then holds its own copy of all groups.
const IMAGES_MIN: u64 = 8;

/// Bytes of log and changes between two images, per byte of groups.
const STEP_PER_GROUP_BYTE: u64 = 4;

/// How far back point-in-time reads can go, as a multiple of the change history. Images can cover
/// more because they share unchanged data.
const HISTORY_FACTOR: u64 = 8;

/// Minimum bytes of log and changes between two images. Each image forces later writes to copy
/// data.
const STEP_BYTES_MIN: u64 = 64 << 10;

/// The memory cost of a change in addition to its entry. This cost arises because an image keeps
/// the job's previous version.
const CHANGE_BYTES: u64 = 256;

/// An image, and the value of `ImageHistory::bytes` when it was taken.
#[derive(Debug)]
struct SavedImage {
    machine: Machine,
    at_bytes: u64,
}

/// Recent images, ordered by index. An image is dropped once the replica has applied more than
/// `bytes_max` further bytes of log and changes. An image is also dropped when the log no longer
/// has the entries that follow the image.
#[derive(Debug)]
pub(in crate::replica) struct ImageHistory {
    marks: VecDeque<SavedImage>,
    /// Total bytes of log and changes so far.
    bytes: u64,
    /// Bytes of log since the last image.
    log_bytes: u64,
    bytes_max: u64,
}

impl ImageHistory {
    pub(in crate::replica) fn new(machine: &Machine, history_bytes_max: u64) -> Self {
        let mark = SavedImage { machine: machine.clone(), at_bytes: 0 };
        let bytes_max = history_bytes_max.saturating_mul(HISTORY_FACTOR);
        Self { marks: VecDeque::from([mark]), bytes: 0, log_bytes: 0, bytes_max }
    }

    /// Returns the first index that can be read.
    pub(in crate::replica) fn first_index(&self) -> Option<Index> {
        self.marks.front().map(|mark| mark.machine.applied_index())
    }

    /// Returns the last image that is no later than `index`.
    pub(in crate::replica) fn image_at_or_before(&self, index: Index) -> Option<&Machine> {
        let count = self.marks.partition_point(|mark| mark.machine.applied_index() <= index);
        self.marks.get(count.checked_sub(1)?).map(|mark| &mark.machine)
    }

    /// Records an applied entry. If an image has become too old, returns the image so that another
    /// thread can drop it.
    pub(in crate::replica) fn record_applied(
        &mut self,
        bytes: usize,
        changes: usize,
        machine: &Machine,
    ) -> Option<Machine> {
        self.bytes += bytes as u64 + changes as u64 * CHANGE_BYTES;
        self.log_bytes += bytes as u64;
        let usual = (self.bytes_max / IMAGES).max(STEP_BYTES_MIN);
        let for_groups = machine.group_bytes().saturating_mul(STEP_PER_GROUP_BYTE);
        let step = for_groups.min(self.bytes_max / IMAGES_MIN).max(usual);
        // A read holds the entries since its image in memory, so groups do not raise their limit.
        let is_early =
            |last: &SavedImage| self.bytes - last.at_bytes < step && self.log_bytes < usual;
        if self.marks.back().is_some_and(is_early) {
            return None;
        }
        self.log_bytes = 0;
        self.marks.push_back(SavedImage { machine: machine.clone(), at_bytes: self.bytes });
        // Drop the first image once the second image is old enough to cover the required history.
        let is_past = |mark: &SavedImage| self.bytes - mark.at_bytes >= self.bytes_max;
        self.marks.get(1).is_some_and(is_past).then(|| self.marks.pop_front())?.map(|it| it.machine)
    }

    /// Records that the log now starts at `first`. Returns the images that cannot be rolled
    /// forward.
    pub(in crate::replica) fn remove_images_before(&mut self, first: Index) -> Vec<Machine> {
        let gone = self.marks.partition_point(|mark| mark.machine.applied_index().next() < first);
        self.marks.drain(..gone).map(|mark| mark.machine).collect()
    }

    /// Restarts from this state, and returns all former images.
    pub(in crate::replica) fn reset(&mut self, machine: &Machine) -> Vec<Machine> {
        let new = Self::new(machine, self.bytes_max / HISTORY_FACTOR);
        std::mem::replace(self, new).marks.into_iter().map(|mark| mark.machine).collect()
    }
}

/// The queue at one index, to be read outside the Raft thread.
#[derive(Clone, Debug)]
pub struct Image {
    machine: Machine,
    /// The entries to apply before reading.
    pending_entries: Vec<Entry>,
}

impl From<Machine> for Image {
    fn from(machine: Machine) -> Self {
        Self { machine, pending_entries: Vec::new() }
    }
}

impl Image {
    /// Returns the image's index after its pending entries are applied.
    pub(in crate::replica) fn index_after_replay(&self) -> Index {
        self.pending_entries.last().map_or(self.machine.applied_index(), |entry| entry.index)
    }

    pub(super) fn add_pending_entries(&mut self, entries: Vec<Entry>) {
        self.pending_entries.extend(entries);
    }

    /// Returns an upper bound on the bytes of payloads and outputs that a request reads from disk.
    #[must_use]
    pub fn payload_bytes(&self, request: &Request) -> usize {
        #[expect(clippy::wildcard_enum_match_arm, reason = "other requests read no payloads")]
        match request.plain() {
            Request::GetJob { id, .. } => {
                let job = self.machine.job(*id).filter(|job| job.stored_bytes() > 0);
                job.map_or(0, |job| job.body.len() + job.on_disk_output_len())
            }
            Request::WaitJobs { ids, .. } if self.machine.has_kept_outputs() => {
                let jobs = ids.iter().filter_map(|id| self.machine.job(*id));
                jobs.map(|job| job.on_disk_output_len())
                    .sum::<usize>()
                    .min(from_image::WAITED_BYTES_MAX)
            }
            Request::ReadInputs(_) | Request::ReadCalls { .. } => INPUTS_BYTES_MAX,
            Request::Reserve { .. } => from_image::RESERVE_BYTES_MAX,
            _ => 0,
        }
    }

    /// Responds to a request that needs only the queue. Panics like [`Image::machine`].
    #[must_use]
    pub fn answer(self, request: &Request) -> Reply {
        from_image::answer(&self.machine(), request)
    }

    /// Applies the entries, and returns the resulting state.
    ///
    /// # Panics
    /// Panics if the entries are malformed or do not follow the image. That should be impossible,
    /// because this node has applied the same entries before.
    #[must_use]
    pub fn machine(mut self) -> Machine {
        for entry in self.pending_entries {
            match entry.kind {
                EntryKind::Noop | EntryKind::Configuration => {
                    level::pass(&mut self.machine, &entry);
                }
                EntryKind::Command => {
                    let command =
                        codec::decode(&entry.data).expect("this entry was already applied");
                    self.machine.apply(entry.index, &command);
                }
            }
        }
        self.machine
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: usize = 64 << 10;

    /// Applies entries up to an index, and returns how many images were dropped.
    fn apply_until(past: &mut ImageHistory, machine: &mut Machine, to: u64, bytes: usize) -> usize {
        let mut dropped = 0;
        while machine.applied_index() < Index(to) {
            machine.apply_noop(machine.applied_index().next());
            dropped += usize::from(past.record_applied(bytes, 0, machine).is_some());
        }
        dropped
    }

    fn image_index_before(past: &ImageHistory, index: u64) -> Option<u64> {
        past.image_at_or_before(Index(index)).map(|machine| machine.applied_index().0)
    }

    #[test]
    fn history_covers_the_configured_log_length() {
        let mut machine = Machine::new();
        let mut past = ImageHistory::new(&machine, 4 * STEP_BYTES_MIN / HISTORY_FACTOR);
        // Four entries a step.
        assert_eq!(apply_until(&mut past, &mut machine, 15, STEP / 4), 0);
        assert_eq!(
            (
                image_index_before(&past, 15),
                image_index_before(&past, 9),
                image_index_before(&past, 3)
            ),
            (Some(12), Some(8), Some(0))
        );
        for to in 16..1000 {
            apply_until(&mut past, &mut machine, to, STEP / 4);
            let first = past.first_index().unwrap();
            assert!(first.0 + 16 <= to && first.0 + 24 > to, "{first} at {to}");
            assert!(first == Index(0) || past.image_at_or_before(first.prev()).is_none());
            assert!(past.marks.len() as u64 <= IMAGES + 2);
        }
    }

    #[test]
    fn past_state_is_dropped_when_the_log_after_it_is_compacted() {
        let mut machine = Machine::new();
        let mut past = ImageHistory::new(&machine, 4 * STEP_BYTES_MIN / HISTORY_FACTOR);
        apply_until(&mut past, &mut machine, 10, STEP);
        assert_eq!(past.first_index(), Some(Index(6)));
        // Image 7 needs the log from entry 8.
        assert_eq!(past.remove_images_before(Index(8)).len(), 1);
        assert_eq!((past.first_index(), image_index_before(&past, 6)), (Some(Index(7)), None));
        assert_eq!(past.remove_images_before(Index(40)).len(), 4);
        assert_eq!(past.first_index(), None);
        apply_until(&mut past, &mut machine, 11, 1);
        assert_eq!(past.first_index(), Some(Index(11)));
    }
}
