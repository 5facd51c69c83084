//! One request from its first try to its result: which node to ask, and when to retry.

pub(super) mod backup;
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) mod children;
pub mod decisions;
pub(super) mod driver;
pub(super) mod forwarding;
pub mod known_nodes;
pub(super) mod request_info;
