//! `submit --csv`: each row below the header is a job. A file is rejected if its header or
//! separator is in doubt.

use std::collections::VecDeque;
use std::io::Read;

use crate::cli::submit::csv_cells::{
    are_names, count_possible_column_names, has_row_labels, has_space_after_separators, has_year,
    is_identifier, is_total, is_value,
};
use crate::cli::submit::csv_rows::{
    Row, RowParser, Separator, next_nonblank_line, nonblank_width, separators_in,
};
use crate::cli::submit::template::{Pattern, Template};
use crate::cli::support::text_stream::TextStream;
use crate::format::job_options::JobOptions;

/// Maximum rows above the header (title, date, author). A table with more is rejected.
const TITLE_ROWS_MAX: usize = 10;

pub(in crate::cli) struct CsvJobReader<'a> {
    pattern: Pattern<'a>,
    /// From `--separator`, or from the file's `sep=` line.
    separator: Option<Separator>,
    table: Option<Table>,
}

struct Table {
    parser: RowParser,
    header: Header,
    /// Rows above the header were skipped.
    has_titles: bool,
    /// The header has one cell, and whole rows become payloads. It may then be a title instead.
    may_be_title: bool,
    read_ahead: VecDeque<Row>,
}

struct Header {
    line: u64,
    next_line: u64,
    names: Vec<String>,
    /// The separators outside quotes.
    separators: Vec<Separator>,
    /// The header has spaces around its separators, so cells are trimmed too.
    is_padded: bool,
    template: Template,
}

/// The best row that was not the header, for the error if no row is.
struct Miss {
    line: u64,
    width: usize,
    why: String,
}

impl<'a> CsvJobReader<'a> {
    pub(in crate::cli) fn new(pattern: Pattern<'a>, separator: Option<Separator>) -> Self {
        Self { pattern, separator, table: None }
    }

