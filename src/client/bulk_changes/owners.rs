//! Leaves other people's jobs out of a change of a workflow or a batch.

use std::collections::BTreeMap;

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::collections::CollectExt;
use crate::jobs::job::owners::{OwnerSettings, format_owners};
use crate::types::{GroupName, JobId};
use crate::wire::message::{Code, Refusal, Reply, Request};

/// What a change of a workflow or a batch has done.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeCounts {
    pub(crate) changed: u64,
    /// The jobs that have other owners.
    #[cfg(feature = "server")]
    pub(crate) skipped: u64,
}

impl ChangeCounts {
    /// Fails if there were only other people's jobs to change.
    pub(in crate::client) fn unless_all_skipped(
        changed: u64,
        skipped: &BTreeMap<JobId, GroupName>,
    ) -> Result<Self, Error> {
        if changed > 0 || skipped.is_empty() {
            return Ok(Self {
                changed,
                #[cfg(feature = "server")]
                skipped: skipped.len() as u64,
            });
        }
        let why = format!(
            "nothing was changed, because other people own these jobs ({}): ask them or an admin",
            format_owners(skipped.values())
        );
        let refusal = Box::new(Refusal::new(Code::PermissionDenied, why));
        Err(Error::Refused { refusal, story: Box::default() })
    }
}

impl Client {
    /// Returns whether the cluster records owners, and who this client is.
    pub(crate) async fn owner_settings(&self) -> Result<OwnerSettings, Error> {
        let Reply::Owners(settings) = self.request(Request::GetOwners).await? else {
            return Err(unexpected_reply());
        };
        Ok(settings)
    }

    /// Returns the jobs whose change was denied, and that have other owners, with those owners.
    pub(in crate::client) async fn denied_jobs_of_other_owners<T>(
        &self,
        ids: &[JobId],
        results: &[Result<T, Refusal>],
    ) -> Result<BTreeMap<JobId, GroupName>, Error> {
        let mut denied = Vec::new();
        for (id, result) in ids.iter().zip(results) {
            if result.as_ref().is_err_and(|refusal| refusal.code == Code::PermissionDenied) {
                denied.push(*id);
            }
        }
        let owned =
            self.fetch_and_map_jobs(&denied, |job| Some((job.id, job.options?.owner()?.clone())));
        let owned = owned.await?;
        let mut owned: Vec<_> = owned.into_iter().flatten().flatten().collect();
        // A cluster without owners may not know this request.
        if !owned.is_empty() {
            let caller = self.owner_settings().await?.caller;
            owned.retain(|(_, owner)| owner.as_str() != caller);
        }
        Ok(owned.into_iter().collect_map())
    }
}
