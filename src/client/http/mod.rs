//! Plain HTTP requests to one node, for backups, health checks and joining.

#[cfg(feature = "server")]
pub(crate) mod download;
#[cfg(feature = "server")]
mod exchange;
#[cfg(feature = "server")]
pub mod one_request;
