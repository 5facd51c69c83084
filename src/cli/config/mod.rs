//! The `config` subcommand: validates a config file and shows each value's source, without side
//! effects.

mod file;
pub(super) mod flags;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use serde::Serialize;

use crate::cli::config::file::{ConfigFile, Setting, config_key, configurable_flags};
use crate::cli::config::flags::{
    allow_any_join_value, expand_config_flag, insert_settings_into_args, parse_leniently,
    settings_not_overridden,
};
use crate::cli::node::{self, NodeArgs};
use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::worker::{self, WorkerArgs};
use crate::net::tls::{CERTIFICATE, Tls, node_id_from_certificate};
use crate::transport::plaintext::OrPlain;
use crate::types::NodeId;

const EXAMPLES: &str = "\
A config file is TOML. Its keys are the long flags of `raftq node` or `raftq worker`:
  id = 1
  listen = \"127.0.0.1:7101\"
  peers = [\"1=127.0.0.1:7101\"]
  data = \"/var/lib/raftq/data\"

Precedence, highest first: flags, environment, file, defaults. A flag replaces a whole list. Keys \
may have - or _, and paths are relative to the working directory.

Both subcommands use your permissions and environment, not the service's. With a ticket, `check` \
does not test how the values combine. `show` hides tickets, command-env and backup-then.

Examples:
  raftq config check raftq.toml
  raftq config show raftq.toml -- --slots 8";

/// The packaged config file of a node.
pub(super) const NODE_FILE: &str = "/etc/raftq/raftq.toml";

/// What `show` prints in place of a secret.
const HIDDEN: &str = "(hidden)";

/// The flags that a ticket fills in.
const TICKET_FLAGS: [&str; 3] = ["id", "listen", "peers"];

/// Options of `config`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ConfigArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: ConfigVerb,
}

/// The subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigVerb {
    /// Validate the settings without opening the data directory or a port; exit code 2 if invalid.
    Check(FileArgs),
    /// Show each effective setting and its source.
    Show(FileArgs),
}

/// Options of `config check` and `config show`.
#[derive(Clone, Debug, Args)]
pub struct FileArgs {
    /// The config file [default: /etc/raftq/raftq.toml; with --worker /etc/raftq/worker.toml].
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,

    /// The config file, as an alternative to FILE. The `node` and `worker` commands accept the same
    /// flag.
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub config: Option<PathBuf>,

    /// Treat the file as a config for `raftq worker`. This is the default if the file has the key
    /// `commands`, `exec` or `queue`.
    #[arg(long)]
    pub worker: bool,

    /// Flags that would be passed in addition to the file.
    #[arg(last = true, value_name = "FLAG")]
    pub flags: Vec<OsString>,
}

/// One row of `config show`.
#[derive(Debug, Serialize)]
struct SettingRow<'a> {
    key: &'a str,
    values: Vec<String>,
    /// `flag`, `environment`, `file` or `default`.
    source: &'static str,
    line: Option<usize>,
    variable: Option<&'a str>,
}

