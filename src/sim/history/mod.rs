//! Records of client operations, and the linearizability check of each job's history.

pub mod generate;
pub mod job_model;
pub mod linearizability;
pub mod recorder;
pub(super) mod releases;
pub mod rules;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::sim::history::job_model::{JobModel, Op};
use crate::sim::history::linearizability::{Operation, Verdict};
use crate::sim::history::releases::{Release, ReleaseAwareModel};
use crate::types::JobId;

/// One client's operation on one job. A request about several jobs has one record per job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub client: u64,
    #[serde(with = "as_text")]
    pub job: JobId,
    /// The invocation time, on one clock for the whole history.
    pub invoked_us: u64,
    /// `None` if the outcome is unknown.
    pub returned_us: Option<u64>,
    #[serde(flatten)]
    pub op: Op,
}

mod as_text {
    //! Serializes a job id as its 32 digits.

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::types::JobId;

    pub(super) fn serialize<S: Serializer>(id: &JobId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<JobId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl Record {
    /// Formats the record as one line of JSON, without a newline.
    #[must_use]
    pub fn to_line(&self) -> String {
        serde_json::to_string(self).expect("numbers and texts can be written")
    }

    pub fn from_line(line: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(line)
    }

    /// Converts the record to the checker's operations.
    fn to_operations(&self) -> impl Iterator<Item = Operation<Op>> {
        let (invoked, returned) = match self.op {
            // The notification may be late, so the assignment may have happened at any earlier
            // time.
            Op::Assigned { .. } => (0, self.returned_us),
            Op::Submit { .. } | Op::Look { .. } | Op::Cancel { .. } | Op::Report { .. } => {
                (self.invoked_us, self.returned_us)
            }
        };
        let ghost = self.op.ghost().map(|op| Operation { op, invoked, returned: None });
        let is_recorded = returned.is_some() || self.op.is_change();
        let own = is_recorded.then(|| Operation { op: self.op.clone(), invoked, returned });
        own.into_iter().chain(ghost)
    }
}

/// The result of checking many jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    pub jobs: u64,
    pub operations: u64,
    /// Search steps used.
    pub steps: u64,
    /// Descriptions of the histories that are not linearizable.
    pub illegal: Vec<String>,
    /// Jobs whose search hit the step limit. These do not count as passed.
    pub undecided: Vec<JobId>,
}

impl Checked {
    pub fn add(&mut self, other: Self) {
        self.jobs += other.jobs;
        self.operations += other.operations;
        self.steps += other.steps;
        self.illegal.extend(other.illegal);
        self.undecided.extend(other.undecided);
    }

    /// Describes the first failure, if any.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if let Some(first) = self.illegal.first() {
            return Some(format!(
                "{} of {} jobs have a history that is not linearizable; {first}",
                self.illegal.len(),
                self.jobs
            ));
        }
        let first = self.undecided.first()?;
        Some(format!(
            "linearizability is undecided for {} of {} jobs, such as {first}; expected the search \
             to finish within its limit",
            self.undecided.len(),
            self.jobs
        ))
    }
}

/// Checks each job's history separately. The result is the same as for a check of the combined
/// history (Herlihy and Wing 1990, "locality").
#[must_use]
pub fn check_jobs(model: &JobModel, records: &[Record], steps_max: u64) -> Checked {
    check_linearizability_with_job_releases(model, records, &[], steps_max)
}

/// Like [`check_jobs`], for a history in which some reports are releases.
pub(super) fn check_linearizability_with_job_releases(
    model: &JobModel,
    records: &[Record],
    releases: &[Release],
    steps_max: u64,
) -> Checked {
    let mut by_job: BTreeMap<JobId, Vec<&Record>> = BTreeMap::new();
    for record in records {
        by_job.entry(record.job).or_default().push(record);
    }
    let mut checked = Checked::default();
    for (job, records) in by_job {
        let history = deduplicated_operations(&records);
        checked.jobs += 1;
        checked.operations += history.len() as u64;
        let releases = releases.iter().copied().filter(|it| it.job == job).collect();
        let model = ReleaseAwareModel { model: model.of(job), releases };
        match linearizability::check(&model, &history, steps_max) {
            Verdict::Legal { steps } => checked.steps += steps,
            Verdict::Undecided { steps } => {
                checked.steps += steps;
                checked.undecided.push(job);
            }
            Verdict::Illegal(illegal) => {
                let text =
                    illegal.describe(|operation| format_operation(operation, &model), &history);
                checked.illegal.push(format!("job {job}: {text}"));
            }
        }
    }
    checked
}

