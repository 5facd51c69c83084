//! `worker --commands`: runs command jobs on a host that is not a node.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use futures::future::BoxFuture;
use rustix::process::geteuid;

use crate::cli::support::credentials;
use crate::cli::support::exit::Failure;
use crate::cli::worker::exec::ExecHost;
use crate::client::client::Client;
use crate::client::error::Error;
use crate::jobs::job::Verdict;
use crate::jobs::job::owners::CommandAccount;
use crate::net::auth::job_token::{ADDR_VARIABLE, AttemptId, JobTokens, TOKEN_VARIABLE};
use crate::node::file_limit;
use crate::types::WorkerId;
use crate::wire::message::{Reply, Request};
use crate::worker::equipment::WorkerSetup;
use crate::worker::guard::check_run_as;
use crate::worker::guard::environment::CommandDefaults;
use crate::worker::guard_link::FromGuard;
use crate::worker::guard_protocol::{Event, Start};
use crate::worker::job_endpoint::{JobEndpoint, Tokens};
use crate::worker::owner_accounts;
use crate::worker::runner::{Config, Host, Runner};
use crate::worker::user::User;
use crate::worker::working_directory;

/// The id and the long name of `--commands`.
pub(super) const FLAG: &str = "commands";

const ENV_CA: &str = "RAFTQ_CA";
const ENV_CERT: &str = "RAFTQ_CERT";
const ENV_TOKEN: &str = "RAFTQ_TOKEN";

/// Maximum length of the host name in a default name. The rest is for a suffix.
const HOST_NAME_CHARS_MAX: usize = 50;

/// [`CommandFlags`] as a part of `worker`. Clap's derive cannot tell a typed flag from a variable.
#[derive(Clone, Debug, Default)]
pub(super) struct CommandOptions {
    flags: CommandFlags,
    /// The first of the flags that is on the command line. A variable such as `RAFTQ_COMMAND_DIR`
    /// does not count, because it may be meant for a node.
    first_given_flag: Option<String>,
}

impl CommandOptions {
    /// Returns the flags, or an error if one of them was typed without `--commands`.
    pub(super) fn validated_flags(&self) -> Result<&CommandFlags, Failure> {
        match &self.first_given_flag {
            Some(flag) if !self.flags.commands => Err(Failure::usage(format!(
                "--{flag} applies only to command jobs: add --commands, or remove --{flag}"
            ))),
            Some(_) | None => Ok(&self.flags),
        }
    }
}

