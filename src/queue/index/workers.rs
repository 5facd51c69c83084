//! The worker registry: workers, their jobs and their free slots.

use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

use imbl::OrdMap;

use crate::jobs::access::TokenId;
use crate::jobs::intake::Intake;
use crate::jobs::job::Serves;
use crate::jobs::options::Tags;
use crate::jobs::resources::{Selection, Size};
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::ready_lines::{Class, Lane, Work, WorkerFilter};
use crate::queue::index::skyline::ResourceVector;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::memo::Memo;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, Incarnation, JobId, Millis, QueueName, Tag, WorkerId};

/// A worker's accounting overhead, excluding its queue names and tags.
pub const WORKER_BYTES: u64 = 768;

/// A selection's accounting overhead, excluding its queue names.
const SELECTION_BYTES: u64 = 128;

/// A worker's state. Lost and departed workers have no jobs until they register again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkerState {
    Live,
    /// The leader declared the worker lost.
    Lost,
    /// It left voluntarily.
    Left,
}

impl WorkerState {
    pub const ALL: [Self; 3] = [Self::Live, Self::Lost, Self::Left];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Lost => "lost",
            Self::Left => "left",
        }
    }

    /// Returns the code used in digests and images.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Live => 0,
            Self::Lost => 1,
            Self::Left => 2,
        }
    }

    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.code() == code)
    }
}

/// One worker.
///
/// `running` holds at most `slots` jobs, apart from those that were assigned ahead. It holds none
/// unless the worker is live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Worker {
    /// Stable across restarts.
    pub id: WorkerId,
    /// The highest incarnation that ever registered.
    pub incarnation: Incarnation,
    /// Maximum number of concurrent jobs.
    pub slots: u32,
    pub serves: Serves,
    pub tags: Tags,
    pub state: WorkerState,
    pub intake: Intake,
    /// When this incarnation registered.
    pub registered_ms: Millis,
    /// When the worker entered its current state.
    pub since_ms: Millis,
    /// The fence of the worker's latest assignment in any incarnation, or 0.
    pub last_assigned: Fence,
    /// The token that the worker registered with. Only callers with that token can receive the
    /// worker's jobs and report on them.
    pub owner: Option<TokenId>,
    pub running: OrdMap<Fence, JobId>,
}

impl Worker {
    /// Returns whether the worker can be assigned another job now.
    #[must_use]
    pub fn is_free(&self) -> bool {
        (self.intake == Intake::Open || is_planted(Bug::QuietIgnored)) && self.has_slot()
    }

    /// Returns whether the worker has a free slot, regardless of its intake mode. Snapshot
    /// restoration needs this check, because a quiet worker keeps its jobs.
    #[must_use]
    pub fn has_slot(&self) -> bool {
        self.state == WorkerState::Live && self.running.len() < self.slots as usize
    }

    /// Returns whether the worker can run jobs of this class.
    #[must_use]
    pub fn takes(&self, class: &Class) -> bool {
        let does = match (&self.serves, &class.work) {
            (Serves::Commands, Work::Commands) => true,
            (Serves::Payloads(queues), Work::Payloads(queue)) => queues.contains(queue),
            (Serves::Commands, Work::Payloads(_)) | (Serves::Payloads(_), Work::Commands) => false,
        };
        does && class.tags.are_among(&self.tags)
    }

    /// Returns the kinds of job that the worker accepts.
    #[must_use]
    pub fn works(&self) -> Vec<Work> {
        match &self.serves {
            Serves::Commands => vec![Work::Commands],
            Serves::Payloads(queues) => queues.iter().cloned().map(Work::Payloads).collect(),
        }
    }

    /// Returns the size for the resident limit.
    #[must_use]
    pub fn weight(&self) -> u64 {
        WORKER_BYTES
            + self.tags.memory() as u64
            + match &self.serves {
                Serves::Commands => 0,
                Serves::Payloads(queues) => {
                    queues.iter().map(|queue| queue.as_str().len() as u64 + 48).sum()
                }
            }
    }

    /// Returns the worker's rank among the free workers.
    #[must_use]
    pub fn place(&self) -> Place {
        let running = u32::try_from(self.running.len()).unwrap_or(u32::MAX);
        Place {
            load: Load { running, slots: self.slots },
            last_assigned: self.last_assigned,
            worker: self.id.clone(),
        }
    }

