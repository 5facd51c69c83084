//! The JSON object of a cron.

use schemars::JsonSchema;
use serde::Serialize;

use crate::format::json::SetupShape;
use crate::format::number::Number;
use crate::format::schedule;
use crate::format::schema::add_lease_keys;
use crate::jobs::cron::{CronOutcome, CronView, Missed};
use crate::jobs::job::{Body, Status};
use crate::jobs::options::Options;
use crate::types::{CronName, JobId, Millis, QueueName};
use crate::wire::crons::CronAdded;

/// A cron, as `cron list` and `cron show` print it.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Cron")]
#[schemars(description = "A cron.")]
pub struct CronShape<'a> {
    name: &'a CronName,
    spec: &'a str,
    tz: &'a str,
    #[schemars(with = "Missed")]
    missed: &'static str,
    queue: &'a QueueName,
    created_ms: Number,
    paused_ms: Option<Number>,
    next_ms: Option<Number>,
    last_slot_ms: Option<Number>,
    last_job: Option<String>,
    last_error: Option<&'a str>,
    last_outcome: Option<OutcomeShape>,
    /// When a job last completed.
    last_success_ms: Option<Number>,
    /// Set if the cron has stalled: the time since which no job has finished.
    stalled_since_ms: Option<Number>,
    /// How the `on-failure` command last ended.
    on_failure_outcome: Option<OutcomeShape>,
    /// Set while the `on-failure` command is waiting to start: when it was submitted.
    on_failure_pending_since_ms: Option<Number>,
    fired: Number,
    skipped: Number,
    missed_count: Number,
    last_missed_ms: Option<Number>,
    refused: Number,
    last_refused_ms: Option<Number>,
    next_slots_ms: Vec<Number>,
    source: Option<&'a CronName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<AskedShape>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_bytes: Option<Number>,
}

/// How a cron's most recently finished job ended.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CronOutcome")]
struct OutcomeShape {
    #[schemars(with = "JobId")]
    job: String,
    #[schemars(with = "Status")]
    status: &'static str,
    finished_ms: Number,
    exit_code: Option<i32>,
    /// The number of consecutive failed jobs.
    failures: Number,
}

impl From<CronOutcome> for OutcomeShape {
    fn from(it: CronOutcome) -> Self {
        Self {
            job: it.job.to_string(),
            status: it.status.as_str(),
            finished_ms: Number(it.finished_ms.0),
            exit_code: it.exit_code,
            failures: Number(it.failures),
        }
    }
}

/// The output of `cron add`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CronAdded")]
#[schemars(description = "The result of adding a cron.")]
pub struct AddedShape<'a> {
    cron: &'a CronName,
    created: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    replaced: bool,
    next_ms: Option<Number>,
}

impl<'a> AddedShape<'a> {
    #[must_use]
    pub fn new(cron: &'a CronName, added: CronAdded) -> Self {
        let CronAdded { created, replaced, next_ms } = added;
        Self { cron, created, replaced, next_ms: next_ms.map(|at| Number(at.0)) }
    }
}

/// The options of a cron's jobs.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CronOptions", transform = add_lease_keys)]
pub struct AskedShape {
    #[serde(flatten)]
    #[schemars(with = "Option<Options>")]
    others: Options,
    #[serde(flatten)]
    #[schemars(skip)]
    setup: Option<SetupShape>,
}

impl From<&Options> for AskedShape {
    fn from(options: &Options) -> Self {
        Self {
            others: Options { setup: None, ..options.clone() },
            setup: options.setup.clone().map(SetupShape),
        }
    }
}

impl<'a> From<&'a CronView> for CronShape<'a> {
    fn from(cron: &'a CronView) -> Self {
        let number = |at: Option<Millis>| at.map(|at| Number(at.0));
        let (command, payload_bytes) = match &cron.body {
            Some(Body::Command(words)) => (Some(words.as_slice()), None),
            Some(Body::Payload(bytes)) => {
                (None, Some(Number(u64::try_from(bytes.len()).unwrap_or(u64::MAX))))
            }
            None => (None, None),
        };
        Self {
            name: &cron.name,
            spec: &cron.spec,
            tz: &cron.tz,
            missed: cron.missed.as_str(),
            queue: &cron.queue,
            created_ms: Number(cron.created_ms.0),
            paused_ms: number(cron.paused_ms),
            next_ms: number(cron.next_ms),
            last_slot_ms: number(cron.last_slot_ms),
            last_job: cron.last_job.map(|id| id.to_string()),
            last_error: cron.last_error.as_deref(),
            last_outcome: cron.last_outcome().map(OutcomeShape::from),
            last_success_ms: number(cron.last_success_ms()),
            stalled_since_ms: number(cron.stalled_since_ms()),
            on_failure_outcome: cron.on_failure_outcome().map(OutcomeShape::from),
            on_failure_pending_since_ms: number(cron.pending_on_failure_job().map(|(at, _)| at)),
            fired: Number(cron.fired),
            skipped: Number(cron.skipped),
            missed_count: Number(cron.missed_count()),
            last_missed_ms: number(cron.lost.last_missed_ms),
            refused: Number(cron.lost.refused),
            last_refused_ms: number(cron.lost.last_refused_ms),
            next_slots_ms: schedule::slots(&cron.spec, &cron.tz, cron.next_ms)
                .iter()
                .map(|at| Number(at.0))
                .collect(),
            source: cron.source.as_ref(),
            options: cron.options.as_deref().map(AskedShape::from),
            command,
            payload_bytes,
        }
    }
}
