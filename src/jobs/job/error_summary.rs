//! Chooses the one line that says why an attempt failed.
//!
//! From `Level::ERROR_SUMMARIES` on, past attempts store the result. Once that level is released,
//! the state machine needs a new level to apply another rule.

use std::borrow::Cow;

use crate::jobs::job::JobView;
use crate::jobs::output_layout::{Layout, Span, Stream};
use crate::jobs::terminal::{Colours, readable};
use crate::phrases::{self, EXITED_WITH, LogLine, TRACEBACK};

/// A longer summary is cut, and ends with an ellipsis.
pub(crate) const SUMMARY_BYTES_MAX: usize = 256;

/// An exception is the cause only if fewer lines of text follow it, not counting stack traces.
const MESSAGE_LINES_MAX: usize = 5;

/// Maximum number of lines that are read, because one log entry may summarize a thousand attempts.
const SCANNED_LINES_MAX: usize = 400;

/// A failed attempt's error and output.
pub(crate) struct FailedAttempt<'a> {
    pub(crate) error: &'a str,
    pub(crate) output: &'a [u8],
    pub(crate) layout: Layout,
}

impl<'a> FailedAttempt<'a> {
    /// Returns the last attempt of a finished job.
    pub(crate) fn from_view(job: &'a JobView) -> Self {
        let error = job.error.as_deref().unwrap_or_default();
        Self { error, output: &job.output, layout: job.layout.clone() }
    }

    pub(crate) fn without_output(error: &'a str) -> Self {
        Self { error, output: &[], layout: Layout::NONE }
    }

    /// Returns the cause in one line, or an empty string if there is no error.
    pub(crate) fn summary(&self) -> String {
        let line = self.cause_in_output().or_else(|| {
            TRACEBACK.occurs_in(self.error).then(|| find_cause(self.error.as_bytes())).flatten()
        });
        shorten(line.as_deref().unwrap_or_else(|| self.first_error_line()))
    }

    /// Like [`Self::summary`], but keeps an exit code in front of the cause. It ignores stdout,
    /// which is the job's result.
    pub(crate) fn summary_with_exit_code(&self) -> String {
        let error = self.first_error_line();
        let is_bare = EXITED_WITH.text_after(error).is_some_and(|it| it.parse::<i32>().is_ok());
        match find_cause(&self.explaining_output(Stream::Stderr)).filter(|_| is_bare) {
            Some(cause) => format!("{error}: {}", shorten(&cause)),
            None => Self::without_output(self.error).summary(),
        }
    }

    /// Returns what the attempt printed on a stream, if its error is only an exit code.
    pub(crate) fn explaining_output(&self, stream: Stream) -> Vec<u8> {
        let is_exit = EXITED_WITH.without_trailing_space().occurs_in(self.error);
        let spans = self.layout.split(if is_exit { self.output } else { &[] });
        let printed = spans.filter(|(span, _)| *span == Span::Printed(stream));
        printed.map(|(_, bytes)| bytes).collect::<Vec<_>>().concat()
    }

    fn cause_in_output(&self) -> Option<String> {
        let streams = [Stream::Stderr, Stream::Stdout];
        streams.into_iter().find_map(|stream| find_cause(&self.explaining_output(stream)))
    }

    fn first_error_line(&self) -> &str {
        self.error.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default()
    }
}

