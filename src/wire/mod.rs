//! Converts between bytes and the typed messages of `wire-spec.md`, without any I/O.
//!
//! [`frame`] splits a stream into frames, and [`request`] declares each request and its properties.
//! A body is either a [`named`] map, which can be extended, or a [`positional`] array, which is
//! faster.

pub mod address;
mod batch_decoding;
mod bodies;
pub(crate) mod bulk_state;
pub mod calls;
pub mod consistency;
pub mod crons;
pub mod error;
mod fast_path;
pub(crate) mod forward;
pub mod frame;
pub(crate) mod health;
pub mod hello;
pub mod kind;
mod lease_replies;
pub mod members;
pub mod message;
pub mod named;
pub mod output;
pub mod peer;
pub mod positional;
pub mod reads;
pub mod reasons;
pub mod refusal;
pub mod reply;
pub mod request;
pub mod rights;
