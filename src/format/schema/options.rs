//! The schemas of job options in each place where they appear, taken from their declarations.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::format::job_options::JobOptions;
use crate::format::number::Number;
use crate::jobs::options::Options;

/// The keys of a job that a cron rejects.
const NOT_IN_CRONS: [&str; 8] =
    ["id", "wait", "at", "after", "after-failed", "in-batch", "replace", "owner"];

/// Describes the job that a cron submits.
pub(crate) struct CronJob;

impl JsonSchema for CronJob {
    fn schema_name() -> Cow<'static, str> {
        "CronJob".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = JobOptions::json_schema(generator);
        if let Some(Value::Object(keys)) = schema.get_mut("properties") {
            keys.retain(|key, _| !NOT_IN_CRONS.contains(&key.as_str()));
        }
        schema
    }
}

/// Describes the options in a job's JSON. Only `held_ms` and the keys in `always` are always there.
pub(crate) fn job_options_schema(generator: &mut SchemaGenerator, always: &[&str]) -> Schema {
    let mut schema = Options::json_schema(generator);
    let mut held = generator.subschema_for::<Option<Number>>();
    held.insert("description".into(), "The time before which the job does not start.".into());
    if let Some(Value::Object(keys)) = schema.get_mut("properties") {
        keys.insert("held_ms".into(), held.into());
    }
    add_lease_keys(&mut schema);
    schema.insert("required".into(), always.iter().copied().chain(["held_ms"]).collect());
    schema
}

/// Describes the `lease` option in a response, where it has one of two keys.
pub(crate) fn add_lease_keys(schema: &mut Schema) {
    let keys = schema.ensure_object().entry("properties").or_insert_with(|| json!({}));
    keys["lease"] = json!({
        "description": "`auto` if the lease grows with the running time. A fixed lease is in \
            `lease_ms`. Without either key, the cluster's default applies.",
        "type": "string",
    });
    keys["lease_ms"] = json!({
        "description": "How long an attempt may run without contact with a leader.",
        "type": "integer",
    });
}
