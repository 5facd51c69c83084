//! The requests that wait for log entries. Each proposal gets exactly one response.

use std::collections::VecDeque;

use crate::jobs::cron::CronChange;
use crate::types::{Incarnation, Index, JobId, Term, Ticks, WorkerId};
use crate::wire::members::MembersChanged;
use crate::wire::message::{Refusal, Submitted};

/// After 5 s, a proposal fails with `DEADLINE_EXCEEDED`, and its outcome is unknown.
pub const PROPOSAL_TICKS_MAX: u64 = 500;

/// A submit request. The request's jobs may share an entry with the jobs of other requests.
#[derive(Debug)]
pub enum Submit<W> {
    Job {
        waiter: W,
        id: JobId,
    },
    Batch {
        waiter: W,
        ids: Vec<JobId>,
        /// The jobs that were rejected before the proposal, by position.
        refused: Vec<Option<Refusal>>,
    },
}

/// A request that reports job results or writes a checkpoint. Other requests may share its entry.
#[derive(Debug)]
pub struct Report<W> {
    pub waiter: W,
    /// How many consecutive reports in the entry belong to this request.
    pub count: usize,
}

/// The waiters of an entry. If requests share an entry, they are listed in the order of their items
/// in that entry.
#[derive(Debug)]
pub enum Waits<W> {
    /// The leader proposed the entry itself.
    Nobody,
    Submits(Vec<Submit<W>>),
    Reports(Vec<Report<W>>),
    /// An atomic submit.
    Atomic {
        waiter: W,
        ids: Vec<JobId>,
    },
    Registration {
        waiter: W,
        worker: WorkerId,
        incarnation: Incarnation,
    },
    Cron {
        waiter: W,
        change: CronChange,
    },
    /// A request to set or release the hold on the feature level.
    Level {
        waiter: W,
        hold: bool,
    },
    Members {
        waiter: W,
        /// The response to send once the entry is committed.
        done: MembersChanged,
    },
    /// Any other single request. The response depends only on the entry's outcome.
    Whole {
        waiter: W,
    },
}

impl<W> Waits<W> {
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

#[derive(Debug)]
pub struct Waiting<W> {
    /// The term of the proposal. An entry with another term at the same index is a different entry.
    pub term: Term,
    pub waits: Waits<W>,
}

/// All waiters. The limit on uncommitted entries and [`PROPOSAL_TICKS_MAX`] bound the number of
/// waiters.
#[derive(Debug)]
pub struct Waiters<W> {
    /// Ordered by index. Proposals of several terms may share an index.
    waiting: VecDeque<(Index, Waiting<W>)>,
    /// Ordered by deadline.
    deadlines: VecDeque<(Ticks, Index, Term)>,
}

impl<W> Default for Waiters<W> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), deadlines: VecDeque::new() }
    }
}

impl<W> Waiters<W> {
    /// Returns the number of proposals that have waiters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds the waiters of a proposal. `arrived` is the arrival time of the earliest request.
    pub fn add(&mut self, index: Index, term: Term, arrived: Ticks, waits: Waits<W>) {
        let deadline = Ticks(arrived.0 + PROPOSAL_TICKS_MAX);
        // The new proposal almost always belongs at the end.
        let is_last = self.waiting.back().is_none_or(|(last, _)| *last <= index);
        let place = if is_last { self.waiting.len() } else { self.position_after(index) };
        self.waiting.insert(place, (index, Waiting { term, waits }));
        let is_last = self.deadlines.back().is_none_or(|(last, ..)| *last <= deadline);
        let place = match is_last {
            true => self.deadlines.len(),
            false => self.deadlines.partition_point(|(other, ..)| *other <= deadline),
        };
        self.deadlines.insert(place, (deadline, index, term));
    }

    /// Takes the next proposal at a committed index, whatever its term.
    pub fn take(&mut self, index: Index) -> Option<Waiting<W>> {
        // Entries commit in order, so the proposal is usually the first in the list.
        let place = match self.waiting.front()? {
            (first, _) if *first < index => self.position_after(index.prev()),
            _ => 0,
        };
        let is_it = self.waiting.get(place).is_some_and(|(at, _)| *at == index);
        let taken = if is_it { self.waiting.remove(place) } else { None };
        taken.map(|(_, waiting)| waiting)
    }

    /// Returns the position after all waiters at or below `index`.
    fn position_after(&self, index: Index) -> usize {
        self.waiting.partition_point(|(at, _)| *at <= index)
    }

    /// Takes all waiters at or below `index`, because a snapshot now covers their entries.
    pub fn take_to(&mut self, index: Index) -> Vec<Waiting<W>> {
        let count = self.position_after(index);
        self.waiting.drain(..count).map(|(_, waiting)| waiting).collect()
    }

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
}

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

    fn take_names(waiters: &mut Waiters<u32>, index: u64) -> Vec<u32> {
        names(std::iter::from_fn(|| waiters.take(Index(index))).collect())
    }

    #[test]
    fn waiters_at_one_index_expire_independently() {
        let mut waiters = Waiters::default();
        waiters.add(Index(5), Term(2), Ticks(100), cancel(1));
        waiters.add(Index(5), Term(4), Ticks(200), cancel(2));
        assert!(names(waiters.expired(Ticks(599))).is_empty());
        assert_eq!(names(waiters.expired(Ticks(600))), [1]);
        assert_eq!(take_names(&mut waiters, 5), [2]);
        assert!(names(waiters.expired(Ticks(9999))).is_empty());
        assert!(waiters.is_empty());
    }

    #[test]
    fn snapshot_resolves_all_covered_waiters() {
        let mut waiters = Waiters::default();
        for index in 1..=4 {
            waiters.add(Index(index), Term(1), Ticks(0), cancel(u32::try_from(index).unwrap()));
        }
        assert_eq!(names(waiters.take_to(Index(3))), [1, 2, 3]);
        assert_eq!(take_names(&mut waiters, 4), [4]);
    }

    #[test]
    fn waiters_are_found_in_any_insertion_order() {
        let mut waiters = Waiters::default();
        for (index, term) in [(7, 1), (9, 1), (8, 2), (7, 3), (8, 1)] {
            let name = u32::try_from(index * 10 + term).unwrap();
            waiters.add(Index(index), Term(term), Ticks(10 - index), cancel(name));
        }
        assert_eq!(take_names(&mut waiters, 8), [82, 81]);
        assert!(take_names(&mut waiters, 8).is_empty());
        assert_eq!(names(waiters.expired(Ticks(501))), [91], "9 came first");
        assert_eq!(take_names(&mut waiters, 7), [71, 73]);
        assert!(waiters.is_empty() && waiters.expired(Ticks(9999)).is_empty());
    }
}
