//! Cleans up terminal output: redrawn lines, colours and other control sequences.

use std::ops::Range;

const ESCAPE: char = '\u{1b}';
const BELL: char = '\u{7}';

const RESET: &str = "\u{1b}[0m";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Colours {
    /// Colours are kept, and reset at the end of each line.
    Kept,
    Dropped,
}

/// Returns whether a character can move the cursor, break a line or reorder the text around it.
pub(crate) fn is_control_or_bidi_char(c: char) -> bool {
    // Unicode's property `Bidi_Control`, and the line and paragraph separators.
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces the control characters other than tabs and newlines with `?`.
pub(crate) fn replace_control_chars(text: &str) -> String {
    text.replace(|c| is_control_or_bidi_char(c) && !matches!(c, '\t' | '\n'), "?")
}

/// Removes the text that carriage returns overwrite, and returns the rest of each line. A carriage
/// return with no text after it, as in CRLF, overwrites nothing.
pub fn surviving(bytes: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    bytes.split_inclusive(|byte| *byte == b'\n').map(move |line| {
        end += line.len();
        let mut start = end;
        for drawn in line.split_inclusive(|byte| *byte == b'\r').rev() {
            start -= drawn.len();
            if has_text_before_line_end(drawn) {
                break;
            }
        }
        start..end
    })
}

/// Returns the text that a terminal would display after printing this output. The result cannot
/// move the cursor, because control sequences are removed. Tabs and newlines are kept, and other
/// control characters become `?`.
#[must_use]
pub fn readable(bytes: &[u8], colours: Colours) -> String {
    let mut text = String::with_capacity(bytes.len());
    for line in surviving(bytes).filter_map(|range| bytes.get(range)) {
        let line = String::from_utf8_lossy(line);
        let (mut rest, mut is_coloured) = (&*line, false);
        while let Some(first) = rest.chars().next() {
            let len = control_sequence_len(rest.as_bytes());
            let Some((taken, later)) = rest.split_at_checked(len.unwrap_or(first.len_utf8()))
            else {
                break;
            };
            rest = later;
            match first {
                ESCAPE if colours == Colours::Kept && is_colour_sequence(taken) => {
                    is_coloured = true;
                    text.push_str(taken);
                }
                ESCAPE if len.is_some() => {}
                BELL | '\r' | '\n' => {}
                other if is_control_or_bidi_char(other) && other != '\t' => text.push('?'),
                other => text.push(other),
            }
        }
        text.extend(is_coloured.then_some(RESET));
        text.extend(line.ends_with('\n').then_some('\n'));
    }
    text
}

/// Returns whether any text precedes the next carriage return or newline. Control sequences do not
/// count as text.
fn has_text_before_line_end(mut drawn: &[u8]) -> bool {
    while let Some(rest) = control_sequence_len(drawn).and_then(|len| drawn.get(len..)) {
        drawn = rest;
    }
    !matches!(drawn, [] | [b'\r' | b'\n', ..])
}

/// Returns the length of a complete control sequence at the start of `bytes` (ECMA-48 §5.4, §5.6).
fn control_sequence_len(bytes: &[u8]) -> Option<usize> {
    match bytes {
        [0x1b, b'[', rest @ ..] => {
            let last = rest.iter().position(|byte| !(0x20..=0x3f).contains(byte))?;
            matches!(rest.get(last), Some(0x40..=0x7e)).then_some(last + 3)
        }
        // This sequence sets a title or a link. It ends with a bell or a string terminator.
        [0x1b, b']', rest @ ..] => {
            let end = rest.iter().position(u8::is_ascii_control)?;
            match rest.get(end..)? {
                [0x07, ..] => Some(end + 3),
                [0x1b, b'\\', ..] => Some(end + 4),
                _ => None,
            }
        }
        // A character set selection, which `tput sgr0` prints.
        [0x1b, b'(' | b')', 0x30..=0x7e, ..] => Some(3),
        _ => None,
    }
}

fn is_colour_sequence(sequence: &str) -> bool {
    let numbers = sequence.strip_prefix("\u{1b}[").and_then(|rest| rest.strip_suffix('m'));
    numbers.is_some_and(|it| it.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b';' | b':')))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn plain(text: &str) -> String {
        readable(text.as_bytes(), Colours::Dropped)
    }

    #[test]
    fn carriage_return_overwrites_only_when_text_follows() {
        assert_eq!(plain("a\n10%\r20%\r"), "a\n20%");
        assert_eq!(plain("a\r\nb\r\r\nc\r\x1b[0m\n"), "a\nb\nc\n");
        assert_eq!(plain("10%\r\x1b[Kdone\n"), "done\n");
    }

    #[test]
    fn escape_sequences_are_stripped_except_optional_colours() {
        let text = "\x1b[1;31mred\x1b(B\x1b[2J\x1b[>4;2m\x1b]0;title\x07\n\x1b]8;;é\x1b\\link\x1bc";
        assert_eq!(plain(text), "red\nlink?c");
        assert_eq!(readable(text.as_bytes(), Colours::Kept), "\x1b[1;31mred\x1b[0m\nlink?c");
        assert_eq!(readable(b"\xff<b>\x1b[38;", Colours::Kept), "\u{fffd}<b>?[38;");
    }

    proptest! {
        #[test]
        fn control_characters_are_always_removed(text in "[\\x1b\\x07\\x08\\u{9b}\\[\\]\\r\\n0;mJé]{0,40}") {
            prop_assert!(plain(&text).chars().all(|c| c == '\n' || !c.is_control()));
        }
    }
}
