//! The output that a job stores. Oversized output is reduced to the start and end of each stream.

use std::ops::Range;

use bytes::Bytes;

use crate::collections;
use crate::jobs::output_layout::{Layout, Span, Stream};
use crate::jobs::terminal::surviving;

/// Each stream holds at most this many times the job's output limit, plus one read. Beyond that,
/// the middle of the stream is dropped.
const HELD_FACTOR: usize = 4;

/// A truncated stream uses a quarter of its space for the start, and the rest for the end.
const HEAD_DIVISOR: usize = 4;

/// A quarter of the space is reserved for stderr when stdout has to be truncated anyway.
const STDERR_DIVISOR: usize = 4;

/// Half is reserved after a failure, because stderr probably contains the reason.
const STDERR_FAILED_DIVISOR: usize = 2;

/// Maximum length of a truncation notice.
const NOTICE_BYTES_MAX: usize = 64;

/// Maximum length of a UTF-8 character.
const CHAR_BYTES_MAX: usize = 4;

/// The output of one command, in bounded memory.
#[derive(Debug)]
pub(in crate::worker) struct Excerpt {
    /// How many bytes the job keeps.
    limit: usize,
    stdout: StreamBuffer,
    stderr: StreamBuffer,
    /// Counts switches between the streams. A turn is a run of writes to one stream.
    turn: u64,
    last: Option<Stream>,
}

/// The output for a verdict.
#[derive(Debug)]
pub(in crate::worker) struct FinalOutput {
    /// At most the excerpt's limit.
    pub(in crate::worker) output: Bytes,
    pub(in crate::worker) layout: Layout,
    /// Some output was dropped.
    pub(super) is_cut: bool,
}

impl Excerpt {
    pub(in crate::worker) fn new(limit: usize) -> Self {
        Self {
            limit,
            stdout: StreamBuffer::default(),
            stderr: StreamBuffer::default(),
            turn: 0,
            last: None,
        }
    }

    pub(in crate::worker) fn push(&mut self, stream: Stream, bytes: &[u8]) {
        self.turn += u64::from(self.last.replace(stream) != Some(stream));
        match stream {
            Stream::Stdout => self.stdout.push(self.turn, bytes, self.limit),
            Stream::Stderr => self.stderr.push(self.turn, bytes, self.limit),
        }
    }

    /// Divides the space between the streams. Stdout is the result of a completed command. It is
    /// therefore kept unchanged if it fits, however large stderr is.
    pub(super) fn finish(self, completed: bool) -> FinalOutput {
        let Self { limit, mut stdout, mut stderr, .. } = self;
        let is_cut = stdout.printed + stderr.printed > limit as u64;
        if is_cut {
            let claim = match completed {
                true if stdout.printed <= limit as u64 => 0,
                true => limit / STDERR_DIVISOR,
                false => limit / STDERR_FAILED_DIVISOR,
            };
            stderr.apply_carriage_returns();
            stdout.truncate_to(limit - stderr.len_with_gap_notice().min(claim));
            stderr.truncate_to(limit - stdout.len_with_gap_notice());
        }
        let mut pieces = stdout.retained_spans(Stream::Stdout);
        pieces.extend(stderr.retained_spans(Stream::Stderr));
        collections::sort_by_key(&mut pieces, |(turn, ..)| *turn);
        let (mut output, mut spans) = (Vec::new(), Vec::new());
        for (_, span, bytes) in pieces {
            let start = output.len();
            match span {
                Span::Printed(_) => output.extend_from_slice(bytes),
                Span::Gap(Stream::Stdout) => {
                    stdout.write_truncation_notice(Stream::Stdout, &mut output)
                }
                Span::Gap(Stream::Stderr) => {
                    stderr.write_truncation_notice(Stream::Stderr, &mut output)
                }
            }
            spans.push((span, output.len() - start));
        }
        FinalOutput { output: output.into(), layout: Layout::new(spans), is_cut }
    }
}

/// The retained part of one stream.
#[derive(Debug, Default)]
struct StreamBuffer {
    bytes: Vec<u8>,
    /// The start offset of each turn in `bytes`, in ascending order. Never longer than `bytes`.
    turns: Vec<(usize, u64)>,
    /// The offset in `bytes` where the middle of the stream was dropped.
    gap: Option<usize>,
    /// Total number of bytes pushed.
    printed: u64,
    /// The stream contained a NUL byte, so carriage returns and newlines are not interpreted.
    is_binary: bool,
}

impl StreamBuffer {
    fn push(&mut self, turn: u64, bytes: &[u8], limit: usize) {
        if !bytes.is_empty() && self.turns.last().is_none_or(|(_, last)| *last != turn) {
            self.turns.push((self.bytes.len(), turn));
        }
        self.bytes.extend_from_slice(bytes);
        self.printed += bytes.len() as u64;
        self.is_binary = self.is_binary || bytes.contains(&0);
        if self.bytes.len() > HELD_FACTOR * limit {
            self.apply_carriage_returns();
            if self.bytes.len() > HELD_FACTOR * limit / 2 {
                let head = self.gap.unwrap_or(limit / HEAD_DIVISOR);
                self.drop_middle(head..self.bytes.len() - limit);
            }
        }
    }

