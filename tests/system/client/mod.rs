//! The client library over real sockets, against scripted nodes.

mod calls;
mod worker;
