//! Warns at startup if commands cannot write to their default working directory.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::process::geteuid;

use crate::worker::guard::environment::CommandDefaults;
use crate::worker::hung_paths;
use crate::worker::user::User;

/// Checks the directory of command jobs. `user` is set if commands run as another user.
pub(crate) fn warn_if_command_dir_unwritable(defaults: &CommandDefaults, user: Option<&User>) {
    let own = User::current();
    let dir = match (&defaults.command_dir, user) {
        (Some(dir), _) => dir.as_path(),
        (None, Some(user)) => user.home_or_root_dir(),
        (None, None) if defaults.inherit_env => Path::new("."),
        (None, None) => own.home_or_root_dir(),
    };
    warn_if_unwritable_with_timeout(dir, user, "Set --command-dir to a writable directory");
}

/// Checks the directory of the program of `worker --exec`.
pub(crate) fn warn_if_current_dir_unwritable() {
    warn_if_unwritable_with_timeout(
        Path::new("."),
        None,
        "Start the worker in a writable directory",
    );
}

fn warn_if_unwritable_with_timeout(dir: &Path, user: Option<&User>, remedy: &'static str) {
    let (owned, user) = (dir.to_owned(), user.cloned());
    let check = move || warn_if_unwritable(&owned, user.as_ref(), remedy);
    hung_paths::run_with_path_timeout("the working directory", dir, check);
}

fn warn_if_unwritable(dir: &Path, user: Option<&User>, remedy: &str) {
    let why = match access(dir, Access::WRITE_OK) {
        Err(error) => error.to_string(),
        Ok(()) if user.is_some_and(|user| mode_denies_write(dir, user)) => {
            "permission denied".into()
        }
        Ok(()) => return,
    };
    let uid = user.map_or(geteuid().as_raw(), User::uid);
    log::warn!(
        "commands run as uid {uid}, which cannot write to their working directory {}: {why}. \
         {remedy}, unless they write no files there",
        std::path::absolute(dir).as_deref().unwrap_or(dir).display()
    );
}

/// Returns whether the directory's mode keeps another user from writing. If a group may write, the
/// user is assumed to be a member, or to be in an access list.
fn mode_denies_write(dir: &Path, user: &User) -> bool {
    let write_bits = |owner| if owner == user.uid() { 0o200 } else { 0o022 };
    dir.metadata().is_ok_and(|it| it.mode() & write_bits(it.uid()) == 0)
}
