//! Draws one chart as SVG.
//!
//! The axes use percentages and only the data is scaled, so that labels keep their size at any
//! width.

use maud::{Markup, html};

use crate::jobs::duration::format_ms;
use crate::replica::task_rates::TaskEvents;
use crate::types::Millis;
use crate::web::pages::charts::Range;
use crate::web::pages::layout::PageContext;
use crate::web::pages::widgets::display::{format_age, number};

/// The height of the data area in pixels.
const HEIGHT: u64 = 120;

/// The width of a bucket in the data's coordinates.
const BUCKET_WIDTH: u64 = 10;

/// Round durations for the middle of a time axis, in seconds.
const ROUND_SECONDS: [u64; 12] = [1, 5, 15, 30, 60, 300, 900, 1800, 3600, 10_800, 21_600, 43_200];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Bars,
    Line,
    Area,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Jobs,
    Milliseconds,
}

impl Unit {
    /// Returns a round value for the middle grid line, which is at least half of `peak`.
    fn middle_gridline_value(self, peak: u64) -> u64 {
        let half = peak.div_ceil(2);
        match self {
            Self::Jobs => {
                let mut round =
                    (0..18).flat_map(|power| [1, 2, 3, 4, 5].map(|it| it * 10_u64.pow(power)));
                round.find(|value| *value >= half).unwrap_or(half)
            }
            Self::Milliseconds => {
                let round = ROUND_SECONDS.into_iter().map(|it| it * 1000).find(|it| *it >= half);
                round.unwrap_or_else(|| half.next_multiple_of(86_400_000))
            }
        }
    }

    /// Formats a round value for the axis.
    fn axis_label(self, value: u64) -> String {
        match (self, value) {
            (_, 0) => "0".into(),
            (Self::Milliseconds, _) => format_ms(value),
            (Self::Jobs, 1..1000) => value.to_string(),
            (Self::Jobs, 1000..1_000_000) => format!("{}k", value / 1000),
            (Self::Jobs, _) => format!("{}M", value / 1_000_000),
        }
    }

    fn format(self, value: u64) -> String {
        match self {
            Self::Jobs => number(value),
            Self::Milliseconds => format_age(value),
        }
    }
}

pub(super) struct Line {
    pub(super) label: &'static str,
    /// A colour in the style sheet.
    pub(super) tone: &'static str,
    pub(super) shape: Shape,
    /// One value per bucket, or `None` if nothing was recorded.
    pub(super) values: Vec<Option<u64>>,
}

impl Line {
    fn peak(&self) -> u64 {
        self.values.iter().flatten().copied().max().unwrap_or_default()
    }

    /// Returns the paths of the filled area and of the outline.
    fn svg_paths(&self, scale: u64) -> (String, String) {
        let (mut fill, mut stroke, mut is_joined) = (String::new(), String::new(), false);
        for (value, x) in self.values.iter().zip((0..).map(|bucket: u64| bucket * BUCKET_WIDTH)) {
            let Some(value) = value else {
                is_joined = false;
                continue;
            };
            // Round up, so that a small value is visible.
            let y = HEIGHT.saturating_sub(value.saturating_mul(HEIGHT).div_ceil(scale));
            let end = x + BUCKET_WIDTH;
            match self.shape {
                Shape::Bars => fill += &format!("M{} {HEIGHT}V{y}H{}V{HEIGHT}z", x + 1, end - 1),
                Shape::Area => fill += &format!("M{x} {HEIGHT}V{y}H{end}V{HEIGHT}z"),
                Shape::Line => {}
            }
            if self.shape != Shape::Bars {
                let start = if is_joined { format!("V{y}") } else { format!("M{x} {y}") };
                stroke += &format!("{start}H{end}");
            }
            is_joined = true;
        }
        (fill, stroke)
    }
}

pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) subtitle: String,
    pub(super) unit: Unit,
    pub(super) lines: Vec<Line>,
}

