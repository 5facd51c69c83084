//! Formats numbers, durations, ids and messages for the pages.

use maud::{Markup, html};

pub(crate) use crate::format::display::with_thousands_separators as number;
use crate::jobs::reason::roughly;
use crate::types::JobId;

/// Formats `1 job`, `2 jobs`.
pub(crate) fn format_count(count: u64, one: &str, many: &str) -> String {
    format!("{} {}", number(count), if count == 1 { one } else { many })
}

pub(crate) fn format_job_count(jobs: u64) -> String {
    format_count(jobs, "job", "jobs")
}

/// Formats an age coarsely, so that it does not change with every reload.
pub(crate) fn format_age(ms: u64) -> String {
    match ms {
        0..60_000 => format!("{}s", ms / 1000),
        60_000..3_600_000 => format!("{}m", ms / 60_000),
        _ => roughly(ms),
    }
}

pub(crate) fn format_size(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{} KiB", number(bytes >> 10)),
        1_048_576..10_737_418_240 => format!("{} MiB", number(bytes >> 20)),
        _ => format!("{} GiB", number(bytes >> 30)),
    }
}

/// Capitalizes an error message, unless it starts with a name such as `queue=x` or `retries:`.
pub(crate) fn capitalize(message: &str) -> String {
    let first_word = message.split(' ').next().unwrap_or_default();
    let mut text = message.to_owned();
    if first_word.bytes().all(|byte| byte.is_ascii_lowercase())
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    text
}

/// Shortens an id to its first and last digits. The first digits encode the time, and the last
/// digits distinguish similar ids.
pub(crate) fn short_id(id: JobId) -> String {
    let text = id.to_string();
    let (start, end) = (text.get(..8).unwrap_or_default(), text.get(28..).unwrap_or_default());
    format!("{start}\u{2026}{end}")
}

pub(crate) fn progress_bar(value: u64, max: u64, label: &str) -> Markup {
    html! { progress max=(max.max(1)) value=(value) aria-label=(label) {} }
}

/// Renders a label. `tone` is a colour in the style sheet.
pub(crate) fn badge(tone: &str, label: &str) -> Markup {
    html! { span class={ "badge " (tone) } { (label) } }
}

/// Renders a column heading that only screen readers announce.
pub(crate) fn screen_reader_column_heading(label: &str) -> Markup {
    html! { th { span .sr { (label) } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capitalize_leaves_a_leading_field_name_unchanged() {
        let shown =
            ["no job 1", "queue=a b: invalid", "retries: at most 9", "é", ""].map(capitalize);
        assert_eq!(shown, ["No job 1", "queue=a b: invalid", "retries: at most 9", "é", ""]);
    }
}