    /// Hashes the fields that rarely change.
    fn digest_hash(&self) -> u128 {
        let mut fold = Fold::new(b'w');
        fold.bytes(self.id.as_str().as_bytes())
            .u64(self.incarnation.0)
            .u64(u64::from(self.slots))
            .u8(self.state.code())
            .u8(self.intake.code())
            .millis(self.registered_ms)
            .millis(self.since_ms)
            .u64(self.tags.as_slice().len() as u64);
        for tag in self.tags.as_slice() {
            fold.bytes(tag.as_str().as_bytes());
        }
        if let Some(owner) = &self.owner {
            fold.u8(b'o').bytes(owner.as_str().as_bytes());
        }
        match &self.serves {
            Serves::Commands => fold.u8(0),
            Serves::Payloads(queues) => {
                queues.iter().fold(fold.u8(1).u64(queues.len() as u64), |fold, queue| {
                    fold.bytes(queue.as_str().as_bytes())
                })
            }
        }
        .finish()
    }
}

/// Hashes the field that changes with every assignment. `running` is omitted, because the job
/// hashes cover the same information.
fn assignment_hash(id: &WorkerId, last_assigned: Fence) -> u128 {
    Fold::new(b'a').bytes(id.as_str().as_bytes()).fence(last_assigned).finish()
}

fn selection_hash(id: &WorkerId, selection: &Selection) -> u128 {
    let mut fold = Fold::new(b'Q');
    fold.bytes(id.as_str().as_bytes()).u8(u8::from(selection.dedicated));
    selection.queues.iter().for_each(|queue| _ = fold.bytes(queue.as_str().as_bytes()));
    fold.finish()
}

/// How busy a worker is: a fraction, compared exactly.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub running: u32,
    /// At least 1.
    pub slots: u32,
}

impl Ord for Load {
    fn cmp(&self, other: &Self) -> Ordering {
        let left = u64::from(self.running) * u64::from(other.slots);
        let right = u64::from(other.running) * u64::from(self.slots);
        left.cmp(&right)
    }
}

impl PartialOrd for Load {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Load {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Load {}

/// A worker's rank for assignment: least loaded first, then least recently assigned, then by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub load: Load,
    pub last_assigned: Fence,
    pub worker: WorkerId,
}

/// A worker's free room, once the scheduler has computed it. See
/// [`Registry::invalidate_cached_capacity`].
pub(in crate::queue) type CachedRoom = Memo<OnceLock<ResourceVector>>;

/// All known workers.
///
/// - `departed` contains exactly the lost and departed workers, ordered by time of loss or
///   departure.
/// - `free` holds the ranks of exactly the workers that are live, open and have a free slot.
/// - `offers` counts the workers in `free` per kind of job. No count is 0.
/// - `free_tags` counts the workers in `free` per tag. No count is 0.
/// - `selections` has only live command workers, and no empty selection.
/// - `free_selective` counts the workers in `free` that have a selection, and `free_queues` counts
///   them per queue that they name. No count in the map is 0.
/// - `tagged` has each live worker once for each of its tags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    workers: OrdMap<WorkerId, Arc<Worker>>,
    departed: OrdMap<(Millis, WorkerId), ()>,
    free: Ordered<Place, CachedRoom>,
    offers: OrdMap<Work, u64>,
    free_tags: OrdMap<Tag, u64>,
    selections: OrdMap<WorkerId, Arc<Selection>>,
    free_selective: u64,
    free_queues: OrdMap<QueueName, u64>,
    tagged: OrdMap<(Tag, Option<WorkerId>), ()>,
    slots_live: u64,
    bytes: u64,
    sum: Sum,
}

impl Registry {
    #[must_use]
    pub fn get(&self, id: &WorkerId) -> Option<&Arc<Worker>> {
        self.workers.get(id)
    }

