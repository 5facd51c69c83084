//! Makes a child run only while its call is open, from [`Level::CALLS`] on.
//!
//! [`Machine::has_call_ended`] decides whether a child may start, may be retried, or must be
//! cancelled. It looks only at the parent. A change reaches further descendants, because cancelling
//! or retrying a child starts a *cascade* over that child's own children.
//!
//! Each entry advances the cascades by a bounded number of steps. A job is stopping until its
//! cascade has ended, which is after its cancelled children have stopped.

use std::sync::Arc;

use crate::jobs::bulk::RetryMode;
use crate::jobs::command::Event;
use crate::jobs::job::{Status, StatusUpdate};
use crate::queue::apply::jobs::withdrawal_event;
use crate::queue::apply::results::split_large_output_from_report;
use crate::queue::calls::{Cascade, Phase};
use crate::queue::job::{End, Job};
use crate::queue::machine::Machine;
use crate::queue::signals::{CallState, SignalRecord};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

const STEPS_PER_ENTRY_MAX: usize = 256;

/// A finished job needs no cascade if it has at most this many children, and all have stopped.
const SCANNED_CHILDREN_MAX: usize = 64;

impl Machine {
    /// Returns whether a job is a child, or an element of one, whose parent can no longer receive
    /// its result. Below [`Level::CALLS`], such a job can still run.
    pub(crate) fn has_call_ended(&self, job: &Job) -> bool {
        if job.extra.is_none() {
            return false;
        }
        let child = self.array_of(job).unwrap_or(job);
        if child.options().parent().is_none() {
            return job.constraints().family.has_lost_call;
        }
        self.parent_of(child).is_none_or(|parent| {
            // A job may submit its child before it waits.
            let call = parent.call_of(child.id);
            parent.status.is_final()
                || parent.has_disowned(child)
                || call.is_some_and(|it| it.is_resolved() || self.is_overdue(it))
        })
    }

    /// Cancels a child whose call has ended, in place of starting it. The cascade may not have
    /// reached it yet, or the call ended below [`Level::CALLS`].
    pub(in crate::queue) fn cancel_before_start(&mut self, id: JobId, events: &mut Vec<Event>) {
        if let Some(parent) = self.jobs.get(&id).and_then(|job| Some(self.caller_of(job)?.id)) {
            self.time_out_overdue_calls(parent);
        }
        self.cancel_child(id, events);
    }

    fn is_overdue(&self, call: &SignalRecord) -> bool {
        call.deadline_ms().is_some_and(|at| at <= self.now)
    }

    /// Records the timeouts of an unfinished job's calls, and starts to stop their children.
    pub(in crate::queue) fn time_out_overdue_calls(&mut self, id: JobId) {
        let job = self.jobs.get(&id).filter(|it| it.is_parent() && !it.status.is_final());
        let Some(job) = job.filter(|_| self.level >= Level::CALLS).map(Arc::clone) else { return };
        for (index, record) in job.signal_records().iter().enumerate() {
            let child = record.child().filter(|_| !record.is_resolved() && self.is_overdue(record));
            let Some(child) = child else { continue };
            let is_new = !record.call_state().is_past_deadline;
            if is_new {
                let has_timed_out =
                    self.find_child(&job, child).is_some_and(|it| !it.status.is_final());
                let state =
                    CallState { is_past_deadline: true, has_timed_out, ..record.call_state() };
                let mut record = SignalRecord::clone(record);
                record.call.iter_mut().for_each(|it| it.state = state);
                self.change_job(id, |job| job.change_signals(|it| it.put(Some(index), record)));
            }
            let phase = self.cascades.get(id).map(|it| it.phase);
            if (is_new || phase.is_none()) && !self.has_child_ended(&job, child) {
                let retries = phase.filter(|it| *it == Phase::Retry);
                self.start_cascade(&job, retries.unwrap_or(Phase::Cancel));
            }
        }
    }

