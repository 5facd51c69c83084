//! `submit --csv`: each row of a table is a job.

use std::collections::VecDeque;
use std::io::Read;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::cli::submit::template::{Pattern, Template};
use crate::cli::support::text_stream::{TextStream, check_line_length};
use crate::format::job_options::JobOptions;

/// Candidate separators. The most frequent candidate in the header wins. Later candidates win ties,
/// because they are less likely to appear in a column name.
const SEPARATORS: [u8; 4] = *b"|,;\t";

/// Maximum rows above the header (title, date, author). A table with more is rejected.
const TITLE_ROWS_MAX: usize = 10;

pub(in crate::cli) struct CsvJobReader<'a> {
    pattern: Pattern<'a>,
    header: Option<Header>,
}

struct Header {
    parser: Reader,
    names: Vec<String>,
    /// The header has spaces around its separators, so cells are trimmed too.
    is_padded: bool,
    /// The header's line number, if rows above it were skipped.
    line_after_titles: Option<u64>,
    /// The header has one cell, and whole rows become payloads. It may then be a title instead.
    may_be_title: bool,
    template: Template,
    /// The rows that [`Header::skip_padded_title_rows`] has read ahead, with their line numbers.
    read_ahead: VecDeque<(u64, Result<Vec<String>, String>)>,
}

impl<'a> CsvJobReader<'a> {
    pub(in crate::cli) fn new(pattern: Pattern<'a>) -> Self {
        Self { pattern, header: None }
    }

    pub(in crate::cli) fn next_job(
        &mut self,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Option<JobOptions>, String> {
        if self.header.is_none() {
            self.header = Header::find(self.pattern, text, line)?;
        }
        let Some(header) = &mut self.header else { return Ok(None) };
        if let Some((at, cells)) = header.read_ahead.pop_front() {
            *line = at;
            return header.job_from_row(&cells?).map(Some);
        }
        while let Some(first) = next_nonblank_line(text, line)? {
            if header.may_be_title && unquoted_bytes(&first).any(|byte| SEPARATORS.contains(&byte))
            {
                return Err("the header has one column, but this line seems to have several: \
                    remove any title above the header, or put this cell in double quotes"
                    .into());
            }
            let cells = read_row(&mut header.parser, first, text)?;
            if nonblank_width(&cells) > 0 {
                return header.job_from_row(&cells).map(Some);
            }
        }
        Ok(None)
    }

    pub(in crate::cli) fn skipped_title_lines_notice(&self) -> Option<String> {
        let line = self.header.as_ref()?.line_after_titles?;
        Some(format!("line {line} is the header; the lines above it were skipped"))
    }
}

impl Header {
    /// Finds the header: the first row that has every column the job needs. The header must have
    /// more names than any earlier row, so that a data row is not mistaken for it.
    fn find(
        pattern: Pattern<'_>,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Option<Self>, String> {
        let (mut named, mut widest, mut fault) = (None, 0, None);
        for _ in 0..=TITLE_ROWS_MAX {
            let Some(first) = next_nonblank_line(text, line)? else { break };
            // Excel specifies the separator in a line of this form.
            if let [b's', b'e', b'p', b'=', separator] = first.as_bytes() {
                named = Some(*separator);
                continue;
            }
            let mut parser = ReaderBuilder::new()
                .delimiter(named.unwrap_or_else(|| detect_separator(&first)))
                .build();
            let cells = match read_row(&mut parser, first, text) {
                Err(_) if fault.is_some() => continue,
                cells => cells?,
            };
            let (names, width) = (trim_cells(&cells), count_possible_column_names(&cells));
            if fault.is_some() && width <= widest {
                continue;
            }
            match Template::new(pattern, &names) {
                Ok(template) => {
                    let takes_whole_rows =
                        pattern.0.command.is_none() && pattern.0.payload.is_none();
                    let mut header = Self {
                        parser,
                        may_be_title: takes_whole_rows && names.len() == 1 && named.is_none(),
                        names,
                        is_padded: has_space_after_separators(&cells),
                        line_after_titles: fault.map(|_| *line),
                        template,
                        read_ahead: VecDeque::new(),
                    };
                    if takes_whole_rows {
                        header.skip_padded_title_rows(pattern, text, line)?;
                    }
                    return Ok(Some(header));
                }
                Err(why) => (widest, fault) = (width, Some((*line, why))),
            }
        }
        let Some((at, why)) = fault else {
            return text.peek()?.map_or(Ok(None), |_| Err("no header line found".into()));
        };
        *line = at;
        Err(why)
    }

