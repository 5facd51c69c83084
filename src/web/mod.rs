//! What a node serves over HTTP: pages for people, and an API for programs of any language.
//!
//! - [`site`] is where requests come in: [`guard`] decides who may ask, [`call`] is one request on its way, [`common`] what all
//!   share, [`query`] reads what its URL says, [`answer`] makes answers.
//! - [`see`] reads the queue as it is here, or was, [`cluster`] asks how the cluster is, `elsewhere` another node how it is.
//! - `api` has the routes below `/api/v1/`, a file for each kind of thing; `openapi` describes them.
//! - `pages` makes HTML of the same reads. A page is whole without its script, which only keeps it up to date.
//!
//! What changes something goes through the client library, as any program's request: to whoever leads, with its retries.

pub mod answer;
pub(crate) mod api;
pub mod call;
pub mod cluster;
pub mod common;
mod elsewhere;
pub mod guard;
#[cfg(feature = "tls")]
mod join;
mod pages;
pub mod query;
pub mod see;
pub mod site;