/// Reads a log backward, past stack traces and whatever a runtime prints after them. Returns the
/// last exception if it is near the end, and otherwise the last line of text.
fn find_cause(log: &[u8]) -> Option<String> {
    let (mut texts, mut last_indented) = (Vec::<Cow<'_, str>>::new(), None);
    let mut is_function_name = false;
    let lines = log.trim_ascii_end().rsplit(|byte| *byte == b'\n').take(SCANNED_LINES_MAX);
    for line in lines.map(readable_line) {
        if std::mem::take(&mut is_function_name) {
            continue;
        }
        match phrases::classify_log_line(&line) {
            LogLine::Exception(text) => return Some(text.into()),
            LogLine::BeforeMessage if !texts.is_empty() => {
                return texts.last().map(|text| text.trim().into());
            }
            LogLine::BeforeMessage | LogLine::Boilerplate => {}
            LogLine::AfterFunctionName => is_function_name = true,
            LogLine::Indented => _ = last_indented.get_or_insert(line),
            LogLine::Text => texts.push(line),
        }
        if texts.len() == MESSAGE_LINES_MAX {
            break;
        }
    }
    texts.into_iter().next().or(last_indented).map(|text| text.trim().into())
}

/// Plain lines are not copied, because the state machine may read a thousand logs in one entry.
fn readable_line(line: &[u8]) -> Cow<'_, str> {
    match line.iter().all(|byte| matches!(byte, b'\t' | b' '..=b'~')) {
        true => String::from_utf8_lossy(line),
        false => readable(line, Colours::Dropped).into(),
    }
}

fn shorten(line: &str) -> String {
    const ELLIPSIS: char = '\u{2026}';
    if line.len() <= SUMMARY_BYTES_MAX {
        return line.into();
    }
    let end = line.floor_char_boundary(SUMMARY_BYTES_MAX - ELLIPSIS.len_utf8());
    format!("{}{ELLIPSIS}", line.get(..end).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CRASHES: &str = include_str!("../../../tests/support/crashes.txt");

    fn summary(error: &str, parts: &[(Stream, &str)]) -> String {
        let layout = Layout::new(parts.iter().map(|(it, text)| (Span::Printed(*it), text.len())));
        let output: String = parts.iter().map(|(_, text)| *text).collect();
        FailedAttempt { error, output: output.as_bytes(), layout }.summary()
    }

    fn cause(stderr: &str) -> String {
        summary("exited with code 1", &[(Stream::Stderr, stderr)])
    }

    #[test]
    fn cause_is_found_in_the_crashes_of_each_runtime() {
        for crash in CRASHES.split("\n=== ").skip(1) {
            let (expected, stderr) = crash.split_once('\n').unwrap();
            assert_eq!(cause(stderr), expected);
            assert_eq!(cause(&format!("Error: handled earlier\n1\n2\n3\n4\n{stderr}")), expected);
        }
    }

    #[test]
    fn exception_far_from_the_end_is_not_the_cause() {
        assert_eq!(cause("KeyError: 'a'\n1\n2\n3\ndisk full\n"), "KeyError: 'a'");
        assert_eq!(cause("KeyError: 'a'\n1\n2\n3\n4\ndisk full\n"), "disk full");
    }

    #[test]
    fn only_the_last_lines_are_read() {
        let below = |count| cause(&format!("KeyError: 'a'\n{}", "---\n".repeat(count)));
        assert_eq!(below(SCANNED_LINES_MAX - 1), "KeyError: 'a'");
        assert_eq!(below(SCANNED_LINES_MAX), "exited with code 1");
    }

    #[test]
    fn stdout_counts_only_if_stderr_has_no_cause() {
        let with = |stderr| {
            summary("exited with code 1", &[(Stream::Stderr, stderr), (Stream::Stdout, "done\n")])
        };
        assert_eq!(with("disk full\n"), "disk full");
        assert_eq!(with("\nraftq: step \"a\" failed\n"), "done");
    }

    #[test]
    fn output_explains_only_an_exit_code() {
        let stderr = [(Stream::Stderr, "working\n")];
        assert_eq!(summary("timed out after 1s\nmore", &stderr), "timed out after 1s");
        assert_eq!(summary("Traceback\n  File \"a\"\nDeclined: a\nb", &stderr), "Declined: a");
        assert_eq!(cause("\n"), "exited with code 1");
    }

    #[test]
    fn summary_is_plain_text_of_bounded_length() {
        assert_eq!(cause("10%\r\u{1b}[31mno space\u{1b}[0m\r\n"), "no space");
        assert_eq!(cause("  only indented\n"), "only indented");
        let longest = "x".repeat(SUMMARY_BYTES_MAX);
        assert_eq!(cause(&longest), longest);
        assert_eq!(cause(&"\u{e9}".repeat(129)), "\u{e9}".repeat(126) + "\u{2026}");
    }
}
