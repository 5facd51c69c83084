//! The worker that runs commands, in a node and in `raftq worker`.
//!
//! The worker consists of two processes. In the main process, the `supervisor` decides what runs.
//! The [`guard`] is a child process and the parent of every command. The guard kills the commands
//! when the lease expires, even if the main process was killed or stopped.
//!
//! ```text
//! worker: runner -> guard_link == orders, lease ==> guard -> command, command, command
//!                <- guard_link <== results ========          (a process group each)
//! ```

pub mod clock;
pub(crate) mod emptied_files;
pub(crate) mod equipment;
mod frame_writer;
pub(crate) mod free_space;
mod gpus;
pub mod guard;
pub mod guard_link;
pub mod guard_protocol;
pub mod huge_pages;
pub(crate) mod hung_paths;
pub(crate) mod job_endpoint;
mod job_variables;
pub mod live_output;
pub mod orphans;
pub(crate) mod output_files;
pub(crate) mod proc;
mod process_secret;
pub mod runner;
pub(crate) mod served_output;
pub(crate) mod steps;
pub(crate) mod stop_signals;
pub mod supervisor;
mod system_tool;
pub mod user;
pub(crate) mod working_directory;

pub use crate::compat::worker::*;
