//! Shows why a job did not succeed.

use maud::{Markup, html};

use crate::format::number::Number;
use crate::jobs::job::Status;
use crate::phrases::{TIMED_OUT, is_start_of_error};
use crate::queue::job::{Job, Kind};
use crate::types::Fence;
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::failure;
use crate::web::pages::widgets::body::job_label;
use crate::web::pages::widgets::job_table::attempt_duration_ms;
use crate::web::pages::widgets::links::{job_url, link_job_ids};

/// Renders why the job, or the last attempt of a pending job, did not succeed.
pub(crate) fn render_for_job(frame: &PageContext, job: &Job) -> Markup {
    let last = job.extra.as_ref().and_then(|extra| extra.past.back());
    let title = match (job.status, last) {
        (Status::Pending, Some(past)) => format!("Attempt {} failed", past.attempt),
        (Status::Cancelled, _) => "Cancelled".into(),
        (Status::Pending | Status::Running | Status::Completed | Status::Failed, _) => {
            "Error".into()
        }
    };
    render_failure_box(frame, job, "error", &title, &html! {})
}

/// Renders the failure of a job that the page is not about, with a link to it.
pub(crate) fn render_for_other_job(frame: &PageContext, job: &Job, title: &str) -> Markup {
    let link = html! { p .line { a href=(job_url(frame, job.id)) { (job_label(job)) } } };
    render_failure_box(frame, job, "cause", title, &link)
}

/// Renders an attempt's error for a table, with the line that explains it.
pub(crate) fn render_attempt_error(
    frame: &PageContext,
    job: &Job,
    fence: Option<&Number>,
    error: &str,
) -> Markup {
    let fence = fence.map(|fence| Fence(fence.0));
    let mut past = job.extra.iter().flat_map(|extra| &extra.past);
    let summary = match past.find(|past| Some(past.fence) == fence) {
        Some(past) => past.summary.as_deref().map(String::from),
        None => fence.and_then(|_| failure::error_summary(job)),
    };
    html! {
        @if let Some(summary) = summary.filter(|it| !is_start_of_error(error, it)) {
            span .error { (link_job_ids(frame, job, &summary)) } " "
            div .detail { (link_job_ids(frame, job, error)) }
        } @else { span .error { (link_job_ids(frame, job, error)) } }
    }
}

/// Returns whether a handler was told to stop. Unlike a command, it cannot always be killed, and
/// its worker does not report whether it has returned.
fn may_outlive_attempt(frame: &PageContext, job: &Job, error: &str) -> bool {
    let was_cancelled_while_running =
        job.status == Status::Cancelled && attempt_duration_ms(frame, job).is_some();
    job.kind == Kind::Payload && (was_cancelled_while_running || TIMED_OUT.occurs_in(error))
}

fn render_failure_box(
    frame: &PageContext,
    job: &Job,
    id: &str,
    title: &str,
    link: &Markup,
) -> Markup {
    let Some(summary) = failure::error_summary(job) else { return html! {} };
    let last = job.extra.as_ref().and_then(|extra| extra.past.back());
    let (text, at) = match (&job.ending, last) {
        (Some(ending), _) => (ending.error.as_deref().unwrap_or_default(), ending.finished_ms),
        (None, Some(past)) => (&*past.error, past.ended_ms),
        (None, None) => return html! {},
    };
    html! {
        section id=(id) .failure .neutral[job.status == Status::Cancelled] {
            div .title { h2 { (title) } span .dim { (frame.render_time_with_age(at)) } }
            (link)
            @if let Some(step) = failure::failed_step(job) {
                p .line { "Last failed step: " bdi .task { (step) } }
            }
            p .summary { (link_job_ids(frame, job, &summary)) }
            @if !text.is_empty() && text.trim() != summary {
                pre tabindex="0" { (link_job_ids(frame, job, text)) }
            }
            @if may_outlive_attempt(frame, job, text) {
                p .note {
                    "The task may still be running. Its worker was told to stop it, but cannot "
                    "interrupt a thread or a blocking call."
                }
            }
        }
    }
}
