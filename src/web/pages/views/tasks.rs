//! The page that lists tasks, with their rates, failure rates, durations and charts.

use std::cmp::Reverse;

use maud::{Markup, html};

use crate::collections::{self, CollectExt};
use crate::jobs::reason::roughly;
use crate::net::http::messages::Response;
use crate::queue::task_counts::StoredJobs;
use crate::replica::rates::Rates;
use crate::replica::task_rates::{DURATIONS_MAX, Period, TASKS_MAX, TaskEvents, TaskSeries};
use crate::types::Millis;
use crate::web::pages::charts::task_chart;
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::widgets::display::number;
use crate::web::pages::widgets::links::{job_list_url, queue_link, task_filter};
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Maximum tasks to list.
const SHOWN_MAX: usize = 200;

/// Maximum tasks with stored jobs to examine.
const EXAMINED_MAX: usize = 10_000;

struct Task<'a> {
    name: &'a str,
    stored: StoredJobs,
    series: Option<&'a TaskSeries>,
    /// The events of the period. `None` in a historical view.
    events: Option<TaskEvents>,
}

impl Task<'_> {
    fn event_and_active_job_count(&self) -> u64 {
        let events = self.events.map_or(0, |it| it.submitted + it.completed + it.failed);
        events + self.stored.counts.pending + self.stored.counts.running
    }
}

pub(crate) async fn serve_page(mut call: Call) -> Result<Response, Refusal> {
    let parse = |name: &str| {
        let period = Period::ALL.into_iter().find(|period| period.name == name);
        period
            .ok_or_else(|| format!("expected one of {}", Period::ALL.map(|it| it.name).join(", ")))
    };
    let period = call.query.by("range", parse)?.unwrap_or(Period::HOUR);
    let started = call.ctx.shared.info.started;
    render_page(call, Tab::Tasks, move |seen, frame| {
        Ok(Content::auto_refreshing("Tasks", page_body(seen, frame, period, started)))
    })
    .await
}

/// Returns the tasks that have stored jobs or events in the period, the busiest first.
fn tasks_by_activity<'a>(seen: &PageState<'a>, period: Period, now: Millis) -> Vec<Task<'a>> {
    let (machine, rates) = (seen.machine, seen.rates.map(Rates::task_rates));
    let stored = machine.job_counts_by_task().take(EXAMINED_MAX).map(|(name, _)| name);
    let names = stored.chain(rates.into_iter().flat_map(|rates| rates.task_names())).collect_set();
    let all = names.into_iter().map(|name| {
        let series = rates.and_then(|rates| rates.get(name));
        let events = series.map(|series| series.total(period, now)).unwrap_or_default();
        let events = rates.is_some().then_some(events);
        Task { name, stored: machine.job_counts_for_task(name), series, events }
    });
    let mut tasks: Vec<Task<'a>> = all
        .filter(|task| task.stored.counts.total() > 0 || task.event_and_active_job_count() > 0)
        .collect();
    collections::sort_by_key(&mut tasks, |task| Reverse(task.event_and_active_job_count()));
    tasks
}

