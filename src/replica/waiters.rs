//! Who waits for which entry: every proposal is answered once, by what its entry came to.

use std::collections::VecDeque;

use crate::jobs::cron::CronChange;
use crate::types::{Incarnation, Index, JobId, Term, Ticks, WorkerId};
use crate::wire::members::MembersChanged;
use crate::wire::message::{Refusal, Submitted};

/// How long a proposal waits for its outcome, in ticks: 5 s.
/// Then its waiter hears `DEADLINE_EXCEEDED`: the outcome is unknown.
pub const PROPOSAL_TICKS_MAX: u64 = 500;

/// A request to submit; its jobs may share an entry with those of others.
#[derive(Debug)]
pub enum Submit<W> {
    /// Of one job.
    Job {
        /// The request to answer.
        waiter: W,
        /// Its id, so that the machine can tell when the entry cannot.
        id: JobId,
    },
    /// Of several.
    Batch {
        /// The request to answer.
        waiter: W,
        /// Their ids, in order.
        ids: Vec<JobId>,
        /// Answers known before the proposal, by position.
        refused: Vec<Option<Refusal>>,
    },
}

/// A request that reports how jobs ended; others may share its entry.
#[derive(Debug)]
pub struct Report<W> {
    /// The request to answer.
    pub waiter: W,
    /// How many of the entry's reports are its own, in order.
    pub count: usize,
}

/// Who waits for an entry, by what was proposed. Requests that share one stand in the order of their parts in it.
#[derive(Debug)]
pub enum Waits<W> {
    /// Nobody: the leader proposed it by itself.
    Nobody,
    /// Requests to submit.
    Submits(Vec<Submit<W>>),
    /// Reports of jobs that ended.
    Reports(Vec<Report<W>>),
    /// Jobs submitted together, all or none.
    Atomic {
        /// The request to answer.
        waiter: W,
        /// Their ids, in order.
        ids: Vec<JobId>,
    },
    /// A registration.
    Registration {
        /// The request to answer.
        waiter: W,
        /// The worker.
        worker: WorkerId,
        /// Its start.
        incarnation: Incarnation,
    },
    /// A change of a cron.
    Cron {
        /// The request to answer.
        waiter: W,
        /// The change that was asked for.
        change: CronChange,
    },
    /// The level to be held, or let go.
    Level {
        /// The request to answer.
        waiter: W,
        /// It is held.
        hold: bool,
    },
    /// A change of the members.
    Members {
        /// The request to answer.
        waiter: W,
        /// What it is told.
        done: MembersChanged,
    },
    /// Anything else that one request is about, and whose outcome says all that is to be told.
    Whole {
        /// The request to answer.
        waiter: W,
    },
}

impl<W> Waits<W> {
    /// Returns everyone who waits.
    pub fn into_waiters(self) -> Vec<W> {
        match self {
            Self::Nobody => Vec::new(),
            Self::Submits(submits) => {
                let waiter = |submit| match submit {
                    Submit::Job { waiter, .. } | Submit::Batch { waiter, .. } => waiter,
                };
                submits.into_iter().map(waiter).collect()
            }
            Self::Reports(reports) => reports.into_iter().map(|report| report.waiter).collect(),
            Self::Atomic { waiter, .. }
            | Self::Registration { waiter, .. }
            | Self::Cron { waiter, .. }
            | Self::Level { waiter, .. }
            | Self::Members { waiter, .. }
            | Self::Whole { waiter } => vec![waiter],
        }
    }
}

/// All who wait for one entry.
#[derive(Debug)]
pub struct Waiting<W> {
    /// The term in which it was proposed: an entry of another term at its index is another entry.
    pub term: Term,
    /// Who they are.
    pub waits: Waits<W>,
}

/// Everyone who waits for an entry. Bounded by what may be accepted and uncommitted, and by
/// [`PROPOSAL_TICKS_MAX`]: nobody waits longer.
#[derive(Debug)]
pub struct Waiters<W> {
    /// In order of index. Those of several terms may wait for one index.
    waiting: VecDeque<(Index, Waiting<W>)>,
    /// In order of deadline.
    deadlines: VecDeque<(Ticks, Index, Term)>,
}

impl<W> Default for Waiters<W> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), deadlines: VecDeque::new() }
    }
}

impl<W> Waiters<W> {
    /// How many wait, each for an entry of one term.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Tells whether nobody waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds those who wait for the entry proposed at `index` in `term`; the first of them arrived at
    /// `arrived`.
    pub fn add(&mut self, index: Index, term: Term, arrived: Ticks, waits: Waits<W>) {
        let deadline = Ticks(arrived.0 + PROPOSAL_TICKS_MAX);
        // Nearly always behind all others.
        let is_last = self.waiting.back().is_none_or(|(last, _)| *last <= index);
        let place = if is_last { self.waiting.len() } else { self.end_of(index) };
        self.waiting.insert(place, (index, Waiting { term, waits }));
        let is_last = self.deadlines.back().is_none_or(|(last, ..)| *last <= deadline);
        let place = match is_last {
            true => self.deadlines.len(),
            false => self.deadlines.partition_point(|(other, ..)| *other <= deadline),
        };
        self.deadlines.insert(place, (deadline, index, term));
    }

