//! The controls that show a page at an earlier time or log index.

use maud::{Markup, html};

use crate::clock;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::queue::machine::Machine;
use crate::replica::reads::point_in_time::HISTORY_LIMITS;
use crate::types::Index;
use crate::web::pages::layout::PageContext;
use crate::web::pages::widgets::display::number;
use crate::web::request::Call;
use crate::web::response::see_other;
use crate::wire::message::Refusal;
use crate::wire::reads::Consistency;

/// Returns the applied index and the earliest index that can be shown.
pub(super) async fn applied_and_earliest_index(call: &Call) -> Result<(Index, Index), Refusal> {
    replica_queries::look(&call.ctx, |look| (look.machine.applied_index(), look.past_from)).await
}

/// Redirects to the requested page at the last log entry that is no later than `time`.
pub(crate) async fn redirect_to_time(call: &Call, time: &str) -> Result<Response, Refusal> {
    let frame = PageContext::new(call);
    let time = frame.zone.parse_past_time(time.trim()).map_err(Refusal::invalid)?;
    if time > clock::wall() {
        let time = frame.zone.format_full(time);
        return Err(Refusal::invalid(format!("{time} is in the future: choose an earlier time")));
    }
    let time_at =
        |index| replica_queries::queue(&call.ctx, Consistency::AtIndex(index), Machine::now);
    let (mut high, mut low) = applied_and_earliest_index(call).await?;
    let earliest = time_at(low).await?;
    if time < earliest {
        return Err(Refusal::not_found(format!(
            "this node's history starts at {}, because {HISTORY_LIMITS}: choose a later time",
            frame.zone.format_full(earliest)
        )));
    }
    // The log's time never decreases.
    while low < high {
        let middle = Index(low.0 + (high.0 - low.0).div_ceil(2));
        if time_at(middle).await? <= time {
            low = middle;
        } else {
            high = middle.prev();
        }
    }
    Ok(see_other(&frame.current_page_url_at_index(Some(low))))
}

/// Renders the menu in the header of a live page.
pub(super) fn history_menu(frame: &PageContext) -> Markup {
    html! {
        details #past .menu {
            summary .button { "Look back" }
            div .panel { strong { "Show this page at an earlier time" } (history_controls(frame)) }
        }
    }
}

/// Renders the bar at the top of a historical page.
pub(super) fn history_banner(frame: &PageContext, at: Index) -> Markup {
    let (earlier, later) = (at.prev().max(frame.earliest_index), at.next().min(frame.applied));
    html! {
        section #past .past-bar aria-label="Look back" {
            strong {
                @if frame.now.0 == 0 { "Before the first job" }
                @else { "As of " (frame.render_clock_time(frame.now)) }
            }
            (history_controls(frame))
            span .actions {
                a #earlier .button href=(frame.current_page_url_at_index(Some(earlier))) { "\u{2190} Previous" }
                a #later .button href=(frame.current_page_url_at_index(Some(later))) { "Next \u{2192}" }
                a #back-to-live .button .primary href=(frame.current_page_url_at_index(None)) { "Back to live" }
            }
        }
    }
}

fn history_controls(frame: &PageContext) -> Markup {
    let shown = frame.at.unwrap_or(frame.applied);
    let query = html! {
        @for (name, value) in form_urlencoded::parse(frame.query.as_bytes()) {
            input type="hidden" name=(name) value=(value);
        }
    };
    html! {
        form .inline action="" {
            (query)
            input name="time" aria-label={ "Time, in " (frame.zone.name()) } required
                placeholder="14:00, 10m, yesterday 9:00" autocomplete="off";
            button { "Go" }
        }
        // The fragment gives the focus back to the slider on the next page.
        form .inline .slider action="#slider" {
            (query)
            input #slider type="range" name="at" aria-label="Log entry"
                min=(frame.earliest_index) max=(frame.applied) value=(shown);
            output { "entry " (number(shown.0)) }
            button .no-script { "Show" }
        }
    }
}
