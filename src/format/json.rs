//! The fields and field order of the JSON output.

use std::borrow::Cow;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::format::catch_up::Behind;
use crate::format::lease::AttemptLeaseShape;
use crate::format::number::Number;
use crate::format::resources::JobUsageShape;
use crate::format::schema;
use crate::format::shapes::checkpoints::{CheckpointShape, SavedFailureShape};
use crate::format::shapes::signals::SignalShape;
use crate::format::timeline::{
    Event, EventShape, error_and_note, timeline, view_without_cancelled_wait,
};
use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::inputs::Input;
use crate::jobs::groups::{GroupException, GroupRules, GroupView};
use crate::jobs::intake::{Intake, Progress};
use crate::jobs::job::cause::Cause;
use crate::jobs::job::owners::CommandAccount;
use crate::jobs::job::record::Record;
use crate::jobs::job::signals::Signal;
use crate::jobs::job::{Body, JobView, Serves, Status};
use crate::jobs::options::{Options, Setup, Shown, Tags};
use crate::jobs::queue_rules::{Rate, Retain};
use crate::jobs::resources::{DeviceHolder, Resources, WorkerResources};
use crate::types::JobId;
use crate::wire::health::Finding;
use crate::wire::message::{ClusterStatus, LogLine, NodeStatus, QueueView, Submitted, WorkerView};

/// A job, as `get`, `list`, `wait` and `submit --wait` print it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Job")]
#[schemars(description = "A job. Lists omit the command or payload, and the timeline.")]
pub struct JobShape {
    #[schemars(with = "JobId")]
    id: String,
    queue: String,
    #[schemars(with = "Status")]
    status: &'static str,
    /// The number of the last attempt, from 1.
    attempt: u32,
    worker: Option<String>,
    /// The fencing token of the last attempt.
    fence: Option<Number>,
    exit_code: Option<i32>,
    /// Interleaved stdout and stderr, or the worker's result.
    output: String,
    /// Only a part of the output was kept.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    output_cut: bool,
    /// The exact bytes of `output`, present if they are not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    output_base64: Option<String>,
    /// `output` without stderr.
    stdout: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stdout_cut: bool,
    /// The exact bytes of `stdout`, present if they are not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_base64: Option<String>,
    error: Option<String>,
    /// Why the job did not complete or, while it is unfinished, why its last attempt failed:
    /// `exit_code`, `signal`, `timeout`, `out_of_memory`, `start_failed`, `worker_lost`,
    /// `interrupted`, `expired`, `prerequisite`, `cancelled` or `error`. Later versions may add
    /// values.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    created_ms: Number,
    started_ms: Option<Number>,
    finished_ms: Option<Number>,
    /// Who submitted the command, if the cluster records owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    #[serde(flatten)]
    options: OptionsShape,
    /// The number of unfinished prerequisites.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<MembersShape>,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<ProgressShape>,
    #[serde(skip_serializing_if = "is_zero")]
    interrupted: u32,
    /// The lease of the running attempt. Present only if a single running job was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt_lease: Option<AttemptLeaseShape>,
    #[serde(flatten)]
    usage: JobUsageShape,
    /// The saved steps and cursors. Present only if a single job was requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    checkpoints: Vec<CheckpointShape>,
    /// The failed steps after which the job has gone on. Present only if a single job was
    /// requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failures: Vec<SavedFailureShape>,
    /// The sleep or signal that the job waits for. Its `name` is the one that a sender needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting_for: Option<SignalShape>,
    /// The job's waits and signals. Present only if a single job was requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    signals: Vec<SignalShape>,
    /// An input has run again since the job produced its result, steps or cursors. Present only if
    /// a single job was requested.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stale_inputs: bool,
    /// The wait that a retry starts again, because its timeout or its child's failure has ended the
    /// job. Present only if a single job was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_reopens: Option<String>,
    /// The job that has called this one, or its array. Present only if a single job was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<JobId>")]
    parent: Option<String>,
    /// In lists: the start of the command or payload, for display.
    #[serde(skip_serializing_if = "Option::is_none")]
    preview: Option<String>,
    #[serde(flatten)]
    body: Option<BodyShape>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Event>>")]
    timeline: Option<Vec<EventShape>>,
}

