//! The page that lists tasks, with their rates, failure rates and durations.

use std::cmp::Reverse;

use maud::{Markup, html};

use crate::collections;
use crate::format::times;
use crate::jobs::reason::roughly;
use crate::net::http::messages::Response;
use crate::types::{Millis, QueueName};
use crate::web::pages::layout::{Content, Frame, Seen, Tab, draw};
use crate::web::pages::search::{Budget, TaskSample, TaskStatistics};
use crate::web::pages::widgets::display::{count, number};
use crate::web::pages::widgets::links::{list_url, task_terms, to_queue};
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// A period's name and length.
type Period = (&'static str, u64);

const HOUR: Period = ("1h", 3_600_000);
const PERIODS: [Period; 4] = [("5m", 300_000), HOUR, ("24h", 86_400_000), ("7d", 604_800_000)];

/// Maximum tasks to list.
const SHOWN_MAX: usize = 200;

pub(crate) async fn page(mut call: Call) -> Result<Response, Refusal> {
    let parse = |name: &str| {
        let period = PERIODS.into_iter().find(|period| period.0 == name);
        period.ok_or_else(|| format!("expected one of {}", PERIODS.map(|it| it.0).join(", ")))
    };
    let period = call.query.by("range", parse)?.unwrap_or(HOUR);
    draw(call, Tab::Tasks, move |seen, frame| Ok(Content::live("Tasks", body(seen, frame, period))))
        .await
}

fn body(seen: &Seen<'_>, frame: &Frame, (period, period_ms): Period) -> Markup {
    let since = Millis(frame.now.0.saturating_sub(period_ms));
    let sample = TaskSample::new(seen.machine, since, frame.now, Budget::PAGE);
    let mut tasks: Vec<_> = sample.tasks.iter().collect();
    collections::sort_by_key(&mut tasks, |(_, task)| Reverse(task.counts.total()));
    tasks.truncate(SHOWN_MAX);
    collections::sort_by_key(&mut tasks, |(name, _)| *name);
    html! {
        div .title {
            h1 { "Tasks" }
            span .dim { @if let Some(since) = sample.since {
                "Jobs submitted since " (frame.clock(since))
            } }
            nav .segments .actions aria-label="Time range" { @for (name, _) in PERIODS {
                a href=(frame.link(&format!("tasks?range={name}")))
                    aria-current=[(name == period).then_some("true")] { (name) }
            } }
        }
        @if sample.is_partial { p #partial .notice {
            "The last " (period) " has too many jobs to examine, so these figures cover only "
            @if let Some(since) = sample.since { "the last " (roughly(frame.now.since(since))) "." }
            @else { "a sample of them." }
        } }
        @if tasks.is_empty() {
            p .empty {
                "No tasks in this period. A job's task is its metadata entry " code { "task" } "."
            }
        } @else {
            div .table { table #tasks .cards {
                thead { tr {
                    th { "Task" } th .end title="Jobs submitted per minute" { "Jobs/min" }
                    th .end { "Pending" }
                    th .end title="Pending jobs that wait for a retry" { "Retrying" }
                    th .end { "Running" }
                    th .end { "Completed" } th .end { "Failed" } th .end { "Failure rate" }
                    th .end { "Median" } th .end title="95th percentile" { "p95" }
                } }
                tbody data-hold {
                    @for (name, task) in &tasks { (row(seen, frame, name, task, sample.since)) }
                }
            } }
            p .note {
                @if sample.tasks.len() > SHOWN_MAX {
                    "Showing the " (SHOWN_MAX) " busiest of "
                    (number(sample.tasks.len() as u64)) " tasks. "
                }
                "The failure rate is the share of failed jobs among completed and failed ones, "
                "without those that failed because of an input. Durations are those of the last "
                "attempts of completed jobs. Purged jobs are not counted, and completed jobs are "
                "purged sooner than failed ones."
            }
        }
    }
}

fn row(
    seen: &Seen<'_>,
    frame: &Frame,
    name: &str,
    task: &TaskStatistics<'_>,
    since: Option<Millis>,
) -> Markup {
    let all = task_terms(name);
    let recent = since.map_or_else(|| all.clone(), |at| all.with("since", times::written(at)));
    let cell = |status: &str, count: u64| {
        html! {
            td .end .zero[count == 0] .error[count > 0 && status == "failed"] data-label=(status) {
                a href=(list_url(frame, &recent.with("status", status))) { (number(count)) }
            }
        }
    };
    let purges_early =
        |queue: &&QueueName| seen.machine.rules(queue).is_some_and(|it| it.retain.is_some());
    let (failed, finished) = task.failure_rate();
    html! {
        tr data-key=(name) {
            td .main {
                strong { a href=(list_url(frame, &all)) { bdi { (name) } } }
                div .detail {
                    @if let Some(queue) = task.queues.first() { "Queue " (to_queue(frame, queue)) }
                    @if task.queues.len() > 1 {
                        " and " (count(task.queues.len() as u64 - 1, "other", "others"))
                    }
                    @if task.failed_waiting > 0 {
                        " \u{b7} " (number(task.failed_waiting)) " failed because of an input"
                    }
                    @if task.queues.iter().any(purges_early) {
                        " \u{b7} a retention rule may have purged completed jobs"
                    }
                }
            }
            td .end data-label="jobs/min" { @if let Some(since) = since {
                (ratio(task.counts.total() * 60_000, frame.now.since(since).max(1000)))
            } }
            (cell("pending", task.counts.pending))
            (cell("retrying", task.retrying))
            (cell("running", task.counts.running))
            (cell("completed", task.counts.completed))
            (cell("failed", task.counts.failed))
            td .end .zero[failed == 0] .error[failed > 0] data-label="failure rate" {
                @if finished > 0 { (ratio(failed * 100, finished)) "%" }
            }
            @for (label, percent) in [("median", 50), ("p95", 95)] {
                td .end data-label=(label) {
                    @if let Some(ms) = task.duration_ms(percent) { (roughly(ms)) }
                }
            }
        }
    }
}

/// Formats a quotient with at most one decimal. It rounds down, so that 100% means all, and only 0
/// is shown as 0.
fn ratio(dividend: u64, divisor: u64) -> String {
    match dividend * 10 / divisor {
        0 if dividend > 0 => "<0.1".into(),
        tenths if tenths >= 1000 || tenths.is_multiple_of(10) => number(tenths / 10),
        tenths => format!("{}.{}", tenths / 10, tenths % 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_events_are_not_rounded_away() {
        let shown = [0, 1, 2500, 99_999, 100_000].map(|failed| ratio(failed * 100, 100_000));
        assert_eq!(shown, ["0", "<0.1", "2.5", "99.9", "100"]);
    }
}