    /// Takes the next one who waits at `index`: the entry there is committed, whoever proposed it.
    pub fn take(&mut self, index: Index) -> Option<Waiting<W>> {
        // Entries are committed in order, so that it is the first one.
        let place = match self.waiting.front()? {
            (first, _) if *first < index => self.end_of(index.prev()),
            _ => 0,
        };
        let is_it = self.waiting.get(place).is_some_and(|(at, _)| *at == index);
        let taken = if is_it { self.waiting.remove(place) } else { None };
        taken.map(|(_, waiting)| waiting)
    }

    /// Returns the place behind those who wait at or below `index`.
    fn end_of(&self, index: Index) -> usize {
        self.waiting.partition_point(|(at, _)| *at <= index)
    }

    /// Takes everyone who waits at or below `index`: a snapshot covers their entries.
    pub fn take_to(&mut self, index: Index) -> Vec<Waiting<W>> {
        let count = self.end_of(index);
        self.waiting.drain(..count).map(|(_, waiting)| waiting).collect()
    }

    /// Takes everyone whose time is up.
    pub fn expired(&mut self, now: Ticks) -> Vec<Waiting<W>> {
        let mut expired = Vec::new();
        while let Some((deadline, index, term)) = self.deadlines.front().copied() {
            if deadline > now {
                break;
            }
            self.deadlines.pop_front();
            let from = self.waiting.partition_point(|(at, _)| *at < index);
            let of_index = self.waiting.iter().skip(from).take_while(|(at, _)| *at == index);
            let place = of_index.clone().position(|(_, waiting)| waiting.term == term);
            let taken = place.and_then(|place| self.waiting.remove(from + place));
            expired.extend(taken.map(|(_, waiting)| waiting));
        }
        expired
    }

    /// Returns the next deadline.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Ticks> {
        self.deadlines.front().map(|(deadline, ..)| *deadline)
    }
}

/// Makes the answer for a job that is in the queue.
#[must_use]
pub fn submitted(id: JobId, created: bool) -> Submitted {
    Submitted { id, created, index: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cancel(waiter: u32) -> Waits<u32> {
        Waits::Whole { waiter }
    }

    fn names(waiting: Vec<Waiting<u32>>) -> Vec<u32> {
        waiting.into_iter().flat_map(|waiting| waiting.waits.into_waiters()).collect()
    }

    fn taken(waiters: &mut Waiters<u32>, index: u64) -> Vec<u32> {
        names(std::iter::from_fn(|| waiters.take(Index(index))).collect())
    }

    #[test]
    fn waiters_of_two_terms_at_one_index_expire_each_at_its_time() {
        let mut waiters = Waiters::default();
        waiters.add(Index(5), Term(2), Ticks(100), cancel(1));
        waiters.add(Index(5), Term(4), Ticks(200), cancel(2));
        assert!(names(waiters.expired(Ticks(599))).is_empty());
        assert_eq!(names(waiters.expired(Ticks(600))), [1]);
        assert_eq!(taken(&mut waiters, 5), [2]);
        assert!(names(waiters.expired(Ticks(9999))).is_empty());
        assert!(waiters.is_empty());
    }

    #[test]
    fn a_snapshot_takes_everyone_it_covers() {
        let mut waiters = Waiters::default();
        for index in 1..=4 {
            waiters.add(Index(index), Term(1), Ticks(0), cancel(u32::try_from(index).unwrap()));
        }
        assert_eq!(names(waiters.take_to(Index(3))), [1, 2, 3]);
        assert_eq!(taken(&mut waiters, 4), [4]);
    }

    #[test]
    fn whoever_waits_is_found_in_whatever_order_they_came() {
        let mut waiters = Waiters::default();
        for (index, term) in [(7, 1), (9, 1), (8, 2), (7, 3), (8, 1)] {
            let name = u32::try_from(index * 10 + term).unwrap();
            waiters.add(Index(index), Term(term), Ticks(10 - index), cancel(name));
        }
        assert_eq!(taken(&mut waiters, 8), [82, 81]);
        assert!(taken(&mut waiters, 8).is_empty());
        assert_eq!(names(waiters.expired(Ticks(501))), [91], "9 came first");
        assert_eq!(taken(&mut waiters, 7), [71, 73]);
        assert!(waiters.is_empty() && waiters.expired(Ticks(9999)).is_empty());
    }
}
