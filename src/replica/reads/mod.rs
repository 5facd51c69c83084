//! Pending reads: linearizable reads that await confirmation, waits for jobs, and long polls.

pub mod change_history;
pub mod from_image;
pub(super) mod old_entries;
mod packed_changes;
pub mod point_in_time;
pub(super) mod serving;

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::change::{Change, Position};
use crate::queue::machine::Machine;
use crate::replica::reads::change_history::History;
use crate::replica::reads::change_history::Watch;
use crate::replica::reads::old_entries::OldEntries;
use crate::replica::reads::point_in_time::ImageHistory;
use crate::types::{Fence, Incarnation, Index, JobId, QueueName, Ticks, WorkerId};
use crate::wire::message::Request;

/// The reads in progress, and the history for watches and point-in-time reads.
#[derive(Debug)]
pub(super) struct Reads<W> {
    /// The reads that have no round yet. One round of heartbeats confirms all of them.
    pub(super) arriving: Vec<Read<W>>,
    /// How many of `arriving` are routine heartbeats of idle workers. If there are no other reads,
    /// these wait for Raft's next heartbeat instead of causing a round of their own.
    pub(super) routine_count: usize,
    pub(super) rounds: Rounds<W>,
    pub(super) parked: Lot<W>,
    /// The watchers that this turn's entries have woken, each with its deadline.
    pub(super) woken: Vec<(W, Watch, Ticks)>,
    old_entries: OldEntries<W>,
    pub(super) history: History,
    pub(super) past: ImageHistory,
}

impl<W> Reads<W> {
    pub(super) fn new(machine: &Machine, history_bytes_max: u64) -> Self {
        Self {
            arriving: Vec::new(),
            routine_count: 0,
            rounds: Rounds::default(),
            parked: Lot::default(),
            woken: Vec::new(),
            old_entries: OldEntries::default(),
            history: History::new(machine.applied_index(), history_bytes_max),
            past: ImageHistory::new(machine, history_bytes_max),
        }
    }
}

/// A read that no leader confirms within 5 s fails with `UNAVAILABLE`.
pub const READ_TICKS_MAX: u64 = 500;

/// Maximum waits and long polls per node. More are rejected with `RESOURCE_EXHAUSTED`.
pub const PARKED_MAX: usize = 65_536;

/// Maximum number of waiting watchers per node that name no job. The limit exists because every
/// turn may have to serve all of them. More are rejected with `RESOURCE_EXHAUSTED`.
pub const WATCHERS_MAX: usize = 256;

/// All waits together may list at most this many job ids (about 64 MiB). A wait that would exceed
/// the limit is rejected with `RESOURCE_EXHAUSTED`.
pub const PARKED_JOBS_MAX: usize = 1 << 20;

/// An action to perform once a read index is confirmed and applied.
#[derive(Debug)]
pub enum Read<W> {
    /// Respond to a client.
    Client { waiter: W, request: Request, arrived: Ticks },
    /// Acknowledge a worker's heartbeat, because this node was still the leader when the heartbeat
    /// arrived.
    Heartbeat {
        waiter: W,
        worker: WorkerId,
        incarnation: Incarnation,
        draining: bool,
        /// The attempts that the worker believes it is running.
        held: Vec<(JobId, Fence)>,
        arrived: Ticks,
    },
    /// Mark this node as ready: it has applied everything that its leader had committed.
    Ready,
}

/// Reads that share one confirmation.
#[derive(Debug)]
struct Round<W> {
    requested_at: Ticks,
    index: Option<Index>,
    reads: Vec<Read<W>>,
}

/// Pending reads, grouped into rounds. Reads that arrive together form one round, identified by a
/// token.
#[derive(Debug)]
pub struct Rounds<W> {
    next_token: u64,
    rounds: BTreeMap<u64, Round<W>>,
}

impl<W> Default for Rounds<W> {
    fn default() -> Self {
        Self { next_token: 1, rounds: BTreeMap::new() }
    }
}

