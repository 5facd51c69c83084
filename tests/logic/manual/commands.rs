//! Every `raftq` command in the manual is valid in the program's own grammar.

use std::fs;

use clap::error::{ContextKind, ErrorKind};
use clap::{Command, CommandFactory};
use raftq::cli::CommandLine;

use super::shell::{self, EXPANSION};
use super::{Block, blocks, book_pages};
use crate::architecture::assert_none;

/// Lower counts mean that the search has stopped finding commands.
const EXAMPLES_MIN: usize = 150;
const MENTIONS_MIN: usize = 100;

/// Values to try in place of a placeholder: one for each type of argument.
const SAMPLES: [&str; 14] = [
    "1",
    "5s",
    "1GiB",
    "1/1s",
    "17:00",
    "0192f3a07c6e4b1d8f00a1b2c3d4e5f6",
    "127.0.0.1:7101",
    "1=127.0.0.1:7101",
    "a=1",
    "a",
    "root",
    "@daily",
    "@-",
    "/dev/null",
];

/// Words that can precede the program's name in a simple command.
const PREFIXES: [&str; 13] = [
    "!", "{", "do", "elif", "else", "exec", "if", "sudo", "then", "time", "until", "while", "xargs",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usage {
    /// A command in a code block, which must be complete.
    Example,
    /// A code span, which may omit required arguments and the last flag's value.
    Mention,
}

/// Returns the arguments of each `raftq` command in a page.
fn invocations(page: &str, grammar: &Command) -> Vec<(Usage, Vec<String>)> {
    let mut scripts = Vec::new();
    for Block { language, text } in blocks(page) {
        let text = text.replace("\\\n", " ");
        match language {
            Some("sh" | "bash") => scripts.push((Usage::Example, text)),
            Some("console") => {
                let typed = text.lines().filter_map(|line| line.trim_start().strip_prefix("$ "));
                scripts.extend(typed.map(|line| (Usage::Example, line.to_owned())));
            }
            Some(_) => {}
            None => {
                let spans = text.split("\n\n").flat_map(|it| it.split('`').skip(1).step_by(2));
                let spans = spans.map(|span| span.replace('\n', " ").replace("\\|", "|"));
                scripts.extend(spans.map(|span| (Usage::Mention, span)));
            }
        }
    }
    let mut found = Vec::new();
    for (usage, script) in scripts {
        for words in shell::commands(&script) {
            let starts = (0..words.len()).filter(|at| runs_raftq(&words, *at, grammar));
            found.extend(starts.map(|at| (usage, words[at + 1..].to_vec())));
        }
    }
    found.retain(|(_, arguments)| !arguments.is_empty());
    found
}

/// Returns whether a word is the program. `raftq` is also the name of a user, a package and an
/// image, so in the middle of a command it counts only before a subcommand, or after `--`.
fn runs_raftq(words: &[String], at: usize, grammar: &Command) -> bool {
    let (before, after) = (&words[..at], words.get(at + 1));
    let is_prefix = |word: &String| PREFIXES.contains(&word.as_str()) || word.contains('=');
    let follows = |word: &str| before.last().is_some_and(|last| last.ends_with(word));
    let is_first = before.iter().all(is_prefix) || follows("--") || follows("cluster.sh");
    let has_subcommand = after.is_some_and(|word| grammar.find_subcommand(word).is_some());
    // `python -m raftq` has its own grammar.
    words[at].rsplit('/').next() == Some("raftq") && !follows("-m") && (is_first || has_subcommand)
}

/// Returns whether the reader or the shell replaces a word, such as `ID`, `$id` or `...`.
fn is_placeholder(word: &str) -> bool {
    let has_capital = word.chars().any(char::is_uppercase);
    let is_upper_case = has_capital && !word.chars().any(char::is_lowercase);
    !word.starts_with('-') && (is_upper_case || word.contains(EXPANSION) || word.ends_with("..."))
}

/// Parses a command. If a placeholder is rejected, tries other values in its place.
fn parse(grammar: &mut Command, usage: Usage, arguments: &[String]) -> Result<(), String> {
    let words = ["raftq"].into_iter().chain(arguments.iter().map(String::as_str));
    let Err(error) = grammar.try_get_matches_from_mut(words) else { return Ok(()) };
    let value = error.get(ContextKind::InvalidValue).map(ToString::to_string);
    // A configuration file or a ticket supplies the required flags.
    let has_file = arguments.iter().any(|word| word == "--config" || word == "--join");
    let is_allowed = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument => usage == Usage::Mention || has_file,
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            usage == Usage::Mention
        }
        ErrorKind::InvalidValue => usage == Usage::Mention && value.as_deref() == Some(""),
        _ => false,
    };
    if is_allowed {
        return Ok(());
    }
    let message = error.to_string().split("\n\n").next().unwrap_or_default().replace('\n', " ");
    let is_rejected = |at: &usize| {
        let word = arguments[*at].as_str();
        // A user's name is looked up on this host.
        let is_user = arguments[..*at].last().is_some_and(|flag| flag == "--run-as");
        let mut items = word.split(',').chain([word]);
        let is_free = is_placeholder(word) || (is_user && !SAMPLES.contains(&word));
        is_free && items.any(|item| Some(item) == value.as_deref())
    };
    let Some(at) = (0..arguments.len()).find(is_rejected) else { return Err(message) };
    let choices = error.get(ContextKind::ValidValue).map(ToString::to_string).unwrap_or_default();
    let mut arguments = arguments.to_vec();
    let mut other_error = None;
    for sample in choices.split(", ").filter(|it| !it.is_empty()).chain(SAMPLES) {
        arguments[at] = sample.into();
        let Err(error) = parse(grammar, usage, &arguments) else { return Ok(()) };
        other_error = other_error.or((!error.contains(&format!("'{sample}'"))).then_some(error));
    }
    Err(other_error.unwrap_or(message))
}