    fn len_with_gap_notice(&self) -> usize {
        self.bytes.len() + self.gap.map_or(0, |_| NOTICE_BYTES_MAX)
    }

    /// Drops text overwritten by carriage returns. The part before a gap is already processed.
    fn apply_carriage_returns(&mut self) {
        let from = self.gap.unwrap_or(0);
        let rest = self.bytes.get(from..).unwrap_or_default();
        if !self.is_binary && rest.contains(&b'\r') {
            let lines = surviving(rest).map(|line| from + line.start..from + line.end);
            self.retain(&std::iter::once(0..from).chain(lines).collect::<Vec<_>>());
        }
    }

    /// Truncates to `room` bytes including the notice. If the notice does not fit, drops
    /// everything.
    fn truncate_to(&mut self, room: usize) {
        if self.printed > room as u64 {
            self.apply_carriage_returns();
        }
        if self.gap.is_none() && self.bytes.len() <= room {
            return;
        }
        let Some(room) = room.checked_sub(NOTICE_BYTES_MAX) else {
            self.gap = None;
            return self.retain(&[]);
        };
        let head = self
            .find_cut_offset((1..=self.gap.unwrap_or(room).min(room / HEAD_DIVISOR)).rev())
            .unwrap_or(0);
        let len = self.bytes.len();
        // The first byte after a gap may not start a line.
        let earliest = len.saturating_sub(room - head).max(self.gap.unwrap_or(head) + 1);
        self.drop_middle(head..self.find_cut_offset(earliest..len).unwrap_or(len));
    }

    /// Returns the first offset that starts a line. If no offset starts a line, returns the first
    /// character boundary. The last resort is the first offset.
    fn find_cut_offset(&self, mut places: impl Iterator<Item = usize> + Clone) -> Option<usize> {
        if self.is_binary {
            return places.next();
        }
        let begins_line = |at: &usize| self.bytes.get(..*at).is_some_and(|it| it.ends_with(b"\n"));
        let begins_char = |at: &usize| self.bytes.get(*at).is_some_and(|byte| byte & 0xc0 != 0x80);
        let line = places.clone().find(begins_line);
        line.or_else(|| places.clone().take(CHAR_BYTES_MAX).find(begins_char))
            .or_else(|| places.next())
    }

    fn drop_middle(&mut self, middle: Range<usize>) {
        self.retain(&[0..middle.start, middle.end..self.bytes.len()]);
        self.gap = Some(middle.start);
    }

    /// Keeps only these ranges, which are in ascending order.
    fn retain(&mut self, ranges: &[Range<usize>]) {
        let (mut bytes, mut turns) = (Vec::with_capacity(self.bytes.len()), Vec::new());
        for (turn, part) in
            ranges.iter().flat_map(|range| self.split_at_stream_switches(range.clone()))
        {
            if turns.last().is_none_or(|(_, last)| *last != turn) {
                turns.push((bytes.len(), turn));
            }
            bytes.extend_from_slice(part);
        }
        (self.bytes, self.turns) = (bytes, turns);
    }

    /// Splits a range at turn boundaries.
    fn split_at_stream_switches(
        &self,
        mut range: Range<usize>,
    ) -> impl Iterator<Item = (u64, &[u8])> {
        let first = self.turns.partition_point(|(at, _)| *at <= range.start).saturating_sub(1);
        let mut turns = self.turns.iter().skip(first).peekable();
        std::iter::from_fn(move || {
            let (_, turn) = turns.next().filter(|_| !range.is_empty())?;
            let end = turns.peek().map_or(range.end, |(next, _)| range.end.min(*next));
            Some((*turn, self.bytes.get(std::mem::replace(&mut range.start, end)..end)?))
        })
    }

    /// Returns the retained spans. An empty span marks missing bytes.
    fn retained_spans(&self, stream: Stream) -> Vec<(u64, Span, &[u8])> {
        let printed = |range| {
            self.split_at_stream_switches(range).map(|(turn, it)| (turn, Span::Printed(stream), it))
        };
        let gap = self.gap.unwrap_or(0);
        let mut pieces: Vec<_> = printed(0..gap).collect();
        if self.printed > self.bytes.len() as u64 {
            pieces.push((pieces.last().map_or(0, |(turn, ..)| *turn), Span::Gap(stream), &[]));
        }
        pieces.extend(printed(gap..self.bytes.len()));
        pieces
    }

