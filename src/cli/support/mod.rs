//! What the subcommands share: the connection to the cluster, output, input files and exit codes.

pub mod addresses;
pub(super) mod change_wait;
pub(super) mod container_init;
pub mod credentials;
pub mod deadline;
pub mod exit;
pub(super) mod job_ids;
pub(super) mod job_output;
pub(super) mod leases;
pub(super) mod list_style;
pub mod output;
pub(in crate::cli) mod own_attempt;
#[cfg(feature = "tls")]
pub(super) mod owned_files;
pub(super) mod owner_filter;
pub mod progress_line;
pub(super) mod purge_preview;
pub(super) mod queue_advice;
pub mod read_options;
pub(in crate::cli) mod resources;
pub(super) mod result_collector;
pub mod screen;
pub mod session;
pub mod text_stream;
#[cfg(feature = "tls")]
pub(super) mod user_settings;
