//! Checks the queue's invariants from its event history and the jobs' unique keys.

use std::collections::{BTreeMap, BTreeSet};

use raftq::jobs::change::{Event, Position, What};
use raftq::jobs::queue_rules::QueueChange;
use raftq::types::{Fence, JobId, QueueName, UniqueKey};

/// The maximum time between a leader's choice of a job and the log entry for it, by the log's
/// clock. The leader may not have seen jobs that became ready during that time.
const ASSIGNMENT_DELAY_MS_MAX: u64 = 1000;

/// A job's state according to the history.
#[derive(Debug)]
struct JobState {
    queue: QueueName,
    priority: u8,
    /// The job's position in submit order.
    place: u64,
    attempt: u32,
    fence: Option<Fence>,
    /// How the job finished.
    ended: Option<What>,
    failures: u32,
}

/// The waiting jobs of one queue and priority, in submit order, with the time each became ready.
type WaitingJobs = BTreeMap<u64, (JobId, u64)>;

pub(crate) type UniqueKeys = BTreeMap<JobId, UniqueKey>;

#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// See [`blocked_by_cancelled_attempts`].
    blocked_at_submit: BTreeSet<JobId>,
    jobs: BTreeMap<JobId, JobState>,
    lines: BTreeMap<(QueueName, u8), WaitingJobs>,
    running: BTreeMap<QueueName, BTreeSet<JobId>>,
    limits: BTreeMap<QueueName, usize>,
    last: Position,
    newest_fence: Fence,
    /// The number of assignments checked.
    pub assignments: u64,
    /// The number of assignments in queues with a limit.
    pub limited: u64,
    /// The violations found.
    pub faults: Vec<String>,
}

impl Checker {
    pub(crate) fn check(events: &[Event], keys: &UniqueKeys) -> Self {
        let blocked_at_submit = blocked_by_cancelled_attempts(events, keys);
        let mut checker = Self { blocked_at_submit, ..Self::default() };
        events.iter().for_each(|event| checker.take(event));
        checker
    }

    /// Checks the next event.
    fn take(&mut self, event: &Event) {
        if event.position <= self.last {
            self.faults.push(format!("{} comes after {}", event.position, self.last));
        }
        self.last = event.position;
        if event.change.what == What::QueueChanged {
            return self.rule(event);
        }
        let (Some(id), Some(queue)) = (event.change.job, event.change.queue.clone()) else {
            return;
        };
        if event.change.what == What::Submitted {
            return self.submitted(event, id, queue);
        }
        let Some(job) = self.jobs.get_mut(&id) else {
            return self.faults.push(format!("{}: job {id} was never submitted", event.position));
        };
        job.attempt = event.change.attempt.unwrap_or(job.attempt);
        let (place, line) = (job.place, (queue.clone(), job.priority));
        let now = event.now_ms.0;
        let mut stand = || self.lines.entry(line.clone()).or_default().insert(place, (id, now));
        match event.change.what {
            What::Due | What::Revived => {
                stand();
            }
            What::Assigned => self.assigned(event, id, &line),
            What::Released | What::Retrying => {
                job.failures += u32::from(event.change.exit_code.is_some() || is_report(event));
                if event.change.held_ms.is_none() {
                    stand();
                }
                self.finish_attempt(event, id, &queue);
            }
            What::Completed | What::Failed | What::Cancelled => {
                if let Some(former) = job.ended.replace(event.change.what) {
                    self.faults.push(format!("{}: job {id} had ended: {former:?}", event.position));
                }
                if event.change.fence.is_some() {
                    self.finish_attempt(event, id, &queue);
                } else {
                    self.lines.entry(line).or_default().remove(&place);
                }
            }
            _ => {}
        }
    }

    fn rule(&mut self, event: &Event) {
        let Some(queue) = event.change.queue.clone() else { return };
        match event.change.rule.as_deref() {
            Some(QueueChange::Limit(Some(limit))) => {
                self.limits.insert(queue, *limit as usize);
            }
            Some(QueueChange::Limit(None)) => {
                self.limits.remove(&queue);
            }
            _ => {}
        }
    }

