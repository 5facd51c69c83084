//! Accepts the children that a retry of their ancestors runs again.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::bulk_changes::Results;
use crate::client::client::Client;
use crate::client::error::Error;
use crate::jobs::bulk::Action;
use crate::jobs::job::Status;
use crate::types::JobId;

/// Maximum number of workflows that are searched for children whose retry is still to come.
const SEARCHED_MAX: usize = 32;

impl Client {
    /// Applies a retry to jobs. The cluster rejects a child whose call has ended, although the
    /// retry of an ancestor may reach that child a moment later. Such a child counts as retried.
    pub(super) async fn retry_with_descendants(
        &self,
        action: Action,
        ids: &[JobId],
    ) -> Result<Results, Error> {
        let results = self.apply_action_to_jobs(action, ids).await?;
        Ok(self.accept_revived_children(ids, results).await)
    }

    /// The retry has happened, so a child that cannot be read keeps its rejection.
    pub(super) async fn accept_revived_children(
        &self,
        ids: &[JobId],
        mut results: Results,
    ) -> Results {
        let ended = ids.iter().zip(&results);
        let ended = ended.filter(|(_, it)| it.as_ref().is_err_and(|refusal| refusal.call_ended));
        let ended: Vec<JobId> = ended.map(|(id, _)| *id).collect();
        if ended.is_empty() || !results.iter().any(Result::is_ok) {
            return results;
        }
        let revived = self.revived_children(ended).await;
        for (_, result) in ids.iter().zip(&mut results).filter(|(id, _)| revived.contains(id)) {
            *result = Ok(());
        }
        results
    }

    async fn revived_children(&self, ids: Vec<JobId>) -> BTreeSet<JobId> {
        let mut is_revived = BTreeMap::new();
        for _ in 0..SEARCHED_MAX {
            let Some(&id) = ids.iter().find(|id| !is_revived.contains_key(*id)) else { break };
            let Ok(workflow) = self.workflow(id).await else { break };
            is_revived.insert(id, true);
            let open = workflow.retryable.into_iter().chain(workflow.unfinished);
            is_revived.extend(open.map(|id| (id, true)));
            is_revived.extend(workflow.ended_children.into_iter().map(|id| (id, false)));
        }
        // The cluster has had time to reach the children of further workflows.
        let (known, rest): (Vec<_>, Vec<_>) =
            ids.into_iter().partition(|id| is_revived.contains_key(id));
        let statuses = self.fetch_and_map_jobs(&rest, |job| (job.id, job.status)).await;
        let changed = statuses.unwrap_or_default().into_iter().flatten();
        let changed = changed.filter(|(_, it)| !matches!(it, Status::Failed | Status::Cancelled));
        let known = known.into_iter().filter(|id| is_revived.get(id) == Some(&true));
        known.chain(changed.map(|(id, _)| id)).collect()
    }
}
