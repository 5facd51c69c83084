//! The client library over real sockets, against scripted nodes and a real cluster.

mod calls;
mod examples;
mod fan_in;
mod merging;
mod steps;
mod submit_order;
mod worker;
