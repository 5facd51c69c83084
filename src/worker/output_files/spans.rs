//! Records which bytes of an output file are stderr, in a second file that exists only if any are.
//!
//! An entry is the start and the end of a range in the attempt's output, as two big-endian 64-bit
//! numbers. Entries are in ascending order, and each is written before the bytes that it describes.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::jobs::output_layout::{Layout, Span, Stream};

pub(super) const ENTRY_BYTES: u64 = 16;

/// Maximum entries for one read.
const READ_ENTRIES_MAX: u64 = 4096;

pub(super) fn append_stderr_range(mut file: &File, range: Range<u64>) -> io::Result<()> {
    file.write_all([range.start, range.end].map(u64::to_be_bytes).as_flattened())
}

/// Returns the layout of a start of `wanted`, and the length that the layout describes.
pub(super) fn read_layout(path: &Path, wanted: Range<u64>) -> io::Result<(Layout, usize)> {
    let length = |from: u64, to: u64| usize::try_from(to - from).unwrap_or(usize::MAX);
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok((Layout::NONE, length(wanted.start, wanted.end)));
        }
        opened => opened?,
    };
    let count = file.metadata()?.len() / ENTRY_BYTES;
    let (mut first, mut above) = (0, count);
    while first < above {
        let middle = first.midpoint(above);
        match read_stderr_ranges(&file, middle..middle + 1)?.iter().any(|it| it.end > wanted.start)
        {
            true => above = middle,
            false => first = middle + 1,
        }
    }
    let last = count.min(first + READ_ENTRIES_MAX);
    let (mut spans, mut at) = (Vec::new(), wanted.start);
    for entry in read_stderr_ranges(&file, first..last)? {
        for (stream, end) in [(Stream::Stdout, entry.start), (Stream::Stderr, entry.end)] {
            let end = end.clamp(at, wanted.end);
            spans.push((Span::Printed(stream), length(at, end)));
            at = end;
        }
    }
    Ok((Layout::new(spans), length(wanted.start, if last < count { at } else { wanted.end })))
}

fn read_stderr_ranges(file: &File, numbers: Range<u64>) -> io::Result<Vec<Range<u64>>> {
    let mut all: Vec<[[u8; 8]; 2]> = numbers.clone().map(|_| [[0; 8]; 2]).collect();
    file.read_exact_at(all.as_flattened_mut().as_flattened_mut(), numbers.start * ENTRY_BYTES)?;
    Ok(all
        .into_iter()
        .map(|[start, end]| u64::from_be_bytes(start)..u64::from_be_bytes(end))
        .collect())
}
