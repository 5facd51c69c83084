//! Explains a job's status from the replicated state.

use crate::jobs::job::Status;
use crate::jobs::reason::{Chosen, Explanation, KEY_IN_USE, Reason};
use crate::queue::apply::retries::{GIVEN_BACK, INTERRUPTION_MS_MIN};
use crate::queue::apply::stopping_attempts::StoppingAttempt;
use crate::queue::index::ready_lines::{Class, Lane, Work};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_slots::{AHEAD_LEAVES_MAX, Shortage};
use crate::queue::queues::Queue;
use crate::types::{JobId, Tag};

impl Machine {
    /// Explains a job's state. The result omits what only the leader knows, such as a missed
    /// heartbeat. Call this method on an image, outside the Raft thread, because it reads every
    /// worker and part of a ready line.
    #[must_use]
    pub fn why(&self, id: JobId) -> Option<Explanation> {
        let job = self.jobs.get(&id)?;
        let reasons = match job.status {
            Status::Pending => self.waits_for(job).into_iter().chain(interrupted(job)).collect(),
            Status::Running => running(job).into_iter().chain(interrupted(job)).collect(),
            Status::Completed | Status::Failed | Status::Cancelled => {
                ended(job).into_iter().chain(self.stopping.get(id).map(stopping)).collect()
            }
        };
        Some(Explanation {
            id,
            queue: job.queue.clone(),
            status: job.status,
            now_ms: self.now,
            index: self.applied,
            reasons,
        })
    }

    /// Captures the state of the candidates for an assignment.
    pub(in crate::queue) fn chosen(&self, worker: &Worker, class: &Class) -> Chosen {
        let free = self.registry.offers().get(&class.work).copied().unwrap_or_default();
        Chosen {
            running: u32::try_from(worker.running.len()).unwrap_or(u32::MAX),
            slots: worker.slots,
            free_workers: u32::try_from(free).unwrap_or(u32::MAX),
        }
    }

    /// Returns all reasons why a job is pending. The list starts with the reasons that a free slot
    /// would not fix.
    fn waits_for(&self, job: &Job) -> Vec<Reason> {
        let known = self.indexes.queues().get(&job.queue);
        let rules = known.and_then(|queue| queue.rules.as_deref()).copied().unwrap_or_default();
        let running = known.map_or(0, Queue::active);
        let limit = rules.limit.filter(|limit| running >= u64::from(*limit));
        let rate = rules.wakes_ms().zip(rules.rate);
        let (lack, full) = match self.offer_for(job) {
            Offer::None(reason) => (Some(reason), None),
            Offer::Full(reason) => (None, Some(reason)),
            Offer::Free => (None, None),
        };
        let group_limit = self.group_limit(job);
        let shortage = Shortage {
            workers: full.is_some(),
            queue_limit: limit.is_some(),
            queue_rate: rate.is_some(),
            group_limit: group_limit.is_some(),
        };
        let found = [
            time(job),
            self.prerequisites(job),
            batch(job),
            self.stopping.blocker_of(job).or(self.stopping.in_batch(job.id)).map(stopping),
            self.key_user(job).map(key_in_use),
            rules.paused_ms.map(|since_ms| Reason::Paused { since_ms }),
            lack,
            self.group_hold(job),
            self.group_order(job),
            self.group_tag_limit(job),
            group_limit,
            self.group_rate(job),
            limit.map(|limit| Reason::AtLimit { running, limit }),
            rate.map(|(until_ms, rate)| Reason::Rate { until_ms, rate }),
            full,
            self.waiting_holders(job, shortage),
            self.behind(job),
            self.turn(job, shortage),
        ];
        let mut reasons: Vec<Reason> = found.into_iter().flatten().collect();
        if !reasons.iter().any(|it| it.holds() || matches!(it, Reason::Behind { .. })) {
            reasons.push(Reason::Next);
        }
        let expires = job.extra.as_ref().and_then(|extra| extra.expires_ms);
        reasons.extend(expires.map(|until_ms| Reason::Expires { until_ms }));
        reasons
    }

