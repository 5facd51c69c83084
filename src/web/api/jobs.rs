//! API routes that submit, list, explain and wait for jobs.

use std::time::Duration;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::format::fields::deserialize_or_default;
use crate::format::job_options::JobOptions;
use crate::format::json::JobShape;
use crate::format::lossy_text::LossyText;
use crate::format::metadata::{MetaEntry, meta_filter};
use crate::format::number::Number;
use crate::format::schema::exempt_from_omit_null;
use crate::format::why::WhyShape;
use crate::format::{new_job, times, values};
use crate::jobs::filter::{Filter, Order, State};
use crate::jobs::intake::{PERCENT_MAX, ProgressReport};
use crate::jobs::job::NewJob;
use crate::jobs::options::hidden_values::hide_values_from;
use crate::jobs::text_search;
use crate::replica::reads::from_image::{find_visible_job, get_job, list_jobs, no_such_job};
use crate::types::{Fence, GroupName, JobId, QueueName};
use crate::web::api::arrays;
use crate::web::api::handler::Input;
use crate::web::api::lossy_text::WithLossyText;
use crate::web::api::responses::{Created, Json, Read, ResultBytes};
use crate::web::query::Query;
use crate::web::reads;
use crate::web::request::{Call, WAIT_MAX, new_id};
use crate::web::response;
use crate::web::response::misplaced;
use crate::wire::message::{Code, LIST_JOBS_MAX, Refusal, Reply, Request, Submitted};
use crate::wire::reads::{Consistency, Detail};
use crate::wire::rights;

/// Default jobs per page.
const LIMIT_DEFAULT: u64 = 100;

/// Parses a job filter from a query. The order is newest first, unless `after` is given. A batch
/// is listed oldest first, unless `before` is given.
pub(in crate::web) fn parse_filter(query: &mut Query) -> Result<Filter, Refusal> {
    let text =
        query.by("text", |text| text_search::fault(text).map_or(Ok(text.to_owned()), Err))?;
    let (before, after): (Option<JobId>, _) = (query.get("before")?, query.get("after")?);
    if before.is_some() && after.is_some() {
        return Err(Refusal::invalid("specify before or after, not both"));
    }
    let (group, owner) =
        (parse_group_or_owner(query, "group")?, parse_group_or_owner(query, "owner")?);
    let limit = query.by("limit", values::count)?.unwrap_or(LIMIT_DEFAULT);
    let batch: Option<JobId> = query.get("batch")?;
    let meta: Result<Vec<MetaEntry>, _> =
        query.all("meta").iter().map(|text| text.parse()).collect();
    let meta = meta.map_err(|why| format!("meta: {why}")).and_then(|entries| meta_filter(&entries));
    let state = query.by("status", str::parse::<State>)?;
    let selected = Filter::selecting(state, query.text("signal")?).map_err(Refusal::invalid)?;
    Ok(Filter {
        queue: query.get("queue")?,
        worker: query.get("worker")?,
        tag: query.get("tag")?,
        batch,
        cron: query.get("cron")?,
        meta: meta.map_err(Refusal::invalid)?,
        group,
        owner,
        text,
        since_ms: query.by("since", times::past_here)?,
        until_ms: query.by("until", times::past_here)?,
        newest: before.is_some() || after.is_none() && batch.is_none(),
        previews: true,
        after: after.or(before),
        limit: u32::try_from(limit.min(LIST_JOBS_MAX as u64)).unwrap_or(u32::MAX),
        ..selected
    })
}

/// Parses a group or an owner. `Query::get` would trim the name, and spaces are significant in it.
fn parse_group_or_owner(
    query: &mut Query,
    key: &'static str,
) -> Result<Option<GroupName>, Refusal> {
    let name = query.text(key)?.map(|name| GroupName::new(&name)).transpose();
    name.map_err(|why| Refusal::invalid(format!("{key}: {why}")))
}

/// A page of jobs. It is empty only if no further job matches.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Jobs")]
pub(super) struct PageShape {
    jobs: Vec<JobShape>,
    /// The cursor for the next page. Pass the cursor as `after` if the oldest jobs come first.
    /// Otherwise pass the cursor as `before`.
    next: Option<String>,
    index: Number,
}

