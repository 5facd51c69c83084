//! Extends a change of an array to its elements.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::bulk_changes::{Results, has_rejection_code};
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::{Error, Story};
use crate::jobs::bulk::Action;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::{JobView, Status};
use crate::phrases::{HAS_OPEN_ELEMENTS, NEEDS_ELEMENTS, WRONG_STATUS};
use crate::types::JobId;
use crate::wire::message::{Code, Filter, Refusal};

/// The elements that a change of some arrays extends to.
#[derive(Debug, Default)]
pub(crate) struct ArrayElements(BTreeMap<JobId, SelectedElements>);

#[derive(Debug)]
struct SelectedElements {
    /// Whether the change also applies to the array's own job.
    has_array: bool,
    ids: Vec<JobId>,
}

impl ArrayElements {
    pub(crate) fn element_ids(&self, array: JobId) -> &[JobId] {
        self.0.get(&array).map_or(&[], |it| &it.ids)
    }

    /// Returns the arrays whose elements are retried without them.
    #[cfg(feature = "server")]
    pub(super) fn arrays_with_only_elements_selected(&self) -> Vec<JobId> {
        self.0
            .iter()
            .filter(|(_, it)| !it.has_array && !it.ids.is_empty())
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the jobs to change for one id.
    fn expand_id(&self, id: JobId) -> impl Iterator<Item = JobId> {
        let own = self.0.get(&id).is_none_or(|it| it.has_array).then_some(id);
        own.into_iter().chain(self.element_ids(id).iter().copied())
    }

    /// Returns `ids` with the elements added. An element that `ids` names is not added again.
    pub(crate) fn expand_ids(&self, ids: &[JobId]) -> Vec<JobId> {
        if self.0.is_empty() {
            return ids.to_vec();
        }
        let mut seen = BTreeSet::new();
        ids.iter().flat_map(|id| self.expand_id(*id)).filter(|id| seen.insert(*id)).collect()
    }

    /// Converts the results of [`ArrayElements::expand_ids`] to one result per id. An array gets
    /// the first refusal among its jobs.
    pub(crate) fn collapse_element_results(&self, ids: &[JobId], results: Results) -> Results {
        if self.0.is_empty() {
            return results;
        }
        let mut refusals = BTreeMap::new();
        for (id, result) in self.expand_ids(ids).into_iter().zip(results) {
            refusals.extend(result.err().map(|refusal| (id, refusal)));
        }
        let result_of = |id: &JobId| {
            if self.expand_id(*id).next().is_none() {
                return Err(Refusal::failed_precondition(
                    "the array has no failed element to retry; an element that was purged or \
                     never submitted needs a new array",
                ));
            }
            let mut found =
                self.expand_id(*id).filter_map(|job| Some((job, refusals.get(&job)?.clone())));
            // The retry of the array's parent may have reached an element first.
            let found = found.find(|(job, it)| job == id || !WRONG_STATUS.occurs_in(&it.message));
            let Some((job, mut refusal)) = found else { return Ok(()) };
            if job != *id {
                // The array itself exists, although an element was purged.
                if refusal.code == Code::NotFound {
                    refusal = Refusal::failed_precondition(refusal.message);
                }
                refusal.message = format!("its element {job}: {}", refusal.message);
            }
            Err(refusal)
        };
        ids.iter().map(result_of).collect()
    }
}

impl Client {
    /// Cancels jobs. The cluster refuses to cancel an array before its elements, so other jobs need
    /// no extra request.
    pub(in crate::client) async fn cancel_with_elements(
        &self,
        ids: &[JobId],
    ) -> Result<Results, Error> {
        let mut results = self.apply_action_to_jobs(Action::Cancel, ids).await?;
        let mut arrays = BTreeMap::new();
        for (id, result) in ids.iter().zip(&results) {
            if result.as_ref().is_err_and(|it| HAS_OPEN_ELEMENTS.occurs_in(&it.message)) {
                arrays.insert(*id, Ok(()));
            }
        }
        if arrays.is_empty() {
            return Ok(results);
        }
        let refused: Vec<JobId> = arrays.keys().copied().collect();
        let cancelled = self.cancel_arrays(&refused).await.map_err(|error| {
            if ids.len() == 1 {
                return error;
            }
            // The other jobs are cancelled, so the error must not say that nothing has changed.
            let (what, last) = (format!("cancel {} jobs", ids.len()), error.to_string());
            let story = error.story().cloned().unwrap_or_default();
            Error::Unknown(Box::new(Story { what, ids: ids.to_vec(), last, ..story }))
        })?;
        arrays.extend(refused.into_iter().zip(cancelled));
        for (id, result) in ids.iter().zip(&mut results) {
            if let Some(newer) = arrays.get(id) {
                result.clone_from(newer);
            }
        }
        Ok(results)
    }

