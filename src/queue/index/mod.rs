//! The state machine's indexes. Each index maintains its own counts and its part of the digest.

pub(crate) mod bulk_operations;
pub mod crons;
pub(super) mod cycles;
pub mod dependencies;
pub(super) mod group_jobs;
pub(super) mod group_key;
pub(super) mod group_lines;
mod group_tree;
pub(crate) mod groups;
pub(super) mod hardware;
pub mod jobs;
pub(crate) mod leases;
pub mod purged_ids;
pub mod ready_lines;
pub(super) mod relations;
pub(crate) mod resources;
pub(super) mod results;
pub(super) mod sharing;
pub(super) mod skyline;
pub mod sorted_map;
pub(super) mod submissions;
pub(crate) mod suspects;
pub mod unique_keys;
pub(super) mod worker_classes;
pub mod workers;