impl Args for CommandOptions {
    fn augment_args(command: Command) -> Command {
        command.args(CommandFlags::clap_args())
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for CommandOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_typed = |arg: &&Arg| {
            matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        let first_given_flag =
            CommandFlags::clap_args().iter().find(is_typed).and_then(Arg::get_long).map(Into::into);
        Ok(Self { flags: CommandFlags::from_arg_matches(matches)?, first_given_flag })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

/// The options of `worker` that only a command worker has.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct CommandFlags {
    /// Run command jobs, as a node does: from all queues, unless --queue names some.
    #[arg(long)]
    pub(super) commands: bool,

    /// Run only jobs that ask for one of this worker's tags or resources.
    ///
    /// A job with --need mem qualifies if the worker declares mem. A job with only --slots does
    /// not.
    #[arg(long)]
    pub(super) dedicated: bool,

    /// Run commands as this user, so that they cannot read the worker's token. The worker must run
    /// as root, with CAP_CHOWN, CAP_KILL, CAP_SETGID and CAP_SETUID.
    #[arg(long, value_name = "USER")]
    run_as: Option<User>,

    /// Run each command as its owner, whose account must be in this Unix group (see `raftq auth
    /// owners`).
    ///
    /// The account has the owner's name and a uid of at least 1000, or the attempt fails. Commands
    /// without an owner use --run-as, which is required. So do those of an admin, unless they are
    /// submitted with --owner. Every admin can therefore act as every member of the group.
    #[arg(long, value_name = "UNIXGROUP")]
    pub(super) run_as_owner: Option<String>,

    #[command(flatten)]
    defaults: CommandDefaults,
}

impl CommandFlags {
    /// Returns the flags, with a node's help texts reworded for a worker.
    fn clap_args() -> Vec<Arg> {
        let all = Self::augment_args(Command::new("worker"));
        let reword = |arg: &Arg| {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            let arg = arg.clone().help(help.replace("node's", "worker's"));
            arg.help_heading("Command jobs")
        };
        all.get_arguments().map(reword).collect()
    }

    /// Returns an error message if commands cannot run with these options. `dirs` are `--data` and
    /// `--output-dir`.
    pub(super) fn validation_error(&self, dirs: [Option<&Path>; 2]) -> Option<String> {
        if let Some(group) = &self.run_as_owner
            && let Err(why) = owner_accounts::check_run_as_owner(group, self.run_as.as_ref(), dirs)
        {
            return Some(why);
        }
        let is_credential = |name: &str| name == ENV_CERT || name.starts_with(ENV_TOKEN);
        let mut copied = self.defaults.command_env.iter().filter(|it| it.value.is_none());
        if let Some(name) = copied.find(|it| is_credential(&it.name)).map(|it| &it.name) {
            return Some(format!(
                "--command-env {name} would give commands the worker's own credential: create \
                 another for them, and use --command-env {name}=VALUE"
            ));
        }
        let run_as = self.run_as_user_if_different().and_then(|user| {
            let why = match geteuid().is_root() {
                true => check_run_as(user).err()?.replace("the node", "the worker"),
                false => "only root can run commands as another user. Start the worker as root, \
                          or as that user"
                    .into(),
            };
            Some(format!("--run-as {user}: {why}"))
        });
        run_as.or_else(|| self.defaults.fault())
    }

    /// Returns `--command-dir`, if this is a command worker.
    pub(super) fn default_working_dir(&self) -> Option<&Path> {
        self.defaults.command_dir.as_deref().filter(|_| self.commands)
    }

    pub(super) fn command_account(&self) -> CommandAccount {
        owner_accounts::command_account(self.run_as.as_ref(), self.run_as_owner.as_deref())
    }

    /// Returns the user that runs commands, unless the worker runs as the same user.
    fn run_as_user_if_different(&self) -> Option<&User> {
        self.run_as.as_ref().filter(|user| user.uid() != geteuid().as_raw())
    }

    /// Returns the guard's arguments, apart from the nodes' addresses.
    fn guard_args(&self) -> Vec<String> {
        let mut args = Vec::new();
        match (self.run_as_user_if_different(), ca_file()) {
            (Some(user), ca) => {
                args.extend(["--run-as".into(), user.uid().to_string()]);
                let ca = ca.filter(|_| self.run_as_owner.is_some());
                args.extend(ca.as_deref().and_then(owner_accounts::ca_flag_if_world_readable));
            }
            // A command that has a token of its own also needs the CA, which is not secret.
            (None, Some(ca)) => args.push(format!("--command-env={ENV_CA}={}", ca.display())),
            (None, None) => {}
        }
        // The guard hides the worker's token from an inherited environment, but not this variable.
        if env::var_os(ENV_CERT).is_some() {
            args.push(format!("--command-env={ENV_CERT}="));
        }
        args.extend(self.defaults.flags());
        file_limit::raise_open_file_limit();
        if let Some(files) = file_limit::original_limit() {
            args.extend(["--open-files".into(), files.to_string()]);
        }
        args
    }
}

/// Returns the file of the CA that this process trusts, if any.
fn ca_file() -> Option<PathBuf> {
    let named = env::var_os(ENV_CA).map(PathBuf::from);
    let file = named.or_else(|| credentials::setting(credentials::KNOWN))?;
    std::path::absolute(file).ok().filter(|file| file.is_file())
}

/// Returns the name of a worker without `--name`. A worker with a data directory needs the same
/// name after a restart. Other workers get a random suffix, so that several can share a host.
pub(super) fn default_name(is_stable: bool) -> WorkerId {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    worker_name_for_host(&host, (!is_stable).then(|| fastrand::u32(..)))
}

fn worker_name_for_host(host: &str, suffix: Option<u32>) -> WorkerId {
    let is_allowed = |mark: &char| mark.is_ascii_alphanumeric() || "._-".contains(*mark);
    let host: String = host.chars().filter(is_allowed).take(HOST_NAME_CHARS_MAX).collect();
    let host = if host.is_empty() { "worker".into() } else { host };
    let valid = |name: &str| WorkerId::new(name).expect("a short name of allowed characters");
    let name = valid(&suffix.map_or_else(|| host.clone(), |it| format!("{host}-{it:08x}")));
    if name.parse_node_id().is_some() { valid(&format!("{name}-worker")) } else { name }
}

/// Starts the worker. `host` makes its calls and logs its jobs.
pub(super) fn start_command_worker(
    flags: &CommandFlags,
    mut config: Config,
    equipment: WorkerSetup,
    host: ExecHost,
    client: &Client,
) -> Result<Runner, String> {
    let failed = |what: &'static str| move |error: io::Error| format!("{what}: {error}");
    let issuer = JobTokens::new().map_err(failed("cannot read /dev/urandom"))?;
    // Large inputs must not delay heartbeats, so commands use other connections.
    let endpoint = JobEndpoint::listen(client.clone_with_new_connections());
    let endpoint = endpoint.map_err(failed("cannot listen on 127.0.0.1 for its commands"))?;
    let host = CommandHost { inner: host, tokens: endpoint.tokens().clone() };
    let prepare = move |start: &mut Start| {
        let token = issuer.issue(AttemptId { job: start.job, fence: start.fence });
        endpoint.tokens().grant(start.job, start.fence, &token);
        let addr = endpoint.addr().to_string();
        for (name, value) in [(TOKEN_VARIABLE, token.expose()), (ADDR_VARIABLE, addr.as_str())] {
            start.variables.insert(name.into(), value.into());
        }
    };
    working_directory::warn_if_command_dir_unwritable(
        &flags.defaults,
        flags.run_as_user_if_different(),
    );
    config.guard_args.extend(flags.guard_args());
    Runner::start_long_poll_worker(config, equipment, Box::new(prepare), host)
        .map_err(failed("its guard process failed"))
}

/// Revokes each command's job token when the command ends.
struct CommandHost {
    inner: ExecHost,
    tokens: Tokens,
}

impl Host for CommandHost {
    fn call(
        &self,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Reply, Error>> {
        self.inner.call(request, timeout)
    }

    fn starting(&mut self, start: &Start) -> Option<Verdict> {
        self.inner.record_job_start(start);
        None
    }

    fn observe(&mut self, from: &FromGuard) {
        match from {
            FromGuard::Event(Event::Ended { fence, .. } | Event::Unfit { fence, .. }) => {
                self.tokens.revoke(*fence);
            }
            FromGuard::Event(_) => {}
            FromGuard::Gone { .. } => self.tokens.revoke_all(),
        }
        self.inner.observe(from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_name_is_valid_and_avoids_built_in_names() {
        for (host, suffix, name) in [
            ("build-1.example.org\n", None, "build-1.example.org"),
            ("build-1\n", Some(0xbeef), "build-1-0000beef"),
            ("node-3\n", None, "node-3-worker"),
            ("node\n", Some(0x1234_5678), "node-12345678-worker"),
            ("(none)\n", None, "none"),
            ("", None, "worker"),
        ] {
            assert_eq!(worker_name_for_host(host, suffix).as_str(), name);
        }
        assert_eq!(worker_name_for_host(&"x".repeat(64), Some(1)).as_str().len(), 59);
    }
}