pub(super) async fn list(mut call: Call) -> Result<Read<PageShape>, Refusal> {
    let mut filter = parse_filter(&mut call.query)?;
    if call.query.get("mine")? == Some(true) {
        let invalid = |why| Refusal::invalid(format!("mine: your name cannot own jobs: {why}"));
        if filter.owner.replace(GroupName::new(&call.pass.name).map_err(invalid)?).is_some() {
            return Err(Refusal::invalid("specify mine or owner, not both"));
        }
    }
    if call.query.get("by_submission")? == Some(true) {
        filter.order = Order::Submission;
    }
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    rights::check(&call.pass, &Request::ListJobs(Box::new(filter.clone())))?;
    Read::new(&call.ctx, consistency, move |machine| {
        let (jobs, next) = loop {
            #[expect(clippy::wildcard_enum_match_arm, reason = "a list has no other response")]
            match rights::shown(&call.pass, list_jobs(machine, &filter)) {
                Reply::Jobs { jobs, more: true, after } if jobs.is_empty() => filter.after = after,
                Reply::Jobs { jobs, after, .. } => break (jobs, after),
                Reply::Refused(refusal) => return Err(refusal),
                _ => return Err(misplaced()),
            }
        };
        let wait_of = |id| {
            let mut wait = machine.current_wait(machine.job(id)?)?;
            machine.hide_unreadable_child(&call.pass, &mut wait);
            Some(wait)
        };
        Ok(PageShape {
            jobs: jobs.iter().map(|job| JobShape::listed(job, wait_of(job.id).as_ref())).collect(),
            next: next.map(|id| id.to_string()),
            index: Number(machine.applied_index().0),
        })
    })
    .await
}

pub(super) async fn get(mut call: Call) -> Result<Read<JobShape>, Refusal> {
    let id: JobId = call.name()?;
    let wait = call.query.by("wait", values::duration)?;
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    if let Some(wait) = wait {
        wait_until_finished(&call, id, wait).await?;
    }
    // A historical read may be cached, so its body must not depend on a header.
    let is_minimal = prefers_result_only(&call) && !matches!(consistency, Consistency::AtIndex(_));
    Read::new(&call.ctx, consistency, move |machine| {
        find_visible_job(machine, id, Some(&*call.pass))?;
        let mut job = get_job(machine, id, Detail::Checkpoints)?;
        machine.hide_unreadable_links(&call.pass, &mut job);
        hide_values_from(&call.pass, &mut job.options);
        let mut job = JobShape::whole(&job);
        if is_minimal {
            job.drop_bulky_fields();
        }
        Ok(job)
    })
    .await
}

/// Returns whether the `Prefer` header (RFC 7240) has this value.
pub(super) fn prefers(call: &Call, preference: &str) -> bool {
    call.headers.get_all("prefer").iter().any(|value| value == preference)
}

pub(super) fn prefers_result_only(call: &Call) -> bool {
    prefers(call, "raftq-result")
}

/// Waits up to `wait` for a job to finish.
async fn wait_until_finished(call: &Call, id: JobId, wait: Duration) -> Result<(), Refusal> {
    if call.pass.is_bound() {
        // The wait uses this node's credential, and would reveal when a hidden job finishes.
        call.client().get(id).await?;
    }
    let mut jobs = call.client().wait(&[id], Some(wait.min(WAIT_MAX))).await?;
    jobs.pop().ok_or_else(misplaced)?.map(drop)
}

pub(super) async fn explain_job(mut call: Call) -> Result<Read<WhyShape>, Refusal> {
    let id: JobId = call.name()?;
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    Read::new(&call.ctx, consistency, move |machine| {
        let why = machine.explain_job(id).filter(|why| call.pass.is_for(&why.queue));
        let mut why = why.ok_or_else(|| no_such_job(machine, id))?;
        machine.hide_unreadable_reasons(&call.pass, &mut why);
        // A historical read uses the log's clock.
        let is_past = matches!(consistency, Consistency::AtIndex(_));
        Ok(WhyShape::new(&if is_past { why } else { why.with_current_time(clock::wall()) }))
    })
    .await
}

pub(super) async fn get_result(mut call: Call) -> Result<ResultBytes, Refusal> {
    let id: JobId = call.name()?;
    let partial = call.query.get("partial")?.unwrap_or(false);
    call.query.end()?;
    let job = call.client().get_completed_job_or_error(id).await?;
    if job.is_stdout_cut() && !partial {
        let text =
            format!("{}; add ?partial=true to get the partial result", job.truncation_message());
        return Err(Refusal::new(Code::FailedPrecondition, text));
    }
    let kind = HeaderValue::from_static("application/octet-stream");
    let mut response = response::bytes(StatusCode::OK, kind, job.stdout());
    if job.is_stdout_cut() {
        response.headers_mut().insert("x-raftq-truncated", HeaderValue::from_static("true"));
    }
    if job.members.is_some() {
        arrays::add_warning_header_if_array(&call, id, &mut response).await;
    }
    Ok(ResultBytes(response))
}

/// Builds a job from a request body. `id` comes from the URL, and must match any id in the body.
pub(in crate::web) fn build_job(asked: JobOptions, id: Option<JobId>) -> Result<NewJob, Refusal> {
    if asked.wait == Some(true) {
        return Err(Refusal::invalid(
            "`wait` works only when you submit a single job: omit it, and use GET jobs/ID?wait=30s",
        ));
    }
    let id = match (id, asked.id) {
        (Some(id), Some(other)) if id != other => {
            return Err(Refusal::invalid(format!(
                "the URL has job id {id}, but the body has job id {other}"
            )));
        }
        (id, other) => id.or(other).unwrap_or_else(new_id),
    };
    new_job::job(asked, id, &QueueName::default(), &JobOptions::default()).map_err(Refusal::invalid)
}

