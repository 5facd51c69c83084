//! Formats the times and commands of a job list for a person or a script.

use std::io::{IsTerminal, stdout};

use crate::clock;
use crate::format::display::moment;
use crate::jobs::job::JobView;
use crate::types::Millis;

/// Approximate width of the columns before the command.
const LEADING_COLUMNS_CHARS: usize = 98;

/// Minimum characters of a command shown on a narrow terminal.
const JOB_CHARS_MIN: usize = 30;

/// Who reads stdout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum ListStyle {
    /// A pipe or a file, which gets exact times and untruncated previews.
    Program,
    /// A terminal with this many columns.
    Person { now: Millis, columns: usize },
}

impl ListStyle {
    pub(in crate::cli) fn for_stdout() -> Self {
        if !stdout().is_terminal() {
            return Self::Program;
        }
        let columns =
            rustix::termios::tcgetwinsize(stdout()).map_or(0, |size| usize::from(size.ws_col));
        Self::Person { now: clock::wall(), columns }
    }

    pub(in crate::cli) fn format_time(self, at: Millis) -> String {
        let Self::Person { now, .. } = self else { return moment(at) };
        match now.since(at) / 1000 {
            seconds @ ..120 => format!("{seconds} s ago"),
            seconds @ 120..7200 => format!("{} min ago", seconds / 60),
            seconds @ 7200..172_800 => format!("{} h ago", seconds / 3600),
            seconds => format!("{} d ago", seconds / 86_400),
        }
    }

    /// Formats a job's task, if it has one, and its preview on one line.
    pub(in crate::cli) fn format_job(self, job: &JobView) -> String {
        let task = job.options.as_ref().and_then(|options| options.meta.get("task"));
        let parts = task.into_iter().chain(job.preview.as_deref()).filter(|it| !it.is_empty());
        let text = parts.collect::<Vec<_>>().join(" ").replace(['\n', '\t'], " ");
        let Self::Person { columns, .. } = self else { return text };
        let room = columns.saturating_sub(LEADING_COLUMNS_CHARS).max(JOB_CHARS_MIN);
        if text.chars().count() <= room {
            return text;
        }
        text.chars().take(room - 1).chain(['\u{2026}']).collect()
    }
}
