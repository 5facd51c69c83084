//! Bytes to typed messages and back; no socket. What `wire-spec.md` says, this does.
//!
//! [`frame`] cuts a stream into frames and checks them; [`kind`] numbers them. The body of a frame is read
//! by the room of its kind: [`hello`] the handshake, [`request`] and [`reply`] what clients and workers
//! say and hear ([`rights`] who may, [`reads`] how a read is done, [`reasons`] why a job waits, [`output`] what it prints), [`refusal`] every no, [`peer`] Raft, [`bulk`] snapshots, [`repair`] damaged data.
//! [`calls`] has a row for each request: its answer, who may give it, and so on. All of them read with [`named`]
//! (maps, evolvable) or [`positional`] (arrays, hot), and answer with [`error::WireError`].

mod bodies;
pub mod bulk;
pub mod calls;
pub mod consistency;
pub mod crons;
pub mod error;
pub(crate) mod forward;
pub mod frame;
pub mod hello;
mod jobs_in;
pub mod kind;
pub mod members;
pub mod message;
pub mod named;
pub mod output;
pub mod peer;
mod plain;
pub mod positional;
pub mod reads;
pub mod reasons;
pub mod refusal;
pub mod repair;
pub mod reply;
pub mod request;
pub mod rights;
