//! Runs commands as a different user from the node, so that they cannot read the node's keys.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, io};

use nix::unistd::{Gid, Uid, User as Entry, getgrouplist};
use rustix::process;

/// A user account on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: String,
    uid: u32,
    gid: u32,
    home: PathBuf,
}

/// The ids that a process takes on to become a user.
#[derive(Debug)]
pub(super) struct Credentials {
    pub(super) uid: process::Uid,
    pub(super) gid: process::Gid,
    pub(super) groups: Vec<process::Gid>,
}

impl FromStr for User {
    type Err = String;

    /// Looks up a user by name or uid.
    fn from_str(text: &str) -> Result<Self, String> {
        let by_number = || text.parse().map_or(Ok(None), |uid| Entry::from_uid(Uid::from_raw(uid)));
        let found = Entry::from_name(text)
            .and_then(|found| found.map_or_else(by_number, |it| Ok(Some(it))));
        let entry = found.map_err(|error| format!("{text}: {error}"))?;
        entry.map(Self::from_entry).ok_or_else(|| format!("this host has no user {text:?}"))
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl User {
    fn from_entry(entry: Entry) -> Self {
        Self { name: entry.name, uid: entry.uid.as_raw(), gid: entry.gid.as_raw(), home: entry.dir }
    }

    /// Looks up a user by exact name, never by uid. Some directories also match other spellings,
    /// which would give two owners one account.
    pub(super) fn find_by_name(name: &str) -> io::Result<Option<Self>> {
        Ok(Entry::from_name(name)?.filter(|entry| entry.name == name).map(Self::from_entry))
    }

    /// Returns this process's user. In some containers, the user has no passwd entry. The uid then
    /// serves as the name.
    pub(super) fn current() -> Self {
        let (uid, gid) = (Uid::effective().as_raw(), Gid::effective().as_raw());
        let name = uid.to_string();
        name.parse().unwrap_or(Self { name, uid, gid, home: "/".into() })
    }

    #[must_use]
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// Returns the working directory for commands. This is the home directory, or `/` if the home
    /// directory is missing.
    pub(super) fn home_or_root_dir(&self) -> &Path {
        if self.home.is_dir() { &self.home } else { Path::new("/") }
    }

    /// Returns the home directory if this process may not look it up, although the user perhaps
    /// may. On NFS with `root_squash`, root has no special rights.
    pub(super) fn home_if_hidden(&self) -> Option<&Path> {
        let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        self.home.metadata().is_err_and(is_denied).then_some(&self.home)
    }

    /// Returns the variables that override the node's values in a command's environment.
    pub(super) fn environment(&self, home: &Path) -> [(&'static str, String); 3] {
        let home = home.display().to_string();
        [("HOME", home), ("USER", self.name.clone()), ("LOGNAME", self.name.clone())]
    }

    /// Looks up the user again, so that a change of groups applies to the next command.
    pub(super) fn reload_credentials(&self) -> io::Result<Credentials> {
        self.uid
            .to_string()
            .parse::<Self>()
            .map_err(io::Error::other)?
            .credentials_with_current_groups()
    }

    /// Returns the ids of this entry, with its current groups.
    pub(super) fn credentials_with_current_groups(&self) -> io::Result<Credentials> {
        let Self { ref name, uid, gid, .. } = *self;
        // To setresuid(2), -1 means "unchanged", so the command would stay root.
        if uid == u32::MAX || gid == u32::MAX {
            return Err(io::Error::other("its uid or gid is -1"));
        }
        let groups = getgrouplist(&CString::new(name.as_str())?, Gid::from_raw(gid))?;
        Ok(Credentials {
            uid: process::Uid::from_raw(uid),
            gid: process::Gid::from_raw(gid),
            groups: groups.into_iter().map(|gid| process::Gid::from_raw(gid.as_raw())).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_found_by_name_and_by_number() {
        let root: User = "root".parse().unwrap();
        assert_eq!((root.uid(), "0".parse()), (0, Ok(root)));
        for nobody in ["", "nobody at all", "4294967294999"] {
            assert!(nobody.parse::<User>().unwrap_err().contains("no user"), "{nobody:?}");
        }
    }
}
