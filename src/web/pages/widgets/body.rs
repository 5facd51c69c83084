//! Shows a command or a payload, in one line or in full.

use maud::{Markup, html};
use serde::de::IgnoredAny;

use crate::format::display::{format_command_line, quote};
use crate::jobs::job::Body;
use crate::jobs::options::Options;
use crate::queue::job::{Job, Kind};
use crate::web::pages::widgets::display::{format_job_count, format_size, number};

/// The metadata entry in which the task libraries store a task's name.
pub(crate) const TASK: &str = "task";

/// The metadata entry that marks a task whose argument is made of the results of its inputs.
pub(crate) const TASK_INPUT: &str = "task_input";

/// Bytes of a command or payload that a preview shows.
const PREVIEW_BYTES: usize = 120;

/// Maximum bytes of a command or payload that a page shows.
const SHOWN_BYTES_MAX: usize = 16 << 10;

/// Bytes of a binary payload that a page shows.
const HEX_BYTES: usize = 256;

/// Deeper JSON is not indented further, which bounds the size of the result.
const INDENT_MAX: usize = 12;

pub(crate) fn task_name(options: &Options) -> Option<&str> {
    options.meta.get(TASK).filter(|name| !name.is_empty())
}

/// Renders a job in one line: its task name, if any, and the start of its command or payload.
pub(crate) fn job_label(job: &Job) -> Markup {
    html! {
        @if let Some(task) = task_name(job.options()) { bdi .task { (task) } " " }
        code { (job_preview(job)) }
    }
}

/// Returns the start of a job's command or payload. Never reads from disk.
pub(crate) fn job_preview(job: &Job) -> String {
    if let Some(size) = job.options().array_size().filter(|_| job.body.start().is_empty()) {
        return format!("(array of {})", format_job_count(size.into()));
    }
    if has_placeholder_payload(job) {
        return describe_task_input(job).map(|input| format!("({input})")).unwrap_or_default();
    }
    format_preview(job.kind, job.body.start(), job.body.len())
}

/// Returns whether a job's payload is what the task libraries send in place of an argument.
pub(crate) fn has_placeholder_payload(job: &Job) -> bool {
    let is_task = job.kind == Kind::Payload && task_name(job.options()).is_some();
    is_task && matches!(job.body.start(), b"null" | b"{}")
}

/// Describes the argument that a task receives from its inputs, if any.
pub(crate) fn describe_task_input(job: &Job) -> Option<String> {
    job.options().meta.get(TASK_INPUT)?;
    let members = job.members().map_or(0, |members| members.submitted());
    Some(match job.options().after.as_slice().len() as u64 + members {
        1 => "result of the previous job".into(),
        inputs => format!("results of {}", format_job_count(inputs)),
    })
}

pub(crate) fn payload_preview(bytes: &[u8]) -> String {
    format_preview(Kind::Payload, bytes, bytes.len())
}

pub(crate) fn body_preview(body: &Body) -> String {
    match body {
        Body::Command(words) => {
            let bytes = words.iter().flat_map(|word| [0].into_iter().chain(word.bytes()));
            let start: Vec<u8> = bytes.skip(1).take(PREVIEW_BYTES + 1).collect();
            format_preview(Kind::Command, &start, start.len())
        }
        Body::Payload(bytes) => payload_preview(bytes),
    }
}

/// `start` is the start of a body that has `len` bytes. NUL separates the words of a command.
fn format_preview(kind: Kind, start: &[u8], len: usize) -> String {
    let start = start.get(..PREVIEW_BYTES).unwrap_or(start);
    let is_cut = start.len() < len;
    let text = String::from_utf8_lossy(start);
    // The last character may have been cut in two.
    let text = if is_cut { text.trim_end_matches(char::REPLACEMENT_CHARACTER) } else { &text };
    let text = match kind {
        Kind::Command => {
            // Without a mark, the lines of a script would read as a single command.
            text.split('\0').map(quote).collect::<Vec<_>>().join(" ").replace('\n', "\u{21b5}")
        }
        Kind::Payload if len == 0 => return "(empty payload)".into(),
        Kind::Payload if text.contains([char::REPLACEMENT_CHARACTER, '\0']) => {
            return format!("(binary payload, {})", format_size(len as u64));
        }
        Kind::Payload => text.into(),
    };
    if is_cut { format!("{text}\u{2026}") } else { text }
}

