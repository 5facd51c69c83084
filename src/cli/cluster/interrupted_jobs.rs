//! Names the running jobs that stopping some nodes would interrupt, for `cluster may-stop`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cli::support::exit::{Effect, Failure};
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::client::reads::Page;
use crate::collections::CollectExt;
use crate::format::display::{format_job_count, plain};
use crate::jobs::job::{JobView, Status};
use crate::types::{JobId, NodeId, WorkerId};
use crate::wire::message::{Filter, LIST_JOBS_MAX, Reply, Request};

/// Maximum number of jobs that one warning names.
const NAMED_MAX: usize = 10;

/// Timeout of each lookup. The answer of `may-stop` does not depend on them.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns warnings about the jobs that stopping `nodes` would interrupt, one line each.
pub(super) fn interruption_warnings(
    nodes: &[NodeId],
    loses_quorum: bool,
    session: &Session,
) -> Vec<String> {
    fetch_interruption_warnings(nodes, loses_quorum, session).unwrap_or_else(|failure| {
        vec![format!("raftq: cannot list the jobs that would be interrupted: {}", failure.message)]
    })
}

fn fetch_interruption_warnings(
    nodes: &[NodeId],
    loses_quorum: bool,
    session: &Session,
) -> Result<Vec<String>, Failure> {
    let program = session.program();
    let built_in = nodes.iter().copied().map(WorkerId::built_in).collect_set();
    let mut lines = Vec::new();
    for worker in &built_in {
        lines.extend(interruption_warning_lines(
            &fetch_running_jobs(Some(worker.clone()), session)?,
            &format!("on worker {worker}, which stops with its node"),
            &format!("To let them finish first: {program} worker drain {worker} --wait"),
        ));
    }
    if loses_quorum {
        let (mut page, leased) =
            (fetch_running_jobs(None, session)?, fetch_long_lease_jobs(session)?);
        let is_listed = |job: &JobView| job.worker.as_ref().is_some_and(|it| built_in.contains(it));
        page.jobs.retain(|job| !is_listed(job) && !leased.contains(&job.id));
        lines.extend(interruption_warning_lines(
            &page,
            "whose lease of 3s would expire without a quorum",
            &format!(
                "To let them finish first: {program} worker drain NAME --wait. For future jobs, \
                 use submit --lease"
            ),
        ));
    }
    Ok(lines)
}

fn fetch_running_jobs(worker: Option<WorkerId>, session: &Session) -> Result<Page, Failure> {
    let (status, limit) = (Some(Status::Running), u32::try_from(LIST_JOBS_MAX).unwrap_or(u32::MAX));
    let filter = Filter { status, worker, limit, previews: true, ..Filter::default() };
    let request = Request::ListJobs(Box::new(filter));
    let reply = session.client().call(request, CallOptions::timeout(LOOKUP_TIMEOUT));
    session.told(reply.and_then(Page::of), Effect::Reads)
}

/// Returns the jobs that have a long lease.
fn fetch_long_lease_jobs(session: &Session) -> Result<BTreeSet<JobId>, Failure> {
    let request = Request::ListLeases { job: None, worker: None };
    let reply = session.client().call(request, CallOptions::timeout(LOOKUP_TIMEOUT));
    let Reply::Leases { attempts, .. } = session.told(reply, Effect::Reads)? else {
        return Err(Failure::other("a node sent an unexpected response"));
    };
    Ok(attempts.iter().map(|attempt| attempt.job).collect())
}

fn interruption_warning_lines(page: &Page, which: &str, remedy: &str) -> Vec<String> {
    if page.jobs.is_empty() {
        return Vec::new();
    }
    let at_least = if page.next.is_some() { "at least " } else { "" };
    let count = format_job_count(page.jobs.len() as u64);
    let mut lines = vec![format!("raftq: stopping would interrupt {at_least}{count} {which}:")];
    lines.extend(page.jobs.iter().take(NAMED_MAX).map(format_interrupted_job));
    if page.jobs.len() > NAMED_MAX {
        lines.push(format!("  and {} more", page.jobs.len() - NAMED_MAX));
    }
    lines.push(format!("  {remedy}"));
    lines
}

fn format_interrupted_job(job: &JobView) -> String {
    let worker = job.worker.as_ref().map(WorkerId::as_str).unwrap_or_default();
    let fails = job.options.as_ref().is_some_and(|options| {
        options.is_at_most_once() || options.interruptions.is_some_and(|max| job.interrupted >= max)
    });
    let fate = if fails { "would fail" } else { "would restart" };
    format!("  {}  {worker}  {fate}  {}", job.id, plain(job.preview.as_deref().unwrap_or_default()))
}
