//! Schedules the polls of a wait for many jobs, and keeps the results in order.
//!
//! A node responds to `WAIT_JOBS` only when all the listed jobs have finished. However, the node
//! may purge a finished job after a few seconds. The client therefore uses short polls for several
//! jobs, and keeps every final result. If the jobs do not fit into one request, further requests
//! check the remaining jobs. These requests are called a sweep. This module does no I/O.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::client::moment::Moment;
use crate::jobs::job::JobView;
use crate::jobs::queue_rules::RULE_KEEPS_MS;
use crate::types::JobId;
use crate::wire::message::{Refusal, WAIT_JOBS_MAX};

/// Shortest interval between polls.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Each polled job lengthens the minimum poll interval by this much, to limit the node's load.
const INTERVAL_PER_JOB: Duration = Duration::from_micros(20);

/// Longest interval between polls for several jobs. The interval doubles up to this limit while no
/// job finishes.
const INTERVAL_MAX_MS: u64 = 1000;

const _: () = assert!(4 * INTERVAL_MAX_MS <= RULE_KEEPS_MS);

/// After this many sweep requests, the client polls the first unfinished jobs again.
const SWEEP_REQUESTS_MAX: usize = 32;

/// Pause after a node ends a poll early without a result.
const EARLY_RESPONSE_PAUSE: Duration = Duration::from_millis(50);

pub(crate) type WaitResult = Result<JobView, Refusal>;

#[derive(Debug)]
pub(crate) struct PollRequest {
    pub(crate) ids: Vec<JobId>,
    /// How long the node may wait. If no other job needs polling, the value is `None` and the
    /// caller chooses the duration.
    pub(crate) wait: Option<Duration>,
    /// Whether some of these jobs have no response yet.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only the CLI reads it"))]
    pub(crate) has_unseen: bool,
    /// Whether this request may skip earlier unfinished jobs.
    pub(crate) is_sweep: bool,
    positions: Vec<usize>,
}

#[derive(Debug)]
struct WaitEntry {
    id: JobId,
    latest: Option<Box<WaitResult>>,
}

/// The jobs being waited for. Positions are numbered from the first job that was added.
#[derive(Debug, Default)]
pub(crate) struct WaitSet {
    slots: VecDeque<WaitEntry>,
    /// Position of the first slot.
    first: usize,
    /// Positions without a final result.
    unfinished: BTreeSet<usize>,
    /// No more jobs will be added.
    is_complete: bool,
    held_bytes: usize,
    /// Memory limit for `held_bytes`. Above the limit, only the jobs at the front are polled.
    held_bytes_max: usize,
    interval: Duration,
    has_progress: bool,
    sweep_at: Moment,
    sweep_from: usize,
    sweep_requests_left: usize,
    /// The position after the last job of the latest regular poll. Sweeps do not change it.
    front_end: usize,
    not_before: Moment,
}

impl WaitSet {
    pub(crate) fn new(held_bytes_max: usize) -> Self {
        Self { held_bytes_max, ..Self::default() }
    }

    pub(crate) fn push(&mut self, id: JobId) {
        self.unfinished.insert(self.first + self.slots.len());
        self.slots.push_back(WaitEntry { id, latest: None });
        self.has_progress = true;
    }

    pub(crate) fn finish_adding(&mut self) {
        self.is_complete = true;
    }

    /// Returns the earliest time for the next request.
    pub(crate) fn earliest_poll_time(&self) -> Moment {
        self.not_before
    }

    /// Returns the next request. `None` means that the caller must first add jobs or remove
    /// results.
    pub(crate) fn next_poll(&mut self, now: Moment) -> Option<PollRequest> {
        let is_full = self.held_bytes > self.held_bytes_max;
        if self.sweep_requests_left > 0 && !is_full {
            self.sweep_requests_left -= 1;
            if let Some(poll) = self.build_poll_from_position(self.sweep_from.max(self.front_end)) {
                return Some(poll);
            }
            (self.sweep_from, self.sweep_requests_left) = (0, 0);
        }
        let polled = self.unfinished.len().min((1 + SWEEP_REQUESTS_MAX) * WAIT_JOBS_MAX);
        let shortest = INTERVAL_MIN + INTERVAL_PER_JOB * u32::try_from(polled).unwrap_or(0);
        self.interval = match std::mem::take(&mut self.has_progress) {
            true => shortest,
            false => (self.interval * 2).min(Duration::from_millis(INTERVAL_MAX_MS)).max(shortest),
        };
        if now >= self.sweep_at {
            self.sweep_at = now.after(self.interval);
            self.sweep_requests_left = SWEEP_REQUESTS_MAX;
        }
        let end = if is_full { self.first + WAIT_JOBS_MAX } else { usize::MAX };
        let poll = self.build_poll_for_range(0, end)?;
        let wait = (!self.is_complete || self.unfinished.len() > 1).then_some(self.interval);
        Some(PollRequest { wait, is_sweep: false, ..poll })
    }

    /// Returns a request for the unfinished jobs from `position` on. The request does not wait.
    pub(crate) fn build_poll_from_position(&self, position: usize) -> Option<PollRequest> {
        self.build_poll_for_range(position, usize::MAX)
    }