/// A job's command or payload.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = schema::merge_variants_into_object)]
pub enum BodyShape {
    Command(Vec<String>),
    Payload(String),
    /// A payload that is not UTF-8.
    PayloadBase64(String),
}

impl From<&Body> for BodyShape {
    fn from(body: &Body) -> Self {
        match body {
            Body::Command(words) => Self::Command(words.clone()),
            Body::Payload(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => Self::Payload(text.into()),
                Err(_) => Self::PayloadBase64(BASE64_STANDARD.encode(bytes)),
            },
        }
    }
}

impl JobShape {
    /// Includes the body, the timeline and the record, for `get` and `show`.
    #[must_use]
    pub fn whole(job: &JobView) -> Self {
        let Record {
            lease,
            usage,
            checkpoints,
            failures,
            stale_inputs,
            signals,
            wait,
            retry_reopens,
            parent,
        } = job.record();
        let row = Self::from(job);
        let usage = usage.as_ref().zip(job.fence);
        Self {
            attempt_lease: lease.map(AttemptLeaseShape::from),
            usage: usage.map(|(usage, last)| JobUsageShape::new(usage, last)).unwrap_or_default(),
            checkpoints: checkpoints.iter().map(CheckpointShape::without_value).collect(),
            failures: failures.iter().map(SavedFailureShape::without_value).collect(),
            stale_inputs: *stale_inputs,
            retry_reopens: retry_reopens.clone(),
            parent: parent.map(|id| id.to_string()),
            waiting_for: wait.as_ref().map(SignalShape::without_value),
            signals: signals.iter().map(SignalShape::without_value).collect(),
            timeline: Some(
                timeline(&view_without_cancelled_wait(job))
                    .into_iter()
                    .map(EventShape::from)
                    .collect(),
            ),
            body: job.body.as_ref().map(BodyShape::from),
            cause: row.cause.filter(|_| wait.is_none()),
            ..row
        }
    }

    /// Like [`JobShape::whole`], with the values of the signals.
    pub(crate) fn with_signal_values(job: &JobView) -> Self {
        let signals = job.record().signals.iter().map(SignalShape::with_value).collect();
        Self { signals, ..Self::whole(job) }
    }

    /// Creates a row of a list.
    pub(crate) fn listed(job: &JobView, wait: Option<&Signal>) -> Self {
        Self { waiting_for: wait.map(SignalShape::without_value), ..Self::from(job) }
    }

    /// Drops the bulk that a reader of the result does not need: the command or payload, and a
    /// completed job's `output`, which repeats `stdout`.
    pub(crate) fn drop_bulky_fields(&mut self) {
        self.body = None;
        if self.status == Status::Completed.as_str() {
            (self.output, self.output_base64) = (String::new(), None);
        }
    }
}

impl From<&JobView> for JobShape {
    /// Non-UTF-8 output appears twice: as text with replacement characters, and as Base64. The
    /// timeline is omitted, because a listed job has only its last attempt.
    fn from(job: &JobView) -> Self {
        let options = job.options.as_deref().unwrap_or(Options::NONE);
        let is_after = !options.after.is_empty();
        let (error, note) = error_and_note(job);
        let stdout = job.stdout();
        Self {
            id: job.id.to_string(),
            queue: job.queue.to_string(),
            status: job.status.as_str(),
            attempt: job.attempt,
            worker: job.worker.as_ref().map(ToString::to_string),
            fence: job.fence.map(|fence| Number(fence.0)),
            exit_code: job.exit_code,
            output: String::from_utf8_lossy(&job.output).into_owned(),
            output_cut: job.output_cut,
            output_base64: base64_unless_text(&job.output),
            stdout: String::from_utf8_lossy(&stdout).into_owned(),
            stdout_cut: job.is_stdout_cut(),
            stdout_base64: base64_unless_text(&stdout),
            error,
            cause: Cause::from_job(job).map(Cause::as_str),
            note,
            created_ms: Number(job.created_ms.0),
            started_ms: job.started_ms.map(|at| Number(at.0)),
            finished_ms: job.finished_ms.map(|at| Number(at.0)),
            owner: options.owner().map(ToString::to_string),
            options: OptionsShape {
                options: job.options.clone(),
                held_ms: job.held_ms.map(|at| Number(at.0)),
            },
            waits_for: is_after.then_some(job.waits_for),
            members: job.members.as_ref().map(MembersShape::from),
            progress: job.progress.as_ref().map(ProgressShape::from),
            interrupted: job.interrupted,
            attempt_lease: None,
            usage: JobUsageShape::default(),
            checkpoints: Vec::new(),
            failures: Vec::new(),
            waiting_for: None,
            signals: Vec::new(),
            stale_inputs: false,
            retry_reopens: None,
            parent: None,
            preview: job.preview.clone(),
            body: None,
            timeline: None,
        }
    }
}