    /// A header that ends in a separator may be a title, which a spreadsheet pads with empty cells.
    /// If one of the next rows names those columns, that row becomes the header.
    fn skip_padded_title_rows(
        &mut self,
        pattern: Pattern<'_>,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<(), String> {
        for _ in 0..TITLE_ROWS_MAX {
            let width = nonblank_width(&self.names);
            if width == self.names.len() {
                break;
            }
            let Some(first) = next_nonblank_line(text, line)? else { break };
            let cells = read_row(&mut self.parser, first, text);
            if let Ok(cells) = &cells
                && count_possible_column_names(cells) > count_possible_column_names(&self.names) && nonblank_width(cells) > width
                // Below several names, a row that also ends in a separator is more likely data.
                && (width == 1 || nonblank_width(cells) == cells.len())
                && let Ok(template) = Template::new(pattern, &trim_cells(cells))
            {
                (self.names, self.is_padded) =
                    (trim_cells(cells), has_space_after_separators(cells));
                (self.template, self.line_after_titles) = (template, Some(*line));
                self.read_ahead.clear();
            } else if !cells.as_ref().is_ok_and(|cells| nonblank_width(cells) == 0) {
                self.read_ahead.push_back((*line, cells));
            }
        }
        Ok(())
    }

    fn job_from_row(&self, cells: &[String]) -> Result<JobOptions, String> {
        let (count, wanted) = (cells.len(), self.names.len());
        if count != wanted {
            let advice = if count > wanted {
                "use double quotes around a cell that contains the separator"
            } else {
                "complete the row, or remove it"
            };
            return Err(format!(
                "the row has {count} cells, but the header has {wanted}: {advice}"
            ));
        }
        if count > 1 && cells.iter().map(|cell| cell.trim()).eq(&self.names) {
            return Err("this line repeats the header: remove the line".into());
        }
        let cells: Vec<&str> =
            cells.iter().map(|cell| if self.is_padded { cell.trim() } else { cell }).collect();
        self.template.options_from_cells(&cells)
    }
}

fn trim_cells(cells: &[String]) -> Vec<String> {
    cells.iter().map(|cell| cell.trim().to_owned()).collect()
}

/// Counts the cells that could be column names.
fn count_possible_column_names(cells: &[String]) -> usize {
    cells.iter().filter(|cell| cell.contains(char::is_alphabetic)).count()
}

/// Counts the cells up to the last one that is not blank.
fn nonblank_width(cells: &[String]) -> usize {
    cells.iter().rposition(|cell| !cell.trim().is_empty()).map_or(0, |at| at + 1)
}

fn has_space_after_separators(header: &[String]) -> bool {
    let mut later = header.iter().skip(1).filter(|cell| !cell.is_empty()).peekable();
    later.peek().is_some() && later.all(|cell| cell.starts_with(' '))
}

fn unquoted_bytes(line: &str) -> impl Iterator<Item = u8> {
    line.split('"').step_by(2).flat_map(str::bytes)
}

fn detect_separator(header: &str) -> u8 {
    let counts = SEPARATORS.map(|separator| {
        (separator, unquoted_bytes(header).filter(|byte| *byte == separator).count())
    });
    counts
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .max_by_key(|(_, count)| *count)
        .map_or(b',', |(separator, _)| separator)
}

/// Returns the next line. Skips empty lines, code fences and PowerShell's `#TYPE` line.
fn next_nonblank_line(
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

/// Reads a row, which spans several lines while a quote is open.
fn read_row(
    parser: &mut Reader,
    mut written: String,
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
