//! Authentication and authorization against the replicated tokens.

pub(crate) mod authentication;
pub(super) mod authorization;
mod children;
mod owners;
