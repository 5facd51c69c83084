//! Names the route to use where an array's id does not stand for its elements.

use hyper::header::HeaderValue;

use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::types::JobId;
use crate::web::request::Call;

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