    fn build_poll_for_range(&self, from: usize, end: usize) -> Option<PollRequest> {
        let positions: Vec<usize> =
            self.unfinished.range(from..end).take(WAIT_JOBS_MAX).copied().collect();
        let slots = || positions.iter().filter_map(|at| self.slots.get(at - self.first));
        let ids: Vec<JobId> = slots().map(|slot| slot.id).collect();
        let has_unseen = slots().any(|slot| slot.latest.is_none());
        let wait = Some(Duration::ZERO);
        (!ids.is_empty()).then_some(PollRequest {
            ids,
            wait,
            has_unseen,
            positions,
            is_sweep: true,
        })
    }

    /// Records the response to a request that was sent at `sent`. Returns the position after the
    /// last job in the response. The response may not have room for all the requested jobs.
    pub(crate) fn record_response(
        &mut self,
        poll: &PollRequest,
        results: Vec<WaitResult>,
        sent: Moment,
    ) -> usize {
        let mut first_deferred = None;
        let mut is_news = false;
        for (count, (&position, result)) in poll.positions.iter().zip(results).enumerate() {
            let slot = position.checked_sub(self.first).and_then(|at| self.slots.get_mut(at));
            let Some(slot) = slot else { continue };
            let is_deferred = result.as_ref().is_err_and(Refusal::is_retryable);
            if is_deferred && count > 0 {
                first_deferred.get_or_insert(position);
            }
            is_news |= slot.latest.is_none();
            if is_deferred && slot.latest.is_some() {
                continue;
            }
            if !is_deferred && result.as_ref().ok().is_none_or(|job| job.status.is_final()) {
                self.unfinished.remove(&position);
                (is_news, self.has_progress) = (true, true);
            }
            self.held_bytes += estimated_bytes(&result);
            self.held_bytes -=
                slot.latest.replace(Box::new(result)).map_or(0, |old| estimated_bytes(&old));
        }
        let end = first_deferred.unwrap_or_else(|| poll.positions.last().map_or(0, |at| at + 1));
        if poll.is_sweep {
            self.sweep_from = end;
        } else {
            self.front_end = end;
            if !is_news {
                let wait = poll.wait.unwrap_or(EARLY_RESPONSE_PAUSE);
                self.not_before = sent.after(wait.min(EARLY_RESPONSE_PAUSE));
            }
        }
        end
    }

    /// Returns whether all jobs have been added and all results have been removed.
    #[cfg(feature = "server")]
    pub(crate) fn is_drained(&self) -> bool {
        self.is_complete && self.slots.is_empty()
    }

    /// Removes and returns the next job if its result is final.
    #[cfg(feature = "server")]
    pub(crate) fn pop_front_if_final(&mut self) -> Option<(JobId, WaitResult)> {
        if self.unfinished.contains(&self.first) { None } else { self.pop_front_if_responded() }
    }

    /// Removes the next job and returns its latest response. Returns `None` if the job has no
    /// response yet.
    pub(crate) fn pop_front_if_responded(&mut self) -> Option<(JobId, WaitResult)> {
        let result = *self.slots.front_mut()?.latest.take()?;
        let slot = self.slots.pop_front()?;
        self.unfinished.remove(&self.first);
        self.first += 1;
        self.held_bytes -= estimated_bytes(&result);
        Some((slot.id, result))
    }
}

/// Estimates the memory that a response uses.
fn estimated_bytes(result: &WaitResult) -> usize {
    let contents = match result {
        Ok(job) => {
            let options = job.options.as_ref().map_or(0, |options| options.memory());
            job.output.len() + job.error.as_ref().map_or(0, String::len) + options
        }
        Err(refusal) => refusal.message.len(),
    };
    size_of::<WaitResult>() + contents
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Millis;

    fn waiting_for(count: u64, held_bytes_max: usize) -> WaitSet {
        let mut waiting = WaitSet::new(held_bytes_max);
        (0..count).for_each(|number| waiting.push(JobId::new(Millis(number), 0)));
        waiting.finish_adding();
        waiting
    }

    /// Gives a final result for every job but the first.
    fn respond(poll: &PollRequest) -> Vec<WaitResult> {
        let result = |position: &usize| match position {
            0 => Err(Refusal::unavailable("later")),
            _ => Err(Refusal::not_found("final")),
        };
        poll.positions.iter().map(result).collect()
    }

    #[test]
    fn later_results_are_fetched_once_while_the_first_job_runs() {
        let mut waiting = waiting_for(50_000, usize::MAX);
        let mut asked = 0;
        for turn in 0..60 {
            let now = Moment(turn * 1000);
            let poll = waiting.next_poll(now).unwrap();
            asked += poll.positions.iter().filter(|position| **position > 0).count();
            waiting.record_response(&poll, respond(&poll), now);
        }
        assert_eq!((asked, waiting.unfinished.len()), (49_999, 1));
        assert_eq!(waiting.next_poll(Moment(60_000)).unwrap().wait, None, "one job: a long poll");
    }

    #[test]
    fn buffered_results_are_bounded() {
        let mut waiting = waiting_for(5000, 1);
        for turn in 0..10 {
            let poll = waiting.next_poll(Moment(turn * 1000)).unwrap();
            waiting.record_response(&poll, respond(&poll), Moment(0));
        }
        assert_eq!(waiting.unfinished.len(), 5000 - WAIT_JOBS_MAX + 1);
    }
}