/// Collects one job's operations, keeping the first notification of each assignment.
fn deduplicated_operations(records: &[&Record]) -> Vec<Operation<Op>> {
    let mut assigned: BTreeMap<(u64, u32), Operation<Op>> = BTreeMap::new();
    let mut history = Vec::with_capacity(records.len());
    for operation in records.iter().flat_map(|record| record.to_operations()) {
        let Op::Assigned { attempt, fence } = operation.op else {
            history.push(operation);
            continue;
        };
        let first = assigned.entry((fence, attempt)).or_insert_with(|| operation.clone());
        if operation.returned < first.returned {
            *first = operation;
        }
    }
    history.extend(assigned.into_values());
    history
}

fn format_operation(operation: &Operation<Op>, model: &ReleaseAwareModel) -> String {
    let Operation { op, invoked, returned } = operation;
    let until = returned.map_or("?".into(), |returned| returned.to_string());
    let note = if model.release_of(op).is_some() { " (a release)" } else { "" };
    format!("{invoked}..{until} us  {op:?}{note}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::Status;
    use crate::sim::history::job_model::{Cancelled, Reported, Seen, Submitted};
    use crate::sim::history::linearizability::STEPS_MAX;

    fn record(invoked_us: u64, returned_us: Option<u64>, op: Op) -> Record {
        Record { client: 7, job: JobId([1; 16]), invoked_us, returned_us, op }
    }

    fn successful_submit_op() -> Op {
        Op::Submit { content: 1 << 60, repeated: false, outcome: Some(Submitted::Created) }
    }

    fn verdict(records: &[Record]) -> Option<String> {
        check_jobs(&JobModel::default(), records, STEPS_MAX).fault()
    }

    #[test]
    fn record_round_trips_through_a_json_line() {
        let seen = Seen { status: Status::Running, attempt: 1, fence: u64::MAX, result: 0 };
        let ops = [
            successful_submit_op(),
            Op::Look { seen: Some(seen) },
            Op::Look { seen: None },
            Op::Cancel { repeated: true, outcome: Some(Cancelled::Ended(Some(Status::Failed))) },
            Op::Cancel { repeated: true, outcome: None },
            Op::Report {
                fence: 4,
                completed: true,
                result: 9,
                outcome: Some(Reported::StaleFence),
            },
            Op::Assigned { attempt: 2, fence: 8 },
        ];
        for op in ops {
            for returned_us in [Some(12), None] {
                let record = record(5, returned_us, op.clone());
                let line = record.to_line();
                assert_eq!(Record::from_line(&line).unwrap(), record, "{line}");
            }
        }
        let line = record(5, Some(6), Op::Look { seen: None }).to_line();
        let text = r#"{"client":7,"job":"01010101010101010101010101010101","invoked_us":5,"returned_us":6,"op":"look","seen":null}"#;
        assert_eq!(line, text);
        assert!(Record::from_line("{}").is_err());
    }

    #[test]
    fn earlier_try_of_a_retried_cancel_may_apply_late() {
        let gone = |repeated| {
            let outcome = Some(Cancelled::NotFound);
            let seen = Seen { status: Status::Cancelled, attempt: 1, fence: 0, result: 0 };
            [
                record(0, Some(10), Op::Cancel { repeated, outcome }),
                record(20, Some(30), successful_submit_op()),
                record(40, Some(50), Op::Look { seen: Some(seen) }),
            ]
        };
        assert_eq!(verdict(&gone(true)), None);
        assert!(verdict(&gone(false)).unwrap().contains("no order of these operations"));
    }

    #[test]
    fn assignment_must_precede_reads_that_see_it() {
        let assigned = Op::Assigned { attempt: 1, fence: 4096 };
        let seen = Seen { status: Status::Running, attempt: 1, fence: 4096, result: 0 };
        let look = Op::Look { seen: Some(seen) };
        let late = [
            record(0, Some(1), successful_submit_op()),
            record(10, Some(11), look.clone()),
            record(20, Some(21), assigned.clone()),
        ];
        assert_eq!(verdict(&late), None);
        let pending = Seen { status: Status::Pending, fence: 0, ..seen };
        let back = [
            record(0, Some(1), successful_submit_op()),
            record(10, Some(11), assigned),
            record(20, Some(21), Op::Look { seen: Some(pending) }),
        ];
        assert!(verdict(&back).is_some(), "it ran, and never was assigned");
    }

    #[test]
    fn undecided_history_fails_the_check() {
        let records = [
            record(0, Some(1), successful_submit_op()),
            record(2, Some(3), Op::Look { seen: None }),
        ];
        let checked = check_jobs(&JobModel::default(), &records, 1);
        assert!(checked.fault().unwrap().contains("undecided"));
    }
}
