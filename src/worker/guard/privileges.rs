//! Checks that this process can start and kill commands as another user. In a container or under
//! systemd, root may lack the privileges for that.

use std::io;
use std::os::fd::AsFd;

use rustix::io::{Errno, retry_on_intr};
use rustix::process::{WaitOptions, waitpid};
use rustix::thread::{CapabilitySet, capabilities};

use crate::worker::guard::spawn::{
    PidSlot, SpawnPlan, SpawnStep, Spawned, signals_to_reset, spawn,
};
use crate::worker::user::User;

/// The guard gives a command its pipes, switches its groups and user, and signals it.
const NEEDED: [(CapabilitySet, &str); 4] = [
    (CapabilitySet::CHOWN, "CAP_CHOWN"),
    (CapabilitySet::KILL, "CAP_KILL"),
    (CapabilitySet::SETGID, "CAP_SETGID"),
    (CapabilitySet::SETUID, "CAP_SETUID"),
];

/// Returns an error message if commands cannot run as `user`.
pub(crate) fn check_run_as(user: &User) -> Result<(), String> {
    let own =
        capabilities(None).map_err(|error| format!("cannot read the capabilities: {error}"))?;
    let missing = NEEDED.iter().filter(|(needed, _)| !own.effective.contains(*needed));
    let missing: Vec<_> = missing.map(|(_, name)| *name).collect();
    if !missing.is_empty() {
        return Err(format!(
            "the node cannot start and kill another user's commands without {}. Add what is \
             missing to the container's capabilities or the unit's CapabilityBoundingSet",
            missing.join(", ")
        ));
    }
    match probe_user_switch(user) {
        Ok(Some((SpawnStep::SwitchUser, errno))) => Err(format!(
            "cannot switch to this user: {errno}. In a user namespace, map the user and its \
             groups, and allow setgroups"
        )),
        Ok(_) => Ok(()),
        // A shortage of resources is temporary, and does not make the setting invalid.
        Err(error) => {
            log::warn!("cannot test the switch to the user {user}: {error}");
            Ok(())
        }
    }
}

/// Starts a child that switches users, finds that it has no program, and exits. Returns the step at
/// which it stopped.
fn probe_user_switch(user: &User) -> io::Result<Option<(SpawnStep, Errno)>> {
    // The child changes the owner of its output, so `/dev/null` must not be used.
    let (input, output) = io::pipe()?;
    let plan = SpawnPlan {
        argv: &[],
        env: &[],
        path: &[],
        dir: c"",
        stdio: [input.as_fd(), output.as_fd(), output.as_fd()],
        output_paths: [None; 2],
        emptied_notices: [None; 2],
        inherited: &[],
        keeps_inherited: false,
        signals: &signals_to_reset(),
        limits: &[],
        oom_score: None,
        cgroup: None,
        user: Some(&user.reload_credentials()?),
        has_own_keyring: false,
        without_home: None,
    };
    let Spawned { pid, failure } = spawn(&plan, &PidSlot::default())?;
    retry_on_intr(|| waitpid(Some(pid), WaitOptions::empty()))?;
    Ok(failure)
}