impl Chart {
    pub(super) fn render(&self, frame: &PageContext, range: Range) -> Markup {
        let peak = self.lines.iter().map(Line::peak).max().unwrap_or_default();
        let half = self.unit.middle_gridline_value(peak);
        let is_empty = self.lines.iter().all(|line| line.values.iter().all(Option::is_none));
        let summary =
            format!("{}, last {}: peak {}", self.title, range.name, self.unit.format(peak));
        html! {
            figure .chart .card data-key=(self.title) {
                figcaption {
                    strong { (self.title) } " " span .dim { (self.subtitle) }
                    @if self.lines.len() > 1 { span .legend {
                        @for line in &self.lines { span class=(line.tone) { (line.label) } }
                    } }
                }
                svg role="img" aria-label=(summary) {
                    @for level in 0..=2_u64 {
                        @let y = HEIGHT - level * HEIGHT / 2;
                        line .grid x1="0" x2="100%" y1=(y) y2=(y) {}
                        text .y x="-8" y=(y + 4) { (self.unit.axis_label(level * half)) }
                    }
                    (time_axis(frame, range))
                    svg viewBox={ "0 0 " (range.buckets * BUCKET_WIDTH) " " (HEIGHT) }
                        width="100%" height=(HEIGHT) preserveAspectRatio="none" {
                        @for line in &self.lines {
                            @let (fill, stroke) = line.svg_paths(2 * half);
                            g class=(line.tone) {
                                path .fill .area[line.shape == Shape::Area] d=(fill) {}
                                path .stroke d=(stroke) {}
                            }
                        }
                        (self.render_tooltips(frame, range))
                    }
                    @if is_empty { text .x x="50%" y=(HEIGHT / 4 + 4) { "No data recorded" } }
                }
            }
        }
    }

    /// Covers each bucket with a tooltip, and shades the buckets without data.
    fn render_tooltips(&self, frame: &PageContext, range: Range) -> Markup {
        let values = |bucket: usize| -> Vec<String> {
            let value = |line: &Line| {
                let value = (*line.values.get(bucket)?)?;
                Some(format!("{}: {}", line.label, self.unit.format(value)))
            };
            self.lines.iter().filter_map(value).collect()
        };
        html! { @for (bucket, start) in range.bucket_start_times(frame.now).enumerate() {
            @let values = values(bucket);
            rect .gap[values.is_empty()] x=(bucket as u64 * BUCKET_WIDTH) width=(BUCKET_WIDTH)
                height=(HEIGHT) {
                title {
                    (frame.zone.format_clock(start)) "\n"
                    @if values.is_empty() { "No data" } @else { (values.join("\n")) }
                }
            }
        } }
    }
}

/// Draws a task's events small enough for a table row. Each chart has its own scale.
pub(crate) fn task_chart(buckets: &[TaskEvents]) -> Markup {
    let series = |label, tone, shape, value: fn(&TaskEvents) -> u64| {
        let values = buckets.iter().map(value).map(|count| (count > 0).then_some(count)).collect();
        Line { label, tone, shape, values }
    };
    // The failed jobs cover the foot of the bar of all finished jobs.
    let lines = [
        series("submitted", "running", Shape::Area, |it| it.submitted),
        series("finished", "completed", Shape::Bars, |it| it.completed + it.failed),
        series("failed", "failed", Shape::Bars, |it| it.failed),
    ];
    let scale = lines.iter().map(Line::peak).max().unwrap_or_default().max(1);
    let peaks = lines.each_ref().map(|line| format!("{} {}", number(line.peak()), line.label));
    let width = buckets.len() as u64 * BUCKET_WIDTH;
    html! {
        svg .spark role="img" aria-label={ "Peaks: " (peaks.join(", ")) }
            viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" {
            @for line in &lines {
                @let (fill, stroke) = line.svg_paths(scale);
                g class=(line.tone) {
                    path .fill .area[line.shape == Shape::Area] d=(fill) {}
                    path .stroke d=(stroke) {}
                }
            }
        }
    }
}

/// Labels the times that are round in the viewer's zone.
fn time_axis(frame: &PageContext, range: Range) -> Markup {
    let (start, length) = (range.first_bucket_start(frame.now), range.buckets * range.bucket_ms);
    let local = start.0.saturating_add_signed(frame.zone.offset_ms(start));
    let first = local.next_multiple_of(range.tick_ms) - local;
    let offsets = (0..).map(|tick| first + tick * range.tick_ms).take_while(|it| *it < length);
    let pattern = if range.tick_ms >= 86_400_000 { "%b %-d" } else { "%H:%M" };
    html! { @for offset in offsets {
        @let permille = offset * 1000 / length;
        @let x = format!("{}.{}%", permille / 10, permille % 10);
        line .grid x1=(x) x2=(x) y1=(HEIGHT) y2=(HEIGHT + 4) {}
        text .x x=(x) y=(HEIGHT + 18) { (frame.zone.format(Millis(start.0 + offset), pattern)) }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_maximum_is_a_round_number_at_or_above_the_peak() {
        let top = |unit: Unit, peak| unit.axis_label(2 * unit.middle_gridline_value(peak));
        assert_eq!([0, 3, 120, 2_000_000].map(|it| top(Unit::Jobs, it)), ["2", "4", "200", "2M"]);
        let waits = [0, 45_000, 200_000_000].map(|it| top(Unit::Milliseconds, it));
        assert_eq!(waits, ["2s", "1m", "4d"]);
    }
}
