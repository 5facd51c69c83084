//! The sequential model of one job (`queue/apply/jobs.rs`), for the linearizability checker.

use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::sim::history::linearizability::Model;
use crate::types::JobId;

/// An operation on one job. An outcome of `None` is unknown: the operation may have taken effect,
/// or may take effect later. Operations that definitely had no effect are not recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Op {
    Submit {
        /// Represents the queue and body. Different content under the same id is a different job.
        content: u64,
        /// Whether the request may have been resent. If so, `Known` may mean that an earlier send
        /// created the job.
        repeated: bool,
        outcome: Option<Submitted>,
    },
    /// The job was read by a get, a wait or a list.
    Look {
        /// `None` if the job was not found.
        seen: Option<Seen>,
    },
    Cancel {
        /// Whether the request may have been resent. If so, an earlier send may still take effect
        /// after a `NotFound` response.
        repeated: bool,
        outcome: Option<Cancelled>,
    },
    /// A worker reported the end of an attempt.
    Report {
        fence: u64,
        completed: bool,
        /// Represents the exit code and output. Never 0.
        result: u64,
        outcome: Option<Reported>,
    },
    /// A worker learned of an assignment, which may have been made any time earlier.
    Assigned { attempt: u32, fence: u64 },
}

impl Op {
    /// Returns whether this is a write, whose outcome can be unknown.
    #[must_use]
    pub fn is_change(&self) -> bool {
        matches!(self, Self::Submit { .. } | Self::Cancel { .. } | Self::Report { .. })
    }

    /// Returns the operation that a late duplicate of the request may perform after the response. A
    /// late duplicate has an effect in only two cases:
    ///
    /// - A cancel found no job. The duplicate may cancel the job later.
    /// - A submit conflicted with another job's unique key. The duplicate may be accepted after the
    ///   other job finishes.
    #[must_use]
    pub fn ghost(&self) -> Option<Self> {
        match self {
            Self::Cancel { repeated: true, outcome: Some(Cancelled::NotFound) } => {
                Some(Self::Cancel { repeated: false, outcome: None })
            }
            Self::Submit { content, repeated: true, outcome: Some(Submitted::Taken) } => {
                Some(Self::Submit { content: *content, repeated: false, outcome: None })
            }
            Self::Submit { .. }
            | Self::Look { .. }
            | Self::Cancel { .. }
            | Self::Report { .. }
            | Self::Assigned { .. } => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Submitted {
    Created,
    /// The same job already existed.
    Known,
    /// Another job has the id.
    AlreadyExists,
    /// Another job holds the unique key, so this job was not created.
    Taken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cancelled {
    /// The job is cancelled, by this request or an earlier one.
    Cancelled,
    /// The job had completed or failed. The response does not always include the status.
    Ended(Option<Status>),
    NotFound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reported {
    /// The report took effect, on this send or an earlier one.
    Applied,
    StaleFence,
    NotFound,
}

/// An observed state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub status: Status,
    pub attempt: u32,
    /// The fence of the job's last assignment, or 0.
    pub fence: u64,
    /// Represents the exit code and output. The value is 0 if the job has neither.
    pub result: u64,
}

/// The queue's guarantees for one job.
#[derive(Clone, Copy, Debug)]
pub struct JobModel {
    /// A job fails after losing this many attempts to lost workers.
    pub attempts_max: u32,
    /// Finished jobs may be purged during the history. Their ids stay known.
    pub may_forget: bool,
    /// Built-in workers also finish jobs, and their reports are not in the history.
    pub others_report: bool,
    /// Returns a job's options.
    pub asks: fn(JobId) -> Asks,
    /// This job's options.
    pub asked: Asks,
}

/// The options that affect a job's possible outcomes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asks {
    /// How many attempts may fail before the last one.
    pub retries: u32,
    /// The job fails if it does not start in time, or if a prerequisite does not complete.
    pub expires: bool,
    /// The job can fail on any attempt, because it has an interruption limit or a timeout that the
    /// leader enforces, or because it runs at most once.
    pub is_limited: bool,
}

impl JobModel {
    #[must_use]
    pub fn of(&self, job: JobId) -> Self {
        Self { asked: (self.asks)(job), ..*self }
    }

    /// Returns the maximum number of attempts.
    pub(super) fn attempts_max(&self) -> u32 {
        self.attempts_max.max(self.asked.retries + 1)
    }

    /// Returns the last attempt of a job that failed when the cluster withdrew it from its worker.
    fn last_attempt_if_withdrawn(&self, at: Live) -> Last {
        if self.asked.is_limited { Last::RanFrom(at) } else { Last::LostFrom(at) }
    }

    /// Returns whether the job may fail before it starts.
    fn may_expire_before_start(&self, at: Live) -> bool {
        self.asked.expires && !at.runs && at.fence == 0
    }
}

impl Default for JobModel {
    /// Uses the cluster's default limit. Assumes that no job is purged and all reports are
    /// recorded.
    fn default() -> Self {
        Self {
            attempts_max: 3,
            may_forget: false,
            others_report: false,
            asks: |_| Asks::default(),
            asked: Asks::default(),
        }
    }
}

/// What is known about the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It was never submitted.
    Absent,
    /// The job was unfinished when last seen. Since then, the queue's internal transitions may have
    /// advanced or finished the job.
    Live {
        content: u64,
        /// Its last known state.
        at: Live,
    },
    Ended {
        content: u64,
        ending: Ending,
    },
    /// The job finished and was purged. Its id is still known.
    Forgotten {
        content: u64,
    },
}

/// An unfinished job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Live {
    pub attempt: u32,
    /// The fence of its last assignment, or 0.
    pub fence: u64,
    /// The job is running under that fence. Otherwise it is pending.
    pub runs: bool,
}

/// A finished job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ending {
    pub status: Status,
    /// See [`Seen::result`]. `None` if not observed yet.
    pub result: Option<u64>,
    /// Its worker reported it.
    pub reported: bool,
    pub last: Last,
}