    /// Iterates by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Worker>> {
        self.workers.values()
    }

    /// Returns the number of workers, including lost and departed workers.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.workers.len() as u64
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.workers.is_empty()
    }

    #[must_use]
    pub fn live(&self) -> u64 {
        (self.workers.len() - self.departed.len()) as u64
    }

    #[must_use]
    pub fn slots_live(&self) -> u64 {
        self.slots_live
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    #[must_use]
    pub fn sum(&self) -> u128 {
        self.sum.value()
    }

    /// Iterates over the free workers, best first.
    pub fn free(&self) -> impl Iterator<Item = &Place> {
        self.free.iter().map(|(place, _)| place)
    }

    pub(in crate::queue) fn free_workers(&self) -> &Ordered<Place, CachedRoom> {
        &self.free
    }

    pub(in crate::queue) fn queues_named_by_free_workers(&self) -> &OrdMap<QueueName, u64> {
        &self.free_queues
    }

    /// Returns whether a free worker accepts every command.
    pub(in crate::queue) fn has_free_worker_for_any_command(&self) -> bool {
        self.offers.get(&Work::Commands).is_some_and(|count| *count > self.free_selective)
    }

    #[inline]
    pub(in crate::queue) fn job_selection(&self, id: &WorkerId) -> Option<&Selection> {
        if self.selections.is_empty() { None } else { self.selections.get(id).map(|it| &**it) }
    }

    /// Iterates by worker.
    pub(in crate::queue) fn job_filters_by_worker(
        &self,
    ) -> impl Iterator<Item = (&WorkerId, &Selection)> {
        self.selections.iter().map(|(id, selection)| (id, &**selection))
    }

    /// Returns whether a worker accepts jobs of this queue and class that need these resources, in
    /// any amount. `None` is a queue that the worker does not name.
    pub(in crate::queue) fn worker_accepts(
        &self,
        worker: &Worker,
        queue: Option<&QueueName>,
        class: &Class,
        size: &Size,
    ) -> bool {
        let selects = |Selection { queues, dedicated }: &Selection| {
            (queues.is_empty() || queue.is_some_and(|queue| queues.contains(queue)))
                && (!dedicated || class.has_tags_or_needs(size))
        };
        worker.takes(class) && self.job_selection(&worker.id).is_none_or(selects)
    }

    pub(in crate::queue) fn accepts_lane(&self, worker: &Worker, lane: &Lane) -> bool {
        self.worker_accepts(worker, Some(&lane.queue), &lane.class, &lane.size)
    }

    pub(in crate::queue) fn job_filter_of(&self, worker: &Worker) -> WorkerFilter {
        let is_dedicated = self.job_selection(&worker.id).is_some_and(|it| it.dedicated);
        WorkerFilter { tags: worker.tags.clone(), is_dedicated }
    }

    /// Replaces a worker's selection.
    pub(in crate::queue) fn set_job_selection(&mut self, id: &WorkerId, selection: Selection) {
        if selection.is_empty() && self.job_selection(id).is_none() {
            return;
        }
        let free = self.workers.get(id).filter(|worker| worker.is_free()).cloned();
        free.iter().for_each(|worker| self.remove_from_free_worker_counts(worker));
        if let Some(former) = self.selections.remove(id) {
            self.sum.take(selection_hash(id, &former));
            self.bytes -= SELECTION_BYTES + former.memory_bytes() as u64;
        }
        if !selection.is_empty() {
            self.sum.add(selection_hash(id, &selection));
            self.bytes += SELECTION_BYTES + selection.memory_bytes() as u64;
            self.selections.insert(id.clone(), Arc::new(selection));
        }
        free.iter().for_each(|worker| self.add_to_free_worker_counts(worker));
    }

    /// Drops a worker's cached room. Call this when the room grows, unless a job is released.
    pub(in crate::queue) fn invalidate_cached_capacity(&mut self, id: &WorkerId) {
        if let Some(worker) = self.workers.get(id).filter(|worker| worker.is_free()) {
            self.free.insert(worker.place(), Memo::default());
        }
    }

    #[must_use]
    pub fn offers(&self) -> &OrdMap<Work, u64> {
        &self.offers
    }

    #[must_use]
    pub fn free_tags(&self) -> &OrdMap<Tag, u64> {
        &self.free_tags
    }

    /// Iterates over the live workers that have a tag.
    pub(in crate::queue) fn live_workers_with_tag<'a>(
        &'a self,
        tag: &'a Tag,
    ) -> impl Iterator<Item = &'a Arc<Worker>> {
        // `None` sorts before every worker.
        let rest = self.tagged.range((tag.clone(), None)..).map(|(key, ())| key);
        rest.take_while(move |(other, _)| other == tag).filter_map(|(_, id)| self.get(id.as_ref()?))
    }

    pub fn put(&mut self, worker: Worker) {
        self.remove(&worker.id);
        self.sum.add(worker.digest_hash());
        self.sum.add(assignment_hash(&worker.id, worker.last_assigned));
        self.bytes += worker.weight();
        if worker.state == WorkerState::Live {
            self.slots_live += u64::from(worker.slots);
            for tag in worker.tags.as_slice() {
                self.tagged.insert((tag.clone(), Some(worker.id.clone())), ());
            }
        } else {
            self.departed.insert((worker.since_ms, worker.id.clone()), ());
        }
        if worker.is_free() {
            self.free.insert(worker.place(), Memo::default());
            self.add_to_free_worker_counts(&worker);
        }
        self.workers.insert(worker.id.clone(), Arc::new(worker));
    }

    fn remove(&mut self, id: &WorkerId) {
        let Some(worker) = self.workers.remove(id) else { return };
        self.sum.take(worker.digest_hash());
        self.sum.take(assignment_hash(&worker.id, worker.last_assigned));
        self.bytes -= worker.weight();
        if worker.state == WorkerState::Live {
            self.slots_live -= u64::from(worker.slots);
            for tag in worker.tags.as_slice() {
                self.tagged.remove(&(tag.clone(), Some(worker.id.clone())));
            }
        } else {
            self.departed.remove(&(worker.since_ms, worker.id.clone()));
        }
        if worker.is_free() {
            self.free.remove(&worker.place());
            self.remove_from_free_worker_counts(&worker);
        }
    }

    /// Evicts the worker that departed first. Returns `false` if no worker has departed.
    pub fn drop_longest_gone(&mut self) -> bool {
        let Some(((_, id), ())) = self.departed.get_min() else { return false };
        let id = id.clone();
        self.remove(&id);
        true
    }

    /// Records that a worker holds a job.
    ///
    /// # Panics
    /// Panics unless the worker is known, has room and does not yet hold this fence.
    pub fn hold(&mut self, id: &WorkerId, fence: Fence, job: JobId) {
        self.update_worker(id, |worker| {
            assert!(worker.has_room_ahead(), "worker {} has no room", worker.id);
            worker.last_assigned = worker.last_assigned.max(fence);
            let former = worker.running.insert(fence, job);
            assert!(former.is_none(), "two jobs have the same fence {fence}");
        });
    }

    /// Records that a worker no longer holds a job.
    ///
    /// # Panics
    /// Panics if the worker did not hold the job.
    pub fn release(&mut self, id: &WorkerId, fence: Fence) {
        self.update_worker(id, |worker| {
            let held = worker.running.remove(&fence);
            assert!(held.is_some(), "worker {} has no job with fence {fence}", worker.id);
        });
    }

    fn update_worker(&mut self, id: &WorkerId, change: impl FnOnce(&mut Worker)) {
        let Self { workers, free, sum, .. } = self;
        let slot = workers.get_mut(id).expect("a running job's worker is registered");
        let before = slot.is_free().then(|| slot.place());
        let assigned = slot.last_assigned;
        let worker = Arc::make_mut(slot);
        change(worker);
        if worker.last_assigned != assigned {
            sum.take(assignment_hash(id, assigned));
            sum.add(assignment_hash(id, worker.last_assigned));
        }
        match (before, worker.is_free()) {
            (Some(before), true) => {
                free.remove(&before);
                free.insert(worker.place(), Memo::default());
            }
            (Some(before), false) => {
                free.remove(&before);
                let worker = Arc::clone(slot);
                self.remove_from_free_worker_counts(&worker);
            }
            (None, true) => {
                free.insert(worker.place(), Memo::default());
                let worker = Arc::clone(slot);
                self.add_to_free_worker_counts(&worker);
            }
            (None, false) => {}
        }
    }

    fn add_to_free_worker_counts(&mut self, worker: &Worker) {
        for work in worker.works() {
            *self.offers.entry(work).or_default() += 1;
        }
        for tag in worker.tags.as_slice() {
            *self.free_tags.entry(tag.clone()).or_default() += 1;
        }
        if let Some(selection) = self.selections.get(&worker.id) {
            self.free_selective += 1;
            for queue in &selection.queues {
                *self.free_queues.entry(queue.clone()).or_default() += 1;
            }
        }
    }

    fn remove_from_free_worker_counts(&mut self, worker: &Worker) {
        for work in worker.works() {
            decrement_count(&mut self.offers, &work);
        }
        for tag in worker.tags.as_slice() {
            decrement_count(&mut self.free_tags, tag);
        }
        if let Some(selection) = self.selections.get(&worker.id) {
            self.free_selective -= 1;
            selection.queues.iter().for_each(|it| decrement_count(&mut self.free_queues, it));
        }
    }
}

fn decrement_count<K: Ord + Clone>(counts: &mut OrdMap<K, u64>, key: &K) {
    let count = counts.get_mut(key).expect("an offer was counted");
    *count -= 1;
    if *count == 0 {
        counts.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_loads_compare_as_fractions_of_their_slots() {
        let load = |running, slots| Load { running, slots };
        assert_eq!(load(1, 2), load(2, 4));
        assert!(load(1, 3) < load(1, 2));
        assert!(load(4095, 4096) < load(1, 1));
        assert!(load(0, 1) < load(1, 4096));
    }
}
