//! Tells the user which jobs a change of retention purges, and asks first on a terminal.

use std::fmt;
use std::io::{self, IsTerminal, Write};

use clap::Args;
use serde::Serialize;

use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::read_options::unexpected_reply_error;
use crate::cli::support::session::Session;
use crate::format::number::Number;
use crate::jobs::limits::LimitsChange;
use crate::jobs::queue_rules::Retain;
use crate::jobs::reason::format_count;
use crate::types::QueueName;
use crate::wire::message::{Reply, Request};

// The flags of a subcommand that changes retention. A doc comment would replace its help text.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(in crate::cli) struct PurgeFlags {
    /// Show how many jobs the change would purge, and change nothing.
    #[arg(long, display_order = 10)]
    pub(in crate::cli) dry_run: bool,

    /// Do not ask before purging jobs. The question appears only on a terminal.
    #[arg(long, short, display_order = 11)]
    yes: bool,
}

/// The jobs that a change purges.
#[derive(Clone, Copy, Serialize)]
pub(in crate::cli) struct Purge {
    completed: Number,
    cancelled: Number,
    failed: Number,
    /// The counts are lower bounds.
    more: bool,
}

impl Purge {
    /// Counts what new limits, or a queue's new rule, would purge now.
    pub(in crate::cli) fn preview(
        limits: LimitsChange,
        rule: Option<(QueueName, Retain)>,
        session: &Session,
    ) -> Result<Self, Failure> {
        let (queue, retain) = rule.map(|(queue, rule)| (queue, Box::new(rule))).unzip();
        let request =
            Request::PreviewPurge { limits: Box::new(limits), queue, retain, at_ms: None };
        let (reply, _) = session.read(request, None)?;
        let Reply::PurgePreview { completed, cancelled, failed, more } = reply else {
            return Err(unexpected_reply_error(&reply));
        };
        let [completed, cancelled, failed] = [completed, cancelled, failed].map(Number);
        Ok(Self { completed, cancelled, failed, more })
    }

    fn is_empty(self) -> bool {
        [self.completed.0, self.cancelled.0, self.failed.0] == [0; 3] && !self.more
    }

    /// Reports the purge after the change was made.
    pub(in crate::cli) fn print_notice(self) {
        if !self.is_empty() {
            narrate(&format!("raftq: purging {self}"));
        }
    }

    /// Returns the last line of a dry run.
    pub(in crate::cli) fn dry_run_line(self) -> String {
        format!("This would purge {self}. Nothing was changed.")
    }
}

impl fmt::Display for Purge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("no jobs");
        }
        let all = [
            (self.failed.0, "failed"),
            (self.completed.0, "completed"),
            (self.cancelled.0, "cancelled"),
        ];
        let shown = all.into_iter().filter(|(jobs, _)| *jobs > 0 || self.more);
        let parts: Vec<String> = shown
            .map(|(jobs, status)| {
                format_count(jobs, &format!("{status} job"), &format!("{status} jobs"))
            })
            .collect();
        write!(f, "{}{}", if self.more { "at least " } else { "" }, parts.join(" and "))
    }
}

impl PurgeFlags {
    /// Asks whether to go ahead with a change that may purge jobs. Returns `None` if the node could
    /// not count them, which must not stop a script.
    pub(in crate::cli) fn confirm_purge(
        self,
        preview: Result<Purge, Failure>,
    ) -> Result<Option<Purge>, Failure> {
        let (purge, effect) = match preview {
            Ok(purge) if purge.is_empty() => return Ok(Some(purge)),
            Ok(purge) => (Some(purge), format!("permanently deletes {purge}")),
            Err(failure) if matches!(failure.exit, Exit::Failure | Exit::Unreachable) => {
                failure.report();
                (None, "may permanently delete finished jobs".into())
            }
            Err(failure) => return Err(failure),
        };
        let is_interactive =
            io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
        if self.yes || !is_interactive {
            return Ok(purge);
        }
        let mut answer = String::new();
        write!(io::stderr(), "This change {effect}. Continue? [y/N] ")
            .and_then(|()| io::stdin().read_line(&mut answer))
            .map_err(|error| Failure::other(format!("cannot ask for confirmation: {error}")))?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(purge),
            _ => Err(Failure::other("not confirmed, so nothing was changed")),
        }
    }
}
