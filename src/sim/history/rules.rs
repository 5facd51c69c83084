//! Rules that span all jobs of a history, each checked in one pass.

use std::collections::BTreeMap;

use crate::jobs::job::Status;
use crate::sim::history::Record;
use crate::sim::history::job_model::{Op, Reported, Seen, Submitted};
use crate::types::JobId;

/// The final state of a history, and the expectations for that state.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    /// Every job, as observed after the cluster settled.
    pub jobs: &'a BTreeMap<JobId, Seen>,
    /// Finished jobs may have been purged.
    pub may_forget: bool,
    /// Every job has had time to finish.
    pub must_be_over: bool,
    /// Every assignment is in the history, so a report accepted under any other fence is a
    /// violation.
    pub tells_assignments: bool,
}

/// Returns the first violation of these rules:
///
/// - No acknowledged job is lost.
/// - No job exists without a submit.
/// - Every job has finished.
/// - A fence belongs to one assignment.
/// - A job's fences increase with its attempts.
/// - A job ends with its newest observed fence.
/// - Every accepted report has an assigned fence.
/// - The result of a failed or cancelled job was reported for its last attempt.
pub fn check(records: &[Record], end: End<'_>) -> Result<(), String> {
    let mut submitted: BTreeMap<JobId, bool> = BTreeMap::new();
    let mut tokens: BTreeMap<u64, (JobId, u32)> = BTreeMap::new();
    let mut by_job: BTreeMap<JobId, BTreeMap<u64, u32>> = BTreeMap::new();
    for Record { job, op, .. } in records {
        match op {
            Op::Submit { outcome, .. } => {
                let is_there = matches!(outcome, Some(Submitted::Created | Submitted::Known));
                *submitted.entry(*job).or_default() |= is_there;
            }
            Op::Assigned { attempt, fence } => {
                let holder = *tokens.entry(*fence).or_insert((*job, *attempt));
                if holder != (*job, *attempt) {
                    return Err(format!(
                        "fence {fence} was given to attempt {} of job {}, and to attempt \
                         {attempt} of job {job}; expected one attempt per fence",
                        holder.1, holder.0
                    ));
                }
                by_job.entry(*job).or_default().insert(*fence, *attempt);
            }
            Op::Look { .. } | Op::Cancel { .. } | Op::Report { .. } => {}
        }
    }
    for (job, fences) in &by_job {
        check_attempt_and_fence_order(*job, fences, end)?;
    }
    for (job, is_acknowledged) in &submitted {
        if *is_acknowledged && !end.may_forget && !end.jobs.contains_key(job) {
            return Err(format!(
                "job {job} is lost; expected it to exist, because its submit was acknowledged"
            ));
        }
    }
    for (job, seen) in end.jobs {
        if !submitted.contains_key(job) {
            return Err(format!(
                "job {job} exists but was never submitted; expected only submitted jobs: {seen:?}"
            ));
        }
        if end.must_be_over && !seen.status.is_final() {
            return Err(format!(
                "job {job} has not finished; expected a final status, found {seen:?}"
            ));
        }
    }
    if end.tells_assignments {
        check_results_were_reported(records, end)?;
        return check_accepted_fences_were_assigned(records, &by_job);
    }
    Ok(())
}

/// Checks that a job's attempt numbers increase with its fences, and that the job ended under its
/// newest fence.
fn check_attempt_and_fence_order(
    job: JobId,
    fences: &BTreeMap<u64, u32>,
    end: End<'_>,
) -> Result<(), String> {
    for ((fence, attempt), (later, next)) in fences.iter().zip(fences.iter().skip(1)) {
        if next < attempt {
            return Err(format!(
                "job {job} had attempt {attempt} under fence {fence}, then attempt {next} under \
                 fence {later}; expected the number never to decrease"
            ));
        }
    }
    if let (Some(seen), Some((newest, _))) = (end.jobs.get(&job), fences.last_key_value())
        && seen.fence < *newest
    {
        return Err(format!(
            "job {job} finished as {seen:?}; expected at least its newest fence, {newest}"
        ));
    }
    Ok(())
}

/// A stale report may add its result to a job, so the job model accepts any result there.
fn check_results_were_reported(records: &[Record], end: End<'_>) -> Result<(), String> {
    let mut unexplained = end.jobs.clone();
    unexplained.retain(|_, seen| seen.status != Status::Completed && seen.result != 0);
    for Record { job, op, .. } in records {
        if let Op::Report { fence, result, .. } = *op
            && unexplained.get(job).is_some_and(|it| (it.fence, it.result) == (fence, result))
        {
            unexplained.remove(job);
        }
    }
    unexplained.first_key_value().map_or(Ok(()), |(job, seen)| {
        Err(format!(
            "job {job} finished as {seen:?}; expected a report or a cancel with that result"
        ))
    })
}

