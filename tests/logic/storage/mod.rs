//! The log, snapshots and data directory, under crashes, damage and disk errors.

mod compaction;
mod crashes;
mod directory;
mod faults;
mod healing;
mod level;
mod log;
mod recycled;
mod restart;
mod snapshots;
mod support;
mod sweeps;