    fn submitted(&mut self, event: &Event, id: JobId, queue: QueueName) {
        let place = self.jobs.len() as u64;
        let priority = event.change.priority.unwrap_or(5);
        if event.change.held_ms.is_none() && !self.blocked_at_submit.contains(&id) {
            let line = self.lines.entry((queue.clone(), priority)).or_default();
            line.insert(place, (id, event.now_ms.0));
        }
        let job =
            JobState { queue, priority, place, attempt: 1, fence: None, ended: None, failures: 0 };
        if self.jobs.insert(id, job).is_some() {
            self.faults.push(format!("{}: job {id} was submitted twice", event.position));
        }
    }

    /// Checks that an assigned job is first in line, fits the queue's limit, and is not running.
    fn assigned(&mut self, event: &Event, id: JobId, line: &(QueueName, u8)) {
        self.assignments += 1;
        let at = event.position;
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let fence = event.change.fence.unwrap_or_default();
        job.fence = Some(fence);
        if fence <= self.newest_fence {
            self.faults.push(format!("{at}: fence {fence} after {}", self.newest_fence));
        }
        self.newest_fence = fence;
        let waiting = self.lines.entry(line.clone()).or_default();
        if waiting.remove(&job.place).is_none() {
            self.faults.push(format!("{at}: job {id} did not wait"));
        }
        let known_by = event.now_ms.0.saturating_sub(ASSIGNMENT_DELAY_MS_MAX);
        if let Some((_, (older, since))) =
            waiting.range(..job.place).find(|(_, (_, since))| *since < known_by)
        {
            self.faults.push(format!(
                "{at}: job {id} passes over {older}, which waits in the same line for {} ms",
                event.now_ms.0 - since
            ));
        }
        let running = self.running.entry(line.0.clone()).or_default();
        if !running.insert(id) {
            self.faults.push(format!("{at}: job {id} runs already"));
        }
        if let Some(limit) = self.limits.get(&line.0) {
            self.limited += 1;
            if running.len() > *limit {
                self.faults.push(format!(
                    "{at}: {} run in {}, and {limit} may",
                    running.len(),
                    line.0
                ));
            }
        }
    }

    fn finish_attempt(&mut self, event: &Event, id: JobId, queue: &QueueName) {
        let was_running = self.running.entry(queue.clone()).or_default().remove(&id);
        let fence = self.jobs.get(&id).and_then(|job| job.fence);
        if !was_running || event.change.fence != fence {
            let at = event.position;
            self.faults.push(format!("{at}: job {id} did not run under {:?}", event.change.fence));
        }
    }

    /// Returns a job's outcome, its last attempt, and the number of failures that workers reported.
    pub(crate) fn outcome_of(&self, id: JobId) -> Option<(Option<What>, u32, u32)> {
        self.jobs.get(&id).map(|job| (job.ended, job.attempt, job.failures))
    }

    /// Returns the number of submitted jobs, and the ids of the unfinished jobs.
    pub(crate) fn open(&self) -> (usize, Vec<JobId>) {
        let open = self.jobs.iter().filter(|(_, job)| job.ended.is_none()).map(|(id, _)| *id);
        (self.jobs.len(), open.collect())
    }

    /// Returns the number of queues that had jobs.
    pub(crate) fn queues(&self) -> usize {
        self.jobs.values().map(|job| &job.queue).collect::<BTreeSet<_>>().len()
    }
}

/// Returns the new jobs that waited for a cancelled attempt with the same unique key to stop.
///
/// The stop has no event, so a job's second event decides: a job that was assigned without becoming
/// due had been ready since its submit.
fn blocked_by_cancelled_attempts(events: &[Event], keys: &UniqueKeys) -> BTreeSet<JobId> {
    let mut stopping = BTreeSet::new();
    let (mut undecided, mut blocked) = (BTreeSet::new(), BTreeSet::new());
    for Event { change, .. } in events {
        let Some((id, key)) = change.job.and_then(|id| keys.get_key_value(&id)) else { continue };
        if undecided.remove(id) && change.what != What::Assigned {
            blocked.insert(*id);
        }
        let key = (&change.queue, key);
        match change.what {
            What::Cancelled if change.fence.is_some() => _ = stopping.insert(key),
            What::Assigned => _ = stopping.remove(&key),
            What::Submitted if stopping.contains(&key) => _ = undecided.insert(*id),
            _ => {}
        }
    }
    blocked
}

