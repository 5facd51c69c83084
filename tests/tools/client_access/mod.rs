//! How the command line and `raftq.py` get access to a cluster: secret files, rotation of tokens and
//! certificates, TLS failures, rejected handshakes, and a single forwarded port.
//!
//! The Python cases need a Python with msgpack in `RAFTQ_PYTHON`, and are reported as left out
//! without one.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a test fails where it meets the unexpected, and it watches real processes"
)]

#[expect(dead_code, clippy::wildcard_enum_match_arm, reason = "shared with the library's tests")]
mod client_node;
#[expect(dead_code, reason = "shared with the tests of whole clusters")]
mod harness;

#[path = "client_access/forwarding.rs"]
mod forwarding;
#[path = "client_access/handshakes.rs"]
mod handshakes;
#[path = "client_access/program.rs"]
mod program;
#[cfg(feature = "tls")]
#[path = "client_access/tls.rs"]
mod tls;
#[path = "client_access/tokens.rs"]
mod tokens;
