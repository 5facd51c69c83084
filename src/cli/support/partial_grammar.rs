//! Parses a frequent subcommand without building the grammar of all the others.
//!
//! Building the whole grammar takes more instructions than the rest of a `submit`.

use std::ffi::OsString;

use clap::{ArgMatches, Args, Command};

use crate::cli::GlobalArgs;
use crate::cli::cluster::ClusterArgs;
use crate::cli::jobs::{CancelArgs, GetArgs, ListArgs, WaitArgs};
use crate::cli::logs::LogsArgs;
use crate::cli::progress_and_result::{ProgressArgs, ResultArgs};
use crate::cli::queues::QueueArgs;
use crate::cli::submit::SubmitArgs;
use crate::cli::workers::WorkersArgs;

type AddArguments = fn(Command) -> Command;

/// The subcommands that scripts call in loops. Their variants of `Verb` must add only help texts.
const FREQUENT: [(&str, AddArguments); 11] = [
    ("submit", SubmitArgs::augment_args),
    ("get", GetArgs::augment_args),
    ("list", ListArgs::augment_args),
    ("wait", WaitArgs::augment_args),
    ("cancel", CancelArgs::augment_args),
    ("logs", LogsArgs::augment_args),
    ("result", ResultArgs::augment_args),
    ("progress", ProgressArgs::augment_args),
    ("queue", QueueArgs::augment_args),
    ("workers", WorkersArgs::augment_args),
    ("cluster", ClusterArgs::augment_args),
];

/// Returns the same matches as the whole grammar would. Returns `None` for other subcommands, for
/// errors and for `--help`, which all need the whole grammar.
pub(in crate::cli) fn parse(args: &[OsString]) -> Option<ArgMatches> {
    // If this word is not the subcommand, the parse below fails.
    let known = |word: &OsString| FREQUENT.iter().find(|(name, _)| word == name);
    let (name, add_arguments) = args.iter().skip(1).find_map(known)?;
    let grammar = GlobalArgs::augment_args(Command::new("raftq")).subcommand_required(true);
    grammar.subcommand(add_arguments(Command::new(name))).try_get_matches_from(args).ok()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches, Parser};

    use super::*;
    use crate::cli::Cli;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn subcommands_differ_from_the_whole_grammar_only_in_their_description() {
        let whole = Cli::command();
        let describe =
            |it: Command| format!("{:?}", it.about(None).long_about(None).display_order(0));
        for (name, add_arguments) in FREQUENT {
            let expected = whole.find_subcommand(name).unwrap().clone();
            assert_eq!(describe(add_arguments(Command::new(name))), describe(expected));
        }
    }

    #[test]
    fn a_command_line_is_parsed_as_usual_or_left_to_the_whole_grammar() {
        for line in ["raftq --json submit --wait -- get", "raftq queue list --timeout 1s"] {
            let cli = Cli::from_arg_matches(&parse(&words(line)).unwrap()).unwrap();
            assert_eq!(format!("{cli:?}"), format!("{:?}", Cli::parse_from(words(line))));
        }
        for line in ["raftq dead list", "raftq help get", "raftq get -h", "raftq -V list", "raftq"]
        {
            assert!(parse(&words(line)).is_none(), "{line}");
        }
    }
}
