//! Subcommands for packages, service managers and containers. They need neither a leader nor a
//! token.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Command, Subcommand};
use clap_complete::Shell;

use crate::cli::config::{self, ConfigArgs};
use crate::cli::man;
use crate::cli::support::addresses::Target;
use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::output::Out;
use crate::client::http::one_request;

/// How long `health` waits for a node, unless `--timeout` is given.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The service subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum ServiceVerb {
    /// Check a config file, or show where each setting comes from.
    Config(ConfigArgs),
    /// Check that a node's process is working, with or without a leader.
    ///
    /// Requests /healthz from each node in --addrs, and exits with 0 or 1, as container health
    /// checks require. To check whether a node can serve requests, use raftq cluster ready.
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
            return health(&target()?, timeout.unwrap_or(REQUEST_TIMEOUT), json, out);
        }
        ServiceVerb::Config(args) => config::run(args, grammar, json, out),
        ServiceVerb::Man { dir } => man::pages(grammar, dir),
        ServiceVerb::Completions { shell } => man::completions(&grammar, *shell, out),
    };
    shown.or_else(|failure| if failure.is_unread { Ok(Exit::Ok) } else { Err(failure) })
}

fn health(target: &Target, patience: Duration, json: bool, out: &mut Out) -> Outcome {
    let mut exit = Exit::Ok;
    for addr in &target.addrs {
        // A node with TLS also serves this one path in plaintext.
        let (is_healthy, text) = match one_request::ask(addr, "/healthz", None, None, patience) {
            Ok((status, text)) => (status == 200, text),
            Err(why) => (false, why),
        };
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
