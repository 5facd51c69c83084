//! Recorded bytes that no release may change.

mod commands;
mod options;
