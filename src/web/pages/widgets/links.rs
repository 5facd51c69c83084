//! The paths of jobs, batches, workflows, queues and crons, and links to them.

use maud::{Markup, html};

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
pub(crate) fn list_url(frame: &PageContext, terms: &QueryParams) -> String {
    frame.link(&format!("jobs?{}", terms.query()))
}

/// Returns the URL of the jobs with a status, in one queue or in all.
pub(crate) fn status_url(frame: &PageContext, status: &str, queue: Option<&QueueName>) -> String {
    let terms = QueryParams::default().with("status", status);
    list_url(frame, &queue.map(|queue| terms.with("queue", queue)).unwrap_or(terms))
}

pub(crate) fn job_url(frame: &PageContext, id: JobId) -> String {
    frame.link(&format!("jobs/{id}"))
}

pub(crate) fn to_job(frame: &PageContext, id: JobId) -> Markup {
    html! { a .mono href=(job_url(frame, id)) { (short_id(id)) } }
}

pub(crate) fn to_batch(frame: &PageContext, callback: JobId) -> Markup {
    html! { a .mono href=(frame.link(&format!("batches/{callback}"))) { (short_id(callback)) } }
}

/// Returns the URL of the workflow that a job is in.
pub(crate) fn workflow_url(frame: &PageContext, job: JobId) -> String {
    frame.link(&format!("workflows/{job}"))
}

/// Returns the URL of a workflow's list of the jobs that match `terms`.
pub(crate) fn workflow_jobs_url(frame: &PageContext, job: JobId, terms: &QueryParams) -> String {
    frame.link(&format!("workflows/{job}?{}", terms.query())) + "#members"
}

/// Returns the filter for the jobs of a task.
pub(crate) fn task_terms(task: &str) -> QueryParams {
    QueryParams::default().with("meta", format!("{TASK}={task}"))
}

pub(crate) fn to_queue(frame: &PageContext, queue: &QueueName) -> Markup {
    html! { a href=(frame.link(&queue_path(queue))) { (queue) } }
}

pub(crate) fn to_cron(frame: &PageContext, cron: &CronName) -> Markup {
    html! { a href=(frame.link(&cron_path(cron))) { (cron) } }
}

/// Returns the filter for the jobs of a group.
pub(crate) fn group_terms(queue: &QueueName, group: &GroupName) -> QueryParams {
    QueryParams::default().with("queue", queue).with("group", group)
}

/// Links to a group's jobs.
pub(crate) fn to_group(frame: &PageContext, queue: &QueueName, group: &GroupName) -> Markup {
    html! { a href=(list_url(frame, &group_terms(queue, group))) { bdi { (group) } } }
}

/// Links to an owner's jobs.
pub(crate) fn to_owner(frame: &PageContext, owner: &GroupName) -> Markup {
    html! { a href=(list_url(frame, &QueryParams::default().with("owner", owner))) { bdi { (owner) } } }
}

/// Links to a worker's jobs.
pub(crate) fn to_worker(frame: &PageContext, worker: &WorkerId) -> Markup {
    html! { a href=(list_url(frame, &QueryParams::default().with("worker", worker))) { (worker) } }
}

/// Renders the link from a detail page to its list.
pub(crate) fn breadcrumb(frame: &PageContext, path: &str, list: &str, current: &str) -> Markup {
    html! { p .breadcrumb { a href=(frame.link(path)) { (list) } " / " (current) } }
}
