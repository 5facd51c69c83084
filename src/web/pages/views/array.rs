//! The page for an array: its progress, its failed indexes and its elements.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};

use crate::collections;
use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::array::INDEX;
use crate::jobs::job::Status;
use crate::jobs::options::Options;
use crate::queue::job::Job;
use crate::web::pages::actions::{DEPENDENTS, Operation, RETRY_WORKFLOW};
use crate::web::pages::layout::{Content, PageContext, PageState};
use crate::web::pages::search::failure::{self, GROUPED_MAX};
use crate::web::pages::search::{QueryParams, State};
use crate::web::pages::views::{job_edit, job_relations, wait_reasons};
use crate::web::pages::widgets::buttons::{confirm_button, primary_button, primary_confirm_button};
use crate::web::pages::widgets::copy_commands::CliAndCurl;
use crate::web::pages::widgets::display::{badge, format_count, number, short_id};
use crate::web::pages::widgets::links::{
    batch_link, breadcrumb, job_list_url, job_url, owner_link, queue_link, workflow_url,
};
use crate::web::pages::widgets::states::state_badge;
use crate::web::pages::widgets::{batch_members, body, failure_box, options};

/// Maximum number of different errors to list.
const ERRORS_MAX: usize = 20;

/// Maximum indexes to list for one error.
const INDEXES_MAX: usize = 50;

/// Returns `None` if the job is not an array.
pub(super) fn page_content(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
    reveals_env: bool,
) -> Option<Content> {
    let (members, size) = (job.members()?, u64::from(job.options().array_size()?));
    let path = format!("jobs/{}", job.id);
    let is_running = seen.machine.elements_with_status(job, Status::Running).next().is_some();
    let page = html! {
        (breadcrumb(frame, "jobs", "Jobs", &format!("Array {}", short_id(job.id))))
        div .title {
            h1 { (body::job_label(job)) }
            @if job.status.is_final() { (state_badge(State::from_job(job))) }
            @else if is_running { (state_badge(State::Running)) }
            @else { (badge("ready", "Pending")) }
            (action_buttons(seen, frame, job, members))
        }
        div .columns {
            div {
                (batch_members::render_progress(members, size, ("element", "elements")))
                (failure_box::render_for_job(frame, job))
                (job_relations::ended_call_notice(seen, job))
                (render_failed_elements_by_error(seen, frame, job, members))
                @if job.status == Status::Pending { (wait_reasons::render_section(seen, frame, job)) }
                (job_relations::render_parent_and_children(seen, frame, job))
                (job_relations::render_dependents(seen, frame, job))
                (batch_members::render_members(seen, frame, job.id, members, "Elements"))
            }
            div {
                (details_card(frame, job, size))
                @let example = job_edit::sample_element_or_job(seen.machine, job);
                (options::render_section(frame, &shared_element_options(example), &path, reveals_env))
            }
        }
        (CliAndCurl::new(&format!("show {}", job.id), &path).render(frame))
    };
    Some(Content::auto_refreshing(format!("Array {}", body::job_preview(job)), page))
}

/// Returns the options that an element shares with the others.
fn shared_element_options(element: &Job) -> Options {
    let options = element.options();
    let meta = options.meta.iter().filter(|(key, _)| *key != INDEX).collect();
    Options { meta, ..options.clone() }
}

fn action_buttons(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
    members: &Members,
) -> Markup {
    let (id, state) = (job.id.to_string(), State::from_job(job));
    let has_call_ended = seen.machine.has_call_ended(job);
    let may_retry = !has_call_ended && (Operation::Retry.applies_to(state) || members.failed > 0);
    let is_rerun = has_call_ended && seen.machine.is_rerun_by_workflow_retry(job);
    let edit = job_edit::edit_form_title_if_allowed(frame, job).filter(|_| !has_call_ended);
    let label = match seen.machine.jobs_failed_because_of(&[job]).len() as u64 {
        0 => "Retry what failed".into(),
        others => {
            format!("Retry what failed, and {}", format_count(others, "dependent", "dependents"))
        }
    };
    html! {
        div .actions {
            @if may_retry && frame.may_change(job) {
                (primary_button(frame, &label, Operation::Retry.action_name(), &[("id", &id), (DEPENDENTS, "yes")]))
            }
            @if is_rerun && frame.may_change(job) {
                (primary_confirm_button(frame, "Retry what failed", RETRY_WORKFLOW, &[("id", &id)]))
            }
            @if let Some(title) = edit {
                a .button href=(frame.page_url(&format!("jobs/{id}/edit"))) { (title) }
            }
            a .button href=(workflow_url(frame, job.id)) { "View workflow" }
            @for operation in [Operation::Cancel, Operation::Purge] {
                @if operation.applies_to(state) && frame.may_change(job) {
                    (confirm_button(frame, operation.label(), operation.action_name(), &[("id", &id)]))
                }
            }
        }
    }
}

