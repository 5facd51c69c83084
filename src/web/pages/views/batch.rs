//! The page for one batch: its progress, its callback and its jobs.

use maud::{Markup, html};

use crate::jobs::dependencies::Members;
use crate::jobs::job::Status;
use crate::net::http::messages::Response;
use crate::queue::job::Job;
use crate::replica::reads::from_image::no_such_job;
use crate::types::JobId;
use crate::web::pages::layout::{Content, Frame, Seen, Tab, draw};
use crate::web::pages::search::{Terms, related};
use crate::web::pages::widgets::buttons::confirmed;
use crate::web::pages::widgets::display::{badge, jobs, number, short};
use crate::web::pages::widgets::job_table;
use crate::web::pages::widgets::links::{breadcrumb, list_url};
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Maximum members that are ranked, and that are listed.
const RANKED_MAX: usize = 5000;
const SHOWN_MAX: usize = 100;

pub(crate) async fn page(call: Call, id: JobId) -> Result<Response, Refusal> {
    draw(call, Tab::Jobs, move |seen, frame| {
        let callback = seen.machine.job(id).ok_or_else(|| no_such_job(seen.machine, id))?;
        let not_a_batch = || Refusal::not_found(format!("job {id} is not the callback of a batch"));
        let counts = callback.members().ok_or_else(not_a_batch)?;
        let title = format!("Batch {}", short(id));
        let body = html! {
            (breadcrumb(frame, "jobs", "Jobs", &title))
            div .title {
                h1 { (title) }
                @if !counts.closed { (badge("ready", "Open")) }
                @else if !counts.is_done() { (badge("running", "In progress")) }
                @else if counts.ended_badly() > 0 { (badge("failed", "Finished with failures")) }
                @else { (badge("completed", "Completed")) }
                @if !counts.closed { div .actions {
                    (confirmed(frame, "Close batch", "close", &[("id", &id.to_string())]))
                } }
            }
            (progress(counts))
            section #callback { h2 { "Callback" } (job_table::table(frame, &[&**callback])) }
            (members(seen, frame, id, counts))
        };
        Ok(Content::live(title, body))
    })
    .await
}

fn progress(counts: &Members) -> Markup {
    let total = counts.submitted();
    let parts = [
        ("completed", counts.completed),
        ("failed", counts.failed),
        ("cancelled", counts.cancelled),
        ("unfinished", counts.open),
    ];
    let starts = parts.into_iter().scan(0, |end, (name, count)| {
        *end += count;
        Some((name, *end - count, count))
    });
    html! {
        section #progress .card {
            div .title {
                h2 { (number(total - counts.open)) " of " (jobs(total)) " finished" }
                span .legend { @for (name, count) in parts {
                    span class=(name) { (number(count)) " " (name) }
                } }
            }
            svg .stack viewBox={ "0 0 " (total.max(1)) " 1" } preserveAspectRatio="none"
                aria-hidden="true" {
                @for (name, start, count) in starts {
                    rect class=(name) x=(start) width=(count) height="1" {}
                }
            }
        }
    }
}

/// Lists the members, starting with those that hold up the batch.
fn members(seen: &Seen<'_>, frame: &Frame, id: JobId, counts: &Members) -> Markup {
    let is_member = |job: &Job| job.options().batch == Some(id);
    let mut found = related(seen.machine, id, RANKED_MAX, Some(counts.submitted()), is_member);
    found.jobs.sort_by_key(|job| match job.status {
        Status::Failed => 0,
        Status::Running => 1,
        Status::Pending => 2,
        Status::Cancelled => 3,
        Status::Completed => 4,
    });
    let is_partial = found.next.is_some();
    let purged = counts.submitted().saturating_sub(found.jobs.len() as u64);
    let is_cut = is_partial || found.jobs.len() > SHOWN_MAX;
    found.jobs.truncate(SHOWN_MAX);
    html! {
        section #members {
            div .title {
                h2 { "Jobs" }
                a .actions href=(list_url(frame, &Terms::default().with("batch", id))) {
                    "Filter, retry or cancel"
                }
            }
            @if found.jobs.is_empty() { p .empty { "No jobs." } }
            @else { (job_table::table(frame, &found.jobs)) }
            @if is_cut {
                p .note { "Showing " (found.jobs.len()) " of " (jobs(counts.submitted())) "." }
            } @else if purged > 0 {
                p .note { "Purged and not shown: " (jobs(purged)) "." }
            }
        }
    }
}
