//! Packs an entry's changes into one buffer, at about 30 bytes per change. The buffer can be freed
//! without visiting each change.

use crate::jobs::change::{Change, What};
use crate::types::{Fence, JobId, Millis, QueueName, WorkerId};

/// Marks the position of a change that is stored in [`PackedChanges::rare`].
const RARE: u8 = u8::MAX;

/// Flags for the optional fields of a change.
mod has {
    pub(super) const WORKER: u8 = 1;
    pub(super) const FENCE: u8 = 1 << 1;
    pub(super) const ATTEMPT: u8 = 1 << 2;
    pub(super) const PRIORITY: u8 = 1 << 3;
    pub(super) const EXIT_CODE: u8 = 1 << 4;
    pub(super) const HELD: u8 = 1 << 5;
}

/// These bytes never leave the process, so they are always well formed.
const EXPECT_WELL_FORMED: &str = "packed changes are well formed";

/// The changes of one entry.
#[derive(Debug)]
pub(in crate::replica) struct PackedChanges {
    count: u32,
    bytes: Box<[u8]>,
    /// A table of names. The packed bytes refer to a name by its position in this table.
    queues: Box<[QueueName]>,
    workers: Box<[WorkerId]>,
    /// The changes that have no packed form, in order.
    rare: Box<[Change]>,
}

/// Reusable buffers for packing.
#[derive(Debug, Default)]
pub(in crate::replica) struct Packer {
    bytes: Vec<u8>,
    queues: Vec<QueueName>,
    workers: Vec<WorkerId>,
}

impl Packer {
    pub(super) fn pack(&mut self, changes: Vec<Change>) -> PackedChanges {
        let count = u32::try_from(changes.len()).expect("the change count fits in a u32");
        let mut rare = Vec::new();
        for change in changes {
            if self.try_pack_change(&change).is_none() {
                self.bytes.push(RARE);
                rare.push(change);
            }
        }
        let packed = PackedChanges {
            count,
            bytes: Box::from(self.bytes.as_slice()),
            queues: Box::from(self.queues.as_slice()),
            workers: Box::from(self.workers.as_slice()),
            rare: rare.into_boxed_slice(),
        };
        self.bytes.clear();
        self.queues.clear();
        self.workers.clear();
        packed
    }

    /// Appends a change, or returns `None` if it has no packed form.
    fn try_pack_change(&mut self, change: &Change) -> Option<()> {
        let Change {
            what,
            job: Some(job),
            queue: Some(queue),
            attempt,
            priority,
            worker,
            fence,
            exit_code,
            error: None,
            held_ms,
            rule: None,
            group_rule: None,
            intake: None,
            progress: None,
            cron: None,
            by: None,
        } = change
        else {
            return None;
        };
        let queue = intern(&mut self.queues, queue)?;
        let worker = match worker {
            Some(worker) => Some(intern(&mut self.workers, worker)?),
            None => None,
        };
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&[*what as u8, 0]);
        self.bytes.extend_from_slice(&job.0);
        self.bytes.push(queue);
        let mut flags = 0;
        let mut put = |flag, value: Option<&[u8]>| {
            if let Some(value) = value {
                flags |= flag;
                self.bytes.extend_from_slice(value);
            }
        };
        put(has::WORKER, worker.map(|it| [it]).as_ref().map(|it| &it[..]));
        put(has::FENCE, fence.map(|it| it.0.to_ne_bytes()).as_ref().map(|it| &it[..]));
        put(has::ATTEMPT, attempt.map(u32::to_ne_bytes).as_ref().map(|it| &it[..]));
        put(has::PRIORITY, priority.map(|it| [it]).as_ref().map(|it| &it[..]));
        put(has::EXIT_CODE, exit_code.map(i32::to_ne_bytes).as_ref().map(|it| &it[..]));
        put(has::HELD, held_ms.map(|it| it.0.to_ne_bytes()).as_ref().map(|it| &it[..]));
        *self.bytes.get_mut(at + 1).expect(EXPECT_WELL_FORMED) = flags;
        Some(())
    }
}

/// Returns a name's position in the list, and adds the name if needed. Returns `None` if the list
/// is full. A linear search is enough, because an entry has few names.
fn intern<T: Clone + PartialEq>(names: &mut Vec<T>, name: &T) -> Option<u8> {
    let at = names.iter().position(|known| known == name).unwrap_or(names.len());
    let place = u8::try_from(at).ok()?;
    if at == names.len() {
        names.push(name.clone());
    }
    Some(place)
}

impl PackedChanges {
    pub(in crate::replica) fn len(&self) -> u32 {
        self.count
    }

    /// Returns the approximate memory use in bytes. The names are shared, so they are not counted.
    pub(in crate::replica) fn memory_bytes(&self) -> usize {
        self.bytes.len()
            + size_of_val::<[QueueName]>(&self.queues)
            + size_of_val::<[WorkerId]>(&self.workers)
            + self.rare.iter().map(Change::memory).sum::<usize>()
    }

