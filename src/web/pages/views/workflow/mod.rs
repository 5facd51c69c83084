//! The page for a workflow: its first failure, a graph of its stages, and its jobs.

pub(crate) mod list;

use std::ops::RangeInclusive;

use maud::{Markup, html};

use crate::collections;
use crate::jobs::dependencies::workflow::{StatusCounts, WORKFLOW_JOBS_MAX};
use crate::jobs::job::Status;
use crate::jobs::reason::roughly;
use crate::net::http::messages::Response;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::workflow::{Stage, WorkflowGraph, status_counts};
use crate::replica::reads::from_image::no_such_job;
use crate::types::JobId;
use crate::web::pages::actions::{CANCEL_WORKFLOW, Operation, RETRY_WORKFLOW};
use crate::web::pages::layout::{Content, PageContext, Tab, render_page};
use crate::web::pages::search::{QueryParams, layout_workflow_nodes, urgency_sort_key};
use crate::web::pages::widgets::buttons::{confirm_button, primary_confirm_button};
use crate::web::pages::widgets::copy_commands::{CliAndCurl, PastReads};
use crate::web::pages::widgets::display::{
    badge, format_count, format_job_count, number, short_id,
};
use crate::web::pages::widgets::links::{breadcrumb, workflow_jobs_url};
use crate::web::pages::widgets::{failure_box, job_table, workflow_graph};
use crate::web::query::Query;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Jobs per page.
const PAGE_SIZE: usize = 25;

/// Which of the workflow's jobs are listed below the graph.
struct Selection {
    terms: QueryParams,
    depths: Option<RangeInclusive<u32>>,
    stage: Option<String>,
    status: Option<Status>,
    skip: usize,
}

impl Selection {
    fn parse(query: &mut Query) -> Result<Self, Refusal> {
        let range = |text: &str| {
            let (first, last) = text.split_once('-')?;
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        let status = |name: &str| Status::ALL.into_iter().find(|it| it.as_str() == name);
        Ok(Self {
            terms: QueryParams::copy_from_query(query, &["depth", "stage", "status"]),
            depths: query
                .by("depth", |it| range(it).ok_or("expected a range such as 0-2".into()))?,
            stage: query.text("stage")?,
            status: query.by("status", |it| status(it).ok_or("expected a job status".into()))?,
            skip: query.get("skip")?.unwrap_or(0),
        })
    }

    /// Returns all selected jobs, starting with those that hold up the workflow.
    fn selected_jobs_by_urgency<'a>(&self, graph: &WorkflowGraph<'a>) -> Vec<&'a Job> {
        let is_selected = |stage: &&Stage<'a>| {
            self.depths.as_ref().is_none_or(|depths| depths.contains(&stage.depth))
                && self.stage.as_ref().is_none_or(|name| stage.name == name)
        };
        let all = graph.stages.iter().filter(is_selected).flat_map(|stage| &stage.jobs).copied();
        let mut jobs: Vec<&Job> =
            all.filter(|job| self.status.is_none_or(|status| job.status == status)).collect();
        collections::sort_by_key(&mut jobs, |job| urgency_sort_key(job));
        jobs
    }
}

pub(crate) async fn serve_page(mut call: Call, id: JobId) -> Result<Response, Refusal> {
    let selection = Selection::parse(&mut call.query)?;
    render_page(call, Tab::Workflows, move |seen, frame| {
        let graph = seen.machine.workflow(id).ok_or_else(|| no_such_job(seen.machine, id))?;
        Ok(page_content(seen.machine, frame, id, &graph, &selection))
    })
    .await
}

fn page_content(
    machine: &Machine,
    frame: &PageContext,
    id: JobId,
    graph: &WorkflowGraph<'_>,
    selection: &Selection,
) -> Content {
    let (counts, name) = (status_counts(&graph.jobs), workflow_name(graph));
    let (command, route) = (format!("workflow show {id}"), format!("workflows/{id}"));
    let body = html! {
        (breadcrumb(frame, &format!("jobs/{id}"), &format!("Job {}", short_id(id)), "Workflow"))
        div .title {
            h1 { (name) }
            (status_badge(graph, graph.has_uncounted_jobs(machine)))
            @if !graph.is_too_large { (action_buttons(frame, id, graph)) }
        }
        @if graph.is_too_large {
            p .notice {
                "More than " (format_job_count(WORKFLOW_JOBS_MAX as u64))
                " are connected, and only the "
                "nearest are shown. Retry or cancel them by queue or by batch."
            }
        }
        @if let Some(job) = graph.first_failure() {
            (failure_box::render_for_other_job(frame, job, "First failure"))
            @if job.status == Status::Failed && job.ended_waiting_for_inputs() {
                p .notice { "This job never ran, and none of its stored inputs is failed now." }
            }
        }
        @let skipped = graph.jobs.iter().filter(|job| graph.is_skipped(job)).count() as u64;
        @if skipped > 0 {
            p #ended-children .notice {
                "A retry of the workflow skips " (format_job_count(skipped))
                ", because a child cannot run after its call has ended."
            }
        }
        @if !graph.stale.is_empty() {
            section #stale {
                h2 { "Stale results" }
                p .notice {
                    (format_job_count(graph.stale.len() as u64))
                    " completed before an input ran again. "
                    "Completed jobs do not run again, so submit new ones if you need the results."
                }
                (job_table::render_table(frame, graph.stale.get(..PAGE_SIZE).unwrap_or(&graph.stale)))
            }
        }
        section #stages {
            div .title { h2 { "Stages" } span #progress .dim { (render_progress(frame, graph, counts)) } }
            (workflow_graph::render(frame, id, &layout_workflow_nodes(graph, id)))
        }
        (render_job_list(frame, id, selection, &selection.selected_jobs_by_urgency(graph)))
        (CliAndCurl { historical: PastReads::Neither, ..CliAndCurl::new(&command, &route) }
            .render(frame))
    };
    Content::auto_refreshing(format!("Workflow {name}"), body)
}

