//! Records the owner of a new command. Only the leader does this, because a follower may not know
//! the switch yet.

use std::sync::Arc;

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::queue::job::Job;
use crate::replica::core::Replica;
use crate::types::GroupName;
use crate::wire::message::{Code, Refusal};

/// Gives a command its parent's owner, unless it names another. Returns whether it did.
pub(super) fn inherit_owner(job: &mut NewJob, parent: &Job) -> bool {
    let named = job.options.as_ref().and_then(|options| options.owner());
    let inherits = matches!(job.body, Body::Command(_))
        && parent.owner().is_some_and(|owner| named.is_none_or(|named| named == owner));
    if inherits {
        let options = Arc::make_mut(job.options.get_or_insert_default());
        let setup = Arc::make_mut(options.setup.get_or_insert_default());
        setup.owner = parent.owner().cloned();
        setup.owner_is_admin = parent.options().owner_unix_account().is_none();
    }
    inherits
}

impl<W> Replica<W> {
    /// Sets a job's owner, or rejects an owner or group that its submitter may not choose.
    pub(super) fn set_or_check_owner(
        &self,
        job: &mut NewJob,
        parent: Option<&Job>,
        (name, is_admin): (&str, bool),
    ) -> Result<(), Refusal> {
        if !matches!(job.body, Body::Command(_)) {
            return Ok(());
        }
        // Anybody else may have only their own jobs as parents.
        if is_admin && parent.is_some_and(|parent| inherit_owner(job, parent)) {
            return Ok(());
        }
        let options = job.options.as_deref().unwrap_or(Options::NONE);
        if !self.machine.keys().is_recording_owners() {
            let text = "this cluster records no owners: omit the owner, or run `raftq auth owners \
                        on`";
            return options.owner().map_or(Ok(()), |_| Err(Refusal::failed_precondition(text)));
        }
        for (option, value) in [("owner", options.owner()), ("group", options.group.as_ref())] {
            if !is_admin && value.is_some_and(|value| value.as_str() != name) {
                let text = format!(
                    "the {option} of this command is {name}, and only an admin can choose \
                     another: omit the option"
                );
                return Err(Refusal::new(Code::PermissionDenied, text));
            }
        }
        // Only an embedded node without authentication has callers without a name.
        if !(is_admin && options.owner().is_some())
            && let Ok(name) = GroupName::new(name)
        {
            let options = Arc::make_mut(job.options.get_or_insert_default());
            let setup = Arc::make_mut(options.setup.get_or_insert_default());
            (setup.owner, setup.owner_is_admin) = (Some(name), is_admin);
        }
        Ok(())
    }
}
