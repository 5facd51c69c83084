//! Sockets: one port for frames, text and HTTP, and the links to the other nodes.
//!
//! A connection's way through the house:
//!
//! - [`listener`] accepts it and counts it; [`sniff`] tells by its first byte what it speaks.
//! - [`tls`] has the certificates of the node, for connections that begin encrypted.
//! - [`auth`] authenticates callers; `login` adds the checks that need the Raft thread, such as those of a
//!   `job_token`.
//! - Frames: [`handshake`] decides whether the caller is welcome, then [`session`] serves a client
//!   (its state is [`in_flight`], its rules are [`admission`], its codec is [`guard`], its fast path of answers is [`direct`], what jobs print comes by [`output`]), [`link`] a node's Raft lane and [`bulk`] a
//!   node's lane for snapshots.
//! - Text: [`text`] reads lines and answers from the node's own view; [`http`] answers `/metrics`,
//!   `/healthz` and `/readyz`, and hands everything else to the pages and the API of the node.
//!
//! The other way, [`peers`] keeps one link to each other node, and [`bulk`] carries a snapshot to one
//! that is far behind; [`shortage`] tells the leader when memory is short here. Everything that reaches the Raft thread goes through [`inbox`], questions of pages and the like by way of [`asking`]; what the whole
//! room shares is [`shared`], who may work at one time [`places`], what it counts is [`metrics`], and [`server`] starts and ends it all.
//!
//! No task waits for the Raft thread to have room, and the Raft thread never waits for a task: lanes
//! are bounded and taken with `try_send`, in both directions.

pub mod admission;
pub mod asking;
pub mod auth;
pub mod bulk;
pub mod conn;
pub mod copies;
pub mod direct;
pub mod guard;
pub mod handshake;
pub mod http;
mod http_io;
pub mod in_flight;
pub mod inbox;
pub(crate) mod job_token;
pub mod link;
pub mod listener;
pub mod local_socket;
pub(crate) mod login;
pub mod meeting;
pub mod metrics;
mod metrics_state;
mod old_clients;
pub mod output;
pub mod page;
pub mod peer_user;
pub mod peers;
pub mod places;
pub mod printed;
pub mod server;
pub mod session;
pub mod shared;
pub mod shortage;
mod silence;
pub mod sniff;
pub mod storage_status;
pub mod target;
pub mod text;
pub mod tls;
