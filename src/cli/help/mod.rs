//! The top-level `--help`: subcommands by task, examples and exit codes. Also `--version`.

pub(super) mod man;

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

/// Lists the subcommands under headings, which clap cannot do. Subcommands that are in no group
/// come last.
pub(super) fn grouped(command: Command, groups: &[(&str, &[&str])]) -> Command {
    let visible = || command.get_subcommands().filter(|it| !it.is_hide_set());
    let is_grouped = |name: &str| groups.iter().any(|(_, names)| names.contains(&name));
    let others: Vec<&str> = visible().map(Command::get_name).filter(|it| !is_grouped(it)).collect();
    let style = command.get_styles().get_header();
    let width = visible().map(|it| it.get_name().len()).max().unwrap_or_default();
    let mut listing = String::new();
    for (heading, names) in groups.iter().copied().chain([("Other", others.as_slice())]) {
        let members = names.iter().filter_map(|name| command.find_subcommand(name));
        let rows: String = members.map(|it| row(it, width)).collect();
        if !rows.is_empty() {
            listing += &format!("{style}{heading}:{style:#}\n{rows}\n");
        }
    }
    let options = format!("{style}Options:{style:#}\n{{options}}");
    let head = "{about-with-newline}\n{usage-heading} {usage}";
    command.help_template(format!("{head}\n\n{listing}{options}{{after-help}}"))
}

fn row(subcommand: &Command, width: usize) -> String {
    let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
    format!("  {:<width$}  {about}\n", subcommand.get_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_subcommand_is_separated_from_its_summary() {
        let subcommands = ["get", "retry-after"].map(|name| Command::new(name).about("Summary"));
        let mut command = grouped(Command::new("raftq").subcommands(subcommands), &[]);
        let help = command.render_help().to_string();
        assert!(help.contains("  get          Summary\n  retry-after  Summary\n"), "{help}");
    }
}
