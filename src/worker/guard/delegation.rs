//! Decides whether the service manager has delegated a cgroup to this process.
//!
//! Ownership alone means nothing, because a user's service manager owns the cgroups of all its
//! units. If a command is killed in a unit without delegation, the manager stops the whole unit.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::getxattr;
use rustix::process::geteuid;

use crate::worker::system_tool;

pub(super) fn is_delegated(cgroup: &Path) -> bool {
    has_delegate_xattr(cgroup) || was_chowned_to_this_user(cgroup) || is_delegated_user_unit(cgroup)
}

/// The system's service manager marks a delegated cgroup since systemd 251.
fn has_delegate_xattr(cgroup: &Path) -> bool {
    ["user.delegate", "trusted.delegate"].into_iter().any(|name| {
        let mut value = [0];
        getxattr(cgroup, name, &mut value) == Ok(1) && value == *b"1"
    })
}

/// Returns whether another user has given the cgroup to this one.
fn was_chowned_to_this_user(cgroup: &Path) -> bool {
    let is_own = |path: &Path| fs::metadata(path).ok().map(|it| it.uid() == geteuid().as_raw());
    !geteuid().is_root()
        && is_own(cgroup) == Some(true)
        && cgroup.parent().and_then(is_own) == Some(false)
}

/// A user's service manager marks nothing (`cgroup_xattr_apply` in systemd), so ask it.
fn is_delegated_user_unit(cgroup: &Path) -> bool {
    let manager = format!("user@{}.service", geteuid().as_raw());
    let is_managed = cgroup.ancestors().skip(1).any(|it| it.ends_with(&manager));
    let name = cgroup.file_name().and_then(|it| it.to_str()).filter(|_| is_managed);
    name.is_some_and(|name| {
        // systemd escapes a name that could be that of a kernel file.
        let unit = name.strip_prefix('_').unwrap_or(name);
        system_tool::run_for_stdout(
            "systemctl",
            &["--user", "show", "--property=Delegate", "--", unit],
        )
        .inspect_err(|error| log::warn!("cannot ask systemctl about {unit}: {error}"))
        .is_ok_and(|answer| answer.trim() == "Delegate=yes")
    })
}