/// One of a job's inputs, as `inputs` prints it. The keys are those of [`JobShape`].
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Input")]
#[schemars(description = "The outcome of a prerequisite or batch member.")]
pub(crate) struct InputShape {
    #[schemars(with = "JobId")]
    id: String,
    #[schemars(with = "Status")]
    status: &'static str,
    exit_code: Option<i32>,
    error: Option<String>,
    stdout: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stdout_cut: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_base64: Option<String>,
}

impl From<&Input> for InputShape {
    fn from(input: &Input) -> Self {
        Self {
            id: input.id.to_string(),
            status: input.status.as_str(),
            exit_code: input.exit_code,
            error: input.error.clone(),
            stdout: String::from_utf8_lossy(&input.result).into_owned(),
            stdout_cut: input.cut,
            stdout_base64: base64_unless_text(&input.result),
        }
    }
}

/// Encodes bytes as Base64 unless they are valid UTF-8.
#[must_use]
pub fn base64_unless_text(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).is_err().then(|| BASE64_STANDARD.encode(bytes))
}

/// Serializes a setup with the same keys as in [`JobShape`].
#[derive(Clone, Debug)]
pub struct SetupShape(pub Arc<Setup>);

impl Serialize for SetupShape {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let asked = self.0.rows().filter(|(_, differs, _)| *differs);
        serializer.collect_map(asked.map(|(name, _, value)| (name, OptionShape(value))))
    }
}

/// A job's options and hold time, flattened into [`JobShape`].
#[derive(Clone, Debug)]
struct OptionsShape {
    options: Option<Arc<Options>>,
    held_ms: Option<Number>,
}

impl OptionsShape {
    /// These options are always present, in this order. Other options appear only if they differ
    /// from the default.
    const ALWAYS_SHOWN: [&str; 5] = ["priority", "tags", "retries", "timeout_ms", "ttl_ms"];
}

impl JsonSchema for OptionsShape {
    fn schema_name() -> Cow<'static, str> {
        "JobOptions".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        schema::job_options_schema(generator, &Self::ALWAYS_SHOWN)
    }
}

impl Serialize for OptionsShape {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let options = self.options.as_deref().unwrap_or(Options::NONE);
        let is_tied = !options.after.is_empty() || options.hold;
        let mut map = serializer.serialize_map(None)?;
        for always in Self::ALWAYS_SHOWN {
            for (name, _, value) in options.rows().filter(|(name, ..)| *name == always) {
                map.serialize_entry(name, &OptionShape(value))?;
            }
        }
        map.serialize_entry("held_ms", &self.held_ms)?;
        for (name, differs, value) in options.rows() {
            if name == "after_failed" && is_tied {
                map.serialize_entry(name, options.if_failed().as_str())?;
            } else if let Some(setup) = options.setup.as_ref().filter(|_| differs && name == "need")
            {
                map.serialize_entry(name, &setup.need)?;
            } else if differs && !Self::ALWAYS_SHOWN.contains(&name) {
                map.serialize_entry(name, &OptionShape(value))?;
            }
        }
        map.end()
    }
}

