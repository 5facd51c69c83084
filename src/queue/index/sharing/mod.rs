//! The indexes by which owners, single groups and arrays share a queue, and queues share retention.

pub(in crate::queue) mod accounts;
pub(super) mod array_places;
pub(super) mod failures;
pub(in crate::queue) mod group_exceptions;
pub(in crate::queue) mod owned_jobs;
pub(super) mod shared_envs;
