//! Arguments that a released struct accepts, but has no field for.
//!
//! A program may flatten such a struct into its own parser, and read these arguments from the
//! matches. So the released struct declares them, and the private struct around it only reads them.

use std::ops::Deref;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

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
