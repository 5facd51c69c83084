//! The language of jobs: what clients, workers, nodes and the log say to each other about them.
//!
//! - [`job`]: a job as it is submitted and as it is shown, with its [`status`]; [`options`]: what it can ask for; [`after`]: the jobs that it
//!   waits for, and batches.
//! - [`setup`]: how its command is run; [`layout`]: which of its output is stderr; [`terminal`]: that output as text.
//! - [`command`]: what the log can hold, and what each command came to.
//! - [`rules`]: what people decide about a queue; [`intake`]: about a worker, and how far a job says that it is.
//! - [`cron`] and [`cron_spec`]: jobs that are submitted again and again, and when; [`duration`]: lengths of time in words.
//! - [`access`]: roles and tokens; `secret`: how a token is written.
//! - [`reason`]: why a job is where it is; [`change`]: what an entry changed, for those who watch; [`find`]: a text in a job.
//!
//! The machine that the commands are applied to is in `queue/`.

pub mod access;
pub mod after;
pub mod change;
pub mod command;
pub mod cron;
pub mod cron_spec;
pub mod duration;
pub mod find;
pub mod intake;
pub mod job;
pub mod layout;
pub mod limits;
pub mod options;
pub mod reason;
#[cfg(feature = "server")]
pub(crate) mod retry_order;
pub mod rules;
#[cfg(feature = "server")]
pub mod secret;
pub mod setup;
pub mod status;
pub mod terminal;
