//! Splits a JSON batch into objects: one per line, spread over lines, or in an array.

use std::io::Read;

use crate::cli::support::text_stream::{BYTE_ORDER_MARK, TextStream};
use crate::format::job_options::JobOptions;
use crate::format::new_job;

/// The reader's state between objects. The reader only finds the boundaries of objects, and
/// `serde_json` parses them.
#[derive(Debug, Default)]
pub(in crate::cli) struct JsonJobReader {
    /// The number of objects started in the current array, or `None` outside an array.
    in_array: Option<u64>,
    taken: String,
}

impl JsonJobReader {
    pub(in crate::cli) fn next_job(
        &mut self,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Option<JobOptions>, String> {
        // The size limit also applies to the bytes between two objects on one line, so collect
        // those bytes too.
        self.taken.clear();
        loop {
            *line = text.line_number();
            match (text.peek()?, self.in_array) {
                (None, None) => return Ok(None),
                (None, Some(_)) => {
                    return Err("the array has no closing `]`: is the file cut short?".into());
                }
                (Some('{'), _) => return self.read_object(text, *line).map(Some),
                (Some('['), None) => self.in_array = Some(0),
                (Some(']'), Some(_)) => self.in_array = None,
                (Some('\n'), _) => self.taken.clear(),
                (Some(' ' | '\t' | '\x0c' | ',' | BYTE_ORDER_MARK), _) => {}
                (Some(_), _) => {
                    let rest = text.read_line()?.unwrap_or_default();
                    let is_fence = rest.starts_with("```") && !rest.contains('{');
                    if is_fence || rest.starts_with('#') || rest.starts_with("//") {
                        continue;
                    }
                    self.in_array = self.in_array.map(|count| count + 1);
                    return Err(NO_OBJECT.into());
                }
            }
            text.take_until_inclusive(&mut self.taken, |_| true)?;
        }
    }

    /// Describes the job's position in its array. A line number is not enough, because all jobs may
    /// be on one line.
    pub(in crate::cli) fn describe_position(&self) -> String {
        self.in_array
            .filter(|count| *count > 0)
            .map(|count| format!(", job {count}"))
            .unwrap_or_default()
    }

    fn read_object(
        &mut self,
        text: &mut TextStream<impl Read>,
        line: u64,
    ) -> Result<JobOptions, String> {
        self.in_array = self.in_array.map(|count| count + 1);
        self.taken.clear();
        let (mut depth, mut in_text, mut is_escaped) = (0_usize, false, false);
        // Accept a trailing comma, which is often left when the last key is deleted by hand.
        let (mut at, mut comma, mut spare_commas) = (0, None, Vec::new());
        let result = text.take_until_inclusive(&mut self.taken, |sign| {
            if !in_text && !sign.is_ascii_whitespace() {
                spare_commas.extend(comma.filter(|_| matches!(sign, '}' | ']')));
                comma = (sign == ',').then_some(at);
            }
            at += sign.len_utf8();
            match sign {
                '\n' if in_text => return true,
                _ if is_escaped => is_escaped = false,
                '\\' if in_text => is_escaped = true,
                '"' => in_text = !in_text,
                '{' if !in_text => depth += 1,
                '}' if !in_text => depth -= 1,
                _ => {}
            }
            depth == 0
        });
        let is_spread = text.line_number() > line && text.text_fault().is_none();
        result.map_err(|why| {
            if is_spread { format!("{why}: is its closing brace missing?") } else { why }
        })?;
        for at in spare_commas {
            self.taken.replace_range(at..=at, " ");
        }
        parse_job_object(self.taken.trim_ascii_end(), line)
    }
}

const NO_OBJECT: &str = "expected an object in braces\n\
    For shell commands:  raftq submit --lines FILE\n\
    For a table:         raftq submit --csv FILE -- ./program {column}";

/// Parses one object that starts on `line`.
pub(in crate::cli) fn parse_job_object(text: &str, line: u64) -> Result<JobOptions, String> {
    if !text.starts_with('{') {
        return Err(NO_OBJECT.into());
    }
    new_job::read_from_line(text.as_bytes(), line)
}
