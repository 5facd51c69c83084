//! A fresh client that submits through any node, then reads from the previous leader.
//!
//! Ordinary clients stay with their cached leader. Their writes block while that leader is
//! partitioned or paused. Ordinary clients therefore never write to a new leader while the old
//! leader is still active. A newcomer has no cached leader, so it submits a job to the new leader.
//! The newcomer then reads the job from the old leader to detect stale reads.

use std::time::Duration;

use fastrand::Rng;

use crate::sim::actors::calls::{Calling, Sending, Up};
use crate::sim::actors::client::{ROUND_JOBS_MAX, new_job, write_down};
use crate::sim::history::recorder::{Recorder, new_id};
use crate::types::NodeId;
use crate::wire::message::{Reply, Request};

/// Timeout of a newcomer's submit.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout of the read at the old leader, which may be paused.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum concurrent calls.
const CALLS_MAX: usize = 4;

/// A sequence of newcomers.
#[derive(Debug)]
pub struct Newcomer {
    number: u64,
    rng: Rng,
    calls: Calling<()>,
    /// Mean interval between newcomers.
    gap_ms: u64,
    next_at: u64,
    /// The node that served the previous newcomer.
    served_by: Option<NodeId>,
    acknowledged: u64,
    reads: u64,
}

impl Newcomer {
    /// `number` is the newcomer's client number in the history.
    #[must_use]
    pub fn new(number: u64, seed: u64, nodes: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        Self {
            number,
            calls: Calling::new(nodes, rng.u64(..)),
            gap_ms: rng.u64(200..1200),
            rng,
            next_at: 0,
            served_by: None,
            acknowledged: 0,
            reads: 0,
        }
    }

    /// Processes responses and collects outgoing requests. Starts a newcomer only if `more` is set.
    pub fn step(
        &mut self,
        now: u64,
        more: bool,
        up: Up<'_>,
        recorder: &mut Recorder,
        sendings: &mut Vec<Sending>,
    ) {
        self.record_calls_and_probe_old_leader(now, recorder);
        if more && now >= self.next_at {
            self.next_at = now + self.rng.u64(1..=self.gap_ms * 2);
            if self.calls.len() < CALLS_MAX && recorder.jobs().len() < ROUND_JOBS_MAX {
                self.submit_as_new_client(now, recorder);
            }
        }
        self.calls.step(now, up, sendings);
        self.record_calls_and_probe_old_leader(now, recorder);
    }

    /// Returns the time of the next step.
    #[must_use]
    pub fn wake_at(&self, more: bool) -> u64 {
        let own = if more { self.next_at } else { u64::MAX };
        own.min(self.calls.wake_at())
    }

    pub fn answered(&mut self, corr: u64, reply: Reply, now: u64) {
        self.calls.answered(corr, reply, now);
    }

    /// Handles a node's death.
    pub fn broke(&mut self, node: NodeId, now: u64) {
        self.calls.broke(node, now);
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the counts of acknowledged submits and reads.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        (self.acknowledged, self.reads)
    }

    fn submit_as_new_client(&mut self, now: u64, recorder: &mut Recorder) {
        let id = new_id(now, &mut self.rng);
        recorder.add_job(id, 0);
        if !recorder.open(id) {
            return;
        }
        self.calls.meet_anew(self.rng.u64(..));
        let began = recorder.moment(now);
        let request = Request::SubmitJob(new_job(id, 0));
        self.calls.begin((), request, now, SUBMIT_TIMEOUT, began);
    }

    /// Records finished calls. If a new leader acknowledged a job, reads that job from the old
    /// leader.
    fn record_calls_and_probe_old_leader(&mut self, now: u64, recorder: &mut Recorder) {
        for done in self.calls.take_done() {
            let (acknowledged, reads) = write_down(self.number, &done, now, recorder);
            self.acknowledged += acknowledged;
            self.reads += reads;
            let (Request::SubmitJob(job), 1, Some(by)) =
                (&*done.request, acknowledged, done.answered_by)
            else {
                continue;
            };
            let former = self.served_by.replace(by).filter(|former| *former != by);
            if former.is_some() && recorder.open(job.id) {
                let began = recorder.moment(now);
                let request = Request::get_job(job.id);
                self.calls.begin_at((), request, former, now, LOOKUP_TIMEOUT, began);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::message::Submitted;

    /// Runs until a newcomer submits, acknowledges it as node `by`, and returns the next request.
    fn run_until_submit(newcomer: &mut Newcomer, now: &mut u64, by: NodeId) -> Option<Sending> {
        let mut recorder = Recorder::default();
        let mut sendings = Vec::new();
        loop {
            *now += 1;
            newcomer.step(*now, true, &|node| node == by, &mut recorder, &mut sendings);
            let Some(Sending { request: Request::SubmitJob(job), corr, .. }) = sendings.pop()
            else {
                continue;
            };
            let submitted = Submitted { id: job.id, created: true, index: None };
            newcomer.answered(corr, Reply::Submitted(submitted), *now);
            newcomer.step(*now, false, &|_| true, &mut recorder, &mut sendings);
            return sendings.pop();
        }
    }

    #[test]
    fn client_reads_from_the_previous_node_after_switching_nodes() {
        let (mut newcomer, mut now) = (Newcomer::new(1, 7, 3), 0);
        assert!(
            run_until_submit(&mut newcomer, &mut now, NodeId(1)).is_none(),
            "nobody came before"
        );
        assert!(run_until_submit(&mut newcomer, &mut now, NodeId(1)).is_none(), "the same node");
        let look = run_until_submit(&mut newcomer, &mut now, NodeId(2)).unwrap();
        assert_eq!(look.to, NodeId(1));
        assert!(matches!(look.request, Request::GetJob { .. }), "{look:?}");
    }
}
