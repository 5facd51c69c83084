//! Protocol inputs that only command workers receive. They come from the guard, the replica and the
//! previous process.

use crate::client::moment::Moment;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::{Stop, StopReason, WorkerProtocol};
use crate::jobs::command::StatusUpdate;
use crate::types::{Fence, Incarnation};

impl WorkerProtocol {
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the fencing tokens of waiting and running jobs.
    pub(crate) fn fences(&self) -> impl Iterator<Item = Fence> {
        self.session.waiting.iter().map(|it| it.fence).chain(self.running.keys().copied())
    }

    /// Returns the fencing token of the job that gets the next free slot. Other waiting jobs have
    /// higher tokens.
    pub(crate) fn first_waiting(&self) -> Option<Fence> {
        self.session.waiting.front().map(|it| it.fence)
    }

    /// Pauses or resumes job starts. A paused worker reports that it is draining, and releases any
    /// jobs that it receives.
    pub(crate) fn pause(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Like [`WorkerProtocol::stop`], but the driver must stop the commands itself before `cutoff`.
    pub(crate) fn stop_commands(&mut self, grace_end: Moment, cutoff: Moment) {
        self.stop.get_or_insert(Stop { cutoff, ..Stop::new(StopReason::Asked, grace_end) });
    }

    /// Contacts a new leader immediately. The new leader assigns no jobs to this worker before the
    /// first heartbeat. Also, the old leader may never respond to pending requests.
    pub(crate) fn leader_changed(&mut self, now: Moment) {
        self.session.heartbeats_in_flight = 0;
        self.beat_by(now);
        if !self.session.registering.in_flight {
            self.session.registering = Backoff::default();
        }
    }

    /// Records that a command died when its guard crashed. The command may have caused the crash,
    /// so the attempt counts as a failure. This prevents a crash loop. The driver reports all other
    /// commands before the next step.
    pub(crate) fn crashed(&mut self, fence: Fence) {
        self.ending.remove(&fence);
        if self.running.remove(&fence).is_some() {
            self.abandoned += 1;
            self.session.has_crashed = true;
        }
    }

    /// Returns the results that no leader has acknowledged.
    pub(crate) fn unreported(&self) -> Vec<StatusUpdate> {
        self.reported.iter().chain(&self.outbox).map(|report| report.update.clone()).collect()
    }

    /// Takes over unsent reports and incarnations from the previous process. Before registering,
    /// the worker sends the reports and deregisters the old incarnations.
    pub(crate) fn inherit(&mut self, leavers: Vec<Incarnation>, reports: Vec<StatusUpdate>) {
        self.leavers = leavers;
        self.outbox = reports.into_iter().map(Into::into).collect();
    }
}
