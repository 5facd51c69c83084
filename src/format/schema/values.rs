//! The schemas of ids, names, durations and other values that have their own parsers.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::marker::PhantomData;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

use crate::format::job_options::{At, Pause, Priority, Span, Times};
use crate::format::job_references::Named;
use crate::format::metadata::OutputSize;
use crate::format::number::Number;
use crate::jobs::change::What;
use crate::jobs::cron::Missed;
use crate::jobs::dependencies::{AFTER_MAX, AfterFailed, JobIds};
use crate::jobs::intake::Intake;
use crate::jobs::job::Status;
use crate::jobs::metadata::Metadata;
use crate::jobs::options::{PRIORITY_MAX, RETRIES_MAX, TAGS_MAX, Tags, UniqueUntil};
use crate::jobs::output_limit::{KEEP_OUTPUT_BYTES_MAX, KEEP_OUTPUT_BYTES_MIN};
use crate::types::{
    CronName, Fence, GroupName, JobId, Millis, QueueName, Tag, UniqueKey, WorkerId,
};
use crate::wire::message::Code;

/// Describes a duration in a string.
pub(crate) struct Duration;

/// Describes a lease in a request: `auto` or a duration.
pub(crate) struct LeaseText;

/// Describes bytes in a string.
pub(crate) struct Base64;

/// Describes named values in a request: an object, a `NAME=VALUE` string, or a list of them.
pub(crate) struct Pairs;

/// Describes the needs of a new job.
pub(crate) struct Amounts;

/// Describes a list that may also be written as its only item.
pub(crate) struct OneOrMany<T>(PhantomData<T>);

/// Implements `JsonSchema`. A type with `as NAME` is listed under that name; others are inlined.
macro_rules! schemas {
    ($($type:ty $(as $name:literal)? = |$generator:pat_param| $schema:expr;)*) => {
        $(impl JsonSchema for $type {
            fn inline_schema() -> bool {
                concat!($($name)?).is_empty()
            }

            fn schema_name() -> Cow<'static, str> {
                let [name, ..] = [$($name,)? stringify!($type)];
                name.into()
            }

            fn json_schema($generator: &mut SchemaGenerator) -> Schema {
                $schema
            }
        })*
    };
}

schemas! {
    Number as "Number" = |_| json_schema!({
        "description": "An integer. Above 2^53 it is a decimal string, so that every parser keeps \
            it exact.",
        "type": ["integer", "string"],
        "minimum": 0,
        "pattern": "^[0-9]{1,20}$",
    });
    Millis = |generator| generator.subschema_for::<Number>();
    Fence = |generator| generator.subschema_for::<Number>();

    JobId as "JobId" = |_| pattern_string_schema(
        "32 hexadecimal digits. A request may also use the hyphens of a UUID.",
        "^[0-9a-fA-F]{8}(-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}$",
    );
    Named = |generator| generator.subschema_for::<JobId>();
    JobIds = |generator| array_schema::<JobId>(generator, AFTER_MAX);

    QueueName as "QueueName" = |_| pattern_string_schema("A queue's name.", NAME);
    WorkerId as "WorkerName" = |_| pattern_string_schema("A worker's name.", NAME);
    CronName as "CronName" = |_| pattern_string_schema("A cron's name.", NAME);
    Tag as "Tag" = |_| pattern_string_schema("A worker's label, such as `gpu` or `zone=a`.", TAG);
    Tags = |generator| array_schema::<Tag>(generator, TAGS_MAX);
    UniqueKey = |_| printable_string_schema(Self::BYTES_MAX);
    GroupName = |_| printable_string_schema(Self::BYTES_MAX);

    Duration as "Duration" = |_| pattern_string_schema(
        "A duration, such as `500ms`, `30s`, `1.5h` or `1h30m`.",
        r"^([0-9]+(\.[0-9]+)?(ms|s|m|h|d|w))+$",
    );
    Pause = |generator| generator.subschema_for::<Duration>();
    Span = |generator| generator.subschema_for::<Duration>();
    LeaseText = |generator| json_schema!({
        "anyOf": [generator.subschema_for::<Duration>(), string_enum_schema(&["auto"])],
    });
    At = |_| json_schema!({ "type": "string", "examples": ["2026-11-27T10:00:00Z"] });
    Priority = |_| integer_schema(PRIORITY_MAX.into());
    Times = |_| integer_schema(RETRIES_MAX);
    OutputSize = |_| json_schema!({
        "type": ["integer", "string"],
        "minimum": KEEP_OUTPUT_BYTES_MIN,
        "maximum": KEEP_OUTPUT_BYTES_MAX,
        "examples": ["64KiB"],
    });

    Base64 = |_| json_schema!({
        "type": "string",
        "contentEncoding": "base64",
        "pattern": "^[A-Za-z0-9+/]*={0,2}$",
    });
    Metadata = |generator| generator.subschema_for::<BTreeMap<String, String>>();
    Pairs = |generator| json_schema!({
        "anyOf": [
            generator.subschema_for::<StringMap>(),
            generator.subschema_for::<Vec<String>>(),
            generator.subschema_for::<String>(),
        ],
    });

    Amounts = |generator| json_schema!({
        "anyOf": [
            { "type": "object", "additionalProperties": { "type": ["integer", "string"] } },
            generator.subschema_for::<Vec<String>>(),
            generator.subschema_for::<String>(),
        ],
    });

    Status as "Status" = |_| string_enum_schema(&Self::ALL.map(Self::as_str));
    AfterFailed as "AfterFailed" = |_| string_enum_schema(&Self::ALL.map(Self::as_str));
    UniqueUntil as "UniqueUntil" = |_| string_enum_schema(&[Self::Finished, Self::Started].map(Self::as_str));
    Missed as "Missed" = |_| string_enum_schema(&Self::ALL.map(Self::as_str));
    Intake as "IntakeMode" = |_| string_enum_schema(&Self::ALL.map(Self::as_str));
    Code as "ErrorCode" = |_| string_enum_schema(&Self::ALL.map(Self::as_str));
    // Later releases add kinds of events, which must not break a generated client.
    What = |_| json_schema!({
        "anyOf": [string_enum_schema(&Self::ALL.map(Self::as_str)), { "type": "string" }],
    });
}

