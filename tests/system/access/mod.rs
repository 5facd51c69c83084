//! Access control on real nodes: every caller, in every state of a node, through every protocol.

mod children;
mod commands;
mod declarations;
mod node_states;
mod owners;
mod proxies;
mod revocation;
mod worker_tokens;