/// `started` is when this node started.
fn page_body(seen: &PageState<'_>, frame: &PageContext, period: Period, started: Millis) -> Markup {
    let mut tasks = tasks_by_activity(seen, period, frame.now);
    let (found, since) = (tasks.len(), period.start_time(frame.now));
    tasks.truncate(SHOWN_MAX);
    collections::sort_by_key(&mut tasks, |task| task.name);
    html! {
        div .title {
            h1 { "Tasks" }
            @if let Some(rates) = seen.rates {
                @let since = since.max(rates.task_rates().counted_since(started));
                span .dim { "Counted by this node since " (frame.render_clock_time(since)) }
                nav .segments .actions aria-label="Time range" { @for other in Period::ALL {
                    a href=(frame.page_url(&format!("tasks?range={}", other.name)))
                        aria-current=[(other == period).then_some("true")] { (other.name) }
                } }
            } @else { span .dim { "The jobs that were stored at this time" } }
        }
        @if seen.rates.is_some_and(|rates| rates.task_rates().has_gaps_since(since)) {
            p #partial .notice {
                "A node counts at most " (TASKS_MAX) " tasks, so some figures are too low."
            }
        }
        @if tasks.is_empty() {
            p .empty {
                "No tasks in this period. A job's task is its metadata entry " code { "task" } "."
            }
        } @else {
            div .table { table #tasks .cards {
                thead { tr {
                    th { "Task" }
                    th { span .legend {
                        span .running { "Submitted" } span .completed { "Completed" }
                        span .failed { "Failed" }
                    } }
                    th .end title="Jobs submitted per minute of the whole period" { "New/min" }
                    th .end { "Pending" }
                    th .end title="Pending jobs that wait for a retry" { "Retrying" }
                    th .end { "Running" }
                    th .end { "Completed" } th .end { "Failed" } th .end { "Failure rate" }
                    th .end { "Median" } th .end title="95th percentile" { "p95" }
                } }
                tbody data-hold { @for task in &tasks { (task_row(frame, task, period)) } }
            } }
            p .note {
                @if found > SHOWN_MAX {
                    "Showing the " (SHOWN_MAX) " busiest of "
                    @if found >= EXAMINED_MAX { "at least " } (number(found as u64)) " tasks. "
                }
                @if seen.rates.is_some() {
                    "Pending, retrying and running jobs are counted now, and the others over the "
                    "period, even if they were retried or purged since. The failure rate leaves "
                    "out the jobs that failed because of an input. Durations are those of the "
                    "last attempts of the latest " (DURATIONS_MAX) " completed jobs. "
                    "Each chart has its own scale."
                }
            }
        }
    }
}

fn task_row(frame: &PageContext, task: &Task<'_>, period: Period) -> Markup {
    let Task { name, stored: StoredJobs { counts, retrying }, series, events } = *task;
    let all = task_filter(name);
    // A link leads to the jobs that are stored now, so it shows their number.
    let cell = |status: &str, count: u64, stored: u64| {
        let url = job_list_url(frame, &all.with("status", status));
        html! {
            td .end .zero[count == 0] .error[count > 0 && status == "failed"] data-label=(status) {
                @if count == stored { a href=(url) { (number(count)) } } @else {
                    (number(count)) " " div .detail { a href=(url) { (number(stored)) " stored" } }
                }
            }
        }
    };
    let queues = series.map(TaskSeries::queues).unwrap_or_default();
    let TaskEvents { submitted, completed, failed, failed_waiting } = events.unwrap_or_default();
    let failed_alone = failed - failed_waiting;
    let finished = failed_alone + completed;
    let duration_ms =
        |percent: usize| series?.duration_percentile_ms(period.start_time(frame.now), percent);
    html! {
        tr data-key=(name) {
            td .main {
                strong { a href=(job_list_url(frame, &all)) { bdi { (name) } } }
                div .detail {
                    @if let Some(queue) = queues.first() { "Queue " (queue_link(frame, queue)) }
                    @if queues.len() > 1 { " and others" }
                    @if failed_waiting > 0 {
                        " \u{b7} " (number(failed_waiting)) " failed because of an input"
                    }
                }
            }
            td {
                @if let Some(series) = series { (task_chart(&series.buckets(period, frame.now))) }
            }
            td .end data-label="new/min" {
                @if events.is_some() { (format_ratio(submitted * 60_000, period.length_ms())) }
            }
            (cell("pending", counts.pending, counts.pending))
            (cell("retrying", retrying, retrying))
            (cell("running", counts.running, counts.running))
            (cell("completed", events.map_or(counts.completed, |_| completed), counts.completed))
            (cell("failed", events.map_or(counts.failed, |_| failed), counts.failed))
            td .end .zero[failed_alone == 0] .error[failed_alone > 0] data-label="failure rate" {
                @if finished > 0 { (format_ratio(failed_alone * 100, finished)) "%" }
            }
            @for (label, percent) in [("median", 50), ("p95", 95)] {
                td .end data-label=(label) {
                    @if let Some(ms) = duration_ms(percent) { (roughly(ms)) }
                }
            }
        }
    }
}

/// Formats a quotient with at most one decimal. It rounds down, so that 100% means all, and only 0
/// is shown as 0.
fn format_ratio(dividend: u64, divisor: u64) -> String {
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
    fn ratio_is_never_rounded_to_0_or_100_percent() {
        let shown = [0, 1, 2500, 99_999, 100_000].map(|failed| format_ratio(failed * 100, 100_000));
        assert_eq!(shown, ["0", "<0.1", "2.5", "99.9", "100"]);
    }
}