/// A job in a request body. Its parser keeps a JSON payload verbatim.
#[derive(JsonSchema)]
#[schemars(inline, description = "")]
pub(super) struct JobBody(pub(super) JobOptions);

impl Input for JobBody {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.read_and_parse_body(|body| new_job::read(body).map_err(Refusal::invalid))
            .await
            .map(Self)
    }
}

/// An accepted job. If the request waited, the response also has the job's keys.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Submitted", transform = exempt_from_omit_null)]
pub(super) struct AcceptedShape {
    #[serde(flatten)]
    job: Option<JobShape>,
    // Serialized here only if `job` does not have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "JobId", !skip_serializing_if)]
    id: Option<String>,
    /// `false` if the job already existed.
    created: bool,
    /// The index of the log entry that has the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<Number>,
    /// Present if no live worker has the slots or resources that the job needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl AcceptedShape {
    pub(super) fn new_response(submitted: &Submitted, job: Option<JobShape>) -> Created<Self> {
        Self::response_with_warning(submitted, job, None)
    }

    fn response_with_warning(
        submitted: &Submitted,
        job: Option<JobShape>,
        warning: Option<String>,
    ) -> Created<Self> {
        let id = job.is_none().then(|| submitted.id.to_string());
        let index = submitted.index.map(|index| Number(index.0));
        Created::new(
            submitted.created,
            &Self { job, id, created: submitted.created, index, warning },
        )
    }
}

/// Submits a job with the id in the URL. Safe to retry.
pub(super) async fn put(call: Call, body: JobBody) -> Result<Created<AcceptedShape>, Refusal> {
    let id: JobId = call.name()?;
    submit(call, body, Some(id)).await
}

/// Submits a job, generating an id unless the body has one.
pub(super) async fn post(call: Call, body: JobBody) -> Result<Created<AcceptedShape>, Refusal> {
    submit(call, body, None).await
}

async fn submit(
    mut call: Call,
    JobBody(mut asked): JobBody,
    id: Option<JobId>,
) -> Result<Created<AcceptedShape>, Refusal> {
    let wait_in_body = asked.wait.take().unwrap_or_default().then_some(WAIT_MAX);
    let wait = call.query.by("wait", values::duration)?.or(wait_in_body);
    call.query.end()?;
    let job = build_job(asked, id)?;
    call.reserve_memory(job.memory())?;
    let check = Request::resource_check_for_job(&job);
    let submitted = call.client().submit(job).await?;
    // An existing job may have other needs by now, or have finished.
    let warning = first_unmet_resources_warning(&call, check.filter(|_| submitted.created)).await;
    let Some(wait) = wait else {
        return Ok(AcceptedShape::response_with_warning(&submitted, None, warning));
    };
    // The job is accepted even if the wait fails.
    if wait_until_finished(&call, submitted.id, wait).await.is_err() {
        return Ok(AcceptedShape::response_with_warning(&submitted, None, warning));
    }
    let Reply::Job(job) = call.ask(Request::get_job(submitted.id)).await? else {
        return Err(misplaced());
    };
    Ok(AcceptedShape::response_with_warning(&submitted, Some(JobShape::whole(&job)), warning))
}

/// Makes checks from [`Request::resource_check_for_job`]. The jobs are accepted even if a check
/// fails.
pub(super) async fn first_unmet_resources_warning(
    call: &Call,
    checks: impl IntoIterator<Item = Request>,
) -> Option<String> {
    for check in checks {
        if let Ok(Reply::NeedsChecked(Some(warning))) = call.ask(check).await {
            return Some(warning);
        }
    }
    None
}

/// The progress of a running attempt.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Progress")]
pub(super) struct ProgressBody {
    fence: Number,
    #[schemars(range(max = PERCENT_MAX))]
    percent: u8,
    #[serde(default, deserialize_with = "deserialize_or_default")]
    note: LossyText,
}

/// An object without keys.
#[derive(Serialize, JsonSchema)]
pub(super) struct Empty {}

pub(super) async fn report_progress(
    call: Call,
    WithLossyText(body): WithLossyText<ProgressBody>,
) -> Result<Json<Empty>, Refusal> {
    let job: JobId = call.name()?;
    call.query.end()?;
    let ProgressBody { fence, percent, note: LossyText(note) } = body;
    if percent > PERCENT_MAX {
        return Err(Refusal::invalid(format!("percent must be 0 to {PERCENT_MAX}, not {percent}")));
    }
    let report = ProgressReport { job, fence: Fence(fence.0), percent, note };
    let Reply::ProgressNoted = call.ask(Request::ReportProgress(report)).await? else {
        return Err(misplaced());
    };
    Ok(Json::new(&Empty {}))
}
