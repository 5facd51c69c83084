//! Arguments that a released struct accepts, but has no field for.
//!
//! A program may flatten such a struct into its own parser, and read these arguments from the
//! matches. So the released struct declares them, and the private struct around it only reads them.

use std::ops::Deref;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use crate::cli::support::exit::Failure;
use crate::jobs::job::Status;
use crate::jobs::job::waiting::{WaitFilter, WaitKind};

/// The values of the arguments in `T`. Flattening this type declares no argument.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExtraArgs<T>(pub(crate) T);

impl<T: Args> ExtraArgs<T> {
    pub(crate) fn args() -> Vec<Arg> {
        Self::clap_command().get_arguments().cloned().collect()
    }

    pub(crate) fn subcommands() -> Vec<Command> {
        Self::clap_command().get_subcommands().cloned().collect()
    }

    /// Leaves the order in the help to the command that receives the arguments.
    fn clap_command() -> Command {
        T::augment_args(Command::new("added").next_display_order(None))
    }
}

impl<T> Deref for ExtraArgs<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: FromArgMatches> Args for ExtraArgs<T> {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl<T: FromArgMatches> FromArgMatches for ExtraArgs<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        T::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

/// The flag `--signal` of `list`, and the part of `--status` that a [`Status`] cannot hold.
#[derive(Clone, Debug, Default)]
pub struct WaitFlags {
    kind: Option<WaitKind>,
    signal: Option<String>,
}

impl WaitFlags {
    pub(in crate::cli) fn to_filter(
        &self,
        status: Option<Status>,
    ) -> Result<Option<WaitFilter>, Failure> {
        WaitFilter::new(status.map(|it| (it, self.kind)), self.signal.clone())
            .map_err(Failure::usage)
    }

    pub(in crate::cli) fn is_set(&self) -> bool {
        self.kind.is_some() || self.signal.is_some()
    }
}

impl Args for WaitFlags {
    fn augment_args(command: Command) -> Command {
        let signal = Arg::new("signal").long("signal").value_name("SIGNAL");
        command.arg(signal.help("Only jobs that this signal would wake"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for WaitFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let status = matches.get_raw("status").and_then(|mut all| all.next_back()?.to_str());
        let signal = matches.get_one::<String>("signal").cloned();
        Ok(Self { kind: status.and_then(WaitKind::from_status), signal })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let Self { kind, signal } = Self::from_arg_matches(matches)?;
        self.kind = if matches.contains_id("status") { kind } else { self.kind };
        self.signal = signal.or(self.signal.take());
        Ok(())
    }
}
