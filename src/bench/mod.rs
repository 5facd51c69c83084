//! Benchmarks of a cluster. Figures from different runs or hosts cannot be compared, so each run
//! also measures a [`baseline`]. The baseline only replicates and syncs.

pub mod baseline;
pub mod cleanup;
pub mod cpu_usage;
#[cfg(test)]
mod entry_cost;
pub mod load;
pub mod local_cluster;
pub mod plot;
pub mod purging;
pub mod stop;
pub mod submits;
pub(crate) mod workloads;
