//! The API route that waits for many jobs.

use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::json::JobShape;
use crate::format::schema;
use crate::net::replica_queries;
use crate::types::JobId;
use crate::web::api::batch::{deserialize_bounded_list, parse_ids};
use crate::web::api::jobs::prefers_result_only;
use crate::web::api::responses::Json;
use crate::web::request::{Call, parse_wait_ms};
use crate::web::response::misplaced;
use crate::wire::message::{Code, Refusal, Reply, Request, WAIT_JOBS_MAX};
use crate::wire::reads::Consistency;
use crate::wire::rights;

/// The jobs to wait for.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Wait")]
pub(super) struct WaitBody {
    #[serde(deserialize_with = "deserialize_bounded_list")]
    #[schemars(with = "Vec<JobId>", length(max = WAIT_JOBS_MAX))]
    ids: Vec<String>,
    /// How long to wait for the last job, up to 30s.
    #[serde(default)]
    #[schemars(with = "Option<schema::Duration>")]
    wait: Option<String>,
}

/// A job that does not exist or cannot be read.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WaitError")]
struct ErrorShape {
    #[schemars(with = "JobId")]
    id: String,
    #[schemars(with = "Code")]
    code: &'static str,
    error: String,
}

impl ErrorShape {
    fn new(id: JobId, refusal: Refusal) -> Self {
        Self { id: id.to_string(), code: refusal.code.as_str(), error: refusal.message }
    }
}

/// The outcome of a wait. A job that is in neither list has not finished.
#[derive(Serialize, JsonSchema)]
pub(super) struct Waited {
    /// The finished jobs, without their payloads.
    jobs: Vec<JobShape>,
    /// A job with `RESOURCE_EXHAUSTED` did not fit in the response. Request it again.
    errors: Vec<ErrorShape>,
}

pub(super) async fn wait_for_jobs(call: Call, body: WaitBody) -> Result<Json<Waited>, Refusal> {
    call.query.end()?;
    if body.ids.len() > WAIT_JOBS_MAX {
        let text = format!("`ids` lists {} jobs; the limit is {WAIT_JOBS_MAX}", body.ids.len());
        return Err(Refusal::invalid(text));
    }
    let wait_ms = parse_wait_ms(body.wait.as_deref())?;
    let (ids, hidden) = partition_visible_and_hidden(&call, parse_ids(&body.ids)?).await?;
    let request = Request::WaitJobs { ids: ids.clone(), wait_ms };
    let reply = call.ask_here(request, Duration::from_millis(wait_ms)).await?;
    let Reply::Waited(results) = rights::shown(&call.pass, reply) else {
        return Err(misplaced());
    };
    let errors =
        hidden.into_iter().map(|id| ErrorShape::new(id, rights::job_not_found(id))).collect();
    let mut waited = Waited { jobs: Vec::new(), errors };
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(job) if job.status.is_final() => waited.jobs.push(JobShape::from(&job)),
            Ok(_) => {}
            Err(refusal) => waited.errors.push(ErrorShape::new(id, refusal)),
        }
    }
    if prefers_result_only(&call) {
        waited.jobs.iter_mut().for_each(JobShape::drop_bulky_fields);
    }
    Ok(Json::new(&waited))
}

/// Returns the ids that the caller may wait for, and the others. A wait for a job of another queue
/// would tell a limited token when that job finishes.
async fn partition_visible_and_hidden(
    call: &Call,
    ids: Vec<JobId>,
) -> Result<(Vec<JobId>, Vec<JobId>), Refusal> {
    if !call.pass.is_bound() {
        return Ok((ids, Vec::new()));
    }
    let pass = Arc::clone(&call.pass);
    replica_queries::queue(&call.ctx, Consistency::Linearizable, move |machine| {
        ids.into_iter().partition(|id| machine.job(*id).is_some_and(|job| pass.is_for(&job.queue)))
    })
    .await
}
