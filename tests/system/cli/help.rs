//! The help of every subcommand, and the advice for mistaken words.

use std::collections::BTreeSet;
use std::{fs, process};

use clap::{Arg, Command, CommandFactory};
use raftq::Status;
use raftq::cli::CommandLine;

use super::fake_node::{ID, node_that_ends_jobs_as, stderr, stdout};
use crate::support::binary::raftq_binary;

const SHORT_LINES_MAX: usize = 60;

/// Runs a line that starts with `raftq`. Clap takes `COLUMNS` for the width of the terminal.
fn run(line: &str, columns: Option<usize>) -> process::Output {
    process::Command::new(raftq_binary())
        .args(line.split(' ').skip(1))
        .env_clear()
        .envs(columns.map(|it| ("COLUMNS", it.to_string())))
        .output()
        .unwrap()
}

fn printed(line: &str, columns: Option<usize>) -> String {
    let output = run(line, columns);
    assert_eq!((output.status.code(), stderr(&output).as_str()), (Some(0), ""), "{line}");
    stdout(&output)
}

/// Returns the program and all its visible subcommands, each with its path.
fn all_commands() -> Vec<(String, Command)> {
    let (mut all, mut left) = (Vec::new(), vec![("raftq".to_owned(), CommandLine::command())]);
    while let Some((path, command)) = left.pop() {
        let children = subcommands(&command);
        left.extend(children.map(|it| (format!("{path} {}", it.get_name()), it.clone())));
        all.push((path, command));
    }
    assert!(all.len() > 90, "only {} commands", all.len());
    all
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set())
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|it| !it.is_hide_set())
}

fn assert_names_everything(text: &str, path: &str, command: &Command) {
    let words: BTreeSet<&str> = text.split(|c: char| !c.is_alphanumeric() && c != '-').collect();
    let flags = arguments(command).filter_map(Arg::get_long).map(|it| format!("--{it}"));
    for name in flags.chain(subcommands(command).map(|it| it.get_name().to_owned())) {
        assert!(words.contains(name.as_str()), "{path} lacks {name}:\n{text}");
    }
}

/// Ignores wrapping and punctuation, which depend on the output format.
fn assert_describes_everything(text: &str, path: &str, command: &Command) {
    let letters = |text: &str| text.replace(|c: char| !c.is_alphanumeric(), "");
    let own = [
        command.get_long_about().or(command.get_about()),
        command.get_after_long_help().or(command.get_after_help()),
    ];
    let options = arguments(command).map(|it| it.get_long_help().or(it.get_help()));
    let text = letters(text);
    for part in options.chain(subcommands(command).map(Command::get_about)).chain(own).flatten() {
        assert!(text.contains(&letters(&part.to_string())), "{path} lacks: {part}");
    }
}

#[test]
fn short_help_fits_a_screen_and_names_every_option() {
    for (path, command) in all_commands() {
        for columns in [None, Some(80)] {
            let help = printed(&format!("{path} -h"), columns);
            let rows = |line: &str| line.len().div_ceil(columns.unwrap_or(usize::MAX)).max(1);
            let lines: usize = help.lines().map(rows).sum();
            assert!(lines <= SHORT_LINES_MAX, "{path} -h has {lines} lines:\n{help}");
            assert!(help.contains("see more with '--help'"), "{help}");
            assert_names_everything(&help, &path, &command);
        }
    }
}

#[test]
fn no_arguments_print_the_short_help_as_an_error() {
    let output = run("raftq", None);
    assert_eq!((output.status.code(), stderr(&output)), (Some(2), printed("raftq -h", None)));
}

#[test]
fn long_help_describes_every_option() {
    for (path, command) in all_commands() {
        let help = printed(&format!("{path} --help"), None);
        assert_names_everything(&help, &path, &command);
        assert_describes_everything(&help, &path, &command);
    }
    assert_eq!(printed("raftq help cron add", None), printed("raftq cron add --help", None));
}

