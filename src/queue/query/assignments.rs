//! Builds the assignments that are sent to a worker.

use std::ops::Bound;

use crate::jobs::job::attempt::Attempt;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::queue::payload_store::Whole;
use crate::types::{Fence, Incarnation, Level, WorkerId};

impl Machine {
    /// Returns at most `max` of an incarnation's jobs, in fence order, starting above the fence
    /// `after`. Returns no jobs if the incarnation is stale. Each payload may be as large as
    /// [`crate::jobs::job::BODY_BYTES_MAX`]; to limit the total, use
    /// [`Machine::assignments_within`].
    #[must_use]
    pub fn assignments(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        after: Fence,
        max: usize,
    ) -> Vec<Attempt> {
        self.assignments_within(worker, incarnation, after, max, usize::MAX)
    }

    /// Like [`Machine::assignments`], but stops before the bodies exceed `bytes_max`. The first job
    /// is always included, so that the caller makes progress.
    #[must_use]
    pub fn assignments_within(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        after: Fence,
        max: usize,
        bytes_max: usize,
    ) -> Vec<Attempt> {
        self.collect_assignments(worker, incarnation, after, max, bytes_max, |job| job.whole()).0
    }

    /// Like `assignments_within`, but never blocks. Returns `None` if the first job needs a disk
    /// read.
    #[must_use]
    pub fn assignments_here(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        after: Fence,
        max: usize,
        bytes_max: usize,
    ) -> Option<Vec<Attempt>> {
        let (assignments, is_all) =
            self.collect_assignments(worker, incarnation, after, max, bytes_max, |job| {
                job.body.here()
            });
        (is_all || !assignments.is_empty()).then_some(assignments)
    }

    /// Iterates over the jobs that were assigned to an incarnation above the fence `after`. The
    /// attempts that it adopted are omitted, because they have started already.
    pub(crate) fn assigned_jobs(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        after: Fence,
    ) -> impl Iterator<Item = (Fence, &Job)> {
        let worker = self.registry.get(worker).filter(|worker| worker.incarnation == incarnation);
        let above = (Bound::Excluded(after), Bound::Unbounded);
        let held = worker.into_iter().flat_map(move |worker| worker.running.range(above));
        held.map(|(fence, id)| (*fence, &**self.jobs.get(id).expect("a running job exists")))
            .filter(move |(_, job)| {
                job.run.as_ref().is_some_and(|run| run.incarnation == incarnation)
            })
    }

    /// Collects assignments until a body is unavailable. Also returns whether all bodies were
    /// available.
    fn collect_assignments(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        after: Fence,
        max: usize,
        bytes_max: usize,
        body: impl Fn(&Job) -> Option<Whole<'_>>,
    ) -> (Vec<Attempt>, bool) {
        let mut assignments = Vec::new();
        let mut bytes = 0usize;
        for (fence, job) in self.assigned_jobs(worker, incarnation, after).take(max) {
            let grant = self.allocations.grant_of(job.id);
            let resources = grant.map(|grant| grant.resources.clone()).unwrap_or_default();
            bytes = bytes.saturating_add(
                job.body.len()
                    + resources.footprint_bytes_max()
                    + job
                        .asked()
                        .map_or(0, |it| it.full_setup_memory() + it.meta.encoded_bytes_max()),
            );
            if bytes > bytes_max && !assignments.is_empty() {
                break;
            }
            let Some(whole) = body(job) else { return (assignments, false) };
            let lease_ms = self.leases.get(job.id).map(|attempt| attempt.lease_ms);
            let clean = self.starts_clean;
            let mut attempt =
                job.build_attempt_for_worker(fence, whole, clean, lease_ms, resources);
            attempt.details.counts_delays =
                attempt.details.retries > 0 && self.level >= Level::PLACEMENT;
            attempt.details.extended_reports = job.kind == Kind::Payload
                && job.task_name().is_some()
                && self.level >= Level::SIGNAL_QUEUES;
            attempt.details.is_child =
                job.extra.is_some() && self.level >= Level::CALLS && self.caller_of(job).is_some();
            attempt.details.ahead = job.is_ahead();
            assignments.push(attempt);
        }
        (assignments, true)
    }
}
