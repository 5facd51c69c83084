//! Assigns the next jobs directly behind the reports that free their slots.
//!
//! The reports and the assignments are then written together, so a slot is empty for one commit
//! instead of two. The leader predicts the state after the reports, and runs the ordinary
//! scheduler on that copy. Limits, priorities, groups, retries and dependents therefore apply as
//! usual, and the state machine validates each assignment again.
//!
//! The copy lacks all other unapplied entries. A job is not assigned early if one of those entries
//! could put another job ahead of it. A submit of the same priority does not count: its queue or
//! group joins the rotation when the submit is applied, which is before it is acknowledged.
//!
//! A report may also ask for jobs ahead of the worker's slots. They follow in a second entry.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::jobs::command::{Command, Pair, StatusUpdate};
use crate::jobs::job::{Status, Verdict};
use crate::jobs::next_step::{AttemptNote, AttemptReport, NextStep, Note};
use crate::jobs::options::{Options, PRIORITY_MAX};
use crate::jobs::output_layout::Layout;
use crate::queue::machine::Machine;
use crate::queue::scheduler::AheadRequest;
use crate::replica::core::Replica;
use crate::replica::leader::tasks::ASSIGNMENTS_MAX;
use crate::types::{Index, Level};

/// Maximum reports that are applied in advance. This bounds the work of one turn. Further slots are
/// filled once their reports are applied.
const PENDING_REPORTS_MAX: usize = 512;

/// Maximum workers that receive jobs ahead in one turn. Others ask again with their next reports.
const AHEAD_REQUESTS_MAX: usize = 32;

/// What the leader knows about its unapplied entries.
#[derive(Debug, Default)]
pub(in crate::replica) struct UnappliedEntries {
    /// The reports, in log order and without their output.
    updates: VecDeque<(Index, StatusUpdate)>,
    /// Set if a report was added since the last refill.
    has_new: bool,
    /// The workers that have asked for jobs ahead since the last refill, each once.
    ahead: Vec<AheadRequest>,
    /// The last submit of each priority.
    submitted: [Index; PRIORITY_MAX as usize + 1],
    /// The last entry that may change the order of jobs in any other way.
    reordered: Index,
}

impl UnappliedEntries {
    /// Returns the parts of the reports that affect scheduling.
    pub(in crate::replica) fn summarize_for_scheduling(
        reports: &[AttemptReport],
    ) -> Vec<StatusUpdate> {
        let summary = |AttemptReport { update, .. }: &AttemptReport| StatusUpdate {
            verdict: Verdict {
                output: Bytes::new(),
                error: None,
                layout: Layout::NONE,
                ..update.verdict
            },
            ..*update
        };
        reports.iter().take(PENDING_REPORTS_MAX).map(summary).collect()
    }

    pub(in crate::replica) fn add_reports(&mut self, index: Index, updates: Vec<StatusUpdate>) {
        let room = PENDING_REPORTS_MAX - self.updates.len();
        self.has_new |= room > 0;
        self.updates.extend(updates.into_iter().take(room).map(|update| (index, update)));
    }

    /// Records how a new entry may change which job is next.
    #[expect(clippy::wildcard_enum_match_arm, reason = "an unknown command prevents refills")]
    pub(in crate::replica) fn record_effect_on_job_order(
        &mut self,
        index: Index,
        command: &Command,
    ) {
        match command {
            Command::SubmitJob(jobs) | Command::SubmitAtomic(jobs, _) => {
                for job in jobs {
                    let priority = job.options.as_deref().unwrap_or(Options::NONE).priority;
                    if let Some(last) = self.submitted.get_mut(usize::from(priority)) {
                        *last = index;
                    }
                }
            }
            Command::AssignJob(_)
            | Command::AssignAhead(_)
            | Command::UpdateJobStatus(_)
            | Command::ReportProgress(_)
            | Command::WriteCheckpoints(_)
            | Command::WriteFailure(_)
            | Command::ExtendAttempt(_)
            | Command::GrowLeases(_)
            | Command::NoteAttempt(AttemptNote { note: Note::Awaits(_), .. })
            | Command::Tick => {}
            Command::BatchUpdateJobStatus(all)
                if all.iter().all(|it| it.next == NextStep::Usual) => {}
            Command::Wait(wait, None) if !wait.stop => {}
            Command::By(_, command) => self.record_effect_on_job_order(index, command),
            _ => self.reordered = index,
        }
    }

