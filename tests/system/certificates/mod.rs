//! Certificates with real processes: verification, expiry, reloading, and the documented
//! procedures.

mod expiry;
mod issuing;
mod pem_blocks;
mod procedures;
mod reload;
mod revocation;
mod verification;