/// What is known about a finished job's last attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Last {
    Exactly {
        attempt: u32,
        fence: u64,
    },
    /// The fence is known from its report.
    Under {
        fence: u64,
        attempt_min: u32,
    },
    /// The job was pending or running when it ended. It had reached at least the given state.
    From(Live),
    /// The job was running when it ended. It had reached at least the given state.
    RanFrom(Live),
    /// Like `RanFrom`, but the worker was lost on the last allowed attempt.
    LostFrom(Live),
}

impl Ending {
    /// Creates an ending that no worker reported, and that therefore has no result.
    pub(super) fn without_report(status: Status, last: Last) -> Self {
        Self { status, result: Some(0), reported: false, last }
    }
}

impl Live {
    /// Returns whether the queue's internal transitions can take a job from this state to `to`.
    fn can_transition_to(self, to: Self, attempts_max: u32) -> bool {
        if to == self {
            return true;
        }
        let later = to.attempt >= self.attempt && to.attempt <= attempts_max;
        if to.fence > self.fence {
            return later;
        }
        // The job's worker released it or was lost.
        let given_back = to.attempt == self.attempt || to.attempt == self.attempt + 1;
        to.fence == self.fence && self.runs && !to.runs && given_back && later
    }
}

impl Last {
    /// Returns whether `attempt` may have been the job's last attempt.
    fn allows_attempt(self, attempt: u32, fence: u64, model: &JobModel) -> bool {
        let attempts_max = model.attempts_max();
        let reaches =
            |from: Live, runs| from.can_transition_to(Live { attempt, fence, runs }, attempts_max);
        match self {
            Self::Exactly { attempt: a, fence: f } => (a, f) == (attempt, fence),
            Self::Under { fence: f, attempt_min } => {
                f == fence && (attempt_min..=attempts_max).contains(&attempt)
            }
            Self::From(from) => reaches(from, true) || reaches(from, false),
            Self::RanFrom(from) => reaches(from, true),
            Self::LostFrom(from) => attempt == attempts_max && reaches(from, true),
        }
    }

    /// Returns whether `fence` may have been the job's last fence.
    fn allows_fence(self, fence: u64, model: &JobModel) -> bool {
        (1..=model.attempts_max()).any(|attempt| self.allows_attempt(attempt, fence, model))
    }
}

impl Model for JobModel {
    type Op = Op;
    type State = State;

    fn initial(&self) -> State {
        State::Absent
    }

    /// A job never returns to an earlier state, so the search never needs to postpone a no-op.
    fn settles(&self, _op: &Op) -> bool {
        true
    }

    /// Fences increase.
    fn rank(&self, op: &Op) -> Option<u64> {
        if let Op::Assigned { fence, .. } = op { Some(*fence) } else { None }
    }

