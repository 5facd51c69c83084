//! `--run-as-owner`: the accounts that commands may use, and what that requires of the worker.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, absolute};

use nix::unistd::Group;

use crate::jobs::job::owners::{AccountFault, CommandAccount};
use crate::worker::proc::ENV_CA;
use crate::worker::user::{Credentials, User};

/// Lower uids belong to root and to services (`UID_MIN` in login.defs(5)).
const UID_MIN: u32 = 1000;

const STICKY_BIT: u32 = 0o1000;

/// Why a command cannot run in its owner's account.
#[derive(Debug)]
pub(super) struct AccountError {
    /// `None` if the job must not wait for another host.
    pub(super) fault: Option<AccountFault>,
    pub(super) why: String,
}

impl AccountError {
    pub(super) fn missing(why: String) -> Self {
        Self { fault: Some(AccountFault::Missing), why }
    }

    fn lookup_failed(why: String) -> Self {
        Self { fault: Some(AccountFault::LookupFailed), why }
    }
}

/// Finds the account of a job's owner. Nothing is cached, so that a removal from `group` applies
/// to the next command.
pub(super) fn find_account(owner: &str, group: &str) -> Result<(User, Credentials), AccountError> {
    let failed = |error: io::Error| AccountError {
        // Any other error describes an invalid entry.
        fault: error.raw_os_error().map(|_| AccountFault::LookupFailed),
        why: format!("cannot look up the account: {error}. Check the user database"),
    };
    let user = User::find_by_name(owner).map_err(failed)?.ok_or_else(|| {
        let why = "this host has no account of that name. Create it, or use a token that is named \
                   after an account";
        AccountError::missing(why.into())
    })?;
    if user.uid() < UID_MIN {
        let why = format!(
            "the account's uid {} is below {UID_MIN}. Use a token that is named after a person's \
             account",
            user.uid()
        );
        return Err(AccountError { fault: None, why });
    }
    let (credentials, gid) =
        (user.credentials_with_current_groups().map_err(failed)?, group_id(group)?);
    if credentials.groups.iter().all(|it| it.as_raw() != gid) {
        return Err(AccountError::missing(format!(
            "the account is not in the group {group} on this host. Ask an admin to add it"
        )));
    }
    Ok((user, credentials))
}

fn group_id(name: &str) -> Result<u32, AccountError> {
    match Group::from_name(name) {
        Ok(Some(group)) => Ok(group.gid.as_raw()),
        Ok(None) => Err(AccountError::missing(format!(
            "this host has no group {name:?}. Create it with groupadd"
        ))),
        Err(error) => {
            Err(AccountError::lookup_failed(format!("cannot look up the group {name:?}: {error}")))
        }
    }
}

/// Describes the accounts of a command worker with these `--run-as` and `--run-as-owner`.
pub(crate) fn command_account(run_as: Option<&User>, owner_group: Option<&str>) -> CommandAccount {
    CommandAccount::new(&run_as.cloned().unwrap_or_else(User::current).to_string(), owner_group)
}

/// Checks `--run-as-owner` against `--run-as`. `dirs` are `--data` and `--output-dir`.
pub(crate) fn check_run_as_owner(
    group: &str,
    run_as: Option<&User>,
    dirs: [Option<&Path>; 2],
) -> Result<(), String> {
    let why = if run_as.is_none_or(|user| user.uid() == 0) {
        "commands without an owner need an account other than root: name one with --run-as".into()
    } else if !rustix::process::geteuid().is_root() {
        "only root can run commands as their owners. Start raftq as root".into()
    } else if let Err(error) = group_id(group) {
        error.why
    } else if let Some(dir) = dirs.into_iter().flatten().find_map(ancestor_writable_by_others) {
        format!(
            "a user other than root can write to {dir}, so a command could replace root's files. \
             For --data and --output-dir, use directories that only root can change"
        )
    } else {
        return Ok(());
    };
    Err(format!("--run-as-owner {group}: {why}"))
}

/// Returns a directory through which a user could make root follow a link in `data`.
fn ancestor_writable_by_others(data: &Path) -> Option<String> {
    let data = absolute(data).ok()?;
    let resolved = data.canonicalize().ok();
    let is_writable = |dir: &&Path| {
        dir.metadata().is_ok_and(|it| {
            // In a directory such as /tmp, users can add entries, but cannot replace root's.
            let protects_entries = it.mode() & STICKY_BIT != 0 && Some(*dir) != resolved.as_deref();
            it.uid() != 0 || it.mode() & 0o022 != 0 && !protects_entries
        })
    };
    let mut existing = data.ancestors().filter_map(|dir| dir.canonicalize().ok());
    existing.find_map(|dir| dir.ancestors().find(is_writable).map(|it| it.display().to_string()))
}

/// Returns the guard's flag that gives commands the CA, if every user can read that file.
/// Otherwise the variable would hide the copy in the owner's own settings.
pub(crate) fn ca_flag_if_world_readable(ca: &Path) -> Option<String> {
    let allows = |path: &Path, bit: u32| path.metadata().is_ok_and(|it| it.mode() & bit != 0);
    let is_reachable = |path: &Path| path.ancestors().skip(1).all(|dir| allows(dir, 0o001));
    let ca = absolute(ca).ok()?;
    let is_public =
        allows(&ca, 0o004) && is_reachable(&ca) && is_reachable(&ca.canonicalize().ok()?);
    is_public.then(|| format!("--command-env={ENV_CA}={}", ca.display()))
}
