//! Tells from their look whether the cells of a row are names, values or a total.

use std::collections::BTreeSet;

use crate::cli::submit::csv_rows::nonblank_width;

/// Words that stand for a missing value.
const MISSING: [&str; 8] = ["na", "n/a", "#n/a", "nan", "null", "none", "tbd", "unknown"];

/// The last word of a label such as `Grand Total`.
const TOTAL_LABELS: [&str; 2] = ["total", "totals"];

/// Counts the cells that could be column names.
pub(super) fn count_possible_column_names(cells: &[String]) -> usize {
    cells.iter().filter(|cell| cell.contains(char::is_alphabetic)).count()
}

pub(super) fn has_row_labels(header: &[String]) -> bool {
    let Some((first, rest)) = header.split_first() else { return false };
    first.is_empty() && rest.len() > 1 && nonblank_width(rest) == rest.len() && are_names(rest)
}

/// Returns whether the cells are distinct, and none is a value. Only the last ones may be empty.
pub(super) fn are_names(cells: &[String]) -> bool {
    let mut seen = BTreeSet::new();
    let mut cells = cells.iter().take(nonblank_width(cells)).map(|cell| cell.trim());
    let is_missing = |cell: &str| MISSING.iter().any(|it| it.eq_ignore_ascii_case(cell));
    cells.all(|cell| {
        cell.contains(char::is_alphabetic)
            && !is_value(cell)
            && !is_missing(cell)
            && seen.insert(cell)
    })
}

/// Detects a number, date, address or absolute path.
pub(super) fn is_value(cell: &str) -> bool {
    let cell = cell.trim();
    let is_number = cell.contains(char::is_numeric) && !cell.contains(char::is_alphabetic);
    is_number || cell.find('@') > Some(0) || cell.contains("://") || cell.starts_with('/')
}

/// Detects a name like `user_id`, which does not start a title.
pub(super) fn is_identifier(cell: &str) -> bool {
    cell.chars().all(|sign| sign.is_lowercase() || sign.is_ascii_digit() || sign == '_')
}

pub(super) fn has_year(cell: &str) -> bool {
    let mut words = cell.split(|sign: char| !sign.is_alphanumeric() && sign != '_');
    words.any(|word| word.parse().is_ok_and(|year: u16| (1970..2100).contains(&year)))
}

pub(super) fn has_space_after_separators(header: &[String]) -> bool {
    let mut later = header.iter().skip(1).filter(|cell| !cell.is_empty()).peekable();
    later.peek().is_some() && later.all(|cell| cell.starts_with(' '))
}

/// Detects a label such as `Total`, followed only by numbers and empty cells.
pub(super) fn is_total(cells: &[String]) -> bool {
    let mut cells = cells.iter().map(|cell| cell.trim()).filter(|cell| !cell.is_empty()).peekable();
    let label = cells.next().unwrap_or_default().trim_end_matches(':');
    let last_word = label.rsplit(' ').next().unwrap_or_default();
    TOTAL_LABELS.iter().any(|it| it.eq_ignore_ascii_case(last_word))
        && label.starts_with(char::is_uppercase)
        && cells.peek().is_some()
        && cells.all(is_value)
}