/// Values by name.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "only the schema is used")]
struct StringMap(BTreeMap<String, String>);

impl<T: JsonSchema> JsonSchema for OneOrMany<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("OneOrMany{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let (many, one) = (generator.subschema_for::<Vec<T>>(), generator.subschema_for::<T>());
        json_schema!({ "anyOf": [many, one] })
    }
}

const NAME: &str = "^[A-Za-z0-9._-]{1,64}$";

const TAG: &str = "^[A-Za-z0-9._=:/-]{1,64}$";

fn pattern_string_schema(description: &str, pattern: &str) -> Schema {
    json_schema!({ "description": description, "type": "string", "pattern": pattern })
}

/// Describes text without control characters. JSON Schema can limit only characters, not bytes.
fn printable_string_schema(bytes_max: usize) -> Schema {
    json_schema!({
        "type": "string",
        "minLength": 1,
        "maxLength": bytes_max,
        "pattern": r"^[^\x00-\x1f\x7f-\x9f]*$",
    })
}

fn integer_schema(max: u32) -> Schema {
    json_schema!({ "type": "integer", "minimum": 0, "maximum": max })
}

fn string_enum_schema(names: &[&str]) -> Schema {
    json_schema!({ "type": "string", "enum": Value::from(names) })
}

fn array_schema<T: JsonSchema>(generator: &mut SchemaGenerator, max: usize) -> Schema {
    json_schema!({ "type": "array", "items": generator.subschema_for::<T>(), "maxItems": max })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands the character class at the start of a pattern.
    fn expand_character_class(pattern: &str) -> String {
        let (class, _) = pattern.trim_start_matches("^[").split_once(']').unwrap();
        let marks = class.strip_prefix("A-Za-z0-9").unwrap();
        ('\0'..='\u{ff}').filter(|c| c.is_ascii_alphanumeric() || marks.contains(*c)).collect()
    }

    #[test]
    fn patterns_allow_the_characters_that_the_parsers_accept() {
        let accepted = |parses: fn(&str) -> bool| -> String {
            assert!(parses(&"a".repeat(64)) && !parses(&"a".repeat(65)));
            ('\0'..='\u{ff}').filter(|c| parses(&c.to_string())).collect()
        };
        assert_eq!(expand_character_class(NAME), accepted(|text| QueueName::new(text).is_ok()));
        assert_eq!(expand_character_class(TAG), accepted(|text| Tag::new(text).is_ok()));
    }
}