    /// Cancels arrays and their unfinished elements as one operation.
    async fn cancel_arrays(&self, arrays: &[JobId]) -> Result<Results, Error> {
        let mut ids = Vec::new();
        for &array in arrays {
            // A submit may still be adding elements. Naming the finished elements too costs less
            // than listing the others.
            let submitted = match self.close_batch(array).await {
                Ok(members) => members.submitted(),
                // The array has finished and was purged meanwhile. Its cancel reports that.
                Err(error) if has_rejection_code(&error, Code::NotFound) => 0,
                Err(error) => return Err(error),
            };
            ids.extend((0..submitted).map(|position| element_id(array, position)));
        }
        let elements = ids.len();
        ids.extend(arrays);
        let results = self.apply_action_to_jobs(Action::Cancel, &ids).await?;
        Ok(results.get(elements..).ok_or_else(unexpected_reply)?.to_vec())
    }

    /// Retries jobs. The cluster refuses to retry an array without its elements, so other jobs need
    /// no extra request. A bulk operation has no such check, so its jobs are read first.
    pub(in crate::client) async fn retry_expanding_arrays(
        &self,
        action: Action,
        ids: &[JobId],
    ) -> Result<Results, Error> {
        if let Some(results) = self.try_action_in_one_request(action, ids).await?
            && !matches!(results.first(), Some(Err(it)) if NEEDS_ELEMENTS.occurs_in(&it.message))
        {
            return Ok(self.accept_revived_children(ids, results).await);
        }
        let elements =
            self.elements_to_retry(&self.fetch_array_statuses(ids).await?, false).await?;
        let results = self.retry_with_descendants(action, &elements.expand_ids(ids)).await?;
        Ok(elements.collapse_element_results(ids, results))
    }

    /// Selects the elements to retry for these arrays: the failed ones, and the cancelled ones if
    /// `cancelled_too` or if the array itself is cancelled.
    pub(crate) async fn elements_to_retry(
        &self,
        arrays: &[(JobId, Status)],
        cancelled_too: bool,
    ) -> Result<ArrayElements, Error> {
        let mut elements = ArrayElements::default();
        for &(array, status) in arrays.iter().filter(|(_, it)| *it != Status::Completed) {
            let mut ids = self.elements_with_status(array, Status::Failed).await?;
            if cancelled_too || status == Status::Cancelled {
                ids.extend(self.elements_with_status(array, Status::Cancelled).await?);
            }
            // The failed elements of a pending array can be retried without waiting for the rest.
            let has_array = status.is_final() && !ids.is_empty();
            elements.0.insert(array, SelectedElements { has_array, ids });
        }
        Ok(elements)
    }

    /// Selects the pending elements of these arrays.
    #[cfg(feature = "server")]
    pub(super) async fn list_pending_elements(
        &self,
        arrays: impl Iterator<Item = JobId>,
    ) -> Result<ArrayElements, Error> {
        let mut elements = ArrayElements::default();
        for array in arrays {
            let ids = self.elements_with_status(array, Status::Pending).await?;
            elements.0.insert(array, SelectedElements { has_array: true, ids });
        }
        Ok(elements)
    }

    async fn elements_with_status(
        &self,
        array: JobId,
        status: Status,
    ) -> Result<Vec<JobId>, Error> {
        let filter = Filter { batch: Some(array), status: Some(status), ..Filter::default() };
        self.list_all_ids(filter, |_| true).await
    }

    /// Returns the id and status of each of these jobs that is an array.
    pub(crate) async fn fetch_array_statuses(
        &self,
        ids: &[JobId],
    ) -> Result<Vec<(JobId, Status)>, Error> {
        let array = |job: JobView| job.options?.array_size().map(|_| (job.id, job.status));
        Ok(self.fetch_and_map_jobs(ids, array).await?.into_iter().flatten().flatten().collect())
    }
}
