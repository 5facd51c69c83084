//! API routes that submit, cancel, retry or purge jobs in bulk. Each job gets one result, in
//! request order.

use std::fmt::{self, Formatter};
use std::marker::PhantomData;

use hyper::StatusCode;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::format::job_options::JobOptions;
use crate::format::json::{ChangedShape, FailedShape};
use crate::format::number::Number;
use crate::net::http::messages::Response;
use crate::types::JobId;
use crate::web::api::{jobs, json_payloads};
use crate::web::request::Call;
use crate::web::response;
use crate::wire::message::{Refusal, Submitted};

/// Maximum jobs per request.
const JOBS_MAX: usize = 10_000;

/// Deserializes a list, and fails as soon as it is too long. Checking the length afterwards would
/// be too late, because parsed items may be far larger than their text.
fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Vec<T>, D::Error> {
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchBody {
    #[serde(deserialize_with = "bounded")]
    jobs: Vec<JobOptions>,
    /// Accept all jobs or none.
    #[serde(default)]
    atomic: bool,
}

/// The result for one job. `id` is set if the job was accepted.
#[derive(Serialize)]
struct TakenShape {
    id: Option<String>,
    created: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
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

#[derive(Serialize)]
struct Results<T> {
    jobs: Vec<T>,
}

pub(super) async fn submit(mut call: Call) -> Result<Response, Refusal> {
    call.query.end()?;
    let BatchBody { jobs, atomic } = call.object_by(json_payloads::parse_many).await?;
    let mut new = Vec::with_capacity(jobs.len());
    for (at, asked) in (0..).zip(jobs) {
        new.push(jobs::job(asked, None).map_err(|refusal| {
            let message = format!("job {at}: {}; nothing was submitted", refusal.message);
            Refusal { item: Some(at), message, ..refusal }
        })?);
    }
    let results = if atomic {
        call.client().submit_atomic(new).await?.into_iter().map(Ok).collect()
    } else {
        call.client().submit_batch(new).await?
    };
    let jobs = results.into_iter().map(TakenShape::from).collect();
    Ok(response::json(StatusCode::OK, &Results { jobs }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IdsBody {
    #[serde(deserialize_with = "bounded")]
    ids: Vec<String>,
}

async fn ids(call: &mut Call) -> Result<Vec<JobId>, Refusal> {
    call.query.end()?;
    let IdsBody { ids } = call.object().await?;
    parse_ids(&ids)
}

fn parse_ids(ids: &[String]) -> Result<Vec<JobId>, Refusal> {
    let wrong = |id: &str, error| Refusal::invalid(format!("{id:?}: {error}"));
    ids.iter()
        .map(|id| id.parse().map_err(|error: crate::types::IdError| wrong(id, error)))
        .collect()
}

/// The result of changing one job.
#[derive(Serialize)]
#[serde(untagged)]
enum Changed<'a> {
    Done(ChangedShape),
    Not(FailedShape<'a>),
}

fn changed<T>(
    ids: &[JobId],
    results: &[Result<T, Refusal>],
    word: impl Fn(&T) -> &'static str,
) -> Response {
    let each = ids.iter().zip(results).map(|(id, result)| match result {
        Ok(done) => Changed::Done(ChangedShape::new(*id, word(done))),
        Err(refusal) => Changed::Not(FailedShape::new(*id, &refusal.message)),
    });
    response::json(StatusCode::OK, &Results { jobs: each.collect() })
}

pub(super) async fn cancel(mut call: Call) -> Result<Response, Refusal> {
    let ids = ids(&mut call).await?;
    let results = call.client().cancel(&ids).await?;
    Ok(changed(&ids, &results, |status| status.as_str()))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RetryBody {
    #[serde(deserialize_with = "bounded")]
    ids: Vec<String>,
    #[serde(default)]
    ignore_after: bool,
}

pub(super) async fn retry(mut call: Call) -> Result<Response, Refusal> {
    call.query.end()?;
    let RetryBody { ids, ignore_after } = call.object().await?;
    let ids = parse_ids(&ids)?;
    let results = if ignore_after {
        call.client().retry_ignoring_after(&ids).await?
    } else {
        call.client().retry(&ids).await?
    };
    Ok(changed(&ids, &results, |()| "pending"))
}

pub(super) async fn run_now(mut call: Call) -> Result<Response, Refusal> {
    let ids = ids(&mut call).await?;
    let results = call.client().run_now(&ids).await?;
    Ok(changed(&ids, &results, |()| "pending"))
}

pub(super) async fn purge(mut call: Call) -> Result<Response, Refusal> {
    let ids = ids(&mut call).await?;
    let results = call.client().purge(&ids).await?;
    Ok(changed(&ids, &results, |()| "purged"))
}