impl<W> Rounds<W> {
    /// Opens a round, and returns the token for Raft's read request.
    pub fn open(&mut self, reads: Vec<Read<W>>, now: Ticks) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        self.rounds.insert(token, Round { requested_at: now, index: None, reads });
        token
    }

    /// Records Raft's result. If the round was not confirmed, returns its reads.
    pub fn confirmed(&mut self, token: u64, index: Option<Index>) -> Vec<Read<W>> {
        match index {
            None => self.rounds.remove(&token).map(|round| round.reads).unwrap_or_default(),
            Some(index) => {
                if let Some(round) = self.rounds.get_mut(&token) {
                    round.index = Some(index);
                }
                Vec::new()
            }
        }
    }

    /// Takes the heartbeats of all confirmed rounds, in order. Heartbeats need not wait until the
    /// read index is applied.
    pub fn take_heartbeats(&mut self) -> Vec<Read<W>> {
        let is_heartbeat = |read: &mut Read<W>| matches!(read, Read::Heartbeat { .. });
        let mut taken = Vec::new();
        if self.rounds.is_empty() {
            return taken;
        }
        self.rounds.retain(|_, round| {
            if round.index.is_some() {
                taken.extend(round.reads.extract_if(.., is_heartbeat));
            }
            !round.reads.is_empty()
        });
        taken
    }

    /// Takes the confirmed reads whose index is at most `applied`.
    pub fn ready(&mut self, applied: Index) -> Vec<Read<W>> {
        self.take_reads_where(|round| round.index.is_some_and(|index| index <= applied))
    }

    #[must_use]
    pub fn has_ready(&self, applied: Index) -> bool {
        self.rounds.values().any(|round| round.index.is_some_and(|index| index <= applied))
    }

    pub fn expired(&mut self, now: Ticks) -> Vec<Read<W>> {
        self.take_reads_where(|round| now.0.saturating_sub(round.requested_at.0) >= READ_TICKS_MAX)
    }

    #[must_use]
    pub fn open_count(&self) -> usize {
        self.rounds.len()
    }

    fn take_reads_where(&mut self, due: impl Fn(&Round<W>) -> bool) -> Vec<Read<W>> {
        if self.rounds.is_empty() || !self.rounds.values().any(&due) {
            return Vec::new();
        }
        let tokens: Vec<u64> =
            self.rounds.iter().filter(|(_, round)| due(round)).map(|(token, _)| *token).collect();
        tokens
            .into_iter()
            .filter_map(|token| self.rounds.remove(&token))
            .flat_map(|round| round.reads)
            .collect()
    }
}

/// What a parked waiter waits for.
#[derive(Debug)]
pub enum Parked {
    /// Waits until all of these jobs have finished.
    Jobs {
        /// In request order.
        ids: Vec<JobId>,
        /// The unfinished jobs.
        open: BTreeSet<JobId>,
    },
    /// Waits for a change that matches. No applied entry after the watch's position has one.
    Changes(Watch),
    /// Waits until this incarnation of a worker is assigned a job.
    Worker {
        worker: WorkerId,
        incarnation: Incarnation,
        /// The highest fence that the worker has received.
        after: Fence,
        /// Maximum number of jobs to return.
        max: usize,
    },
}

impl Parked {
    fn awaited_job_count(&self) -> usize {
        match self {
            Self::Jobs { ids, .. } => ids.len(),
            Self::Worker { .. } | Self::Changes(_) => 0,
        }
    }
}

/// Parked waiters. Each waiter is waiting for a log entry, or for its deadline.
#[derive(Debug)]
pub struct Lot<W> {
    next: u64,
    /// The number of job ids in all parked waits.
    jobs: usize,
    parked: BTreeMap<u64, (W, Parked, Ticks)>,
    by_job: BTreeSet<(JobId, u64)>,
    by_worker: BTreeSet<(WorkerId, u64)>,
    job_watchers: BTreeSet<(JobId, u64)>,
    /// The watchers that name no job, by their queue if they have one.
    queue_watchers: BTreeSet<(Option<QueueName>, u64)>,
    by_deadline: BTreeSet<(Ticks, u64)>,
}

