//! The log of one attempt, which is stored as the job's stderr.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::jobs::job::Verdict;
use crate::jobs::output_layout::{Layout, Span, Stream};

/// Maximum size of an attempt's log.
const LOG_BYTES_MAX: usize = 16 << 10;

/// The end of the text that a handler has logged.
#[derive(Clone, Debug, Default)]
pub(super) struct JobLog {
    bytes: VecDeque<u8>,
    is_truncated: bool,
    /// The number of bytes logged, including those that were dropped.
    total: u64,
}

impl JobLog {
    pub(super) fn push_line(&mut self, line: &str) {
        let start = line.len().saturating_sub(LOG_BYTES_MAX);
        self.bytes.extend(line.as_bytes().iter().skip(start).chain(b"\n"));
        self.total += line.len() as u64 + 1;
        self.trim_to_last_bytes(LOG_BYTES_MAX);
    }

    /// Returns what is left of the log from an offset on, and the offset at which that starts.
    pub(super) fn read_from_offset(&self, from: u64) -> (u64, Bytes) {
        let first = self.total - self.bytes.len() as u64;
        let from = from.clamp(first, self.total);
        let skipped = usize::try_from(from - first).unwrap_or(usize::MAX);
        (from, self.bytes.iter().skip(skipped).copied().collect())
    }

    /// Puts the log before the verdict's result. The log gives way if both exceed `output_max`.
    pub(super) fn prepend_to_verdict(mut self, verdict: &mut Verdict, output_max: usize) {
        if self.bytes.is_empty() {
            return;
        }
        self.trim_to_last_bytes(output_max.saturating_sub(verdict.output.len()));
        let gap = self.is_truncated.then_some((Span::Gap(Stream::Stderr), 0));
        let log = (Span::Printed(Stream::Stderr), self.bytes.len());
        verdict.layout = Layout::new(gap.into_iter().chain([log]));
        verdict.output_cut = self.is_truncated;
        verdict.output = [self.bytes.make_contiguous(), &verdict.output[..]].concat().into();
    }

    /// Drops whole characters from the start, until at most `bytes_max` bytes are left.
    fn trim_to_last_bytes(&mut self, bytes_max: usize) {
        let excess = self.bytes.len().saturating_sub(bytes_max);
        let is_continuation = |byte: &&u8| **byte & 0xc0 == 0x80;
        let partial = self.bytes.iter().skip(excess).take_while(is_continuation).count();
        self.bytes.drain(..excess + partial);
        self.is_truncated |= excess > 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the stored log, and whether it is marked as truncated.
    fn stored_log(lines: &[&str], output_max: usize) -> (String, bool) {
        let mut log = JobLog::default();
        lines.iter().for_each(|line| log.push_line(line));
        let mut verdict = Verdict { output: "42".into(), ..Verdict::failed(String::new()) };
        log.prepend_to_verdict(&mut verdict, output_max);
        let Verdict { output, layout, output_cut, .. } = verdict;
        assert!(output.len() <= output_max && layout.fits(output.len()));
        assert_eq!(layout.only(Stream::Stdout, &output), "42");
        assert_eq!(layout.has_gap(Stream::Stderr), output_cut);
        (String::from_utf8(layout.only(Stream::Stderr, &output).into()).unwrap(), output_cut)
    }

    #[test]
    fn log_keeps_its_tail_and_never_displaces_the_result() {
        assert_eq!(stored_log(&[], 2), (String::new(), false));
        assert_eq!(stored_log(&["é", "b"], 7), ("é\nb\n".into(), false));
        assert_eq!(stored_log(&["é", "b"], 6), ("\nb\n".into(), true));
        assert_eq!(stored_log(&["é", "b"], 2), (String::new(), true));
        let (text, is_truncated) = stored_log(&[&"é".repeat(LOG_BYTES_MAX), "last"], 1 << 20);
        assert!(is_truncated && text.len() == LOG_BYTES_MAX && text.ends_with("é\nlast\n"));
    }
}
