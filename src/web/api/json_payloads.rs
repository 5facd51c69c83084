//! Accepts any JSON value as the payload of a cron or of a job in a list.
//!
//! The value is replaced with a string that contains its text, so numbers are not rounded and keys
//! are not reordered. The ordinary parser then reads the body, and reports any error.

use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error};
use serde_json::Value;

use crate::format::input_limits;
use crate::format::raw_json::{raw_list_items, raw_member_value};
use crate::web::api::handler::Input;
use crate::web::request::{Call, parse_json};
use crate::wire::message::Refusal;

/// A request body that may have a `payload`.
#[derive(JsonSchema)]
#[schemars(inline, description = "")]
pub(super) struct WithPayload<T>(pub(super) T);

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for WithPayload<T> {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.parse_object_with(parse_stringifying_payload).await.map(Self)
    }
}

/// A request body whose `jobs` may each have a `payload`.
#[derive(JsonSchema)]
#[schemars(inline, description = "")]
pub(super) struct WithPayloads<T>(pub(super) T);

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for WithPayloads<T> {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.parse_object_with(parse_stringifying_job_payloads).await.map(Self)
    }
}

fn parse_stringifying_payload<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    let quoted =
        stringify_json_values(body, |text| non_string_payload(text).map(|payload| vec![payload]));
    let body = quoted.as_ref().map_or(body, String::as_bytes);
    // serde buffers the flattened keys of a cron.
    input_limits::check_json_tree_limits(body).map_err(serde_json::Error::custom)?;
    parse_json(body)
}

/// An invalid list costs no more to parse than a valid one.
fn parse_stringifying_job_payloads<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    let error = match serde_json::from_slice(body) {
        Ok(parsed) => return Ok(parsed),
        Err(error) => error,
    };
    let Some(mut quoted) = stringify_json_values(body, non_string_payloads) else {
        return Err(error);
    };
    let error = match (quoted.len() > body.len()).then(|| serde_json::from_str(&quoted)) {
        Some(Ok(parsed)) => return Ok(parsed),
        Some(Err(error)) => error,
        None => error,
    };
    blank_jobs_before_error(&mut quoted, &error);
    Err(parse_json::<T>(quoted.as_bytes()).err().unwrap_or(error))
}

/// Replaces the jobs that precede an error with empty ones. Lines and columns stay the same.
fn blank_jobs_before_error(body: &mut String, error: &serde_json::Error) {
    let lines = body.split_inclusive('\n').take(error.line().saturating_sub(1));
    let failed_at = lines.map(str::len).sum::<usize>() + error.column();
    let start = |job: &str| job.as_ptr().addr() - body.as_ptr().addr();
    let jobs = raw_list_items(body, "jobs").unwrap_or_default();
    // An error may be reported just behind its job, so the last job that began before it stays.
    let began = jobs.iter().take_while(|job| start(job) < failed_at).count();
    let valid = jobs.iter().take(began.saturating_sub(1)).filter(|job| job.starts_with('{'));
    let insides: Vec<_> = valid.map(|job| start(job) + 1..start(job) + job.len() - 1).collect();
    for inside in insides {
        let bytes = body.as_bytes().get(inside.clone()).unwrap_or_default();
        let blank: String = bytes.iter().map(|it| if *it == b'\n' { '\n' } else { ' ' }).collect();
        body.replace_range(inside, &blank);
    }
}

/// Quotes the values that `find` returns. They are slices of the body, in order.
fn stringify_json_values(body: &[u8], find: fn(&str) -> Option<Vec<&str>>) -> Option<String> {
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

fn non_string_payloads(body: &str) -> Option<Vec<&str>> {
    Some(raw_list_items(body, "jobs")?.into_iter().filter_map(non_string_payload).collect())
}

/// Returns the text of an object's payload, unless it is a string or null.
fn non_string_payload(object: &str) -> Option<&str> {
    raw_member_value(object, "payload").filter(|value| !value.starts_with(['"', 'n']))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::job_options::JobOptions;
    use std::collections::BTreeMap;

    thread_local! {
        static PARSED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    }

    /// A job that counts how often its number is parsed.
    #[derive(Debug, Default, serde::Deserialize)]
    #[serde(default)]
    struct Counted {
        #[serde(deserialize_with = "deserialize_and_count", rename = "number")]
        _number: u8,
    }

    fn deserialize_and_count<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u8, D::Error> {
        PARSED.set(PARSED.get() + 1);
        serde::Deserialize::deserialize(from)
    }

    #[test]
    fn error_is_located_without_reparsing_earlier_jobs() {
        type Jobs = BTreeMap<String, Vec<Counted>>;
        let valid = "{\"\u{e9}\": 0,\n \"number\": 1}, ".repeat(100);
        for last in [r#"{"number": -1}"#, r#"{"number": 1, "number": 1}, {}"#, "7"] {
            let body = format!(r#"{{"jobs": [{valid}{last}]}}"#);
            PARSED.set(0);
            let error =
                parse_stringifying_job_payloads::<Jobs>(body.as_bytes()).unwrap_err().to_string();
            assert!(PARSED.get() < 110, "{}", PARSED.get());
            assert!(error.starts_with("jobs[100]"), "{error}");
            assert_eq!(error, parse_json::<Jobs>(body.as_bytes()).unwrap_err().to_string());
        }
    }

    #[test]
    fn payloads_are_kept_verbatim() {
        let body = br#"{"jobs": [{"payload": {"b": 1.10, "a": "\"x"}}, {"payload": "text"},
            {"queue": "q", "payload": [12345678901234567890123]}, {"payload":7}]}"#;
        let jobs: BTreeMap<String, Vec<JobOptions>> =
            parse_stringifying_job_payloads(body).unwrap();
        let payloads: Vec<_> =
            jobs["jobs"].iter().map(|job| job.payload.clone().unwrap()).collect();
        assert_eq!(
            payloads,
            [r#"{"b": 1.10, "a": "\"x"}"#, "text", "[12345678901234567890123]", "7"]
        );
        let cron: Value =
            parse_stringifying_payload(br#"{"spec": "@daily", "payload": {"z": 1, "a": 2}}"#)
                .unwrap();
        assert_eq!(cron["payload"], r#"{"z": 1, "a": 2}"#);
        assert!(
            parse_stringifying_job_payloads::<Value>(br#"{"jobs": [{"payload": {"a": }}]}"#)
                .is_err()
        );
    }
}
