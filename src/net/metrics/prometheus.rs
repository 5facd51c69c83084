//! The Prometheus text format.

use std::fmt::Write as _;

use crate::net::metrics::values::{BUCKETS_MICROS, Histogram, Number};

#[derive(Debug, Default)]
pub(in crate::net) struct MetricsWriter {
    pub(in crate::net) text: String,
}

impl MetricsWriter {
    /// Writing to a `String` cannot fail, so the result is dropped here.
    pub(super) fn write_line(&mut self, line: std::fmt::Arguments<'_>) {
        let written = self.text.write_fmt(line);
        debug_assert!(written.is_ok(), "a string takes every line");
        self.text.push('\n');
    }

    pub(super) fn write_header(&mut self, name: &str, help: &str, kind: &str) {
        self.write_line(format_args!("# HELP raftq_{name} {help}"));
        self.write_line(format_args!("# TYPE raftq_{name} {kind}"));
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, number: &Number) {
        self.write_u64_gauge(name, help, number.value());
    }

    pub(in crate::net) fn write_u64_gauge(&mut self, name: &str, help: &str, value: u64) {
        self.write_header(name, help, "gauge");
        self.write_line(format_args!("raftq_{name} {value}"));
    }

    pub(in crate::net) fn write_bool_gauge(&mut self, name: &str, help: &str, is_set: bool) {
        self.write_usize_gauge(name, help, usize::from(is_set));
    }

    pub(in crate::net) fn write_usize_gauge(&mut self, name: &str, help: &str, count: usize) {
        self.write_u64_gauge(name, help, count as u64);
    }

    pub(in crate::net) fn write_signed_gauge(&mut self, name: &str, help: &str, value: i64) {
        self.write_header(name, help, "gauge");
        self.write_line(format_args!("raftq_{name} {value}"));
    }

    /// Writes a gauge that is 1 for each set of labels, or 0 if there is none.
    pub(in crate::net) fn write_presence_gauge(
        &mut self,
        name: &str,
        help: &str,
        rows: impl Iterator<Item = String>,
    ) {
        self.write_header(name, help, "gauge");
        let mut rows = rows.peekable();
        if rows.peek().is_none() {
            self.write_line(format_args!("raftq_{name} 0"));
        }
        rows.for_each(|labels| self.write_line(format_args!("raftq_{name}{{{labels}}} 1")));
    }

    /// Writes a gauge with one label, whose values need no escaping.
    pub(in crate::net) fn write_labelled_gauge(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        rows: impl Iterator<Item = (impl std::fmt::Display, u64)>,
    ) {
        self.write_header(name, help, "gauge");
        for (value, number) in rows {
            self.write_line(format_args!("raftq_{name}{{{label}=\"{value}\"}} {number}"));
        }
    }

    pub(in crate::net) fn counter(&mut self, name: &str, help: &str, number: &Number) {
        self.write_header(name, help, "counter");
        self.write_line(format_args!("raftq_{name} {}", number.value()));
    }

    /// Writes a counter with one label, whose values need no escaping.
    pub(super) fn write_labelled_counter<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        rows: impl IntoIterator<Item = (&'a str, &'a Number)>,
    ) {
        self.write_header(name, help, "counter");
        for (value, number) in rows {
            self.write_line(format_args!("raftq_{name}{{{label}=\"{value}\"}} {}", number.value()));
        }
    }

    pub(super) fn write_histogram(
        &mut self,
        name: &str,
        what: &str,
        histogram: &Histogram,
        scrape: bool,
    ) {
        let seconds = |micros: u64| format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
        self.write_line(format_args!("# HELP {name}_seconds {what}: duration."));
        self.write_line(format_args!("# TYPE {name}_seconds histogram"));
        let mut below = 0;
        for (bound, bucket) in BUCKETS_MICROS.iter().zip(&histogram.buckets) {
            below += bucket.value();
            self.write_line(format_args!(
                "{name}_seconds_bucket{{le=\"{}\"}} {below}",
                seconds(*bound)
            ));
        }
        let count = histogram.count.value();
        self.write_line(format_args!("{name}_seconds_bucket{{le=\"+Inf\"}} {count}"));
        self.write_line(format_args!(
            "{name}_seconds_sum {}",
            seconds(histogram.micros_sum.value())
        ));
        self.write_line(format_args!("{name}_seconds_count {count}"));
        let recent = if scrape {
            histogram.micros_max_recent.take()
        } else {
            histogram.micros_max_recent.value()
        };
        for (suffix, which, micros) in [
            ("max", "the longest since the start", histogram.micros_max.value()),
            ("max_recent", "the longest since the last scrape", recent),
        ] {
            self.write_line(format_args!("# HELP {name}_micros_{suffix} {what}: {which}."));
            self.write_line(format_args!("# TYPE {name}_micros_{suffix} gauge"));
            self.write_line(format_args!("{name}_micros_{suffix} {micros}"));
        }
    }
}

/// Escapes the value of a label.
pub(super) fn escape_label_value(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}
