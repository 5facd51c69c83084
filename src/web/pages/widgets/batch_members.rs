//! Shows the progress and the members of a batch or an array.

use maud::{Markup, html};

use crate::jobs::dependencies::Members;
use crate::jobs::filter::Filter;
use crate::jobs::job::Status;
use crate::queue::job::Job;
use crate::types::JobId;
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::search::{Budget, QueryParams, Search};
use crate::web::pages::widgets::display::{format_count, format_job_count, number};
use crate::web::pages::widgets::job_table;
use crate::web::pages::widgets::links::job_list_url;
use crate::web::pages::widgets::states::stacked_bar;

/// Maximum members to list.
const SHOWN_MAX: usize = 100;

/// The members that hold up a batch come first.
const ORDER: [Status; 5] =
    [Status::Failed, Status::Running, Status::Pending, Status::Cancelled, Status::Completed];

/// `total` may include members that are not submitted yet. `one` and `many` name a member.
pub(crate) fn render_progress(counts: &Members, total: u64, (one, many): (&str, &str)) -> Markup {
    let finished = counts.submitted() - counts.open;
    let parts = [
        ("completed", counts.completed),
        ("failed", counts.failed),
        ("cancelled", counts.cancelled),
        ("unfinished", total.saturating_sub(finished)),
    ];
    html! {
        section #progress .card {
            div .title {
                h2 { (number(finished)) " of " (format_count(total, one, many)) " finished" }
                span .legend { @for (name, count) in parts {
                    span class=(name) { (number(count)) " " (name) }
                } }
            }
            (stacked_bar(&parts))
        }
    }
}

pub(crate) fn render_members(
    seen: &PageState<'_>,
    frame: &PageContext,
    id: JobId,
    counts: &Members,
    title: &str,
) -> Markup {
    let (mut shown, mut is_cut) = (Vec::<&Job>::new(), false);
    for status in ORDER {
        let filter = Filter { batch: Some(id), status: Some(status), ..Filter::default() };
        let room = SHOWN_MAX - shown.len();
        if room == 0 {
            is_cut = counts.submitted() > SHOWN_MAX as u64;
            break;
        }
        let found =
            Search::from(filter).find_eligible(seen.machine, room, Budget::RELATED, |_| true);
        is_cut |= found.next.is_some();
        shown.extend(found.jobs);
    }
    let purged = counts.submitted().saturating_sub(shown.len() as u64);
    html! {
        section #members {
            div .title {
                h2 { (title) }
                a .actions href=(job_list_url(frame, &QueryParams::default().with("batch", id))) {
                    "Filter, retry or cancel"
                }
            }
            @if !shown.is_empty() { (job_table::render_table(frame, &shown)) }
            @else if !is_cut { p .empty { "No jobs." } }
            @if is_cut {
                p .note {
                    "Showing " (shown.len()) " of " (format_job_count(counts.submitted())) "."
                }
            } @else if purged > 0 {
                p .note { "Purged and not shown: " (format_job_count(purged)) "." }
            }
        }
    }
}
