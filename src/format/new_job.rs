//! Parses a job from a JSON object whose keys are the long option names.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_path_to_error::Segment;

use crate::format::input_limits;
use crate::format::job_options::JobOptions;
use crate::format::raw_json::raw_member_value;
use crate::jobs::job::{Body, NewJob};
use crate::types::{JobId, QueueName};

/// Linux's `MAX_ARG_STRLEN` (128 KiB) minus the terminating zero. A command with a longer argument
/// could never run, so it is rejected here.
pub const WORD_BYTES_MAX: usize = (128 << 10) - 1;

/// Prefixes of JSON parser errors, each with a hint.
const ADVICE: [(&str, &str); 7] = [
    ("EOF", "is a closing quote or brace missing?"),
    (
        "expected `,` or",
        r#"is a comma or a closing bracket missing? A quote within a string is written \""#,
    ),
    (
        "expected value",
        "write strings in straight double quotes, and true, false or null in lower case",
    ),
    ("key must be", "keys need straight double quotes, and a job cannot contain comments"),
    ("invalid escape", r"write a backslash as \\"),
    ("unknown field `jobs`", "extract the list with `jq .jobs FILE`"),
    ("unknown field", r#"put your own data in "payload""#),
];

pub fn read(bytes: &[u8]) -> Result<JobOptions, String> {
    let text = crate::text::decode(bytes).map_err(|error| error.to_string())?;
    read_from_line(text.as_bytes(), 1)
}

/// Parses one object. `line` is the line of the file on which the object starts.
pub fn read_from_line(text: &[u8], line: u64) -> Result<JobOptions, String> {
    input_limits::check_streamed_json_limits(text)?;
    serde_json::from_slice(text).or_else(|error| {
        let Some((rest, payload)) = extract_raw_payload(text) else {
            // If the payload is an object with a syntax error, report that error, not a type error.
            let slip = serde_json::from_slice::<IgnoredAny>(text).err().filter(|_| error.is_data());
            return Err(format_parse_error(
                text,
                line,
                &slip
                    .filter(|_| find_key_with_bad_value(text).as_deref() == Some("payload"))
                    .unwrap_or(error),
            ));
        };
        let asked = serde_json::from_str(&rest)
            .map_err(|error| format_parse_error(rest.as_bytes(), line, &error))?;
        Ok(JobOptions { payload: Some(payload.into()), ..asked })
    })
}

/// Extracts a non-string payload verbatim, without rounding numbers or reordering keys. The payload
/// is replaced with spaces, so that the following text keeps its position.
fn extract_raw_payload(text: &[u8]) -> Option<(String, &str)> {
    let text = str::from_utf8(text).ok()?;
    let payload = raw_member_value(text, "payload").filter(|it| !it.starts_with(['"', 'n']))?;
    let (before, rest) = text.split_at_checked(payload.as_ptr().addr() - text.as_ptr().addr())?;
    let blanks: String =
        payload.bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }).collect();
    let behind = rest.get(payload.len()..)?;
    Some((format!("{before}\"\"{}{behind}", blanks.replacen(' ', "", 2)), payload))
}

/// Builds a job, using `queue` and `defaults` for unspecified values.
pub fn job(
    mut asked: JobOptions,
    id: JobId,
    queue: &QueueName,
    defaults: &JobOptions,
) -> Result<NewJob, String> {
    let payload = match (asked.payload.take(), asked.payload_base64.take()) {
        (Some(_), Some(_)) => return Err("the job has two payloads: specify only one".into()),
        (None, Some(text)) => Some(decoded(&text)?),
        (text, None) => text.map(Bytes::from),
    };
    let body = match (asked.command.take(), payload) {
        (Some(command), None) => Body::Command(command),
        (None, Some(payload)) => Body::Payload(payload),
        (Some(_), Some(_)) => return Err("specify a command or a payload, not both".into()),
        (None, None) => return Err("the job has neither a command nor a payload".into()),
    };
    if let Some(fault) = fault(&body) {
        return Err(fault);
    }
    let queue = asked.queue.take().unwrap_or_else(|| queue.clone());
    if let Some(text) = asked.stdin_base64.take()
        && asked.stdin.replace(decoded(&text)?).is_some()
    {
        return Err("specify `stdin` or `stdin-base64`, not both".into());
    }
    asked.merge_millisecond_fields()?;
    let options = asked
        .or(defaults)
        .options()
        .map_err(|why| input_limits::truncate_middle(&why).into_owned())?;
    if let Some(fault) = options.as_ref().and_then(|options| body.misfit(options)) {
        return Err(fault);
    }
    Ok(NewJob { id, queue, body, options })
}

