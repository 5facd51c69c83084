//! The command line. This file declares and dispatches the subcommands, and `run` is the program's
//! entry point. A subcommand is in the module of its name, except for these:
//!
//! | subcommand | module |
//! |---|---|
//! | `run` | `foreground` |
//! | `get`, `list`, `wait`, `cancel` | `jobs` |
//! | `run-now`, `retry-after` | `delays` |
//! | `step`, `cursor`, `sleep`, `wait-for`, `send` | `checkpoints` |
//! | `progress`, `result` | `progress_and_result` |
//! | `recover` | `backup` |
//! | `auth` | `token` |
//! | `health`, `man`, `completions` | `service` |
//!
//! Data goes to stdout and messages go to stderr. [`support::exit::Exit`] lists the exit codes.

mod arrays;
pub mod backup;
pub mod batches;
pub mod bench;
#[cfg(feature = "tls")]
pub mod cert;
pub(crate) mod checkpoints;
pub mod cluster;
pub mod config;
pub mod cron;
pub mod dead;
pub(crate) mod delays;
pub(crate) mod dev;
pub mod doctor;
mod foreground;
pub(crate) mod groups;
mod help;
pub mod inputs;
pub mod jobs;
pub mod list_watch;
pub mod log;
pub mod logs;
pub mod node;
pub mod progress_and_result;
pub mod queues;
pub mod run;
pub mod service;
pub mod show;
pub mod sim;
mod status;
pub mod submit;
pub mod support;
pub mod token;
pub mod top;
mod update;
pub mod watch;
mod whole_output;
pub mod why;
pub mod worker;
pub mod workers;
pub(crate) mod workflows;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::cli::backup::BackupArgs;
use crate::cli::backup::recover::{RecoverArgs, run as recover};
use crate::cli::batches::BatchArgs;
use crate::cli::bench::args::BenchArgs;
#[cfg(feature = "tls")]
use crate::cli::cert::CertArgs;
use crate::cli::checkpoints::call::{self, CallArgs};
use crate::cli::checkpoints::send::{self, SendArgs};
use crate::cli::checkpoints::waits::{self, SleepArgs, WaitForArgs};
use crate::cli::checkpoints::{CursorArgs, StepArgs};
use crate::cli::cluster::ClusterArgs;
use crate::cli::cron::CronArgs;
use crate::cli::dead::DeadArgs;
use crate::cli::delays::{RetryAfterArgs, RunNowArgs};
use crate::cli::dev::DevArgs;
use crate::cli::doctor::DoctorArgs;
use crate::cli::foreground::RunArgs;
use crate::cli::inputs::InputsArgs;
use crate::cli::jobs::{CancelArgs, GetArgs, ListArgs, WaitArgs};
use crate::cli::log::LogArgs;
use crate::cli::logs::LogsArgs;
use crate::cli::node::NodeArgs;
use crate::cli::progress_and_result::{ProgressArgs, ResultArgs};
use crate::cli::queues::QueueArgs;
use crate::cli::service::ServiceVerb;
use crate::cli::show::ShowArgs;
use crate::cli::sim::SimArgs;
use crate::cli::status::StatusArgs;
use crate::cli::submit::placement::SubmitOptions;
use crate::cli::support::addresses::Target;
use crate::cli::support::exit::{Exit, Failure};
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::attempt_from_env;
use crate::cli::support::session::Session;
use crate::cli::token::TokenArgs;
use crate::cli::token::owners::AuthArgs;
use crate::cli::top::TopArgs;
use crate::cli::update::UpdateArgs;
use crate::cli::watch::WatchArgs;
use crate::cli::why::WhyArgs;
use crate::cli::worker::WorkerArgs;
use crate::cli::workers::WorkersArgs;
use crate::cli::workflows::WorkflowArgs;
use crate::format::job_references::Named;
use crate::format::values::{Addresses, addresses, limit};
use crate::types::JobId;
use crate::worker::guard;
use crate::worker::guard::environment::CommandDefaults;
use crate::worker::guard::environment::Surroundings;
use crate::worker::user::User;

/// A replicated job queue in one binary. Submit a command, and a node of the cluster runs it.
///
/// An acknowledged job is on the disks of a majority of the nodes, and survives the loss of the
/// other nodes. Results go to stdout, and messages go to stderr.
#[derive(Clone, Debug, Parser)]
#[command(name = "raftq", version = help::VERSION.as_str(), after_help = help::EXAMPLES)]
#[command(arg_required_else_help = true, propagate_version = false, subcommand_required = true)]
// `run::fast_parse_run_or_submit` must repeat any parsing attribute of this type, or of `Submit` or
// `Run`.
pub struct CommandLine {
    #[command(flatten)]
    pub global: GlobalArgs,

