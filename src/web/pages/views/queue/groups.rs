//! Lists the groups of a queue that have the most unfinished jobs, or rules of their own.

use maud::{Markup, html};

use crate::jobs::groups::{GroupRules, GroupView};
use crate::jobs::job::Status;
use crate::types::QueueName;
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::widgets::display::{badge, format_count, number, progress_bar};
use crate::web::pages::widgets::links::{group_filter, group_link, job_list_url};
use crate::web::pages::widgets::queue_table::rate_text;

const GROUPS_SHOWN: usize = 10;

pub(super) fn render_section(
    seen: &PageState<'_>,
    frame: &PageContext,
    queue: &QueueName,
) -> Markup {
    let groups = seen.machine.groups(queue, GROUPS_SHOWN);
    let pending = seen.machine.count(Status::Pending, Some(queue));
    html! {
        @if !groups.busiest.is_empty() {
            section #groups {
                div .title {
                    h2 { "Busiest groups" }
                    span .dim { (format_count(groups.count, "active group", "active groups")) }
                }
                div .table { table .cards {
                    thead { tr {
                        th { "Group" } th { "Share of pending jobs" } th .end { "Pending" }
                        th .end { "Running" } th { "Limited by" }
                    } }
                    tbody data-hold { @for group in &groups.busiest {
                        @let rules = seen.machine.rules_of_group(queue, &group.name);
                        (group_row(frame, queue, rules, group, pending))
                    } }
                } }
            }
        }
    }
}

/// Lists the groups that have their own limit or rate.
pub(super) fn render_group_exceptions(
    seen: &PageState<'_>,
    frame: &PageContext,
    queue: &QueueName,
) -> Markup {
    let all = seen.machine.groups(queue, 0).exceptions;
    let cell = |label: &str, is_own: bool, value: Option<String>| {
        html! { td .dim[!is_own] data-label=(label) {
            @if is_own { (value.as_deref().unwrap_or("no limit")) } @else { "as for all groups" }
        } }
    };
    html! {
        @if !all.is_empty() { section #exceptions {
            h2 { "Groups with their own limits" }
            div .table .tall tabindex="0" { table .cards {
                thead { tr { th { "Group" } th { "Concurrency" } th { "Rate" } } }
                tbody { @for own in &all { tr data-key=(own.group) {
                    td .main { strong { (group_link(frame, queue, &own.group)) } }
                    (cell("concurrency", own.overrides_limit, own.limit.map(|it| it.to_string())))
                    (cell("rate", own.overrides_rate, own.rate.map(rate_text)))
                } } }
            } }
        } }
    }
}

/// `pending` is the number of pending jobs in the whole queue.
fn group_row(
    frame: &PageContext,
    queue: &QueueName,
    rules: GroupRules,
    group: &GroupView,
    pending: u64,
) -> Markup {
    let cell = |status: &str, count: u64| {
        let terms = group_filter(queue, &group.name).with("status", status);
        html! {
            td .end .zero[count == 0] data-label=(status) {
                a href=(job_list_url(frame, &terms)) { (number(count)) }
            }
        }
    };
    let percent = group.pending * 100 / pending.max(1);
    let is_at_limit = rules.limit.is_some_and(|limit| group.running >= u64::from(limit));
    html! {
        tr data-key=(group.name) {
            td .main { strong { (group_link(frame, queue, &group.name)) } }
            td .nowrap {
                (progress_bar(group.pending, pending, "Share of pending jobs")) " "
                @if percent == 0 && group.pending > 0 { "<1" } @else { (percent) } "%"
            }
            (cell("pending", group.pending))
            (cell("running", group.running))
            td data-label="limited by" {
                @if let Some(until) = group.held_until_ms {
                    (badge("warn", "On hold")) " until " (frame.render_time_with_age(until))
                } @else if is_at_limit {
                    "Concurrency per group"
                } @else if let Some(next) = group.next_start_ms {
                    "Rate per group, next start " (frame.render_relative_time(next))
                }
            }
        }
    }
}
