//! Code that several test binaries share.
//!
//! Each binary includes this module as `pub`, so the parts that it does not use are not dead code.

#![expect(
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::new_without_default,
    clippy::should_implement_trait,
    missing_docs,
    reason = "test helpers, not a library"
)]

pub mod binary;
pub mod certificates;
pub mod disk_events;
pub mod gate;
pub mod harness;
pub mod hosts;
pub mod http;
pub mod local_auth;
pub mod mutator;
pub mod net_client;
pub mod net_node;
pub mod pages;
pub mod ports;
pub mod probe;
pub mod raw;
pub mod released;
pub mod repeat;
pub mod rotation;
pub mod samples;
pub mod scripted_node;
pub mod service;
pub mod shell;
pub mod tunnel;
pub mod watchdog;
pub mod wire_text;