    #[command(subcommand)]
    verb: MainCommand,
}

/// Options that every subcommand accepts, before or after its name.
#[derive(Clone, Debug, Args)]
pub struct GlobalArgs {
    /// Addresses of one or more nodes, in any order.
    ///
    /// By default, raftq uses the cluster that scripts/cluster.sh started. It looks for that
    /// cluster in CLUSTER_DIR if that is set, and otherwise for .cluster/addrs in the current
    /// directory and its parents. It ignores such a file if it belongs to neither you nor root. If
    /// it finds none, it uses 127.0.0.1:7101.
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,...",
        env = "RAFTQ_ADDRS",
        hide_env_values = true
    )]
    #[arg(value_parser = addresses, help_heading = "Global options")]
    pub addrs: Option<Addresses>,

    /// Print JSON: one object, or one object per line.
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,

    /// Time limit for one request including retries, such as 500ms, 5s or 2m [default: 10s].
    ///
    /// The `wait` and `submit --wait` commands have no time limit unless this option is given. To
    /// limit how long a job may run, use --job-timeout.
    #[arg(long, global = true, value_name = "DUR", value_parser = limit)]
    #[arg(help_heading = "Global options", allow_hyphen_values = true)]
    pub timeout: Option<Duration>,
}

/// Options of `guard`.
#[derive(Clone, Debug, Args)]
// Only a node reads these options from the environment. The guard ignores the variables, so that
// `worker --exec` keeps its own directory.
#[command(mut_args(|arg| arg.env(None)))]
pub struct GuardArgs {
    /// The user that runs the commands.
    #[arg(long)]
    pub run_as: Option<User>,

    /// The limit on open files for commands.
    #[arg(long)]
    pub open_files: Option<u64>,

    /// The CA's and the node's certificate files.
    #[arg(long, num_args = 2)]
    pub certificates: Vec<PathBuf>,

    #[command(flatten)]
    pub defaults: CommandDefaults,
}

