//! Accepts any JSON value as the payload of a cron or of a job in a list.
//!
//! The value is replaced with a string that contains its text, so numbers are not rounded and keys
//! are not reordered. The ordinary parser then reads the body, and reports any error.

use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error, IgnoredAny};
use serde_json::Value;

use crate::format::input_limits;
use crate::format::new_job::leading_value;
use crate::web::api::handler::Input;
use crate::web::request::{Call, parse_json};
use crate::wire::message::Refusal;

/// A request body that may have a `payload`.
#[derive(JsonSchema)]
#[schemars(inline, description = "")]
pub(super) struct WithPayload<T>(pub(super) T);

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for WithPayload<T> {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.object_by(parse_one).await.map(Self)
    }
}

/// A request body whose `jobs` may each have a `payload`.
#[derive(JsonSchema)]
#[schemars(inline, description = "")]
pub(super) struct WithPayloads<T>(pub(super) T);

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for WithPayloads<T> {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.object_by(parse_many).await.map(Self)
    }
}

fn parse_one<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    let quoted = quote(body, |text| payload_of(text).map(|payload| vec![payload]));
    let body = quoted.as_ref().map_or(body, String::as_bytes);
    // serde buffers the flattened keys of a cron.
    input_limits::check_tree(body).map_err(serde_json::Error::custom)?;
    parse_json(body)
}

fn parse_many<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(body)
        .or_else(|error| parse_json(quote(body, payloads_of_jobs).ok_or(error)?.as_bytes()))
}

/// Quotes the values that `find` returns. They are slices of the body, in order.
fn quote(body: &[u8], find: fn(&str) -> Option<Vec<&str>>) -> Option<String> {
    let text = str::from_utf8(body).ok()?;
    let (mut quoted, mut copied) = (String::with_capacity(text.len()), 0);
    for value in find(text)? {
        let at = value.as_ptr().addr().checked_sub(text.as_ptr().addr())?;
        quoted.push_str(text.get(copied..at)?);
        quoted.push_str(&Value::from(value).to_string());
        copied = at + value.len();
    }
    quoted.push_str(text.get(copied..)?);
    Some(quoted)
}

fn payloads_of_jobs(body: &str) -> Option<Vec<&str>> {
    let mut rest = member(body, "jobs")?.strip_prefix('[')?;
    let mut payloads = Vec::new();
    loop {
        let (job, behind) = raw_value(rest)?;
        payloads.extend(payload_of(job));
        let Some(next) = behind.trim_start().strip_prefix(',') else { return Some(payloads) };
        rest = next;
    }
}

/// Returns the text of an object's payload, unless it is a string or null.
fn payload_of(object: &str) -> Option<&str> {
    member(object, "payload").filter(|value| !value.starts_with(['"', 'n']))
}

/// Returns the text of an object's first member with this name.
fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut rest = object.trim_start().strip_prefix('{')?;
    loop {
        let (key, behind) = leading_value::<String>(rest)?;
        let (value, behind) = raw_value(behind.trim_start().strip_prefix(':')?)?;
        if key == name {
            return Some(value);
        }
        rest = behind.trim_start().strip_prefix(',')?;
    }
}

/// Splits off the text of the first value.
fn raw_value(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start();
    let (IgnoredAny, behind) = leading_value(text)?;
    // `strip_suffix` would compare the whole remainder, which makes a list quadratic.
    Some((text.get(..text.len() - behind.len())?, behind))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::job_options::JobOptions;
    use std::collections::BTreeMap;

    #[test]
    fn payloads_are_kept_verbatim() {
        let body = br#"{"jobs": [{"payload": {"b": 1.10, "a": "\"x"}}, {"payload": "text"},
            {"queue": "q", "payload": [12345678901234567890123]}, {"payload":7}]}"#;
        let jobs: BTreeMap<String, Vec<JobOptions>> = parse_many(body).unwrap();
        let payloads: Vec<_> =
            jobs["jobs"].iter().map(|job| job.payload.clone().unwrap()).collect();
        assert_eq!(
            payloads,
            [r#"{"b": 1.10, "a": "\"x"}"#, "text", "[12345678901234567890123]", "7"]
        );
        let cron: Value = parse_one(br#"{"spec": "@daily", "payload": {"z": 1, "a": 2}}"#).unwrap();
        assert_eq!(cron["payload"], r#"{"z": 1, "a": 2}"#);
        assert!(parse_many::<Value>(br#"{"jobs": [{"payload": {"a": }}]}"#).is_err());
    }
}
