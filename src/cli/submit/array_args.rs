//! The flags `--array` and `--each-line`, and the indexes and lines that they select.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;

use crate::cli::submit::range;
use crate::cli::support::exit::Failure;
use crate::cli::support::text_stream::TextStream;
use crate::format::shapes::correction::ArrayLimit;
use crate::jobs::dependencies::array::ELEMENTS_MAX;
use crate::phrases::NOTHING_SUBMITTED;
use crate::text::TextFault;

/// The placeholder for an element's line. That for its index has the name of the metadata entry.
pub(super) const LINE: &str = "line";

/// Maximum total size of the lines of `--each-line`, which are held in memory.
const LINES_BYTES_MAX: usize = 256 << 20;

/// The flags that make `submit` create an array.
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("elements").args(["array", "each_line"]).multiple(true))]
pub(in crate::cli) struct ArrayArgs {
    /// Submit one job per index, such as 1-100, 0-90:10 or 1,5,8-10, and print one id for them all.
    ///
    /// {index} is replaced wherever --csv replaces a column. The id works with wait, status,
    /// cancel, dead retry and --after. With --wait, the command ends like `raftq wait ID`.
    /// 1-100%5 is short for 1-100 with --array-limit 5.
    #[arg(long, value_name = "RANGE", conflicts_with = "each_line")]
    #[arg(conflicts_with_all = ["batch", "csv", "separator", "lines", "atomic", "replace"])]
    pub(in crate::cli) array: Option<String>,

    /// Like --array, with one job per line of a file or stdin (-), skipping blank lines.
    ///
    /// {line} is the line, which is never split into words, and {index} is its number.
    #[arg(long, value_name = "FILE|-")]
    #[arg(conflicts_with_all = ["batch", "csv", "separator", "lines", "atomic", "replace"])]
    pub(in crate::cli) each_line: Option<PathBuf>,

    /// Run at most N elements of the array at once. `raftq update` changes the limit.
    #[arg(long, value_name = "N", allow_negative_numbers = true, requires = "elements")]
    array_limit: Option<ArrayLimit>,
}

impl ArrayArgs {
    pub(in crate::cli) fn is_array_requested(&self) -> bool {
        self.array.is_some() || self.each_line.is_some()
    }

    /// Returns the parts of `--array` before and after `%`.
    fn range_and_limit(&self) -> (&str, Option<&str>) {
        let text = self.array.as_deref().unwrap_or_default();
        text.split_once('%').map_or((text, None), |(range, limit)| (range, Some(limit.trim())))
    }

    /// Returns how many elements may run at once.
    pub(super) fn concurrency_limit(&self) -> Result<Option<u32>, Failure> {
        let limit = match (self.range_and_limit().1, self.array_limit) {
            (Some(_), Some(_)) => Err("specify %N or --array-limit, not both".into()),
            (Some(text), None) => text.parse().map(|ArrayLimit(limit)| limit),
            (None, flag) => Ok(flag.and_then(|limit| limit.0)),
        };
        limit.map_err(|why: String| input_error("--array", &why))
    }

    /// Returns each element's index and line.
    pub(super) fn element_values(&self) -> Result<Vec<[String; 2]>, Failure> {
        let Some(path) = &self.each_line else {
            let indexes = range::parse_indexes(self.range_and_limit().0);
            let indexes = indexes.map_err(|why| input_error("--array", &why))?;
            return Ok(indexes.into_iter().map(|index| [index, String::new()]).collect());
        };
        if path == Path::new("-") {
            return read_indexed_lines(io::stdin().lock(), "");
        }
        let file = File::open(path).map_err(|error| {
            Failure::usage(format!("cannot read the lines from {}: {error}", path.display()))
        })?;
        read_indexed_lines(file, &format!(" of {}", path.display()))
    }
}

/// `place` follows the line number in an error.
fn read_indexed_lines(source: impl Read, place: &str) -> Result<Vec<[String; 2]>, Failure> {
    let (mut text, mut values, mut bytes) = (TextStream::new(source), Vec::new(), 0);
    loop {
        let number = text.line_number();
        let fault = |why: &str| input_error(&format!("--each-line: line {number}{place}"), why);
        let line = text.read_line();
        let line = line.map_err(|why| with_file_list_hint(fault(&why), text.text_fault()))?;
        let Some(line) = line else { break };
        bytes += line.len() + 1;
        if bytes > LINES_BYTES_MAX {
            return Err(fault(&format!("the lines have more than {LINES_BYTES_MAX} bytes")));
        }
        if line.trim().is_empty() {
            continue;
        }
        if values.len() == ELEMENTS_MAX as usize {
            return Err(fault(&range::too_many_elements_error()));
        }
        values.push([number.to_string(), line]);
    }
    // There would be no id to print, and an empty input often means that its producer has failed.
    if values.is_empty() {
        return Err(input_error("--each-line", "the input has no lines"));
    }
    Ok(values)
}

/// Explains an encoding error for input that is a list of file names.
fn with_file_list_hint(failure: Failure, fault: Option<TextFault>) -> Failure {
    match fault {
        Some(TextFault::ZeroByte) => {
            failure.hint("Zero bytes cannot separate the lines: use `find` without -print0.")
        }
        Some(TextFault::Malformed) => failure
            .hint("If the line names a file, rename the file instead of converting the line."),
        None => failure,
    }
}

/// Every line of `why` after the first becomes a hint.
pub(super) fn input_error(place: &str, why: &str) -> Failure {
    let mut lines = why.lines();
    let first = lines.next().unwrap_or_default();
    lines.fold(Failure::usage(format!("{place}: {first}{NOTHING_SUBMITTED}")), Failure::hint)
}
