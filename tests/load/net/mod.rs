//! The network layer under many or greedy connections.

mod connections;
mod fairness;
mod readers;
mod slow_http;