    pub(in crate::replica) fn iter(&self) -> ChangeIter<'_> {
        ChangeIter { packed: self, bytes: &self.bytes, rare: self.rare.iter() }
    }
}

#[derive(Debug)]
pub(in crate::replica) struct ChangeIter<'a> {
    packed: &'a PackedChanges,
    bytes: &'a [u8],
    rare: std::slice::Iter<'a, Change>,
}

impl ChangeIter<'_> {
    fn read_bytes<const N: usize>(&mut self) -> [u8; N] {
        let (taken, rest) = self.bytes.split_first_chunk().expect(EXPECT_WELL_FORMED);
        self.bytes = rest;
        *taken
    }

    fn read_byte(&mut self) -> u8 {
        let [byte] = self.read_bytes();
        byte
    }
}

impl Iterator for ChangeIter<'_> {
    type Item = Change;

    fn next(&mut self) -> Option<Change> {
        if self.bytes.is_empty() {
            return None;
        }
        let what = self.read_byte();
        if what == RARE {
            return Some(self.rare.next().expect(EXPECT_WELL_FORMED).clone());
        }
        let flags = self.read_byte();
        let mut change = Change::new(*What::ALL.get(usize::from(what)).expect(EXPECT_WELL_FORMED));
        change.job = Some(JobId(self.read_bytes()));
        change.queue = Some(interned_name(&self.packed.queues, self.read_byte()));
        let has = |flag| flags & flag != 0;
        change.worker =
            has(has::WORKER).then(|| interned_name(&self.packed.workers, self.read_byte()));
        change.fence = has(has::FENCE).then(|| Fence(u64::from_ne_bytes(self.read_bytes())));
        change.attempt = has(has::ATTEMPT).then(|| u32::from_ne_bytes(self.read_bytes()));
        change.priority = has(has::PRIORITY).then(|| self.read_byte());
        change.exit_code = has(has::EXIT_CODE).then(|| i32::from_ne_bytes(self.read_bytes()));
        change.held_ms = has(has::HELD).then(|| Millis(u64::from_ne_bytes(self.read_bytes())));
        Some(change)
    }
}

fn interned_name<T: Clone>(names: &[T], place: u8) -> T {
    names.get(usize::from(place)).expect(EXPECT_WELL_FORMED).clone()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn changes() -> impl Strategy<Value = Vec<Change>> {
        let name = || proptest::option::of("[a-c]{1,2}");
        let numbers = (
            proptest::option::of(any::<u32>()),
            proptest::option::of(any::<u8>()),
            proptest::option::of(any::<u64>()),
            proptest::option::of(any::<i32>()),
            proptest::option::of(any::<u64>()),
        );
        let change = (
            proptest::sample::select(&What::ALL[..]),
            proptest::option::weighted(0.9, any::<[u8; 16]>()),
            name(),
            name(),
            numbers,
            proptest::option::weighted(0.1, "[a-z]{0,9}"),
        );
        let change = change.prop_map(|(what, job, queue, worker, numbers, error)| {
            let (attempt, priority, fence, exit_code, held) = numbers;
            Change {
                job: job.map(JobId),
                queue: queue.map(|it| QueueName::new(&it).unwrap()),
                worker: worker.map(|it| WorkerId::new(&it).unwrap()),
                attempt,
                priority,
                fence: fence.map(Fence),
                exit_code,
                held_ms: held.map(Millis),
                error: error.map(Into::into),
                ..Change::new(what)
            }
        });
        proptest::collection::vec(change, 0..40)
    }

    proptest! {
        #[test]
        fn packed_changes_round_trip(first in changes(), second in changes()) {
            let mut packer = Packer::default();
            for changes in [first, second] {
                let packed = packer.pack(changes.clone());
                prop_assert_eq!(packed.len() as usize, changes.len());
                prop_assert_eq!(packed.iter().collect::<Vec<_>>(), changes);
            }
        }
    }

    #[test]
    fn changes_round_trip_when_the_name_table_overflows() {
        let changes: Vec<Change> = (0..600)
            .map(|n: u16| Change {
                job: Some(JobId([1; 16])),
                queue: Some(QueueName::new(&format!("q{n}")).unwrap()),
                ..Change::new(What::Submitted)
            })
            .collect();
        let packed = Packer::default().pack(changes.clone());
        assert!(packed.rare.len() > 300);
        assert_eq!(packed.iter().collect::<Vec<_>>(), changes);
    }

    #[test]
    fn change_kind_index_equals_its_discriminant() {
        for (at, what) in What::ALL.iter().enumerate() {
            assert_eq!(*what as usize, at);
            assert!(*what as u8 != RARE);
        }
    }

    #[test]
    fn typical_change_packs_into_few_bytes() {
        let change = Change {
            job: Some(JobId([1; 16])),
            queue: Some(QueueName::default()),
            worker: Some(WorkerId::new("one").unwrap()),
            fence: Some(Fence(1)),
            attempt: Some(1),
            ..Change::new(What::Completed)
        };
        let packed = Packer::default().pack(vec![change; 100]);
        assert!(packed.memory_bytes() <= 100 * 36, "{}", packed.memory_bytes());
    }
}
