//! The table of jobs. Every row has the same height, so that an update moves no other row.

use maud::{Markup, html};

use crate::jobs::job::Status;
use crate::jobs::job::waiting::WaitKind;
use crate::jobs::reason::roughly;
use crate::queue::job::Job;
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::failure;
use crate::web::pages::widgets::body::job_label;
use crate::web::pages::widgets::display::{badge, number, progress_bar, short_id};
use crate::web::pages::widgets::links::{group_link, job_url, owner_link, queue_link, worker_link};
use crate::web::pages::widgets::states::job_badge;

pub(crate) fn render_table(frame: &PageContext, jobs: &[&Job]) -> Markup {
    render_maybe_selectable(frame, jobs, false)
}

/// Renders the table with a checkbox in each row.
pub(crate) fn render_selectable(frame: &PageContext, jobs: &[&Job]) -> Markup {
    render_maybe_selectable(frame, jobs, true)
}

fn render_maybe_selectable(frame: &PageContext, jobs: &[&Job], is_selectable: bool) -> Markup {
    html! {
        div .table { table .jobs {
            thead { tr {
                @if is_selectable { th .select { span .sr { "Select" } } }
                th { "Job" }
                th .state { "Status" }
                th .name { "Queue" }
                th .name .minor { "Worker" }
                th .time .end { "Submitted" }
                th .duration .minor .end { "Duration" }
            } }
            tbody data-hold { @for job in jobs { (job_row(frame, job, is_selectable)) } }
        } }
    }
}

fn job_row(frame: &PageContext, job: &Job, is_selectable: bool) -> Markup {
    html! {
        tr data-key=(job.id) data-status=(job.status.as_str()) {
            @if is_selectable {
                td .select { @if !frame.is_viewer_denied_by_ownership(job) { label {
                    input type="checkbox" name="id" value=(job.id)
                        aria-label={ "Select job " (short_id(job.id)) };
                } } }
            }
            td .main {
                a .line href=(job_url(frame, job.id)) { (job_label(job)) }
                div .line .detail {
                    span .mono { (short_id(job.id)) }
                    @if let Some(index) = job.element_index() { " " span .group { "index " (index) } }
                    @if job.is_array() { " " span .group { "array" } }
                    @if let Some(owner) = job.owner() {
                        " " span .group title="Owner" { "by " (owner_link(frame, owner)) }
                    }
                    @if let Some(group) = &job.options().group {
                        " " span .group title="Group" { (group_link(frame, &job.queue, group)) }
                    }
                    @if job.options().cron.as_ref().is_some_and(|it| it.failed_job.is_some()) {
                        " " span .group { "on-failure command" }
                    }
                    @if let Some((name, kind)) = job.awaited_signal_or_sleep() {
                        " " span .group {
                            (if kind == WaitKind::Sleep { "sleep " } else { "waits for " }) bdi { (name) }
                        }
                    }
                    @if let Some(error) = failure::error_summary(job) {
                        " " span .error[job.status != Status::Cancelled] title=(error) { (error) }
                    }
                }
            }
            td .state {
                @if job.is_array() && !job.status.is_final() { (badge("running", "In progress")) }
                @else { (job_badge(job)) }
                " "
                div .line .detail { (render_state_detail(frame, job)) }
            }
            td .name { (queue_link(frame, &job.queue)) }
            td .name .minor { @if let Some(worker) = job.worker() { (worker_link(frame, worker)) } }
            td .time .end {
                (frame.render_clock_time(job.created_ms))
                div .detail { (frame.render_relative_time(job.created_ms)) }
            }
            td .duration .minor .end {
                @if let Some(ms) = attempt_duration_ms(frame, job) { (roughly(ms)) }
            }
        }
    }
}

fn render_state_detail(frame: &PageContext, job: &Job) -> Markup {
    let progress = job.extra.as_ref().and_then(|extra| extra.progress.as_ref());
    html! {
        @if let Some(progress) = progress.filter(|_| job.status == Status::Running) {
            span title=(progress.note) {
                (progress_bar(progress.percent.into(), 100, "Progress")) " "
                (progress.percent) "% " (progress.note)
            }
        } @else if let Some((members, size)) = job.members().zip(job.options().array_size()) {
            (number(members.submitted() - members.open)) " of " (number(size.into())) " finished"
        } @else if let Some(((_, kind), until)) = job.awaited_signal_or_sleep().zip(job.wait_deadline_ms()) {
            (if kind == WaitKind::Sleep { "wakes " } else { "times out " })
            (frame.render_relative_time(frame.calendar.to_wall_time(until)))
        } @else if let Some(until) = frame.calendar.hold_end_wall_time(job).filter(|_| job.status == Status::Pending) {
            @if job.attempt > 1 { "attempt " (job.attempt) } @else { "starts" }
            " " (frame.render_relative_time(until))
        } @else if job.status == Status::Pending && job.is_held_by_array_limit()
            && !job.has_unmet_start_condition() {
            "by its array's limit"
        } @else if job.is_suspended() {
            "woken"
        } @else if job.attempt > 1 {
            "attempt " (job.attempt)
        }
    }
}

/// Returns how long the current or final attempt has run, if it has started.
pub(crate) fn attempt_duration_ms(frame: &PageContext, job: &Job) -> Option<u64> {
    // A job keeps the assignment of its previous attempt.
    let previous = job.extra.as_ref().and_then(|extra| extra.past.back()).map(|past| past.fence);
    let run = job.run.as_ref().filter(|run| Some(run.fence) != previous)?;
    let end = job.ending.as_ref().map_or(frame.now, |ending| ending.finished_ms);
    // The end of an attempt that led to a wait is not recorded.
    let includes_wait =
        job.status == Status::Cancelled && job.last_attempt_reached_unresolved_wait();
    (job.status != Status::Pending && !includes_wait).then(|| end.since(run.started_ms))
}
