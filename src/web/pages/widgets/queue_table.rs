//! The table of queues, with their counts and rules.

use maud::{Markup, html};

use crate::jobs::duration::format_ms;
use crate::jobs::queue_rules::Rate;
use crate::queue::queues::{Queue, Rules};
use crate::types::QueueName;
use crate::web::pages::charts;
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::search::ready_since;
use crate::web::pages::widgets::buttons::pause_and_resume_buttons;
use crate::web::pages::widgets::display::{
    badge, format_age, format_job_count, number, screen_reader_column_heading,
};
use crate::web::pages::widgets::links::{group_link, jobs_by_status_url, queue_link};

pub(crate) fn render_table(
    seen: &PageState<'_>,
    frame: &PageContext,
    queues: &[(&QueueName, &Queue)],
) -> Markup {
    html! {
        div .table { table .cards {
            thead { tr {
                th { "Queue" }
                th .end title="All jobs that have not started" { "Pending" }
                th .end title="Pending jobs that can start now" { "Ready" }
                th .end title="How long the oldest ready job has waited" { "Oldest" }
                th .end { "Running" }
                th .end { "Completed" }
                th .end { "Failed" }
                th .end title="Jobs that completed in the last minute" { "Jobs/min" }
                (screen_reader_column_heading("Actions"))
            } }
            tbody data-hold { @for (name, queue) in queues { (queue_row(seen, frame, name, queue)) } }
        } }
    }
}

fn queue_row(seen: &PageState<'_>, frame: &PageContext, name: &QueueName, queue: &Queue) -> Markup {
    let (counts, rules) = (&queue.counts, queue.rules.as_deref().copied().unwrap_or_default());
    let cell = |status: &str, count: u64| {
        html! {
            td .end .zero[count == 0] .error[count > 0 && status == "failed"] data-label=(status) {
                a href=(jobs_by_status_url(frame, status, Some(name))) { (number(count)) }
            }
        }
    };
    let oldest = seen.machine.first_waiting(name).map(|job| ready_since(seen.machine, job));
    let series = seen.rates.and_then(|rates| rates.queue(name));
    let rate = series.map(|series| charts::completed_in_last_minute(series, frame.now));
    html! {
        tr data-key=(name) {
            td .main {
                strong { (queue_link(frame, name)) } " " (rule_badges(&rules))
                @if let Some(group) = seen.machine.groups(name, 1).busiest.first() {
                    div .detail {
                        "Busiest group: " (group_link(frame, name, &group.name))
                        " (" (format_job_count(group.pending + group.running)) ")"
                    }
                }
            }
            (cell("pending", counts.pending()))
            (cell("ready", counts.waiting()))
            td .end data-label="oldest" {
                @if let Some(since) = oldest { (format_age(frame.now.since(since))) }
            }
            (cell("running", counts.running))
            (cell("completed", counts.completed))
            (cell("failed", counts.failed))
            td .end .zero[rate == Some(0)] data-label="jobs/min" {
                (rate.map(number).unwrap_or_default())
            }
            td .buttons { (pause_and_resume_buttons(frame, name, &rules)) }
        }
    }
}

pub(crate) fn rule_badges(rules: &Rules) -> Markup {
    html! {
        @if rules.paused_ms.is_some() { (badge("warn", "Paused")) " " }
        @if rules.draining_ms.is_some() { (badge("warn", "Draining")) " " }
        @if let Some(limit) = rules.limit { span .tag { "limit " (limit) } " " }
        @if let Some(rate) = rules.rate { span .tag { "rate " (rate_text(rate)) } " " }
        @if let Some(limit) = rules.per_group.limit {
            span .tag { "limit " (limit) " per group" @if rules.per_group.ordered { ", ordered" } }
            " "
        }
        @if let Some(rate) = rules.per_group.rate {
            span .tag { "rate " (rate_text(rate)) " per group" }
        }
    }
}

pub(crate) fn rate_text(rate: Rate) -> String {
    format!("{}/{}", rate.count, format_ms(rate.per_ms))
}
