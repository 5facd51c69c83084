//! The names, types and descriptions of the API's parameters.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::format::number::Number;
use crate::format::schema::Duration;
use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::replica::rates::Step;
use crate::types::{CronName, Fence, GroupName, JobId, QueueName, Tag, WorkerId};
use crate::web::api::operation::Parameter;

const fn typed<T: JsonSchema>(name: &'static str, about: &'static str) -> Parameter {
    Parameter { name, about, schema: SchemaGenerator::subschema_for::<T> }
}

/// Returns the parameter in a route's path, which is determined by the path's first segment.
pub(super) fn in_path(collection: &str) -> Option<Parameter> {
    Some(match collection {
        "jobs" => typed::<JobId>("id", "The job's id."),
        "batches" => typed::<JobId>("id", "The id of the batch and of its callback."),
        "workflows" => typed::<JobId>("id", "The id of any job of the workflow."),
        "queues" => typed::<QueueName>("name", "The queue's name."),
        "workers" => typed::<WorkerId>("name", "The worker's name."),
        "crons" => typed::<CronName>("name", "The cron's name."),
        "nodes" => Parameter { name: "id", about: "The node's id.", schema: positive },
        _ => return None,
    })
}

pub(super) const CONSISTENCY: Parameter = Parameter {
    name: "consistency",
    about: "`stale` reads this node's state without waiting. The default is `linearizable`. \
        Specify only one of `consistency`, `min_index` and `at_index`.",
    schema: |_| json_schema!({ "type": "string", "enum": ["linearizable", "stale"] }),
};
pub(super) const MIN_INDEX: Parameter =
    typed::<u64>("min_index", "Wait until this node has applied this log index.");
pub(super) const AT_INDEX: Parameter =
    typed::<u64>("at_index", "Read the state at this log index.");

pub(super) const WAIT: Parameter = typed::<Duration>("wait", "How long to wait, up to 30s.");
pub(super) const LIMIT: Parameter = Parameter {
    name: "limit",
    about: "Maximum items per page. The default is 100, and a page has at most 1000.",
    schema: positive,
};
pub(super) const QUEUE: Parameter = typed::<QueueName>("queue", "Only this queue.");

pub(super) const STATUS: Parameter = typed::<Status>("status", "Only jobs with this status.");
pub(super) const WORKER: Parameter =
    typed::<WorkerId>("worker", "Only jobs that this worker is running or ran last.");
pub(super) const TAG: Parameter = typed::<Tag>("tag", "Only jobs that require this tag.");
pub(super) const GROUP: Parameter = typed::<GroupName>("group", "Only jobs in this group.");
pub(super) const BATCH: Parameter =
    typed::<JobId>("batch", "Only jobs in this batch. They are listed in submission order.");
pub(super) const CRON: Parameter = typed::<CronName>("cron", "Only jobs that this cron submitted.");
pub(super) const META: Parameter =
    typed::<Vec<String>>("meta", "Only jobs that have all of these `NAME=VALUE` entries.");
pub(super) const TEXT: Parameter =
    typed::<String>("text", "Only jobs whose command or payload contains this text.");
pub(super) const SINCE: Parameter = typed::<String>(
    "since",
    "Only jobs submitted at or after this time: `10m` (ago), `10:00`, or a timestamp.",
);
pub(super) const UNTIL: Parameter =
    typed::<String>("until", "Only jobs submitted at or before this time.");
pub(super) const BEFORE_JOB: Parameter = typed::<JobId>("before", "Only jobs older than this id.");
pub(super) const AFTER_JOB: Parameter = typed::<JobId>("after", "Only jobs newer than this id.");
pub(super) const BY_SUBMISSION: Parameter = typed::<bool>(
    "by_submission",
    "Sort in the order of submission instead of by id. These differ if you choose your own ids.",
);
pub(super) const FOLLOW: Parameter =
    typed::<bool>("follow", "Stream new output until the job finishes.");
pub(super) const FULL: Parameter =
    typed::<bool>("full", "Read the complete output of the last attempt from its worker.");
pub(super) const PARTIAL: Parameter = typed::<bool>("partial", "Accept a truncated result.");

pub(super) const FENCE: Parameter =
    typed::<Fence>("fence", "The running attempt's fence. With it, a worker's token is enough.");
pub(super) const CURSOR: Parameter = typed::<Number>("cursor", "The previous page's `next`.");
pub(super) const INPUTS_LIMIT: Parameter =
    Parameter { about: "Maximum inputs per page. The default and the maximum are 1000.", ..LIMIT };
pub(super) const PARTIAL_INPUTS: Parameter =
    typed::<bool>("partial", "Succeed even if some inputs were purged.");

pub(super) const AFTER_QUEUE: Parameter =
    typed::<QueueName>("after", "Only queues whose names sort after this name.");

pub(super) const AFTER_POSITION: Parameter = Parameter {
    name: "after",
    about: "A position (`INDEX.N`), or `oldest`. By default, only new events are returned.",
    schema: |_| json_schema!({ "type": "string", "pattern": r"^(oldest|[0-9]+(\.[0-9]+)?)$" }),
};
pub(super) const LAST_EVENT_ID: Parameter =
    typed::<String>("Last-Event-ID", "The position at which a stream resumes. Overrides `after`.");
pub(super) const JOB: Parameter = typed::<JobId>("job", "Only this job.");
pub(super) const PROGRESS: Parameter =
    typed::<bool>("progress", "Include progress events. The default is `true`.");

pub(super) const FROM: Parameter =
    typed::<u64>("from", "The first log index. By default, the newest entries are returned.");
pub(super) const STEP: Parameter = Parameter {
    name: "step",
    about: "`1s` (the default) covers five minutes, `15s` four hours, and `5m` three days.",
    schema: |_| json_schema!({ "type": "string", "enum": Step::ALL.map(|it| format_ms(it.ms())) }),
};

fn positive(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "integer", "format": "int64", "minimum": 1 })
}
