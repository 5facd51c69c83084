//! A node's sockets: one port for frames, text and HTTP, and the links to other nodes.
//!
//! [`listener`] accepts a connection and [`protocol_detection`] routes it. After the [`handshake`],
//! frames go to a client's [`session`], a [`peer`] link or a [`bulk`] transfer. All requests reach
//! the Raft thread through [`inbox`].
//!
//! No task blocks on the Raft thread, and the Raft thread never blocks on a task: the channels in
//! both directions are bounded and use `try_send`.

pub mod auth;
pub mod bulk;
pub mod connection;
pub(crate) mod executors;
mod first_byte;
pub mod frame_memory;
pub(crate) mod full_output;
pub mod handshake;
pub mod http;
pub mod inbox;
pub mod job_output;
pub mod listener;
pub mod local_socket;
pub mod metrics;
mod output_relay;
pub mod output_source;
pub mod peer;
pub mod permits;
pub mod protocol_detection;
pub mod replica_queries;
pub mod server;
pub mod session;
pub mod shared;
pub(crate) mod stalls;
pub mod text;
pub mod tls;