/// Returns a payload as text, unless it is binary.
pub(crate) fn as_text(payload: &[u8]) -> Option<&str> {
    str::from_utf8(payload).ok().filter(|text| !text.contains('\0'))
}

/// Renders a command or payload. `url` serves all of it, for the Copy and Download buttons.
pub(crate) fn render_section(body: &Body, url: Option<&str>) -> Markup {
    match body {
        Body::Command(words) => {
            render_data_section("body", "Command", format_command_line(words).as_bytes(), url)
        }
        Body::Payload(bytes) => render_data_section("body", "Payload", bytes, url),
    }
}

/// Renders the start of some text, JSON or binary data, as for [`render_section`].
pub(crate) fn render_data_section(
    id: &str,
    title: &str,
    bytes: &[u8],
    url: Option<&str>,
) -> Markup {
    let text = as_text(bytes).ok_or(bytes);
    let (shown, shown_len, len) = match &text {
        Ok(text) => {
            let start = text.get(..text.floor_char_boundary(SHOWN_BYTES_MAX)).unwrap_or_default();
            let is_json = crate::text::decode(bytes)
                .is_ok_and(|text| serde_json::from_str::<IgnoredAny>(&text).is_ok());
            (if is_json { indent_json(start) } else { start.into() }, start.len(), text.len())
        }
        Err(bytes) => (hex_dump(bytes), bytes.len().min(HEX_BYTES), bytes.len()),
    };
    html! {
        section id=(id) {
            div .title {
                h2 { (title) }
                span .dim { (format_size(len as u64)) @if text.is_err() { ", binary" } }
                @if let Some(url) = url { div .actions {
                    @if text.is_ok() {
                        button .script .small type="button" data-copy-url=(url) { "Copy" }
                    }
                    a .button .small href=(url) download { "Download" }
                } }
            }
            @if shown_len < len {
                p .notice {
                    "Showing the first " (number(shown_len as u64)) " of " (number(len as u64))
                    " bytes."
                }
            }
            @if len > 0 { pre tabindex="0" { (shown) } }
        }
    }
}

fn hex_dump(bytes: &[u8]) -> String {
    let line = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
    let lines = bytes.chunks(16).take(HEX_BYTES / 16).map(|bytes| line(bytes).join(" "));
    lines.collect::<Vec<_>>().join("\n")
}

/// Indents JSON, or the start of it. A parser would reorder keys and round numbers.
fn indent_json(json: &str) -> String {
    let mut text = String::new();
    let (mut depth, mut in_string, mut is_escaped, mut last) = (0_usize, false, false, ' ');
    for c in json.chars() {
        if in_string {
            (in_string, is_escaped) = (is_escaped || c != '"', !is_escaped && c == '\\');
            text.push(c);
            continue;
        }
        if c.is_whitespace() {
            continue;
        }
        let (has_opened, closes) = (matches!(last, '{' | '['), matches!(c, '}' | ']'));
        depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(closes));
        if has_opened != closes || last == ',' {
            text.push('\n');
            text.push_str(&"  ".repeat(depth.min(INDENT_MAX)));
        } else if last == ':' {
            text.push(' ');
        }
        text.push(c);
        (in_string, last) = (c == '"', c);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preview_quotes_commands_and_names_binary_payloads() {
        let command = Body::Command(["sh", "-c", "echo tidy"].map(String::from).into());
        assert_eq!(body_preview(&command), "sh -c 'echo tidy'");
        assert_eq!(body_preview(&Body::Payload(vec![0xff; 3].into())), "(binary payload, 3 B)");
        let long = body_preview(&Body::Payload(format!("x{}", "é".repeat(99)).into()));
        assert_eq!(long, format!("x{}\u{2026}", "é".repeat(59)));
    }

    #[test]
    fn indenting_changes_only_the_white_space_between_values() {
        assert_eq!(
            indent_json(r#"{"b": [1.10,{}],"a":"x\\\", {"}"#),
            "{\n  \"b\": [\n    1.10,\n    {}\n  ],\n  \"a\": \"x\\\\\\\", {\"\n}"
        );
    }
}
