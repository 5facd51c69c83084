//! The replicated job queue: a state machine that the commands of the log are applied to, and nothing else.
//!
//! - [`codec`]: a stamped command to bytes of the log, and back; `plain` does it for the most frequent one.
//! - [`machine`]: the state and what can be asked of it. Its commands are in `apply` (jobs), `atomic` (many at once),
//!   `attempts` (what follows a failure), `registration` and `saying` (workers), [`queues`] (their rules), [`timers`] (what
//!   happens by itself) and `retention` (forgetting).
//! - The indexes that it keeps, each with its own counts and share of the [`digest`]: [`indexes`] (of jobs), [`registry`]
//!   (of workers), [`forgotten`] (of ids), [`unique`] (of keys), [`dependencies`] (of jobs that wait for others), [`crons`], [`keys`].
//!   `cycles` looks for jobs that would wait for themselves, `together` at the jobs of one entry, `joining` at how much
//!   that is before it is proposed.
//! - `ordering`: what a retried job waits for; `stopping`: cancelled attempts that may still run; `timeouts`: the deadlines
//!   that the leader enforces; [`constraints`]: the state that these keep in a job; `draining`: workers that take no jobs.
//! - [`stored`]: the bodies of jobs, in memory or on the disk.
//! - [`ordered`]: maps with millions of keys, of which a copy costs nothing.
//! - [`scheduler`]: which pending job goes to which worker; pure, run by the leader only. `offered` tells it where to look.
//!   [`cron_slots`]: the next slot of each cron, worked out by the leader only.
//! - [`list`]: pages of jobs; [`why`]: what a job waits for.
//! - [`image`]: the machine as records of a snapshot; [`restore`]: the way back; [`rebase`]: how it goes on in a new cluster.
//! - [`check`]: everything counted anew, for tests and after a restore.
//!
//! Nothing here reads a clock, draws a number or depends on the order of anything but its input.

mod apply;
mod apply_crons;
mod apply_queues;
mod assignments;
mod atomic;
mod attempts;
pub mod check;
pub mod codec;
pub mod constraints;
pub mod cron_slots;
pub mod crons;
mod cycles;
pub mod dependencies;
pub mod digest;
mod draining;
pub mod extra;
pub mod forgotten;
mod glance;
mod happened;
pub mod image;
pub mod indexes;
pub mod joining;
pub mod keys;
pub mod lane;
pub mod list;
pub mod locking;
pub mod machine;
mod noting;
mod offered;
pub mod ordered;
mod ordering;
mod plain;
pub mod queues;
pub mod rebase;
mod registration;
pub mod registry;
pub mod resident;
pub mod restore;
mod restore_job;
mod retention;
mod saying;
pub mod scheduler;
#[cfg(test)]
pub(crate) mod steps;
pub(crate) mod stopping;
pub mod stored;
pub(crate) mod timeouts;
pub mod timers;
mod together;
mod tying;
pub mod unique;
pub mod why;