    /// Returns whether a job with a higher priority is submitted in an entry after `applied`.
    fn has_higher_priority_submit(&self, priority: u8, applied: Index) -> bool {
        self.submitted.iter().skip(usize::from(priority) + 1).any(|last| *last > applied)
    }

    pub(in crate::replica) fn remove_applied(&mut self, index: Index) {
        while self.updates.pop_front_if(|(at, _)| *at <= index).is_some() {}
    }
}

impl<W> Replica<W> {
    /// Removes the requests for jobs ahead from reports, and remembers those of running attempts.
    pub(in crate::replica) fn take_ahead_requests(&mut self, reports: &mut [AttemptReport]) {
        for report in reports.iter_mut().filter(|it| it.ahead > 0) {
            let jobs = std::mem::take(&mut report.ahead);
            let job = self.machine.job(report.update.job).filter(|job| {
                job.status == Status::Running && job.fence() == Some(report.update.fence)
            });
            let worker = job.and_then(|job| self.machine.worker(job.worker()?));
            let (Some(worker), Some(leader)) = (worker, &mut self.leader) else { continue };
            let all = &mut leader.refills.ahead;
            all.retain(|it| it.worker != worker.id);
            if all.len() < AHEAD_REQUESTS_MAX && self.machine.level() >= Level::AHEAD {
                let (worker, incarnation) = (worker.id.clone(), worker.incarnation);
                all.push(AheadRequest { worker, incarnation, jobs });
            }
        }
    }

    /// Proposes assignments for the slots that this turn's reports will free.
    pub(in crate::replica) fn assign_freed_slots(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        let applied = self.machine.applied_index();
        let requests = std::mem::take(&mut leader.refills.ahead);
        if !std::mem::take(&mut leader.refills.has_new)
            || self.machine.counts().pending <= leader.assignments.all.len() as u64
            || leader.leases_checked_at.is_none()
            || leader.refills.reordered > applied
        {
            return;
        }
        let Some(leader) = &self.leader else { return };
        let reports = leader.refills.updates.iter().map(|(_, update)| update);
        let predicted = self.machine.predict_state_after(self.current_log_time(), reports);
        let mut pairs = self.choose_assignments(Some(&predicted));
        let chosen = pairs.len();
        self.drop_overtaken_jobs(&mut pairs, &predicted);
        let before = self.proposed_assignment_count();
        if !pairs.is_empty() {
            self.propose_assignments(pairs, Command::AssignJob);
        }
        // Otherwise a suitable worker may still have a free slot.
        let are_slots_filled =
            chosen < ASSIGNMENTS_MAX && self.proposed_assignment_count() == before + chosen;
        if are_slots_filled && !requests.is_empty() {
            let mut pairs = self.choose_assignments_ahead(predicted.clone(), &requests);
            self.drop_overtaken_jobs(&mut pairs, &predicted);
            if !pairs.is_empty() {
                self.propose_assignments(pairs, Command::AssignAhead);
            }
        }
    }

    fn proposed_assignment_count(&self) -> usize {
        self.leader.as_ref().map_or(0, |leader| leader.assignments.all.len())
    }

    /// Removes the jobs that an unapplied submit may overtake.
    fn drop_overtaken_jobs(&self, pairs: &mut Vec<Pair>, predicted: &Machine) {
        let applied = self.machine.applied_index();
        pairs.retain(|pair| {
            predicted.job(pair.job).zip(self.leader.as_ref()).is_some_and(|(job, leader)| {
                !leader.refills.has_higher_priority_submit(job.options().priority, applied)
            })
        });
    }
}