struct OptionShape<'a>(Shown<'a>);

impl Serialize for OptionShape<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Shown::Nothing => serializer.serialize_none(),
            Shown::Flag(is_so) => serializer.serialize_bool(*is_so),
            Shown::Number(number) => Number(*number).serialize(serializer),
            Shown::Text(text) => serializer.serialize_str(text),
            Shown::Tags(tags) => tag_names(tags).serialize(serializer),
            Shown::Variables(env) => env.serialize(serializer),
            Shown::Codes(codes) => codes.serialize(serializer),
            Shown::Job(id) => serializer.collect_str(id),
            Shown::Jobs(ids) => serializer.collect_seq(ids.in_order().map(|id| id.to_string())),
        }
    }
}

/// The last progress report of a job.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "JobProgress")]
pub struct ProgressShape {
    percent: u8,
    note: String,
    at_ms: Number,
}

impl From<&Progress> for ProgressShape {
    fn from(progress: &Progress) -> Self {
        let Progress { percent, note, at_ms } = progress;
        Self { percent: *percent, note: note.clone(), at_ms: Number(at_ms.0) }
    }
}

/// A batch's job counts. They appear in the callback's [`JobShape`] and in the output of `batch`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "BatchCounts")]
pub struct MembersShape {
    submitted: Number,
    open: Number,
    completed: Number,
    failed: Number,
    cancelled: Number,
    closed: bool,
    released: bool,
}

impl From<&Members> for MembersShape {
    fn from(members: &Members) -> Self {
        Self {
            submitted: Number(members.submitted()),
            open: Number(members.open),
            completed: Number(members.completed),
            failed: Number(members.failed),
            cancelled: Number(members.cancelled),
            closed: members.closed,
            released: members.released,
        }
    }
}

fn tag_names(tags: &Tags) -> Vec<String> {
    tags.as_slice().iter().map(ToString::to_string).collect()
}

/// An accepted job, as `submit` prints it.
#[derive(Clone, Debug, Serialize)]
pub struct SubmittedShape {
    id: String,
    created: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<Number>,
}

impl From<&Submitted> for SubmittedShape {
    fn from(submitted: &Submitted) -> Self {
        let Submitted { id, created, index } = submitted;
        let index = index.map(|index| Number(index.0));
        Self { id: id.to_string(), created: *created, index }
    }
}

/// One result of `submit --batch`. The id is set only if the job was definitely accepted.
#[derive(Clone, Debug, Serialize)]
pub struct BatchShape {
    id: Option<String>,
    created: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<Number>,
    line: Number,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl BatchShape {
    #[must_use]
    pub fn new(line: u64, result: Result<&Submitted, &str>) -> Self {
        let submitted = result.ok();
        Self {
            id: submitted.map(|submitted| submitted.id.to_string()),
            created: submitted.is_some_and(|submitted| submitted.created),
            index: submitted.and_then(|submitted| submitted.index).map(|index| Number(index.0)),
            line: Number(line),
            error: result.err().map(Into::into),
        }
    }

    /// Returns the id if the job was accepted.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    #[must_use]
    pub fn line(&self) -> u64 {
        self.line.0
    }
}

/// A per-job error in the output of `wait`, `cancel`, `dead retry` and `dead purge`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct FailedShape<'a> {
    #[schemars(with = "JobId")]
    id: String,
    /// The job's new status, or `null` if the job was not changed.
    #[schemars(with = "Option<String>")]
    status: Option<&'static str>,
    error: &'a str,
    /// The job is a child that was not retried, because its call has ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    call_ended: bool,
}

impl<'a> FailedShape<'a> {
    #[must_use]
    pub fn new(id: JobId, error: &'a str) -> Self {
        Self { id: id.to_string(), status: None, error, call_ended: false }
    }

    pub(crate) fn with_call_ended(self, call_ended: bool) -> Self {
        Self { call_ended, ..self }
    }
}

/// A job's new status, as `cancel`, `dead retry` and `dead purge` print it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct ChangedShape {
    id: String,
    status: &'static str,
}