#[test]
fn manual_pages_describe_every_option() {
    let dir = std::env::temp_dir().join(format!("raftq-manual-pages-{}", process::id()));
    assert!(process::Command::new(raftq_binary()).arg("man").arg(&dir).status().unwrap().success());
    for (path, command) in all_commands() {
        let page = fs::read_to_string(dir.join(path.replace(' ', "-") + ".1")).unwrap();
        assert_describes_everything(
            &page.replace("\\*(Aq", "").replace("\n.PP", ""),
            &path,
            &command,
        );
    }
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn completions_list_every_option() {
    let script = printed("raftq completions bash", None).replace("__subcmd", "");
    for (path, command) in all_commands() {
        let case = format!(" {})\n", path.replace([' ', '-'], "__"));
        let (_, rest) = script.split_once(&case).unwrap_or_else(|| panic!("no case for {path}"));
        assert_names_everything(rest.lines().next().unwrap(), &path, &command);
    }
}

/// Returns the tips of a line that is a usage error.
fn tips(line: &str) -> Vec<String> {
    let output = run(line, None);
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(2), ""), "{line}");
    stderr(&output).lines().filter(|it| it.contains("tip:")).map(String::from).collect()
}

fn assert_only_tip(line: &str, advice: &str) {
    let tips = tips(line);
    assert!(matches!(&tips[..], [tip] if tip.contains(advice)), "{line}: {tips:?}");
}

#[test]
fn common_command_mistakes_get_a_tip() {
    for (line, advice) in [
        ("raftq retry 1234abcd", "raftq dead retry ID"),
        ("raftq --json kill 1234abcd", "raftq cancel ID"),
        ("raftq rm 1234abcd", "raftq dead purge ID"),
        ("raftq jobs list", "raftq list"),
        ("raftq log 1234abcd", "raftq logs ID"),
        ("raftq log -f 1234abcd", "raftq logs ID"),
        ("raftq list --task charge", "--meta task=NAME"),
        ("raftq sumbit", "'submit'"),
    ] {
        assert_only_tip(line, advice);
    }
    for line in ["raftq cron rm nightly", "raftq worker kill w1", "raftq list --gpus 1"] {
        let tips = tips(line).concat();
        assert!(!tips.contains("raftq cancel") && !tips.contains("--need"), "{line}: {tips}");
    }
}

#[test]
fn memory_and_gpu_flags_point_to_the_resource_flag_of_their_command() {
    for (path, command) in all_commands() {
        let flags = arguments(&command).filter_map(Arg::get_long);
        for flag in flags.filter(|it| ["need", "resource"].contains(it)) {
            assert_only_tip(&format!("{path} --mem 8G"), &format!("--{flag} mem="));
            assert_only_tip(&format!("{path} --gpus=1"), &format!("--{flag} gpu="));
        }
    }
}

#[test]
fn misplaced_timeout_flag_suggests_job_timeout() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let raftq = |line: &str| node.raftq(&line.split(' ').collect::<Vec<_>>());
    let is_noted = |line: &str| {
        let output = raftq(line);
        assert_ne!(output.status.code(), Some(2), "{line}: {}", stderr(&output));
        stderr(&output).contains("use --job-timeout")
    };
    for verb in ["submit", "cron add nightly @daily", "batch open"] {
        for (line, expected) in [
            (format!("{verb} --timeout 1m -- true"), true),
            (format!("{verb} --timeout=1m -- true"), true),
            (format!("{verb} --timeout 1m --job-timeout 1h -- true"), false),
            (format!("--timeout 1m {verb} -- curl --timeout 5"), false),
        ] {
            assert_eq!(is_noted(&line), expected, "{line}");
        }
    }
    assert!(!is_noted("submit --wait --timeout 1m -- true"));
    assert!(!is_noted(&format!("get {ID} --timeout 1m")));
    let noted = raftq(&format!("submit --id {ID} --timeout 1m -- true"));
    assert_eq!((noted.status.code(), stdout(&noted)), (Some(0), format!("{ID}\n")));
}
