//! How much output a job keeps, and how a report is reduced to that size.

use bytes::Bytes;

use crate::jobs::job::{OUTPUT_BYTES_MAX, Verdict};
use crate::jobs::output_layout::{Layout, Span, Stream};

/// The lowest value of the `keep_output` option. A smaller limit has no room for the notices that
/// mark truncated output.
pub const KEEP_OUTPUT_BYTES_MIN: usize = 1 << 10;

/// The highest value of the `keep_output` option.
pub const KEEP_OUTPUT_BYTES_MAX: usize = 1 << 20;

/// Maximum length of a stored layout. A layout stays in memory even if its output is on disk.
pub const LAYOUT_BYTES_MAX: usize = u16::MAX as usize;

/// Returns the bytes of output that a job with this `keep_output` option keeps.
pub(crate) fn output_limit(keep_output: Option<u32>) -> usize {
    keep_output.map_or(OUTPUT_BYTES_MAX, |bytes| {
        (bytes as usize).clamp(KEEP_OUTPUT_BYTES_MIN, KEEP_OUTPUT_BYTES_MAX)
    })
}

/// Returns an error message if `bytes` is not a valid `keep_output`.
pub(crate) fn keep_output_fault(bytes: u64) -> Option<String> {
    let range = KEEP_OUTPUT_BYTES_MIN as u64..=KEEP_OUTPUT_BYTES_MAX as u64;
    (!range.contains(&bytes))
        .then(|| format!("cannot keep {bytes} bytes of output: keep-output must be 1KiB to 1MiB"))
}

/// Formats an output limit for a message.
pub(crate) fn limit_in_words(bytes: usize) -> String {
    match bytes {
        KEEP_OUTPUT_BYTES_MAX => "1 MiB".into(),
        _ if bytes.is_multiple_of(1 << 10) => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

/// Returns whether the stdout of an output is incomplete.
pub(crate) fn is_stdout_cut(output_cut: bool, layout: &Layout) -> bool {
    output_cut && (layout.has_gap(Stream::Stdout) || !layout.has_gap(Stream::Stderr))
}

impl Verdict {
    /// Returns whether a job that keeps `limit` bytes can store this output unchanged.
    pub(crate) fn fits(&self, limit: usize) -> bool {
        self.output.len() <= limit && self.layout.as_bytes().len() <= LAYOUT_BYTES_MAX
    }

    /// Reduces the output to `limit` bytes. If anything must change, the streams are no longer
    /// interleaved.
    pub(crate) fn fitted(self, limit: usize) -> Self {
        if self.fits(limit) {
            return self;
        }
        let [stdout, stderr] =
            [Stream::Stdout, Stream::Stderr].map(|stream| self.layout.only(stream, &self.output));
        self.with_streams(&stdout, &stderr, limit)
    }

    /// Replaces the output with `stdout` followed by `stderr`, keeping the end of each. The result
    /// of a completed attempt has priority. After a failure, stderr gets up to half of the space.
    pub(crate) fn with_streams(self, stdout: &Bytes, stderr: &Bytes, limit: usize) -> Self {
        let claim = if self.completed { 0 } else { stderr.len().min(limit / 2) };
        let out = stdout.slice(stdout.len().saturating_sub(limit - claim)..);
        let err = stderr.slice(stderr.len().saturating_sub(limit - out.len())..);
        let is_out_cut = out.len() < stdout.len() || is_stdout_cut(self.output_cut, &self.layout);
        let is_err_cut = err.len() < stderr.len() || self.layout.has_gap(Stream::Stderr);
        let output_cut = is_out_cut || is_err_cut;
        if err.is_empty() && !is_err_cut {
            return Self { output: out, output_cut, layout: Layout::NONE, ..self };
        }
        let spans = [
            is_out_cut.then_some((Span::Gap(Stream::Stdout), 0)),
            Some((Span::Printed(Stream::Stdout), out.len())),
            is_err_cut.then_some((Span::Gap(Stream::Stderr), 0)),
            Some((Span::Printed(Stream::Stderr), err.len())),
        ];
        let layout = Layout::new(spans.into_iter().flatten());
        Self { output: [out, err].concat().into(), output_cut, layout, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lengths of the streams, and whether stdout is cut.
    fn reduced(completed: bool, stdout: usize, stderr: usize) -> (usize, usize, bool) {
        let verdict = Verdict { completed, ..Verdict::failed(String::new()) };
        let Verdict { output, output_cut, layout, .. } =
            verdict.with_streams(&vec![1; stdout].into(), &vec![2; stderr].into(), 1024);
        assert!(layout.fits(output.len()));
        assert_eq!(output_cut, stdout + stderr > 1024);
        let len = |stream| layout.only(stream, &output).len();
        (len(Stream::Stdout), len(Stream::Stderr), is_stdout_cut(output_cut, &layout))
    }

    #[test]
    fn a_result_has_priority_and_a_failure_keeps_its_stderr() {
        assert_eq!(reduced(true, 1000, 24), (1000, 24, false));
        assert_eq!(reduced(true, 1024, 500), (1024, 0, false));
        assert_eq!(reduced(true, 1025, 500), (1024, 0, true));
        assert_eq!(reduced(true, 1025, 0), (1024, 0, true));
        assert_eq!(reduced(false, 1024, 900), (512, 512, true));
        assert_eq!(reduced(false, 0, 2000), (0, 1024, false));
    }

    #[test]
    fn finely_interleaved_streams_are_separated_without_loss() {
        let spans =
            [Stream::Stdout, Stream::Stderr].map(|it| (Span::Printed(it), 1)).repeat(50_000);
        let verdict = Verdict {
            output: b"oe".repeat(50_000).into(),
            layout: Layout::new(spans),
            ..Verdict::failed(String::new())
        };
        let fitted = verdict.fitted(KEEP_OUTPUT_BYTES_MAX);
        assert!(fitted.fits(KEEP_OUTPUT_BYTES_MAX) && !fitted.output_cut);
        assert_eq!(fitted.layout.only(Stream::Stdout, &fitted.output), b"o".repeat(50_000));
    }
}
