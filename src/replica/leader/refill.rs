//! Assigns the next jobs directly behind the reports that free their slots.
//!
//! The reports and the assignments are then written together, so a slot is empty for one commit
//! instead of two. The leader applies the reports to a copy of the state and runs the ordinary
//! scheduler on that copy. Limits, priorities, retries and dependents therefore need no special
//! handling, and the state machine validates each assignment again.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::jobs::command::StatusUpdate;
use crate::jobs::job::Verdict;
use crate::jobs::output_layout::Layout;
use crate::replica::core::Replica;
use crate::types::Index;

/// Maximum reports that are applied in advance. This bounds the work of one turn. Further slots are
/// filled once their reports are applied.
const PENDING_REPORTS_MAX: usize = 512;

/// Reports that are proposed and not yet applied, in log order and without their output.
#[derive(Debug, Default)]
pub(in crate::replica) struct PendingReports {
    updates: VecDeque<(Index, StatusUpdate)>,
    /// Set if a report was added since the last refill.
    has_new: bool,
}

impl PendingReports {
    /// Returns the parts of the reports that affect scheduling.
    pub(in crate::replica) fn summarize(updates: &[StatusUpdate]) -> Vec<StatusUpdate> {
        let summary = |update: &StatusUpdate| StatusUpdate {
            verdict: Verdict {
                output: Bytes::new(),
                error: None,
                layout: Layout::NONE,
                ..update.verdict
            },
            ..*update
        };
        updates.iter().take(PENDING_REPORTS_MAX).map(summary).collect()
    }

    pub(in crate::replica) fn add(&mut self, index: Index, updates: Vec<StatusUpdate>) {
        let room = PENDING_REPORTS_MAX - self.updates.len();
        self.has_new |= room > 0;
        self.updates.extend(updates.into_iter().take(room).map(|update| (index, update)));
    }

    pub(in crate::replica) fn applied(&mut self, index: Index) {
        while self.updates.pop_front_if(|(at, _)| *at <= index).is_some() {}
    }
}

impl<W> Replica<W> {
    /// Proposes assignments for the slots that this turn's reports will free.
    pub(in crate::replica) fn refill_slots(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        let has_waiting_jobs = self.machine.counts().pending > leader.assignments.all.len() as u64;
        if !std::mem::take(&mut leader.reports.has_new)
            || !has_waiting_jobs
            || leader.leases_checked_at.is_none()
        {
            return;
        }
        let Some(leader) = &self.leader else { return };
        let reports = leader.reports.updates.iter().map(|(_, update)| update);
        let predicted = self.machine.predict(self.log_time(), reports);
        let pairs = self.choose_assignments(&predicted);
        if !pairs.is_empty() {
            self.assign(pairs);
        }
    }
}
