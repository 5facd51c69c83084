//! `--config FILE`: adds the file's settings to the command line, unless a flag or the environment
//! overrides them.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use crate::cli::config::file::{ConfigFile, FLAG, Setting, config_key, consumes_remaining_args};
use crate::cli::support::exit::Failure;
use crate::worker::hung_paths;

/// Expands `--config` in a command line, if the flag is present.
pub(in crate::cli) fn expand_config_flag(
    args: Vec<OsString>,
    grammar: fn() -> Command,
) -> Result<Vec<OsString>, Failure> {
    let names_file = |arg: &OsString| arg.as_encoded_bytes().starts_with(b"--config");
    let Some(at) = args.iter().position(names_file) else { return Ok(args) };
    let Some((verb, given)) = parse_leniently(&args, grammar()) else { return Ok(args) };
    // The `--config` argument may belong to a job's command rather than to raftq.
    let Ok(Some(path)) = given.try_get_one::<PathBuf>(FLAG) else { return Ok(args) };
    let file = hung_paths::run_and_warn_if_slow("--config", path, || ConfigFile::read(path))?;
    let settings = settings_not_overridden(&file, &verb, &given)?;
    Ok(insert_settings_into_args(args, at, &settings))
}

/// Parses the subcommand and its arguments, tolerating missing required flags.
pub(super) fn parse_leniently(
    args: &[OsString],
    grammar: Command,
) -> Option<(Command, ArgMatches)> {
    let mut grammar = allow_any_join_value(grammar).ignore_errors(true);
    let (name, given) = grammar.try_get_matches_from_mut(args).ok()?.remove_subcommand()?;
    Some((grammar.find_subcommand(name)?.clone(), given))
}

/// Lets `--join` accept any text, because a ticket is expanded only after the file is read.
pub(super) fn allow_any_join_value(grammar: Command) -> Command {
    let admit = |flag: Arg| match config_key(&flag) {
        "join" => flag.value_parser(clap::value_parser!(String)),
        _ => flag,
    };
    grammar.mut_subcommand("node", |node| node.mut_args(admit))
}

/// Returns the settings that still apply. A given flag overrides its own setting and any
/// conflicting setting.
pub(super) fn settings_not_overridden<'a>(
    file: &ConfigFile,
    verb: &'a Command,
    given: &ArgMatches,
) -> Result<Vec<Setting<'a>>, Failure> {
    let is_given = |flag: &&Arg| {
        let source = given.value_source(flag.get_id().as_str());
        source.is_some_and(|source| source != ValueSource::DefaultValue)
    };
    let excludes = |one: &Arg, other: &Arg| verb.get_arg_conflicts_with(one).contains(&other);
    let mut settings = file.parse_settings(verb)?;
    for flag in verb.get_arguments().filter(is_given) {
        settings
            .retain(|it| it.flag != flag && !excludes(flag, it.flag) && !excludes(it.flag, flag));
    }
    Ok(settings)
}

/// Inserts settings before the argument at `at`. A flag that must come last is appended.
pub(in crate::cli) fn insert_settings_into_args(
    mut args: Vec<OsString>,
    at: usize,
    settings: &[Setting<'_>],
) -> Vec<OsString> {
    let words = |is_last| {
        let some = settings.iter().filter(move |it| consumes_remaining_args(it.flag) == is_last);
        some.flat_map(Setting::to_args).map(OsString::from)
    };
    args.splice(at..at, words(false));
    args.extend(words(true));
    args
}