/// The subcommands.
#[derive(Clone, Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "a process has only one")]
enum MainCommand {
    /// Submit one or more jobs.
    Submit(SubmitOptions),
    /// Run a command on the cluster as if it ran here.
    Run(RunArgs),
    /// Show a job's status and output.
    Get(GetArgs),
    /// Print the status of jobs, one word each.
    Status(StatusArgs),
    /// List jobs, oldest first.
    ///
    /// Jobs are sorted by id, and a generated id starts with a timestamp. --newest sorts by
    /// submission instead. A row shows the first 120 bytes of the command or payload ("preview" in
    /// JSON). Times are relative on a terminal, and exact elsewhere.
    List(ListArgs),
    /// Wait until jobs have finished.
    ///
    /// The first 1024 unfinished jobs are checked at least once a second, and the others in turn. A
    /// job that is purged before it is checked counts as not existing.
    Wait(WaitArgs),
    /// Cancel pending or running jobs.
    ///
    /// An abbreviated id needs its last 8 digits or its first 20, because the first 12 are a
    /// timestamp. If any id is malformed or ambiguous, no job is changed.
    ///
    /// Without ids, --mine and --owner cancel all of that person's unfinished commands.
    Cancel(CancelArgs),
    /// Skip the remaining delay or backoff of pending jobs.
    RunNow(RunNowArgs),
    /// Change the needs, slots, timeout, priority or tags of pending jobs.
    Update(UpdateArgs),
    /// Send a signal to a job that waits for it, now or later.
    Send(SendArgs),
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
    /// Sleep inside a job, without holding a slot.
    Sleep(SleepArgs),
    /// Wait inside a job for a signal, and print its value.
    WaitFor(WaitForArgs),
    /// Run a child job from inside a job, without holding a slot, and print its result.
    Call(Box<CallArgs>),
    /// Report progress from inside a job.
    Progress(ProgressArgs),
    /// Request a delayed retry from inside a job.
    ///
    /// The delay has no jitter. An exit code in --final-codes overrides the request. If two holds
    /// overlap, the later end applies.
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
    ///
    /// Uncommitted entries are kept, so an unacknowledged job may appear. The old files move to
    /// DIR/before-recovery-N, and the disk needs space for one more snapshot.
    Recover(RecoverArgs),
    /// Create, list or revoke tokens.
    Token(TokenArgs),
    /// Show or set whether other local users need a token, and whether commands have owners.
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

/// Opens a session with the job's token if the subcommand can use it, and otherwise as usual.
fn open_session_for_verb(cli: &CommandLine) -> Result<Session, Failure> {
    open_job_token_session(cli).map_or_else(|| open_session(cli), Ok)
}

/// Runs a subcommand, and returns its exit code.
fn run_subcommand(cli: &CommandLine) -> Result<u8, Failure> {
    let (json, out) = (cli.global.json, &mut Out::stdout());
    let session = || open_session_for_verb(cli).inspect(Session::await_leader_if_inside_job);
    let process_code = |code: i32| u8::try_from(code).unwrap_or(Exit::Failure.code());
    let outcome = match &cli.verb {
        MainCommand::Node(args) => return node::run(args.clone()).map(process_code),
        MainCommand::Dev(args) => {
            return dev::run(args, resolve_target(cli).ok(), cli.global.timeout, json);
        }
        MainCommand::Run(args) => return foreground::run(args, &session()?, out),
        MainCommand::Step(args) => return checkpoints::run_step(args, &session()?, out),
        MainCommand::WaitFor(args) => return waits::run_wait_for(args, &session()?, out),
        MainCommand::Call(args) => return call::run(args, &session()?, open_session(cli), out),
        MainCommand::Guard(args) => {
            return Ok(process_code(guard::guard_main(Surroundings {
                addrs: cli.global.addrs.as_ref().map(|it| it.0.join(",")),
                certificates: args.certificates.clone().try_into().ok(),
                user: args.run_as.clone(),
                open_files: args.open_files,
                defaults: args.defaults.clone(),
            })));
        }
        MainCommand::Auth(args) => token::owners::run_auth(args, &session()?, out),
        MainCommand::Backup(args) => backup::run(args, || open_session(cli), json, out),
        MainCommand::Batch(args) => batches::run(args, &session()?, out),
        MainCommand::Bench(args) => bench::run(args, || open_session(cli), json, out),
        MainCommand::Cancel(args) => jobs::by_owner::run_cancel(args, &session()?, out),
        #[cfg(feature = "tls")]
        MainCommand::Cert(args) => cert::run(args, out),
        MainCommand::Cluster(args) => cluster::run(args, CommandLine::command, &session()?, out),
        MainCommand::Cron(args) => cron::execute(&args.verb, &session()?, out),
        MainCommand::Cursor(args) => checkpoints::run_cursor(args, &session()?, out),
        MainCommand::Dead(args) => dead::run(args, &session()?, out),
        MainCommand::Doctor(args) => doctor::run(args, json, out),
        MainCommand::Get(args) => jobs::get(args, &session()?, out),
        MainCommand::Inputs(args) => inputs::run(args, &session()?, out),
        MainCommand::List(args) if args.watch => list_watch::run(args, &session()?, out),
        MainCommand::List(args) => jobs::list(args, &session()?, out),
        MainCommand::Log(args) => log::run(args, &session()?, out),
        MainCommand::Logs(args) => logs::execute(args, &session()?, out),
        MainCommand::Progress(args) => progress_and_result::progress(args, &session()?),
        MainCommand::Queue(args) => queues::execute(&args.verb, &session()?, out),
        MainCommand::Recover(args) => recover(args, json, out),
        MainCommand::Result(args) => progress_and_result::run_result(args, &session()?, out),
        MainCommand::RetryAfter(args) => delays::run_retry_after(args, &session()?),
        MainCommand::RunNow(args) => delays::run_jobs_now(args, &session()?, out),
        MainCommand::Send(args) => send::run(args, &session()?, out),
        MainCommand::Service(verb) => service::run(
            verb,
            CommandLine::command(),
            || resolve_target(cli),
            cli.global.timeout,
            json,
        ),
        MainCommand::Show(args) => show::run(args, &session()?, out),
        MainCommand::Sim(args) => sim::execute(args, json, out),
        MainCommand::Sleep(args) => waits::run_sleep(args, &session()?),
        MainCommand::Status(args) => status::run(args, &session()?, out),
        MainCommand::Submit(SubmitOptions { args, placement, here, array }) => {
            let args = &submit::here::apply_here_flag(*here, args)?;
            if array.is_array_requested() {
                return submit::array::run(array, args, placement, &session()?, out)
                    .map(Exit::code);
            }
            placement.reject_placeholders_without_csv(args)?;
            match args.source() {
                Some(file) => {
                    submit::batch::submit_batch_file(file, args, placement, &session()?, out)
                }
                None => submit::run(args, &session()?, out),
            }
        }
        MainCommand::Token(args) => token::run(args, &session()?, out),
        MainCommand::Top(args) => top::run(args, &session()?, out),
        MainCommand::Update(args) => update::run(args, &session()?, out),
        MainCommand::Wait(args) => jobs::wait(args, &session()?, out),
        MainCommand::Watch(args) => watch::run(args, &session()?, out),
        MainCommand::Why(args) => why::run(args, &session()?, out),
        MainCommand::Worker(args) => worker::execute(args, &session()?, out),
        MainCommand::Workers(args) => workers::run(args, &session()?, out),
        MainCommand::Workflow(args) => workflows::run(args, &session()?, out),
    };
    outcome.map(Exit::code)
}

/// Creates a session. It connects at its first request.
fn open_session(cli: &CommandLine) -> Result<Session, Failure> {
    Ok(Session::open(resolve_target(cli)?, cli.global.timeout, cli.global.json)?
        .with_enclosing_job(enclosing_job_if_waits_out_outages(cli)))
}

/// Opens a session with the job token if this process is inside a job and the token allows the
/// subcommand. Other credentials take precedence if they reveal more job details.
fn open_job_token_session(cli: &CommandLine) -> Option<Session> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "a job token allows nothing else")]
    let (named, shows_details) = match &cli.verb {
        MainCommand::Progress(_)
        | MainCommand::RetryAfter(_)
        | MainCommand::Step(_)
        | MainCommand::Sleep(_)
        | MainCommand::WaitFor(_)
        | MainCommand::Call(_)
        | MainCommand::Cursor(_) => (&[][..], false),
        MainCommand::Inputs(args) => (&[][..], !args.is_for_own_job()),
        MainCommand::Result(args) => (std::slice::from_ref(&args.id), false),
        MainCommand::Status(args) => (&args.ids[..], false),
        MainCommand::Wait(args) => (&args.ids[..], false),
        MainCommand::Get(args) => (std::slice::from_ref(&args.id), true),
        MainCommand::Logs(args) => (std::slice::from_ref(&args.id), true),
        MainCommand::Show(args) => (std::slice::from_ref(&args.id), true),
        _ => return None,
    };
    let ids = named.iter().map(Named::whole).collect::<Result<Vec<_>, _>>().ok()?.concat();
    let session = Session::with_job_token(
        &ids,
        enclosing_job_if_waits_out_outages(cli),
        cli.global.timeout,
        cli.global.json,
    )?;
    let is_allowed = |other: Session| {
        if let MainCommand::Inputs(args) = &cli.verb {
            !args.is_read_denied_for(&other)
        } else {
            !other.is_any_read_denied(&ids)
        }
    };
    let has_other = shows_details && open_session(cli).is_ok_and(is_allowed);
    (!has_other).then_some(session)
}