/// Checks that reports were accepted only under assigned fences.
fn check_accepted_fences_were_assigned(
    records: &[Record],
    by_job: &BTreeMap<JobId, BTreeMap<u64, u32>>,
) -> Result<(), String> {
    for Record { job, op, .. } in records {
        if let Op::Report { fence, outcome: Some(Reported::Applied), .. } = op
            && by_job.get(job).is_none_or(|fences| !fences.contains_key(fence))
        {
            return Err(format!(
                "a report of job {job} was accepted under fence {fence}, which was never \
                 assigned; expected a rejection"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::CollectExt;

    const ONE: JobId = JobId([1; 16]);
    const TWO: JobId = JobId([2; 16]);
    const ENDED: Seen = Seen { status: Status::Completed, attempt: 2, fence: 20, result: 5 };

    fn record(job: JobId, op: Op) -> Record {
        Record { client: 1, job, invoked_us: 1, returned_us: Some(2), op }
    }

    fn submit_record(job: JobId, outcome: Option<Submitted>) -> Record {
        record(job, Op::Submit { content: 0, repeated: false, outcome })
    }

    fn assign_record(job: JobId, attempt: u32, fence: u64) -> Record {
        record(job, Op::Assigned { attempt, fence })
    }

    fn valid_history() -> Vec<Record> {
        let outcome = Some(Reported::Applied);
        let report = Op::Report { fence: 20, completed: true, result: 5, outcome };
        vec![
            submit_record(ONE, Some(Submitted::Created)),
            assign_record(ONE, 1, 10),
            assign_record(ONE, 2, 20),
            assign_record(ONE, 2, 20),
            record(ONE, report),
            submit_record(TWO, None),
        ]
    }

    fn verdict(records: &[Record], jobs: &[(JobId, Seen)]) -> Result<(), String> {
        let jobs = jobs.iter().copied().collect_map();
        let (must_be_over, tells_assignments) = (true, true);
        check(records, End { jobs: &jobs, may_forget: false, must_be_over, tells_assignments })
    }

    fn assert_violation(records: &[Record], jobs: &[(JobId, Seen)], why: &str) {
        let fault = verdict(records, jobs).expect_err(why);
        assert!(fault.contains(why), "{fault}");
    }

    #[test]
    fn valid_history_passes_with_either_outcome_of_an_unknown_submit() {
        assert_eq!(verdict(&valid_history(), &[(ONE, ENDED)]), Ok(()));
        assert_eq!(verdict(&valid_history(), &[(ONE, ENDED), (TWO, ENDED)]), Ok(()));
    }

    #[test]
    fn each_violation_is_detected() {
        assert_violation(&valid_history(), &[], "is lost");
        assert_violation(
            &valid_history(),
            &[(ONE, ENDED), (JobId([3; 16]), ENDED)],
            "never submitted",
        );
        let pending = Seen { status: Status::Pending, ..ENDED };
        assert_violation(&valid_history(), &[(ONE, pending)], "has not finished");
        assert_violation(&valid_history(), &[(ONE, Seen { fence: 10, ..ENDED })], "newest fence");
        let cancelled = Seen { status: Status::Cancelled, result: 7, ..ENDED };
        assert_violation(&valid_history(), &[(ONE, cancelled)], "expected a report or a cancel");
        let with = |record| valid_history().into_iter().chain([record]).collect::<Vec<_>>();
        assert_violation(&with(assign_record(TWO, 1, 20)), &[(ONE, ENDED)], "fence 20 was given");
    }

    #[test]
    fn attempt_numbers_must_increase_with_fences() {
        let mut records = valid_history();
        records.push(assign_record(ONE, 3, 15));
        assert_violation(&records, &[(ONE, ENDED)], "then attempt 2 under fence 20");
    }

    #[test]
    fn report_with_an_unassigned_fence_is_detected() {
        let outcome = Some(Reported::Applied);
        let mut records = valid_history();
        records.push(record(ONE, Op::Report { fence: 21, completed: true, result: 5, outcome }));
        assert_violation(&records, &[(ONE, ENDED)], "never assigned");
    }
}