impl ChangedShape {
    #[must_use]
    pub fn new(id: JobId, status: &'static str) -> Self {
        Self { id: id.to_string(), status }
    }
}

/// A queue, as `queue list` prints it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Queue")]
#[schemars(description = "A queue's job counts and rules.")]
pub struct QueueShape {
    queue: String,
    pending: Number,
    held: Number,
    running: Number,
    completed: Number,
    failed: Number,
    cancelled: Number,
    paused_ms: Option<Number>,
    draining_ms: Option<Number>,
    limit: Option<u32>,
    rate: Option<Rate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retain: Option<RetainShape>,
    #[serde(flatten)]
    per_group: GroupRulesShape,
    /// The groups that have their own limit or rate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    group_exceptions: Vec<ExceptionShape>,
}

impl QueueShape {
    pub(crate) fn new(queue: &QueueView, per_group: GroupRules) -> Self {
        Self { per_group: per_group.into(), ..Self::from(queue) }
    }

    pub(crate) fn with_exceptions(self, exceptions: &[GroupException]) -> Self {
        let shape = |it: &GroupException| ExceptionShape {
            group: it.group.to_string(),
            limit: it.overrides_limit.then_some(it.limit),
            rate: it.overrides_rate.then_some(it.rate),
        };
        Self { group_exceptions: exceptions.iter().map(shape).collect(), ..self }
    }
}

/// One group's own rules. Null means no limit, and a missing key means the rule for all groups.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(inline, transform = schema::exempt_from_omit_null)]
pub(crate) struct ExceptionShape {
    pub(crate) group: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<u32>")]
    pub(crate) limit: Option<Option<u32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Rate>")]
    pub(crate) rate: Option<Option<Rate>>,
}

/// A queue's rules for groups. A key appears only if its rule is set.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct GroupRulesShape {
    #[serde(skip_serializing_if = "Option::is_none")]
    limit_per_group: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ordered: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    rate_per_group: Option<Rate>,
}

impl From<GroupRules> for GroupRulesShape {
    fn from(GroupRules { limit, ordered, rate }: GroupRules) -> Self {
        Self { limit_per_group: limit, ordered, rate_per_group: rate }
    }
}

/// A group, as `queue groups` prints it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Group")]
#[schemars(description = "A group of jobs in a queue.")]
pub(crate) struct GroupShape {
    group: String,
    pending: Number,
    running: Number,
    held_until_ms: Option<Number>,
    next_start_ms: Option<Number>,
}

impl From<&GroupView> for GroupShape {
    fn from(group: &GroupView) -> Self {
        Self {
            group: group.name.to_string(),
            pending: Number(group.pending),
            running: Number(group.running),
            held_until_ms: group.held_until_ms.map(|at| Number(at.0)),
            next_start_ms: group.next_start_ms.map(|at| Number(at.0)),
        }
    }
}

/// A queue's retention rule, in [`QueueShape`] and in the output of `queue retain`.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Retention")]
#[schemars(description = "A queue's retention rule.")]
pub struct RetainShape {
    count: Option<Number>,
    age_ms: Option<Number>,
    dead_count: Option<Number>,
    dead_age_ms: Option<Number>,
}

impl From<Retain> for RetainShape {
    fn from(rule: Retain) -> Self {
        let Retain { count, age_ms, dead_count, dead_age_ms } = rule;
        Self {
            count: count.map(Number),
            age_ms: age_ms.map(Number),
            dead_count: dead_count.map(Number),
            dead_age_ms: dead_age_ms.map(Number),
        }
    }
}

impl From<&QueueView> for QueueShape {
    fn from(queue: &QueueView) -> Self {
        Self {
            queue: queue.name.to_string(),
            pending: Number(queue.pending),
            held: Number(queue.held),
            running: Number(queue.running),
            completed: Number(queue.completed),
            failed: Number(queue.failed),
            cancelled: Number(queue.cancelled),
            paused_ms: queue.paused_ms.map(|at| Number(at.0)),
            draining_ms: queue.draining_ms.map(|at| Number(at.0)),
            limit: queue.limit,
            rate: queue.rate,
            retain: queue.retain.map(RetainShape::from),
            per_group: GroupRulesShape::default(),
            group_exceptions: Vec::new(),
        }
    }
}

