//! Adds releases to the job model: reports with which a worker returns an attempt without a result.
//!
//! [`Op`] cannot gain a variant. The history therefore has a release as the report of a failure,
//! and a separate list says which reports are releases.

use crate::jobs::job::Status;
use crate::sim::history::job_model::{Ending, JobModel, Last, Live, Op, Reported, State};
use crate::sim::history::linearizability::Model;
use crate::types::JobId;

/// Identifies a report that is a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) struct Release {
    pub(in crate::sim) job: JobId,
    pub(in crate::sim) fence: u64,
    /// Distinguishes the release from other reports under its fence.
    pub(in crate::sim) result: u64,
    pub(in crate::sim) has_started: bool,
}

/// The model of a job, some of whose reports may be releases.
pub(super) struct ReleaseAwareModel {
    pub(super) model: JobModel,
    pub(super) releases: Vec<Release>,
}

impl ReleaseAwareModel {
    /// Returns the release that an operation stands for, if any.
    pub(super) fn release_of(&self, op: &Op) -> Option<Release> {
        let Op::Report { fence, result, completed: false, .. } = *op else { return None };
        self.releases.iter().copied().find(|it| (it.fence, it.result) == (fence, result))
    }

    /// Requeues the running attempt without using it up. A job that limits its interruptions may
    /// fail instead, but only if the attempt has started.
    fn push_states_after_release(
        &self,
        content: u64,
        at: Live,
        release: Release,
        next: &mut Vec<State>,
    ) {
        let Release { fence, has_started, .. } = release;
        let most = if at.fence == fence { at.attempt } else { self.model.attempts_max() };
        for attempt in at.attempt..=most {
            next.push(State::Live { content, at: Live { attempt, fence, runs: false } });
            if has_started && self.model.asked.is_limited {
                let ending =
                    Ending::without_report(Status::Failed, Last::Exactly { attempt, fence });
                next.push(State::Ended { content, ending });
            }
        }
    }
}

impl Model for ReleaseAwareModel {
    type Op = Op;
    type State = State;

    fn initial(&self) -> State {
        self.model.initial()
    }

    fn settles(&self, op: &Op) -> bool {
        self.model.settles(op)
    }

    fn rank(&self, op: &Op) -> Option<u64> {
        self.model.rank(op)
    }

    fn step(&self, state: &State, op: &Op, next: &mut Vec<State>) {
        let (Some(release), Op::Report { fence, outcome, .. }) = (self.release_of(op), op) else {
            return self.model.step(state, op, next);
        };
        match (*state, outcome) {
            // The model lets the queue take a job from its worker at any time, which covers this.
            (_, None) => {}
            (State::Live { content, at }, Some(Reported::Applied))
                if at.fence < *fence || at.fence == *fence && at.runs =>
            {
                self.push_states_after_release(content, at, release, next);
            }
            // The attempt is over. Like a repeated failure, the release then succeeds only if a
            // report has ended the attempt.
            (_, Some(_)) => self.model.step(state, op, next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::history::job_model::{Asks, Seen, Submitted};
    use crate::sim::history::linearizability::STEPS_MAX;
    use crate::sim::history::{Record, check_linearizability_with_job_releases};

    const JOB: JobId = JobId([1; 16]);
    const FENCE: u64 = 4096;
    const RELEASED: u64 = 7;

    fn report(result: u64, outcome: Option<Reported>) -> Op {
        Op::Report { fence: FENCE, completed: false, result, outcome }
    }

    fn read(status: Status, attempt: u32, result: u64) -> Op {
        Op::Look { seen: Some(Seen { status, attempt, fence: FENCE, result }) }
    }

    /// Returns whether the operations may follow the job's first assignment, one after another.
    fn is_legal(asks: fn(JobId) -> Asks, has_started: bool, ops: &[Op]) -> bool {
        let submit = Op::Submit { content: 0, repeated: false, outcome: Some(Submitted::Created) };
        let all = [&[submit, Op::Assigned { attempt: 1, fence: FENCE }][..], ops].concat();
        let record = |(op, at): (Op, u64)| {
            let is_unknown = matches!(op, Op::Report { outcome: None, .. });
            let returned_us = (!is_unknown).then_some(2 * at + 1);
            Record { client: 1, job: JOB, invoked_us: 2 * at, returned_us, op }
        };
        let records: Vec<_> = all.into_iter().zip(1..).map(record).collect();
        let releases = [Release { job: JOB, fence: FENCE, result: RELEASED, has_started }];
        let model = JobModel { asks, ..JobModel::default() };
        check_linearizability_with_job_releases(&model, &records, &releases, STEPS_MAX)
            .fault()
            .is_none()
    }

    #[test]
    fn accepted_release_requeues_the_job_for_the_same_attempt() {
        let then = |op| {
            is_legal(|_| Asks::default(), true, &[report(RELEASED, Some(Reported::Applied)), op])
        };
        assert!(then(read(Status::Pending, 1, 0)));
        assert!(then(report(RELEASED, Some(Reported::StaleFence))));
        assert!(!then(read(Status::Pending, 2, 0)));
        assert!(!then(read(Status::Running, 1, 0)));
        assert!(!then(read(Status::Failed, 1, RELEASED)));
        assert!(!then(report(9, Some(Reported::Applied))));
    }

    #[test]
    fn late_release_is_legal_only_if_the_attempt_ended_with_a_report() {
        let after = |op| {
            is_legal(|_| Asks::default(), true, &[op, report(RELEASED, Some(Reported::Applied))])
        };
        assert!(after(report(9, Some(Reported::Applied))));
        assert!(!after(read(Status::Pending, 2, 0)));
    }

    #[test]
    fn release_with_an_unknown_outcome_cannot_fail_the_job() {
        let then = |op| is_legal(|_| Asks::default(), true, &[report(RELEASED, None), op]);
        assert!(then(read(Status::Running, 1, 0)));
        assert!(then(read(Status::Pending, 1, 0)));
        assert!(!then(read(Status::Failed, 1, RELEASED)));
    }

    #[test]
    fn release_fails_an_interruption_limited_job_only_if_it_started() {
        let limited = |_| Asks { is_limited: true, ..Asks::default() };
        let ops = [report(RELEASED, Some(Reported::Applied)), read(Status::Failed, 1, RELEASED)];
        assert!(is_legal(limited, true, &ops));
        assert!(!is_legal(limited, false, &ops));
    }
}
