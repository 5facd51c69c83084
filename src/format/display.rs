//! Formats times, command arguments and free text for display.

use jiff::Timestamp;

use crate::jobs::job::Status;
use crate::jobs::job::owners::CommandAccount;
use crate::jobs::terminal::is_control_or_bidi_char;
use crate::types::Millis;

/// Replaces control characters with `?`, so that text cannot move a terminal's cursor.
#[must_use]
pub fn plain(text: &str) -> String {
    text.chars().map(|c| if is_control_or_bidi_char(c) { '?' } else { c }).collect()
}

#[must_use]
pub fn or_nothing(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Formats a time as UTC (`2026-11-23T05:46:01.250Z`), and 0 as an empty string.
#[must_use]
pub fn moment(at: Millis) -> String {
    if at.0 == 0 {
        return String::new();
    }
    match i64::try_from(at.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()) {
        Some(time) => format!("{time:.3}"),
        // Beyond the year 9999.
        None => format!("{} ms after 1970", at.0),
    }
}

/// Quotes a word for a shell if necessary.
#[must_use]
pub fn quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_./:=,@%+-".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.into();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Writes `1 job` or `2 jobs`.
pub(crate) fn format_job_count(jobs: u64) -> String {
    if jobs == 1 { "1 job".into() } else { format!("{jobs} jobs") }
}

/// Formats the accounts of a live command worker. An older worker declares none.
pub(crate) fn format_account(account: Option<&CommandAccount>) -> String {
    account.map_or_else(|| "unknown".into(), |it| plain(&it.to_string()).to_string())
}

/// Says that a bulk change has left out other people's jobs, if it has.
pub(crate) fn format_skipped_jobs(jobs: u64) -> Option<String> {
    (jobs > 0).then(|| format!("skipped {} that other people own", format_job_count(jobs)))
}

/// Joins the words of a command so that a shell would split them the same way.
pub(crate) fn format_command_line(words: &[String]) -> String {
    words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ")
}

/// Formats a number with commas between groups of three digits.
pub(crate) fn with_thousands_separators(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Returns the end of the message for a closed batch whose callback has already finished.
pub(crate) fn finished_callback_note(status: Status) -> Option<&'static str> {
    match status {
        Status::Pending | Status::Running => None,
        Status::Completed => Some(", but its callback has already completed"),
        Status::Failed => Some(", but its callback has already failed, and runs only if retried"),
        Status::Cancelled => {
            Some(", but its callback was already cancelled, and runs only if retried")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_with_thousands_separators() {
        let shown = [0, 12, 999, 1000, 1_234_567].map(with_thousands_separators);
        assert_eq!(shown, ["0", "12", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn timestamps_print_as_utc() {
        assert_eq!(moment(Millis(1)), "1970-01-01T00:00:00.001Z");
        assert_eq!(moment(Millis(951_827_696_250)), "2000-02-29T12:34:56.250Z");
        assert_eq!(moment(Millis(4_107_542_399_999)), "2100-02-28T23:59:59.999Z");
        assert_eq!(moment(Millis(4_107_542_400_000)), "2100-03-01T00:00:00.000Z");
        assert_eq!(moment(Millis(0)), "");
        assert_eq!(moment(Millis(1 << 50)), "1125899906842624 ms after 1970");
    }

    #[test]
    fn control_characters_in_cells_are_replaced() {
        assert_eq!(plain("a\u{1b}[2Jb\r\nc"), "a?[2Jb??c");
        assert_eq!(plain("a\u{202e}\u{2028}\u{2066}\u{9b}שלום"), "a????שלום");
    }

    #[test]
    fn words_are_quoted_for_a_shell_only_where_needed() {
        assert_eq!(quote("echo"), "echo");
        assert_eq!(quote(""), "''");
        assert_eq!(quote("sleep 1; echo $X"), "'sleep 1; echo $X'");
        assert_eq!(quote("it's"), r"'it'\''s'");
    }
}