/// Returns whether a worker reported the failure. The queue's own errors start with "worker".
fn is_report(event: &Event) -> bool {
    event.change.error.as_ref().is_some_and(|error| !error.starts_with("worker "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftq::jobs::change::Change;
    use raftq::types::{Index, Millis, WorkerId};

    fn queue() -> QueueName {
        QueueName::new("q").unwrap()
    }

    fn event(index: u64, now: u64, what: What, number: u8) -> Event {
        let ran = matches!(what, What::Assigned | What::Completed);
        let change = Change {
            job: Some(JobId([number; 16])),
            queue: Some(queue()),
            worker: ran.then(|| WorkerId::new("w").unwrap()),
            fence: ran.then_some(Fence(u64::from(number))),
            attempt: Some(1),
            ..Change::new(what)
        };
        Event { position: Position { index: Index(index), n: 1 }, now_ms: Millis(now), change }
    }

    fn faults(events: &[(u64, What, u8)], limit: Option<u32>) -> Vec<String> {
        let mut checker = Checker::default();
        let rule = Some(Box::new(QueueChange::Limit(limit)));
        let change = Change { queue: Some(queue()), rule, ..Change::new(What::QueueChanged) };
        let position = Position { index: Index(1), n: 1 };
        checker.take(&Event { position, now_ms: Millis(0), change });
        for ((now, what, job), index) in events.iter().zip(2..) {
            checker.take(&event(index, *now, *what, *job));
        }
        checker.faults
    }

    #[test]
    fn every_violation_is_detected() {
        use What::{Assigned, Completed, Submitted};
        let two = [(0, Submitted, 1), (0, Submitted, 2)];
        let then = |more: &[(u64, What, u8)]| [&two[..], more].concat();
        let good = then(&[(5000, Assigned, 1), (5000, Assigned, 2), (5001, Completed, 1)]);
        assert!(faults(&good, None).is_empty(), "{:?}", faults(&good, None));
        let found = |events: &[(u64, What, u8)], limit, word: &str| {
            let faults = faults(events, limit);
            assert!(faults.iter().any(|fault| fault.contains(word)), "{word}: {faults:?}");
        };
        found(&then(&[(5000, Assigned, 2)]), None, "passes over");
        found(&good, Some(1), "and 1 may");
        found(&then(&[(9, Assigned, 1), (9, Assigned, 1)]), None, "runs already");
        found(&then(&[(9, Assigned, 2), (9, Assigned, 1)]), None, "fence 1 after 2");
        found(&then(&[(9, Completed, 1)]), None, "did not run");
        found(&[(0, Submitted, 1), (0, Submitted, 1)], None, "submitted twice");
        let twice = [(9, Assigned, 1), (9, Completed, 1), (9, Completed, 1)];
        found(&then(&twice), None, "had ended");
    }

    #[test]
    fn only_a_job_behind_a_cancelled_attempt_may_be_passed_over() {
        use What::{Assigned, Cancelled, Completed, Due, Submitted};
        // Job 1 runs until `end`. Job 2 then passes over job 3, whose next event is `next`.
        let faults = |end, key, next| {
            let mut events = [
                event(1, 0, Submitted, 1),
                event(2, 0, Assigned, 1),
                event(3, 0, end, 1),
                event(4, 0, Submitted, 3),
                event(5, 0, Submitted, 2),
                event(6, 5000, Assigned, 2),
                event(7, 8000, next, 3),
            ];
            events[2].change.fence = Some(Fence(1));
            let keys = [(1, "same"), (3, key)]
                .map(|(job, key)| (JobId([job; 16]), UniqueKey::new(key).unwrap()));
            Checker::check(&events, &keys.into()).faults.concat()
        };
        assert_eq!(faults(Cancelled, "same", Due), "");
        assert_eq!(faults(Cancelled, "same", Cancelled), "");
        assert!(faults(Cancelled, "same", Assigned).contains("passes over"));
        assert!(faults(Cancelled, "other", Due).contains("passes over"));
        assert!(faults(Completed, "same", Due).contains("passes over"));
    }
}
