//! Checks a command worker from its inputs and outputs alone.
//!
//! - A command stops before the cluster can reassign its job.
//! - A command with truncated output never counts as completed.
//! - A request that would invalidate a report never overtakes the report, even across a restart.
//! - A graceful shutdown never costs a job an attempt.
//! - A guard's death never costs a job an attempt if the job is known not to be the cause.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::CallTag;
use crate::jobs::command::{Registration, StatusUpdate};
use crate::jobs::next_step::AttemptReport;
use crate::replica::view::Notice;
use crate::sim::violation::Violation;
use crate::types::{Fence, Incarnation};
use crate::wire::message::{Code, Reply, Request};
use crate::worker::guard_protocol::{Event, Order};
use crate::worker::supervisor::probation::{DEATHS_MIN, ISOLATION_MIN};
use crate::worker::supervisor::{Action, Input};

/// The checks' state for one worker.
#[derive(Debug, Default)]
pub(in crate::sim) struct ProtocolChecker {
    /// When the last acknowledged heartbeat or registration was sent.
    acknowledged: Moment,
    /// The registered incarnation. Any event that may cost a job an attempt clears this field.
    blameless: Option<Incarnation>,
    /// The incarnation during which commands last died with a guard. Leased commands can die before
    /// it has registered.
    crashed: Option<Incarnation>,
    /// The attempts in the report that is still unacknowledged.
    open_report: Vec<Fence>,
    /// The commands in `ordered` that have long leases.
    leased: BTreeSet<Fence>,
    /// The start time of each command that should still be running.
    ordered: BTreeMap<Fence, Moment>,
    /// Jobs that arrived with a history of worker deaths.
    crash_prone: BTreeSet<Fence>,
    /// Jobs that died with a guard and are not released yet. These jobs did not kill the guard.
    bystanders: BTreeSet<Fence>,
    has_killed_a_guard: bool,
    /// Set once the cluster has long leases. It then decides which jobs to blame for a crash.
    supports_leases: bool,
}

impl ProtocolChecker {
    /// Observes an input before the worker handles it. `own` is the worker's incarnation.
    pub(in crate::sim) fn record_input(&mut self, input: &Input, own: Incarnation, now: Moment) {
        match input {
            Input::Response(tag, answer) => self.on_response(*tag, answer, own),
            Input::Measured(..) | Input::AccountFault(..) => {}
            Input::Notice(Notice::Begin { assignment, deaths, .. })
                if deaths.count >= DEATHS_MIN =>
            {
                self.crash_prone.insert(assignment.fence);
            }
            Input::Notice(Notice::Held { assignments, .. }) => {
                // The list of an ended incarnation is empty, but its leased commands continue.
                let is_held = |fence: &Fence| assignments.iter().any(|it| it.fence == *fence);
                self.ordered.retain(|fence, _| is_held(fence) || self.leased.contains(fence));
            }
            Input::Notice(Notice::End { fence, .. })
            | Input::Guard(Event::Ended { fence, .. } | Event::Unfit { fence, .. })
            | Input::NotStarted(fence, _) => {
                self.ordered.remove(fence);
                self.crash_prone.remove(fence);
                self.leased.remove(fence);
            }
            Input::GuardGone(_) => {
                let is_on_probation = |fence: &Fence, at: &mut Moment| {
                    self.crash_prone.contains(fence) && now.since(*at) < ISOLATION_MIN
                };
                let mut died = std::mem::take(&mut self.ordered);
                if !died.is_empty() {
                    (self.blameless, self.crashed) = (None, Some(own));
                }
                if died.extract_if(.., is_on_probation).count() > 0 && !self.supports_leases {
                    self.bystanders.extend(died.keys());
                }
            }
            Input::Notice(_)
            | Input::Guard(_)
            | Input::CommandsKilled(_)
            | Input::GuardStarted
            | Input::Stop(_) => {}
        }
    }

    fn on_response(&mut self, tag: CallTag, answer: &Result<Reply, Error>, own: Incarnation) {
        self.supports_leases |= matches!(answer, Ok(Reply::ProcessRegistered { .. }));
        let refusal = answer.as_ref().err().and_then(Error::refusal);
        if refusal.is_some_and(|no| no.code == Code::FailedPrecondition) {
            // The cluster has already charged the attempts.
            self.blameless = None;
            self.bystanders.clear();
        }
        match (tag, answer) {
            (CallTag::Register { incarnation, sent }, Ok(reply)) if incarnation == own => {
                self.blameless = Some(own).filter(|_| self.crashed != Some(own));
                self.acknowledged = sent;
                if let Reply::ProcessRegistered { withdrawn } = reply {
                    self.ordered.retain(|fence, _| withdrawn.iter().all(|it| it.fence != *fence));
                }
            }
            (
                CallTag::Heartbeat { incarnation, sent, .. },
                Ok(Reply::HeartbeatAck { withdrawn, .. } | Reply::LeasesRenewed { withdrawn, .. }),
            ) if incarnation == own => {
                self.acknowledged = self.acknowledged.max(sent);
                self.ordered.retain(|fence, _| withdrawn.iter().all(|it| it.fence != *fence));
            }
            (CallTag::Deregister { incarnation }, Ok(_)) => {
                self.blameless = self.blameless.filter(|it| *it != incarnation);
            }
            (CallTag::Report, _) if answer.is_ok() || refusal.is_some() => self.open_report.clear(),
            (_, Ok(_) | Err(_)) => {}
        }
    }

