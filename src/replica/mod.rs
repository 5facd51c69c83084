//! One turn of a replica: consensus and the queue joined, without a clock, a thread or a disk.
//!
//! [`core::Replica::turn`] takes the world's time and everything that happened ([`input::Input`]),
//! and returns what the world must do ([`input::Output`]), in the order in which it must be done.
//! The node's Raft thread and the simulator run the same turns.
//!
//! - `requests`: submits and reports share entries, reads share a confirmation;
//! - `rights`: authorization of requests, and on whose behalf a command is proposed;
//! - `credentials`: whether this node knows enough to authenticate callers;
//! - `answering`: every waiter hears once, definite or unknown;
//! - `leading`: the leader gives out jobs, judges workers, completes the configuration;
//! - `blame`: who pays when a worker dies with its jobs;
//! - `room`, `shortage`: whether this node has memory for more jobs, and what it does when it has not;
//! - `founding`: what a node that knows no cluster hears of others, and how a new one gets its name;
//! - `level`: what the whole cluster can do, and when that grows;
//! - `members`, `places`: nodes that come and go; `routes`: where each is reached;
//! - `joins`: how many jobs may join batches in one turn;
//! - `own`: the commands of its own proposals, which it need not read again;
//! - `waiters`, `reads`: who waits for which entry, which index, which job;
//! - `clock`, `liveness`: the log's time, and who is alive;
//! - `peers`: what replicas tell each other beside consensus;
//! - `history`, `packed`: what the newest entries changed, for those who watch;
//! - `past`, `old_entries`: the queue as it was at an entry long applied;
//! - `room`, `disk_room`, `shortage`: whether there is memory and disk for more jobs;
//! - `payloads`: large ones, of which memory can let go;
//! - `compaction`: when snapshots are taken and written;
//! - `reading`, `status`, `view`: what a replica shows of itself.

mod answering;
pub mod blame;
pub mod clock;
mod compaction;
pub mod core;
pub(crate) mod credentials;
mod crons;
mod deadlines;
pub mod disk_room;
pub mod founding;
pub mod history;
pub mod input;
mod joins;
mod leading;
pub mod level;
pub mod liveness;
mod members;
mod old_entries;
mod outcomes;
mod own;
mod packed;
pub mod past;
pub mod payloads;
mod peers;
pub mod places;
pub mod rates;
mod readiness;
pub mod reading;
pub mod reads;
mod requests;
mod rights;
pub mod room;
pub mod routes;
mod shortage;
mod status;
pub mod view;
pub mod waiters;
