//! Frames and messages, and the examples and test vectors of `wire-spec.md`.

mod frames;
mod messages;
mod pack_claims;
mod reads;
mod spec;
mod strategies;
mod vectors;
