//! The links that carry Raft messages between nodes, and what nodes learn when they connect.

pub(super) mod arrivals;
pub(super) mod control;
pub mod discovery;
pub mod duplicate_nodes;
pub mod incoming;
pub mod outgoing;
pub(super) mod round_trips;
pub mod shortage;
pub mod target;
