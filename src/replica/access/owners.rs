//! Records the owner of a new command. Only the leader does this, because a follower may not know
//! the switch yet.

use std::sync::Arc;

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::replica::core::Replica;
use crate::types::GroupName;
use crate::wire::message::{Code, Refusal};

impl<W> Replica<W> {
    /// Sets a job's owner, or rejects an owner or group that its submitter may not choose.
    pub(in crate::replica) fn set_or_check_owner(
        &self,
        job: &mut NewJob,
        waiter: &W,
    ) -> Result<(), Refusal> {
        let options = job.options.as_deref().unwrap_or(Options::NONE);
        if !matches!(job.body, Body::Command(_)) {
            return Ok(());
        }
        if !self.machine.keys().is_recording_owners() {
            let text = "this cluster records no owners: omit the owner, or run `raftq auth owners \
                        on`";
            return options.owner().map_or(Ok(()), |_| Err(Refusal::failed_precondition(text)));
        }
        let (name, is_admin) = self.caller_name_and_admin_flag(waiter);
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
