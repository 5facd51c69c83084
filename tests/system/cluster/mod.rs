//! Clusters of real nodes, observed from outside.

mod addresses;
mod backup;
mod basics;
mod bulk_operations;
mod commands;
mod crons;
mod disk_space;
mod founding;
mod groups;
pub(crate) mod healing;
mod job_metrics;
mod joining;
mod logs;
mod lost_files;
mod members;
mod open_files;
mod ordering;
mod private_files;
mod repair;
mod retention;
mod service;
mod specification;
mod stalls;
mod tokens;
mod watching;
