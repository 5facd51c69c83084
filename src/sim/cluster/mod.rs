//! The simulated nodes with their disks and network, and the operator who changes them.

mod discovery;
pub mod disk;
pub(super) mod network;
mod new_disks;
pub(super) mod node;
pub(super) mod operator;
pub(super) mod restores;
pub(super) mod snapshot_transfers;
mod startup;
pub(super) mod storage;
mod turns;
mod upgrades;
pub(super) mod uplinks;
