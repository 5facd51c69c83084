//! Limits a connection's proposals in flight, and admits waiting proposals in order of arrival.
//!
//! A released permit passes directly to the oldest waiter, so a new proposal cannot overtake it.
//! Waiters have no timers: the connection calls [`ProposalLimiter::admit_overdue_waiters`].

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::oneshot;

use crate::client::moment::Moment;

/// A leader rejects new proposals when this many proposals are pending (`wire-spec.md`).
pub(super) const PROPOSALS_IN_FLIGHT: usize = 256;

/// Maximum time that a proposal waits for earlier proposals on the same connection.
const PACING_MAX: Duration = Duration::from_millis(500);

/// Returns how long a proposal may wait for a permit, if its response is due at `until`.
pub(super) fn wait_deadline(now: Moment, until: Moment) -> Moment {
    now.after(PACING_MAX.min(until.since(now) / 4))
}

/// A first-in, first-out semaphore that also admits a waiter when its deadline passes.
#[derive(Debug)]
pub(super) struct ProposalLimiter(Mutex<Queue>);

/// There are waiters only while `admitted` is at least `limit`.
#[derive(Debug)]
struct Queue {
    limit: usize,
    /// Number of permits. Overdue proposals count too, so this number can exceed `limit`.
    admitted: usize,
    next_ticket: u64,
    /// One entry per waiting caller, by ticket. A caller that is dropped removes its entry.
    waiters: BTreeMap<u64, Waiter>,
}

/// A waiting proposal. Dropping this value wakes the caller.
#[derive(Debug)]
pub(super) struct Waiter {
    until: Moment,
    _wake: oneshot::Sender<()>,
}

/// A permit for one proposal in flight, released on drop.
#[derive(Debug)]
pub(super) struct Permit<'a> {
    pacer: &'a ProposalLimiter,
    /// Set if the caller has joined the queue. While the queue has the ticket, the permit is not
    /// yet granted.
    ticket: Option<u64>,
}

impl ProposalLimiter {
    pub(super) fn new(limit: usize) -> Self {
        Self(Mutex::new(Queue { limit, admitted: 0, next_ticket: 0, waiters: BTreeMap::new() }))
    }

    fn lock_queue(&self) -> MutexGuard<'_, Queue> {
        // A panic never leaves the queue half updated.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a permit if one is free.
    pub(super) fn try_acquire(&self) -> Option<Permit<'_>> {
        let mut queue = self.lock_queue();
        (queue.admitted < queue.limit).then(|| {
            queue.admitted += 1;
            Permit { pacer: self, ticket: None }
        })
    }

    /// Joins the queue immediately. The future completes when a permit is free, or when
    /// [`Self::admit_overdue_waiters`] finds that `until` has passed. Safe to cancel.
    pub(super) fn acquire(&self, until: Moment) -> impl Future<Output = Permit<'_>> {
        let (wake, woken) = oneshot::channel();
        let mut queue = self.lock_queue();
        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        queue.waiters.insert(ticket, Waiter { until, _wake: wake });
        let admitted = queue.admit_oldest();
        drop(queue);
        drop(admitted);
        let permit = Permit { pacer: self, ticket: Some(ticket) };
        async move {
            let (Ok(()) | Err(oneshot::Canceled)) = woken.await;
            permit
        }
    }

    /// Admits the overdue waiters. Returns them, and the earliest deadline of the others.
    pub(super) fn admit_overdue_waiters(&self, now: Moment) -> (Vec<Waiter>, Option<Moment>) {
        let mut queue = self.lock_queue();
        let overdue = queue.waiters.extract_if(.., |_, waiter| waiter.until <= now);
        let overdue: Vec<Waiter> = overdue.map(|(_, waiter)| waiter).collect();
        queue.admitted += overdue.len();
        (overdue, queue.waiters.values().map(|waiter| waiter.until).min())
    }

    /// Admits all current and future callers, because no task checks their deadlines any longer.
    pub(super) fn admit_all_and_disable(&self) {
        self.lock_queue().limit = usize::MAX;
        drop(self.admit_overdue_waiters(Moment::NEVER));
    }
}

