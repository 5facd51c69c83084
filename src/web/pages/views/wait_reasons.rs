//! Explains why a job is waiting, with a button for each obstacle that the viewer can remove.

use maud::{Markup, html};

use crate::jobs::intake::Intake;
use crate::jobs::job::Status;
use crate::jobs::reason::{DetailedExplanation, JobReason, worded_reason};
use crate::queue::index::workers::WorkerState;
use crate::queue::job::Job;
use crate::types::JobId;
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::widgets::buttons::{button, confirm_button};
use crate::web::pages::widgets::display::format_count;
use crate::web::pages::widgets::links::{job_link, queue_path};

/// Maximum workers that get a resume button.
const RESUMABLE_MAX: usize = 6;

pub(super) fn render_section(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let Some(why) = seen.machine.explain_job(job.id) else { return html! {} };
    let why = why.with_current_time(frame.now);
    // Other parts of the page show where a job runs, its lease, its wait, and how it ended.
    let is_shown = |it: &&JobReason| {
        let is_batch_of_array = job.is_array() && matches!(it, JobReason::Batch { .. });
        let is_own_wait = !job.is_array()
            && matches!(
                it,
                JobReason::Waiting { .. } | JobReason::Sleeping { .. } | JobReason::Child { .. }
            );
        !is_batch_of_array
            && !is_own_wait
            && !matches!(it, JobReason::Parent { .. })
            && !matches!(
                it,
                JobReason::Running { .. } | JobReason::Ended { .. } | JobReason::Lease { .. }
            )
    };
    let reasons: Vec<&JobReason> = why.reasons.iter().filter(is_shown).collect();
    html! {
        @if !reasons.is_empty() {
            section #why {
                h2 {
                    @if job.is_array() { "Status of the elements" }
                    @else if job.status == Status::Pending { "Why it is waiting" }
                    @else { "Notes" }
                }
                ul .findings { @for reason in reasons {
                    li .holds[reason.blocks_assignment()] .neutral[!reason.blocks_assignment()] {
                        span {
                            @if let worded_reason!(text) = reason {
                                (linkify_job_ids(seen, frame, job, text))
                            } @else { (render_reason_sentence(frame, &why, reason)) }
                        }
                        (render_fix_action(seen, frame, job, reason))
                    }
                } }
            }
        }
    }
}

/// Turns the ids of other jobs in a reason's text into links.
fn linkify_job_ids(seen: &PageState<'_>, frame: &PageContext, job: &Job, text: &str) -> Markup {
    let is_other_job = |id: &JobId| *id != job.id && seen.machine.job(*id).is_some();
    html! { @for part in text.split_inclusive(' ') {
        @let word = part.trim_end_matches([' ', ',', '.']);
        @if let Some(id) = word.parse().ok().filter(is_other_job) {
            (job_link(frame, id)) (part.get(word.len()..).unwrap_or_default())
        } @else { (part) }
    } }
}

/// Like [`DetailedExplanation::format_reason`], but with links and clock times.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other reasons have no link or time")]
pub(super) fn render_reason_sentence(
    frame: &PageContext,
    why: &DetailedExplanation,
    reason: &JobReason,
) -> Markup {
    match reason {
        JobReason::Delayed { until_ms } => {
            html! { "Scheduled for " (frame.render_time_with_age(*until_ms)) "." }
        }
        JobReason::Retry { attempt, until_ms: Some(until), .. } => {
            html! { "Attempt " (attempt) " is scheduled for " (frame.render_time_with_age(*until)) "." }
        }
        JobReason::Retry { attempt, .. } => html! { "Attempt " (attempt) " is due." },
        JobReason::Expires { until_ms } => {
            html! {
                "Expires at " (frame.render_time_with_age(*until_ms)) " unless it starts before then."
            }
        }
        JobReason::After { job, status, more, .. } => html! {
            "Waiting for job " (job_link(frame, *job))
            " (" (status.map_or("finished", Status::as_str)) ")"
            @if *more > 0 { " and " (format_count(*more, "other job", "other jobs")) } "."
            @if reason.awaits_retry_of_other_job() { " Retry that job to continue." }
        },
        JobReason::Batch { open, submitted, is_closed } => html! {
            "Waiting for " a href=(frame.page_url(&format!("batches/{}", why.id))) { "its batch" } ": "
            (open) " of " (format_count(*submitted, "job", "jobs")) " unfinished."
            @if !is_closed { " The batch is still open." }
        },
        JobReason::NoWorkerWithTags { missing, .. } if !missing.is_empty() => html! {
            "No worker has the tag "
            @for (at, tag) in missing.iter().enumerate() { @if at > 0 { " or " } code { (tag) } }
            "."
        },
        _ => html! { (why.format_reason(reason)) },
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other reasons have no remedy")]
fn render_fix_action(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
    reason: &JobReason,
) -> Markup {
    let queue = ("queue", job.queue.as_str());
    match reason {
        JobReason::Paused { .. } => button(frame, "Resume queue", "resume", &[queue]),
        JobReason::AtLimit { .. } => {
            button(frame, "Remove limit", "limit", &[queue, ("value", "none")])
        }
        JobReason::Rate { .. } => {
            button(frame, "Remove rate limit", "rate", &[queue, ("value", "none")])
        }
        JobReason::Batch { is_closed: false, .. } if frame.may_change(job) => {
            confirm_button(frame, "Close batch", "close", &[("id", &job.id.to_string())])
        }
        JobReason::Closed { .. } => resume_worker_buttons(seen, frame, job),
        JobReason::OutOfContact { .. } => html! {
            @if let Some(lease) = seen.machine.long_lease_of(job.id) {
                @let target = [("worker", lease.worker.as_str())];
                (confirm_button(frame, "Forget worker", "forget-worker", &target))
            }
        },
        JobReason::GroupHeld { .. } => html! {
            @let target = seen.machine.suggest_job_for_run_now(job);
            @if let Some(target) = target.filter(|it| frame.may_change(it)) {
                (button(frame, "End hold", "run-now", &[("id", &target.id.to_string())]))
            }
        },
        JobReason::GroupAtLimit { .. }
        | JobReason::GroupOrder { .. }
        | JobReason::GroupRate { .. } => {
            let url = frame.page_url(&queue_path(&job.queue));
            html! { a .button .small href={ (url) "#groups" } { "View groups" } }
        }
        JobReason::NoWorker { .. }
        | JobReason::NoWorkerWithTags { .. }
        | JobReason::Full { .. } => {
            html! { a .button .small href=(frame.page_url("workers")) { "View workers" } }
        }
        _ => html! {},
    }
}

/// Renders resume buttons for suitable workers that are not accepting jobs.
fn resume_worker_buttons(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let workers = seen.machine.workers().filter(|worker| {
        worker.state == WorkerState::Live
            && worker.intake != Intake::Open
            && seen.machine.worker_accepts_job(worker, job)
    });
    html! { @for worker in workers.take(RESUMABLE_MAX) {
        @let name = worker.id.as_str();
        (button(frame, &format!("Resume {name}"), "resume-worker", &[("worker", name)]))
    } }
}
