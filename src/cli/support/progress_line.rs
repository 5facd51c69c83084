//! A progress line on stderr: redrawn on a terminal, printed occasionally elsewhere.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use crate::cli::support::exit::narrate;
use crate::clock;
use crate::format::display::plain;

/// Minimum interval between lines if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum interval between redraws of a count.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Moves to the start of the line and clears it.
const CLEAR_LINE: &str = "\r\u{1b}[K";

/// A progress line, cleared on drop.
#[derive(Debug)]
pub struct Progress {
    is_terminal: bool,
    /// The last text shown, and when.
    last_shown: Option<(String, Duration)>,
}

impl Default for Progress {
    fn default() -> Self {
        Self { is_terminal: io::stderr().is_terminal(), last_shown: None }
    }
}

impl Progress {
    pub fn show(&mut self, text: &str) {
        let now = clock::monotonic();
        if let Some((last_shown, at)) = &self.last_shown
            && (last_shown == text
                || (!self.is_terminal && now.saturating_sub(*at) < LINE_INTERVAL))
        {
            return;
        }
        if self.is_terminal {
            let (mut stderr, text) = (io::stderr().lock(), plain(text));
            // A closed stderr is no reason to stop.
            write!(stderr, "{CLEAR_LINE}raftq: {text}").and_then(|()| stderr.flush()).ok();
        } else {
            narrate(&format!("raftq: {text}"));
        }
        self.last_shown = Some((text.to_owned(), now));
    }

    /// Prints a permanent line.
    pub fn remark(&mut self, text: &str) {
        self.clear();
        narrate(&format!("raftq: {text}"));
    }

    /// Clears the line until it is shown again.
    pub fn clear(&mut self) {
        if self.is_terminal && self.last_shown.take().is_some() {
            write!(io::stderr().lock(), "{CLEAR_LINE}").ok();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// A progress line that counts sent jobs.
#[derive(Debug)]
pub struct Count {
    line: Progress,
    total: u64,
    started_at: Duration,
    shown_at: Option<Duration>,
    /// Whether the final count stays visible.
    stays_visible: bool,
}

impl Count {
    /// Starts counting if progress was requested. By default, counts only if stderr is a terminal
    /// and stdout is redirected. On a terminal, the printed ids already show the progress.
    #[must_use]
    pub fn begin(total: u64, is_asked: bool) -> Option<Self> {
        let is_wanted = is_asked || io::stderr().is_terminal() && !io::stdout().is_terminal();
        is_wanted.then(|| Self {
            line: Progress::default(),
            total,
            started_at: clock::monotonic(),
            shown_at: None,
            stays_visible: is_asked,
        })
    }

    pub fn show(&mut self, sent: u64, refused: u64) {
        let now = clock::monotonic();
        let is_due = self.shown_at.is_none_or(|shown| now.saturating_sub(shown) >= REDRAW_INTERVAL);
        if is_due {
            self.line.show(&format_submit_progress(
                sent,
                refused,
                self.total,
                now.saturating_sub(self.started_at),
            ));
            self.shown_at = Some(now);
        }
    }

    /// Clears the line before a write to stderr.
    pub fn clear(&mut self) {
        self.line.clear();
    }

    /// Clears the line before a write to stdout, if stdout is a terminal.
    pub fn make_room(&mut self) {
        if io::stdout().is_terminal() {
            self.clear();
        }
    }

    /// Clears the line, and prints the final count if progress was requested.
    pub fn end(mut self, sent: u64, refused: u64) {
        self.clear();
        if self.stays_visible {
            let took = clock::monotonic().saturating_sub(self.started_at);
            self.line.remark(&format_submit_progress(sent, refused, self.total, took));
        }
    }
}

/// Formats the count: `12800 of 100000 jobs sent, 3 refused, 21300 a second, 4 s left`.
fn format_submit_progress(sent: u64, refused: u64, total: u64, took: Duration) -> String {
    let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1);
    let per_s = sent.saturating_mul(1000) / ms;
    let mut words = format!("{sent} of {total} jobs sent");
    if refused > 0 {
        words.push_str(&format!(", {refused} refused"));
    }
    if sent > 0 && took >= REDRAW_INTERVAL {
        words.push_str(&format!(", {per_s} a second"));
        let left = total.saturating_sub(sent);
        if left > 0 && per_s > 0 {
            words.push_str(&format!(", {} s left", left.div_ceil(per_s)));
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_shows_rate_and_remaining_work() {
        let words = |sent, refused, ms| {
            format_submit_progress(sent, refused, 1000, Duration::from_millis(ms))
        };
        assert_eq!(words(0, 0, 0), "0 of 1000 jobs sent");
        assert_eq!(words(128, 0, 10), "128 of 1000 jobs sent");
        assert_eq!(words(250, 3, 500), "250 of 1000 jobs sent, 3 refused, 500 a second, 2 s left");
        assert_eq!(words(1000, 0, 4000), "1000 of 1000 jobs sent, 250 a second");
        assert_eq!(words(1, 0, 4000), "1 of 1000 jobs sent, 0 a second");
    }
}
