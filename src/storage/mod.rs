//! The data directory: the log in segments, snapshot files, and the threads that write them.

pub mod backup;
pub(crate) mod damage;
pub mod disk;
pub mod doctor;
pub mod error;
mod file_watch;
pub mod format;
pub mod healing;
pub mod identity;
pub mod log;
pub mod payload_files;
pub(crate) mod permissions;
pub mod recover;
pub mod snapshot;
pub mod threads;

pub use crate::compat::storage::*;
