//! The metrics of finished jobs and attempts, by queue and task.

use crate::collections;
use crate::net::metrics::prometheus::{MetricsWriter, escape_label_value};
use crate::replica::task_totals::{BUCKETS_MS, TaskTotals, TotalSeries, Totals};
use crate::types::Ticks;

/// The queue and task of the jobs that have no series of their own. No queue can have this name.
const OVERFLOW: &str = "(other)";

/// Writes the totals. `scraped_at` is set if the reader is Prometheus, for which a new series
/// starts at zero.
///
/// Without `shows_tasks`, numbers replace the task names. The series are the same, so that an alert
/// works for every scraper.
pub(super) fn render(
    all: &TaskTotals,
    scraped_at: Option<Ticks>,
    shows_tasks: bool,
    page: &mut MetricsWriter,
) {
    let labels = |queue: &str, task: &str| {
        format!("queue=\"{queue}\",task=\"{}\"", escape_label_value(task))
    };
    let row = |series: &TotalSeries| {
        let totals = scraped_at
            .map_or_else(|| series.totals(), |now| series.totals_for_scrape(now, shows_tasks));
        let (queue, task) = series.labels();
        match shows_tasks || task.is_empty() {
            true => (labels(queue, task), totals),
            false => (labels(queue, &format!("(hidden {})", series.serial_number())), totals),
        }
    };
    let overflow = (labels(OVERFLOW, OVERFLOW), all.overflow_totals());
    let mut rows: Vec<(String, Totals)> = all.series().iter().map(row).collect();
    if !shows_tasks {
        // The order of the names would reveal something about them.
        collections::sort_by(&mut rows, |one, other| one.0.cmp(&other.0));
    }
    rows.push(overflow);

    let name = "jobs_finished_total";
    let help = "Jobs that completed, failed or were cancelled while this process was leader.";
    page.write_header(name, help, "counter");
    for (labels, it) in &rows {
        for (status, count) in
            [("completed", it.completed), ("failed", it.failed), ("cancelled", it.cancelled)]
        {
            page.write_line(format_args!("raftq_{name}{{{labels},status=\"{status}\"}} {count}"));
        }
    }

    let name = "attempts_failed_total";
    let help = "Attempts that failed while this process was leader, whether retried or not.";
    page.write_header(name, help, "counter");
    for (labels, it) in &rows {
        page.write_line(format_args!("raftq_{name}{{{labels}}} {}", it.attempts_failed));
    }

    let name = "attempt_duration_seconds";
    let help = "Time from assignment to result, of the attempts that completed or failed while \
                this process was leader.";
    page.write_header(name, help, "histogram");
    let bounds = BUCKETS_MS.map(|ms| ms_to_seconds(ms).to_string());
    for (labels, it) in &rows {
        let mut count = 0;
        for (bound, more) in bounds.iter().map(String::as_str).chain(["+Inf"]).zip(it.attempts) {
            count += more;
            page.write_line(format_args!("raftq_{name}_bucket{{{labels},le=\"{bound}\"}} {count}"));
        }
        page.write_line(format_args!(
            "raftq_{name}_sum{{{labels}}} {}",
            ms_to_seconds(it.duration_sum_ms)
        ));
        page.write_line(format_args!("raftq_{name}_count{{{labels}}} {count}"));
    }
}

fn ms_to_seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
