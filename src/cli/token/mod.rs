//! The `token` and `auth` subcommands: manage tokens, and whether local users need one.

pub(super) mod owners;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::session::Session;
use crate::client::error::Error;
use crate::clock;
use crate::format::display::moment;
use crate::format::values;
use crate::jobs::access::{
    KeyChange, NewToken, QueuePattern, Right, Role, Secret, TokenId, TokenView,
};
use crate::jobs::token_format;
use crate::transport::secret_file;
use crate::types::Millis;
use crate::wire::message::Code;

const EXAMPLES: &str = "\
Examples:
  raftq token add alice --commands         alice may submit commands, see all jobs and cancel them
  raftq token add web --queue 'mail.*'     payloads for these queues only
  raftq token add mailer --role worker --queue mail
  raftq token list
  raftq token revoke k7qm2xpa              also closes its open connections

To use a token, put it in ~/.config/raftq/token (chmod 600) or in RAFTQ_TOKEN.";

/// Options of `token`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TokenArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: TokenVerb,
}

/// The subcommands of `token`.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenVerb {
    /// Create a token and print it (it cannot be shown again).
    Add(AddArgs),
    /// List the tokens, without their secrets.
    List,
    /// Revoke tokens.
    Revoke {
        /// The ids of the tokens, as `token list` shows them.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<TokenId>,
    },
    /// Show what each role may do.
    Roles,
}

/// Options of `token add`.
#[derive(Clone, Debug, Args)]
pub struct AddArgs {
    /// The holder's name, which is recorded in the log with the holder's actions.
    #[arg(value_name = "NAME")]
    pub name: String,

    /// The role: reader, submitter, worker or admin (see `token roles`).
    #[arg(long, value_name = "ROLE", default_value = "submitter")]
    pub role: Role,

    /// Restrict the token to this queue, or to a prefix that ends in * (repeatable).
    ///
    /// Such a token cannot use the web pages, nc, /metrics, or the lists of queues and crons. It
    /// must name a queue or a batch to list jobs.
    #[arg(long = "queue", value_name = "QUEUE")]
    pub queues: Vec<QueuePattern>,

    /// Also allow submitting commands, which amounts to shell access as a node's user.
    ///
    /// Without this flag, the token also cannot cancel, retry, update, run or replace a command, or
    /// close its batch.
    #[arg(long)]
    pub commands: bool,

    /// How long the token is valid, such as 90d [default: until revoked].
    #[arg(long, value_name = "DUR", value_parser = values::duration, allow_hyphen_values = true)]
    pub expires: Option<Duration>,

    /// Add the token in this file, unless the cluster has it; exit code 7 if it was revoked. The
    /// Debian package uses this, because a restored cluster can lack its worker's token.
    #[arg(long, value_name = "FILE", hide = true)]
    pub reuse: Option<PathBuf>,
}

impl TokenArgs {
    /// Returns whether the subcommand is read-only.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        matches!(self.verb, TokenVerb::List | TokenVerb::Roles)
    }
}

/// A new token, as `--json` shows it.
#[derive(Serialize)]
struct AddedShape<'a> {
    id: TokenId,
    token: &'a str,
}

/// A token in a list, as `--json` shows it.
#[derive(Serialize)]
struct TokenShape<'a> {
    id: TokenId,
    name: &'a str,
    role: Role,
    queues: &'a [QueuePattern],
    commands: bool,
    expires: Option<String>,
    created: String,
}

pub fn run(args: &TokenArgs, session: &Session, out: &mut Out) -> Outcome {
    match &args.verb {
        TokenVerb::Add(args) => match &args.reuse {
            Some(file) => add_token_again(args, file, session),
            None => add_token(args, session, out),
        },
        TokenVerb::List => list_tokens(session, out),
        TokenVerb::Revoke { ids } => {
            for id in ids {
                session.change_keys(KeyChange::Revoke(*id))?;
                narrate(&format!("raftq: token {id} is revoked"));
            }
            Ok(Exit::Ok)
        }
        TokenVerb::Roles => print_roles(out),
    }
}

fn add_token(args: &AddArgs, session: &Session, out: &mut Out) -> Outcome {
    let mut random = [0; 256];
    let drawn = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut random));
    drawn.map_err(|error| Failure::other(format!("cannot read /dev/urandom: {error}")))?;
    let mut bytes = random.into_iter();
    let token = token_format::make(|| bytes.next().unwrap_or_default());
    if bytes.len() == 0 {
        return Err(Failure::other("too little randomness in /dev/urandom"));
    }
    let new = describe_token(args, &token)?;
    let id = new.id;
    session.change_keys(KeyChange::Add(Box::new(new)))?;
    if session.json() {
        out.json(&AddedShape { id, token: token.expose() })?;
    } else {
        narrate(&format!(
            "raftq: created a token for {}; it is shown only once. Put it in ~/.config/raftq/token \
             (chmod 600) or RAFTQ_TOKEN",
            args.name
        ));
        out.line(token.expose())?;
    }
    out.flush().map(|()| Exit::Ok)
}