impl<W> Default for Lot<W> {
    fn default() -> Self {
        Self {
            next: 0,
            jobs: 0,
            parked: BTreeMap::new(),
            by_job: BTreeSet::new(),
            by_worker: BTreeSet::new(),
            job_watchers: BTreeSet::new(),
            queue_watchers: BTreeSet::new(),
            by_deadline: BTreeSet::new(),
        }
    }
}

impl<W> Lot<W> {
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.parked.len()
    }

    /// Parks a waiter until `deadline`. Fails and gives the waiter back if a limit would be
    /// exceeded. The limits are [`PARKED_MAX`], [`PARKED_JOBS_MAX`] and [`WATCHERS_MAX`].
    pub fn park(&mut self, waiter: W, parked: Parked, deadline: Ticks) -> Result<(), W> {
        let watches_many_jobs = matches!(parked, Parked::Changes(Watch { job: None, .. }));
        if self.parked.len() >= PARKED_MAX
            || self.jobs + parked.awaited_job_count() > PARKED_JOBS_MAX
            || watches_many_jobs && self.queue_watchers.len() >= WATCHERS_MAX
        {
            return Err(waiter);
        }
        let number = self.next;
        self.next += 1;
        self.jobs += parked.awaited_job_count();
        match &parked {
            Parked::Jobs { open, .. } => {
                self.by_job.extend(open.iter().map(|id| (*id, number)));
            }
            Parked::Worker { worker, .. } => {
                self.by_worker.insert((worker.clone(), number));
            }
            Parked::Changes(Watch { job: Some(job), .. }) => {
                self.job_watchers.insert((*job, number));
            }
            Parked::Changes(watch) => _ = self.queue_watchers.insert((watch.queue.clone(), number)),
        }
        self.by_deadline.insert((deadline, number));
        self.parked.insert(number, (waiter, parked, deadline));
        Ok(())
    }

    /// Records that a job has finished or was purged. Returns the waits that are now complete.
    pub fn job_ended(&mut self, job: JobId) -> Vec<(W, Vec<JobId>)> {
        let numbers: Vec<u64> = numbers_at(&self.by_job, job).collect();
        let mut done = Vec::new();
        for number in numbers {
            self.by_job.remove(&(job, number));
            let Some((_, Parked::Jobs { open, .. }, _)) = self.parked.get_mut(&number) else {
                continue;
            };
            open.remove(&job);
            if open.is_empty()
                && let Some((waiter, Parked::Jobs { ids, .. }, _)) = self.remove(number)
            {
                done.push((waiter, ids));
            }
        }
        done
    }

    /// Takes the long polls of this worker, each with its deadline.
    pub fn worker_given(&mut self, worker: &WorkerId) -> Vec<(W, Parked, Ticks)> {
        let numbers: Vec<u64> = numbers_at(&self.by_worker, worker.clone()).collect();
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Takes the watchers of the jobs and queues that the entry at `index` has changed, each with
    /// its deadline. They resume at that entry, because the earlier ones did not concern them.
    pub fn take_watchers_of(&mut self, index: Index, changes: &[Change]) -> Vec<(W, Watch, Ticks)> {
        let mut woken = Vec::new();
        for change in changes {
            if self.job_watchers.is_empty() && self.queue_watchers.is_empty() {
                break;
            }
            let of_job = change.job.iter().flat_map(|job| numbers_at(&self.job_watchers, *job));
            let queues = change.queue.iter().cloned().map(Some).chain([None]);
            let of_queue = queues.flat_map(|queue| numbers_at(&self.queue_watchers, queue));
            for number in of_job.chain(of_queue).collect::<Vec<u64>>() {
                if let Some((waiter, Parked::Changes(watch), deadline)) = self.remove(number) {
                    let after = watch.after.max(Position::before(index));
                    woken.push((waiter, Watch { after, ..watch }, deadline));
                }
            }
        }
        woken
    }

    pub(super) fn next_deadline(&self) -> Option<Ticks> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    pub fn expired(&mut self, now: Ticks) -> Vec<(W, Parked)> {
        if self.next_deadline().is_none_or(|deadline| deadline > now) {
            return Vec::new();
        }
        let numbers: Vec<u64> = self
            .by_deadline
            .iter()
            .take_while(|(deadline, _)| *deadline <= now)
            .map(|(_, number)| *number)
            .collect();
        let expired = numbers.into_iter().filter_map(|number| self.remove(number));
        expired.map(|(waiter, parked, _)| (waiter, parked)).collect()
    }

    /// Takes all waiters. The replica calls this method after installing a snapshot. The snapshot
    /// may have skipped events that the waiters need.
    pub fn take_all(&mut self) -> Vec<(W, Parked, Ticks)> {
        self.jobs = 0;
        self.by_job.clear();
        self.by_worker.clear();
        self.job_watchers.clear();
        self.queue_watchers.clear();
        self.by_deadline.clear();
        std::mem::take(&mut self.parked).into_values().collect()
    }

    fn remove(&mut self, number: u64) -> Option<(W, Parked, Ticks)> {
        let (waiter, parked, deadline) = self.parked.remove(&number)?;
        self.jobs -= parked.awaited_job_count();
        self.by_deadline.remove(&(deadline, number));
        match &parked {
            Parked::Jobs { open, .. } => {
                for id in open {
                    self.by_job.remove(&(*id, number));
                }
            }
            Parked::Worker { worker, .. } => {
                self.by_worker.remove(&(worker.clone(), number));
            }
            Parked::Changes(Watch { job: Some(job), .. }) => {
                self.job_watchers.remove(&(*job, number));
            }
            Parked::Changes(watch) => {
                self.queue_watchers.remove(&(watch.queue.clone(), number));
            }
        }
        Some((waiter, parked, deadline))
    }
}

