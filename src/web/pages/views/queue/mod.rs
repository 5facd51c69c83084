//! The page for one queue: its counts, groups, rules, charts, failures and newest jobs.

mod groups;
mod limits;

use std::sync::Arc;

use maud::{Markup, html};

use crate::jobs::filter::Filter;
use crate::jobs::job::Status;
use crate::net::http::messages::Response;
use crate::types::QueueName;
use crate::web::pages::charts::{BacklogHistory, Charts};
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::search::{QueryParams, Search, StateCounts};
use crate::web::pages::views::{failed, health};
use crate::web::pages::widgets::buttons::{confirm_button, pause_and_resume_buttons};
use crate::web::pages::widgets::links::{breadcrumb, job_list_url};
use crate::web::pages::widgets::queue_table::rule_badges;
use crate::web::pages::widgets::{job_table, states};
use crate::web::request::Call;
use crate::wire::message::Refusal;

const JOBS_SHOWN: u32 = 10;

/// A queue without jobs or rules is shown as empty, so that a user can set its rules in advance.
pub(crate) async fn serve_page(
    mut call: Call,
    name: QueueName,
    backlog: Arc<BacklogHistory>,
) -> Result<Response, Refusal> {
    let charts = Charts::new(&mut call, backlog)?;
    render_page(call, Tab::Queues, move |seen, frame| {
        let rules = seen.machine.rules(&name).copied().unwrap_or_default();
        let counts = StateCounts::new(seen.machine, Some(&name));
        let has_failures = seen.machine.count(Status::Failed, Some(&name)) > 0;
        let body = html! {
            (breadcrumb(frame, "queues", "Queues", name.as_str()))
            div .title {
                h1 { (name) }
                span { (rule_badges(&rules)) }
                div .actions {
                    (pause_and_resume_buttons(frame, &name, &rules))
                    @if rules.draining_ms.is_none() {
                        (confirm_button(frame, "Drain", "drain", &[("queue", name.as_str())]))
                    }
                }
            }
            (health::render_findings(health::queue_without_worker_finding(seen, frame, &name).as_slice()))
            (states::render_state_tiles(frame, &counts, Some(&name)))
            (groups::render_section(seen, frame, &name))
            (limits::render_section(frame, &name, &rules))
            (groups::render_group_exceptions(seen, frame, &name))
            (charts.render(seen, frame, Some(&name)))
            @if has_failures { (failed::render_failure_groups(seen, frame, Some(&name))) }
            (render_newest_jobs(seen, frame, &name, counts.total()))
        };
        Ok(Content::auto_refreshing(format!("Queue {name}"), body))
    })
    .await
}

fn render_newest_jobs(
    seen: &PageState<'_>,
    frame: &PageContext,
    name: &QueueName,
    total: u64,
) -> Markup {
    let base =
        Filter { queue: Some(name.clone()), newest: true, limit: JOBS_SHOWN, ..Filter::default() };
    let found = Search::from(base).find_page(seen.machine, Some(total));
    html! {
        section #jobs {
            div .title {
                h2 { "Newest jobs" }
                a .actions href=(job_list_url(frame, &QueryParams::default().with("queue", name))) {
                    "All jobs"
                }
            }
            @if total == 0 { p .empty { "No jobs." } }
            @if !found.jobs.is_empty() { (job_table::render_table(frame, &found.jobs)) }
            @if found.is_partial {
                p .note { "This list is partial: only the cluster's newest jobs were searched." }
            }
        }
    }
}
