//! The types that clients, workers, nodes and the log share. The state machine is in `queue`.

pub mod access;
pub mod bulk;
pub mod change;
pub(crate) mod checkpoints;
pub(crate) mod clock_change;
pub mod command;
pub mod cron;
mod cron_origin;
pub mod cron_spec;
pub mod declarations;
pub mod dependencies;
pub mod duration;
pub mod filter;
pub mod groups;
pub mod intake;
pub mod job;
pub(crate) mod lease;
pub mod limits;
pub mod metadata;
pub mod next_step;
mod old_levels;
pub mod options;
pub mod output_layout;
pub mod output_limit;
pub(crate) mod output_path;
pub mod queue_rules;
pub mod reason;
pub(crate) mod resources;
pub mod status;
pub mod terminal;
pub mod text_search;
#[cfg(feature = "server")]
pub mod token_format;
