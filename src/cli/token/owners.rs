//! The `auth owners` subcommand: shows or sets whether new commands get an owner.

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::cli::token::{self};
use crate::clock;
use crate::jobs::access::Role;
use crate::wire::health::kinds;
use crate::wire::message::Request;

/// Options of `auth`.
#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct AuthArgs {
    #[command(subcommand)]
    verb: Option<AuthCommand>,
}

#[derive(Clone, Copy, Debug, Subcommand)]
enum AuthCommand {
    /// Require a token from local users other than root and the node's own user.
    ///
    /// A node with --insecure still admits other hosts, unless it also has --require-token.
    On,
    /// Give every user of a node's host full access without a token.
    Off,
    /// Show or set whether new commands get an owner.
    ///
    /// The owner is the name of the submitter's token. Only the owner or an admin can change such a
    /// command or read the values of its variables, and owners share each queue evenly. Everybody
    /// can still read its output. Existing jobs keep their owners, or stay without one.
    Owners {
        /// The new setting.
        #[arg(value_name = "on|off", hide_possible_values = true)]
        switch: Option<Switch>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

impl AuthArgs {
    pub(in crate::cli) fn is_read_only(&self) -> bool {
        matches!(self.verb, None | Some(AuthCommand::Owners { switch: None }))
    }
}

#[derive(Serialize)]
struct OwnersShape {
    owners: bool,
}

pub(in crate::cli) fn run_auth(args: &AuthArgs, session: &Session, out: &mut Out) -> Outcome {
    match args.verb {
        None => token::auth(None, session, out),
        Some(AuthCommand::On) => token::auth(Some(true), session, out),
        Some(AuthCommand::Off) => token::auth(Some(false), session, out),
        Some(AuthCommand::Owners { switch }) => run_owners(switch, session, out),
    }
}

fn run_owners(switch: Option<Switch>, session: &Session, out: &mut Out) -> Outcome {
    let enabled = match switch {
        Some(switch) => {
            let enabled = switch == Switch::On;
            session.told(session.call(Request::SetOwners { enabled }), Effect::Writes)?;
            enabled
        }
        None => session.fetch_owner_settings()?.enabled,
    };
    match (session.json(), enabled) {
        (true, owners) => out.json(&OwnersShape { owners })?,
        (false, true) => out.line("on: only its owner or an admin can change a new command")?,
        (false, false) => out.line("off: new commands have no owner")?,
    }
    out.flush()?;
    if switch == Some(Switch::On)
        && let Err(failure) = print_ownership_warnings(session)
    {
        narrate(&format!("raftq: warning: cannot check the tokens and nodes: {}", failure.message));
    }
    Ok(Exit::Ok)
}

/// Lists the tokens that become logins, and warns of ways in which a user can act as an admin.
fn print_ownership_warnings(session: &Session) -> Result<(), Failure> {
    let ((is_token_required, mut tokens), now) = (session.tokens()?, clock::wall());
    tokens.retain(|it| it.commands && it.role == Role::Submitter);
    tokens.retain(|it| it.expires_ms.is_none_or(|end| end > now));
    if !tokens.is_empty() {
        narrate(
            "raftq: under --run-as-owner, each of these tokens is a login to its name's account:",
        );
    }
    tokens.iter().for_each(|token| narrate(&format!("  {}  {}", token.id, token.name)));
    if !is_token_required {
        narrate("raftq: warning: every user of a node's host is an admin until: raftq auth on");
    }
    let findings = session.fetch_health(None)?.findings;
    for finding in findings.iter().filter(|it| it.kind == kinds::COMMANDS_ARE_ADMINS) {
        narrate(&format!("raftq: warning: {finding}"));
    }
    Ok(())
}
