//! How attempts end: with a verdict, by timeout, by withdrawal or by release.

use std::time::Duration;

use crate::client::clock;
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker::context::Abandoned;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::lease::is_over;
use crate::client::worker_protocol::{Ask, CALL_TIME, Order, Running, Runs, WorkerProtocol};
use crate::jobs::command::{Release, StatusUpdate};
use crate::jobs::job::Verdict;
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::queue_rules::in_words;
use crate::types::{Fence, JobId};
use crate::wire::message::{Reply, Request};
use crate::wire::request::RELEASE_JOBS_MAX;

/// Maximum wait for abandoned commands to exit before their jobs may be reassigned. A command that
/// is still alive after this time continues to occupy its slot.
const ENDING_TIME: Duration = Duration::from_secs(8);

/// The worker tracks at most this many withdrawn attempts until they stop. The leader expires any
/// untracked attempts.
const STOPPING_MAX: usize = 4096;

impl WorkerProtocol {
    /// Records that an attempt finished with a verdict.
    #[cfg(any(test, feature = "server"))]
    pub(crate) fn ended(&mut self, fence: Fence, verdict: Verdict, now: Moment) {
        self.ended_then(fence, verdict, NextStep::Usual, now);
    }

    /// Records that an attempt finished with a verdict. `next` applies if the attempt failed.
    pub(crate) fn ended_then(
        &mut self,
        fence: Fence,
        verdict: Verdict,
        next: NextStep,
        now: Moment,
    ) {
        self.stopped(fence);
        // A command may have completed just before it was abandoned. Report the result anyway. If
        // the fencing token is still current, the report saves the job from running again.
        let given_up = self.ending.remove(&fence).flatten().filter(|_| verdict.completed);
        let Some(job) = self.running.remove(&fence).map(|it| it.job).or(given_up) else { return };
        if let Some(report) = self.notes.last_word(fence, now) {
            self.call_progress(report);
        }
        self.outbox.push_back(AttemptReport::new(StatusUpdate { job, fence, verdict }, next));
    }

    /// Records that an attempt ended without a verdict. The job is requeued, and the attempt does
    /// not count as a failure.
    pub(crate) fn gave_back(&mut self, fence: Fence) {
        self.stopped(fence);
        self.ending.remove(&fence);
        if let Some(Running { job, .. }) = self.running.remove(&fence) {
            self.abandoned += 1;
            self.notes.forget(fence);
            self.session.released.push((job, fence));
        }
    }

    /// Handles a job that the cluster has withdrawn. If the attempt has already finished, the
    /// worker still reports the result, and the leader rejects the report.
    pub(crate) fn withdraw(&mut self, fence: Fence, why: Abandoned) {
        if let Some(at) = self.session.waiting.iter().position(|waiting| waiting.fence == fence) {
            self.session.released.extend(self.session.waiting.remove(at).map(|it| (it.id, fence)));
        }
        if let Some(Running { job, .. }) = self.running.remove(&fence) {
            self.notes.forget(fence);
            self.abandon(fence, None, why);
            if self.session.stopping.len() == STOPPING_MAX {
                self.session.stopping.pop_first();
            }
            self.session.stopping.insert(fence, job);
        }
    }

    /// Records that an attempt has fully stopped. If the attempt was withdrawn, the worker releases
    /// it. The release confirms the stop, so that the leader can unblock waiting jobs. If the
    /// attempt timed out, the worker now reports the timeout.
    pub(crate) fn stopped(&mut self, fence: Fence) {
        let job = self.session.stopping.remove(&fence);
        self.session.released.extend(job.map(|job| (job, fence)));
        if let Some(Running { job, times_out: Some((_, timeout)), has_timed_out: true, .. }) =
            self.running.get(&fence).copied()
        {
            self.running.remove(&fence);
            let error = format!("timed out after {}", in_words(clock::whole_ms(timeout)));
            self.outbox
                .push_back(StatusUpdate { job, fence, verdict: Verdict::failed(error) }.into());
        }
    }

    /// Abandons handlers that have exceeded their timeout. Reporting the timeout releases the job's
    /// queue slot, unique key and dependents. The report therefore waits until the handler stops or
    /// `kill_after` elapses.
    pub(super) fn time_out(&mut self, now: Moment) {
        let is_due = |running: &Running| running.times_out.is_some_and(|(at, _)| at <= now);
        let due: Vec<_> = self.running.extract_if(.., |_, running| is_due(running)).collect();
        for (fence, mut running) in due {
            if !running.has_timed_out {
                self.orders.push(Order::Abandon(fence, Abandoned::TimedOut));
                if let Some(report) = self.notes.last_word(fence, now) {
                    self.call_progress(report);
                }
                running.has_timed_out = true;
                running.times_out =
                    running.times_out.map(|(at, timeout)| (at.after(running.kill_after), timeout));
            }
            self.running.insert(fence, running);
            if is_due(&running) {
                self.stopped(fence);
            }
        }
    }

    /// Abandons all running attempts. Their jobs are released later, when the incarnation ends.
    pub(super) fn abandon_all(&mut self, now: Moment) {
        // A timed-out attempt counts as a failure, so its job must not simply be requeued.
        let timed_out = self.running.iter().filter(|(_, running)| running.has_timed_out);
        for fence in timed_out.map(|(fence, _)| *fence).collect::<Vec<_>>() {
            self.stopped(fence);
        }
        for (fence, Running { job, .. }) in std::mem::take(&mut self.running) {
            self.abandon(fence, Some(job), Abandoned::TakenAway);
            self.ends_wait = (!self.ending.is_empty()).then(|| now.after(ENDING_TIME));
        }
        // When the incarnation ends, the leader assumes that the cancelled commands have stopped.
        if !std::mem::take(&mut self.session.stopping).is_empty() && !self.ending.is_empty() {
            self.ends_wait = Some(now.after(ENDING_TIME));
        }
        self.notes.clear();
    }

    fn abandon(&mut self, fence: Fence, job: Option<JobId>, why: Abandoned) {
        self.abandoned += 1;
        if self.profile.runs == Runs::Commands {
            self.ending.insert(fence, job);
        }
        self.orders.push(Order::Abandon(fence, why));
    }

    /// Releases jobs that have no verdict. A draining worker first waits until the leader has
    /// acknowledged the drain. Otherwise the leader would keep reassigning the same jobs to this
    /// worker.
    pub(super) fn give_back(&mut self, now: Moment) {
        let may = self.is_registered() && (self.session.known_draining || !self.refuses_jobs());
        let is_needed = !self.session.released.is_empty() && !self.leaving.in_flight;
        if !may || !is_needed || !self.session.giving_back.begin(now) {
            return;
        }
        let jobs: Vec<_> = self.session.released.iter().take(RELEASE_JOBS_MAX).copied().collect();
        let (worker, incarnation) = (self.profile.worker.clone(), self.incarnation);
        let ask = Ask::GiveBack { incarnation, count: jobs.len() };
        let release = Release { worker, incarnation, jobs, leaving: false };
        self.call(ask, Request::ReleaseJobs(release), CALL_TIME);
    }

    /// Handles the response to a release of the first `count` jobs.
    pub(super) fn took_back(&mut self, count: usize, answer: Result<Reply, Error>, now: Moment) {
        // After a permanent rejection, drop the jobs. The next heartbeat shows the leader that the
        // worker no longer has them.
        if answer.is_err_and(|error| !is_over(&error) && !self.is_final(&error)) {
            return self.session.giving_back.failed(now, &mut self.rng);
        }
        self.session.released.drain(..count);
        self.session.giving_back = Backoff::default();
    }
}