impl Queue {
    /// Admits the oldest waiter if a permit is free. Drop the result after unlocking the queue.
    fn admit_oldest(&mut self) -> Option<Waiter> {
        if self.admitted >= self.limit {
            return None;
        }
        let (_, waiter) = self.waiters.pop_first()?;
        self.admitted += 1;
        Some(waiter)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut queue = self.pacer.lock_queue();
        let cancelled = self.ticket.and_then(|ticket| queue.waiters.remove(&ticket));
        if cancelled.is_none() {
            queue.admitted -= 1;
        }
        let admitted = queue.admit_oldest();
        drop(queue);
        drop(admitted);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Context, Wake, Waker};

    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    fn join(pacer: &ProposalLimiter, until_ms: u64) -> BoxFuture<'_, Permit<'_>> {
        pacer.acquire(Moment(until_ms)).boxed()
    }

    fn poll<'a>(waiter: &mut BoxFuture<'a, Permit<'a>>) -> Option<Permit<'a>> {
        waiter.now_or_never()
    }

    /// Returns the number of permits and of waiters.
    fn counts(pacer: &ProposalLimiter) -> (usize, usize) {
        let queue = pacer.lock_queue();
        (queue.admitted, queue.waiters.len())
    }

    /// Appends its number to a list when it is woken.
    struct Recorder(usize, Arc<Mutex<Vec<usize>>>);

    impl Wake for Recorder {
        fn wake(self: Arc<Self>) {
            self.1.lock().unwrap().push(self.0);
        }
    }

    #[test]
    fn waiters_are_admitted_in_fifo_order() {
        let (pacer, woken) = (ProposalLimiter::new(2), Arc::new(Mutex::new(Vec::new())));
        let _other = pacer.try_acquire().unwrap();
        let mut permit = pacer.try_acquire().unwrap();
        let mut waiters = [30, 20, 10].map(|until_ms| join(&pacer, until_ms));
        for (number, waiter) in waiters.iter_mut().enumerate().rev() {
            let waker = Waker::from(Arc::new(Recorder(number, Arc::clone(&woken))));
            assert!(waiter.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        }
        for (number, waiter) in waiters.iter_mut().enumerate() {
            drop(permit);
            assert_eq!(std::mem::take(&mut *woken.lock().unwrap()), [number]);
            assert!(pacer.try_acquire().is_none());
            permit = poll(waiter).unwrap();
        }
        drop(permit);
        assert!(poll(&mut join(&pacer, 10)).is_some());
        assert_eq!(counts(&pacer), (1, 0));
    }

    #[test]
    fn dropped_waiter_neither_keeps_nor_frees_a_permit() {
        let pacer = ProposalLimiter::new(1);
        let permit = pacer.try_acquire().unwrap();
        let [waiting, admitted, mut last] = [10; 3].map(|until_ms| join(&pacer, until_ms));
        drop(waiting);
        assert_eq!(counts(&pacer), (1, 2));
        drop(permit);
        assert!(poll(&mut last).is_none());
        drop(admitted);
        assert!(poll(&mut last).is_some());
        assert_eq!(counts(&pacer), (0, 0));
    }

    #[test]
    fn overdue_waiter_is_admitted_above_the_proposal_limit_and_counts_towards_it() {
        let pacer = ProposalLimiter::new(1);
        let permit = pacer.try_acquire().unwrap();
        let [mut patient, mut hasty] = [20, 10].map(|until_ms| join(&pacer, until_ms));
        assert_eq!(pacer.admit_overdue_waiters(Moment(9)).1, Some(Moment(10)));
        assert!(poll(&mut hasty).is_none());
        assert_eq!(pacer.admit_overdue_waiters(Moment(10)).1, Some(Moment(20)));
        let overdue = poll(&mut hasty).unwrap();
        drop(permit);
        assert!(poll(&mut patient).is_none());
        drop(overdue);
        assert!(poll(&mut patient).is_some());
    }

    #[test]
    fn closed_limiter_admits_every_caller() {
        let pacer = ProposalLimiter::new(1);
        let _permit = pacer.try_acquire().unwrap();
        let mut waiter = join(&pacer, 10);
        pacer.admit_all_and_disable();
        assert!(poll(&mut waiter).is_some());
        assert!(poll(&mut join(&pacer, 10)).is_some());
    }
}
