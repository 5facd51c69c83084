//! Runs a real cluster under scheduled faults, records the responses to clients, and checks that
//! history. `scripts/faults/nemesis.sh` starts this binary.

#![expect(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "a program for tests: it watches the real clock and talks to people"
)]

mod args;
mod clients;
mod cluster;
mod faults;
mod finish;
mod kills;
mod loopback;
mod members;
mod net;
mod netns;
mod plan;
mod proxy;
mod record;
mod report;
mod run;
mod stage;
mod svg;
mod verify;
mod watch;
mod workers;

use std::process::ExitCode;

use crate::args::Args;

/// Runs as a node with a seeded bug, if the environment requests that.
#[cfg(debug_assertions)]
fn planted() -> Option<ExitCode> {
    use raftq::seeded_bugs::{Bug, plant};
    let name = std::env::var(cluster::PLANTED).ok()?;
    plant(Bug::ALL.into_iter().find(|bug| bug.name() == name));
    Some(raftq::cli::run::main(std::env::args_os()))
}

#[cfg(not(debug_assertions))]
fn planted() -> Option<ExitCode> {
    None
}

fn main() -> ExitCode {
    if let Some(code) = planted() {
        return code;
    }
    let args = match Args::parse(std::env::args().skip(1)) {
        Ok(args) => args,
        Err(text) => {
            eprintln!("{text}");
            return ExitCode::from(2);
        }
    };
    let done = match args.kill9 {
        Some(cycles) => kills::run(&args, cycles),
        None if args.members => members::run(&args),
        None => run::run(&args),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(why) => {
            eprintln!("nemesis: {why}");
            ExitCode::from(3)
        }
    }
}
