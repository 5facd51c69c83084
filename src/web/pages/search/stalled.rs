//! Finds pending jobs that cannot finish without an operator or a deployment.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::jobs::filter::Filter;
use crate::jobs::job::Status;
use crate::phrases;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::web::pages::search::scan::{Budget, scan_jobs};

/// During a rolling deployment, old workers decline a job a few times.
const DECLINES_MIN: u32 = 5;

/// The scan continues to this many jobs even if none is held, because a declined job is ready
/// between its delay and its next attempt.
const EXAMINED_MIN: u64 = 1000;

/// A number of jobs, and the oldest of them.
pub(crate) type Tally<'a> = (u64, &'a Job);

#[derive(Default)]
pub(crate) struct StalledJobs<'a> {
    /// The jobs that workers keep declining, by task.
    pub(crate) declined: BTreeMap<&'a str, Tally<'a>>,
    /// See [`is_blocked_by_failed_input`].
    pub(crate) blocked: Option<Tally<'a>>,
    /// The counts are lower bounds.
    pub(crate) is_partial: bool,
}

impl<'a> StalledJobs<'a> {
    pub(crate) fn find(machine: &'a Machine) -> Self {
        let (mut found, mut held) = (Self::default(), machine.counts().held);
        let mut wanted = machine.count(Status::Pending, None).min(EXAMINED_MIN);
        if wanted == 0 {
            return found;
        }
        let filter = Filter { status: Some(Status::Pending), ..Filter::default() };
        let rest = scan_jobs(machine, &filter, Budget::PAGE, |job| {
            if is_repeatedly_declined(job) {
                found.declined.entry(job.stage_name()).or_insert((0, job)).0 += 1;
            } else if is_blocked_by_failed_input(machine, job) {
                found.blocked.get_or_insert((0, job)).0 += 1;
            }
            (held, wanted) = (held.saturating_sub(job.is_held().into()), wanted.saturating_sub(1));
            if held == 0 && wanted == 0 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        Self { is_partial: rest.is_some(), ..found }
    }
}

fn is_repeatedly_declined(job: &Job) -> bool {
    let extra = job.extra.as_ref().filter(|extra| extra.put_off >= DECLINES_MIN);
    let last = extra.and_then(|extra| extra.past.back());
    !job.is_suspended() && last.is_some_and(|last| phrases::is_decline_error(&last.error))
}

/// Returns whether a pending job waits for an input that has failed or was cancelled.
pub(crate) fn is_blocked_by_failed_input(machine: &Machine, job: &Job) -> bool {
    let after = job.options().after.as_slice().iter().enumerate();
    let awaited = after.filter(|(bit, _)| job.waits() >> bit & 1 == 1);
    let mut awaited = awaited.filter_map(|(_, id)| machine.job(*id));
    let batch = job.members().filter(|it| job.status == Status::Pending && !it.released);
    awaited.any(|other| matches!(other.status, Status::Failed | Status::Cancelled))
        || batch.is_some_and(|members| members.is_done() && members.ended_badly() > 0)
}
