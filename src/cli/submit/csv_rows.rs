//! Splits the text of a table into rows and cells.

use std::fmt;
use std::io::{self, Read};
use std::str::FromStr;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::cli::support::text_stream::{TextStream, check_line_length};

/// The character between the cells of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Separator(u8);

impl Separator {
    pub(super) const COMMA: Self = Self(b',');
    pub(super) const BAR: Self = Self(b'|');
    const TAB: Self = Self(b'\t');
    /// The separators that need not be named.
    const USUAL: [Self; 4] = [Self::COMMA, Self(b';'), Self::TAB, Self::BAR];

    /// Parses the line in which Excel names the separator.
    pub(super) fn from_excel_line(line: &str) -> Option<Self> {
        let [b's', b'e', b'p', b'=', byte] = line.as_bytes() else { return None };
        Some(Self(*byte))
    }

    pub(super) fn ends(self, line: &str) -> bool {
        line.as_bytes().last() == Some(&self.0)
    }

    /// Returns the cells of a line, if it is a whole row with this separator.
    pub(super) fn split(self, line: &str) -> Option<Vec<String>> {
        RowParser::new(self).read_row(0, line.into(), &mut TextStream::new(io::empty())).cells.ok()
    }
}

impl FromStr for Separator {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_bytes() {
            b"tab" | br"\t" => Ok(Self::TAB),
            [byte] if !byte.is_ascii_alphanumeric() && !b"\"\r\n".contains(byte) => Ok(Self(*byte)),
            _ => Err("expected `tab`, or one ASCII character that is not a letter, digit or quote"),
        }
    }
}

impl fmt::Display for Separator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::TAB { f.write_str("tab") } else { write!(f, "{:?}", char::from(self.0)) }
    }
}

/// Returns the usual separators that a row has outside quotes. A quote inside a cell, as in `5"`,
/// opens nothing.
pub(super) fn separators_in(row: &str) -> Vec<Separator> {
    let (mut found, mut is_quoted, mut may_open) = (Vec::new(), false, true);
    for byte in row.bytes() {
        if byte == b'"' {
            // A doubled quote closes the cell and opens it again.
            (is_quoted, may_open) = (!is_quoted && may_open, is_quoted);
        } else if !is_quoted && byte != b' ' {
            may_open = Separator::USUAL.contains(&Separator(byte));
            if may_open && !found.contains(&Separator(byte)) {
                found.push(Separator(byte));
            }
        }
    }
    found
}

pub(super) struct Row {
    /// The number of its first line.
    pub(super) line: u64,
    pub(super) written: String,
    pub(super) cells: Result<Vec<String>, String>,
}

impl Row {
    /// Returns the number of the line after the row.
    pub(super) fn next_line(&self) -> u64 {
        self.line + self.written.split('\n').count() as u64
    }

    /// Returns whether the row only draws a line, like `|---|:-:|`.
    pub(super) fn is_rule(&self) -> bool {
        let is_dashes = |cell: &String| cell.chars().all(|sign| "-:+ ".contains(sign));
        self.cells.as_ref().is_ok_and(|cells| cells.iter().all(is_dashes))
            && self.written.contains('-')
            && !self.written.contains('"')
    }
}

pub(super) struct RowParser {
    separator: Separator,
    reader: Reader,
}

impl RowParser {
    pub(super) fn new(separator: Separator) -> Self {
        Self { separator, reader: ReaderBuilder::new().delimiter(separator.0).build() }
    }

    pub(super) fn separator(&self) -> Separator {
        self.separator
    }

    /// Returns the next row that is not empty.
    pub(super) fn next_row(
        &mut self,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Option<Row>, String> {
        while let Some(first) = next_nonblank_line(text, line)? {
            let row = self.read_row(*line, first, text);
            if !row.cells.as_ref().is_ok_and(|cells| nonblank_width(cells) == 0) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Reads the row that starts with a line. It spans further lines while a quote is open.
    pub(super) fn read_row(
        &mut self,
        line: u64,
        mut written: String,
        text: &mut TextStream<impl Read>,
    ) -> Row {
        let cells = read_cells(&mut self.reader, &mut written, text);
        written.pop();
        Row { line, written, cells }
    }
}

/// Counts the cells up to the last one that is not blank.
pub(super) fn nonblank_width(cells: &[String]) -> usize {
    cells.iter().rposition(|cell| !cell.trim().is_empty()).map_or(0, |at| at + 1)
}

/// Returns the next line. Skips empty lines, code fences and PowerShell's `#TYPE` line.
pub(super) fn next_nonblank_line(
    text: &mut TextStream<impl Read>,
    line: &mut u64,
) -> Result<Option<String>, String> {
    loop {
        *line = text.line_number();
        let Some(next) = text.read_line()? else { return Ok(None) };
        let is_type = *line == 1 && next.starts_with("#TYPE ");
        if !is_type && !matches!(next.trim(), "" | "```" | "```csv" | "```tsv") {
            return Ok(Some(next));
        }
    }
}

fn read_cells(
    parser: &mut Reader,
    written: &mut String,
    text: &mut TextStream<impl Read>,
) -> Result<Vec<String>, String> {
    written.push('\n');
    let (mut cells, mut cell, mut piece) = (Vec::new(), Vec::new(), [0; 256]);
    let (mut start, mut at) = (0, 0);
    loop {
        if at == written.len() {
            let open = || format!("the quote in cell {} is never closed", cells.len() + 1);
            written.extend([text.read_line()?.ok_or_else(open)?.as_str(), "\n"]);
            check_line_length(written.len()).map_err(|why| format!("{why}, or {}", open()))?;
        }
        let (result, read, made) =
            parser.read_field(written.as_bytes().get(at..).unwrap_or_default(), &mut piece);
        at += read;
        cell.extend(piece.iter().take(made));
        let ReadFieldResult::Field { record_end } = result else { continue };
        let value =
            String::from_utf8(std::mem::take(&mut cell)).map_err(|error| error.to_string())?;
        // The lenient parser would silently drop the quotes of `"Big" Joe` (RFC 4180, 2.7).
        let as_written = written.get(start..at - 1).unwrap_or_default();
        if as_written.trim_start().starts_with('"')
            && as_written != format!("\"{}\"", value.replace('"', "\"\""))
        {
            return Err(format!(
                r#"cell {} has text or blanks outside its quotes: write it as "a ""quoted"" word""#,
                cells.len() + 1
            ));
        }
        cells.push(value);
        start = at;
        if record_end {
            return Ok(cells);
        }
    }
}
