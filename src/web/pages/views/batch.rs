//! The page for one batch: its progress, its callback and its jobs.

use maud::{Markup, html};

use crate::jobs::dependencies::Members;
use crate::jobs::job::Status;
use crate::net::http::messages::Response;
use crate::queue::job::Job;
use crate::queue::query::list::Filter;
use crate::replica::reads::from_image::no_such_job;
use crate::types::JobId;
use crate::web::pages::layout::{Content, Frame, Seen, Tab, draw};
use crate::web::pages::search::{Budget, JobFilter, Terms};
use crate::web::pages::widgets::buttons::confirmed;
use crate::web::pages::widgets::display::{badge, jobs, number, short};
use crate::web::pages::widgets::job_table;
use crate::web::pages::widgets::links::{breadcrumb, list_url, workflow_url};
use crate::web::pages::widgets::states::stacked_bar;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Maximum members to list.
const SHOWN_MAX: usize = 100;

/// The members that hold up a batch come first.
const ORDER: [Status; 5] =
    [Status::Failed, Status::Running, Status::Pending, Status::Cancelled, Status::Completed];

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
                div .actions {
                    a .button href=(workflow_url(frame, id)) { "View workflow" }
                    @if !counts.closed {
                        (confirmed(frame, "Close batch", "close", &[("id", &id.to_string())]))
                    }
                }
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
    html! {
        section #progress .card {
            div .title {
                h2 { (number(total - counts.open)) " of " (jobs(total)) " finished" }
                span .legend { @for (name, count) in parts {
                    span class=(name) { (number(count)) " " (name) }
                } }
            }
            (stacked_bar(&parts))
        }
    }
}

fn members(seen: &Seen<'_>, frame: &Frame, id: JobId, counts: &Members) -> Markup {
    let (mut shown, mut is_cut) = (Vec::<&Job>::new(), false);
    for status in ORDER {
        let filter = Filter { batch: Some(id), status: Some(status), ..Filter::default() };
        let room = SHOWN_MAX - shown.len();
        if room == 0 {
            is_cut = counts.submitted() > SHOWN_MAX as u64;
            break;
        }
        let found = JobFilter::from(filter).select(seen.machine, room, Budget::RELATED, |_| true);
        is_cut |= found.next.is_some();
        shown.extend(found.jobs);
    }
    let purged = counts.submitted().saturating_sub(shown.len() as u64);
    html! {
        section #members {
            div .title {
                h2 { "Jobs" }
                a .actions href=(list_url(frame, &Terms::default().with("batch", id))) {
                    "Filter, retry or cancel"
                }
            }
            @if !shown.is_empty() { (job_table::table(frame, &shown)) }
            @else if !is_cut { p .empty { "No jobs." } }
            @if is_cut {
                p .note { "Showing " (shown.len()) " of " (jobs(counts.submitted())) "." }
            } @else if purged > 0 {
                p .note { "Purged and not shown: " (jobs(purged)) "." }
            }
        }
    }
}
