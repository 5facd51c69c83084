//! Measuring: what a cluster can do, beside a floor, in one run.
//!
//! - [`load`] keeps a number of requests in flight and takes the time of each; what it says are [`submits`] to a
//!   cluster, or requests to a floor.
//! - [`floor`] is the yardstick: a leader and followers that write, sync and count a majority, and nothing
//!   else.
//! - [`meter`] tells what processes and the machine have used; [`plot`] draws latency against load; [`own`] is a
//!   cluster whose leader may be killed.
//! - [`traces`] knows what was made meanwhile and has to go in the end, [`sweep`] has jobs forgotten before that; [`stop`]
//!   is the word to end early.
//!
//! A figure says something only beside another of the same run: machines differ, and one machine differs from
//! minute to minute.

pub mod floor;
pub mod load;
pub mod meter;
pub mod own;
pub mod plot;
pub mod stop;
pub mod submits;
pub mod sweep;
pub mod traces;

#[cfg(test)]
mod entry_cost;
