//! Running jobs: the guard process, its commands, and the worker built into a node.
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
//! - `unstarted`: why a program did not begin;
//! - `proc`: what `/proc` tells of processes that left their group;
//! - `mark`: by what they are known, whatever they left.
//!
//! Between them: `protocol`, the frames on the two pipes, and `clock`, the one clock both read.
//!
//! The node's side:
//! - `runner`: the built-in worker from outside: start, watch, stop;
//! - `life`: its one task: registers, keeps its lease, begins, reports;
//! - `saying`, `answers`: what it says to the leader, and what the answers mean to it;
//! - `watch`: how it looks after its guard;
//! - `live`: looks at what its commands print;
//! - `leaving`: how it stops;
//! - `parting`: what it leaves for its next start to tell;
//! - `probation`: a job that others died with begins apart;
//! - `signalled`: ends that whoever stops the node may have caused;
//! - `fitness`: whether the machine can start commands at all;
//! - `holdings`: what it holds, as a value without a clock or a process;
//! - `outbox`: what it still has to tell the leader;
//! - `reports`: how it tells (a trait, so that tests can play the leader);
//! - `call`: when it tells again;
//! - `link`: the guard as the node sees it;
//! - `remains`: what a guard leaves running that was killed;
//! - `huge_pages`: what a node does without, and its commands do not;

pub mod answers;
mod bell;
mod call;
pub mod clock;
mod command;
mod excerpt;
mod fitness;
pub mod guard;
mod handover;
pub mod holdings;
pub mod huge_pages;
pub mod launch;
pub mod leaving;
mod life;
pub mod linger;
pub mod link;
pub mod live;
mod mark;
pub mod outbox;
pub mod outputs;
mod parting;
mod pipes;
mod probation;
pub(crate) mod proc;
pub mod protocol;
pub mod remains;
pub mod reports;
pub mod runner;
mod saying;
pub mod signalled;
pub mod surroundings;
mod table;
mod unstarted;
pub mod user;
mod watch;
