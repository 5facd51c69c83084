//! The names, types and descriptions of the API's parameters.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::format::number::Number;
use crate::format::schema::Duration;
use crate::jobs::duration::format_ms;
use crate::jobs::filter::State;
use crate::jobs::job::Status;
use crate::replica::rates::Step;
use crate::types::{CronName, Fence, GroupName, JobId, QueueName, Tag, WorkerId};
use crate::web::api::operation::Parameter;

const fn typed_parameter<T: JsonSchema>(name: &'static str, about: &'static str) -> Parameter {
    Parameter { name, about, schema: SchemaGenerator::subschema_for::<T> }
}

/// Returns the parameter in a route's path, which is determined by the path's first segment.
pub(super) fn path_parameter_for(collection: &str) -> Option<Parameter> {
    Some(match collection {
        "jobs" => typed_parameter::<JobId>("id", "The job's id."),
        "batches" => typed_parameter::<JobId>("id", "The id of the batch and of its callback."),
        "workflows" => typed_parameter::<JobId>("id", "The id of any job of the workflow."),
        "queues" => typed_parameter::<QueueName>("name", "The queue's name."),
        "workers" => typed_parameter::<WorkerId>("name", "The worker's name."),
        "crons" => typed_parameter::<CronName>("name", "The cron's name."),
        "nodes" => {
            Parameter { name: "id", about: "The node's id.", schema: positive_integer_schema }
        }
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
    typed_parameter::<u64>("min_index", "Wait until this node has applied this log index.");
pub(super) const AT_INDEX: Parameter =
    typed_parameter::<u64>("at_index", "Read the state at this log index.");

pub(super) const WAIT: Parameter =
    typed_parameter::<Duration>("wait", "How long to wait, up to 30s.");
pub(super) const LIMIT: Parameter = Parameter {
    name: "limit",
    about: "Maximum items per page. The default is 100, and a page has at most 1000.",
    schema: positive_integer_schema,
};
pub(super) const QUEUE: Parameter = typed_parameter::<QueueName>("queue", "Only this queue.");

pub(super) const STATUS: Parameter = Parameter {
    name: "status",
    about: "Only jobs with this status. `waiting` and `sleeping` select the pending jobs that are in \
        a wait for a signal, or in a sleep. The other pending jobs are `ready`, `scheduled` (for a \
        start time), `retrying` (in a backoff) or `blocked` (by other jobs).",
    schema: |generator| {
        let parts = State::ALL.into_iter().filter(|state| state.is_part_of_pending());
        let names: Vec<_> = parts.map(State::as_str).collect();
        let parts = json_schema!({ "type": "string", "enum": names });
        json_schema!({ "anyOf": [generator.subschema_for::<Status>(), parts] })
    },
};
pub(super) const SIGNAL: Parameter =
    typed_parameter::<String>("signal", "Only jobs that this signal would wake.");
pub(super) const WORKER: Parameter =
    typed_parameter::<WorkerId>("worker", "Only jobs that this worker is running or ran last.");
pub(super) const TAG: Parameter = typed_parameter::<Tag>("tag", "Only jobs that require this tag.");
pub(super) const GROUP: Parameter =
    typed_parameter::<GroupName>("group", "Only jobs in this group.");
pub(super) const OWNER: Parameter =
    typed_parameter::<GroupName>("owner", "Only commands that have this owner.");
pub(super) const MINE: Parameter =
    typed_parameter::<bool>("mine", "Only commands that the caller owns.");
pub(super) const BATCH: Parameter = typed_parameter::<JobId>(
    "batch",
    "Only jobs in this batch. They are listed in submission order.",
);
pub(super) const CRON: Parameter =
    typed_parameter::<CronName>("cron", "Only jobs that this cron submitted.");
pub(super) const META: Parameter = typed_parameter::<Vec<String>>(
    "meta",
    "Only jobs that have all of these `NAME=VALUE` entries.",
);
pub(super) const TEXT: Parameter =
    typed_parameter::<String>("text", "Only jobs whose command or payload contains this text.");
pub(super) const SINCE: Parameter = typed_parameter::<String>(
    "since",
    "Only jobs submitted at or after this time: `10m` (ago), `10:00`, or a timestamp.",
);
pub(super) const UNTIL: Parameter =
    typed_parameter::<String>("until", "Only jobs submitted at or before this time.");
pub(super) const BEFORE_JOB: Parameter =
    typed_parameter::<JobId>("before", "Only jobs older than this id.");
pub(super) const AFTER_JOB: Parameter =
    typed_parameter::<JobId>("after", "Only jobs newer than this id.");
pub(super) const BY_SUBMISSION: Parameter = typed_parameter::<bool>(
    "by_submission",
    "Sort in the order of submission instead of by id. These differ if you choose your own ids.",
);
pub(super) const FOLLOW: Parameter =
    typed_parameter::<bool>("follow", "Stream new output until the job finishes.");
pub(super) const FULL: Parameter = typed_parameter::<bool>(
    "full",
    "Read the complete output of the last attempt from its worker.",
);
pub(super) const PARTIAL: Parameter =
    typed_parameter::<bool>("partial", "Accept a truncated result.");

pub(super) const FENCE: Parameter = typed_parameter::<Fence>(
    "fence",
    "The running attempt's fence. With it, a worker's token is enough.",
);
pub(super) const CALL_NAME: Parameter =
    typed_parameter::<String>("name", "The call with which the page starts.");
pub(super) const FIRST_RESULT: Parameter =
    typed_parameter::<u32>("from", "The index of that call's first result. The default is 0.");
pub(super) const CURSOR: Parameter =
    typed_parameter::<Number>("cursor", "The previous page's `next`.");
pub(super) const INPUTS_LIMIT: Parameter =
    Parameter { about: "Maximum inputs per page. The default and the maximum are 1000.", ..LIMIT };
pub(super) const PARTIAL_INPUTS: Parameter =
    typed_parameter::<bool>("partial", "Succeed even if some inputs were purged.");

pub(super) const AFTER_QUEUE: Parameter =
    typed_parameter::<QueueName>("after", "Only queues whose names sort after this name.");

pub(super) const AFTER_POSITION: Parameter = Parameter {
    name: "after",
    about: "A position (`INDEX.N`), or `oldest`. By default, only new events are returned.",
    schema: |_| json_schema!({ "type": "string", "pattern": r"^(oldest|[0-9]+(\.[0-9]+)?)$" }),
};
pub(super) const LAST_EVENT_ID: Parameter = typed_parameter::<String>(
    "Last-Event-ID",
    "The position at which a stream resumes. Overrides `after`.",
);
pub(super) const JOB: Parameter = typed_parameter::<JobId>("job", "Only this job.");
pub(super) const PROGRESS: Parameter =
    typed_parameter::<bool>("progress", "Include progress events. The default is `true`.");

pub(super) const FROM: Parameter = typed_parameter::<u64>(
    "from",
    "The first log index. By default, the newest entries are returned.",
);
pub(super) const STEP: Parameter = Parameter {
    name: "step",
    about: "`1s` (the default) covers five minutes, `15s` four hours, and `5m` three days.",
    schema: |_| json_schema!({ "type": "string", "enum": Step::ALL.map(|it| format_ms(it.ms())) }),
};

fn positive_integer_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "integer", "format": "int64", "minimum": 1 })
}
