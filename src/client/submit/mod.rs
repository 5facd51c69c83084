//! Submits of many jobs, and the order of concurrent submits.

mod batch;
pub(super) mod order;
mod ordered;