pub fn run(args: &ConfigArgs, grammar: Command, json: bool, out: &mut Out) -> Outcome {
    let (ConfigVerb::Check(named) | ConfigVerb::Show(named)) = &args.verb;
    let packaged = if named.worker { "/etc/raftq/worker.toml" } else { NODE_FILE };
    let path = named.file.as_deref().or(named.config.as_deref()).unwrap_or(Path::new(packaged));
    let file = ConfigFile::read(path)?;
    let is_worker =
        named.worker || ["commands", "exec", "queue"].iter().any(|key| file.has_toml_key(key));
    let name = if is_worker { "worker" } else { "node" };
    let line = [vec!["raftq".into(), name.into()], named.flags.clone()].concat();
    let (verb, given) = parse_leniently(&line, grammar.clone())
        .ok_or_else(|| Failure::usage(format!("for the flags, see raftq {name} --help")))?;
    let settings = settings_not_overridden(&file, &verb, &given)?;
    let line = insert_settings_into_args(line, 2, &settings);
    let wrong = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    let found = parse_partial_args(&line, allow_any_join_value(grammar.clone()), name, |_| true)
        .map_err(wrong)?;
    match args.verb {
        ConfigVerb::Show(_) => {
            print_settings(
                configurable_flags(&verb).map(|flag| redacted_setting_row(flag, &found, &settings)),
                json,
                out,
            )?;
        }
        ConfigVerb::Check(_) => {
            let has_ticket = raw_flag_values(&found, "join").iter().any(|value| is_ticket(value));
            let is_filled_in = |flag: &Arg| has_ticket && TICKET_FLAGS.contains(&config_key(flag));
            let grammar = if has_ticket { allow_any_join_value(grammar) } else { grammar };
            let whole = parse_partial_args(&line, grammar, name, is_filled_in).map_err(wrong)?;
            if has_ticket {
                check_certificates_if_present(&whole).map_err(wrong)?;
            } else {
                validate_args(name, &whole).map_err(wrong)?;
            }
            let file = path.display().to_string();
            if json {
                out.json(&serde_json::json!({ "file": file, "verb": name, "is_valid": true }))?;
            } else {
                out.line(&format!("{file}: valid for raftq {name}"))?;
            }
        }
    }
    out.flush().map(|()| Exit::Ok)
}

/// Returns the options that a node would get from a config file and flags. Fails for a node with a
/// ticket, whose options are complete only once it has contacted its inviter.
pub(super) fn node_args_without_ticket(
    file: Option<&Path>,
    flags: &[OsString],
    grammar: fn() -> Command,
) -> Result<NodeArgs, Failure> {
    let mut line = vec!["raftq".into(), "node".into()];
    line.extend(file.into_iter().flat_map(|file| ["--config".into(), file.into()]));
    line.extend_from_slice(flags);
    let line = expand_config_flag(line, grammar)?;
    let lenient = allow_any_join_value(grammar());
    let found = parse_partial_args(&line, lenient, "node", |_| true).map_err(Failure::usage)?;
    let joins = raw_flag_values(&found, "join");
    if joins.iter().flat_map(|it| it.split(',')).any(|it| it.starts_with('@') || is_ticket(it)) {
        return Err(Failure::usage("this node has a ticket, so it joins another node's cluster")
            .hint("Run this command on the host that has the CA"));
    }
    parse_partial_args(&line, grammar(), "node", |_| false)
        .and_then(|found| NodeArgs::from_arg_matches(&found).map_err(error_without_usage))
        .map_err(Failure::usage)
}

/// Parses a command line in which some of the required flags may be missing.
fn parse_partial_args(
    line: &[OsString],
    grammar: Command,
    name: &str,
    may_be_missing: impl Fn(&Arg) -> bool,
) -> Result<ArgMatches, String> {
    let relax = |flag: Arg| match may_be_missing(&flag) {
        true => flag.required(false),
        false => flag,
    };
    let grammar = grammar.mut_subcommand(name, |verb| verb.mut_args(relax));
    let mut all = grammar.try_get_matches_from(line).map_err(error_without_usage)?;
    Ok(all.remove_subcommand().expect("the grammar requires a subcommand").1)
}

/// Removes the usage text from an error, because the user did not type that command.
fn error_without_usage(error: clap::Error) -> String {
    let text = error.to_string();
    text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default().to_owned()
}

/// Performs the checks that clap cannot express.
fn validate_args(name: &str, found: &ArgMatches) -> Result<(), String> {
    if name == "worker" {
        let args = WorkerArgs::from_arg_matches(found).map_err(error_without_usage)?;
        return worker::validate_options(&args).map_err(|failure| failure.message);
    }
    let args = NodeArgs::from_arg_matches(found).map_err(error_without_usage)?;
    node::check_auth_options(&args)?;
    args.equipment.validation_error(args.slots).map_or(Ok(()), Err)?;
    let config = node::config(args);
    config.check()?;
    let id = found.contains_id("id").then_some(config.id);
    config.tls.as_ref().map_or(Ok(()), |dir| check_certificates(dir, id))
}

