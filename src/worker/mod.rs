//! Running jobs: the guard process, its commands, and the worker that a node and `raftq worker --exec` put above it.
//!
//! Two processes share this room. The **node** decides what runs; the **guard**, a child of the node
//! started once, is the parent of every command and the one who ends them when the node may no
//! longer run them, even if the node is dead (`kill -9`) or stands still (`SIGSTOP`):
//!
//! ```text
//! node: runner -> link == orders, lease ==> guard -> command, command, command
//!              <- link <== how they ended ==       (each in a process group of its own)
//! ```
//!
//! The guard's side:
//! - `guard`: its loop: orders, the lease, the end;
//! - `bell`: what wakes that loop: signals, and commands that have something due;
//! - `launch`: how a command begins, and is tied to the guard;
//! - `surroundings`: its directory and variables; `handover`: how they get to it;
//! - `command`: one command from there to its verdict;
//! - `linger`: what it has left behind when its first process ends;
//! - `table`: what runs, and who may signal or reap whom;
//! - `pipes`: what it prints, in order; `excerpt`: for its verdict; `outputs`: for those who look on;
//! - `turns`: in which order it has written to its two pipes;
//! - `unstarted`: why a program did not begin;
//! - `proc`: what `/proc` tells of processes that left their group;
//! - `mark`: by what they are known, whatever they left.
//!
//! Between them: `protocol`, the frames on the two pipes, and `clock`, the one clock both read.
//!
//! The worker's side, around the worker protocol of [`crate::client::duty`]:
//! - `runner`: the worker from outside, and the task that does its I/O;
//! - `supervisor`: what it decides, without a clock or a process; the simulator runs it too;
//! - `watch`: whether its guard answers;
//! - `live`: looks at what its commands print;
//! - `parting`: what it leaves for its next start to tell;
//! - `probation`: a job that others died with begins apart;
//! - `signalled`: ends that whoever stops the node may have caused;
//! - `stop_signals`: the signals that stop its process;
//! - `fitness`: whether the machine can start commands at all;
//! - `link`: the guard as the node sees it;
//! - `remains`: what a guard leaves running that was killed;
//! - `huge_pages`: what a node does without, and its commands do not;

mod bell;
pub mod clock;
mod command;
mod excerpt;
mod fitness;
pub mod guard;
mod handover;
pub mod huge_pages;
pub mod launch;
pub mod linger;
pub mod link;
pub mod live;
mod mark;
pub mod outputs;
pub(crate) mod parting;
mod pipes;
pub(crate) mod probation;
pub(crate) mod proc;
pub mod protocol;
pub mod remains;
pub mod runner;
pub mod signalled;
pub(crate) mod stop_signals;
pub(crate) mod supervisor;
pub mod surroundings;
mod table;
mod turns;
mod unstarted;
pub mod user;
mod watch;
