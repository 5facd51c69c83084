//! Converts files from editors, spreadsheets and shells to UTF-8 with LF line endings.

use crate::phrases::{LOOKS_LIKE_UTF16, NOT_UTF8, ZERO_BYTE};

/// The byte order mark.
const BOM: char = '\u{feff}';

/// Decodes UTF-8, or UTF-16 with a byte order mark, and converts line endings to LF. A byte order
/// mark is removed from the start of every line, because files joined with `cat` keep their marks.
///
/// Other encodings are rejected, because they cannot be told apart reliably.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(format!("it is UTF-32: {}", utf8_conversion_hint("UTF-32")));
        }
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes)?,
        [1..=255, 0, 1..=255, 0, ..] => {
            return Err(format!("it {LOOKS_LIKE_UTF16}: {}", utf8_conversion_hint("UTF-16LE")));
        }
        [0, 1..=255, 0, 1..=255, ..] => {
            return Err(format!("it {LOOKS_LIKE_UTF16}: {}", utf8_conversion_hint("UTF-16BE")));
        }
        _ => decode_utf8(bytes)?.to_owned(),
    };
    if let Some((before, _)) = text.split_once('\0') {
        return Err(format!("it is not text: line {} has a {ZERO_BYTE}", last_line_number(before)));
    }
    Ok(normalize_newlines(&text)
        .split_inclusive('\n')
        .map(|line| line.trim_start_matches(BOM))
        .collect())
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, String> {
    match bytes.utf8_chunks().next() {
        None => Ok(""),
        Some(chunk) if chunk.invalid().is_empty() => Ok(chunk.valid()),
        Some(chunk) => Err(format!(
            "line {} is {NOT_UTF8}: {} (if that is its encoding)",
            last_line_number(chunk.valid()),
            utf8_conversion_hint("WINDOWS-1252")
        )),
    }
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok()
        .filter(|_| rest.is_empty())
        .ok_or_else(|| "it is UTF-16 with an incomplete character: save it again".into())
}

fn utf8_conversion_hint(encoding: &str) -> String {
    format!("save it as UTF-8, or convert it with `iconv -f {encoding} -t UTF-8`")
}

fn normalize_newlines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// The number of the line on which `text` ends.
fn last_line_number(text: &str) -> usize {
    normalize_newlines(text).matches('\n').count() + 1
}
