//! The page that lists workers.

use maud::{Markup, html};

use crate::collections;
use crate::format::display::format_account;
use crate::format::lease::count_detached_by_worker;
use crate::format::resources::format_free_resources;
use crate::jobs::intake::Intake;
use crate::jobs::job::Serves;
use crate::jobs::resources::Selection;
use crate::net::http::messages::Response;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::widgets::body::job_label;
use crate::web::pages::widgets::buttons::{button, confirm_button};
use crate::web::pages::widgets::copy_commands::CliAndCurl;
use crate::web::pages::widgets::display::{
    badge, number, progress_bar, screen_reader_column_heading,
};
use crate::web::pages::widgets::links::{job_link, job_url, owner_link, queue_link, worker_link};
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Maximum workers to show. Live ones and those with detached attempts come first.
const SHOWN: usize = 500;

/// Maximum rows in the table of devices.
const HOLDERS_SHOWN: usize = 1000;

pub(crate) async fn serve_page(call: Call) -> Result<Response, Refusal> {
    render_page(call, Tab::Workers, |seen, frame| {
        Ok(Content::auto_refreshing("Workers", page_body(seen, frame)))
    })
    .await
}

fn page_body(seen: &PageState<'_>, frame: &PageContext) -> Markup {
    let mut workers: Vec<&Worker> = seen.machine.workers().map(|worker| &**worker).collect();
    let detached = count_detached_by_worker(seen.machine.long_lease_views());
    // Keep the order stable, because the rows have buttons.
    collections::sort_by_key(&mut workers, |it| {
        it.state != WorkerState::Live && !detached.contains_key(&it.id)
    });
    let counts = seen.machine.counts();
    let has_resources = seen.machine.allocations().all_declared_resources().next().is_some();
    let free = |worker: &Worker| {
        let own = seen.machine.worker_resources(&worker.id);
        has_resources.then(|| own.as_ref().map(format_free_resources).unwrap_or_default())
    };
    let accounts = seen.machine.accounts_of_command_workers();
    let account = |worker: &Worker| {
        let own = accounts.get(&worker.id).map(|it| format_account(it.as_ref()));
        (!accounts.is_empty()).then(|| own.unwrap_or_default())
    };
    html! {
        div .title {
            h1 { "Workers" }
            @if frame.warning.is_none() {
                span .dim { (number(counts.workers_live)) " of " (number(counts.workers)) " live" }
            }
        }
        @if workers.is_empty() {
            p .empty {
                "No workers. A node runs commands itself unless it has " code { "--slots 0" } "."
            }
        } @else { div .table { table .cards {
            thead { tr {
                th { "Worker" } th { "Status" } th { "Slots in use" }
                @if has_resources { th { "Free" } }
                th { "Queues" } th { "Tags" }
                @if !accounts.is_empty() { th { "Runs as" } }
                th .end { "Registered" } (screen_reader_column_heading("Actions"))
            } }
            tbody data-hold { @for worker in workers.iter().take(SHOWN) {
                @let detached = detached.get(&worker.id).copied().unwrap_or_default();
                @let selection = seen.machine.worker_job_filter(&worker.id);
                @let account = account(worker);
                (worker_row(seen, frame, worker, detached, free(worker), &selection, account))
            } }
        } } }
        @if workers.len() > SHOWN { p .note { "Showing the first " (SHOWN) " workers." } }
        @if workers.iter().any(|it| matches!(it.serves, Serves::Payloads(_))) { p .note {
            "A handler that keeps running after a cancellation or a timeout is not counted in the "
            "slots in use."
        } }
        (render_device_holders(seen, frame, &workers))
        (CliAndCurl::new("workers", "workers").render(frame))
    }
}

