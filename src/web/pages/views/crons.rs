//! The page that lists crons, each with the result of its last run.

use maud::{Markup, html};

use crate::jobs::access::Right;
use crate::net::http::messages::Response;
use crate::queue::index::crons::Cron;
use crate::types::{CronName, JobId};
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::search::{CronFailure, failure};
use crate::web::pages::widgets::body::{body_preview, task_name};
use crate::web::pages::widgets::buttons::button;
use crate::web::pages::widgets::copy_commands::{CliAndCurl, PastReads};
use crate::web::pages::widgets::display::{
    badge, capitalize, number, screen_reader_column_heading,
};
use crate::web::pages::widgets::links::{cron_link, job_url, queue_link};
use crate::web::pages::widgets::states::job_badge;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Crons per page.
const PAGE_SIZE: usize = 200;

pub(crate) async fn serve_page(mut call: Call) -> Result<Response, Refusal> {
    let after: Option<CronName> = call.query.get("after")?;
    render_page(call, Tab::Crons, move |seen, frame| {
        Ok(Content::auto_refreshing("Crons", page_body(seen, frame, after.as_ref())))
    })
    .await
}

fn page_body(seen: &PageState<'_>, frame: &PageContext, after: Option<&CronName>) -> Markup {
    let mut rest = seen.machine.crons().after(after);
    let crons: Vec<_> = rest.by_ref().take(PAGE_SIZE).collect();
    let last = crons.last().map(|cron| &cron.new.name).filter(|_| rest.next().is_some());
    let equivalent = CliAndCurl::new("cron list", "crons");
    html! {
        div .title {
            h1 { "Crons" }
            span .dim { (number(seen.machine.crons().len() as u64)) }
            @if frame.is_live_view_with_right(Right::Admin) {
                div .actions { a .button .primary href="new-cron" { "New cron" } }
            }
        }
        @if crons.is_empty() { p .empty { "No cron jobs." } } @else { div .table { table .cards {
            thead { tr {
                th { "Cron" } th { "Schedule" } th { "Queue" } th { "Last run" } th { "Next run" }
                (screen_reader_column_heading("Actions"))
            } }
            tbody data-hold { @for cron in &crons { (cron_row(seen, frame, cron)) } }
        } } }
        @if let Some(last) = last { div .paging {
            a .button href=(frame.page_url(&format!("crons?after={last}"))) { "Next \u{2192}" }
        } }
        (CliAndCurl { historical: PastReads::ApiOnly, ..equivalent }.render(frame))
    }
}

fn cron_row(seen: &PageState<'_>, frame: &PageContext, cron: &Cron) -> Markup {
    let failing = CronFailure::from_last_run_if_failed(seen.machine, cron);
    let task = cron.new.options.as_deref().and_then(task_name);
    html! {
        tr data-key=(cron.new.name) {
            td .main {
                strong { (cron_link(frame, &cron.new.name)) }
                @if let Some(failing) = &failing {
                    " " (badge("failed", "Failing"))
                    @if failing.count > 1 {
                        " " span .detail .nowrap { (number(failing.count)) " in a row" }
                    }
                }
                @if cron.view(false).stalled_since_ms().is_some() {
                    " " (badge("failed", "Stalled"))
                }
                div .detail .mono {
                    @if let Some(task) = task { bdi .task { (task) } " " }
                    (body_preview(&cron.new.body))
                }
            }
            td .nowrap { code { (cron.new.spec) } " " div .detail { (cron.new.tz) } }
            td .nowrap data-label="queue" { (queue_link(frame, &cron.new.queue)) }
            td .wide data-label="last run" { (render_last_run(seen, frame, cron)) }
            td .nowrap data-label="next run" {
                @if cron.paused_ms.is_some() { (badge("warn", "Paused")) }
                @else if let Some(next) = cron.next_ms {
                    (frame.render_clock_time(next)) " " div .detail { (frame.render_relative_time(next)) }
                } @else { span .dim { "Never" } }
            }
            td .buttons { (run_and_pause_buttons(frame, cron)) }
        }
    }
}

fn render_last_run(seen: &PageState<'_>, frame: &PageContext, cron: &Cron) -> Markup {
    let losses = cron.view(false).losses(|at| frame.zone.format_clock(at));
    html! {
        @if let Some(job) = cron.last_job.and_then(|id| seen.machine.job(id)) {
            a .nowrap href=(job_url(frame, job.id)) {
                (job_badge(job)) " " (frame.render_relative_time(job.created_ms))
            }
            @if let Some(error) = failure::error_summary(job) { " " div .detail .error { (error) } }
        } @else if let Some(last) = cron.lost.last_outcome {
            span .nowrap {
                (badge(last.status.as_str(), &capitalize(last.status.as_str()))) " "
                (frame.render_relative_time(last.finished_ms))
            }
        } @else {
            span .dim { @if cron.last_job.is_some() { "Purged" } @else { "None yet" } }
        }
        @if let Some(error) = cron.last_error.as_deref() {
            " " div .detail .error { "Not submitted: " (error) }
        }
        @if let Some(command) = cron.lost.health.on_failure_command_outcome_if_failed() {
            " " div .detail .error { "The on-failure command " (command.describe()) }
        }
        @if !losses.is_empty() { " " div .detail { (losses.join("; ")) } }
    }
}

/// Describes a stall and a failed on-failure command. Each text continues a sentence whose subject
/// is the cron.
pub(super) fn stall_and_hook_failure_alerts(
    seen: &PageState<'_>,
    frame: &PageContext,
    cron: &Cron,
) -> Vec<Markup> {
    let link = |id: JobId| {
        html! {
            @if seen.machine.job(id).is_some() { " " a href=(job_url(frame, id)) { "View job" } }
        }
    };
    let health = cron.lost.health;
    let stall = cron.view(false).stalled_since_ms().zip(health.awaited).map(|(since, run)| {
        html! {
            "has stalled: no job has finished since " (frame.render_clock_time(since)) "." (link(run.job))
        }
    });
    let command = health.on_failure_command_outcome_if_failed().map(|it| {
        html! {
            "could not report a problem: its on-failure command " (it.describe()) "."
            (link(it.job))
        }
    });
    stall.into_iter().chain(command).collect()
}

pub(super) fn run_and_pause_buttons(frame: &PageContext, cron: &Cron) -> Markup {
    let target = [("cron", cron.new.name.as_str())];
    html! {
        (button(frame, "Run now", "trigger", &target))
        @if cron.paused_ms.is_some() { (button(frame, "Resume", "resume-cron", &target)) }
        @else { (button(frame, "Pause", "pause-cron", &target)) }
    }
}
