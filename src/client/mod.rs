//! The client library and the library worker. The crate root re-exports the supported API.
//!
//! The modules [`call`] and `worker_protocol` make all decisions. They use no clock or socket, so
//! the simulator can run them unchanged. The modules [`client`] and [`worker`] carry out the
//! decisions, and use `connection` for I/O.

mod admin;
mod batch_cancel;
pub mod blocking;
pub(crate) mod bulk_changes;
pub mod call;
mod checkpoints;
#[expect(clippy::module_inception, reason = "the file is named for the module's main type")]
pub mod client;
pub(crate) mod clock;
pub(crate) mod connection;
pub(crate) mod credentials;
pub mod crons;
pub mod discovery;
pub mod error;
#[cfg(feature = "json")]
pub(crate) mod fan_in;
mod groups;
pub mod http;
pub mod inputs;
pub mod job;
#[cfg(feature = "json")]
pub(crate) mod json;
pub(crate) mod leases;
pub mod moment;
pub mod output;
pub(crate) mod poll_interval;
pub mod reads;
mod resources;
#[cfg(feature = "json")]
mod signals;
mod submit;
#[cfg(feature = "json")]
pub(crate) mod task;
pub(crate) mod wait;
pub mod watch;
pub mod worker;
pub mod worker_protocol;
