//! Searches a job for text, which may have been copied from the job's page.

use crate::format::display::format_command_line;
use crate::jobs::output_layout::Stream;
use crate::jobs::text_search::Text;
use crate::queue::job::{Job, Kind};
use crate::web::pages::search::failure;

const JSON_PUNCTUATION: [char; 6] = ['{', '}', '[', ']', ':', ','];

/// A phone's keyboard types the curly ones.
const QUOTES: [char; 3] = ['"', '\u{201c}', '\u{201d}'];

#[derive(Clone, Debug)]
pub(super) struct SearchText {
    exact: Text,
    /// The text in [`strip_json_whitespace`] form, if it may be part of a payload that a page has
    /// indented.
    json: Option<Text>,
    /// The text may be part of a command that a page has quoted.
    has_quote: bool,
}

impl SearchText {
    pub(super) fn new(text: &str) -> Self {
        let text = strip_phrase_quotes(text);
        let json = text.contains(JSON_PUNCTUATION).then(|| Text::new(&strip_json_whitespace(text)));
        Self { exact: Text::new(text), json, has_quote: text.contains('\'') }
    }

    pub(super) fn occurs_in(&self, job: &Job) -> bool {
        let (options, is_in) = (job.options(), |it: &str| self.exact.is_in_payload(it.as_bytes()));
        // The libraries' own entries, such as `task_input`, would match most jobs.
        options.meta.iter().any(|(name, value)| !name.starts_with("task_") && is_in(value))
            || options.unique.as_ref().is_some_and(|key| is_in(key.as_str()))
            || job.group().is_some_and(|group| is_in(group.as_str()))
            || options.cron.as_ref().is_some_and(|cron| is_in(cron.name.as_str()))
            || job.ending.as_ref().and_then(|ending| ending.error.as_deref()).is_some_and(is_in)
            || failure::error_summary(job).is_some_and(|summary| is_in(&summary))
            || failure::last_failure(job).is_some_and(|failure| {
                is_in(&String::from_utf8_lossy(&failure.explaining_output(Stream::Stderr)))
            })
            || job.whole().is_some_and(|body| self.occurs_in_body(job.kind, &body))
    }

    fn occurs_in_body(&self, kind: Kind, body: &[u8]) -> bool {
        let text = || str::from_utf8(body).unwrap_or_default();
        let quoted =
            || format_command_line(&text().split('\0').map(String::from).collect::<Vec<_>>());
        match (kind, &self.json) {
            (Kind::Command, _) => {
                self.exact.is_in_words(body)
                    || self.has_quote && self.exact.is_in_payload(quoted().as_bytes())
            }
            (Kind::Payload, Some(json)) => {
                json.is_in_payload(strip_json_whitespace(text()).as_bytes())
            }
            (Kind::Payload, None) => self.exact.is_in_payload(body),
        }
    }
}

/// Removes the quotes around a phrase. Other quotes may be part of a payload.
fn strip_phrase_quotes(text: &str) -> &str {
    let phrase = text.trim().strip_prefix(QUOTES).and_then(|rest| rest.strip_suffix(QUOTES));
    phrase.filter(|phrase| !phrase.is_empty() && !phrase.contains(QUOTES)).unwrap_or(text)
}

/// Removes the white space at both ends and around JSON's punctuation. A fragment does not show
/// where its strings start, so this also applies inside strings.
fn strip_json_whitespace(text: &str) -> String {
    let mut compact = String::with_capacity(text.len());
    for part in text.split_inclusive(JSON_PUNCTUATION) {
        let value = part.trim_end_matches(JSON_PUNCTUATION);
        compact.extend([value.trim(), part.get(value.len()..).unwrap_or_default()]);
    }
    compact
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_quotes_around_a_whole_phrase_are_removed() {
        for phrase in [r#""a b""#, "\u{201c}a b\u{201d}"] {
            assert_eq!(strip_phrase_quotes(phrase), "a b");
        }
        for text in [r#""a": "b""#, r#""a"#, r#""""#, r#"""#] {
            assert_eq!(strip_phrase_quotes(text), text);
        }
    }

    #[test]
    fn search_matches_stored_and_displayed_text() {
        let finds =
            |text, kind, body: &str| SearchText::new(text).occurs_in_body(kind, body.as_bytes());
        for body in [r#"{"order":10003,"to":["a, b"]}"#, r#"{"order": 10003, "to": ["a, b"]}"#] {
            for text in [r#""order": 10003"#, r#""ORDER":10003"#, "3,   \"to\": [  \"a", "a, b"] {
                assert!(finds(text, Kind::Payload, body), "{text} in {body}");
            }
            assert!(!finds(r#""order": 10 003"#, Kind::Payload, body));
        }
        assert!(finds("-c 'echo a'", Kind::Command, "sh\0-c\0echo a"));
        assert!(!finds("'echo' a", Kind::Command, "sh\0-c\0echo a"));
    }
}
