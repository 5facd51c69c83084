//! How checkpoints, corrections and workflows appear in JSON and in words.

pub(crate) mod checkpoints;
pub(crate) mod correction;
pub(crate) mod workflow;
