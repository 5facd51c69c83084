//! Name resolution, connections and TLS, for clients and for the links between nodes.
//!
//! The DNS lookup and each connection attempt have separate timeouts, so that a hung step does not
//! use up the time for the others.

#[cfg(all(feature = "server", feature = "tls"))]
pub mod certificates;
pub mod connect;
pub mod dns;
#[cfg(feature = "tls")]
mod encryption;
#[cfg(feature = "server")]
pub(crate) mod expiry;
pub(crate) mod frame_reader;
#[cfg(feature = "server")]
pub(crate) mod inspection;
pub(crate) mod local;
pub(crate) mod local_auth;
#[cfg(not(feature = "tls"))]
mod no_encryption;
#[cfg(feature = "tls")]
mod pem;
pub mod plaintext;
pub(crate) mod secret_file;
pub mod stream;
pub mod tls;
#[cfg(all(feature = "server", feature = "tls"))]
mod verification;
