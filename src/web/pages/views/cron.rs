//! The page for one cron: its recent runs, its schedule and the job that it submits.

use maud::{Markup, html};

use crate::format::schedule;
use crate::jobs::access::Right;
use crate::jobs::cron::Missed;
use crate::jobs::filter::Filter;
use crate::jobs::options::Options;
use crate::net::http::messages::Response;
use crate::queue::index::crons::Cron;
use crate::types::CronName;
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::search::{CronFailure, QueryParams, Search};
use crate::web::pages::views::crons::{run_and_pause_buttons, stall_and_hook_failure_alerts};
use crate::web::pages::widgets::buttons::confirm_button;
use crate::web::pages::widgets::display::{badge, capitalize, number};
use crate::web::pages::widgets::links::{
    breadcrumb, cron_path, group_link, job_list_url, job_url, queue_link,
};
use crate::web::pages::widgets::{body, job_table, options};
use crate::web::request::Call;
use crate::wire::message::Refusal;

const RUNS_SHOWN: u32 = 15;

pub(crate) async fn serve_page(mut call: Call, name: CronName) -> Result<Response, Refusal> {
    let reveals_env = options::parse_reveal_env_param(&mut call.query)?;
    render_page(call, Tab::Crons, move |seen, frame| {
        let (cron, path) = (find_cron(seen, &name)?, cron_path(&name));
        let job_options = cron.new.options.as_deref().unwrap_or(Options::NONE);
        let page = html! {
            (breadcrumb(frame, "crons", "Crons", name.as_str()))
            div .title {
                h1 { (name) }
                @if cron.paused_ms.is_some() { (badge("warn", "Paused")) }
                div .actions {
                    (run_and_pause_buttons(frame, cron))
                    @if frame.is_live_view_with_right(Right::Admin) {
                        a .button href=(frame.page_url(&format!("{path}/edit"))) { "Edit" }
                    }
                    (confirm_button(frame, "Delete", "remove-cron", &[("cron", name.as_str())]))
                }
            }
            div .columns {
                div {
                    (render_last_failure(seen, frame, cron))
                    @for alert in stall_and_hook_failure_alerts(seen, frame, cron) {
                        p .notice .bad { "This cron " (alert) }
                    }
                    (problem_notices(frame, cron))
                    (render_recent_runs(seen, frame, cron))
                    (body::render_section(&cron.new.body, None))
                }
                div {
                    (schedule_card(frame, cron))
                    (options::render_section(frame, job_options, &path, reveals_env))
                }
            }
        };
        Ok(Content::auto_refreshing(format!("Cron {name}"), page))
    })
    .await
}

pub(super) fn find_cron<'a>(seen: &PageState<'a>, name: &CronName) -> Result<&'a Cron, Refusal> {
    let cron = seen.machine.crons().get(name).map(|cron| &**cron);
    cron.ok_or_else(|| Refusal::not_found(format!("cron {name} does not exist")))
}

pub(super) fn missed_run_policy_label(missed: Missed) -> &'static str {
    match missed {
        Missed::Skip => "Skip them",
        Missed::Once => "Run once",
        Missed::All => "Run each",
    }
}

fn problem_notices(frame: &PageContext, cron: &Cron) -> Markup {
    let losses = cron.view(false).losses(|at| frame.zone.format_clock(at));
    html! {
        @if let Some(error) = cron.last_error.as_deref() {
            p .notice .bad { "A job was not submitted: " (error) }
        }
        @if !losses.is_empty() { p .notice { "Scheduled runs: " (losses.join("; ")) "." } }
        @if let Some(note) = schedule::either_day(&cron.new.spec) {
            p .notice { (capitalize(&note)) }
        }
    }
}

fn render_last_failure(seen: &PageState<'_>, frame: &PageContext, cron: &Cron) -> Markup {
    let Some(failing) = CronFailure::from_last_run_if_failed(seen.machine, cron) else {
        return html! {};
    };
    html! {
        section #error .failure {
            div .title {
                h2 { (failing.headline()) }
                span .dim { (frame.render_time_with_age(failing.finished)) }
                @if let Some(job) = failing.job {
                    a .actions .button .small href=(job_url(frame, job.id)) { "View job" }
                }
            }
            @if let Some(error) = failing.error_summary() { p .summary { (error) } }
        }
    }
}

fn render_recent_runs(seen: &PageState<'_>, frame: &PageContext, cron: &Cron) -> Markup {
    let name = &cron.new.name;
    let base =
        Filter { cron: Some(name.clone()), newest: true, limit: RUNS_SHOWN, ..Filter::default() };
    let mut jobs = Search::from(base).find_page(seen.machine, None).jobs;
    // A job that was submitted below level 7 does not name its cron.
    if jobs.is_empty() {
        jobs.extend(cron.last_job.and_then(|id| seen.machine.job(id)).map(|job| &**job));
    }
    html! {
        section #runs {
            div .title {
                h2 { "Recent runs" }
                a .actions href=(job_list_url(frame, &QueryParams::default().with("cron", name))) {
                    "All runs"
                }
            }
            @if !jobs.is_empty() { (job_table::render_table(frame, &jobs)) }
            @else if cron.last_job.is_some() { p .empty { "This cron's jobs have been purged." } }
            @else { p .empty { "This cron has not run yet." } }
        }
    }
}

fn schedule_card(frame: &PageContext, cron: &Cron) -> Markup {
    let slots = schedule::slots(&cron.new.spec, &cron.new.tz, cron.next_ms);
    html! {
        section #schedule .card {
            h2 { "Details" }
            dl .facts {
                dt { "Schedule" } dd { code { (cron.new.spec) } }
                dt { "Time zone" } dd { (cron.new.tz) }
                @if let Some(since) = cron.paused_ms {
                    dt { "Paused" } dd { (frame.render_time_with_age(since)) }
                }
                @else {
                    dt { "Next runs" }
                    dd {
                        @for &slot in &slots { div {
                            // The viewer's zone may differ from the cron's zone above.
                            (frame.render_clock_time(slot)) " " (frame.zone.format(slot, "%Z"))
                        } }
                        @if slots.is_empty() { "Never" }
                    }
                }
                dt { "Missed runs" } dd { (missed_run_policy_label(cron.new.missed)) }
                dt { "Queue" } dd { (queue_link(frame, &cron.new.queue)) }
                @if let Some(group) = cron.new.options.as_ref().and_then(|it| it.group.as_ref()) {
                    dt { "Group" } dd { (group_link(frame, &cron.new.queue, group)) }
                }
                dt { "Runs so far" } dd { (number(cron.fired)) " on schedule" }
                @if let Some(at) = cron.lost.last_success_ms() {
                    dt { "Last success" } dd { (frame.render_time_with_age(at)) }
                }
                dt { "Created" } dd { (frame.render_time_with_age(cron.created_ms)) }
                @if let Some(source) = &cron.source { dt { "Imported from" } dd { (source) } }
            }
        }
    }
}
