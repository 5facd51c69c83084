//! The paths of jobs, batches, workflows, queues and crons, and links to them.

use maud::{Markup, html};

use crate::queue::job::Job;
use crate::types::{CronName, GroupName, JobId, QueueName, WorkerId};
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::QueryParams;
use crate::web::pages::widgets::body::TASK;
use crate::web::pages::widgets::display::short_id;

/// Precedes the names `.` and `..` in a path, because a browser would resolve them.
pub(crate) const DOTS_PREFIX: &str = "~";

fn path_with_dots_escaped(folder: &str, name: &str) -> String {
    let prefix = if matches!(name, "." | "..") { DOTS_PREFIX } else { "" };
    format!("{folder}/{prefix}{name}")
}

pub(crate) fn queue_path(queue: &QueueName) -> String {
    path_with_dots_escaped("queues", queue.as_str())
}

pub(crate) fn cron_path(cron: &CronName) -> String {
    path_with_dots_escaped("crons", cron.as_str())
}

/// Returns the URL of the jobs that match `terms`.
pub(crate) fn job_list_url(frame: &PageContext, terms: &QueryParams) -> String {
    frame.page_url(&format!("jobs?{}", terms.to_query_string()))
}

/// Returns the URL of the jobs with a status, in one queue or in all.
pub(crate) fn jobs_by_status_url(
    frame: &PageContext,
    status: &str,
    queue: Option<&QueueName>,
) -> String {
    let terms = QueryParams::default().with_state(status);
    job_list_url(frame, &queue.map(|queue| terms.with("queue", queue)).unwrap_or(terms))
}

pub(crate) fn job_url(frame: &PageContext, id: JobId) -> String {
    frame.page_url(&format!("jobs/{id}"))
}

pub(crate) fn job_link(frame: &PageContext, id: JobId) -> Markup {
    html! { a .mono href=(job_url(frame, id)) { (short_id(id)) } }
}

/// Renders an error of `job`, with a link on each id of a job that it has waited for.
pub(crate) fn link_job_ids(frame: &PageContext, job: &Job, text: &str) -> Markup {
    let is_separator = |c: char| !c.is_alphanumeric();
    html! {
        @for part in text.split_inclusive(is_separator) {
            @let word = part.trim_end_matches(is_separator);
            @match word.parse().ok().filter(|id| job.has_waited_for(*id)) {
                Some(id) => {
                    a href=(job_url(frame, id)) { (word) }
                    (part.get(word.len()..).unwrap_or_default())
                },
                None => (part),
            }
        }
    }
}

pub(crate) fn batch_link(frame: &PageContext, callback: JobId) -> Markup {
    html! { a .mono href=(frame.page_url(&format!("batches/{callback}"))) { (short_id(callback)) } }
}

/// Returns the URL of the workflow that a job is in.
pub(crate) fn workflow_url(frame: &PageContext, job: JobId) -> String {
    frame.page_url(&format!("workflows/{job}"))
}

/// Returns the URL of a workflow's list of the jobs that match `terms`.
pub(crate) fn workflow_jobs_url(frame: &PageContext, job: JobId, terms: &QueryParams) -> String {
    frame.page_url(&format!("workflows/{job}?{}", terms.to_query_string())) + "#members"
}

/// Returns the filter for the jobs of a task.
pub(crate) fn task_filter(task: &str) -> QueryParams {
    QueryParams::default().with("meta", format!("{TASK}={task}"))
}

pub(crate) fn queue_link(frame: &PageContext, queue: &QueueName) -> Markup {
    html! { a href=(frame.page_url(&queue_path(queue))) { (queue) } }
}

pub(crate) fn cron_link(frame: &PageContext, cron: &CronName) -> Markup {
    html! { a href=(frame.page_url(&cron_path(cron))) { (cron) } }
}

/// Returns the filter for the jobs of a group.
pub(crate) fn group_filter(queue: &QueueName, group: &GroupName) -> QueryParams {
    QueryParams::default().with("queue", queue).with("group", group)
}

/// Links to a group's jobs.
pub(crate) fn group_link(frame: &PageContext, queue: &QueueName, group: &GroupName) -> Markup {
    html! { a href=(job_list_url(frame, &group_filter(queue, group))) { bdi { (group) } } }
}

/// Links to an owner's jobs.
pub(crate) fn owner_link(frame: &PageContext, owner: &GroupName) -> Markup {
    html! { a href=(job_list_url(frame, &QueryParams::default().with("owner", owner))) { bdi { (owner) } } }
}

/// Links to a worker's jobs.
pub(crate) fn worker_link(frame: &PageContext, worker: &WorkerId) -> Markup {
    html! { a href=(job_list_url(frame, &QueryParams::default().with("worker", worker))) { (worker) } }
}

/// Renders the link from a detail page to its list.
pub(crate) fn breadcrumb(frame: &PageContext, path: &str, list: &str, current: &str) -> Markup {
    html! { p .breadcrumb { a href=(frame.page_url(path)) { (list) } " / " (current) } }
}