    fn step(&self, state: &State, op: &Op, next: &mut Vec<State>) {
        match op {
            Op::Submit { content, repeated, outcome } => {
                next.extend(apply_submit(*state, *content, *repeated, *outcome));
            }
            Op::Look { seen: Some(seen) } => self.apply_read(*state, *seen, next),
            Op::Look { seen: None } => next.extend(self.apply_not_found(*state)),
            Op::Cancel { outcome, .. } => self.apply_cancel(*state, *outcome, next),
            Op::Report { fence, completed, result, outcome } => {
                let status = if *completed { Status::Completed } else { Status::Failed };
                self.apply_report(*state, *fence, (status, *result), *outcome, next);
            }
            Op::Assigned { attempt, fence } => {
                let to = Live { attempt: *attempt, fence: *fence, runs: true };
                if let State::Live { content, at } = *state
                    && at.can_transition_to(to, self.attempts_max())
                {
                    next.push(State::Live { content, at: to });
                }
            }
        }
    }
}

fn apply_submit(
    state: State,
    content: u64,
    repeated: bool,
    outcome: Option<Submitted>,
) -> Option<State> {
    let fresh = State::Live { content, at: Live { attempt: 1, fence: 0, runs: false } };
    let known = match state {
        State::Absent => {
            return match outcome {
                None | Some(Submitted::Created) => Some(fresh),
                Some(Submitted::Known) => repeated.then_some(fresh),
                Some(Submitted::AlreadyExists) => None,
                Some(Submitted::Taken) => Some(State::Absent),
            };
        }
        State::Live { content, .. }
        | State::Ended { content, .. }
        | State::Forgotten { content } => content,
    };
    match outcome {
        // An operation without effect is equivalent to an operation that was never applied.
        None | Some(Submitted::Created | Submitted::Taken) => None,
        Some(Submitted::Known) => (known == content).then_some(state),
        Some(Submitted::AlreadyExists) => (known != content).then_some(state),
    }
}

impl JobModel {
    fn apply_read(&self, state: State, seen: Seen, next: &mut Vec<State>) {
        let Seen { status, attempt, fence, result } = seen;
        let last = Last::Exactly { attempt, fence };
        match state {
            State::Absent | State::Forgotten { .. } => {}
            State::Live { content, at } => {
                let runs = match status {
                    Status::Pending => false,
                    Status::Running => true,
                    // Only an operation in the history can cancel a job.
                    Status::Cancelled => return,
                    Status::Completed | Status::Failed => {
                        let ends =
                            |reported| Ending { status, result: Some(result), reported, last };
                        let fits = |from: Last| from.allows_attempt(attempt, fence, self);
                        let expired =
                            self.may_expire_before_start(at) && (attempt, fence) == (1, 0);
                        if status == Status::Failed
                            && (expired && result == 0 || fits(self.last_attempt_if_withdrawn(at)))
                        {
                            next.push(State::Ended { content, ending: ends(false) });
                        }
                        if self.others_report && fits(Last::RanFrom(at)) {
                            next.push(State::Ended { content, ending: ends(true) });
                        }
                        return;
                    }
                };
                let to = Live { attempt, fence, runs };
                if result == 0 && at.can_transition_to(to, self.attempts_max()) {
                    next.push(State::Live { content, at: to });
                }
            }
            State::Ended { content, ending } => {
                // A late report adds its result once. `rules.rs` checks that there was one.
                let is_late = !ending.reported && ending.result == Some(0) && fence != 0;
                let fits = ending.status == status
                    && (is_late || ending.result.is_none_or(|known| known == result))
                    && ending.last.allows_attempt(attempt, fence, self);
                if fits {
                    let ending = Ending { result: Some(result), last, ..ending };
                    next.push(State::Ended { content, ending });
                }
            }
        }
    }

    /// Handles a response of "not found".
    fn apply_not_found(&self, state: State) -> Option<State> {
        match state {
            State::Absent | State::Forgotten { .. } => Some(state),
            State::Ended { content, .. } => self.may_forget.then_some(State::Forgotten { content }),
            // The job may have finished unobserved and been purged.
            State::Live { content, .. } => {
                (self.may_forget && self.others_report).then_some(State::Forgotten { content })
            }
        }
    }

