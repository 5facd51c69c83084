//! Shows why a job did not succeed.

use maud::{Markup, html};

use crate::jobs::job::Status;
use crate::queue::job::Job;
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::failure;
use crate::web::pages::widgets::body::job_label;
use crate::web::pages::widgets::links::job_url;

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
            p .summary { (summary) }
            @if !text.is_empty() && text.trim() != summary { pre tabindex="0" { (text) } }
        }
    }
}
