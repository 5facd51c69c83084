//! The sockets of a node over real loopback connections, with the test in the Raft thread's place.

mod auth;
mod backpressure;
mod bulk;
mod direct;
mod http;
mod inline;
mod opening;
mod peers;
mod session;
mod text;
mod tls;
