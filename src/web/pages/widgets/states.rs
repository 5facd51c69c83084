//! Shows job states: as a badge, as a bar, and as tiles with counts.

use maud::{Markup, html};

use crate::queue::job::Job;
use crate::types::QueueName;
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::{State, StateCounts};
use crate::web::pages::widgets::display::{badge, number};
use crate::web::pages::widgets::links::jobs_by_status_url;

pub(crate) fn state_badge(state: State) -> Markup {
    badge(state.as_str(), state.label())
}

pub(crate) fn job_badge(job: &Job) -> Markup {
    state_badge(State::from_job(job))
}

/// Renders a bar with one segment for each tone and count. A small segment is widened to 2%, so
/// that one failure among many jobs is visible.
pub(crate) fn stacked_bar(parts: &[(&str, u64)]) -> Markup {
    let width_min = parts.iter().map(|(_, count)| count).sum::<u64>() / 50;
    let widths =
        parts.iter().filter(|it| it.1 > 0).map(|&(tone, count)| (tone, count.max(width_min)));
    let total: u64 = widths.clone().map(|(_, width)| width).sum();
    let starts = widths.scan(0, |end, (tone, width)| {
        *end += width;
        Some((tone, *end - width, width))
    });
    html! {
        svg .stack viewBox={ "0 0 " (total.max(1)) " 1" } preserveAspectRatio="none"
            aria-hidden="true" {
            @for (tone, start, width) in starts {
                rect class=(tone) x=(start) width=(width) height="1" {}
            }
        }
    }
}

/// Renders one tile per state, each of which links to its jobs.
pub(crate) fn render_state_tiles(
    frame: &PageContext,
    counts: &StateCounts<'_>,
    queue: Option<&QueueName>,
) -> Markup {
    html! {
        div #tiles .tiles { @for state in State::ALL {
            @let count = counts.count(state);
            a class={ "tile " (state.as_str()) @if count.value == 0 { " zero" } }
                href=(jobs_by_status_url(frame, state.as_str(), queue))
                title=(state.description()) {
                span { (state.label()) }
                strong { (count) }
            }
        } }
        (incomplete_counts_note(counts))
    }
}

/// Explains the counts that are lower bounds, if any.
pub(crate) fn incomplete_counts_note(counts: &StateCounts<'_>) -> Markup {
    html! {
        @if counts.unscanned_unready_count() > 0 {
            p #partial-counts .note {
                "Counts with + are partial, because only the newest jobs were examined. "
                "Scheduled, retrying or blocked jobs not yet counted: "
                (number(counts.unscanned_unready_count())) "."
            }
        }
    }
}
