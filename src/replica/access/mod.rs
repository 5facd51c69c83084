//! Authentication and authorization against the replicated tokens.

pub(crate) mod authentication;
pub(super) mod authorization;
pub(super) mod children;
mod owners;
