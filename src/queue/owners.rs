//! Keeps users from changing each other's commands, from [`crate::types::Level::OWNERS`] on.
//!
//! The state machine decides this, because the leader may not have applied the other job yet. It
//! follows each job's stored owner, and never the switch.

use std::sync::Arc;

use crate::jobs::access::Role;
use crate::jobs::change::{Change, What};
use crate::jobs::command::{Command, Event, KeyOutcome, Outcome};
use crate::jobs::job::NewJob;
use crate::jobs::options::Options;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{GroupName, JobId};

impl Job {
    pub(crate) fn owner(&self) -> Option<&GroupName> {
        self.asked()?.owner()
    }
}

impl Machine {
    pub(in crate::queue) fn set_owner_tracking(&mut self, enabled: bool) -> KeyOutcome {
        if self.keys.is_recording_owners() != enabled {
            Arc::make_mut(&mut self.keys).set_owner_recording(enabled);
            let error = Some(if enabled { "owners on" } else { "owners off" }.into());
            self.record_change(Change { error, ..Change::new(What::KeysChanged) });
        }
        KeyOutcome::Changed
    }

    /// Returns whether the current entry's caller can see a job, but is not its owner or an admin.
    pub(in crate::queue) fn is_change_denied_by_ownership(&self, id: JobId) -> bool {
        let Some(token) = self.by.as_ref().and_then(|by| by.token) else { return false };
        let Some(owner) = self.jobs.get(&id).and_then(|job| job.owner()) else { return false };
        let token = self.keys.get(&token).map(|token| &token.new);
        !token.is_some_and(|it| it.role == Role::Admin || it.name == owner.as_str())
            && !self.is_hidden_from_caller(id)
            && !is_planted(Bug::OwnerUnchecked)
    }

    /// Returns another owner's job whose id, batch, parent or unique key a new job names.
    pub(in crate::queue) fn find_ownership_conflict(&self, new: &NewJob) -> Option<JobId> {
        self.by.as_ref()?;
        // A repeated submit changes nothing, even if another job has its key by now.
        let options = new.options.as_deref().filter(|_| !self.is_known(new.id));
        let key = options.and_then(|it| it.unique.clone()).map(|key| (new.queue.clone(), key));
        let named = [
            Some(new.id),
            options.and_then(|it| it.batch),
            options.and_then(Options::parent),
            key.as_ref().and_then(|key| self.uniques.holder(key, self.now)),
            key.as_ref().and_then(|key| self.uniques.job_that_released_key(key)),
        ];
        named.into_iter().flatten().find(|id| self.is_change_denied_by_ownership(*id))
    }

    /// Executes a command for those of its jobs that the caller may change.
    pub(in crate::queue) fn execute_for_permitted_jobs(
        &mut self,
        command: &Command,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let jobs = command.targeted_jobs().iter().copied().enumerate();
        let denied: Vec<_> =
            jobs.filter(|(_, id)| self.is_change_denied_by_ownership(*id)).collect();
        let Some(&(_, first)) = denied.first() else {
            return self.execute_command(command, events);
        };
        let mut rest = command.clone();
        let Some(ids) = rest.targeted_job_list_mut() else { return Outcome::OtherOwner(first) };
        ids.retain(|id| !self.is_change_denied_by_ownership(*id));
        Outcome::PartlyDenied { denied, rest: Box::new(self.execute_command(&rest, events)) }
    }
}
