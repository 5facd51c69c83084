//! Finds the account that a process belongs to, under `--run-as-owner`.
//!
//! A process chooses its own mark, environment and group, so these cannot keep people apart.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

use rustix::process::Pid;

use crate::worker::guard::process_tree::parse_counter;
use crate::worker::guard::spawn::{namespace_owner, parent_namespace};

/// Linux nests user namespaces at most this deeply (user_namespaces(7)).
const NESTING_MAX: usize = 33;

/// The uids that this guard has run commands as. The host's user database bounds their number.
/// There are none without `--run-as-owner`.
#[derive(Debug, Default)]
pub(super) struct UsedAccounts(BTreeSet<u32>);

impl UsedAccounts {
    pub(super) fn insert(&mut self, uid: u32) {
        self.0.insert(uid);
    }

    /// Returns the account of a process, if it is one of these.
    pub(super) fn account_of(&self, pid: Pid) -> Option<u32> {
        if self.0.is_empty() {
            return None;
        }
        let is_used = |uid: &u32| self.0.contains(uid);
        user_namespace_owner(pid).filter(is_used).or_else(|| real_uid(pid).filter(is_used))
    }
}

/// A setuid program changes only the other uids.
fn real_uid(pid: Pid) -> Option<u32> {
    let status = fs::read(format!("/proc/{}/status", pid.as_raw_pid())).ok()?;
    parse_counter(&String::from_utf8_lossy(&status), "Uid")?.try_into().ok()
}

/// Returns who created the outermost user namespace of a process below that of the guard. In a
/// rootless container, the process itself and any inner namespace have subordinate uids.
fn user_namespace_owner(pid: Pid) -> Option<u32> {
    let own = fs::metadata("/proc/self/ns/user").ok()?;
    let mut namespace = File::open(format!("/proc/{}/ns/user", pid.as_raw_pid())).ok()?;
    let mut owner = None;
    for _ in 0..NESTING_MAX {
        let found = namespace.metadata().ok()?;
        if (found.dev(), found.ino()) == (own.dev(), own.ino()) {
            break;
        }
        owner = namespace_owner(&namespace);
        namespace = parent_namespace(&namespace)?;
    }
    owner
}
