//! The form fields that describe a job, for the forms of new jobs and of crons.

use base64::prelude::{BASE64_STANDARD, Engine};
use maud::{Markup, html};
use serde_json::{Map, Value};

use crate::format::display::format_command_line;
use crate::format::job_options::{JobOptions, options_json_for_resubmit};
use crate::format::{input_limits, new_job};
use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::types::QueueName;
use crate::web::api;
use crate::web::pages::layout::PageContext;
use crate::web::pages::widgets::body::as_text;
use crate::web::query::Query;
use crate::wire::message::Refusal;

/// The options that have their own field: the JSON key, the label and the placeholder.
const FIELDS: [(&str, &str, &str); 11] = [
    ("queue", "Queue", "default"),
    ("group", "Group", "none"),
    ("in", "Delay", "none"),
    ("priority", "Priority (0 to 9)", "5"),
    ("retries", "Retries", "0"),
    ("backoff", "Backoff", "1s"),
    ("job-timeout", "Timeout", "none"),
    ("lease", "Lease (3s to 24h, or auto)", "cluster default"),
    ("unique", "Unique key", "none"),
    ("unique-for", "Unique for", "until finished"),
    ("ttl", "Expires unless started in", "never"),
];

/// The job from which a form is filled in.
pub(crate) struct Template<'a> {
    pub(crate) queue: &'a QueueName,
    pub(crate) body: &'a Body,
    pub(crate) options: &'a Options,
}

/// Returns the value of the `kind` field, and the text that the user edits.
fn body_kind_and_editable_text(body: &Body) -> (&'static str, String) {
    match body {
        Body::Command(words) => match words.as_slice() {
            [shell, flag, line] if shell == "sh" && flag == "-c" => ("command", line.clone()),
            words => ("command", format_command_line(words)),
        },
        // A browser changes carriage returns in a text field.
        Body::Payload(bytes) => match as_text(bytes).filter(|text| !text.contains('\r')) {
            Some(text) => ("payload", text.into()),
            None => ("base64", BASE64_STANDARD.encode(bytes)),
        },
    }
}

pub(crate) fn render(frame: &PageContext, template: Option<&Template<'_>>) -> Markup {
    let blank = if frame.may_submit_command_jobs() { "command" } else { "payload" };
    let (kind, text) =
        template.map_or((blank, String::new()), |it| body_kind_and_editable_text(it.body));
    let mut options = template.map(|it| options_json_for_resubmit(it.options)).unwrap_or_default();
    options.extend(template.map(|it| ("queue".to_owned(), it.queue.as_str().into())));
    let values = FIELDS.map(|(key, ..)| {
        options.remove(key).map(|it| it.as_str().map_or_else(|| it.to_string(), String::from))
    });
    let at_most_once = options.remove("at-most-once").is_some();
    let advanced: Vec<&str> = options.keys().map(String::as_str).collect();
    let json = if options.is_empty() { None } else { serde_json::to_string_pretty(&options).ok() };
    let choice = |value: &str, label: &str| {
        html! {
            label { input type="radio" name="kind" value=(value) checked[value == kind]; (label) }
        }
    };
    html! {
        fieldset .choices {
            legend { "Type" }
            @if frame.may_submit_command_jobs() { (choice("command", "Shell command, run by a node")) }
            (choice("payload", "Payload, for your own worker"))
            @if kind == "base64" { (choice("base64", "Payload in Base64")) }
        }
        label .wide {
            "Command or payload"
            // An HTML parser drops the first newline of a text area.
            textarea name="line" rows="5" spellcheck="false" placeholder="./thumbnail 4711" {
                "\n" (text)
            }
        }
        @for ((key, label, placeholder), value) in FIELDS.into_iter().zip(values) {
            label { (label) input name=(key) value=[value] placeholder=(placeholder); }
        }
        fieldset .choices {
            legend { "Restarts" }
            label {
                input type="checkbox" name="at-most-once" value=[at_most_once.then_some("on")]
                    checked[at_most_once];
                "At most once: fail instead of running again"
            }
        }
        // Closed, because the options include the values of environment variables.
        details .wide {
            summary {
                "Advanced (JSON)"
                @if !advanced.is_empty() { span .dim { ": " (advanced.join(", ")) } }
            }
            label {
                span {
                    "Other options of " code { "raftq submit" } ", without the leading dashes"
                }
                textarea name="options" rows="8" spellcheck="false"
                    placeholder=r#"{"meta": {"task": "charge"}, "env": {"NAME": "value"}}"# {
                    (json.unwrap_or_default())
                }
            }
        }
    }
}

