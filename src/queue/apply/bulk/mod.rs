//! Stages and runs bulk operations, from [`crate::types::Level::RESILIENCE`] on.
//!
//! An operation has the result that one entry with all its ids would have, although each entry
//! changes only a few jobs. Three rules ensure that:
//!
//! - The jobs are changed in commit order, whatever the order of their ids.
//! - No job starts in the queues of a running operation.
//! - Dependents and callbacks are not notified while an operation is partly applied.

use std::sync::Arc;

use crate::jobs::access::{By, Role};
use crate::jobs::bulk::{Action, BulkOutcome, Rejection, RunStaged, Stage};
use crate::jobs::command::{CancelOutcome, Event, PurgeOutcome, RetryOutcome};
use crate::queue::index::bulk_operations::{
    Header, Operation, Operations, Phase, Position, Record,
};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, QueueName};

/// Maximum number of jobs that one entry changes.
const CHANGED_PER_ENTRY_MAX: usize = 256;

/// Maximum number of rejections in one outcome.
const REJECTED_PER_PAGE_MAX: usize = 1024;

/// All operations together may hold an id for every job, and this many more.
const SPARE_IDS_MAX: usize = 1 << 20;

impl Machine {
    pub(crate) fn bulk_operations(&self) -> &Operations {
        &self.bulk
    }

    /// Returns whether a bulk operation prevents this queue's jobs from starting.
    pub(in crate::queue) fn is_blocked_by_bulk(&self, queue: &QueueName) -> bool {
        self.bulk.has_running_in_queue(queue) && !is_planted(Bug::BulkStartsJobs)
    }