/// Lists which job holds each device.
fn render_device_holders(seen: &PageState<'_>, frame: &PageContext, workers: &[&Worker]) -> Markup {
    let holders = workers.iter().flat_map(|worker| {
        let holders = seen.machine.worker_resources(&worker.id).map(|it| it.holders);
        holders.into_iter().flatten().map(move |holder| (&worker.id, holder))
    });
    let holders: Vec<_> = holders.take(HOLDERS_SHOWN + 1).collect();
    let has_owners = holders.iter().any(|(_, holder)| holder.owner.is_some());
    html! {
        @if !holders.is_empty() { section #devices {
            h2 { "Devices in use" }
            div .table { table .cards {
                thead { tr {
                    th { "Worker" } th { "Device" } @if has_owners { th { "Owner" } } th { "Job" }
                } }
                tbody { @for (worker, holder) in holders.iter().take(HOLDERS_SHOWN) { tr {
                    td .nowrap { (worker_link(frame, worker)) }
                    td .nowrap { span .tag { (holder.resource) " " (holder.device) } }
                    @if has_owners { td .nowrap data-label="owner" {
                        @if let Some(owner) = &holder.owner { (owner_link(frame, owner)) }
                    } }
                    td .main { @if let Some(job) = seen.machine.job(holder.job) {
                        a href=(job_url(frame, job.id)) { (job_label(job)) }
                    } @else { (job_link(frame, holder.job)) } }
                } } }
            } }
            @if holders.len() > HOLDERS_SHOWN {
                p .note { "Showing the first " (HOLDERS_SHOWN) " devices." }
            }
        } }
    }
}

/// `free` and `account` are `None` if the table lacks their columns.
fn worker_row(
    seen: &PageState<'_>,
    frame: &PageContext,
    worker: &Worker,
    detached: u32,
    free: Option<Vec<String>>,
    selection: &Selection,
    account: Option<String>,
) -> Markup {
    let target = [("worker", worker.id.as_str())];
    let is_live = worker.state == WorkerState::Live;
    let running = u64::from(seen.machine.occupied_slots(worker));
    // A drain ends with the process, but a quiet worker is still quiet when it starts again.
    let stays_quiet = !is_live && worker.intake == Intake::Quiet;
    let (tone, label) = match (worker.state, worker.intake) {
        (WorkerState::Lost, _) => ("failed", "Lost"),
        (WorkerState::Left, _) => ("cancelled", "Stopped"),
        // Only the leader detects a lost worker.
        (WorkerState::Live, _) if frame.shows_current_state() && frame.warning.is_some() => {
            ("cancelled", "Unknown")
        }
        // The worker is stopping, or handlers whose attempts have ended block all of its slots.
        (WorkerState::Live, Intake::Open) if seen.machine.is_worker_draining(&worker.id) => {
            ("warn", "Not accepting jobs")
        }
        (WorkerState::Live, Intake::Open) => ("completed", "Live"),
        (WorkerState::Live, Intake::Quiet) => ("warn", "Quiet"),
        (WorkerState::Live, Intake::Drain) => ("warn", "Draining"),
    };
    html! {
        tr data-key=(worker.id) {
            td .main { strong { (worker_link(frame, &worker.id)) } }
            td {
                (badge(tone, label))
                @if stays_quiet { " " (badge("warn", "Quiet")) }
                @if detached > 0 { " " (badge("warn", &format!("{detached} detached"))) }
            }
            td .nowrap { @if is_live {
                (progress_bar(running, worker.slots.into(), "Slots in use")) " "
                (running) " of " (worker.slots)
            } }
            @if let Some(free) = free {
                td data-label=[(!free.is_empty()).then_some("free")] {
                    @for resource in &free { span .tag .nowrap { (resource) } " " }
                }
            }
            td data-label="queues" { @match &worker.serves {
                Serves::Commands => {
                    @if selection.queues.is_empty() { "all" }
                    @for (at, queue) in selection.queues.iter().enumerate() {
                        @if at > 0 { ", " } (queue_link(frame, queue))
                    }
                    @if selection.dedicated { " (commands, dedicated)" } @else { " (commands)" }
                }
                Serves::Payloads(queues) => {
                    @for (at, queue) in queues.iter().enumerate() {
                        @if at > 0 { ", " } (queue_link(frame, queue))
                    }
                }
            } }
            td { @for tag in worker.tags.as_slice() { span .tag { (tag) } " " } }
            @if let Some(account) = account {
                td data-label=[(!account.is_empty()).then_some("runs as")] { (account) }
            }
            td .end data-label="registered" { (frame.render_time_with_age(worker.registered_ms)) }
            td .buttons {
                @if is_live && worker.intake == Intake::Open {
                    (button(frame, "Quiet", "quiet", &target))
                } @else if is_live || stays_quiet {
                    (button(frame, "Resume", "resume-worker", &target))
                }
                @if is_live && worker.intake != Intake::Drain {
                    (confirm_button(frame, "Drain", "drain-worker", &target))
                }
                @if detached > 0 { (confirm_button(frame, "Forget", "forget-worker", &target)) }
            }
        }
    }
}