    fn apply_cancel(&self, state: State, outcome: Option<Cancelled>, next: &mut Vec<State>) {
        match (state, outcome) {
            (State::Live { content, at }, None | Some(Cancelled::Cancelled)) => {
                let ending = Ending::without_report(Status::Cancelled, Last::From(at));
                next.push(State::Ended { content, ending });
            }
            (State::Live { content, at }, Some(Cancelled::Ended(status))) => {
                let is_consistent = |status_: Status| status.is_none_or(|status| status == status_);
                let mut push = |ending| next.push(State::Ended { content, ending });
                if is_consistent(Status::Failed) {
                    let failed = |last| Ending::without_report(Status::Failed, last);
                    push(failed(self.last_attempt_if_withdrawn(at)));
                    if self.may_expire_before_start(at) {
                        push(failed(Last::Exactly { attempt: 1, fence: 0 }));
                    }
                }
                for status in [Status::Completed, Status::Failed] {
                    if self.others_report && is_consistent(status) {
                        let last = Last::RanFrom(at);
                        push(Ending { status, result: None, reported: true, last });
                    }
                }
            }
            (State::Ended { ending, .. }, Some(Cancelled::Cancelled)) => {
                next.extend((ending.status == Status::Cancelled).then_some(state));
            }
            (State::Ended { ending, .. }, Some(Cancelled::Ended(status))) => {
                let is_consistent = status.is_none_or(|status| status == ending.status);
                next.extend((is_consistent && ending.status != Status::Cancelled).then_some(state));
            }
            (_, Some(Cancelled::NotFound)) => next.extend(self.apply_not_found(state)),
            // No effect, which is the same as never being applied.
            (State::Absent | State::Ended { .. } | State::Forgotten { .. }, None)
            | (State::Absent | State::Forgotten { .. }, Some(_)) => {}
        }
    }

    fn apply_report(
        &self,
        state: State,
        fence: u64,
        verdict: (Status, u64),
        outcome: Option<Reported>,
        next: &mut Vec<State>,
    ) {
        match (state, outcome) {
            (State::Live { content, at }, None | Some(Reported::Applied)) => {
                let (status, result) = verdict;
                let retries = if status == Status::Failed { self.asked.retries } else { 0 };
                let is_known = at.runs && at.fence == fence;
                if !is_known && fence <= at.fence {
                    // A duplicate report of an earlier attempt.
                    let is_repeat = retries > 0 && outcome.is_some() && at.attempt > 1;
                    next.extend(is_repeat.then_some(state));
                    return;
                }
                // The attempt number is at least the last known number.
                let most = if is_known { at.attempt } else { self.attempts_max() };
                for attempt in at.attempt..=most.min(retries) {
                    let at = Live { attempt: attempt + 1, fence, runs: false };
                    next.push(State::Live { content, at });
                }
                let attempt_min = at.attempt.max(retries + 1);
                if attempt_min <= most {
                    let last = match is_known {
                        true => Last::Exactly { attempt: at.attempt, fence },
                        false => Last::Under { fence, attempt_min },
                    };
                    let ending = Ending { status, result: Some(result), reported: true, last };
                    next.push(State::Ended { content, ending });
                }
            }
            (State::Live { content, at }, Some(Reported::StaleFence)) => {
                if !at.runs || at.fence != fence {
                    next.push(state);
                    return;
                }
                // The job was withdrawn from this worker, because the worker released it or was
                // lost.
                let waits =
                    |attempt| State::Live { content, at: Live { attempt, fence, runs: false } };
                next.push(waits(at.attempt));
                let is_last = at.attempt >= self.attempts_max();
                if !is_last {
                    next.push(waits(at.attempt + 1));
                }
                if is_last || self.asked.is_limited {
                    let last = Last::Exactly { attempt: at.attempt, fence };
                    let ending = Ending::without_report(Status::Failed, last);
                    next.push(State::Ended { content, ending });
                }
            }
            (State::Ended { content, ending }, Some(Reported::Applied)) => {
                // A duplicate of the final report succeeds.
                if ending.reported && ending.last.allows_fence(fence, self) {
                    let last = match ending.last {
                        Last::From(at) | Last::RanFrom(at) | Last::LostFrom(at) => {
                            Last::Under { fence, attempt_min: at.attempt }
                        }
                        Last::Exactly { .. } | Last::Under { .. } => ending.last,
                    };
                    next.push(State::Ended { content, ending: Ending { last, ..ending } });
                } else if verdict.0 == Status::Failed && self.asked.retries > 0 {
                    // A duplicate report of an earlier attempt also succeeds.
                    next.push(state);
                }
            }
            (State::Ended { ending, .. }, Some(Reported::StaleFence)) => {
                let own = match ending.last {
                    Last::Exactly { fence: f, .. } | Last::Under { fence: f, .. } => f == fence,
                    Last::From(_) | Last::RanFrom(_) | Last::LostFrom(_) => false,
                };
                next.extend((!ending.reported || !own).then_some(state));
            }
            (_, Some(Reported::NotFound)) => next.extend(self.apply_not_found(state)),
            // No effect, which is the same as never being applied.
            (State::Absent | State::Ended { .. } | State::Forgotten { .. }, None)
            | (State::Absent | State::Forgotten { .. }, Some(_)) => {}
        }
    }
}
