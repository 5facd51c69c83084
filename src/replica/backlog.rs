//! Requests that wait on the leader before they are proposed.
//!
//! The log is strictly ordered, so every large entry delays the cancels, registrations and small
//! reports behind it. While the write window is full (`raft/flow.rs`), submits and large reports
//! therefore wait here, where they can still be rejected without an unknown outcome. They also wait
//! here for a voter that is catching up (`leader/throttle.rs`).

use std::collections::VecDeque;

use crate::raft::core::Role;
use crate::replica::core::Replica;
use crate::replica::input::Input;
use crate::replica::outcomes::RETRY_AFTER_MS;
use crate::types::{NodeId, TICK_MS, Ticks};
use crate::wire::calls::Lane;
use crate::wire::message::Refusal;

/// A request is rejected after it has waited for half of the time that it has to commit.
const WAIT_TICKS_MAX: u64 = 2_500 / TICK_MS;

/// A wait of this length is reported as a finding.
const LONG_WAIT_TICKS: u64 = 1_000 / TICK_MS;

/// Maximum number of requests in each queue. The sessions limit their total size.
const REQUESTS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Backlog<W> {
    /// Reports go first, because they free slots.
    reports: VecDeque<Input<W>>,
    /// Submits and the other requests of their lane, which keep their order.
    proposals: VecDeque<Input<W>>,
    /// When a request last waited long, and the voter that it waited for, if any.
    pub(super) saturation: Option<(Ticks, Option<NodeId>)>,
}

impl<W> Default for Backlog<W> {
    fn default() -> Self {
        Self { reports: VecDeque::new(), proposals: VecDeque::new(), saturation: None }
    }
}

impl<W> Backlog<W> {
    pub(super) fn is_empty(&self) -> bool {
        self.reports.is_empty() && self.proposals.is_empty()
    }

    fn queue_mut(&mut self, is_proposal: bool) -> &mut VecDeque<Input<W>> {
        if is_proposal { &mut self.proposals } else { &mut self.reports }
    }
}

impl<W> Replica<W> {
    /// Serves a request or a group of submits now, unless it has to wait.
    pub(super) fn serve_or_enqueue(&mut self, input: Input<W>) {
        let is_proposal = is_in_proposals_lane(&input);
        let is_behind_others =
            !self.backlog.queue_mut(is_proposal).is_empty() && self.is_flow_controlled(&input);
        if !is_behind_others && !self.must_wait_in_backlog(&input) {
            self.serve_admitted_input(input);
        } else if self.backlog.queue_mut(is_proposal).len() < REQUESTS_MAX {
            self.backlog.queue_mut(is_proposal).push_back(input);
        } else {
            self.reject_backlogged(input);
        }
    }

    /// Serves the waiting requests that may go, and rejects those that have waited too long.
    pub(super) fn serve_or_expire_backlog(&mut self) {
        for is_proposal in [false, true] {
            while let Some(input) = self.backlog.queue_mut(is_proposal).pop_front() {
                let waited = self.now.0.saturating_sub(arrival_time(&input).0);
                if waited >= LONG_WAIT_TICKS && !self.clock.is_downtime_unknown() {
                    self.backlog.saturation = Some((self.now, self.voter_blocking_writes()));
                }
                if !self.must_wait_in_backlog(&input) {
                    self.step.has_new_work = true;
                    self.serve_admitted_input(input);
                } else if waited >= WAIT_TICKS_MAX {
                    self.reject_backlogged(input);
                } else {
                    self.backlog.queue_mut(is_proposal).push_front(input);
                    break;
                }
            }
        }
    }

    /// After a restart of the whole cluster, every change also waits for a valid timestamp.
    fn must_wait_in_backlog(&mut self, input: &Input<W>) -> bool {
        if self.raft.role() != Role::Leader {
            return false;
        }
        if self.clock.is_downtime_unknown() {
            self.update_clock_offset();
        }
        let is_change = || !matches!(input, Input::Request { request, .. } if !request.is_change());
        let is_full = self.raft.should_delay_large_writes(self.drafts.bytes())
            || self.voter_blocking_writes().is_some();
        self.clock.is_downtime_unknown() && is_change() || is_full && self.is_flow_controlled(input)
    }

    fn voter_blocking_writes(&self) -> Option<NodeId> {
        self.leader.as_ref()?.throttle.voter_blocking_writes()
    }

    fn is_flow_controlled(&self, input: &Input<W>) -> bool {
        let is_large = |bytes| bytes >= self.raft.large_write_threshold_bytes();
        is_in_proposals_lane(input)
            || matches!(input, Input::Request { request, .. } if is_large(request.output_and_checkpoint_bytes()))
    }

    fn serve_admitted_input(&mut self, input: Input<W>) {
        let pending_bytes = |it: &Self| it.raft.uncommitted_bytes() + it.drafts.bytes();
        let before = self.is_flow_controlled(&input).then(|| pending_bytes(self));
        if let Input::Submits { jobs, arrived } = input {
            self.submit_coalesced_jobs(jobs, arrived);
        } else if let Input::Request { request, waiter, arrived } = input {
            self.handle_if_authorized(request, waiter, arrived);
        }
        let added = before.map(|before| pending_bytes(self).saturating_sub(before));
        if let Some((leader, bytes)) = self.leader.as_mut().zip(added) {
            leader.throttle.record_admitted_bytes(bytes, self.now);
        }
    }

    fn reject_backlogged(&mut self, input: Input<W>) {
        let refusal = match self.clock.is_downtime_unknown() {
            true => Refusal::unavailable("this leader has not caught up with its log yet; retry"),
            false => Refusal::exhausted(
                "the links or disks of the nodes are busy with earlier writes; retry with backoff",
                RETRY_AFTER_MS,
            ),
        };
        if let Input::Submits { jobs, .. } = input {
            jobs.into_iter().for_each(|(_, waiter)| self.reject(waiter, refusal.clone()));
        } else if let Input::Request { waiter, .. } = input {
            self.reject(waiter, refusal);
        }
    }
}

fn is_in_proposals_lane<W>(input: &Input<W>) -> bool {
    !matches!(input, Input::Request { request, .. } if request.call().lane != Lane::Proposals)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "only requests wait")]
fn arrival_time<W>(input: &Input<W>) -> Ticks {
    match input {
        Input::Request { arrived, .. } | Input::Submits { arrived, .. } => *arrived,
        _ => Ticks(0),
    }
}
