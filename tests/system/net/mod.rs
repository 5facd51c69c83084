//! A node's network layer over loopback connections. The test acts as the Raft thread.

mod auth;
mod backpressure;
mod bulk;
mod direct;
mod http;
mod opening;
mod peers;
mod session;
mod text;
mod tls;
