//! Writes lines, bytes, JSON objects and aligned tables to stdout.

use std::fmt::Write as _;
use std::io::{self, BufWriter, IsTerminal, Write};

use rustix::fs::{FileType, OFlags};
use serde::Serialize;

use crate::cli::support::exit::Failure;
use crate::format::display::plain;
use crate::jobs::terminal::{Colours, is_control_or_bidi_char, replace_control_chars};

/// Buffered stdout. Call [`Out::flush`] before waiting for anything.
pub struct Out {
    sink: Box<dyn Write>,
    colours: Colours,
}

impl Out {
    #[must_use]
    pub fn stdout() -> Self {
        let is_wanted = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let colours =
            if is_wanted && io::stdout().is_terminal() { Colours::Kept } else { Colours::Dropped };
        Self { sink: Box::new(BufWriter::new(io::stdout())), colours }
    }

    /// Writes to another sink, for tests.
    #[must_use]
    pub fn to(sink: Box<dyn Write>) -> Self {
        Self { sink, colours: Colours::Dropped }
    }

    /// Returns how to treat colours in a job's output.
    #[must_use]
    pub fn colours(&self) -> Colours {
        self.colours
    }

    /// Writes a line. Control characters are replaced, because the text may come from any user.
    pub fn line(&mut self, text: &str) -> Result<(), Failure> {
        writeln!(self.sink, "{}", replace_control_chars(text))
            .map_err(|error| Failure::stdout(&error))
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.sink.write_all(bytes).map_err(|error| Failure::stdout(&error))
    }

    /// Writes one JSON object as a line.
    pub fn json(&mut self, object: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string(object).map_err(|error| {
            Failure::other(format!("cannot write the response as JSON: {error}"))
        })?;
        // `serde_json` escapes only the controls below U+0020. The others occur only in strings.
        let mut line = String::with_capacity(text.len() + 1);
        for c in text.chars() {
            if is_control_or_bidi_char(c) {
                write!(line, "\\u{:04x}", u32::from(c)).ok();
            } else {
                line.push(c);
            }
        }
        line.push('\n');
        self.bytes(line.as_bytes())
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        self.sink.flush().map_err(|error| Failure::stdout(&error))
    }
}

/// Returns whether stdout may have been closed at startup. The Rust runtime replaces a closed
/// stdout with `/dev/null`, opened for reading and writing. A parent process may set up the same
/// redirection on purpose, so it is not an error. Callers repeat essential output on stderr.
#[must_use]
pub fn stdout_may_be_closed() -> bool {
    let stdout = rustix::stdio::stdout();
    let is_null = rustix::fs::fstat(stdout).is_ok_and(|stat| {
        FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice
            && rustix::fs::stat("/dev/null").is_ok_and(|null| null.st_rdev == stat.st_rdev)
    });
    let mode = rustix::fs::fcntl_getfl(stdout).map(|flags| flags & OFlags::ACCMODE);
    is_null && mode == Ok(OFlags::RDWR)
}

/// Aligned rows under a header. Cells hold untrusted text, so [`plain`] replaces control characters
/// that could move the cursor.
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<String>>,
}

/// A column's heading and alignment.
#[derive(Clone, Copy, Debug)]
pub enum Column {
    Left(&'static str),
    Right(&'static str),
}

impl Column {
    fn heading(self) -> &'static str {
        match self {
            Self::Left(head) | Self::Right(head) => head,
        }
    }
}

impl Table {
    #[must_use]
    pub fn new(columns: &[Column]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new() }
    }

    /// Adds a row with one cell per column. An empty cell is shown as `-`.
    pub fn row(&mut self, cells: Vec<String>) {
        let shown = |cell: String| if cell.is_empty() { "-".into() } else { plain(&cell) };
        self.rows.push(cells.into_iter().map(shown).collect());
    }

    /// Writes and clears the rows. A long list is written page by page, and each page is aligned
    /// separately.
    pub fn write(&mut self, out: &mut Out, with_header: bool) -> Result<(), Failure> {
        let skipped = usize::from(!with_header);
        self.lines().iter().skip(skipped).try_for_each(|line| out.line(line))
    }

    /// Renders the header and the rows, and clears the rows.
    #[must_use]
    pub fn lines(&mut self) -> Vec<String> {
        let rows = std::mem::take(&mut self.rows);
        let widths: Vec<usize> = self
            .columns
            .iter()
            .enumerate()
            .map(|(at, column)| {
                let cells =
                    rows.iter().filter_map(|row| row.get(at)).map(|cell| cell.chars().count());
                cells.chain([column.heading().len()]).max().unwrap_or_default()
            })
            .collect();
        let heads: Vec<String> =
            self.columns.iter().map(|column| column.heading().into()).collect();
        [&heads].into_iter().chain(&rows).map(|row| self.render_row(row, &widths)).collect()
    }

    fn render_row(&self, cells: &[String], widths: &[usize]) -> String {
        let mut line = String::new();
        for ((cell, column), &width) in cells.iter().zip(&self.columns).zip(widths) {
            if !line.is_empty() {
                line.push_str("  ");
            }
            match column {
                Column::Left(_) => write!(line, "{cell:<width$}"),
                Column::Right(_) => write!(line, "{cell:>width$}"),
            }
            .ok();
        }
        line.truncate(line.trim_end().len());
        line
    }
}
