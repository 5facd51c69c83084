//! Subcommands for packages, service managers and containers. They need neither a leader nor a
//! token.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Command, Subcommand};
use clap_complete::Shell;

use crate::cli::config::{self, ConfigArgs};
use crate::cli::help::man;
use crate::cli::support::addresses::Target;
use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::output::Out;
use crate::client::http::one_request;
use crate::node::container;

/// How long `health` waits for a node, unless `--timeout` is given.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The service subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum ServiceVerb {
    /// Check a config file, or show where each setting comes from.
    Config(ConfigArgs),
    /// Check that a node or worker is working, with or without a leader.
    ///
    /// Requests /healthz from each node in --addrs, and exits with 0 or 1, as container health
    /// checks require. To check whether a node can serve requests, use raftq cluster ready.
    ///
    /// In a container that runs a worker, checks that worker instead, unless --addrs is on the
    /// command line.
    Health,
    /// Write the manual pages.
    #[command(hide = true)]
    Man {
        /// The output directory, created if missing.
        dir: PathBuf,
    },
    /// Print the completions for a shell.
    #[command(hide = true)]
    Completions {
        /// The shell.
        shell: Shell,
    },
}

pub(super) fn run(
    verb: &ServiceVerb,
    grammar: Command,
    target: impl FnOnce() -> Result<Target, Failure>,
    timeout: Option<Duration>,
    json: bool,
) -> Outcome {
    let out = &mut Out::stdout();
    let shown = match verb {
        ServiceVerb::Health => {
            return run_health_check(target, timeout.unwrap_or(REQUEST_TIMEOUT), json, out);
        }
        ServiceVerb::Config(args) => config::run(args, grammar, json, out),
        ServiceVerb::Man { dir } => man::write_man_pages(grammar, dir),
        ServiceVerb::Completions { shell } => man::print_completions(&grammar, *shell, out),
    };
    shown.or_else(|failure| if failure.is_unread { Ok(Exit::Ok) } else { Err(failure) })
}

fn run_health_check(
    target: impl FnOnce() -> Result<Target, Failure>,
    patience: Duration,
    json: bool,
    out: &mut Out,
) -> Outcome {
    // A worker's container may set `RAFTQ_ADDRS` for the worker.
    let names_nodes = std::env::args_os().any(|it| it.as_encoded_bytes().starts_with(b"--addrs"));
    let worker = if names_nodes { None } else { container::probe_worker_health(patience) };
    let addrs = if worker.is_some() { Vec::new() } else { target()?.addrs };
    let worker = worker.map(|health| match health {
        Ok(()) => ("worker", true, "ok".to_owned()),
        Err(why) => ("worker", false, why),
    });
    // A node with TLS also serves this one path in plaintext.
    let nodes =
        addrs.iter().map(|addr| match one_request::ask(addr, "/healthz", None, None, patience) {
            Ok((status, text)) => (addr.as_str(), status == 200, text),
            Err(why) => (addr.as_str(), false, why),
        });
    let mut exit = Exit::Ok;
    for (addr, is_healthy, text) in nodes.chain(worker) {
        let text = text.lines().next().unwrap_or_default();
        if json {
            out.json(&serde_json::json!({ "addr": addr, "is_healthy": is_healthy, "text": text }))?;
        } else {
            out.line(&format!("{addr}  {}", text.escape_debug()))?;
        }
        if !is_healthy {
            exit = Exit::Failure;
        }
    }
    out.flush().map(|()| exit)
}
