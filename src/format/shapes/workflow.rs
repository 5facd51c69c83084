//! A workflow in JSON and in words.

use schemars::JsonSchema;
use serde::Serialize;

use crate::format::display::with_thousands_separators;
use crate::format::number::Number;
use crate::jobs::dependencies::workflow::{StatusCounts, Workflow, WorkflowFailure, WorkflowStage};
use crate::jobs::job::Status;
use crate::types::JobId;

/// All jobs that prerequisites and batches connect to one job, in either direction.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Workflow")]
pub(crate) struct WorkflowShape {
    #[schemars(with = "JobId")]
    id: String,
    counts: CountsShape,
    /// The first job that failed by itself, rather than because of an input. Without such a job,
    /// the first that was cancelled, or else the first that failed because of an input.
    first_failure: Option<FailureShape>,
    /// The first 500 stages, each after the stages that it waits for.
    stages: Vec<StageShape>,
    omitted_stages: Number,
    /// More than 100,000 jobs are connected, and only the nearest 100,000 are described.
    too_large: bool,
    #[serde(flatten)]
    stale: StaleShape,
}

/// The key that lists jobs with stale inputs.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(description = "")]
pub(crate) struct StaleShape {
    /// The completed jobs whose results may be out of date, because one of their inputs has run
    /// again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<JobId>")]
    stale_inputs: Vec<String>,
}

impl StaleShape {
    pub(crate) fn new(jobs: &[JobId]) -> Self {
        Self { stale_inputs: jobs.iter().map(JobId::to_string).collect() }
    }
}

/// A number of jobs for each status.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StatusCounts")]
struct CountsShape {
    pending: Number,
    running: Number,
    completed: Number,
    failed: Number,
    cancelled: Number,
}

/// A job that failed or was cancelled.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WorkflowFailure")]
struct FailureShape {
    #[schemars(with = "JobId")]
    id: String,
    name: String,
    #[schemars(with = "Status")]
    status: &'static str,
    error: String,
}

/// The jobs of a workflow that have the same name and depth.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WorkflowStage")]
struct StageShape {
    /// The jobs' task, or else their program, or else their queue.
    name: String,
    /// The length of the longest chain of inputs that leads to these jobs.
    depth: u32,
    counts: CountsShape,
    /// The stage's first failure, or else its first job.
    #[schemars(with = "JobId")]
    job: String,
    /// The positions of the stages that this one waits for, counted from 0.
    after: Vec<u32>,
}

/// The number of jobs that were retried or cancelled.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WorkflowChanged")]
pub(crate) struct WorkflowChangedShape {
    #[schemars(with = "JobId")]
    id: String,
    changed: Number,
    /// The jobs that were not changed, because they have other owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<Number>,
    /// The children that were not retried, because their calls have ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<JobId>")]
    ended_children: Vec<String>,
    #[serde(flatten)]
    stale: StaleShape,
}

impl WorkflowChangedShape {
    pub(crate) fn new(id: JobId, changed: u64, stale: &[JobId]) -> Self {
        Self {
            id: id.to_string(),
            changed: Number(changed),
            skipped: None,
            ended_children: Vec::new(),
            stale: StaleShape::new(stale),
        }
    }

    pub(crate) fn with_ended_children(self, ids: &[JobId]) -> Self {
        Self { ended_children: ids.iter().map(JobId::to_string).collect(), ..self }
    }

    pub(crate) fn with_skipped(self, skipped: u64) -> Self {
        Self { skipped: (skipped > 0).then_some(Number(skipped)), ..self }
    }
}

impl From<StatusCounts> for CountsShape {
    fn from(counts: StatusCounts) -> Self {
        let [pending, running, completed, failed, cancelled] =
            [counts.pending, counts.running, counts.completed, counts.failed, counts.cancelled]
                .map(Number);
        Self { pending, running, completed, failed, cancelled }
    }
}

impl From<Workflow> for WorkflowShape {
    fn from(workflow: Workflow) -> Self {
        let failure = |WorkflowFailure { id, name, status, error }| FailureShape {
            id: id.to_string(),
            name,
            status: status.as_str(),
            error,
        };
        let stage = |WorkflowStage { name, depth, counts, job, after }| StageShape {
            name,
            depth,
            counts: counts.into(),
            job: job.to_string(),
            after,
        };
        Self {
            id: workflow.id.to_string(),
            counts: workflow.counts.into(),
            first_failure: workflow.first_failure.map(failure),
            stages: workflow.stages.into_iter().map(stage).collect(),
            omitted_stages: Number(workflow.omitted_stages),
            too_large: workflow.too_large,
            stale: StaleShape::new(&workflow.stale_inputs),
        }
    }
}

/// Describes completed jobs with stale inputs. Returns `None` if there are none.
pub(crate) fn format_stale_input_notice(jobs: &[JobId]) -> Option<String> {
    /// Maximum number of ids in the text.
    const NAMED_MAX: usize = 5;
    let named: Vec<_> = jobs.iter().take(NAMED_MAX).map(JobId::to_string).collect();
    let more = match jobs.len() - named.len() {
        0 => String::new(),
        more => format!(" and {} more", with_thousands_separators(more as u64)),
    };
    match named.as_slice() {
        [] => None,
        [id] => Some(format!(
            "job {id} has a stale result: it had completed before one of its inputs ran again"
        )),
        ids => Some(format!(
            "jobs {}{more} have stale results: they had completed before their inputs ran again",
            ids.join(", ")
        )),
    }
}

/// Formats counts as in `998 completed, 2 failed`.
pub(crate) fn format_counts(counts: StatusCounts) -> String {
    let present = Status::ALL.into_iter().filter(|status| counts.of(*status) > 0);
    let each = present.map(|status| {
        format!("{} {}", with_thousands_separators(counts.of(status)), status.as_str())
    });
    each.collect::<Vec<_>>().join(", ")
}
