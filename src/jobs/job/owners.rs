//! The owner of a command, the cluster's switch for owners, and the accounts that run commands.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::collections::CollectExt;
use crate::msgpack::unpack::list;
use crate::types::{GroupName, WorkerId};

/// A longer name of a Unix user or group is truncated, because it is only shown.
const UNIX_NAME_BYTES_MAX: usize = 64;

/// Maximum number of owners that a message names.
const OWNERS_NAMED_MAX: usize = 5;

/// Whether new commands get an owner, and who the caller is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerSettings {
    pub(crate) enabled: bool,
    /// The owner that the caller's commands get.
    pub(crate) caller: String,
    pub(crate) is_admin: bool,
    /// The live command workers.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) workers: Vec<CommandWorker>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandWorker {
    pub(crate) worker: WorkerId,
    /// An older worker declares none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<CommandAccount>,
}

/// The accounts in which a worker runs commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandAccount {
    /// The account for the commands that do not run as their owners.
    pub(crate) run_as: String,
    /// The group whose members' commands run in their own accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) run_as_owner: Option<String>,
}

impl CommandAccount {
    pub(crate) fn new(run_as: &str, run_as_owner: Option<&str>) -> Self {
        let truncate = |name: &str| {
            name.get(..name.floor_char_boundary(UNIX_NAME_BYTES_MAX)).unwrap_or(name).to_owned()
        };
        Self { run_as: truncate(run_as), run_as_owner: run_as_owner.map(truncate) }
    }

    /// Returns these accounts with names of a valid length.
    pub(crate) fn truncated(&self) -> Self {
        Self::new(&self.run_as, self.run_as_owner.as_deref())
    }
}

/// For example `root`, or `owner in raftq-users, else raftq-jobs`.
impl fmt::Display for CommandAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.run_as_owner {
            Some(group) => write!(f, "owner in {group}, else {}", self.run_as),
            None => f.write_str(&self.run_as),
        }
    }
}

/// Why a worker cannot confirm an owner's account or its membership in `--run-as-owner`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AccountFault {
    Missing,
    LookupFailed,
}

/// Lists the first few of some owners, each once.
pub(crate) fn format_owners<'a>(owners: impl Iterator<Item = &'a GroupName>) -> String {
    let all = owners.map(GroupName::as_str).collect_set();
    let named: Vec<_> = all.iter().copied().take(OWNERS_NAMED_MAX).collect();
    let rest = if all.len() > named.len() { " and others" } else { "" };
    format!("{}{rest}", named.join(", "))
}
