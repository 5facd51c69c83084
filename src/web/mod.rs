//! The web pages and the HTTP API. Requests enter at [`site`].
//!
//! Like any other program, this module sends changes to the leader through the client library.
//! Every page works without JavaScript, which only provides live updates.

pub(crate) mod api;
pub mod cluster;
#[cfg(feature = "tls")]
mod join;
pub mod origin_check;
pub(crate) mod pages;
pub mod query;
pub mod reads;
mod relay_limits;
mod remote_status;
pub mod request;
pub mod response;
pub mod site;
pub mod state;