/// Returns the number of examples and of mentions in a page, and its invalid commands.
fn check(page: &str, grammar: &mut Command) -> (usize, usize, Vec<String>) {
    let found = invocations(page, grammar);
    let examples = found.iter().filter(|(usage, _)| *usage == Usage::Example).count();
    let faults = found.iter().filter_map(|(usage, arguments)| {
        let error = parse(grammar, *usage, arguments).err()?;
        Some(format!("raftq {}: {error}", arguments.join(" ")))
    });
    (examples, found.len() - examples, faults.collect())
}

#[test]
fn commands_in_the_manual_parse() {
    let mut grammar = CommandLine::command();
    let (mut examples, mut mentions, mut faults) = (0, 0, Vec::new());
    for page in book_pages() {
        let found = check(&fs::read_to_string(&page).unwrap(), &mut grammar);
        examples += found.0;
        mentions += found.1;
        faults.extend(found.2.iter().map(|fault| format!("{}: {fault}", page.display())));
    }
    assert_none(faults, "every command in the manual is valid");
    assert!(examples >= EXAMPLES_MIN, "only {examples} commands in code blocks");
    assert!(mentions >= MENTIONS_MIN, "only {mentions} commands in code spans");
}

#[test]
fn checker_detects_invalid_commands() {
    let mut grammar = CommandLine::command();
    for page in [
        "Run `raftq retry ID`.",
        "Run `raftq submit\n--retry`.",
        "```sh\nraftq get\n```",
        "```sh\nid=$(raftq submit --retries x -- true)\n```",
        "```sh\necho | sudo -u raftq raftq list \\\n  --failed\n```",
        "```sh\nraftq wait \"$id\" --timeout 5x\n```",
        "```sh\nraftq submit -- sh -c 'raftq progres 5'\n```",
        "```console\n$ raftq status\n```",
    ] {
        assert_eq!(check(page, &mut grammar).2.len(), 1, "{page}");
    }
    let valid =
        "`raftq dead retry`, `raftq submit --retries`\n```sh\nraftq wait ID --timeout $t\n```";
    assert_eq!(check(valid, &mut grammar), (1, 2, Vec::new()));
}