    /// Starts to stop the children of a job that has just finished.
    pub(in crate::queue) fn cancel_children(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id).map(Arc::clone) else { return };
        let mut children = self.relations.children_of(&job).enumerate();
        let may_run =
            |(at, child)| at >= SCANNED_CHILDREN_MAX || !self.has_child_ended(&job, child);
        let needs_cascade = children.any(may_run) || self.cascades.get(id).is_some();
        drop(children);
        if needs_cascade {
            self.start_cascade(&job, Phase::Cancel);
        }
    }

    /// Starts to retry the children of the calls that a manual retry has reopened.
    pub(in crate::queue) fn retry_children(&mut self, id: JobId) {
        let job = self.jobs.get(&id).filter(|it| it.is_parent() && self.level >= Level::CALLS);
        if let Some(job) = job.map(Arc::clone) {
            self.start_cascade(&job, Phase::Retry);
        }
    }

    fn start_cascade(&mut self, job: &Job, phase: Phase) {
        // A purged job's cascade goes on. It also visits the children of a job that reuses the id.
        match self.cascades.get(job.id).cloned() {
            Some(it) => {
                let after_child = it.sequence;
                self.cascades.put(Cascade { phase, after_child, after_element: 0, ..it });
            }
            None => self.add_cascade(Cascade::new(job, phase)),
        }
        self.refresh_job_blocked_state(job.id);
    }

    pub(in crate::queue) fn add_cascade(&mut self, cascade: Cascade) {
        self.change_group(&cascade.queue, cascade.group.as_ref(), |it| {
            it.update_stopping_count(|count| count + 1);
        });
        self.cascades.put(cascade);
    }

    /// Lets a cascade go on if it was waiting for this child. A purged child may still be stopping.
    pub(in crate::queue) fn resume_cascade(&mut self, child: JobId) {
        if self.has_unconfirmed_stop(child) || is_planted(Bug::CascadeNeverEnds) {
            return;
        }
        while let Some(cascade) = self.cascades.awaiting(child).cloned() {
            self.cascades.put(Cascade { phase: Phase::Confirm, ..cascade });
        }
    }

    pub(in crate::queue) fn advance_cascades(&mut self, events: &mut Vec<Event>) {
        for _ in 0..STEPS_PER_ENTRY_MAX {
            let Some(cascade) = self.cascades.next_active().cloned() else { return };
            let next = self.relations.children_after(cascade.job, cascade.after_child).next();
            match (next.and_then(|id| self.jobs.get(&id)).map(Arc::clone), cascade.phase) {
                (Some(child), Phase::Cancel | Phase::Retry) => {
                    self.visit_child(cascade, &child, events);
                }
                (None, Phase::Cancel | Phase::Retry) => {
                    let after_child = cascade.sequence;
                    self.cascades.put(Cascade { phase: Phase::Confirm, after_child, ..cascade });
                }
                (Some(child), Phase::Confirm | Phase::Await(_)) => {
                    let is_active = !child.status.is_final() || self.is_stopping(child.id);
                    self.cascades.put(match is_active && self.has_call_ended(&child) {
                        true => Cascade { phase: Phase::Await(child.id), ..cascade },
                        false => Cascade { after_child: child.sequence, ..cascade },
                    });
                }
                (None, Phase::Confirm | Phase::Await(_)) => self.end_cascade(&cascade),
            }
        }
    }

    /// Cancels or retries a child, or its next element.
    fn visit_child(&mut self, cascade: Cascade, child: &Job, events: &mut Vec<Event>) {
        let has_ended = self.has_call_ended(child);
        let cancels = has_ended && !child.status.is_final();
        let retries =
            !has_ended && cascade.phase == Phase::Retry && child.status != Status::Completed;
        let after = cascade.after_element.max(child.sequence);
        let element = self.relations.members_after(child.id, after).next();
        let element = element.filter(|_| child.is_array() && (cancels || retries));
        self.cascades.put(match element {
            Some((after_element, _)) => Cascade { after_element, ..cascade },
            None => Cascade { after_child: child.sequence, after_element: 0, ..cascade },
        });
        let Some(job) = self.jobs.get(&element.map_or(child.id, |(_, id)| id)) else { return };
        // The retry of an element extends to its array.
        let has_failed_elements = job.members().is_some_and(|it| it.ended_badly() > 0);
        match (job.id, job.status) {
            (id, Status::Pending) if cancels && job.is_array() => self.let_array_finish(id),
            (id, Status::Pending | Status::Running) if cancels => self.cancel_child(id, events),
            (id, Status::Failed | Status::Cancelled) if retries && !has_failed_elements => {
                self.retry_jobs(&[id], RetryMode::default(), events);
            }
            _ => {}
        }
    }

    /// Stops an array from waiting for further elements, or for retries of its failed ones.
    fn let_array_finish(&mut self, id: JobId) {
        self.change_job(id, |job| {
            job.with_members(|members| members.closed = true);
            job.modify_constraints(|it| it.awaits_retries = false);
        });
        self.schedule_callback_if_batch_done(id);
    }

    fn cancel_child(&mut self, id: JobId, events: &mut Vec<Event>) {
        if is_planted(Bug::ChildOutlivesCall) {
            return;
        }
        events.extend(self.jobs.get(&id).and_then(|job| withdrawal_event(job)));
        self.mark_attempt_stopping(id);
        let end = End::decided(Status::Cancelled, "cancelled because its parent's call has ended");
        self.finish_job(id, end, events);
    }

    fn end_cascade(&mut self, cascade: &Cascade) {
        self.cascades.remove(cascade.job);
        self.change_group(&cascade.queue, cascade.group.as_ref(), |it| {
            it.update_stopping_count(|count| count - 1);
        });
        self.release_after_stop(cascade.job, cascade.unique_key(), cascade.batch);
    }

    /// Completes a cancelled child whose handler has finished without noticing the cancel. The
    /// attempt is still stopping, so neither the parent nor a dependent has seen the cancel. The
    /// child is pending if its parent has been retried meanwhile.
    pub(in crate::queue) fn complete_undisturbed_child(
        &mut self,
        update: &StatusUpdate,
        events: &mut Vec<Event>,
    ) {
        let is_stopping = self.stopping.get(update.job).is_some_and(|it| it.fence == update.fence);
        let job = self.jobs.get(&update.job).filter(|job| {
            is_stopping
                && matches!(job.status, Status::Cancelled | Status::Pending)
                && job.fence() == Some(update.fence)
                && job.wait_that_ended_attempt(update.fence).is_none()
                && self.caller_of(job).is_some()
        });
        let Some(job) = job.filter(|_| update.verdict.completed) else { return };
        let (short, kept) = split_large_output_from_report(job, update, self.level);
        let batch = job.batch().filter(|_| job.status == Status::Cancelled);
        self.mark_member_unfinished(batch, Status::Cancelled);
        self.finish_job(update.job, End::reported(&short.verdict), events);
        self.store_attempt_output(update.job, kept.as_ref().unwrap_or(&short.verdict));
    }

    /// Records in the elements of a purged child that they must not run again. Only their array
    /// names the parent.
    pub(in crate::queue) fn mark_elements_of_purged_child(&mut self, array: &Job) {
        if self.level < Level::CALLS || !array.is_array() || array.status == Status::Completed {
            return;
        }
        let elements: Vec<_> = self.relations.members_after(array.id, array.sequence).collect();
        for (_, id) in elements {
            if self.status_of(id) != Some(Status::Completed) {
                self.change_job(id, |it| {
                    it.modify_constraints(|it| it.family.has_lost_call = true)
                });
            }
        }
    }
}
