//! Exit codes, and the failures that subcommands report on stderr.

use std::fmt;
use std::io::{self, Write};
use std::path::Path;

use crate::jobs::terminal::replace_control_chars;
use crate::node::journal;
use crate::wire::message::{Code, Refusal};

/// The exit code of the program. Scripts depend on these numbers, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exit {
    /// Success.
    Ok = 0,
    /// A failure without a more specific code.
    Failure = 1,
    /// The command line is invalid; nothing was attempted.
    Usage = 2,
    /// No such job.
    NotFound = 3,
    /// No leader or node was reachable. The request has not taken effect, and never will.
    Unreachable = 4,
    /// The cluster responds but is unhealthy.
    Unhealthy = 5,
    /// The request may have taken effect, or may take effect later.
    Unknown = 6,
    /// Not allowed.
    Denied = 7,
    /// The awaited job failed or was cancelled.
    JobFailed = 8,
    /// A newer raftq wrote this node's data. Restarting this version does not help.
    OtherProgram = 9,
    /// SIGINT interrupted a bench or a watched list.
    Interrupted = 130,
    /// SIGTERM interrupted a bench or a watched list.
    Terminated = 143,
}

impl Exit {
    #[must_use]
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Ranks the exit codes, so that one code can summarize several jobs. Unknown outcomes rank
    /// highest, followed by rejected or unsent requests. Job statuses rank lowest.
    fn severity(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::JobFailed => 1,
            Self::Unhealthy => 2,
            Self::Failure => 3,
            Self::NotFound => 4,
            Self::Usage => 5,
            Self::Unreachable => 6,
            Self::Denied => 7,
            Self::Unknown => 8,
            // These codes are never compared with a job's result.
            Self::OtherProgram | Self::Interrupted | Self::Terminated => 9,
        }
    }
}

/// Returns the more important code, in the order 6, 7, 4, 2, 3, 1, 5, 8.
#[must_use]
pub fn worse(one: Exit, other: Exit) -> Exit {
    if other.severity() > one.severity() { other } else { one }
}

/// A subcommand's error: the exit code and the message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    pub message: String,
    /// Advice, one line each.
    pub hints: Vec<String>,
    /// Whether the only problem is that the reader of stdout has exited, as in `raftq list | head
    /// -1`.
    pub is_unread: bool,
}

pub type Outcome = Result<Exit, Failure>;

impl Failure {
    #[must_use]
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), hints: Vec::new(), is_unread: false }
    }

    #[must_use]
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Creates a failure that has no specific exit code.
    pub(crate) fn other(message: impl Into<String>) -> Self {
        Self::new(Exit::Failure, message)
    }

    /// Creates a failure that concerns the file or directory at `path`.
    pub(crate) fn at_path(path: &Path, why: impl fmt::Display) -> Self {
        Self::other(format!("{}: {why}", path.display()))
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }

    #[must_use]
    pub fn stdout(error: &io::Error) -> Self {
        let is_unread = error.kind() == io::ErrorKind::BrokenPipe;
        let failure = Self::new(Exit::Failure, format!("cannot write to stdout: {error}"));
        Self { is_unread, ..failure }
    }

    /// Prints the failure on stderr, ignoring write errors.
    pub fn report(&self) {
        narrate(&journal::with_priority_prefix(log::Level::Error, self.to_string()));
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "raftq: {}", self.message)?;
        self.hints.iter().try_for_each(|hint| write!(f, "\n  {hint}"))
    }
}

/// Writes a line to stderr, ignoring write errors. Control characters are replaced.
pub fn narrate(text: &str) {
    writeln!(io::stderr().lock(), "{}", replace_control_chars(text)).ok();
}

/// Whether a failed request could have changed something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Reads,
    Writes,
}

#[must_use]
pub fn exit_of(refusal: &Refusal, effect: Effect) -> Exit {
    if refusal.unknown && effect == Effect::Writes {
        return Exit::Unknown;
    }
    match refusal.code {
        Code::NotFound => Exit::NotFound,
        Code::InvalidArgument => Exit::Usage,
        // A read that timed out changed nothing, so it counts as unreachable.
        Code::NotLeader | Code::Unavailable | Code::DeadlineExceeded => Exit::Unreachable,
        Code::Unauthenticated | Code::PermissionDenied => Exit::Denied,
        Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::ResourceExhausted
        | Code::StaleFence
        | Code::Internal => Exit::Failure,
    }
}
