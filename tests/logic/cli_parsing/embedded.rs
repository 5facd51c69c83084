//! The released argument types keep their grammar inside another program's parser.

use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use raftq::cli::{GlobalArgs, Verb};

/// Parses a command line as a `Verb`, and returns the matches of its innermost subcommand.
fn innermost(words: &str) -> ArgMatches {
    let parser = GlobalArgs::augment_args(Command::new("app").no_binary_name(true));
    let parser = Verb::augment_subcommands(parser);
    let mut matches = parser.try_get_matches_from(words.split_whitespace()).unwrap();
    Verb::from_arg_matches(&matches).unwrap();
    while let Some((_, inner)) = matches.remove_subcommand() {
        matches = inner;
    }
    matches
}

#[test]
fn embeddable_argument_types_accept_newer_flags() {
    let cases = [
        ("logs abcd --full", "full", "true"),
        ("result abcd --partial", "partial", "true"),
        ("worker --commands", "commands", "true"),
        ("worker --commands --resource mem=1GiB", "resources", "mem=1GiB"),
        ("worker forget builder", "worker", "builder"),
        ("queue retain mail --count 1 --dry-run", "dry_run", "true"),
        ("cron import crontab --on-failure page", "on-failure", "page"),
        ("cron apply crontab --on-failure page", "on-failure", "page"),
    ];
    for (words, id, expected) in cases {
        let matches = innermost(words);
        assert_eq!(matches.get_raw(id).unwrap().collect::<Vec<_>>(), [expected], "{words}");
    }
}
