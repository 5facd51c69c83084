//! The layout of `-h` and `--help`, the top-level help text, and `--version`.

mod hints;
pub(super) mod man;
mod short;

use std::ffi::OsString;
use std::sync::LazyLock;

use clap::Command;

use crate::types::Level;

/// Follows `raftq` in `--version`. Scripts read the version as the second word of the only line.
pub(super) static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (highest level {})", env!("CARGO_PKG_VERSION"), Level::NEWEST));

pub(super) const EXAMPLES: &str = "\
Examples:
  raftq dev                                start one node for development
  scripts/cluster.sh 5                     start five nodes on this host
  raftq run -- echo hello                  run a command as if it ran here
  raftq submit -- sh -c 'sleep 5; date'    submit a job and print its id
  raftq get ID                             show its status and output
  raftq logs -f ID                         follow its output
  raftq why ID                             explain what it is waiting for
  raftq list --status running
  raftq dead list                          list failed jobs
  raftq queue pause mail                   start no more jobs of that queue
  raftq cron add tidy '@hourly' -- ./tidy  run a command every hour
  raftq cluster status                     show the leader and the nodes

Exit codes:
  0 success        3 no such job               6 outcome unknown: check, or retry
  1 failure        4 no leader or no response  7 permission denied
  2 invalid usage  5 the cluster is unhealthy  8 the awaited job failed
  9 the node's data needs a newer raftq
 10 the node was removed from its cluster, or replaced

If several jobs have different results, the exit code is the first that applies in the order 6, 7, \
4, 2, 3, 1, 8. If writing to stdout fails, the exit code is 1. A closed pipe is not an error for \
commands that only display data (raftq list | head).";

const SHORT_EXAMPLES: &str = "\
Examples:
  raftq dev                              start one node for development
  raftq run -- echo hello                run a command as if it ran here
  raftq submit -- sh -c 'sleep 5; date'  submit a job and print its id
  raftq logs -f ID                       follow its output
  raftq dead retry ID                    run it again if it has failed

For the common options of a command: raftq COMMAND -h
For all commands and the exit codes: raftq --help";

/// The headings of `--help`, each with its subcommands.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Jobs",
        &[
            "submit", "run", "get", "status", "list", "wait", "cancel", "run-now", "update",
            "send", "logs", "result", "inputs", "show", "why", "dead", "workflow",
        ],
    ),
    ("Queues and schedules", &["queue", "cron", "batch"]),
    (
        "Workers",
        &[
            "worker",
            "workers",
            "step",
            "cursor",
            "sleep",
            "wait-for",
            "call",
            "progress",
            "retry-after",
        ],
    ),
    ("Monitoring", &["top", "watch", "health", "log"]),
    ("Cluster", &["node", "cluster", "config", "backup", "doctor", "recover"]),
    ("Access", &["token", "auth", "cert"]),
    ("Development and testing", &["dev", "bench", "sim"]),
];

/// The same for `-h`, which only names the other subcommands.
const COMMON_GROUPS: [(&str, &[&str]); 3] = [
    ("Jobs", &["submit", "run", "list", "get", "logs", "why", "wait", "cancel", "dead"]),
    ("Queues and workers", &["queue", "cron", "worker", "top"]),
    ("Cluster", &["dev", "node", "cluster", "backup", "token"]),
];

/// Improves the error with which `grammar` rejected `args`. Clap also returns the help as an error.
/// The line is parsed again, so that a valid command does not pay for the layout of the help.
pub(super) fn improve_parse_error(
    error: clap::Error,
    args: &[OsString],
    grammar: Command,
) -> clap::Error {
    let mut grammar = short::shorten_help(group_subcommands(grammar), "raftq");
    let mut error = grammar.try_get_matches_from_mut(args).err().unwrap_or(error);
    hints::replace_clap_tips(&mut error, args, &grammar);
    error
}

/// Lists the subcommands under headings, which clap cannot do.
fn group_subcommands(command: Command) -> Command {
    let (common, all) =
        (format_subcommands(&command, &COMMON_GROUPS), format_subcommands(&command, &GROUPS));
    let style = command.get_styles().get_header();
    let options = format!("{style}Options:{style:#}\n{{options}}");
    let head = "{about-with-newline}\n{usage-heading} {usage}";
    command
        .help_template(format!("{head}\n\n{{before-help}}{options}{{after-help}}"))
        .before_help(common)
        .before_long_help(all)
        .after_help(SHORT_EXAMPLES)
        .after_long_help(EXAMPLES)
}

/// Subcommands that are in no group come last, without their summaries.
fn format_subcommands(command: &Command, groups: &[(&str, &[&str])]) -> String {
    let visible = command.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
    let (listed, others): (Vec<&str>, Vec<&str>) =
        visible.partition(|name| groups.iter().any(|(_, names)| names.contains(name)));
    let style = command.get_styles().get_header();
    let width = listed.iter().map(|name| name.len()).max().unwrap_or_default();
    let mut listing = String::new();
    for (heading, names) in groups {
        let members = names.iter().filter_map(|name| command.find_subcommand(name));
        let rows: String = members.map(|it| format_subcommand_row(it, width)).collect();
        listing += &format!("{style}{heading}:{style:#}\n{rows}\n");
    }
    if !others.is_empty() {
        listing += &format!("{style}Other:{style:#}\n  {}", others.join(", "));
    }
    listing.trim_end().to_owned()
}

fn format_subcommand_row(subcommand: &Command, width: usize) -> String {
    let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
    format!("  {:<width$}  {about}\n", subcommand.get_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_subcommand_is_separated_from_its_summary() {
        let subcommands = ["get", "retry-after"].map(|name| Command::new(name).about("Summary"));
        let command = Command::new("raftq").subcommands(subcommands);
        let help = format_subcommands(&command, &[("Jobs", &["get", "retry-after"])]);
        assert!(help.ends_with("  get          Summary\n  retry-after  Summary"), "{help}");
    }
}