/// Loads the certificates as a starting node would. If `id` is `None`, the id is taken from the
/// certificate.
fn check_certificates(dir: &Path, id: Option<NodeId>) -> Result<(), String> {
    Tls::load(dir, id.or_else(|| node_id_from_certificate(dir)).unwrap_or_default(), OrPlain::Here)
        .map(drop)
}

/// Checks the certificates that an earlier start fetched with a ticket. Missing certificates are
/// not fetched, because that would use up the ticket.
fn check_certificates_if_present(found: &ArgMatches) -> Result<(), String> {
    let beside_data = |data: String| {
        let mut dir = Path::new(&data).components().collect::<PathBuf>().into_os_string();
        dir.push("-tls");
        PathBuf::from(dir)
    };
    let named = raw_flag_values(found, "tls").pop().map(PathBuf::from);
    let dir = named.or_else(|| raw_flag_values(found, "data").pop().map(beside_data));
    let dir = dir.filter(|dir| dir.join(CERTIFICATE).exists());
    dir.map_or(Ok(()), |dir| check_certificates(&dir, None))
}

#[cfg(feature = "tls")]
fn is_ticket(value: &str) -> bool {
    value.split(',').any(|item| node::join::read_ticket(item).is_ok())
}

#[cfg(not(feature = "tls"))]
fn is_ticket(_value: &str) -> bool {
    false
}

fn raw_flag_values(found: &ArgMatches, id: &str) -> Vec<String> {
    let raw = found.try_get_raw(id).ok().flatten().into_iter().flatten();
    raw.map(|value| value.to_string_lossy().into_owned()).collect()
}

fn redacted_setting_row<'a>(
    flag: &'a Arg,
    found: &ArgMatches,
    settings: &[Setting<'_>],
) -> SettingRow<'a> {
    let (key, id) = (config_key(flag), flag.get_id().as_str());
    let line = settings.iter().find(|it| it.flag == flag).map(|it| it.line);
    let (source, variable) = match (line, found.value_source(id)) {
        (Some(_), _) => ("file", None),
        (None, Some(ValueSource::CommandLine)) => ("flag", None),
        (None, Some(ValueSource::EnvVariable)) => {
            ("environment", flag.get_env().and_then(|name| name.to_str()))
        }
        (None, _) => ("default", None),
    };
    let values =
        raw_flag_values(found, id).into_iter().map(|value| redact_secret(key, value)).collect();
    SettingRow { key, values, source, line, variable }
}

/// Hides secrets, because the output of `show` ends up in bug reports.
fn redact_secret(key: &str, value: String) -> String {
    match (key, value.split_once('=')) {
        ("command-env", Some((name, _))) => format!("{name}={HIDDEN}"),
        ("backup-then", _) => HIDDEN.into(),
        ("join", _) if !value.starts_with('@') && is_ticket(&value) => HIDDEN.into(),
        _ => value,
    }
}

fn print_settings<'a>(
    mut rows: impl Iterator<Item = SettingRow<'a>>,
    json: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    if json {
        return rows.try_for_each(|row| out.json(&row));
    }
    let mut table = Table::new(&["KEY", "FROM", "VALUE"].map(Column::Left));
    for SettingRow { key, values, source, line, variable } in rows {
        let from = match (line, variable) {
            (Some(line), _) => format!("{source}, line {line}"),
            (None, Some(variable)) => format!("{source}, {variable}"),
            (None, None) => source.into(),
        };
        table.row(vec![key.into(), from, values.join(" ")]);
    }
    table.write(out, true)
}
