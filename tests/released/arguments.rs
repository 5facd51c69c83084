//! The command line accepts every subcommand, option and argument of 43d448b, and requires no new
//! ones.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Arg, ArgAction, Command, CommandFactory};
use raftq::cli::CommandLine;

use crate::support::released::text;

/// Maps an option such as `raftq submit --tag` to its properties, such as `value` and `many`. A
/// subcommand maps to an empty set.
type Grammar = BTreeMap<String, BTreeSet<String>>;

/// Adds a command and all its subcommands.
fn describe(command: &Command, path: &str, grammar: &mut Grammar) {
    grammar.insert(path.to_owned(), BTreeSet::new());
    let is_below = path.contains(' ');
    for arg in command.get_arguments().filter(|arg| !(is_below && arg.is_global_set())) {
        for name in names(arg) {
            grammar.insert(format!("{path} {name}"), properties(arg));
        }
    }
    for verb in command.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        for name in std::iter::once(verb.get_name()).chain(verb.get_all_aliases()) {
            describe(verb, &format!("{path} {name}"), grammar);
        }
    }
}

/// Returns all names of an option, or the index of a positional argument.
fn names(arg: &Arg) -> Vec<String> {
    if arg.is_positional() {
        return vec![format!("<{}>", arg.get_index().unwrap_or_default())];
    }
    let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
    let shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
    longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}"))).collect()
}

fn properties(arg: &Arg) -> BTreeSet<String> {
    let values = arg.get_num_args().unwrap_or_default();
    let is_many = values.max_values() > 1 || matches!(arg.get_action(), ArgAction::Append);
    let properties = [
        ("optional", !arg.is_required_set()),
        ("value", values.takes_values()),
        ("bare", values.min_values() == 0),
        ("many", is_many),
    ];
    let properties = properties.into_iter().filter(|(_, is_so)| *is_so);
    let mut properties: BTreeSet<String> = properties.map(|(name, _)| name.to_owned()).collect();
    properties.extend(arg.get_env().map(|variable| format!("${}", variable.display())));
    for value in arg.get_possible_values() {
        properties.extend(value.get_name_and_aliases().map(|value| format!("={value}")));
    }
    properties
}

/// Returns the grammar of the current command line.
pub(crate) fn grammar() -> Grammar {
    let mut cli = CommandLine::command().disable_help_subcommand(true);
    cli.build();
    let mut grammar = Grammar::new();
    describe(&cli, "raftq", &mut grammar);
    grammar
}

/// Reads lines such as `raftq submit --tag: many optional value`.
fn read(text: &str) -> Grammar {
    let line = |line: &str| {
        let (name, properties) = line.split_once(':').unwrap();
        (name.to_owned(), properties.split_whitespace().map(ToString::to_string).collect())
    };
    text.lines().map(line).collect()
}

#[test]
fn arguments_of_43d448b_are_accepted_and_no_new_one_is_required() {
    let (then, now) = (read(&text("arguments.txt")), grammar());
    assert!(then.len() > 300, "{}", then.len());
    for (name, properties) in &then {
        let found = now.get(name).unwrap_or_else(|| panic!("{name} is gone"));
        assert!(found.is_superset(properties), "{name} was {properties:?}, and is {found:?}");
    }
    for (name, properties) in now.iter().filter(|(name, _)| !then.contains_key(*name)) {
        let is_argument = name.rsplit(' ').next().is_some_and(|it| it.starts_with(['-', '<']));
        let command = name.rsplit_once(' ').map_or("", |(command, _)| command);
        let is_needed = is_argument && !properties.contains("optional");
        assert!(!(is_needed && then.contains_key(command)), "{name} is needed, and was not");
    }
}
