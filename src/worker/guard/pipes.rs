//! Reads a command's stdout and stderr pipes, and restores the order of their writes.
//!
//! The guard uses ordinary pipes, because a socket cannot be opened as `/dev/stderr`. A pipe that
//! holds only one write at a time would preserve the exact order. However, Node.js drops pending
//! output at exit if the pipe is full.

use std::io::{self, PipeReader};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::buffer::spare_capacity;
use rustix::io::{Errno, ioctl_fionbio, read, retry_on_intr};

use crate::jobs::output_layout::Stream;
use crate::worker::guard::stream_order::StreamOrder;

/// Read size, equal to a pipe's capacity.
const READ_BYTES: usize = 64 << 10;

/// If a command keeps writing to both pipes, the guard collects at most this many bytes before
/// ordering them.
const GATHERED_BYTES_MAX: usize = 4 * READ_BYTES;

/// The read ends.
pub(in crate::worker) struct Pipes {
    /// stdout and stderr; `None` after EOF.
    readers: [Option<PipeReader>; 2],
    turns: StreamOrder,
    chunk: Vec<u8>,
}

impl Pipes {
    /// Creates the pipes, and also returns the write ends for stdout and stderr.
    pub(in crate::worker) fn open() -> io::Result<(Self, OwnedFd, OwnedFd)> {
        let ((out, stdout), (err, stderr)) = (io::pipe()?, io::pipe()?);
        ioctl_fionbio(&out, true)?;
        ioctl_fionbio(&err, true)?;
        let turns = StreamOrder::watch(out.as_fd(), err.as_fd());
        let pipes =
            Self { readers: [Some(out), Some(err)], turns, chunk: Vec::with_capacity(READ_BYTES) };
        Ok((pipes, stdout.into(), stderr.into()))
    }

    pub(super) fn are_open(&self) -> bool {
        self.descriptors().next().is_some()
    }

    /// Returns the descriptors to poll before [`Pipes::read`].
    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.readers.iter().flatten().map(AsFd::as_fd)
    }

    /// Reads both pipes and passes the bytes to `take` in order.
    pub(in crate::worker) fn read(&mut self, take: impl FnMut(Stream, &[u8])) {
        let (mut gathered, mut turns) = ([Vec::new(), Vec::new()], Vec::new());
        // The inotify event for a write arrives after the written bytes. After an empty read, the
        // recorded turns therefore match the collected bytes.
        while self.read_once_from_each(&mut gathered) {
            turns.extend(self.turns.take_write_order());
            let max =
                if gathered.iter().any(Vec::is_empty) { READ_BYTES } else { GATHERED_BYTES_MAX };
            if gathered.iter().map(Vec::len).sum::<usize>() >= max {
                break;
            }
        }
        turns.dedup();
        let [out, err] = gathered;
        interleave_streams(&out, &err, &turns, take);
    }

    /// Reads once from each pipe. Returns whether any bytes were read.
    fn read_once_from_each(&mut self, gathered: &mut [Vec<u8>; 2]) -> bool {
        let mut is_reached = false;
        for (reader, bytes) in self.readers.iter_mut().zip(gathered) {
            let Some(pipe) = reader.as_ref() else { continue };
            self.chunk.clear();
            match retry_on_intr(|| read(pipe, spare_capacity(&mut self.chunk))) {
                Ok(0) => *reader = None,
                Ok(_) => {
                    bytes.extend_from_slice(&self.chunk);
                    is_reached = true;
                }
                Err(Errno::AGAIN) => {}
                Err(error) => {
                    log::warn!("cannot read a command's output: {error}");
                    *reader = None;
                }
            }
        }
        is_reached
    }
}

/// Assigns each stream's bytes to its turns. The size of a turn is unknown. Each turn therefore
/// gets one line, and the last turn gets all remaining lines. If there are too few lines, the first
/// turns get nothing. Bytes without a turn go last.
fn interleave_streams(
    out: &[u8],
    err: &[u8],
    turns: &[Stream],
    mut take: impl FnMut(Stream, &[u8]),
) {
    let [mut out, mut err] =
        [(Stream::Stdout, out), (Stream::Stderr, err)].map(|(stream, mut rest)| {
            let count = turns.iter().filter(|turn| **turn == stream).count().max(1);
            let lines = rest.split_inclusive(|byte| *byte == b'\n').take(count - 1);
            let mut parts: Vec<&[u8]> =
                lines.filter_map(|line| rest.split_off(..line.len())).collect();
            parts.extend(Some(rest).filter(|rest| !rest.is_empty()));
            std::iter::repeat_n(None, count - parts.len()).chain(parts.into_iter().map(Some))
        });
    for stream in turns.iter().chain(&[Stream::Stdout, Stream::Stderr]) {
        let parts = if *stream == Stream::Stdout { &mut out } else { &mut err };
        if let Some(part) = parts.next().flatten() {
            take(*stream, part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaving_follows_write_order_and_loses_no_line() {
        for (out, err, turns, all) in [
            ("a|c|", "B|", "oeo", "a|B|c|"),
            ("a|b|", "C|D|", "eo", "C|D|a|b|"),
            ("a|c|d", "B|", "oeo", "a|B|c|d"),
            // The first turn's bytes were read before its event; the last turn has no event yet.
            ("c|", "B|", "oeo", "B|c|"),
            ("b|", "A|", "e", "A|b|"),
            ("a|", "B|", "", "a|B|"),
            ("", "", "oe", ""),
        ] {
            let stream = |turn| if turn == 'o' { Stream::Stdout } else { Stream::Stderr };
            let turns: Vec<_> = turns.chars().map(stream).collect();
            let [out, err, all] = [out, err, all].map(|it| it.replace('|', "\n").into_bytes());
            let mut dealt = Vec::new();
            interleave_streams(&out, &err, &turns, |_, part| dealt.extend_from_slice(part));
            assert_eq!(dealt, all, "{turns:?}");
        }
    }

    #[test]
    fn alternating_lines_keep_their_order_when_read_late() {
        let (mut pipes, stdout, stderr) = Pipes::open().unwrap();
        let lines: Vec<_> = (0..3000).map(|number| format!("{number}\n").into_bytes()).collect();
        for (line, pipe) in lines.iter().zip([stderr, stdout].iter().cycle()) {
            rustix::io::write(pipe, line).unwrap();
        }
        let mut read = Vec::new();
        pipes.read(|_, part| read.push(part.to_vec()));
        assert_eq!(read, lines);
    }
}
