//! The indexes by which owners, single groups and arrays share a queue.

pub(super) mod array_places;
pub(in crate::queue) mod group_exceptions;
pub(super) mod owned_jobs;
pub(super) mod shared_envs;