    /// Prefer to report a prerequisite that needs a retry, and otherwise a prerequisite that is
    /// running.
    fn prerequisites(&self, job: &Job) -> Option<Reason> {
        let waits = job.waits();
        let after = job.options().after.as_slice().iter().enumerate();
        let open: Vec<JobId> =
            after.filter(|(bit, _)| waits >> bit & 1 == 1).map(|(_, id)| *id).collect();
        let kept = |id: &JobId| self.jobs.get(id).filter(|job| job.status != Status::Completed);
        let has_ended = |id: &&JobId| kept(id).is_some_and(|job| job.status.is_final());
        let runs = |id: &&JobId| kept(id).is_some_and(|job| job.status == Status::Running);
        let id = *open.iter().find(has_ended).or(open.iter().find(runs)).or(open.first())?;
        if let Some(attempt) = self.stopping.get(id) {
            return Some(stopping(attempt));
        }
        let other = kept(&id);
        Some(Reason::After {
            job: id,
            status: other.map(|other| other.status),
            worker: other
                .filter(|other| other.status == Status::Running)
                .and_then(|other| other.worker().cloned()),
            more: open.len() as u64 - 1,
        })
    }

    /// Finds out whether any live worker can take a job.
    fn offer_for(&self, job: &Job) -> Offer {
        let class = job.class();
        let work = Class::untagged(class.work.clone());
        let all = self.registry.iter().filter(|it| it.state == WorkerState::Live);
        // Quiet and draining workers cannot take the job, but the user should know about them.
        let (live, closed): (Vec<_>, Vec<_>) = all.partition(|it| it.intake.is_open());
        let serving: Vec<&Worker> =
            live.into_iter().map(|worker| &**worker).filter(|it| it.takes(&work)).collect();
        let fitting = serving.iter().filter(|it| it.takes(&class)).count();
        let closed = closed.iter().filter(|it| it.takes(&class)).count() as u64;
        if fitting == 0 && closed > 0 {
            return Offer::None(Reason::Closed { workers: closed });
        }
        if serving.is_empty() {
            let is_payload = matches!(work.work, Work::Payloads(_));
            return Offer::None(Reason::NoWorker { is_payload });
        }
        let fitting: Vec<&&Worker> = serving.iter().filter(|it| it.takes(&class)).collect();
        if fitting.is_empty() {
            let has = |tag: &Tag| serving.iter().any(|it| it.tags.as_slice().contains(tag));
            let missing = class.tags.as_slice().iter().filter(|tag| !has(tag)).cloned().collect();
            let workers = serving.len() as u64;
            return Offer::None(Reason::NoWorkerWithTags { tags: class.tags, missing, workers });
        }
        let workers = fitting.len() as u64;
        let fitting: Vec<_> =
            fitting.iter().filter(|it| !self.is_worker_draining(&it.id)).collect();
        if fitting.is_empty() {
            return Offer::None(Reason::workers_stopping(workers));
        }
        if fitting.iter().any(|worker| worker.is_free()) {
            return Offer::Free;
        }
        Offer::Full(Reason::Full {
            workers: fitting.len() as u64,
            running: fitting.iter().map(|worker| worker.running.len() as u64).sum(),
            slots: fitting.iter().map(|worker| u64::from(worker.slots)).sum(),
        })
    }

