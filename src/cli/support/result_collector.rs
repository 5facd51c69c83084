//! Collects job results on a separate thread, before the cluster purges them. The main thread may
//! be busy submitting, waiting for an earlier job, or writing to stdout.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Effect, Exit, Failure, narrate};
use crate::cli::support::own_attempt::WaitReporter;
use crate::cli::support::session::{REQUEST_TIME, Session, convert_item_result};
use crate::client::moment::Moment;
use crate::client::wait::{PollRequest, WaitSet};
use crate::jobs::job::JobView;
use crate::types::JobId;
use crate::wire::message::Code;

/// Memory limit for results that cannot be printed yet. Above the limit, the collector polls only
/// the jobs that will be printed next.
const HELD_BYTES_MAX: usize = 1 << 30;

/// Longest time that one request waits at the node.
const LONG_POLL: Duration = Duration::from_secs(6);

/// A request may wait at the node for at least this long per job. The response describes every
/// unfinished job again, so frequent requests take CPU from the jobs. The node still responds as
/// soon as all the jobs of the request have finished.
const WAIT_PER_JOB: Duration = Duration::from_micros(250);

/// Minimum interval between requests that fail.
const OUTAGE_PAUSE: Duration = Duration::from_millis(200);

/// A request with a shorter timeout can fail even on a healthy cluster, so its failure is not
/// reported.
const OUTAGE_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// A job's id, with its state or the reason why the state is unavailable.
type Collected = (JobId, Result<JobView, Failure>);

/// Waits for jobs and returns them in the order in which they were added.
pub(in crate::cli) struct Collector {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    waiting: WaitSet,
    end: Option<StopReason>,
}

/// Why collecting has stopped.
#[derive(Clone)]
enum StopReason {
    /// The deadline has passed. Jobs with no known state are reported with this failure.
    Deadline(Failure),
    Failed(Failure),
    Dropped,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update_and_notify(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    /// Blocks until `take` returns something.
    fn wait_for<T>(&self, mut take: impl FnMut(&mut State) -> Option<T>) -> T {
        let mut state = self.lock();
        loop {
            if let Some(taken) = take(&mut state) {
                self.changed.notify_all();
                return taken;
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Collector {
    /// Starts collecting. `is_complete` means that the caller will add no more jobs.
    pub(in crate::cli) fn start(
        session: &Session,
        ids: &[JobId],
        is_complete: bool,
        deadline: Deadline,
    ) -> Self {
        let mut waiting = WaitSet::new(HELD_BYTES_MAX);
        ids.iter().for_each(|id| waiting.push(*id));
        if is_complete {
            waiting.finish_adding();
        }
        let state = Mutex::new(State { waiting, end: None });
        let shared = Arc::new(Shared { state, changed: Condvar::new() });
        let (session, for_thread) = (session.clone_for_thread(), Arc::clone(&shared));
        // The thread is not joined, because it may be in a long poll when the program exits.
        let thread = std::thread::Builder::new().name("collector".into()).spawn(move || {
            let end = poll_until_deadline(&for_thread, &session, deadline);
            for_thread.update_and_notify(|state| state.end = Some(end));
        });
        if let Err(error) = thread {
            let failure = Failure::other(format!("cannot start a thread: {error}"));
            shared.update_and_notify(|state| state.end = Some(StopReason::Failed(failure)));
        }
        Self { shared }
    }

    /// Adds jobs after the earlier ones.
    pub(in crate::cli) fn add_jobs(&self, ids: &[JobId]) {
        self.shared.update_and_notify(|state| ids.iter().for_each(|id| state.waiting.push(*id)));
    }

    /// Declares that all jobs have been added.
    pub(in crate::cli) fn finish_adding(&self) {
        self.shared.update_and_notify(|state| state.waiting.finish_adding());
    }

    /// Returns the next job once it has finished. After the deadline, returns the job's last known
    /// state. Returns `None` after the last job.
    pub(in crate::cli) fn next_result(&self) -> Result<Option<Collected>, Failure> {
        let next = self.shared.wait_for(|State { waiting, end }| {
            let next = waiting.pop_front_if_final();
            if next.is_some() || waiting.is_drained() {
                return Some(Ok(next));
            }
            Some(match end.clone()? {
                StopReason::Deadline(failure) => match waiting.pop_front_if_responded() {
                    Some((_, Err(refusal))) if refusal.code == Code::ResourceExhausted => {
                        Err(failure)
                    }
                    latest => latest.map(Some).ok_or(failure),
                },
                StopReason::Failed(failure) => Err(failure),
                StopReason::Dropped => Ok(None),
            })
        })?;
        Ok(next.map(|(id, result)| (id, convert_item_result(result, Effect::Reads))))
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.shared.update_and_notify(|state| state.end = Some(StopReason::Dropped));
    }
}

/// Polls until the deadline. Once the cluster has responded, an outage does not end the wait.
fn poll_until_deadline(shared: &Shared, session: &Session, deadline: Deadline) -> StopReason {
    let mut outage = None;
    let mut was_reported = false;
    let mut notes = WaitReporter::new();
    loop {
        let poll = shared.wait_for(|state| match state.end {
            Some(_) => Some(None),
            None => state.waiting.next_poll(Moment::now()).map(Some),
        });
        let Some(poll) = poll else { return StopReason::Dropped };
        if deadline.has_passed() {
            let late = || Failure::new(Exit::Unknown, "timed out");
            return StopReason::Deadline(outage.unwrap_or_else(late));
        }
        let (sent, wait) = (Moment::now(), long_poll_duration(&poll, deadline));
        let limit = deadline.left_at_most(wait + REQUEST_TIME);
        let mut not_before = sent.after(OUTAGE_PAUSE);
        match session.poll_jobs(&poll.ids, wait, limit) {
            Ok(results) => {
                outage = None;
                let note = notes.next_awaited_job_note(results.iter().flatten());
                shared.update_and_notify(|state| {
                    state.waiting.record_response(&poll, results, sent);
                    not_before = state.waiting.earliest_poll_time();
                });
                note.into_iter().for_each(|note| notes.send_awaited_job_note(note, session));
            }
            Err(failure) if failure.exit == Exit::Unreachable && session.was_answered() => {
                if limit >= OUTAGE_TIMEOUT_MIN && !std::mem::replace(&mut was_reported, true) {
                    narrate(&format!("raftq: {}; still waiting", failure.message));
                }
                outage = Some(failure);
            }
            Err(failure) => return StopReason::Failed(failure),
        }
        std::thread::sleep(deadline.left_at_most(not_before.since(Moment::now())));
    }
}

fn long_poll_duration(poll: &PollRequest, deadline: Deadline) -> Duration {
    // The first request does not wait, so that each job's state is known even if an outage follows.
    if poll.has_unseen {
        return Duration::ZERO;
    }
    let wait = match poll.wait {
        Some(wait) if poll.is_sweep => wait,
        Some(wait) => wait.max(WAIT_PER_JOB * u32::try_from(poll.ids.len()).unwrap_or(0)),
        None => LONG_POLL,
    };
    // Wait for only a third of the remaining time, so that the response arrives in time even after
    // a leader change.
    deadline.left_at_most(wait * 3) / 3
}
