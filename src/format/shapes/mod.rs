//! How calls, checkpoints, corrections, output, signals and workflows appear in JSON and in words.

pub(crate) mod calls;
pub(crate) mod checkpoints;
pub(crate) mod correction;
pub(crate) mod output;
pub(crate) mod signals;
pub(crate) mod workflow;
