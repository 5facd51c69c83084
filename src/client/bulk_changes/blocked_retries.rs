//! Finds the failed jobs whose retry would block an ordered group indefinitely.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::client::client::Client;
use crate::client::error::Error;
use crate::collections::CollectExt;
use crate::jobs::dependencies::AfterFailed;
use crate::jobs::job::{JobView, Status};
use crate::jobs::options::Options;
use crate::phrases::WRONG_STATUS;
use crate::types::{JobId, QueueName};

/// The parts of a job that decide what it waits for.
#[derive(Clone, Debug)]
pub(crate) struct DependencyInfo {
    pub(crate) id: JobId,
    pub(crate) queue: QueueName,
    pub(crate) status: Status,
    pub(crate) options: Option<Arc<Options>>,
}

impl DependencyInfo {
    pub(crate) fn from_job(job: JobView) -> Self {
        Self { id: job.id, queue: job.queue, status: job.status, options: job.options }
    }

    pub(crate) fn options(&self) -> &Options {
        self.options.as_deref().unwrap_or(Options::NONE)
    }

    /// Returns whether the rejection of this job's retry means that its parent's retry came first.
    pub(crate) fn is_revived_despite(&self, message: &str) -> bool {
        let may_be_child = self.options().parent().or(self.options().batch).is_some();
        may_be_child && self.status.is_final() && WRONG_STATUS.occurs_in(message)
    }
}

/// Maps a job to the jobs that would wait for it. The flag is set if the waiting job needs success.
type Dependents = BTreeMap<JobId, Vec<(JobId, bool)>>;

impl Client {
    /// Returns the jobs to leave out of a retry of `listed`, each with an explanation. Such a job
    /// is in an ordered group, and would wait for a failed or cancelled job that is not retried.
    pub(crate) async fn retries_that_would_block_groups(
        &self,
        listed: &[DependencyInfo],
    ) -> Result<BTreeMap<JobId, String>, Error> {
        let ordered = self.dependents_in_ordered_groups(listed).await?;
        let (dependents, causes) = self.trace_unsuccessful_prerequisites(listed, &ordered).await?;
        let mut blocked = BTreeMap::new();
        // Each item is a job, whether it would be pending, and the job that it cannot get past.
        let mut open: Vec<_> = causes.iter().map(|cause| (cause.id, false, cause)).collect();
        while let Some((id, is_pending, cause)) = open.pop() {
            for &(dependent, needs_success) in dependents.get(&id).into_iter().flatten() {
                if (is_pending || needs_success) && blocked.insert(dependent, cause).is_none() {
                    open.push((dependent, !ordered.contains_key(&dependent), cause));
                }
            }
        }
        let explained = blocked.into_iter().filter_map(|(id, cause)| {
            let group = ordered.get(&id)?.options().scheduling_group()?;
            let (other, status) = (cause.id, cause.status.as_str());
            let text = format!(
                "it would block the ordered group {:?} while it waits for the {status} job \
                 {other}; retry that job first",
                group.as_str()
            );
            Some((id, text))
        });
        Ok(explained.collect_map())
    }

    async fn dependents_in_ordered_groups<'a>(
        &self,
        listed: &'a [DependencyInfo],
    ) -> Result<BTreeMap<JobId, &'a DependencyInfo>, Error> {
        let (mut is_ordered, mut found) = (BTreeMap::new(), BTreeMap::new());
        for job in listed {
            if job.options().scheduling_group().is_none() || !job.options().is_tied() {
                continue;
            }
            if !is_ordered.contains_key(&job.queue) {
                let rules = self.groups(job.queue.clone(), 0).await?.rules;
                is_ordered.insert(job.queue.clone(), rules.ordered);
            }
            if is_ordered.get(&job.queue) == Some(&true) {
                found.insert(job.id, job);
            }
        }
        Ok(found)
    }

    /// Follows prerequisites and batch members from `start`, visiting each job once. Also returns
    /// the failed and cancelled jobs that it reaches outside `listed`.
    async fn trace_unsuccessful_prerequisites(
        &self,
        listed: &[DependencyInfo],
        start: &BTreeMap<JobId, &DependencyInfo>,
    ) -> Result<(Dependents, Vec<DependencyInfo>), Error> {
        let listed = listed.iter().map(|job| (job.id, job)).collect_map();
        let (mut dependents, mut causes) = (Dependents::new(), Vec::new());
        let mut seen: BTreeSet<JobId> = start.keys().copied().collect();
        let mut open: Vec<DependencyInfo> = start.values().map(|job| (*job).clone()).collect();
        while !open.is_empty() {
            let mut unknown = Vec::new();
            while let Some(job) = open.pop() {
                let mut needed = job.options().after.as_slice().to_vec();
                if job.options().hold {
                    needed.extend(
                        self.list_member_ids(job.id, None, |it| it != Status::Completed).await?,
                    );
                }
                let needs_success = job.options().if_failed() != AfterFailed::Run;
                for id in needed {
                    dependents.entry(id).or_default().push((job.id, needs_success));
                    match (seen.insert(id), listed.get(&id)) {
                        (true, Some(other)) => open.push((*other).clone()),
                        (true, None) => unknown.push(id),
                        (false, _) => {}
                    }
                }
            }
            for job in self
                .fetch_and_map_jobs(&unknown, DependencyInfo::from_job)
                .await?
                .into_iter()
                .flatten()
            {
                match job.status {
                    Status::Pending => open.push(job),
                    Status::Failed | Status::Cancelled => causes.push(job),
                    Status::Running | Status::Completed => {}
                }
            }
        }
        Ok((dependents, causes))
    }
}
