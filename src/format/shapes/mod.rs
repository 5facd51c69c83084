//! How checkpoints and workflows appear in JSON and in words.

pub(crate) mod checkpoints;
pub(crate) mod workflow;