    /// Writes the truncation notice on its own line. Overwritten text needs no notice.
    fn write_truncation_notice(&self, stream: Stream, output: &mut Vec<u8>) {
        if self.gap.is_some() {
            output.extend(output.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
            let (missing, name) = (self.printed - self.bytes.len() as u64, stream.as_str());
            output.extend(format!("[raftq: {missing} bytes of {name} left out]\n").bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::OUTPUT_BYTES_MAX;
    use Stream::{Stderr, Stdout};

    fn excerpt_of(completed: bool, writes: &[(Stream, &[u8])]) -> FinalOutput {
        let mut excerpt = Excerpt::new(OUTPUT_BYTES_MAX);
        for (stream, bytes) in writes {
            for chunk in bytes.chunks(4096) {
                excerpt.push(*stream, chunk);
                for track in [&excerpt.stdout, &excerpt.stderr] {
                    assert!(
                        track.bytes.len() <= HELD_FACTOR * OUTPUT_BYTES_MAX
                            && track.turns.len() <= track.bytes.len()
                    );
                }
            }
        }
        let kept = excerpt.finish(completed);
        assert!(kept.output.len() <= OUTPUT_BYTES_MAX && kept.layout.fits(kept.output.len()));
        kept
    }

    fn text(kept: &FinalOutput, stream: Stream) -> String {
        String::from_utf8(kept.layout.only(stream, &kept.output).into()).unwrap()
    }

    #[test]
    fn stderr_never_truncates_a_result_that_fits() {
        let noise = b"noise\n".repeat(50_000);
        for len in [
            0,
            9,
            OUTPUT_BYTES_MAX - 65,
            OUTPUT_BYTES_MAX - 64,
            OUTPUT_BYTES_MAX - 1,
            OUTPUT_BYTES_MAX,
        ] {
            let result = &"a\r".repeat(len)[..len];
            let kept = excerpt_of(
                true,
                &[(Stderr, &noise), (Stdout, result.as_bytes()), (Stderr, &noise)],
            );
            assert_eq!(text(&kept, Stdout), result);
            assert!(kept.is_cut && kept.layout.has_gap(Stderr) && !kept.layout.has_gap(Stdout));
        }
    }

    #[test]
    fn failure_keeps_stderr_despite_a_full_stdout() {
        let kept =
            excerpt_of(false, &[(Stdout, &[b'a'; OUTPUT_BYTES_MAX]), (Stderr, b"no space\n")]);
        assert!(kept.output.ends_with(b"aaano space\n"));
    }

    #[test]
    fn carriage_return_overwrites_text_but_not_binary_output() {
        let bar = b"working\r".repeat(100_000);
        let drawn =
            excerpt_of(true, &[(Stdout, b"first\r\n"), (Stdout, &bar), (Stdout, b"done\n")]);
        assert_eq!((&drawn.output[..], drawn.is_cut), (&b"first\r\ndone\n"[..], true));
        let binary = excerpt_of(true, &[(Stdout, b"\0"), (Stdout, &bar)]);
        assert_eq!(text(&binary, Stdout).len(), OUTPUT_BYTES_MAX - NOTICE_BYTES_MAX);
    }

    #[test]
    fn endless_line_is_truncated_at_a_character_boundary_with_a_notice() {
        for lead in ["", "a", "ab"] {
            let line = format!("{lead}{}{lead}", "€".repeat(50_000));
            let kept = excerpt_of(true, &[(Stdout, line.as_bytes())]);
            let missing = line.len() - text(&kept, Stdout).len();
            assert_eq!(
                text(&kept, Stderr),
                format!("\n[raftq: {missing} bytes of stdout left out]\n")
            );
        }
    }

    #[test]
    fn lines_stay_intact_ordered_and_on_their_stream() {
        let mut rng = fastrand::Rng::with_seed(5);
        for _ in 0..60 {
            let (count, share) = (1 << rng.u32(..16), rng.u8(..));
            let line = |number: usize| {
                (if rng.u8(..) < share { Stdout } else { Stderr }, format!("{number}\n"))
            };
            let lines: Vec<_> = (0..count).map(line).collect();
            let writes: Vec<_> =
                lines.iter().map(|(stream, it)| (*stream, it.as_bytes())).collect();
            let kept = excerpt_of(false, &writes);
            let mut numbers: Vec<usize> = Vec::new();
            for (span, bytes) in kept.layout.split(&kept.output) {
                let Span::Printed(stream) = span else { continue };
                for number in
                    str::from_utf8(bytes).unwrap().lines().map(|it| it.parse::<usize>().unwrap())
                {
                    assert_eq!(lines[number].0, stream);
                    numbers.push(number);
                }
            }
            assert!(numbers.is_sorted_by(|one, next| one < next));
            assert_eq!((numbers[0], numbers[numbers.len() - 1]), (0, count - 1));
            assert_eq!(kept.is_cut, numbers.len() < count);
        }
    }

    #[test]
    fn excerpt_of_arbitrary_bytes_is_bounded() {
        let mut rng = fastrand::Rng::with_seed(6);
        let words: [&[u8]; 7] = [b"a", b"\r", b"\n", b"ab\r", b"a\r\n", b"\x80", b"line\n"];
        for _ in 0..200 {
            let mut write = || {
                ([Stdout, Stderr][rng.usize(..2)], words[rng.usize(..7)].repeat(1 << rng.u32(..17)))
            };
            let writes: Vec<_> = (0..8).map(|_| write()).collect();
            excerpt_of(
                rng.bool(),
                &writes.iter().map(|(stream, it)| (*stream, &it[..])).collect::<Vec<_>>(),
            );
        }
    }
}
