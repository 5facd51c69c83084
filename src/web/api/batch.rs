//! API routes that submit, cancel, retry, update or purge jobs in bulk. Each job gets one result,
//! in request order.

use std::fmt::{self, Formatter};
use std::marker::PhantomData;

use schemars::JsonSchema;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::format::fields::{
    deserialize_from_str, deserialize_needs, deserialize_one_or_many, deserialize_or_default,
    deserialize_whole_number,
};
use crate::format::job_options::{JobOptions, Priority};
use crate::format::json::{ChangedShape, FailedShape};
use crate::format::number::Number;
use crate::format::resources::NeedList;
use crate::format::schema::{Amounts, OneOrMany, merge_variants_into_object};
use crate::format::shapes::correction::{ArrayLimit, CorrectionOptions, TagOrNothing, TimeLimit};
use crate::format::shapes::workflow::StaleShape;
use crate::jobs::bulk::RetryMode;
use crate::jobs::job::correction::Correction;
use crate::types::{JobId, Tag};
use crate::web::api::arrays::{self, ChildArray};
use crate::web::api::jobs;
use crate::web::api::json_payloads::WithPayloads;
use crate::web::api::queues::exceptions::LimitBody;
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::wire::message::{Code, Refusal, Request, Submitted};

/// Maximum jobs per request.
const JOBS_MAX: usize = 10_000;

/// Deserializes a list, and fails as soon as it is too long. Checking the length afterwards would
/// be too late, because parsed items may be far larger than their text.
pub(super) fn deserialize_bounded_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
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

/// Like [`deserialize_bounded_list`], but `null` is an empty list.
pub(super) fn deserialize_optional_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(bound = "T: Deserialize<'de>")]
    struct List<T>(#[serde(deserialize_with = "deserialize_bounded_list")] Vec<T>);

    Ok(Option::deserialize(from)?.map_or_else(Vec::new, |List(items)| items))
}

/// Jobs to submit.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewJobs")]
pub(super) struct BatchBody {
    #[serde(deserialize_with = "deserialize_bounded_list")]
    #[schemars(length(max = JOBS_MAX))]
    jobs: Vec<JobOptions>,
    /// Accept all jobs or none.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    atomic: bool,
    /// Submit the jobs atomically, as the elements of an array that is the child of a job. They
    /// get their ids from the array.
    array: Option<ChildArray>,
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
pub(super) const JOB_BYTES: usize = 1 << 10;

/// Maximum number of different needs that are checked for a warning.
const CHECKS_MAX: usize = 16;

pub(super) async fn submit_jobs(
    mut call: Call,
    body: WithPayloads<BatchBody>,
) -> Result<Json<SubmitResults>, Refusal> {
    call.query.end()?;
    let BatchBody { mut jobs, atomic, array } = body.0;
    call.reserve_memory(jobs.len() * JOB_BYTES)?;
    if let Some(array) = &array {
        array.make_elements(&mut jobs)?;
    }
    let mut new = Vec::with_capacity(jobs.len());
    for (at, asked) in (0..).zip(jobs) {
        new.push(jobs::build_job(asked, None).map_err(|refusal| {
            let message = format!("job {at}: {}; nothing was submitted", refusal.message);
            Refusal { item: Some(at), message, ..refusal }
        })?);
    }
    let mut checks = Vec::new();
    for check in new.iter().filter_map(Request::resource_check_for_job) {
        if checks.len() < CHECKS_MAX && !checks.contains(&check) {
            checks.push(check);
        }
    }
    let results = if let Some(array) = array {
        array.submit(&call, new).await?.into_iter().map(Ok).collect()
    } else if atomic {
        call.client().submit_atomic(new).await?.into_iter().map(Ok).collect()
    } else {
        call.client().submit_batch(new).await?
    };
    let jobs: Vec<TakenShape> = results.into_iter().map(TakenShape::from).collect();
    if !jobs.iter().any(|job| job.created) {
        checks.clear();
    }
    let warning = jobs::first_unmet_resources_warning(&call, checks).await;
    Ok(Json::new(&SubmitResults { jobs, warning }))
}

/// The jobs to change.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Ids")]
pub(super) struct IdsBody {
    #[serde(deserialize_with = "deserialize_bounded_list")]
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
#[schemars(rename = "ChangeResult", transform = merge_variants_into_object)]
enum Changed<'a> {
    Done(ChangedShape),
    Not(FailedShape<'a>),
}

/// One result per job, in request order.
#[derive(Serialize, JsonSchema)]
pub(super) struct Results<'a> {
    jobs: Vec<Changed<'a>>,
    #[serde(flatten)]
    stale: StaleShape,
    /// Present if no live worker has the slots or resources that the first changed job now needs,
    /// or if the change has left out elements of an array.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

fn build_per_job_results<'a, T>(
    ids: &[JobId],
    results: &'a [Result<T, Refusal>],
    word: impl Fn(&T) -> &'static str,
) -> Results<'a> {
    let each = ids.iter().zip(results).map(|(id, result)| match result {
        Ok(done) => Changed::Done(ChangedShape::new(*id, word(done))),
        Err(refusal) => Changed::Not(
            FailedShape::new(*id, &refusal.message).with_call_ended(refusal.call_ended),
        ),
    });
    Results { jobs: each.collect(), stale: StaleShape::default(), warning: None }
}

pub(super) async fn cancel(call: Call, body: IdsBody) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let results = call.client().cancel(&ids).await?;
    Ok(Json::new(&build_per_job_results(&ids, &results, |status| status.as_str())))
}

