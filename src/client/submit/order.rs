//! Queues the submits of one client by group and by unique key, in the order of their calls.
//!
//! A node keeps the order only within a request: a request that is rejected temporarily is resent
//! after the ones behind it. So a key has one request in flight, which waiting submits can share.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::client::clock;
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::jobs::job::NewJob;
use crate::types::{GroupName, QueueName, UniqueKey};
use crate::wire::message::{BATCH_JOBS_MAX, Submitted};
use crate::wire::request::job_bytes_max;

/// Jobs that have a key in common are submitted in order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::client) enum Key {
    Group(QueueName, GroupName),
    Unique(QueueName, UniqueKey),
}

impl Key {
    pub(in crate::client) fn ordering_keys_for_jobs<'a>(
        jobs: impl IntoIterator<Item = &'a NewJob>,
    ) -> BTreeSet<Self> {
        let keys = jobs.into_iter().filter_map(|job| {
            let group = job.options.as_ref()?.group.clone();
            Some([
                group.map(|group| Self::Group(job.queue.clone(), group)),
                Self::from_unique_key(job),
            ])
        });
        keys.flatten().flatten().collect()
    }

    pub(super) fn from_unique_key(job: &NewJob) -> Option<Self> {
        let key = job.options.as_ref()?.unique.clone()?;
        Some(Self::Unique(job.queue.clone(), key))
    }
}

/// The unfinished submits that have keys. There is one entry per caller.
#[derive(Debug, Default)]
pub(in crate::client) struct SubmitOrder(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    submits: BTreeMap<u64, QueuedSubmit>,
    /// The numbers of each key's submits. No set is empty.
    submits_by_key: BTreeMap<Key, BTreeSet<u64>>,
}

#[derive(Debug)]
struct QueuedSubmit {
    keys: BTreeSet<Key>,
    /// The number of keys that have an earlier submit.
    blocked_keys: usize,
    /// Set if the submit may share a request.
    job: Option<NewJob>,
    /// A shared request with this submit's job is in flight.
    is_shared: bool,
    result: Option<Result<Submitted, Error>>,
    waker: Option<Waker>,
}

/// A submit's place in the order, until this value is dropped.
#[derive(Debug)]
pub(super) struct OrderGuard {
    order: Arc<SubmitOrder>,
    number: u64,
}

/// The end of a submit's wait.
pub(super) enum WaitOutcome {
    /// All earlier submits have finished.
    First,
    /// A shared request has decided the submit.
    Resolved(Result<Submitted, Error>),
    /// The deadline has passed, and the submit has no effect.
    TimedOut,
}

impl SubmitOrder {
    /// Adds a submit behind the others. With a `job`, it may share a request.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        keys: BTreeSet<Key>,
        job: Option<NewJob>,
    ) -> OrderGuard {
        let mut state = self.lock_state();
        let (number, mut blocked_keys) = (state.next_number, 0);
        state.next_number += 1;
        for key in &keys {
            let lane = state.submits_by_key.entry(key.clone()).or_default();
            blocked_keys += usize::from(!lane.is_empty());
            lane.insert(number);
        }
        let submit =
            QueuedSubmit { keys, blocked_keys, job, is_shared: false, result: None, waker: None };
        state.submits.insert(number, submit);
        OrderGuard { order: Arc::clone(self), number }
    }

    /// Ends a submit's part in a shared request. Without a result, it waits for its turn again.
    pub(super) fn complete_or_requeue(
        &self,
        number: u64,
        result: Option<Result<Submitted, Error>>,
    ) {
        let waker = self.lock_state().submits.get_mut(&number).and_then(|submit| {
            (submit.is_shared, submit.result) = (false, result);
            submit.waker.take()
        });
        waker.into_iter().for_each(Waker::wake);
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the jobs of submit `first` and of those that can follow it in one request.
    fn jobs_to_send_together(&self, first: u64, bytes_max: usize) -> Vec<(u64, NewJob)> {
        let key = self.submits.get(&first).and_then(|submit| submit.keys.first());
        let lane = key.and_then(|key| self.submits_by_key.get(key)).filter(|lane| lane.len() > 1);
        let (mut jobs, mut bytes) = (BTreeMap::new(), 0);
        for number in lane.into_iter().flatten().copied().take(BATCH_JOBS_MAX) {
            let Some(submit) = self.submits.get(&number) else { break };
            let is_waiting = !submit.is_shared && submit.result.is_none();
            let Some(job) = submit.job.as_ref().filter(|_| is_waiting) else { break };
            let lanes = submit.keys.iter().filter_map(|key| self.submits_by_key.get(key));
            let mut previous = lanes.filter_map(|lane| lane.range(..number).next_back());
            bytes += job_bytes_max(job);
            if bytes > bytes_max || !previous.all(|it| jobs.contains_key(it)) {
                break;
            }
            jobs.insert(number, job.clone());
        }
        jobs.into_iter().collect()
    }
}

