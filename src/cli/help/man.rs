//! Manual pages and shell completions, generated from the same definitions as `--help`.

use std::fs;
use std::io;
use std::path::Path;

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;

use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::output::Out;

/// Writes `raftq.1` and a page for each subcommand into a directory.
pub(in crate::cli) fn write_man_pages(grammar: Command, dir: &Path) -> Outcome {
    let mut grammar = grammar.disable_help_subcommand(true);
    grammar.build();
    fs::create_dir_all(dir).and_then(|()| write_pages_recursively(&grammar, dir)).map_err(
        |error| Failure::other(format!("cannot write pages to {}: {error}", dir.display())),
    )?;
    Ok(Exit::Ok)
}

/// Prints a shell's completion script.
pub(in crate::cli) fn print_completions(grammar: &Command, shell: Shell, out: &mut Out) -> Outcome {
    // The generators would include hidden subcommands, and panic on write errors.
    let mut public = Command::new("raftq")
        .version(env!("CARGO_PKG_VERSION"))
        .args(grammar.get_arguments())
        .subcommands(visible_subcommands(grammar));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut public, "raftq", &mut script);
    out.bytes(&script)?;
    out.flush().map(|()| Exit::Ok)
}

fn write_pages_recursively(verb: &Command, dir: &Path) -> io::Result<()> {
    Man::new(verb.clone()).source(concat!("raftq ", env!("CARGO_PKG_VERSION"))).generate_to(dir)?;
    visible_subcommands(verb).try_for_each(|verb| write_pages_recursively(verb, dir))
}

fn visible_subcommands(verb: &Command) -> impl Iterator<Item = &Command> {
    verb.get_subcommands().filter(|verb| !verb.is_hide_set())
}
