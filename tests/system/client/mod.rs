//! The client library over real sockets, against scripted nodes and a real cluster.

mod calls;
mod children;
mod examples;
mod fan_in;
mod merging;
mod saved_failures;
mod steps;
mod submit_order;
mod worker;