    /// Adds ids to an operation. The caller's access to the jobs is checked here, so that revoking
    /// a token cannot leave an operation partly applied.
    pub(in crate::queue) fn stage_bulk_ids(&mut self, part: &Stage) -> BulkOutcome {
        let end = u32::try_from(part.ids.len()).ok().and_then(|len| part.offset.checked_add(len));
        let Some(end) = end else { return BulkOutcome::Mismatch };
        match self.bulk.get(part.operation).map(|it| &it.header) {
            None if part.offset == 0 => {}
            Some(header) if self.caller_owns_operation(header) => {
                if header.action == part.action && end <= header.count {
                    return BulkOutcome::Unfinished;
                }
                let is_next = header.phase == Phase::Staging && header.count == part.offset;
                if header.action != part.action || !is_next {
                    return BulkOutcome::Mismatch;
                }
            }
            Some(_) | None => return BulkOutcome::NotFound,
        }
        // A submitter must not be able to block an admin's cancel.
        let is_admin = |token| self.keys.get(&token).is_some_and(|it| it.new.role == Role::Admin);
        let by_admin = self.by.as_ref().and_then(|by| by.token).is_none_or(is_admin);
        let may_displace = |token| by_admin && !is_admin(token);
        if !self.bulk.evict_to_make_room(
            part.operation,
            self.jobs.len() + SPARE_IDS_MAX,
            may_displace,
        ) {
            return BulkOutcome::Exhausted;
        }
        let (action, by) = (part.action, self.by.clone());
        let header = Header { action, by, phase: Phase::Staging, count: end, used_ms: self.now };
        let mut operation =
            self.bulk.remove(part.operation).unwrap_or_else(|| Operation::new(header.clone()));
        operation.header = header;
        for (item, &id) in (part.offset..end).zip(&part.ids) {
            let Some(job) = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id)) else {
                operation.insert_record(Record::Rejected((item, Rejection::NotFound)));
                continue;
            };
            if self.is_command_job_denied_to_caller(id) {
                operation.insert_record(Record::Rejected((item, Rejection::Denied(id))));
                continue;
            }
            if self.is_change_denied_by_ownership(id) {
                operation.insert_record(Record::Rejected((item, Rejection::OtherOwner(id))));
                continue;
            }
            let is_deferred = is_planted(Bug::BulkInListOrder) && part.offset > 0
                // An array can be cancelled only after its elements.
                || action == Action::Cancel && job.is_array();
            let position = Position { is_deferred, sequence: job.sequence, item };
            operation.insert_record(Record::Remaining((position, id)));
            operation.insert_record(Record::Queue(job.queue.clone()));
        }
        self.bulk.insert(part.operation, operation);
        BulkOutcome::Unfinished
    }

    pub(in crate::queue) fn start_or_poll_bulk_operation(&mut self, run: RunStaged) -> BulkOutcome {
        let own = self.bulk.get(run.operation).filter(|it| self.caller_owns_operation(&it.header));
        let Some(mut operation) = own.cloned() else { return BulkOutcome::NotFound };
        if operation.header.count != run.count {
            return BulkOutcome::Mismatch;
        }
        let (phase, outcome) = match operation.header.phase {
            Phase::Staging => (Phase::Running(self.applied), BulkOutcome::Unfinished),
            running @ Phase::Running(_) => (running, BulkOutcome::Unfinished),
            ended @ (Phase::Finished | Phase::Reported) => {
                let mut rest = operation.rejections_from(run.from);
                let rejected = rest.by_ref().take(REJECTED_PER_PAGE_MAX).collect();
                let (action, more) = (operation.header.action, rest.next().is_some());
                let phase = if more { ended } else { Phase::Reported };
                (phase, BulkOutcome::Finished { action, rejected, more })
            }
        };
        (operation.header.phase, operation.header.used_ms) = (phase, self.now);
        self.bulk.insert(run.operation, operation);
        outcome
    }

    fn caller_owns_operation(&self, header: &Header) -> bool {
        let token = |by: &Option<By>| by.as_ref().and_then(|by| by.token);
        token(&header.by) == token(&self.by)
    }

    /// Advances the oldest running operation. Returns whether it is still partly applied.
    pub(in crate::queue) fn advance_bulk_operation(&mut self, events: &mut Vec<Event>) -> bool {
        if self.bulk.is_empty() {
            return false;
        }
        self.bulk.remove_one_expired(self.now);
        let oldest = self.bulk.running().map(|(since, id, _)| (since, id)).min();
        let Some((_, id)) = oldest else { return false };
        let mut operation = self.bulk.remove(id).expect("a running operation exists");
        let (items, ids): (Vec<u32>, Vec<JobId>) =
            self.take_next_bulk_chunk(&mut operation).into_iter().unzip();
        let action = operation.header.action;
        let by = operation.header.by.clone().map(|by| By { token: None, ..by });
        let rejections =
            self.apply_as_caller(by, |machine| machine.apply_bulk_action(action, &ids, events));
        self.dependencies.drop_search_cache();
        for rejected in items.into_iter().zip(rejections).filter_map(|(at, why)| Some((at, why?))) {
            operation.insert_record(Record::Rejected(rejected));
        }
        let is_partial = operation.remaining_jobs().next().is_some();
        if !is_partial {
            (operation.header.phase, operation.header.used_ms) = (Phase::Finished, self.now);
        }
        self.bulk.insert(id, operation);
        is_partial && !is_planted(Bug::BulkNotifiesEarly)
    }

    /// Removes the jobs that this entry changes from an operation, and returns them with their
    /// positions in the client's list.
    fn take_next_bulk_chunk(&self, operation: &mut Operation) -> Vec<(u32, JobId)> {
        let is_retry = operation.header.action.is_retry_keeping_prerequisites();
        let mut next: Vec<_> = operation.remaining_jobs().take(CHANGED_PER_ENTRY_MAX).collect();
        // One job is never too much, so the step is not empty.
        while is_retry
            && self.is_too_much_to_join(&self.batches_for_cycle_search(next.iter().map(|it| it.1)))
        {
            next.truncate(next.len() / 2);
        }
        let mut step = Vec::with_capacity(next.len());
        for (position, id) in next {
            operation.remove_remaining_job(position);
            // The job may have been purged, and its id reused.
            let Some(job) = self.jobs.get(&id).filter(|it| it.sequence == position.sequence) else {
                operation.insert_record(Record::Rejected((position.item, Rejection::NotFound)));
                continue;
            };
            if is_retry && !position.is_deferred && self.must_be_retried_last(job) {
                operation.insert_record(Record::Remaining((
                    Position { is_deferred: true, ..position },
                    id,
                )));
            } else {
                step.push((position.item, id));
            }
        }
        step
    }

    /// Returns the batches in which retrying these jobs searches for cycles, in the order of the
    /// searches.
    pub(crate) fn batches_for_cycle_search(&self, ids: impl Iterator<Item = JobId>) -> Vec<JobId> {
        let is_after = |job: &&Arc<Job>| !job.options().after.is_empty();
        let mut batches: Vec<_> =
            ids.filter_map(|id| self.job(id).filter(is_after)?.batch()).collect();
        batches.sort_unstable_by_key(|(_, sequence)| *sequence);
        batches.into_iter().map(|(callback, _)| callback).collect()
    }

    /// Applies an action to jobs, and returns the rejection of each job that is unchanged.
    fn apply_bulk_action(
        &mut self,
        action: Action,
        ids: &[JobId],
        events: &mut Vec<Event>,
    ) -> Vec<Option<Rejection>> {
        if let Some(mode) = action.retry_mode() {
            let rejection = |outcome| match outcome {
                RetryOutcome::Retried => None,
                RetryOutcome::Refused(status) => Some(Rejection::Status(status)),
                RetryOutcome::Taken(other) => Some(Rejection::Taken(other)),
                RetryOutcome::Cycle(other) => Some(Rejection::Cycle(other)),
                RetryOutcome::CallEnded(id) => Some(Rejection::CallEnded(id)),
                RetryOutcome::NotFound => Some(Rejection::NotFound),
            };
            let outcomes = self.retry_jobs(ids, mode, events);
            return outcomes.into_iter().map(rejection).collect();
        }
        let each = ids.iter().map(|&id| {
            let is_changed = match action {
                Action::Cancel => self.cancel(id, events) == CancelOutcome::Cancelled,
                Action::RunNow => self.skip_start_delay(id).is_ok(),
                Action::Purge => self.purge(id) == PurgeOutcome::Purged,
                Action::Retry
                | Action::RetryIgnoringAfter
                | Action::Restart
                | Action::RestartIgnoringAfter
                | Action::RetryKeepingWaits
                | Action::RetryKeepingWaitsIgnoringAfter => unreachable!("handled above"),
            };
            let why =
                || self.job(id).map_or(Rejection::NotFound, |it| Rejection::Status(it.status));
            (!is_changed).then(why)
        });
        each.collect()
    }
}