/// A worker, as `workers` prints it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Worker")]
#[schemars(description = "A worker.")]
pub struct WorkerShape {
    id: String,
    /// `live`, `lost` or `left`.
    state: String,
    #[schemars(with = "Intake")]
    intake: &'static str,
    slots: u32,
    running: u32,
    /// Attempts that may still be running under their leases, although contact was lost.
    #[serde(skip_serializing_if = "is_zero")]
    detached: u32,
    /// `commands` or `payloads`.
    serves: &'static str,
    /// Null for a command worker that serves all queues.
    queues: Option<Vec<String>>,
    /// Whether the worker runs only jobs that ask for one of its tags or resources.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dedicated: bool,
    tags: Vec<String>,
    /// The resources that a live worker has declared.
    #[serde(skip_serializing_if = "Resources::is_empty")]
    resources: Resources,
    /// The part of each resource that is free.
    #[serde(skip_serializing_if = "Resources::is_empty")]
    free: Resources,
    /// The devices that jobs hold. A shared device appears once for each job.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    devices: Vec<HeldDeviceShape>,
    /// The account in which a live worker runs the commands that do not run as their owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    run_as: Option<String>,
    /// The Unix group whose members' commands run in their own accounts.
    #[serde(skip_serializing_if = "Option::is_none")]
    run_as_owner: Option<String>,
    incarnation: Number,
    registered_ms: Number,
}

/// A device, and the job that holds it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct HeldDeviceShape {
    resource: String,
    device: String,
    #[schemars(with = "JobId")]
    job: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
}

impl From<&DeviceHolder> for HeldDeviceShape {
    fn from(holder: &DeviceHolder) -> Self {
        Self {
            resource: holder.resource.clone(),
            device: holder.device.clone(),
            job: holder.job.to_string(),
            owner: holder.owner.as_ref().map(ToString::to_string),
        }
    }
}

impl WorkerShape {
    pub(crate) fn new(worker: &WorkerView, detached: u32, all: Option<&WorkerResources>) -> Self {
        let (resources, free) =
            all.map(|it| (it.offered.clone(), it.free.clone())).unwrap_or_default();
        let (shape, dedicated) = (Self::from(worker), all.is_some_and(|it| it.dedicated));
        let named = all.map(|it| &it.queues).filter(|queues| !queues.is_empty());
        let queues =
            named.map(|it| it.iter().map(ToString::to_string).collect()).or(shape.queues.clone());
        let devices = all.iter().flat_map(|it| &it.holders).map(HeldDeviceShape::from).collect();
        Self { detached, queues, dedicated, resources, free, devices, ..shape }
    }

    pub(crate) fn with_account(self, account: Option<&CommandAccount>) -> Self {
        let run_as = account.map(|it| it.run_as.clone());
        Self { run_as, run_as_owner: account.and_then(|it| it.run_as_owner.clone()), ..self }
    }
}

impl From<&WorkerView> for WorkerShape {
    fn from(worker: &WorkerView) -> Self {
        let (serves, queues) = match &worker.serves {
            Serves::Commands => ("commands", None),
            Serves::Payloads(queues) => {
                ("payloads", Some(queues.iter().map(ToString::to_string).collect()))
            }
        };
        Self {
            id: worker.id.to_string(),
            state: worker.state.clone(),
            intake: worker.intake.as_str(),
            slots: worker.slots,
            running: worker.running,
            detached: 0,
            serves,
            queues,
            dedicated: false,
            tags: tag_names(&worker.tags),
            resources: Resources::NONE,
            free: Resources::NONE,
            devices: Vec::new(),
            run_as: None,
            run_as_owner: None,
            incarnation: Number(worker.incarnation.0),
            registered_ms: Number(worker.registered_ms.0),
        }
    }
}