/// Returns the numbers of the waiters that an index lists under `key`.
fn numbers_at<K: Clone + Ord>(index: &BTreeSet<(K, u64)>, key: K) -> impl Iterator<Item = u64> {
    index.range((key.clone(), 0)..=(key, u64::MAX)).map(|(_, number)| *number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::change::What;

    fn watch(job: Option<u8>, queue: Option<&str>) -> Parked {
        let (job, queue) = (job.map(|it| JobId([it; 16])), queue.map(|it| it.parse().unwrap()));
        Parked::Changes(Watch { after: Position::default(), job, queue, no_progress: false })
    }

    #[test]
    fn change_wakes_only_the_watchers_of_its_job_and_queue() {
        let mut lot = Lot::default();
        let all = [(Some(1), None), (Some(2), None), (None, Some("a")), (None, Some("b"))];
        for (name, (job, queue)) in all.into_iter().chain([(None, None)]).enumerate() {
            lot.park(name, watch(job, queue), Ticks(10)).unwrap();
        }
        let (job, queue) = (Some(JobId([2; 16])), "a".parse().ok());
        let changes = [Change { job, queue, ..Change::new(What::Due) }];
        let woken = lot.take_watchers_of(Index(9), &changes);
        assert!(woken.iter().map(|it| it.0).eq([1, 2, 4]));
        assert!(woken.iter().all(|it| it.1.after == Position::before(Index(9))));
        assert!(lot.take_watchers_of(Index(10), &changes).is_empty());
        assert_eq!(lot.expired(Ticks(10)).len(), 2);
        assert!(lot.job_watchers.is_empty() && lot.queue_watchers.is_empty());
    }

    #[test]
    fn watchers_of_one_job_do_not_count_towards_the_limit_on_watchers() {
        let mut lot = Lot::default();
        for name in 0..WATCHERS_MAX {
            lot.park(name, watch(Some(1), None), Ticks(10)).unwrap();
            lot.park(name, watch(None, Some("a")), Ticks(10)).unwrap();
        }
        assert_eq!(lot.park(0, watch(None, None), Ticks(10)), Err(0));
        lot.park(0, watch(Some(1), None), Ticks(10)).unwrap();
    }

    #[test]
    fn wait_for_two_jobs_ends_when_both_have_finished() {
        let mut lot = Lot::default();
        let (one, two) = (JobId([1; 16]), JobId([2; 16]));
        let parked = Parked::Jobs { ids: vec![two, one], open: [one, two].into() };
        lot.park("w", parked, Ticks(10)).unwrap();
        assert!(lot.job_ended(one).is_empty());
        assert_eq!(lot.job_ended(two), [("w", vec![two, one])]);
        assert_eq!(lot.waiting_count(), 0);
        assert!(lot.expired(Ticks(99)).is_empty());
    }

    #[test]
    fn total_job_ids_in_pending_wait_requests_are_bounded() {
        let mut lot = Lot::default();
        let wait = |count: usize| {
            let ids = vec![JobId([1; 16]); count];
            Parked::Jobs { ids, open: [JobId([1; 16])].into() }
        };
        lot.park("a", wait(PARKED_JOBS_MAX - 1), Ticks(10)).unwrap();
        assert_eq!(lot.park("b", wait(2), Ticks(20)), Err("b"));
        lot.park("c", wait(1), Ticks(20)).unwrap();
        assert_eq!(lot.park("d", wait(1), Ticks(20)), Err("d"));
        assert_eq!(lot.expired(Ticks(10)).len(), 1);
        lot.park("e", wait(2), Ticks(20)).unwrap();
        assert_eq!(lot.job_ended(JobId([1; 16])).len(), 2);
        lot.park("f", wait(PARKED_JOBS_MAX), Ticks(30)).unwrap();
    }

    #[test]
    fn a_wait_ends_at_its_deadline() {
        let mut lot = Lot::default();
        let one = JobId([1; 16]);
        lot.park("w", Parked::Jobs { ids: vec![one], open: [one].into() }, Ticks(10)).unwrap();
        assert!(lot.expired(Ticks(9)).is_empty());
        assert_eq!(lot.expired(Ticks(10)).len(), 1);
        assert!(lot.job_ended(one).is_empty());
    }

    #[test]
    fn confirmed_heartbeats_are_taken_in_order_and_other_reads_remain() {
        let beat = |waiter| Read::Heartbeat {
            held: Vec::new(),
            waiter,
            worker: WorkerId::new("w").unwrap(),
            incarnation: Incarnation(1),
            draining: false,
            arrived: Ticks(0),
        };
        let mut rounds: Rounds<u32> = Rounds::default();
        let tokens = [vec![beat(1), Read::Ready], vec![beat(2)], vec![beat(3)]]
            .map(|reads| rounds.open(reads, Ticks(0)));
        // The second round is confirmed before the first, and the third is not confirmed.
        assert!(rounds.confirmed(tokens[1], Some(Index(7))).is_empty());
        assert!(rounds.confirmed(tokens[0], Some(Index(9))).is_empty());
        let taken = rounds.take_heartbeats().into_iter().map(|read| match read {
            Read::Heartbeat { waiter, .. } => waiter,
            Read::Client { .. } | Read::Ready => 0,
        });
        assert!(taken.eq([1, 2]));
        assert_eq!(rounds.open_count(), 2);
        assert!(rounds.ready(Index(8)).is_empty());
        assert_eq!(rounds.ready(Index(9)).len(), 1);
    }

    #[test]
    fn failed_read_index_round_returns_its_pending_reads() {
        let mut rounds: Rounds<u32> = Rounds::default();
        let token = rounds.open(vec![Read::Ready], Ticks(0));
        assert_eq!(rounds.confirmed(token, None).len(), 1);
        let token = rounds.open(vec![Read::Ready], Ticks(0));
        assert!(rounds.confirmed(token, Some(Index(7))).is_empty());
        assert!(rounds.ready(Index(6)).is_empty());
        assert_eq!(rounds.ready(Index(7)).len(), 1);
    }
}
