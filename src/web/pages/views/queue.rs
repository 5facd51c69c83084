//! The page for one queue: its counts, charts, rules, failures and newest jobs.

use std::sync::Arc;

use maud::{Markup, html};

use crate::jobs::access::Right;
use crate::jobs::job::Status;
use crate::jobs::queue_rules::in_words;
use crate::net::http::messages::Response;
use crate::queue::query::list::Filter;
use crate::queue::queues::Rules;
use crate::types::QueueName;
use crate::web::pages::charts::{BacklogHistory, Charts};
use crate::web::pages::layout::{Content, Frame, Seen, Tab, draw};
use crate::web::pages::search::{JobFilter, StateCounts, Terms};
use crate::web::pages::views::{failed, health};
use crate::web::pages::widgets::buttons::{button, confirmed};
use crate::web::pages::widgets::links::{breadcrumb, list_url};
use crate::web::pages::widgets::queue_table::{pause_or_resume, rule_badges};
use crate::web::pages::widgets::{job_table, states};
use crate::web::request::Call;
use crate::wire::message::Refusal;

const JOBS_SHOWN: usize = 10;

/// A queue without jobs or rules is shown as empty, so that a user can set its rules in advance.
pub(crate) async fn page(
    mut call: Call,
    name: QueueName,
    backlog: Arc<BacklogHistory>,
) -> Result<Response, Refusal> {
    let charts = Charts::new(&mut call, backlog)?;
    draw(call, Tab::Queues, move |seen, frame| {
        let rules = seen.machine.rules(&name).copied().unwrap_or_default();
        let counts = StateCounts::new(seen.machine, Some(&name));
        let has_failures = seen.machine.count(Status::Failed, Some(&name)) > 0;
        let body = html! {
            (breadcrumb(frame, "queues", "Queues", name.as_str()))
            div .title {
                h1 { (name) }
                span { (rule_badges(&rules)) }
                div .actions {
                    (pause_or_resume(frame, &name, &rules))
                    @if rules.draining_ms.is_none() {
                        (confirmed(frame, "Drain", "drain", &[("queue", name.as_str())]))
                    }
                }
            }
            (health::list(health::stuck(seen, frame, &name).as_slice()))
            (states::tiles(frame, &counts, Some(&name)))
            (limits(frame, &name, &rules))
            (charts.render(seen, frame, Some(&name)))
            @if has_failures { (failed::by_cause(seen, frame, Some(&name))) }
            (newest_jobs(seen, frame, &name, counts.total()))
        };
        Ok(Content::live(format!("Queue {name}"), body))
    })
    .await
}

fn limits(frame: &Frame, name: &QueueName, rules: &Rules) -> Markup {
    let queue = ("queue", name.as_str());
    let rule = |action: &str, label: &str, placeholder: &str, value: Option<String>| {
        html! {
            div data-key=(action) {
                p { span .dim { (label) } " " strong { (value.as_deref().unwrap_or("none")) } }
                @if frame.allows(Right::Admin) { div .inline {
                    form .inline method="post" action={ (frame.up) "do" } data-key="set" {
                        input type="hidden" name="queue" value=(name);
                        input name="value" size="12" placeholder=(placeholder) required
                            aria-label=(label) autocomplete="off";
                        button name="do" value=(action) { "Set" }
                    }
                    @if value.is_some() {
                        (button(frame, "Remove", action, &[queue, ("value", "none")]))
                    }
                } }
            }
        }
    };
    let rate = rules.rate.map(|rate| format!("{}/{}", rate.count, in_words(rate.per_ms)));
    let retention = rules.retain.map(|retain| retain.rule.in_words());
    html! {
        section #limits .card .limits aria-label="Limits" {
            (rule("limit", "Concurrency limit", "e.g. 4", rules.limit.map(|it| it.to_string())))
            (rule("rate", "Rate limit", "e.g. 100/1m", rate))
            div { p {
                span .dim { "Retention" } " "
                strong { (retention.as_deref().unwrap_or("cluster default")) }
            } }
        }
    }
}

fn newest_jobs(seen: &Seen<'_>, frame: &Frame, name: &QueueName, total: u64) -> Markup {
    let base =
        Filter { queue: Some(name.clone()), newest: true, limit: JOBS_SHOWN, ..Filter::default() };
    let found = JobFilter::from(base).page(seen.machine, Some(total));
    html! {
        section #jobs {
            div .title {
                h2 { "Newest jobs" }
                a .actions href=(list_url(frame, &Terms::default().with("queue", name))) {
                    "All jobs"
                }
            }
            @if total == 0 { p .empty { "No jobs." } }
            @if !found.jobs.is_empty() { (job_table::table(frame, &found.jobs)) }
            @if found.is_partial {
                p .note { "This list is partial: only the cluster's newest jobs were searched." }
            }
        }
    }
}