impl OrderGuard {
    pub(super) async fn wait_for_turn(&self, deadline: Moment) -> WaitOutcome {
        let turn = |cx: &mut Context<'_>| {
            self.poll_outcome(cx, |submit| (submit.blocked_keys == 0).then_some(WaitOutcome::First))
        };
        if let Some(turn) = clock::timeout_at(deadline, poll_fn(turn)).await {
            return turn;
        }
        let withdraw = |submit: &mut QueuedSubmit| {
            submit.job = None;
            Some(WaitOutcome::TimedOut)
        };
        poll_fn(|cx| self.poll_outcome(cx, withdraw)).await
    }

    /// Asks `decide` unless a shared request is in flight or has decided the submit.
    fn poll_outcome(
        &self,
        cx: &Context<'_>,
        decide: impl Fn(&mut QueuedSubmit) -> Option<WaitOutcome>,
    ) -> Poll<WaitOutcome> {
        let mut state = self.order.lock_state();
        let submit = state.submits.get_mut(&self.number).expect("a ticket has an entry");
        submit.waker = Some(cx.waker().clone());
        let turn = match submit.result.take() {
            Some(result) => {
                submit.job = None;
                Some(WaitOutcome::Resolved(result))
            }
            None if submit.is_shared => None,
            None => decide(submit),
        };
        turn.map_or(Poll::Pending, Poll::Ready)
    }

    /// Takes the jobs for a request that this submit, which must be first, shares with later ones.
    /// The caller must pass each number to [`SubmitOrder::complete_or_requeue`]. Returns `None` if
    /// it is alone.
    pub(super) fn take_jobs_to_send_together(
        &self,
        bytes_max: usize,
    ) -> Option<Vec<(u64, NewJob)>> {
        let mut state = self.order.lock_state();
        let jobs =
            Some(state.jobs_to_send_together(self.number, bytes_max)).filter(|it| it.len() > 1)?;
        for (number, _) in &jobs {
            state.submits.entry(*number).and_modify(|submit| submit.is_shared = true);
        }
        Some(jobs)
    }
}

impl Drop for OrderGuard {
    fn drop(&mut self) {
        let (mut guard, mut wakers) = (self.order.lock_state(), Vec::new());
        let State { submits, submits_by_key, .. } = &mut *guard;
        for key in submits.remove(&self.number).into_iter().flat_map(|submit| submit.keys) {
            let Some(lane) = submits_by_key.get_mut(&key) else { continue };
            lane.remove(&self.number);
            let Some(first) = lane.first().copied() else {
                submits_by_key.remove(&key);
                continue;
            };
            if let Some(next) = submits.get_mut(&first).filter(|_| first > self.number) {
                next.blocked_keys -= 1;
                wakers.extend(next.waker.take());
            }
        }
        drop(guard);
        wakers.into_iter().for_each(Waker::wake);
    }
}