    pub(in crate::cli) fn next_job(
        &mut self,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Option<JobOptions>, String> {
        if self.table.is_none() {
            self.table = self.find_table(text, line)?;
        }
        let Some(table) = &mut self.table else { return Ok(None) };
        let row = match table.read_ahead.pop_front() {
            None => table.parser.next_row(text, line)?,
            row => row,
        };
        let Some(row) = row else { return Ok(None) };
        if row.cells.as_ref().is_ok_and(|cells| is_total(cells)) && table.read_ahead.is_empty() {
            let Some(next) = table.parser.next_row(text, line)? else {
                *line = row.line;
                return Err("the last row looks like a total: remove it, or move it up if it is \
                    data"
                    .into());
            };
            table.read_ahead.push_back(next);
        }
        *line = row.line;
        table.job_from_row(row).map(Some)
    }

    pub(in crate::cli) fn skipped_title_lines_notice(&self) -> Option<String> {
        let line = self.table.as_ref().filter(|it| it.has_titles)?.header.line;
        Some(format!("line {line} is the header; the lines above it were skipped"))
    }

    fn takes_whole_rows(&self) -> bool {
        self.pattern.0.command.is_none() && self.pattern.0.payload.is_none()
    }

    /// Finds the header: the first row that has every column the job needs. The header must have
    /// more names than any earlier row, so that a data row is not mistaken for it.
    fn find_table(
        &mut self,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Option<Table>, String> {
        let mut miss: Option<Miss> = None;
        for _ in 0..=TITLE_ROWS_MAX {
            let Some(first) = next_nonblank_line(text, line)? else { break };
            if let Some(named) = Separator::from_excel_line(&first) {
                if let Some(other) = self.separator.replace(named).filter(|it| *it != named) {
                    return Err(format!("this line names the separator {named}, not {other}"));
                }
                continue;
            }
            let widest = miss.as_ref().map(|it| it.width);
            let separators = self.separator.map_or_else(|| separators_in(&first), |it| vec![it]);
            let separator = match separators.as_slice() {
                [] => Some(Separator::COMMA),
                [only] => Some(*only),
                // A spreadsheet pads a title with its separator.
                several => several.iter().copied().find(|it| it.ends(&first)),
            };
            let Some(separator) =
                separator.filter(|_| separators.len() < 2 || self.takes_whole_rows())
            else {
                let (width, why) = self.skip_line_with_several_separators(&first, widest)?;
                // Below a row with several names, this one is probably data.
                miss = Some(match miss.filter(|it| it.width > 1 || it.width >= width) {
                    Some(earlier) => earlier,
                    None => Miss { line: *line, width, why },
                });
                continue;
            };
            let mut parser = RowParser::new(separator);
            let row = parser.read_row(*line, first, text);
            let cells = match &row.cells {
                Err(_) if miss.is_some() => continue,
                cells => cells.as_ref()?,
            };
            let width = count_possible_column_names(cells);
            if widest.is_some_and(|widest| width <= widest) {
                continue;
            }
            match Header::new(self.pattern, &row) {
                Ok(header) => {
                    return self.open(parser, header, miss.is_some(), text, line).map(Some);
                }
                // pandas and R leave the column of row labels unnamed. The next row is then data.
                Err(why) if self.takes_whole_rows() && has_row_labels(cells) => return Err(why),
                Err(why) => miss = Some(Miss { line: *line, width, why }),
            }
        }
        let Some(miss) = miss else {
            return text.peek()?.map_or(Ok(None), |_| Err("no header line found".into()));
        };
        *line = miss.line;
        Err(miss.why)
    }

    /// Fails if any of the line's separators would make it the header. Otherwise it is a title or
    /// data, and this returns its number of names and the error for a file without another header.
    fn skip_line_with_several_separators(
        &self,
        line: &str,
        widest: Option<usize>,
    ) -> Result<(usize, String), String> {
        let separators = separators_in(line);
        let why = several_separators_error(&separators);
        let splits: Vec<_> = separators.iter().filter_map(|it| it.split(line)).collect();
        let is_header = |cells: &Vec<String>| {
            widest < Some(count_possible_column_names(cells)) && self.has_columns(cells)
        };
        if splits.iter().any(is_header) {
            return Err(why);
        }
        Ok((splits.iter().map(|it| count_possible_column_names(it)).min().unwrap_or(0), why))
    }

    fn has_columns(&self, cells: &[String]) -> bool {
        Template::new(self.pattern, &trim_cells(cells)).is_ok()
    }

    /// Reads the first rows below a header, and checks the header against them.
    fn open(
        &self,
        mut parser: RowParser,
        header: Header,
        has_titles: bool,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Table, String> {
        let rows = std::iter::from_fn(|| parser.next_row(text, line).transpose());
        let read_ahead = rows.take(2 * TITLE_ROWS_MAX).collect::<Result<_, _>>()?;
        let is_guessed = self.separator.is_none();
        let may_be_title = self.takes_whole_rows() && header.names.len() == 1 && is_guessed;
        let mut table = Table { parser, header, has_titles, may_be_title, read_ahead };
        if self.takes_whole_rows() {
            table.skip_padded_title_rows(self.pattern);
        }
        *line = table.header.line;
        if is_guessed && table.header.separators.len() > 1 {
            return Err(several_separators_error(&table.header.separators));
        }
        let Some(next) = table.read_ahead.front() else { return Ok(table) };
        *line = next.line;
        if table.take_markdown_rule()? {
            table.header.is_padded = true;
        } else if table.has_units_row() {
            return Err(
                "this line looks like the columns' units: remove it, or move it down if it \
                is data"
                    .into(),
            );
        } else if self.has_second_header(&table) {
            let remedy = match table.header.template.has_placeholders() {
                true => "move this row down",
                false => "move this row down, or name the columns in --payload",
            };
            return Err(format!(
                "this line looks like the header, so line {} may be a title: remove the title, or \
                 if there is none, {remedy}",
                table.header.line
            ));
        }
        Ok(table)
    }

    /// Returns whether the row below the header could be the real one.
    fn has_second_header(&self, table: &Table) -> bool {
        let Some(row) = table.read_ahead.front() else { return false };
        let Ok(cells) = &row.cells else { return false };
        let Header { names, template, .. } = &table.header;
        if names.len() > 1 && trim_cells(cells) == *names {
            // `job_from_row` reports a repeated header.
            return false;
        }
        if !template.has_placeholders() {
            return table.looks_like_header_below_title(row, cells);
        }
        let splits =
            separators_in(&row.written).into_iter().filter_map(|it| it.split(&row.written));
        splits.chain([cells.clone()]).any(|cells| are_names(&cells) && self.has_columns(&cells))
    }
}

impl Header {
    fn new(pattern: Pattern<'_>, row: &Row) -> Result<Self, String> {
        let cells = row.cells.as_ref()?;
        let names = trim_cells(cells);
        Ok(Self {
            line: row.line,
            next_line: row.next_line(),
            template: Template::new(pattern, &names)?,
            names,
            separators: separators_in(&row.written),
            is_padded: has_space_after_separators(cells),
        })
    }
}

impl Table {
    /// A header that ends in a separator may be a title, which a spreadsheet pads with empty cells.
    /// If one of the next rows names those columns, that row becomes the header.
    fn skip_padded_title_rows(&mut self, pattern: Pattern<'_>) {
        let mut skipped = 0;
        for (row, count) in self.read_ahead.iter().zip(1..=TITLE_ROWS_MAX) {
            let (names, width) = (&self.header.names, nonblank_width(&self.header.names));
            if let Ok(cells) = &row.cells
                && width < names.len()
                && width < nonblank_width(cells)
                && count_possible_column_names(cells) > count_possible_column_names(names)
                // Below several names, a row that also ends in a separator is more likely data.
                && (width == 1 || nonblank_width(cells) == cells.len())
                && let Ok(header) = Header::new(pattern, row)
            {
                (self.header, self.has_titles, skipped) = (header, true, count);
            }
        }
        self.read_ahead.drain(..skipped);
    }

    /// Removes the rule below a Markdown table's header, and rejects another row of dashes there.
    fn take_markdown_rule(&mut self) -> Result<bool, String> {
        let Some(row) = self.read_ahead.front().filter(|it| it.is_rule()) else { return Ok(false) };
        let has_bars = self.parser.separator() == Separator::BAR;
        // A single dash also stands for a missing value.
        if has_bars && row.cells.iter().flatten().any(|cell| cell.trim() != "-") {
            return Ok(self.read_ahead.pop_front().is_some());
        }
        if has_bars || row.written.contains("--") { Err(RULE.into()) } else { Ok(false) }
    }

    /// Without placeholders, only the look of the rows can tell a title from the header. The second
    /// row must look like names, and something must set it apart from the first or the later ones.
    fn looks_like_header_below_title(&self, row: &Row, cells: &[String]) -> bool {
        let Header { names, is_padded, next_line, .. } = &self.header;
        let (width, third) = (nonblank_width(cells), self.read_ahead.get(1));
        let has_column_of = |kind| (0..width).any(|column| self.has_only(kind, column));
        let signs = [
            names.iter().any(|name| is_value(name) || has_year(name)),
            *is_padded && !has_space_after_separators(cells) && third.is_some(),
            row.line > *next_line && third.is_some_and(|it| it.line == row.next_line()),
            has_column_of(is_value),
            cells.iter().all(|cell| is_identifier(cell))
                && has_column_of(|cell| cell.starts_with(char::is_uppercase)),
        ];
        let signs_min = if names.first().is_some_and(|it| is_identifier(it)) { 2 } else { 1 };
        cells.len() == names.len()
            && width >= nonblank_width(names)
            && are_names(cells)
            && signs.into_iter().filter(|it| *it).count() >= signs_min
    }

    /// Returns whether the first row has empty cells, and otherwise only labels above values.
    fn has_units_row(&self) -> bool {
        let Some(Ok(cells)) = self.read_ahead.front().map(|row| &row.cells) else { return false };
        let filled = || cells.iter().enumerate().filter(|(_, cell)| !cell.trim().is_empty());
        filled().count() < nonblank_width(&self.header.names)
            && filled().all(|(column, cell)| !is_value(cell) && self.has_only(is_value, column))
    }

    /// Checks a column in the rows that have been read ahead, other than the first.
    fn has_only(&self, is_of_kind: fn(&str) -> bool, column: usize) -> bool {
        let rows = self.read_ahead.iter().skip(1).flat_map(|row| &row.cells);
        let cells = rows.filter_map(|cells| cells.get(column));
        let mut cells = cells.filter(|cell| !cell.trim().is_empty()).peekable();
        cells.peek().is_some() && cells.all(|cell| is_of_kind(cell))
    }

    fn job_from_row(&self, row: Row) -> Result<JobOptions, String> {
        if self.may_be_title && !separators_in(&row.written).is_empty() {
            return Err("the header has one column, but this line seems to have several: remove \
                any title above the header, or put this cell in double quotes"
                .into());
        }
        if self.parser.separator() == Separator::BAR && row.is_rule() && row.written.contains("---")
        {
            return Err(RULE.into());
        }
        let (Header { names, is_padded, template, .. }, cells) = (&self.header, row.cells?);
        let (count, wanted) = (cells.len(), names.len());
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
        if count > 1 && cells.iter().map(|cell| cell.trim()).eq(names) {
            return Err("this line repeats the header: remove the line".into());
        }
        let cells: Vec<&str> =
            cells.iter().map(|cell| if *is_padded { cell.trim() } else { cell }).collect();
        template.options_from_cells(&cells)
    }
}

const RULE: &str = "this line looks like a table's rule: remove it, or put its cells in double \
    quotes if it is data";

fn several_separators_error(separators: &[Separator]) -> String {
    let names: Vec<String> = separators.iter().map(Separator::to_string).collect();
    format!(
        "the header has several possible separators ({}): choose one with --separator",
        names.join(" and ")
    )
}

fn trim_cells(cells: &[String]) -> Vec<String> {
    cells.iter().map(|cell| cell.trim().to_owned()).collect()
}
