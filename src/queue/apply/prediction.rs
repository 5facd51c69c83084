//! Predicts how unapplied reports will change what can be scheduled.

use crate::jobs::command::StatusUpdate;
use crate::jobs::job::Status;
use crate::jobs::next_step::NextStep;
use crate::queue::job::Run;
use crate::queue::machine::Machine;
use crate::types::Millis;

impl Machine {
    /// Returns the expected state at `now`, once these reports are applied. The result is only for
    /// scheduling: it has no index or digest of its own, no job is purged, and a job may still be
    /// running although its slot is free.
    pub(crate) fn predict<'a>(
        &self,
        now: Millis,
        reports: impl Iterator<Item = &'a StatusUpdate>,
    ) -> Self {
        let (mut predicted, mut events) = (self.clone(), Vec::new());
        predicted.now = self.now.max(now);
        predicted.fire(&mut events);
        let mut freed = Vec::new();
        for report in reports {
            match self.frees_only_a_slot(report) {
                Some(run) => freed.push(run),
                // The state machine will reject a second report for a completed attempt.
                None if freed.iter().any(|run| run.fence == report.fence) => {}
                None => _ = predicted.report(report, NextStep::Usual, &mut events),
            }
        }
        predicted.settle(&mut events);
        // This comes last, because changing a running job requires its slot.
        for Run { worker, fence, .. } in freed {
            // An attempt may be reported twice.
            if predicted.worker(worker).is_some_and(|it| it.running.contains_key(fence)) {
                predicted.registry.release(worker, *fence);
            }
        }
        predicted
    }

    /// Returns the reported attempt if its end affects no other job. Applying such a report to a
    /// copy would needlessly copy the job and the map nodes above it.
    fn frees_only_a_slot(&self, report: &StatusUpdate) -> Option<&Run> {
        let job = self.job(report.job)?;
        let options = job.options();
        let is_independent = options.group.is_none()
            && options.unique.is_none()
            && options.batch.is_none()
            && !job.is_reader()
            && self.rules(&job.queue).is_none()
            && !self.dependencies.is_awaited(job.id);
        let completes = report.verdict.completed && job.status == Status::Running;
        job.run.as_deref().filter(|run| is_independent && completes && run.fence == report.fence)
    }
}
