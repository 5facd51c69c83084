//! The replicated state machine: all jobs, workers, queues, crons and tokens.
//!
//! Every node applies the same log to its own `Machine` ([`machine`]), and reaches the same state.
//! Nothing here reads a clock or draws a random number: each entry carries the leader's time.
//! [`apply`] changes the state, [`query`] reads it, and [`snapshot`] saves it. The [`scheduler`]
//! only reads it, and the leader proposes its choices as an entry.
//!
//! # The states of a job
//!
//! ```text
//!             +-------- pending --------+
//! submit ---> | held <---------> ready  | -- assign --> running ---> completed
//!             +-------------------------+                |   |
//!                ^     |            ^   retry or release |   +-----> failed, cancelled
//!                |     |            +--------------------+             ^     |
//!                |     +--- TTL, failed prerequisite, cancel ----------+     |
//!                +---------- manual retry -----------------------------------+
//! ```
//!
//! A *held* job waits for its start time, its backoff, a signal, other jobs or its unique key. A
//! *ready* job waits only for a worker, or for the rules of its queue or group.
//!
//! Each assignment has a *fence*, made of the entry's index and a position in the entry. Fences
//! only grow, and a report counts only if it has the job's current fence.
//!
//! An attempt can outlast its job's status or its worker. After a cancel or a timeout it is
//! *stopping*: it counts toward limits until its process is known to have exited. An attempt with
//! a long lease is *detached* when its worker is lost, and keeps running until the lease expires.
//! A finished job stays until retention or a user purges it.
//!
//! # Applying an entry
//!
//! `Machine::apply` advances the time, fires due timers, and carries out the command. It then
//! continues background work: bulk operations, notifications of dependents, and retention. Each of
//! these does a bounded amount per entry, so a large change takes many entries.
//!
//! The result has an `Outcome` for the client, `Event`s for the replica's waiters and workers, and
//! `Change`s for watchers. Behaviour may change only at a new `Level`, because nodes of different
//! releases apply the same log.
//!
//! # Indexes
//!
//! `Machine::jobs` maps ids to jobs. The [`index`] module answers other questions without a scan:
//!
//! | field | contents |
//! |---|---|
//! | `indexes` | ready lines, groups, timers, finished jobs in finish order, and counts |
//! | `registry` | workers, their running jobs, and the free workers by load |
//! | `dependencies`, `relations` | the dependents of each job, and the members of each batch |
//! | `uniques` | the holder of each unique key |
//! | `stopping`, `leases`, `allocations` | stopping attempts, long leases, and granted resources |
//! | `cascades` | the parents that are still stopping or retrying their children |
//! | `accounts` | the Unix accounts of workers, and those of owners that they cannot confirm |
//!
//! **Change a job only inside `Machine::change_job`.** It removes the job from the indexes, makes
//! the change, and adds the job again. That also updates the [`digest`], a hash by which nodes
//! compare their states. The large collections are copy-on-write, so a snapshot or a long read
//! works on a cheap clone in another thread.

mod ahead;
pub mod apply;
pub(crate) mod calendar;
pub(crate) mod calls;
mod checkpoints;
pub mod codec;
mod codec_fast_path;
pub mod constraints;
pub mod cron_slots;
pub(crate) mod declarations;
pub mod digest;
pub(crate) mod ended_work;
mod failures;
pub mod index;
pub mod job;
pub mod job_extra;
pub mod kept_output;
pub mod machine;
mod memo;
mod owners;
pub mod payload_store;
pub mod query;
pub mod queues;
pub mod scheduler;
pub(crate) mod signals;
pub mod snapshot;
#[cfg(test)]
pub(crate) mod step_counter;
pub(crate) mod task_counts;
#[cfg(test)]
mod tests;
pub mod tokens;
mod wait_counts;