/// The output of `cluster status`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Cluster")]
#[schemars(description = "The status of the cluster and its nodes.")]
pub struct ClusterShape {
    cluster_id: String,
    term: Number,
    leader: Option<Number>,
    commit_index: Number,
    nodes: Vec<NodeShape>,
    answered_by: Number,
    from_leader: bool,
    level: u32,
    level_max: u32,
    level_held: bool,
    voters: Vec<Number>,
    /// The previous voters, while a membership change is uncommitted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    committed_voters: Vec<Number>,
    /// What is wrong with the cluster, problems first.
    findings: Vec<FindingShape>,
}

/// Something that is wrong with the cluster.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Finding")]
struct FindingShape {
    /// Such as `disk_full`. Later versions may add kinds.
    kind: String,
    /// `problem` if work or fault tolerance is impaired, otherwise `warning`.
    severity: &'static str,
    /// The node that it concerns, if any.
    node: Option<Number>,
    cause: String,
    remedy: String,
}

/// The status of a node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Node")]
pub struct NodeShape {
    id: Number,
    addr: String,
    role: String,
    is_alive: bool,
    match_index: Number,
    applied_index: Number,
    digest_index: Number,
    digest: String,
    /// The number of entries that a lagging node still has to apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    to_go: Option<Number>,
    /// Estimated time to catch up; null if the gap is not shrinking.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    left_ms: Option<Option<Number>>,
}

impl ClusterShape {
    pub(crate) fn with_findings(self, findings: &[Finding]) -> Self {
        let shape = |it: &Finding| FindingShape {
            kind: it.kind.clone(),
            severity: it.severity(),
            node: it.node.map(|id| Number(id.0)),
            cause: it.cause.clone(),
            remedy: it.remedy.clone(),
        };
        Self { findings: findings.iter().map(shape).collect(), ..self }
    }

    /// If the responding node knows of no leader, `from_leader` is `false`. The status is then that
    /// node's own view, which may be stale.
    #[must_use]
    pub fn new(status: &ClusterStatus, behind: &[Behind]) -> Self {
        let node = |node: &NodeStatus| {
            let behind = behind.iter().find(|behind| behind.id == node.id);
            NodeShape {
                to_go: behind.map(|behind| Number(behind.to_go)),
                left_ms: behind.map(|behind| behind.left_ms.map(Number)),
                ..NodeShape::from(node)
            }
        };
        Self {
            cluster_id: status.cluster_id.to_string(),
            term: Number(status.term.0),
            leader: status.leader.map(|leader| Number(leader.0)),
            commit_index: Number(status.commit_index.0),
            nodes: status.nodes.iter().map(node).collect(),
            answered_by: Number(status.node.0),
            from_leader: status.from_leader,
            findings: Vec::new(),
            level: status.level.0,
            level_max: status.level_max.0,
            level_held: status.level_is_held,
            voters: status.voters().map(|node| Number(node.id.0)).collect(),
            committed_voters: status.committed_voters.iter().map(|id| Number(id.0)).collect(),
        }
    }
}

impl From<&NodeStatus> for NodeShape {
    fn from(node: &NodeStatus) -> Self {
        Self {
            id: Number(node.id.0),
            addr: node.addr.clone(),
            role: node.role.clone(),
            is_alive: node.is_alive,
            match_index: Number(node.match_index.0),
            applied_index: Number(node.applied_index.0),
            digest_index: Number(node.digest_index.0),
            digest: node.digest.clone(),
            to_go: None,
            left_ms: None,
        }
    }
}

/// A log entry, as `log list` prints it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "LogEntry")]
#[schemars(description = "An entry of the Raft log.")]
pub struct LogShape {
    index: Number,
    term: Number,
    kind: String,
    bytes: Number,
    now_ms: Number,
    summary: String,
}

impl From<&LogLine> for LogShape {
    fn from(line: &LogLine) -> Self {
        Self {
            index: Number(line.index.0),
            term: Number(line.term.0),
            kind: line.kind.clone(),
            bytes: Number(line.bytes),
            now_ms: Number(line.now_ms.0),
            summary: line.summary.clone(),
        }
    }
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}
