//! The command line: one file for each group of verbs, and what they share.
//!
//! - [`args`] is the grammar (what clap parses), [`run`] sends each verb to its file; `init` is process 1 of a container.
//! - Verbs: [`submit`], [`batch`] (its jobs: [`batch_lines`], from `batch_json`, `batch_shell`, or `batch_csv` with a `template`) and [`atomic`], with [`keys`] (whose unique key it is), [`jobs`] (get, list, wait, cancel),
//!   [`list_watch`], [`show`], [`why`], [`dead`], [`queues`], [`cron`] with [`cron_file`], [`batches`], [`workers`], [`worker`] with [`mod@exec`],
//!   [`saying`] (progress, result), [`logs`], [`watch`], [`top`], [`cluster`], [`log`], [`node`], [`sim`], [`mod@bench`],
//!   [`bench_jobs`] and [`bench_end`], [`doctor`].
//! - [`token`] (and `auth`), `cert` (and `cluster invite`), `join` (`node --join`); [`credentials`] finds what the program shows itself.
//! - [`service`] (health, `man`, completions) and [`config`]; `config_file` reads `--config`, `config_flags` makes flags of it.
//! - [`backup`] with [`backup_save`], and [`recover`]; [`new_cluster`] is what a restore and a recovery share.
//! - Shared: [`progress`], [`target`] (which nodes to ask), [`session`]
//!   (the client library and what its errors mean for a user),
//!   [`out`] (stdout, tables), [`exit`] (exit codes), [`deadline`] (time left),
//!   [`reads`] (how a read is done), `ids` (which jobs are meant), `collector` (results of a wait), [`saved`] (files that people bring), `reader` (terminal or pipe).
//!
//! Data goes to stdout, everything said to a person goes to stderr, and the exit code tells a
//! script what happened ([`exit::Exit`]).

pub mod args;
pub mod atomic;
pub mod backup;
pub mod backup_save;
pub mod batch;
mod batch_csv;
mod batch_json;
pub mod batch_lines;
mod batch_shell;
pub mod batches;
pub mod bench;
pub mod bench_args;
pub mod bench_end;
pub mod bench_jobs;
pub mod bench_say;
#[cfg(feature = "tls")]
mod ca_directory;
#[cfg(feature = "tls")]
pub mod cert;
#[cfg(feature = "tls")]
mod cert_install;
#[cfg(feature = "tls")]
mod cert_revoke;
#[cfg(feature = "tls")]
mod cert_rotate;
pub mod cluster;
mod cluster_certificates;
pub mod cluster_limits;
mod collector;
pub mod config;
mod config_file;
mod config_flags;
pub mod credentials;
pub mod cron;
mod cron_command;
pub mod cron_file;
mod cron_options;
mod cron_plan;
pub mod dead;
mod dead_retry;
pub mod deadline;
pub mod doctor;
pub mod exec;
pub mod exit;
mod ids;
mod init;
pub mod jobs;
#[cfg(feature = "tls")]
pub mod join;
pub mod keys;
pub mod list_watch;
pub mod log;
pub mod logs;
mod man;
pub mod members;
pub mod new_cluster;
pub mod node;
pub mod out;
#[cfg(feature = "tls")]
mod own_settings;
#[cfg(feature = "tls")]
mod owned_files;
mod past;
pub mod progress;
pub mod queues;
mod reader;
pub mod reads;
pub mod recover;
mod resolve;
pub mod run;
pub mod saved;
pub mod saying;
pub mod screen;
pub mod service;
pub mod session;
pub mod show;
pub mod sim;
pub mod submit;
pub mod target;
mod template;
#[cfg(feature = "tls")]
mod ticket_address;
pub mod token;
pub mod top;
pub mod watch;
pub mod why;
pub mod worker;
pub mod workers;
