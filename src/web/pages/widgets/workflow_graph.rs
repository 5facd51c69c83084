//! Draws a workflow from top to bottom: rows of cards, with the edges between them.
//!
//! The content security policy forbids inline styles, so the style sheet lays out each row, and
//! this module repeats that calculation to place the edges.

use maud::{Markup, html};

use crate::collections::CollectExt;
use crate::jobs::job::Status;
use crate::queue::job::Job;
use crate::queue::query::workflow::status_counts;
use crate::types::JobId;
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::{Node, QueryParams, failure, urgency_sort_key};
use crate::web::pages::widgets::body::job_preview;
use crate::web::pages::widgets::display::{format_count, format_job_count, number, short_id};
use crate::web::pages::widgets::links::{job_url, workflow_jobs_url};
use crate::web::pages::widgets::states::{job_badge, stacked_bar};

/// A stage with more jobs shows counts instead.
const LISTED_MAX: usize = 5;

/// Maximum failures that a larger stage lists.
const FAILURES_MAX: usize = 3;

/// The relative widths of `.stage` and `.lane` in the style sheet.
const CARD_WIDTH: usize = 8;
const LANE_WIDTH: usize = 1;

/// The width of the coordinate system of the edges.
const WIDTH: usize = 10_000;

/// A place in a row: a node's card, or a lane in which the edges from that node pass the row.
struct Slot {
    node: usize,
    is_lane: bool,
    centre: usize,
}

/// `origin` is the job whose workflow was asked for.
pub(crate) fn render(frame: &PageContext, origin: JobId, nodes: &[Node<'_>]) -> Markup {
    let count = nodes.last().map_or(0, |node| node.row + 1);
    let rows: Vec<Vec<Slot>> = (0..count).map(|row| row_cells(nodes, row)).collect();
    let previous = [None].into_iter().chain(rows.iter().map(Some));
    html! {
        div .graph { @for (above, row) in previous.zip(&rows) {
            @if let Some(above) = above { (render_edges(nodes, above, row)) }
            div .level { @for slot in row {
                @if let Some(node) = nodes.get(slot.node).filter(|_| !slot.is_lane) {
                    @let is_awaited = nodes.iter().any(|it| it.after.contains(&slot.node));
                    div .stage .awaited[is_awaited] { (node_card(frame, origin, nodes, node)) }
                } @else { div .lane {} }
            } }
        } }
    }
}

fn row_cells(nodes: &[Node<'_>], row: usize) -> Vec<Slot> {
    let cards = nodes.iter().enumerate().filter(|(_, node)| node.row == row).map(|(at, _)| at);
    let awaited = nodes.iter().filter(|node| node.row > row).flat_map(|node| &node.after);
    let is_above = |at: &usize| nodes.get(*at).is_some_and(|node| node.row < row);
    let lanes = awaited.copied().filter(is_above).collect_set();
    let total = cards.clone().count() * CARD_WIDTH + lanes.len() * LANE_WIDTH;
    let all = cards.map(|at| (at, false)).chain(lanes.into_iter().map(|at| (at, true)));
    let place = |start: &mut usize, (node, is_lane)| {
        let width = if is_lane { LANE_WIDTH } else { CARD_WIDTH };
        let centre = (2 * *start + width) * WIDTH / (2 * total);
        *start += width;
        Some(Slot { node, is_lane, centre })
    };
    all.scan(0, place).collect()
}

fn render_edges(nodes: &[Node<'_>], above: &[Slot], below: &[Slot]) -> Markup {
    let is_edge = |from: &Slot, to: &Slot| match nodes.get(to.node).filter(|_| !to.is_lane) {
        Some(node) => node.after.contains(&from.node),
        None => from.node == to.node,
    };
    html! {
        svg .edges viewBox={ "0 0 " (WIDTH) " 2" } preserveAspectRatio="none" aria-hidden="true" {
            @for to in below { @for from in above.iter().filter(|from| is_edge(from, to)) {
                path d=(format!("M{0} 0C{0} 1.6 {1} 0.4 {1} 2", from.centre, to.centre)) {}
            } }
        }
    }
}

fn node_title(node: &Node<'_>) -> String {
    match node.stages.as_slice() {
        [stage] => stage.name.into(),
        stages => format_count(stages.len() as u64, "more stage", "more stages"),
    }
}

/// Returns the filter for a node's jobs. That of a merged node covers all stages at its depths.
fn job_filter_for_node(node: &Node<'_>) -> QueryParams {
    let depths = node.stages.iter().map(|stage| stage.depth);
    let (first, last) = (depths.clone().min().unwrap_or(0), depths.max().unwrap_or(0));
    let terms = QueryParams::default().with("depth", format!("{first}-{last}"));
    if let [stage] = node.stages.as_slice() { terms.with("stage", stage.name) } else { terms }
}

fn node_card(frame: &PageContext, origin: JobId, nodes: &[Node<'_>], node: &Node<'_>) -> Markup {
    let all: Vec<&Job> = node.stages.iter().flat_map(|stage| &stage.jobs).copied().collect();
    let (counts, terms) = (status_counts(&all), job_filter_for_node(node));
    let is_small = all.len() <= LISTED_MAX && node.stages.len() == 1;
    let has_failed = |job: &Job| job.status == Status::Failed && !job.ended_waiting_for_inputs();
    let listed = all.iter().filter(|job| is_small || has_failed(job));
    let listed = listed.take(if is_small { LISTED_MAX } else { FAILURES_MAX });
    let tone = match all.iter().min_by_key(|job| urgency_sort_key(job)) {
        Some(job) if !job.ended_waiting_for_inputs() && job.status != Status::Pending => {
            job.status.as_str()
        }
        Some(_) | None => "unfinished",
    };
    let inputs: Vec<String> =
        node.after.iter().filter_map(|at| nodes.get(*at)).map(node_title).collect();
    html! {
        div class={ "card " (tone) @if node.stages.len() > 1 { " merged" } } {
            div .title {
                h3 .line {
                    a href=(workflow_jobs_url(frame, origin, &terms)) { bdi { (node_title(node)) } }
                }
                @if all.len() > 1 { span .detail .nowrap { (format_job_count(counts.total())) } }
            }
            @if !inputs.is_empty() {
                p .after .detail .line { "After " bdi { (inputs.join(", ")) } }
            }
            @if !is_small {
                (stacked_bar(&Status::ALL.map(|status| (status.as_str(), counts.of(status)))))
                p .legend { @for status in Status::ALL.into_iter().filter(|it| counts.of(*it) > 0) {
                    @let name = status.as_str();
                    @let terms = terms.with("status", name);
                    a href=(workflow_jobs_url(frame, origin, &terms)) {
                        span class=(name) { (number(counts.of(status))) " " (name) }
                    }
                } }
            }
            ul .plain { @for job in listed { (job_list_item(frame, job)) } }
        }
    }
}

fn job_list_item(frame: &PageContext, job: &Job) -> Markup {
    let preview = job_preview(job);
    html! {
        li data-key=(job.id) {
            a .line href=(job_url(frame, job.id)) {
                (job_badge(job)) " "
                code { @if preview.is_empty() { (short_id(job.id)) } @else { (preview) } }
            }
            @if job.ended_waiting_for_inputs() { div .line .detail { "Did not run" } }
            @else if let Some(error) = failure::error_summary(job) {
                div .line .detail .error[job.status != Status::Cancelled] title=(error) { (error) }
            }
        }
    }
}
