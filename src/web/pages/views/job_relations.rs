//! Lists the jobs that a job waits for, and the jobs that wait for it.

use maud::{Markup, html};

use crate::queue::job::Job;
use crate::web::pages::actions::Operation;
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::search::find_matching_jobs_near_id;
use crate::web::pages::widgets::body::describe_task_input;
use crate::web::pages::widgets::display::format_count;
use crate::web::pages::widgets::job_table;
use crate::web::pages::widgets::links::job_url;

/// Maximum dependents to list.
const DEPENDENTS_MAX: usize = 50;

/// Maximum children to list.
const CHILDREN_MAX: usize = 50;

/// Says where the argument of a task in a chain or fan-in comes from.
pub(super) fn task_input_section(frame: &PageContext, job: &Job) -> Markup {
    let url = match (job.members(), job.options().after.as_slice()) {
        (Some(_), _) => frame.page_url(&format!("batches/{}", job.id)),
        (None, [only]) => job_url(frame, *only),
        (None, _) => "#prerequisites".into(),
    };
    html! {
        @if let Some(input) = describe_task_input(job) {
            section #input {
                h2 { "Input" }
                p .card { "The task receives the " a href=(url) { (input) } "." }
            }
        }
    }
}

pub(super) fn render_prerequisites(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let ids = &job.options().after;
    let jobs: Vec<&Job> =
        ids.in_order().filter_map(|id| seen.machine.job(id)).map(|it| &**it).collect();
    let purged = (ids.as_slice().len() - jobs.len()) as u64;
    html! {
        @if !ids.is_empty() {
            section #prerequisites {
                h2 { "Prerequisites" }
                @if !jobs.is_empty() { (job_table::render_table(frame, &jobs)) }
                @if purged > 0 {
                    p .note {
                        (format_count(purged, "prerequisite has", "prerequisites have"))
                        " been purged."
                    }
                }
            }
        }
    }
}

/// Says how a child can run again, in place of a button that the cluster would reject.
pub(super) fn ended_call_notice(seen: &PageState<'_>, job: &Job) -> Markup {
    let advice = Operation::Retry.applies_to_job(job).then(|| seen.machine.ended_call_advice(job));
    html! {
        @if let Some(advice) = advice.flatten() {
            p #ended-call .notice {
                "This job is a child, and its call has ended: "
                @for (at, part) in advice.split('`').enumerate() {
                    @if at % 2 == 1 { code { (part) } } @else { (part) }
                }
                "."
            }
        }
    }
}

pub(super) fn render_parent_and_children(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
) -> Markup {
    let children: Vec<&Job> = seen.machine.children_of(job).collect();
    let newest = children.rchunks(CHILDREN_MAX).next().unwrap_or_default();
    html! {
        @if let Some(parent) = seen.machine.caller_of(job) {
            section #parent {
                h2 { "Parent" }
                (job_table::render_table(frame, &[parent]))
            }
        }
        @if !newest.is_empty() {
            section #children {
                h2 { "Children" }
                (job_table::render_table(frame, newest))
                @if newest.len() < children.len() {
                    p .note { "Only the last " (CHILDREN_MAX) " children are shown." }
                }
            }
        }
    }
}

pub(super) fn render_dependents(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let waits_for_job = |other: &Job| other.options().after.contains(job.id);
    let found = find_matching_jobs_near_id(seen.machine, job.id, DEPENDENTS_MAX, waits_for_job);
    html! {
        @if !found.jobs.is_empty() {
            section #dependents {
                h2 { "Dependents" }
                (job_table::render_table(frame, &found.jobs))
            }
        }
        @if found.is_partial {
            p .note { "Only the jobs submitted around the same time were searched for dependents." }
        } @else if found.jobs.len() >= DEPENDENTS_MAX {
            p .note { "Only the first " (DEPENDENTS_MAX) " dependents are shown." }
        }
    }
}
