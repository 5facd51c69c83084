//! API routes that submit, cancel, retry or purge jobs in bulk. Each job gets one result, in
//! request order.

use std::fmt::{self, Formatter};
use std::marker::PhantomData;

use schemars::JsonSchema;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::format::job_options::JobOptions;
use crate::format::json::{ChangedShape, FailedShape};
use crate::format::number::Number;
use crate::format::schema::merge_variants;
use crate::jobs::bulk::RetryMode;
use crate::types::JobId;
use crate::web::api::jobs;
use crate::web::api::json_payloads::WithPayloads;
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::wire::message::{Code, Refusal, Request, Submitted};

/// Maximum jobs per request.
const JOBS_MAX: usize = 10_000;

/// Deserializes a list, and fails as soon as it is too long. Checking the length afterwards would
/// be too late, because parsed items may be far larger than their text.
pub(super) fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, to: &mut Formatter<'_>) -> fmt::Result {
            to.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Vec<T>, A::Error> {
            let mut items = Vec::new();
            while let Some(item) = from.next_element()? {
                if items.len() >= JOBS_MAX {
                    return Err(A::Error::custom(format!(
                        "a request can contain at most {JOBS_MAX} jobs"
                    )));
                }
                items.push(item);
            }
            Ok(items)
        }
    }

    from.deserialize_seq(Items(PhantomData))
}

/// Jobs to submit.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewJobs")]
pub(super) struct BatchBody {
    #[serde(deserialize_with = "bounded")]
    #[schemars(length(max = JOBS_MAX))]
    jobs: Vec<JobOptions>,
    /// Accept all jobs or none.
    #[serde(default)]
    atomic: bool,
}

/// The result for one job. `id` is set if the job was accepted.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SubmitResult")]
struct TakenShape {
    id: Option<String>,
    created: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Code>")]
    code: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The job may have been accepted. Retry with the same id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unknown: bool,
}

impl From<Result<Submitted, Refusal>> for TakenShape {
    fn from(result: Result<Submitted, Refusal>) -> Self {
        let submitted = result.as_ref().ok();
        let refusal = result.as_ref().err();
        Self {
            id: submitted.map(|submitted| submitted.id.to_string()),
            created: submitted.is_some_and(|submitted| submitted.created),
            index: submitted.and_then(|submitted| submitted.index).map(|index| Number(index.0)),
            code: refusal.map(|refusal| refusal.code.as_str()),
            error: refusal.map(|refusal| refusal.message.clone()),
            unknown: refusal.is_some_and(|refusal| refusal.unknown),
        }
    }
}

/// One result per job, in request order.
#[derive(Serialize, JsonSchema)]
pub(super) struct SubmitResults {
    jobs: Vec<TakenShape>,
    /// Present if no live worker has the slots or resources that one of the jobs needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// The approximate memory of a job in a list, with its options and its result.
const JOB_BYTES: usize = 1 << 10;

/// Maximum number of different needs that are checked for a warning.
const CHECKS_MAX: usize = 16;

pub(super) async fn submit(
    mut call: Call,
    body: WithPayloads<BatchBody>,
) -> Result<Json<SubmitResults>, Refusal> {
    call.query.end()?;
    let BatchBody { jobs, atomic } = body.0;
    call.reserve(jobs.len() * JOB_BYTES)?;
    let mut new = Vec::with_capacity(jobs.len());
    for (at, asked) in (0..).zip(jobs) {
        new.push(jobs::job(asked, None).map_err(|refusal| {
            let message = format!("job {at}: {}; nothing was submitted", refusal.message);
            Refusal { item: Some(at), message, ..refusal }
        })?);
    }
    let mut checks = Vec::new();
    for check in new.iter().filter_map(Request::checking_needs) {
        if checks.len() < CHECKS_MAX && !checks.contains(&check) {
            checks.push(check);
        }
    }
    let results = if atomic {
        call.client().submit_atomic(new).await?.into_iter().map(Ok).collect()
    } else {
        call.client().submit_batch(new).await?
    };
    let jobs = results.into_iter().map(TakenShape::from).collect();
    let warning = jobs::first_warning(&call, checks).await;
    Ok(Json::new(&SubmitResults { jobs, warning }))
}

/// The jobs to change.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Ids")]
pub(super) struct IdsBody {
    #[serde(deserialize_with = "bounded")]
    #[schemars(with = "Vec<JobId>", length(max = JOBS_MAX))]
    ids: Vec<String>,
}

pub(super) fn parse_ids(ids: &[String]) -> Result<Vec<JobId>, Refusal> {
    let wrong = |id: &str, error| Refusal::invalid(format!("{id:?}: {error}"));
    ids.iter()
        .map(|id| id.parse().map_err(|error: crate::types::IdError| wrong(id, error)))
        .collect()
}

/// The result of changing one job.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "ChangeResult", transform = merge_variants)]
enum Changed<'a> {
    Done(ChangedShape),
    Not(FailedShape<'a>),
}

/// One result per job, in request order.
#[derive(Serialize, JsonSchema)]
pub(super) struct Results<'a> {
    jobs: Vec<Changed<'a>>,
}

fn changed<T>(
    ids: &[JobId],
    results: &[Result<T, Refusal>],
    word: impl Fn(&T) -> &'static str,
) -> Json<Results<'static>> {
    let each = ids.iter().zip(results).map(|(id, result)| match result {
        Ok(done) => Changed::Done(ChangedShape::new(*id, word(done))),
        Err(refusal) => Changed::Not(FailedShape::new(*id, &refusal.message)),
    });
    Json::new(&Results { jobs: each.collect() })
}

pub(super) async fn cancel(call: Call, body: IdsBody) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let results = call.client().cancel(&ids).await?;
    Ok(changed(&ids, &results, |status| status.as_str()))
}

/// The jobs to retry.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Retry")]
pub(super) struct RetryBody {
    #[serde(deserialize_with = "bounded")]
    #[schemars(with = "Vec<JobId>", length(max = JOBS_MAX))]
    ids: Vec<String>,
    /// Start the jobs regardless of their prerequisites, batch members and start times.
    #[serde(default)]
    ignore_after: bool,
    /// Discard the saved steps and cursors.
    #[serde(default)]
    restart: bool,
}

pub(super) async fn retry(call: Call, body: RetryBody) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let RetryBody { ids, ignore_after, restart } = body;
    let ids = parse_ids(&ids)?;
    let mode = RetryMode { ignores_after: ignore_after, restarts: restart };
    let results = call.client().change_jobs(mode.action(), &ids).await?;
    Ok(changed(&ids, &results, |()| "pending"))
}

pub(super) async fn run_now(call: Call, body: IdsBody) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let results = call.client().run_now(&ids).await?;
    Ok(changed(&ids, &results, |()| "pending"))
}

pub(super) async fn purge(call: Call, body: IdsBody) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let results = call.client().purge(&ids).await?;
    Ok(changed(&ids, &results, |()| "purged"))
}