/// Reads the fields. If the text was not edited, the job gets exactly the `original` body.
pub(crate) fn parse_job_form(form: &mut Query, original: Option<&Body>) -> Result<NewJob, Refusal> {
    let mut options: Map<String, Value> = match form.text("options")? {
        Some(json) if !json.trim().is_empty() => {
            input_limits::check_json_tree_limits(json.as_bytes())
                .and_then(|()| serde_json::from_str(&json).map_err(|error| error.to_string()))
                .map_err(|error| {
                    Refusal::invalid(format!("invalid JSON under Advanced: {error}"))
                })?
        }
        Some(_) | None => Map::new(),
    };
    let mut set = |key: &str, value: Value| match options.insert(key.into(), value) {
        Some(_) => Err(Refusal::invalid(format!(
            "`{key}` is set both in a field and under Advanced: remove one of them"
        ))),
        None => Ok(()),
    };
    for (key, ..) in FIELDS {
        let Some(text) = form.text(key)? else { continue };
        let number = text.trim().parse::<u64>().ok();
        let number = number.filter(|_| matches!(key, "retries" | "priority"));
        set(key, number.map_or_else(|| text.into(), Value::from))?;
    }
    if form.text("at-most-once")?.is_some() {
        set("at-most-once", true.into())?;
    }
    let kind = form.text("kind")?.unwrap_or_else(|| "command".into());
    let text = normalize_newlines(&form.text("line")?.unwrap_or_default());
    let is_unchanged = |body: &&Body| {
        let (original_kind, original_text) = body_kind_and_editable_text(body);
        original_kind == kind && normalize_newlines(&original_text) == text
    };
    match (kind.as_str(), original.filter(is_unchanged)) {
        (_, Some(Body::Command(words))) => set("command", words.clone().into()),
        ("command", _) if text.trim().is_empty() => Err(Refusal::invalid("enter a command")),
        ("command", _) => set("command", vec!["sh", "-c", text.as_str()].into()),
        ("payload", _) => set("payload", text.as_str().into()),
        ("base64", _) => set("payload-base64", text.as_str().into()),
        _ => Err(Refusal::invalid("kind must be command, payload or base64")),
    }?;
    let options: JobOptions = serde_path_to_error::deserialize(Value::Object(options))
        .map_err(|error| Refusal::invalid(error.to_string()))?;
    api::jobs::build_job(options, None)
}

/// Reads a whole job in the format of a batch line.
pub(crate) fn parse_job_json(object: &str) -> Result<NewJob, Refusal> {
    api::jobs::build_job(new_job::read(object.as_bytes()).map_err(Refusal::invalid)?, None)
}

/// Undoes a browser's conversion of line ends to CRLF, which would break a shell script.
fn normalize_newlines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn submit(form: &str, original: Option<&Body>) -> Result<NewJob, String> {
        parse_job_form(&mut Query::new(form.as_bytes()), original)
            .map_err(|refusal| refusal.message)
    }

    fn command(words: &[&str]) -> Body {
        Body::Command(words.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn unedited_command_keeps_its_words_and_an_edited_one_runs_in_a_shell() {
        let original = command(&["echo", "a b"]);
        assert_eq!(submit("line=echo+'a+b'", Some(&original)).unwrap().body, original);
        let edited = submit("line=echo%0D%0Atrue", Some(&original)).unwrap();
        assert_eq!(edited.body, command(&["sh", "-c", "echo\ntrue"]));
    }

    #[test]
    fn form_fields_and_json_options_are_merged_unless_they_conflict() {
        let job = submit(r#"kind=payload&retries=3&unique=7&options={"backoff":"2s"}"#, None);
        let options = job.unwrap().options.unwrap();
        assert_eq!((options.retries, options.backoff_ms), (3, 2000));
        let error = |form| submit(form, None).unwrap_err();
        assert!(error(r#"line=a&retries=3&options={"retries":1}"#).contains("both"));
        assert!(error("line=a&in=soon").starts_with("in: "));
        assert_eq!(error("line=+"), "enter a command");
    }
}