    /// Counts the jobs of the same queue, group and class that are ahead of this job. Returns
    /// `None` if the job is not ready, or if [`Machine::group_order`] does the counting.
    fn behind(&self, job: &Job) -> Option<Reason> {
        let group = self.group_of(job);
        if job.is_held() || group.is_some() && self.indexes.group_rules(&job.queue).ordered {
            return None;
        }
        let own = job.lane();
        let lane_at = |rank| Lane { rank, ..own.clone() };
        let count = |lane: Lane| match group {
            Some(group) => group.lines().get(&lane).map(|line| line.jobs.len() as u64),
            None => self.indexes.lines().get(&lane).map(|line| line.jobs().len() as u64),
        };
        let higher = (0..own.rank).map(lane_at).filter_map(count).sum();
        let (sequence, leaves_max) = (&job.sequence, AHEAD_LEAVES_MAX);
        let (ahead, is_all) = match group {
            Some(group) => group.lines().get(&own)?.jobs.count_below(sequence, leaves_max),
            None => self.indexes.lines().get(&own)?.jobs().count_below(sequence, leaves_max),
        };
        let (priority, is_more) = (job.priority(), !is_all);
        (ahead + higher > 0).then_some(Reason::Behind { priority, ahead, higher, is_more })
    }
}

/// Whether workers can take a job.
enum Offer {
    /// No worker could take the job, even if it had a free slot.
    None(Reason),
    /// The eligible workers have no free slot.
    Full(Reason),
    Free,
}

/// Describes a pending retry, or the delay before the first attempt.
fn time(job: &Job) -> Option<Reason> {
    let until_ms = job.held_ms();
    // A released attempt will run again under the same number.
    let before = job.extra.as_ref().and_then(|extra| extra.past.back());
    match before.filter(|past| past.attempt < job.attempt) {
        Some(past) => Some(Reason::Retry {
            attempt: job.attempt,
            until_ms,
            exit_code: past.exit_code,
            error: past.error.to_string(),
        }),
        None => until_ms.map(|until_ms| Reason::Delayed { until_ms }),
    }
}

/// Describes the batch that a callback waits for.
fn batch(job: &Job) -> Option<Reason> {
    let members = job.members().filter(|members| !members.released)?;
    let (open, submitted) = (members.open, members.submitted());
    if members.is_done() && members.ended_badly() > 0 {
        let awaits_retries = job.constraints().awaits_retries;
        return awaits_retries.then(|| Reason::batch_failed(members.ended_badly(), submitted));
    }
    Some(Reason::Batch { open, submitted, is_closed: members.closed })
}

fn stopping(attempt: &StoppingAttempt) -> Reason {
    let grace_ms = attempt.deadline_ms.since(attempt.withdrawn_ms);
    Reason::attempt_stopping(attempt.job, &attempt.worker, grace_ms)
}

fn key_in_use(user: JobId) -> Reason {
    let text =
        format!("It is waiting for job {user}, which has the same unique key and has started.");
    Reason::Other { name: KEY_IN_USE.into(), text }
}

fn interrupted(job: &Job) -> Option<Reason> {
    let extra = job.extra.as_ref().filter(|extra| extra.interrupted > 0)?;
    let given_back = extra.past.iter().rev().filter(|past| *past.error == *GIVEN_BACK);
    let lasted_ms = given_back
        .map(|past| past.ended_ms.since(past.started_ms))
        .find(|ms| *ms >= INTERRUPTION_MS_MIN);
    Some(Reason::Interrupted {
        times: extra.interrupted,
        lasted_ms: lasted_ms.unwrap_or(INTERRUPTION_MS_MIN),
        limit: job.options().interruptions,
    })
}

fn running(job: &Job) -> Option<Reason> {
    let run = job.run.as_ref()?;
    Some(Reason::Running {
        worker: run.worker.clone(),
        since_ms: run.started_ms,
        fence: run.fence,
        attempt: job.attempt,
        timeout_ms: job.timeout_ms(),
        chosen: run.chosen,
    })
}

fn ended(job: &Job) -> Option<Reason> {
    let ending = job.ending.as_ref()?;
    // If `run` belongs to the previous attempt, the last attempt never started.
    let before = job.extra.as_ref().and_then(|extra| extra.past.back()).map(|past| past.fence);
    let run = job.run.as_ref().filter(|run| Some(run.fence) != before);
    Some(Reason::Ended {
        since_ms: ending.finished_ms,
        attempt: job.attempt,
        worker: run.map(|run| run.worker.clone()),
        exit_code: ending.exit_code,
        error: ending.error.as_deref().map(String::from),
    })
}