    /// Checks an action of the worker.
    pub(in crate::sim) fn check_action(
        &mut self,
        action: &Action,
        now: Moment,
    ) -> Result<(), Violation> {
        match action {
            // Repeating a registration ends no incarnation.
            Action::Call {
                tag: CallTag::DeclareProcess { .. } | CallTag::DeclareAccount { .. },
                ..
            } => {}
            Action::Call { request, .. } => return self.check_request(request),
            Action::Order(Order::Start(start)) => {
                self.ordered.insert(start.fence, now);
                self.leased.extend(start.lease_ms.map(|_| start.fence));
            }
            Action::ExtendLease(prolong) => drop(self.leased.insert(prolong.fence)),
            Action::KillCommands(commands) => {
                self.ordered.retain(|fence, _| commands.iter().all(|(it, _)| it != fence));
            }
            Action::Order(Order::Kill { fence, .. }) => drop(self.ordered.remove(fence)),
            Action::Order(Order::KillAll) => self.ordered.retain(|it, _| self.leased.contains(it)),
            // No job is charged an attempt for the first unresponsive guard.
            Action::KillGuard if !self.has_killed_a_guard => {
                self.has_killed_a_guard = true;
                self.ordered.clear();
            }
            Action::Order(_) | Action::KillGuard | Action::StartGuard | Action::SaveReports(_) => {}
        }
        Ok(())
    }

    fn check_request(&mut self, request: &Request) -> Result<(), Violation> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "nothing else decides about jobs")]
        match request {
            Request::BatchUpdateJobStatus(reports) => {
                if !reports.iter().all(AttemptReport::is_status_only) {
                    self.bystanders
                        .retain(|fence| reports.iter().all(|it| it.update.fence != *fence));
                }
                self.check_no_interrupted_job_completed(reports.iter().map(|it| &it.update))
            }
            Request::ReleaseJobs(release) if !release.leaving => {
                self.bystanders.retain(|fence| release.jobs.iter().all(|(_, it)| it != fence));
                Ok(())
            }
            // A registration does not invalidate the reports of the attempts that it keeps.
            Request::RegisterWorker(registration, Some(process))
                if self
                    .open_report
                    .iter()
                    .all(|it| process.kept.iter().any(|(_, kept)| kept == it)) =>
            {
                self.bystanders.retain(|fence| process.kept.iter().all(|(_, it)| it != fence));
                self.check_no_attempt_wrongly_charged(registration)
            }
            Request::ReleaseJobs(_) | Request::RegisterWorker(..)
                if !self.open_report.is_empty() =>
            {
                Err(format!(
                    "sent {} with reports outstanding; expected it to wait for a leader's \
                     response to them",
                    request.name()
                ))
            }
            Request::RegisterWorker(registration, None) => {
                self.check_no_attempt_wrongly_charged(registration)
            }
            _ => Ok(()),
        }
    }

    fn check_no_interrupted_job_completed<'a>(
        &mut self,
        updates: impl Iterator<Item = &'a StatusUpdate> + Clone,
    ) -> Result<(), Violation> {
        self.open_report = updates.clone().map(|it| it.fence).collect();
        let mut completed = updates.filter(|it| it.verdict.completed);
        match completed.find(|it| !it.verdict.output.ends_with(b"\n")) {
            Some(cut) => Err(format!(
                "reported job {} as completed although its command was cut off; expected a \
                 failure or a release",
                cut.job
            )),
            None => Ok(()),
        }
    }

    fn check_no_attempt_wrongly_charged(&mut self, new: &Registration) -> Result<(), Violation> {
        if let Some(former) = self.blameless.filter(|it| new.gave_up != Some(*it)) {
            return Err(format!(
                "registered without giving up incarnation {former}; expected its jobs to keep \
                 their attempts, because none caused the exit"
            ));
        }
        match std::mem::take(&mut self.bystanders).first() {
            Some(fence) if new.gave_up.is_none() => Err(format!(
                "charged an attempt to fence {fence} after another job killed the guard; expected \
                 it to be released without cost"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that a running command still has a lease.
    pub(in crate::sim) fn check_lease(
        &self,
        fence: Fence,
        lease_ms: u64,
        now: u64,
    ) -> Result<(), Violation> {
        match now.saturating_sub(self.acknowledged.0) {
            unheard if unheard < lease_ms => Ok(()),
            unheard => Err(format!(
                "is running fence {fence} {unheard} ms after its last acknowledged request; \
                 expected it to stop within the lease of {lease_ms} ms"
            )),
        }
    }

    /// Returns the state that the next process inherits when a node is shut down. `has_ended` means
    /// that the process exited and was not killed.
    pub(in crate::sim) fn state_for_next_process(&self, has_ended: bool) -> Self {
        let open_report = if has_ended { self.open_report.clone() } else { Vec::new() };
        Self { blameless: self.blameless, open_report, ..Self::default() }
    }
}
