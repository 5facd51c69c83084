//! The metrics of finished jobs and attempts, by queue and task.

use crate::net::metrics::prometheus::{Page, escape};
use crate::replica::task_totals::{BUCKETS_MS, TaskTotals, Totals};
use crate::types::Ticks;

/// The queue and task of the jobs that have no series of their own. No queue can have this name.
const OVERFLOW: &str = "(other)";

/// Writes the totals. `scraped_at` is set if the reader is Prometheus, for which a new series
/// starts at zero.
pub(super) fn render(all: &TaskTotals, scraped_at: Option<Ticks>, page: &mut Page) {
    let rows: Vec<(String, Totals)> = all
        .series()
        .iter()
        .map(|it| (it.labels(), scraped_at.map_or_else(|| it.totals(), |now| it.scrape(now))))
        .chain([((OVERFLOW, OVERFLOW), all.overflow())])
        .map(|((queue, task), it)| (format!("queue=\"{queue}\",task=\"{}\"", escape(task)), it))
        .collect();

    let name = "jobs_finished_total";
    let help = "Jobs that completed, failed or were cancelled while this process was leader.";
    page.head(name, help, "counter");
    for (labels, it) in &rows {
        for (status, count) in
            [("completed", it.completed), ("failed", it.failed), ("cancelled", it.cancelled)]
        {
            page.line(format_args!("raftq_{name}{{{labels},status=\"{status}\"}} {count}"));
        }
    }

    let name = "attempts_failed_total";
    let help = "Attempts that failed while this process was leader, whether retried or not.";
    page.head(name, help, "counter");
    for (labels, it) in &rows {
        page.line(format_args!("raftq_{name}{{{labels}}} {}", it.attempts_failed));
    }

    let name = "attempt_duration_seconds";
    let help = "Time from assignment to result, of the attempts that completed or failed while \
                this process was leader.";
    page.head(name, help, "histogram");
    let bounds = BUCKETS_MS.map(|ms| seconds(ms).to_string());
    for (labels, it) in &rows {
        let mut count = 0;
        for (bound, more) in bounds.iter().map(String::as_str).chain(["+Inf"]).zip(it.attempts) {
            count += more;
            page.line(format_args!("raftq_{name}_bucket{{{labels},le=\"{bound}\"}} {count}"));
        }
        page.line(format_args!("raftq_{name}_sum{{{labels}}} {}", seconds(it.duration_sum_ms)));
        page.line(format_args!("raftq_{name}_count{{{labels}}} {count}"));
    }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
