//! Certificates with real processes: verification, expiry, reloading, and the documented
//! procedures.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a helper that fails has to fail its test; it watches the real clock"
)]

#[expect(dead_code, reason = "shared with the other tests of real clusters, which use all of it")]
mod harness;

#[path = "certificates/expiry.rs"]
mod expiry;
#[path = "certificates/hosts.rs"]
mod hosts;
#[path = "certificates/issuing.rs"]
mod issuing;
#[path = "certificates/procedures.rs"]
mod procedures;
#[path = "certificates/reload.rs"]
mod reload;
#[path = "certificates/revocation.rs"]
mod revocation;
#[path = "certificates/support.rs"]
mod support;
#[path = "certificates/verification.rs"]
mod verification;