pub fn decoded(text: &str) -> Result<Bytes, String> {
    let bytes = BASE64_STANDARD.decode(text.trim_ascii());
    bytes.map(Bytes::from).map_err(|error| format!("invalid Base64: {error}"))
}

/// Returns an error if the job body is invalid or impossible to run.
#[must_use]
pub fn fault(body: &Body) -> Option<String> {
    let too_long = match body {
        Body::Command(words) => {
            words.iter().enumerate().find(|(_, word)| word.len() > WORD_BYTES_MAX)
        }
        Body::Payload(_) => None,
    };
    body.fault().or(too_long.map(|(at, word)| {
        format!(
            "word {} of the command has {} bytes, but Linux allows at most {WORD_BYTES_MAX}: \
             put it in a file that the command reads",
            at + 1,
            word.len()
        )
    }))
}

/// Formats a parse error with its position.
fn format_parse_error(text: &[u8], first_line: u64, error: &serde_json::Error) -> String {
    let why = error.to_string();
    // Serde's line number is meaningless when each line is parsed separately.
    let why = why.split(" at line ").next().unwrap_or_default();
    let is_whole = text.trim_ascii().contains(&b'\n');
    let line = if is_whole {
        format!("line {}, ", first_line + (error.line() as u64).saturating_sub(1))
    } else {
        String::new()
    };
    let advice = ADVICE.iter().find(|(start, _)| why.starts_with(start));
    let advice = advice.map(|(_, advice)| format!("; {advice}")).unwrap_or_default();
    let name = find_key_with_bad_value(text).filter(|name| !why.contains(&format!("`{name}`")));
    let name = name.map(|name| format!("{name}: ")).unwrap_or_default();
    let message = format!("{name}{why} ({line}column {}){advice}", error.column());
    input_limits::truncate_middle(&message).into_owned()
}

/// Finds the key with the invalid value. Tracking paths is slow, so this runs only after an error.
fn find_key_with_bad_value(text: &[u8]) -> Option<String> {
    let mut line = serde_json::Deserializer::from_slice(text);
    let error = serde_path_to_error::deserialize::<_, JobOptions>(&mut line).err()?;
    match error.path().iter().next() {
        Some(Segment::Map { key }) => Some(key.clone()),
        Some(Segment::Seq { .. } | Segment::Enum { .. } | Segment::Unknown) | None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &str) -> Result<NewJob, String> {
        let asked = read(format!(r#"{{"command":["a"],"unique":"k",{options}}}"#).as_bytes())?;
        job(asked, JobId([1; 16]), &QueueName::default(), &JobOptions::default())
    }

    #[test]
    fn duration_fields_are_accepted_with_an_ms_suffix() {
        for (name, key) in [
            ("in", "delay_ms"),
            ("ttl", "ttl_ms"),
            ("job-timeout", "timeout_ms"),
            ("backoff", "backoff_ms"),
            ("backoff-max", "backoff_max_ms"),
            ("unique-for", "unique_for_ms"),
            ("kill-after", "kill_after_ms"),
            ("lease", "lease_ms"),
        ] {
            let expected = parse(&format!(r#""{name}":"90s","{key}":null"#)).unwrap();
            assert_eq!(parse(&format!(r#""{key}":90000"#)), Ok(expected), "{key}");
            let both = parse(&format!(r#""{name}":"90s","{key}":90000"#));
            assert_eq!(both, Err(format!("specify `{name}` or `{key}`, not both")));
        }
        for invalid in ["0", "-1", "1.5", "1e12", r#""30s""#] {
            let error = parse(&format!(r#""timeout_ms":{invalid}"#)).unwrap_err();
            assert!(error.starts_with("timeout_ms: "), "{error}");
        }
    }
}