/// Returns the job that runs this process, if the subcommand handles other jobs of its cluster.
/// Such a subcommand waits out an outage.
fn enclosing_job_if_waits_out_outages(cli: &CommandLine) -> Option<JobId> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "a job may be checking on the cluster")]
    let waits = match &cli.verb {
        MainCommand::Get(GetArgs { reads, .. })
        | MainCommand::List(ListArgs { reads, .. })
        | MainCommand::Show(ShowArgs { reads, .. }) => {
            !reads.stale && reads.min_index.or(reads.at_index).is_none()
        }
        MainCommand::Inputs(args) => !args.is_for_own_job(),
        MainCommand::Batch(_)
        | MainCommand::Call(_)
        | MainCommand::Cancel(_)
        | MainCommand::Logs(_)
        | MainCommand::Result(_)
        | MainCommand::Run(_)
        | MainCommand::RunNow(_)
        | MainCommand::Send(_)
        | MainCommand::Status(_)
        | MainCommand::Submit(_)
        | MainCommand::Update(_)
        | MainCommand::Wait(_) => true,
        _ => false,
    };
    let given = cli.global.addrs.as_ref().map(|addrs| addrs.0.join(","));
    let (own, _) = attempt_from_env("wait").ok()?;
    (waits && given == std::env::var("RAFTQ_ADDRS").ok()).then_some(own)
}

fn resolve_target(cli: &CommandLine) -> Result<Target, Failure> {
    Target::from_env(cli.global.addrs.as_ref())
}