fn add_token_again(args: &AddArgs, file: &Path, session: &Session) -> Outcome {
    let bytes = secret_file::read(file).map_err(|error| Failure::at_path(file, error))?;
    let token = Secret::new(String::from_utf8_lossy(&bytes).trim());
    if let Some(fault) = token_format::fault(&token) {
        return Err(Failure::at_path(file, fault));
    }
    let new = describe_token(args, &token)?;
    let id = new.id;
    if session.tokens()?.1.iter().any(|known| known.id == id) {
        return Ok(Exit::Ok);
    }
    match session.client().change_keys(KeyChange::Add(Box::new(new))) {
        Err(Error::Refused { refusal, .. }) if refusal.code == Code::AlreadyExists => {
            Err(Failure::new(Exit::Denied, format!("token {id} was revoked"))
                .hint(format!("For a new token, delete {}", file.display())))
        }
        added => session.told(added, Effect::Writes).map(|()| Exit::Ok),
    }
}

/// Returns what the cluster stores about a token.
fn describe_token(args: &AddArgs, token: &Secret) -> Result<NewToken, Failure> {
    let id = token_format::id(token).ok_or_else(|| Failure::other("cannot create a token"))?;
    let expires_ms =
        args.expires.map(|time| Millis(clock::wall().0.saturating_add(values::whole_ms(time))));
    let new = NewToken {
        id,
        digest: token_format::digest(token).into(),
        name: args.name.clone(),
        role: args.role,
        queues: args.queues.clone(),
        commands: args.commands,
        expires_ms,
    };
    new.fault().map_or(Ok(new), |fault| Err(Failure::usage(fault)))
}

fn list_tokens(session: &Session, out: &mut Out) -> Outcome {
    let (_, tokens) = session.tokens()?;
    if session.json() {
        for TokenView { id, name, role, queues, commands, expires_ms, created_ms } in &tokens {
            let expires = expires_ms.map(moment);
            let (id, role, commands, created) = (*id, *role, *commands, moment(*created_ms));
            out.json(&TokenShape { id, name, role, queues, commands, expires, created })?;
        }
        return out.flush().map(|()| Exit::Ok);
    }
    let heads = ["ID", "NAME", "ROLE", "QUEUES", "COMMANDS", "EXPIRES", "ADDED"];
    let mut table = Table::new(&heads.map(Column::Left));
    for token in tokens {
        let queues: Vec<&str> = token.queues.iter().map(QueuePattern::as_str).collect();
        let may = token.commands || token.role == Role::Admin;
        table.row(vec![
            token.id.to_string(),
            token.name,
            token.role.as_str().into(),
            if queues.is_empty() { "all".into() } else { queues.join(",") },
            if may { "yes" } else { "no" }.into(),
            token.expires_ms.map(moment).unwrap_or_default(),
            moment(token.created_ms),
        ]);
    }
    table.write(out, true)?;
    out.flush().map(|()| Exit::Ok)
}

/// Prints the permissions of each role, from the table that enforces them.
fn print_roles(out: &mut Out) -> Outcome {
    let heads = Role::ALL.map(|role| Column::Left(role.as_str()));
    let mut table = Table::new(&[&[Column::Left("MAY")][..], &heads].concat());
    for right in Right::ALL {
        let mut row = vec![right.in_words().to_owned()];
        row.extend(Role::ALL.map(|role| if role.has(right) { "yes" } else { "" }.to_owned()));
        table.row(row);
    }
    table.write(out, true)?;
    out.flush().map(|()| Exit::Ok)
}

/// What `auth` shows with `--json`.
#[derive(Serialize)]
struct AuthShape {
    required: bool,
    tokens: usize,
}

fn auth(required: Option<bool>, session: &Session, out: &mut Out) -> Outcome {
    if let Some(required) = required {
        session.change_keys(KeyChange::Required(required))?;
    }
    let (required, tokens) = session.tokens()?;
    if session.json() {
        out.json(&AuthShape { required, tokens: tokens.len() })?;
    } else {
        out.line(match required {
            true => "on: local users need a token, except for root and the node's own user",
            false => "off: every user of a node's host has full access",
        })?;
    }
    out.flush().map(|()| Exit::Ok)
}
