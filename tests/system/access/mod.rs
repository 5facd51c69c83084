//! Access control on real nodes: every caller, in every state of a node, through every protocol.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a test that meets the unexpected fails there; it watches real processes"
)]

#[expect(dead_code, reason = "shared with the tests of whole clusters")]
mod harness;

#[path = "access/job_tokens.rs"]
mod job_tokens;
#[path = "access/node_states.rs"]
mod node_states;
#[path = "access/probe.rs"]
mod probe;
#[path = "access/proxies.rs"]
mod proxies;
#[path = "access/revocation.rs"]
mod revocation;
#[path = "harness/tunnel.rs"]
mod tunnel;