/// Lists the failed indexes by error, starting with the most common error.
fn render_failed_elements_by_error(
    seen: &PageState<'_>,
    frame: &PageContext,
    array: &Job,
    members: &Members,
) -> Markup {
    let mut by_error = BTreeMap::<String, Vec<&Job>>::new();
    for element in seen.machine.elements_with_status(array, Status::Failed).take(GROUPED_MAX) {
        by_error
            .entry(failure::error_summary(element).unwrap_or_default())
            .or_default()
            .push(element);
    }
    let mut groups: Vec<_> = by_error.into_iter().collect();
    collections::sort_by_key(&mut groups, |(_, jobs)| {
        (Reverse(jobs.len()), jobs.first().map(|job| job.sequence))
    });
    groups.truncate(ERRORS_MAX);
    let listed: usize = groups.iter().map(|(_, jobs)| jobs.len().min(INDEXES_MAX)).sum();
    let terms = QueryParams::default().with("batch", array.id).with("status", "failed");
    html! {
        @if !groups.is_empty() {
            section #failed {
                div .title {
                    h2 { "Failed elements" }
                    a .actions href=(job_list_url(frame, &terms)) { "All failed elements" }
                }
                div .table { table .cards {
                    thead { tr { th .end { "Elements" } th { "Error and indexes" } } }
                    tbody { @for (error, jobs) in &groups { (failure_row(frame, error, jobs)) } }
                } }
                @if (listed as u64) < members.failed {
                    p .note { "Showing " (listed) " of " (number(members.failed)) " indexes." }
                }
            }
        }
    }
}

fn failure_row(frame: &PageContext, error: &str, elements: &[&Job]) -> Markup {
    html! {
        tr {
            td .end .error .fit data-label="elements" { strong { (number(elements.len() as u64)) } }
            td .main {
                code { (error) }
                div .chips { @for element in elements.iter().take(INDEXES_MAX) {
                    a .tag href=(job_url(frame, element.id)) {
                        @if let Some(index) = element.element_index() { (index) }
                        @else { (short_id(element.id)) }
                    }
                } }
            }
        }
    }
}

fn details_card(frame: &PageContext, job: &Job, size: u64) -> Markup {
    html! {
        section #details .card {
            div .title {
                h2 { "Details" }
                a .actions href=(frame.page_url(&format!("log?job={}", job.id))) { "Events" }
            }
            div .snippet {
                code { (job.id) }
                button .script .small type="button" data-copy="code" { "Copy" }
            }
            dl .facts {
                dt { "Array" } dd { (format_count(size, "element", "elements")) }
                @if let Some(limit) = job.options().array_limit() {
                    dt { "Limit" } dd { (number(limit.into())) " at once" }
                }
                @if let Some(owner) = job.owner() { dt { "Owner" } dd { (owner_link(frame, owner)) } }
                dt { "Queue" } dd { (queue_link(frame, &job.queue)) }
                @if let Some(batch) = job.options().batch { dt { "Batch" } dd { (batch_link(frame, batch)) } }
                @if let Some(key) = &job.options().unique { dt { "Unique key" } dd { (key) } }
                dt { "Submitted" } dd { (frame.render_time_with_age(job.created_ms)) }
                @if let Some(ending) = &job.ending {
                    dt { "Finished" } dd { (frame.render_time_with_age(ending.finished_ms)) }
                }
            }
        }
    }
}