/// Declares a body with ids, its own keys, and the keys that correct a job. `#[serde(flatten)]`
/// would buffer the values of unknown keys, and omit the key from an error.
macro_rules! correcting_body {
    ($(#[$attribute:meta])* $name:ident { $($(#[$key_attribute:meta])* $key:ident: $type:ty,)* }) => {
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        $(#[$attribute])*
        pub(super) struct $name {
            #[serde(deserialize_with = "deserialize_bounded_list")]
            #[schemars(with = "Vec<JobId>", length(max = JOBS_MAX))]
            ids: Vec<String>,
            $($(#[$key_attribute])* #[serde(default)] $key: $type,)*
            /// New amounts of resources. The other needs stay, and an amount of 0 removes a need.
            #[serde(default, alias = "needs", deserialize_with = "deserialize_needs")]
            #[schemars(with = "Option<Amounts>")]
            need: Option<Vec<NeedList>>,
            /// The new number of slots.
            #[serde(default, deserialize_with = "deserialize_whole_number")]
            slots: Option<u32>,
            /// The new time limit for one attempt, such as `2h`, or `none`.
            #[serde(default, rename = "job-timeout", alias = "job_timeout")]
            #[serde(deserialize_with = "deserialize_from_str")]
            #[schemars(with = "Option<String>")]
            job_timeout: Option<TimeLimit>,
            /// The new priority.
            #[serde(default, deserialize_with = "deserialize_whole_number")]
            priority: Option<Priority>,
            /// The tags that replace the job's tags. An empty list removes them.
            #[serde(default, alias = "tags", deserialize_with = "deserialize_one_or_many")]
            #[schemars(with = "Option<OneOrMany<Tag>>")]
            tag: Option<Vec<TagOrNothing>>,
            /// How many elements of an array may run at once, or `none`.
            #[serde(default, rename = "array-limit", alias = "array_limit")]
            #[serde(deserialize_with = "deserialize_from_str")]
            #[schemars(with = "Option<LimitBody>")]
            array_limit: Option<ArrayLimit>,
        }

        impl $name {
            fn into_correction(self) -> Result<Correction, Refusal> {
                let Self { need, slots, job_timeout, priority, tag: tags, array_limit, .. } = self;
                let options =
                    CorrectionOptions { need, slots, job_timeout, priority, tags, array_limit };
                options.to_correction().map_err(Refusal::invalid)
            }
        }
    };
}

correcting_body! {
    /// The jobs to retry, and any new options for them.
    #[schemars(rename = "Retry")]
    RetryBody {
        /// Start the jobs regardless of their prerequisites, batch members and start times.
        #[serde(deserialize_with = "deserialize_or_default")]
        ignore_after: bool,
        /// Discard the saved steps, cursors and signals.
        #[serde(deserialize_with = "deserialize_or_default")]
        restart: bool,
        /// Run these steps, waits or calls again, although the job has gone on after their
        /// failures. `*` matches any text. If a name matches in none of the jobs, none is retried.
        #[serde(deserialize_with = "deserialize_one_or_many")]
        #[schemars(with = "Option<OneOrMany<String>>")]
        redo: Option<Vec<String>>,
    }
}

correcting_body! {
    /// Pending jobs, and at least one new option for them.
    #[schemars(rename = "Update")]
    UpdateBody {}
}

pub(super) async fn retry(
    call: Call,
    mut body: RetryBody,
) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let redo = body.redo.take().unwrap_or_default();
    let mode = RetryMode::from_options(body.restart, &redo).map_err(Refusal::invalid)?;
    let mode = RetryMode { ignores_after: body.ignore_after, ..mode };
    let correction = body.into_correction()?;
    call.client().forget_failures_with_elements(&ids, &redo).await?;
    let results = call.client().find_elements_and_retry(&ids, &correction, mode).await?;
    let retried = succeeded_ids(&ids, &results);
    let stale = StaleShape::new(&call.client().jobs_with_stale_inputs(&retried).await);
    let warning = oversized_job_warning(&call, &retried, &correction).await;
    Ok(Json::new(&Results {
        stale,
        warning,
        ..build_per_job_results(&ids, &results, |()| "pending")
    }))
}

pub(super) async fn update(
    call: Call,
    body: UpdateBody,
) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let correction = body.into_correction()?;
    if let Some(fault) = correction.validation_error() {
        return Err(Refusal::invalid(fault));
    }
    let (results, arrays) = call.client().update_jobs(&ids, &correction).await?;
    let warning = oversized_job_warning(&call, &succeeded_ids(&ids, &results), &correction).await;
    let warning = warning.or(arrays.iter().find(|it| it.skipped > 0).map(ToString::to_string));
    Ok(Json::new(&Results { warning, ..build_per_job_results(&ids, &results, |()| "pending") }))
}

fn succeeded_ids(ids: &[JobId], results: &[Result<(), Refusal>]) -> Vec<JobId> {
    ids.iter().zip(results).filter(|(_, result)| result.is_ok()).map(|(id, _)| *id).collect()
}

async fn oversized_job_warning(
    call: &Call,
    changed: &[JobId],
    correction: &Correction,
) -> Option<String> {
    let first = changed.first().copied().filter(|_| !correction.is_empty())?;
    call.client().worker_capacity_warning(first).await
}

pub(super) async fn run_now(call: Call, body: IdsBody) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let warning = arrays::unchanged_elements_warning(&call, &ids).await;
    let results = call.client().run_now(&ids).await?;
    Ok(Json::new(&Results { warning, ..build_per_job_results(&ids, &results, |()| "pending") }))
}

pub(super) async fn purge(call: Call, body: IdsBody) -> Result<Json<Results<'static>>, Refusal> {
    call.query.end()?;
    let ids = parse_ids(&body.ids)?;
    let warning = arrays::unchanged_elements_warning(&call, &ids).await;
    let results = call.client().purge(&ids).await?;
    Ok(Json::new(&Results { warning, ..build_per_job_results(&ids, &results, |()| "purged") }))
}
