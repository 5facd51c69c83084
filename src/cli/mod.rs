//! The command line: one file for each group of verbs, and what they share.
//!
//! - [`args`] is the grammar (what clap parses), [`run`] sends each verb to its file; `init` is process 1 of a container.
//! - Verbs: [`submit`], [`batch`] (its lines: [`batch_lines`]) and [`atomic`], with [`keys`] (whose unique key it is), [`jobs`] (get, list, wait, cancel),
//!   [`list_watch`], [`show`], [`why`], [`dead`], [`queues`], [`cron`] with [`cron_file`], [`batches`], [`workers`], [`worker`] with [`mod@exec`],
//!   [`saying`] (progress, result), [`logs`], [`watch`], [`top`], [`cluster`], [`log`], [`node`], [`sim`], [`mod@bench`],
//!   [`bench_jobs`] and [`bench_end`], [`doctor`].
//! - [`token`] (and `auth`), `cert` (and `cluster invite`), `join` (`node --join`); [`credentials`] finds what the program shows itself.
//! - Shared: [`progress`], [`target`] (which nodes to ask), [`session`]
//!   (the client library and what its errors mean for a user),
//!   [`out`] (stdout, tables), [`exit`] (exit codes), [`deadline`] (time left),
//!   [`reads`] (how a read is done).
//!
//! Data goes to stdout, everything said to a person goes to stderr, and the exit code tells a
//! script what happened ([`exit::Exit`]).

pub mod args;
pub mod atomic;
pub mod batch;
pub mod batch_lines;
pub mod batches;
pub mod bench;
pub mod bench_args;
pub mod bench_end;
pub mod bench_jobs;
pub mod bench_say;
#[cfg(feature = "tls")]
pub mod cert;
pub mod cluster;
pub mod credentials;
pub mod cron;
pub mod cron_file;
mod cron_plan;
pub mod dead;
pub mod deadline;
pub mod doctor;
pub mod exec;
pub mod exit;
mod init;
pub mod jobs;
#[cfg(feature = "tls")]
pub mod join;
pub mod keys;
pub mod list_watch;
pub mod log;
pub mod logs;
pub mod members;
pub mod node;
pub mod out;
#[cfg(feature = "tls")]
mod own_settings;
#[cfg(feature = "tls")]
mod owned_files;
mod past;
pub mod progress;
pub mod queues;
pub mod reads;
mod resolve;
pub mod run;
pub mod saying;
pub mod screen;
pub mod session;
pub mod show;
pub mod sim;
pub mod submit;
pub mod target;
pub mod token;
pub mod top;
pub mod watch;
pub mod why;
pub mod worker;
pub mod workers;
