//! Submits an array of children, and names the route to use where an array's id does not stand for
//! its elements.

use hyper::header::HeaderValue;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::format::fields::deserialize_from_str;
use crate::format::job_options::JobOptions;
use crate::format::metadata::MetaEntry;
use crate::jobs::dependencies::array::{INDEX, element_id};
use crate::jobs::job::NewJob;
use crate::jobs::job::children::child_array;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::types::JobId;
use crate::web::request::Call;
use crate::wire::message::{Refusal, Submitted};

/// An array that a job calls.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ChildArray {
    /// The array's id, for which the parent then waits.
    #[serde(deserialize_with = "deserialize_id")]
    id: JobId,
    /// The unfinished job that calls the array.
    #[serde(deserialize_with = "deserialize_id")]
    parent: JobId,
}

fn deserialize_id<'de, D: serde::Deserializer<'de>>(from: D) -> Result<JobId, D::Error> {
    deserialize_from_str(from)?.ok_or_else(|| serde::de::Error::custom("expected a job id"))
}

impl ChildArray {
    /// Gives each job its id, its batch and its index.
    pub(super) fn make_elements(&self, jobs: &mut [JobOptions]) -> Result<(), Refusal> {
        for (at, job) in (0..).zip(jobs) {
            if job.id.is_some() || job.in_batch.is_some() || job.parent.is_some() {
                return Err(Refusal::invalid(format!(
                    "job {at}: the array sets `id`, `in-batch` and `parent`, so omit them; nothing \
                     was submitted"
                )));
            }
            (job.id, job.in_batch) = (Some(element_id(self.id, at)), Some(self.id.into()));
            let meta = job.meta.get_or_insert_default();
            if meta.iter().all(|it| it.name != INDEX) {
                meta.push(MetaEntry::new(INDEX.into(), at.to_string()).map_err(Refusal::invalid)?);
            }
        }
        Ok(())
    }

    /// Submits the array with its elements, and returns only their results.
    pub(super) async fn submit(
        &self,
        call: &Call,
        elements: Vec<NewJob>,
    ) -> Result<Vec<Submitted>, Refusal> {
        let jobs = child_array(self.id, self.parent, None, elements).map_err(Refusal::invalid)?;
        let results = call.client().submit_atomic(jobs).await?;
        Ok(results.into_iter().skip(1).collect())
    }
}

/// Returns a warning if `ids` has an array, for a change that does not extend to its elements.
pub(super) async fn unchanged_elements_warning(call: &Call, ids: &[JobId]) -> Option<String> {
    let id = first_visible_array(call, ids).await?;
    Some(format!(
        "job {id} is an array, and this change does not extend to its elements: pass their ids, \
         which GET jobs?batch={id} lists"
    ))
}

/// Adds a header to the empty output or result of an array.
pub(super) async fn add_warning_header_if_array(call: &Call, id: JobId, response: &mut Response) {
    let text = first_visible_array(call, &[id]).await.map(|id| {
        format!(
            "this job is an array: GET jobs?batch={id} lists its elements, and GET \
             jobs/{id}/inputs returns their results"
        )
    });
    if let Some(value) = text.and_then(|text| HeaderValue::from_str(&text).ok()) {
        response.headers_mut().insert("x-raftq-warning", value);
    }
}

/// Returns the first array that the caller may see. This only serves advice, so a local read is
/// enough.
async fn first_visible_array(call: &Call, ids: &[JobId]) -> Option<JobId> {
    let (ids, pass) = (ids.to_vec(), call.pass.clone());
    let found = replica_queries::look(&call.ctx, move |look| {
        let mut jobs = ids.iter().filter_map(|id| look.machine.job(*id));
        jobs.find(|job| job.is_array() && pass.is_for(&job.queue)).map(|job| job.id)
    });
    found.await.ok()?
}
