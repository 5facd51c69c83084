//! The released types of the command line, and the functions that run them.
//!
//! These types are frozen. They lack fields for the flags and subcommands that were added to
//! exhaustive structs and enums, which the private types in `cli` have.

pub(crate) mod subcommands;

use clap::{Args, Command, CommandFactory, Parser, Subcommand};

use crate::cli::backup::BackupArgs;
use crate::cli::backup::recover::RecoverArgs;
use crate::cli::batches::BatchArgs;
use crate::cli::bench::args::BenchArgs;
#[cfg(feature = "tls")]
use crate::cli::cert::CertArgs;
use crate::cli::checkpoints::{CursorArgs, StepArgs};
use crate::cli::cluster::ClusterArgs;
use crate::cli::dead::DeadArgs;
use crate::cli::delays::{RetryAfterArgs, RunNowArgs};
use crate::cli::dev::DevArgs;
use crate::cli::doctor::DoctorArgs;
use crate::cli::inputs::InputsArgs;
use crate::cli::jobs::{CancelArgs, GetArgs, ListArgs, WaitArgs};
use crate::cli::log::LogArgs;
use crate::cli::logs::LogsArgs;
use crate::cli::node::NodeArgs;
use crate::cli::progress_and_result::{ProgressArgs, ResultArgs};
use crate::cli::service::ServiceVerb;
use crate::cli::show::ShowArgs;
use crate::cli::sim::SimArgs;
use crate::cli::submit::SubmitArgs;
use crate::cli::token::{AuthArgs, TokenArgs};
use crate::cli::top::TopArgs;
use crate::cli::watch::WatchArgs;
use crate::cli::why::WhyArgs;
use crate::cli::worker::WorkerArgs;
use crate::cli::workers::WorkersArgs;
use crate::cli::workflows::WorkflowArgs;
use crate::cli::{CommandLine, GlobalArgs, GuardArgs};
use crate::compat::arguments::subcommands::cron::CronArgs;
use crate::compat::arguments::subcommands::queues::QueueArgs;

/// A parsed command line. It is parsed with the program's complete grammar.
#[derive(Clone, Debug, Args)]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalArgs,

    #[command(subcommand)]
    pub verb: Verb,
}

impl CommandFactory for Cli {
    fn command() -> Command {
        CommandLine::command()
    }

    fn command_for_update() -> Command {
        CommandLine::command_for_update()
    }
}

impl Parser for Cli {}

/// The subcommands.
#[derive(Clone, Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "a process has only one")]
pub enum Verb {
    /// Submit one or more jobs.
    Submit(SubmitArgs),
    /// Show a job's status and output.
    Get(GetArgs),
    /// List jobs, oldest first.
    List(ListArgs),
    /// Wait until jobs have finished.
    Wait(WaitArgs),
    /// Cancel pending or running jobs.
    Cancel(CancelArgs),
    /// Skip the remaining delay or backoff of pending jobs.
    RunNow(RunNowArgs),
    /// Print or follow a job's output.
    Logs(LogsArgs),
    /// Print a completed job's stdout, byte for byte.
    Result(ResultArgs),
    /// Print the results of a job's prerequisites or batch.
    Inputs(InputsArgs),
    /// Show a job's history, attempt by attempt.
    Show(ShowArgs),
    /// Explain what a job is waiting for, or how it ended.
    Why(WhyArgs),
    /// List, retry or purge failed jobs.
    Dead(DeadArgs),
    /// Show, retry or cancel all jobs that are connected to a job.
    Workflow(WorkflowArgs),
    /// List, pause, drain or limit queues.
    Queue(QueueArgs),
    /// Submit jobs on a schedule.
    Cron(CronArgs),
    /// Run a callback when all jobs of a batch have finished.
    Batch(BatchArgs),
    /// Run a worker for commands or payload jobs, or drain or pause a worker.
    Worker(WorkerArgs),
    /// List workers.
    Workers(WorkersArgs),
    /// Run a command inside a job, unless an earlier attempt has finished it.
    Step(StepArgs),
    /// Save or print a position from inside a job.
    Cursor(CursorArgs),
    /// Report progress from inside a job.
    Progress(ProgressArgs),
    /// Request a delayed retry from inside a job.
    RetryAfter(RetryAfterArgs),
    /// Show the cluster on one screen, refreshed every second.
    Top(TopArgs),
    /// Follow all changes in order.
    Watch(WatchArgs),
    /// Read the replicated log.
    Log(LogArgs),
    /// Run a node.
    Node(NodeArgs),
    /// Show the cluster's status, or change its members, leader or limits.
    Cluster(ClusterArgs),
    /// Save, inspect or restore a backup.
    Backup(BackupArgs),
    /// Check a node's data directory without changing it.
    Doctor(DoctorArgs),
    /// Create a new cluster from a surviving node after losing the majority.
    Recover(RecoverArgs),
    /// Create, list or revoke tokens.
    Token(TokenArgs),
    /// Show or set whether other local users need a token.
    Auth(AuthArgs),
    /// Create and manage TLS certificates.
    #[cfg(feature = "tls")]
    Cert(CertArgs),
    /// Benchmark a cluster against a minimal baseline.
    Bench(BenchArgs),
    /// Simulate clusters under faults and check their guarantees.
    Sim(SimArgs),
    /// Run one node for development, or for the duration of a command.
    Dev(DevArgs),
    #[command(flatten)]
    Service(ServiceVerb),
    /// Start and stop the commands of a node. This subcommand is only run by a node.
    #[command(hide = true)]
    Guard(GuardArgs),
}
