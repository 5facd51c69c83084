//! The released types and entry points of the subcommands that have gained arguments.

use crate::cli;
use crate::cli::logs::{LogsArgs, LogsOptions};
use crate::cli::progress_and_result::{ResultArgs, ResultOptions, run_result};
use crate::cli::support::added_args::ExtraArgs;
use crate::cli::support::exit::Outcome;
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::cli::worker::WorkerArgs;

pub fn logs(args: &LogsArgs, session: &Session, out: &mut Out) -> Outcome {
    cli::logs::execute(
        &LogsOptions { args: args.clone(), added: ExtraArgs::default() },
        session,
        out,
    )
}

pub fn result(args: &ResultArgs, session: &Session, out: &mut Out) -> Outcome {
    run_result(&ResultOptions { args: args.clone(), added: ExtraArgs::default() }, session, out)
}

pub fn worker(args: &WorkerArgs, session: &Session, out: &mut Out) -> Outcome {
    cli::worker::execute(&args.clone().into(), session, out)
}

pub(crate) mod queues {
    use clap::{Args, Subcommand};

    use super::{Out, Outcome, Session};
    use crate::cli::groups::GroupsArgs;
    use crate::cli::queues::{
        DrainArgs, LimitArgs, NameArgs, QueueCommand, QueueListArgs, RateArgs, RetainArgs, execute,
    };

    /// Options of `queue`.
    #[derive(Clone, Debug, Args)]
    pub struct QueueArgs {
        /// What to do.
        #[command(subcommand)]
        pub verb: QueueVerb,
    }

    /// The subcommands of `queue`.
    #[derive(Clone, Debug, Subcommand)]
    pub enum QueueVerb {
        /// List the queues that have jobs or rules.
        List(QueueListArgs),
        /// List a queue's busiest groups.
        Groups(GroupsArgs),
        /// Pause a queue so that no more jobs start; running jobs continue and new jobs are
        /// accepted.
        Pause(NameArgs),
        /// Resume a paused or draining queue.
        Resume(NameArgs),
        /// Reject new jobs for a queue and let the existing ones finish.
        Drain(DrainArgs),
        /// Limit how many jobs of a queue run concurrently.
        Limit(LimitArgs),
        /// Limit the rate at which a queue's jobs start.
        Rate(RateArgs),
        /// Limit how many finished jobs a queue keeps, and for how long.
        Retain(RetainArgs),
    }

    impl QueueArgs {
        /// Returns whether the subcommand is read-only.
        #[must_use]
        pub fn is_shown(&self) -> bool {
            self.to_queue_command().is_read_only()
        }

        fn to_queue_command(&self) -> QueueCommand {
            match self.verb.clone() {
                QueueVerb::List(args) => QueueCommand::List(args),
                QueueVerb::Groups(args) => QueueCommand::Groups(args),
                QueueVerb::Pause(args) => QueueCommand::Pause(args),
                QueueVerb::Resume(args) => QueueCommand::Resume(args),
                QueueVerb::Drain(args) => QueueCommand::Drain(args),
                QueueVerb::Limit(args) => QueueCommand::Limit(args),
                QueueVerb::Rate(args) => QueueCommand::Rate(args),
                QueueVerb::Retain(args) => QueueCommand::Retain(args.into()),
            }
        }
    }

    pub fn run(args: &QueueArgs, session: &Session, out: &mut Out) -> Outcome {
        execute(&args.to_queue_command(), session, out)
    }
}

pub(crate) mod cron {
    use clap::{Args, Subcommand};

    use super::{ExtraArgs, Out, Outcome, Session};
    use crate::cli::cron::import::{ApplyOptions, FileArgs, ImportOptions};
    use crate::cli::cron::{AddArgs, CronCommand, NameArgs, TriggerArgs, execute};

    /// Options of `cron`.
    #[derive(Clone, Debug, Args)]
    pub struct CronArgs {
        /// What to do.
        #[command(subcommand)]
        pub verb: CronVerb,
    }

    /// The subcommands of `cron`.
    #[derive(Clone, Debug, Subcommand)]
    pub enum CronVerb {
        /// Submit a job on a schedule.
        Add(Box<AddArgs>),
        /// Add the lines of a crontab, and report the result of each.
        Import(FileArgs),
        /// Add, change and remove crons to match a crontab.
        Apply(ApplyArgs),
        /// List the crons.
        List,
        /// Show the details of a cron.
        Show(NameArgs),
        /// Pause a cron, skipping its slots until it is resumed.
        Pause(NameArgs),
        /// Resume a cron at its next slot.
        Resume(NameArgs),
        /// Submit a cron's job now, outside its schedule, and print the job's id.
        Trigger(TriggerArgs),
        /// Remove a cron; the jobs that it submitted remain.
        Remove(NameArgs),
    }

    /// Options of `cron apply`.
    #[derive(Clone, Debug, Args)]
    pub struct ApplyArgs {
        /// The crontab file and its parsing options.
        #[command(flatten)]
        pub read: FileArgs,

        /// Also change and remove crons that were created by `cron add` or from other files.
        #[arg(long)]
        pub all: bool,

        /// Apply the file even if it looks truncated, or would remove or overwrite all of its
        /// crons.
        #[arg(long)]
        pub force: bool,
    }

    impl CronArgs {
        /// Returns whether the subcommand is read-only.
        #[must_use]
        pub fn is_shown(&self) -> bool {
            self.to_cron_command().is_read_only()
        }

        fn to_cron_command(&self) -> CronCommand {
            let import = |args| ImportOptions { args, added: ExtraArgs::default() };
            match self.verb.clone() {
                CronVerb::Add(args) => CronCommand::Add(args),
                CronVerb::Import(args) => CronCommand::Import(import(args)),
                CronVerb::Apply(ApplyArgs { read, all, force }) => {
                    CronCommand::Apply(ApplyOptions { read: import(read), all, force })
                }
                CronVerb::List => CronCommand::List,
                CronVerb::Show(args) => CronCommand::Show(args),
                CronVerb::Pause(args) => CronCommand::Pause(args),
                CronVerb::Resume(args) => CronCommand::Resume(args),
                CronVerb::Trigger(args) => CronCommand::Trigger(args),
                CronVerb::Remove(args) => CronCommand::Remove(args),
            }
        }
    }

    pub fn run(args: &CronArgs, session: &Session, out: &mut Out) -> Outcome {
        execute(&args.to_cron_command(), session, out)
    }
}
