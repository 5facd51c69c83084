//! Errors that stop a node, and their exit codes.

use std::fmt;
use std::path::Path;

use crate::format::display::quote;
use crate::storage::contradiction;

/// Why a node must exit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A failure that a restart may fix.
    Fault(String),
    /// The data was written by another raftq version, and this version cannot read it.
    OtherProgram(String),
    /// The node was removed or replaced.
    Retired(String),
}

impl Stop {
    /// Returns the exit code. A service manager should restart the node only after exit code 1.
    #[must_use]
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::Fault(_) => 1,
            Self::OtherProgram(_) => 9,
            Self::Retired(_) => 10,
        }
    }
}

/// Returns why a node does not run on a directory whose log a leader has contradicted.
pub(super) fn contradiction_error(data: &Path) -> Stop {
    Stop::Fault(contradiction::explain(&quote(&data.display().to_string())))
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fault(why) | Self::OtherProgram(why) | Self::Retired(why) => f.write_str(why),
        }
    }
}

impl From<String> for Stop {
    fn from(why: String) -> Self {
        Self::Fault(why)
    }
}

/// Starts a named thread that the node cannot run without.
pub(super) fn spawn_essential_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<(), String> {
    let started = std::thread::Builder::new().name(name.into()).spawn(work);
    started.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}
