//! The page that lists workflows, by their most recently submitted dependent or callback.

use maud::{Markup, html};

use super::{counts_with_omitted_elements, status_badge, workflow_name};
use crate::jobs::job::Status;
use crate::net::http::messages::Response;
use crate::queue::query::workflow::{ROW_JOBS_MAX, WorkflowGraph, WorkflowList};
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::search::failure;
use crate::web::pages::widgets::display::number;
use crate::web::pages::widgets::links::{queue_link, workflow_url};
use crate::web::pages::widgets::states::stacked_bar;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Workflows per page.
const PAGE_SIZE: usize = 50;

pub(crate) async fn serve_page(mut call: Call) -> Result<Response, Refusal> {
    let before: Option<u64> = call.query.get("before")?;
    render_page(call, Tab::Workflows, move |seen, frame| {
        Ok(Content::auto_refreshing("Workflows", page_body(seen, frame, before)))
    })
    .await
}

fn page_body(seen: &PageState<'_>, frame: &PageContext, before: Option<u64>) -> Markup {
    let WorkflowList { graphs, next, .. } = seen.machine.list_workflows(before, PAGE_SIZE);
    html! {
        div .title { h1 { "Workflows" } span .dim { "Newest first" } }
        @if graphs.is_empty() && next.is_none() {
            p .empty {
                @if before.is_some() { "No older workflows." }
                @else { "No workflows. A workflow consists of jobs that wait for each other." }
            }
        } @else if !graphs.is_empty() {
            div .table { table #workflows .cards {
                thead { tr {
                    th { "Workflow" } th { "Status" } th { "Completed jobs" } th { "First queue" }
                    th .end { "Submitted" }
                } }
                tbody data-hold { @for graph in &graphs { (workflow_row(seen, frame, graph)) } }
            } }
        }
        @if next.is_some() && graphs.len() < PAGE_SIZE {
            p #partial .note {
                "The search has paused, because the newer workflows are large. "
                "Older ones may follow."
            }
        }
        div #paging .paging {
            @if before.is_some() { a .button href=(frame.page_url("workflows")) { "First page" } }
            @if let Some(next) = next {
                a .button rel="next" href=(frame.page_url(&format!("workflows?before={next}"))) {
                    "Older \u{2192}"
                }
            }
        }
    }
}

fn workflow_row(seen: &PageState<'_>, frame: &PageContext, graph: &WorkflowGraph<'_>) -> Markup {
    let Some(first) = graph.jobs.first() else { return html! {} };
    let counts = counts_with_omitted_elements(graph, &graph.jobs);
    let is_cut = graph.has_uncounted_jobs(seen.machine);
    let mark = if is_cut { "+" } else { "" };
    html! {
        tr data-key=(first.id) {
            td .main {
                strong { a href=(workflow_url(frame, first.id)) { bdi { (workflow_name(graph)) } } }
                @if let Some(job) = graph.first_failure() {
                    div .detail .error[job.status == Status::Failed] {
                        bdi { (job.stage_name()) } ": " (failure::error_summary(job).unwrap_or_default())
                    }
                }
                @if is_cut { div .detail {
                    "Only " (number(ROW_JOBS_MAX as u64)) " jobs were examined. Open it for all."
                } }
            }
            td .nowrap { (status_badge(graph, is_cut)) }
            td .nowrap data-label="completed" {
                (number(counts.completed)) (mark) " of " (number(counts.total())) (mark)
                (stacked_bar(&Status::ALL.map(|status| (status.as_str(), counts.of(status)))))
            }
            td .nowrap data-label="queue" { (queue_link(frame, &first.queue)) }
            td .end { (frame.render_time_with_age(first.created_ms)) }
        }
    }
}
