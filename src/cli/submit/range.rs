//! Parses the indexes of `--array`.

use std::collections::BTreeSet;

use crate::jobs::dependencies::array::ELEMENTS_MAX;

/// Parses a list such as `1-100`, `0-90:10` or `1,5,8-10`. A leading zero sets the width.
pub(super) fn parse_indexes(text: &str) -> Result<Vec<String>, String> {
    let (mut indexes, mut seen) = (Vec::new(), BTreeSet::new());
    for part in text.split(',').map(str::trim) {
        let (range, step) = part.split_once(':').unwrap_or((part, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let width = if first.starts_with('0') { first.len() } else { 0 };
        let (first, last, step) = (parse_number(first)?, parse_number(last)?, parse_number(step)?);
        if last < first || step == 0 {
            return Err(format!("`{part}` is empty: ranges count upwards, in steps of at least 1"));
        }
        let later = (last - first) / step;
        if later.saturating_add(indexes.len() as u64) >= u64::from(ELEMENTS_MAX) {
            return Err(too_many_elements_error());
        }
        for index in (0..=later).map(|at| first + at * step) {
            if !seen.insert(index) {
                return Err(format!("index {index} appears twice"));
            }
            indexes.push(format!("{index:0width$}"));
        }
    }
    Ok(indexes)
}

pub(super) fn too_many_elements_error() -> String {
    format!("an array has at most {ELEMENTS_MAX} elements: split it into several")
}

fn parse_number(text: &str) -> Result<u64, String> {
    // The length also bounds the width.
    let is_plain = text.len() <= 20 && text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|_| is_plain);
    number.ok_or_else(|| "expected indexes such as 1-100, 0-90:10 or 1,5,8-10".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_parser_supports_steps_lists_and_zero_padding() {
        assert_eq!(parse_indexes("0-25:10, 7,08-09").unwrap(), ["0", "10", "20", "7", "08", "09"]);
        assert_eq!(parse_indexes(&format!("{0}-{0}", u64::MAX)).unwrap().len(), 1);
        assert_eq!(parse_indexes("1-100000").unwrap().len(), 100_000);
    }

    #[test]
    fn invalid_and_oversized_ranges_are_rejected() {
        let all = format!("0-{}", u64::MAX);
        for text in ["", "3-1", "1-", "-1", "1-5:0", "1-3,2", "1-9%2", "0-100000", "+1", &all] {
            assert!(parse_indexes(text).is_err(), "{text}");
        }
        assert!(parse_indexes("1-100000,0").is_err());
    }
}