/// Names a workflow after its first and last stages. A parent's stage follows those of its
/// children, but the workflow starts with the parent.
fn workflow_name(graph: &WorkflowGraph<'_>) -> String {
    let parent = graph.jobs.first().filter(|job| job.is_parent()).map(|job| job.stage_name());
    let [first, last] = [graph.stages.first(), graph.stages.last()].map(|it| Some(it?.name));
    let (first, last) = (parent.or(first).unwrap_or_default(), last.unwrap_or_default());
    if first == last { first.into() } else { format!("{first} \u{2192} {last}") }
}

fn counts_with_omitted_elements(graph: &WorkflowGraph<'_>, jobs: &[&Job]) -> StatusCounts {
    let (mut counts, omitted) = (status_counts(jobs), graph.omitted_elements());
    Status::ALL.into_iter().for_each(|status| *counts.count_mut(status) += omitted.of(status));
    counts
}

/// `is_cut` means that the workflow has more jobs, of unknown status.
fn status_badge(graph: &WorkflowGraph<'_>, is_cut: bool) -> Markup {
    // If the oldest job is skipped, its parent was purged, and may not have handled the failure.
    let has_parent = graph.jobs.first().is_some_and(|job| !graph.is_skipped(job));
    let mut jobs = graph.jobs.clone();
    jobs.retain(|job| !has_parent || !graph.is_skipped(job));
    let counts = counts_with_omitted_elements(graph, &jobs);
    match (counts.pending + counts.running, counts.failed, counts.cancelled) {
        (0, 0, 0) if is_cut => badge("neutral", "Examined jobs completed"),
        (0, 0, 0) if !graph.stale.is_empty() => badge("warn", "Completed, with stale results"),
        (0, 0, 0) => badge("completed", "Completed"),
        (0, 0, _) => badge("cancelled", "Cancelled"),
        (0, ..) => badge("failed", "Failed"),
        (_, 0, _) => badge("running", "In progress"),
        _ => badge("warn", "In progress, with failures"),
    }
}

fn action_buttons(frame: &PageContext, id: JobId, graph: &WorkflowGraph<'_>) -> Markup {
    let id = id.to_string();
    let is_offered = |operation: Operation| {
        let mut jobs = graph.jobs.iter().filter(|job| !graph.is_skipped(job));
        jobs.any(|job| frame.may_change(job) && operation.applies_to_job(job))
    };
    html! {
        div .actions {
            @if is_offered(Operation::Retry) {
                (primary_confirm_button(frame, "Retry what failed", RETRY_WORKFLOW, &[("id", &id)]))
            }
            @if is_offered(Operation::Cancel) {
                (confirm_button(frame, "Cancel the rest", CANCEL_WORKFLOW, &[("id", &id)]))
            }
        }
    }
}

fn render_progress(frame: &PageContext, graph: &WorkflowGraph<'_>, counts: StatusCounts) -> Markup {
    let end = |job: &&Job| job.ending.as_ref().map_or(frame.now, |ending| ending.finished_ms);
    let stages = graph.stages.iter().filter(|stage| !stage.has_only_redundant_arrays()).count();
    let start = graph.jobs.first().map(|job| job.created_ms);
    html! {
        (number(counts.completed)) " of " (format_job_count(counts.total())) " completed in "
        (format_count(stages as u64, "stage", "stages")) "."
        @if let Some((start, end)) = start.zip(graph.jobs.iter().map(end).max()) {
            " Submitted " (frame.render_time_with_age(start))
            @if counts.pending + counts.running == 0 { ", took " (roughly(end.since(start))) }
            "."
        }
    }
}

fn render_job_list(
    frame: &PageContext,
    id: JobId,
    selection: &Selection,
    selected: &[&Job],
) -> Markup {
    let Selection { terms, stage, status, skip, depths } = selection;
    let rest = selected.get(*skip..).unwrap_or_default();
    let shown = rest.get(..PAGE_SIZE).unwrap_or(rest);
    let link = |terms: &QueryParams| workflow_jobs_url(frame, id, terms);
    html! {
        section #members {
            div .title {
                h2 { "Jobs" }
                span .dim { (number(selected.len() as u64)) }
                @if depths.is_some() || stage.is_some() {
                    a .tag href=(link(&terms.without("depth").without("stage")))
                        title="Remove this filter" {
                        @if let Some(stage) = stage { "stage: " bdi { (stage) } }
                        @else { "depth: " (terms.value("depth")) }
                        " \u{d7}"
                    }
                }
                @if let Some(status) = status {
                    a .tag href=(link(&terms.without("status"))) title="Remove this filter" {
                        "status: " (status.as_str()) " \u{d7}"
                    }
                }
            }
            @if shown.is_empty() { p .empty { "No matching jobs." } }
            @else { (job_table::render_table(frame, shown)) }
            div .paging {
                @if *skip > 0 { a .button href=(link(terms)) { "First page" } }
                @if rest.len() > PAGE_SIZE {
                    a .button rel="next" href=(link(&terms.with("skip", skip + PAGE_SIZE))) {
                        "Next \u{2192}"
                    }
                }
            }
        }
    }
}
