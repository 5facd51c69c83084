//! The charts of backlog, throughput, failures and wait time.

mod backlog;
mod plot;
mod range;

use std::sync::Arc;

use maud::{Markup, html};

pub(crate) use self::backlog::BacklogHistory;
use self::backlog::{EXAMINED_QUEUES_MAX, Sample};
pub(crate) use self::plot::task_chart;
use self::plot::{Chart, Line, Shape, Unit};
use self::range::Range;
use crate::jobs::duration::format_ms;
use crate::replica::rates::{Counts, Series, Step};
use crate::types::{Millis, QueueName};
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::widgets::display::number;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Until a node has run for this long, the default range is five minutes instead of an hour.
const YOUNG_NODE_MS: u64 = 15 * 60_000;

/// The charts that a request asks for.
pub(crate) struct Charts {
    backlog: Arc<BacklogHistory>,
    range: Option<Range>,
    node_started: Millis,
}

impl Charts {
    /// Consumes the `range` parameter.
    pub(crate) fn new(call: &mut Call, backlog: Arc<BacklogHistory>) -> Result<Self, Refusal> {
        let node_started = call.ctx.shared.info.started;
        Ok(Self { backlog, range: call.query.get("range")?, node_started })
    }

    /// Renders the charts of one queue or of all. A historical view has no charts.
    pub(crate) fn render(
        &self,
        seen: &PageState<'_>,
        frame: &PageContext,
        queue: Option<&QueueName>,
    ) -> Markup {
        let Some(rates) = seen.rates else { return html! {} };
        let is_young = frame.now.since(self.node_started) < YOUNG_NODE_MS;
        let range = self.range.unwrap_or(if is_young { Range::MINUTES } else { Range::HOUR });
        let series = queue.map_or(Some(rates.all()), |queue| rates.queue(queue));
        let (samples, is_partial) = self.backlog.bucket_peaks(queue, range, frame.now);
        let sampled = |label, tone, shape, value: fn(Sample) -> u64| {
            let values = samples.iter().map(|sample| sample.map(value)).collect();
            Line { label, tone, shape, values }
        };
        let counted = |label, tone, shape, value: fn(&Counts) -> u32| Line {
            label,
            tone,
            shape,
            values: self.sum_per_bucket(series, range, frame.now, value),
        };
        let chart = |title, subtitle, unit, lines| Chart { title, subtitle, unit, lines };
        let bucket = format_ms(range.bucket_ms);
        let backlog = vec![
            sampled("Pending", "scheduled", Shape::Line, |it| it.pending),
            sampled("Ready", "ready", Shape::Area, |it| it.ready),
        ];
        let throughput = vec![
            counted("Completed", "completed", Shape::Bars, |it| it.completed),
            counted("Submitted", "running", Shape::Line, |it| it.submitted),
        ];
        let failures = vec![counted("Failed attempts", "failed", Shape::Bars, |it| it.failed)];
        let wait = vec![sampled("Wait time", "retrying", Shape::Area, |it| it.wait_ms)];
        let charts = [
            chart("Backlog", "jobs".into(), Unit::Jobs, backlog),
            chart("Throughput", format!("jobs per {bucket}"), Unit::Jobs, throughput),
            chart("Wait time", "of the oldest ready job".into(), Unit::Milliseconds, wait),
            chart("Failures", format!("failed attempts per {bucket}"), Unit::Jobs, failures),
        ];
        html! {
            section #charts {
                div .title {
                    h2 { "Activity" }
                    nav .segments .actions aria-label="Time range" { @for other in Range::ALL {
                        a href={ "?range=" (other.name) "#charts" }
                            aria-current=[(other == range).then_some("true")] { (other.name) }
                    } }
                }
                div .charts { @for chart in &charts { (chart.render(frame, range)) } }
                @if is_partial { p .note {
                    "The wait time covers only the first " (number(EXAMINED_QUEUES_MAX as u64))
                    " queues."
                } }
            }
        }
    }

    /// Sums a counter for each bucket. The buckets before the node started have no value.
    fn sum_per_bucket(
        &self,
        series: Option<&Series>,
        range: Range,
        now: Millis,
        value: fn(&Counts) -> u32,
    ) -> Vec<Option<u64>> {
        let steps_in = |ms: u64| usize::try_from(ms / range.step.ms()).unwrap_or_default();
        let count = steps_in(now.since(range.first_bucket_start(now))) + 1;
        let steps = series.map(|series| series.last(range.step, count, now)).unwrap_or_default();
        let mut buckets = steps.chunks(steps_in(range.bucket_ms).max(1));
        let sum = |start: Millis| {
            let steps = buckets.next().filter(|_| start.0 + range.bucket_ms > self.node_started.0);
            steps.map(|steps| steps.iter().map(|counts| u64::from(value(counts))).sum())
        };
        range.bucket_start_times(now).map(sum).collect()
    }
}

/// Returns the number of jobs that completed in the last minute.
pub(crate) fn completed_in_last_minute(series: &Series, now: Millis) -> u64 {
    series.last(Step::Second, 60, now).iter().map(|counts| u64::from(counts.completed)).sum()
}
