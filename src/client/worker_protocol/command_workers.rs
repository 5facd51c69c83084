//! Protocol inputs that only command workers receive. They come from the guard, the replica and the
//! previous process.

use std::collections::BTreeSet;

use crate::client::moment::Moment;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::{Shutdown, StopReason, WorkerProtocol};
use crate::jobs::command::StatusUpdate;
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::resources::{Resources, Usage};
use crate::types::{Fence, Incarnation};

impl WorkerProtocol {
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the fencing tokens of waiting and running jobs, except those that this incarnation
    /// has adopted.
    pub(crate) fn fences_received_by_this_incarnation(&self) -> impl Iterator<Item = Fence> {
        let own = self.running.iter().filter(|(_, it)| it.attempt.received_by == self.incarnation);
        let waiting = self.session.waiting.iter().map(|it| it.assignment.fence);
        waiting.chain(own.map(|(fence, _)| *fence))
    }

    /// Returns when an abandoned command must be killed at the latest, if it has such a deadline.
    pub(crate) fn forced_kill_deadline(&self, fence: Fence) -> Option<Moment> {
        self.stopping.get(&fence)?.kill_at
    }

    /// Returns whether the cluster has accepted this worker's process, and so has long leases.
    pub(crate) fn supports_long_leases(&self) -> bool {
        self.supports_leases
    }

    /// Returns the lowest fencing token among the jobs that are waiting for a slot.
    pub(crate) fn lowest_fence_awaiting_slot(&self) -> Option<Fence> {
        self.session.waiting.front().map(|it| it.assignment.fence)
    }

    /// Pauses or resumes job starts. A paused worker reports that it is draining, and releases any
    /// jobs that it receives.
    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Like [`WorkerProtocol::stop`], but the driver must stop the commands itself before `cutoff`.
    pub(crate) fn start_shutdown_with_cutoff(&mut self, grace_end: Moment, cutoff: Moment) {
        self.stop.get_or_insert(Shutdown { cutoff, ..Shutdown::new(StopReason::Asked, grace_end) });
    }

    /// Contacts a new leader immediately. The new leader assigns no jobs to this worker before the
    /// first heartbeat. Also, the old leader may never respond to pending requests.
    pub(crate) fn on_leader_changed(&mut self, now: Moment) {
        self.session.heartbeats_in_flight = 0;
        self.schedule_heartbeat_no_later(now);
        if !self.session.register_backoff.in_flight {
            self.session.register_backoff = Backoff::default();
        }
    }

    /// Records that a command died when its guard crashed. The command may have caused the crash,
    /// so the attempt counts as a failure. This prevents a crash loop. The driver reports all other
    /// commands before the next step.
    pub(crate) fn on_guard_crash(&mut self, fence: Fence) {
        if self.running.contains_key(&fence) {
            self.abandoned += 1;
            self.session.has_crashed = true;
            // A leased command can crash its guard between two incarnations.
            self.abandoned_incarnation = None;
        }
        self.remove_attempt(fence);
    }

    pub(crate) fn resources(&self) -> &Resources {
        &self.profile.resources
    }

    /// Records what an attempt has used, for its report.
    pub(crate) fn record_usage(&mut self, fence: Fence, usage: Usage) {
        let running = self.running.get_mut(&fence).map(|it| &mut it.attempt);
        if let Some(attempt) = running.or(self.stopping.get_mut(&fence).map(|it| &mut it.attempt)) {
            attempt.usage = usage;
        }
    }

    /// Returns the attempts whose reports no leader has acknowledged.
    pub(crate) fn unacked_report_fences(&self) -> BTreeSet<Fence> {
        self.pending_reports().map(|it| it.update.fence).collect()
    }

    /// Returns the plain results that no leader has acknowledged.
    pub(crate) fn unacked_status_only_reports(&self) -> Vec<StatusUpdate> {
        self.pending_reports()
            .filter(|it| it.is_status_only())
            .map(|it| it.update.clone())
            .collect()
    }

    /// Returns the other unacknowledged reports, which an earlier release would misread.
    pub(crate) fn unacked_reports_with_extras(&self) -> Vec<AttemptReport> {
        // An earlier release would reject the whole file because of an account fault.
        let readable = |report: &AttemptReport| AttemptReport {
            next: report.next.account_fault().map_or(report.next, |_| NextStep::Unstarted),
            ..report.clone()
        };
        self.pending_reports().filter(|report| !report.is_status_only()).map(readable).collect()
    }

    /// Takes over unsent reports and incarnations from the previous process. Before registering,
    /// the worker sends the reports and deregisters the old incarnations.
    pub(crate) fn inherit_from_previous_process(
        &mut self,
        deregistering: Vec<Incarnation>,
        reports: Vec<AttemptReport>,
    ) {
        self.deregistering = deregistering;
        self.outbox = reports.into();
    }
}
