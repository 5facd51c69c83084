//! Reads the lines of a file or pipe, which may be huge or endless.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use crate::jobs::job::BODY_BYTES_MAX;
use crate::text::{Decoder, TextFault};

/// Maximum line length. The limit allows for the largest payload with every byte escaped
/// (`\u0000`), plus the rest of the line.
pub const LINE_BYTES_MAX: usize = 6 * BODY_BYTES_MAX + (64 << 10);

/// Bytes per read.
const CHUNK_BYTES: usize = 64 << 10;

/// Files that were joined with `cat` keep their marks, at the start of a line.
pub(in crate::cli) const BYTE_ORDER_MARK: char = '\u{feff}';

/// A text stream that converts all line endings to LF. Errors are messages for the user.
pub(in crate::cli) struct TextStream<R> {
    source: BufReader<R>,
    decoder: Decoder,
    chunk: String,
    /// Bytes of `chunk` already consumed.
    consumed: usize,
    line_number: u64,
    /// What follows `chunk`, if the text does not go on.
    end: Option<Result<(), TextFault>>,
    fault: Option<TextFault>,
    has_io_error: bool,
    /// The last chunk ended in a CR, so a following LF belongs to the same line ending.
    is_after_cr: bool,
}

impl<R: Read> TextStream<R> {
    pub(in crate::cli) fn new(source: R) -> Self {
        Self {
            source: BufReader::with_capacity(CHUNK_BYTES, source),
            decoder: Decoder::default(),
            chunk: String::new(),
            consumed: 0,
            line_number: 1,
            end: None,
            fault: None,
            has_io_error: false,
            is_after_cr: false,
        }
    }

    /// Returns the number of the line that the next character is on.
    pub(in crate::cli) fn line_number(&self) -> u64 {
        self.line_number
    }

    pub(in crate::cli) fn peek(&mut self) -> Result<Option<char>, String> {
        while self.consumed == self.chunk.len() {
            match self.end {
                None => self.refill_chunk()?,
                Some(Ok(())) => break,
                Some(Err(fault)) => return Err(format!("it {}", self.fault.insert(fault))),
            }
        }
        Ok(self.chunk.get(self.consumed..).and_then(|rest| rest.chars().next()))
    }

    /// Consumes characters until `is_last` returns true or the input ends. The matching character
    /// is included. Fails once `into` exceeds [`LINE_BYTES_MAX`].
    pub(in crate::cli) fn take_until_inclusive(
        &mut self,
        into: &mut String,
        mut is_last: impl FnMut(char) -> bool,
    ) -> Result<(), String> {
        while self.peek()?.is_some() {
            let rest = self.chunk.get(self.consumed..).unwrap_or_default();
            let last = rest.char_indices().find(|(_, sign)| {
                self.line_number += u64::from(*sign == '\n');
                is_last(*sign)
            });
            let part = last.and_then(|(at, sign)| rest.get(..at + sign.len_utf8())).unwrap_or(rest);
            into.push_str(part);
            self.consumed += part.len();
            check_line_length(into.len())?;
            if last.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the next line without its line ending.
    pub(in crate::cli) fn read_line(&mut self) -> Result<Option<String>, String> {
        let mut text = String::new();
        self.take_until_inclusive(&mut text, |sign| sign == '\n')?;
        let line = text.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches('\n');
        Ok((!text.is_empty()).then(|| line.to_owned()))
    }

    /// Returns why the last read failed, if the input is not text at the current line.
    pub(in crate::cli) fn text_fault(&self) -> Option<TextFault> {
        self.fault
    }

    pub(in crate::cli) fn has_io_error(&self) -> bool {
        self.has_io_error
    }

    fn record_io_error(&mut self, error: &io::Error) -> String {
        self.has_io_error = true;
        format!("cannot read it: {error}")
    }

    fn refill_chunk(&mut self) -> Result<(), String> {
        self.chunk.clear();
        self.consumed = 0;
        let bytes = match self.source.fill_buf() {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            Err(error) => return Err(self.record_io_error(&error)),
        };
        let count = bytes.len();
        let decoded = self.decoder.append(bytes, count == 0, &mut self.chunk);
        self.source.consume(count);
        self.end = (count == 0 || decoded.is_err()).then_some(decoded);
        if !self.chunk.is_empty() {
            self.consumed = usize::from(self.is_after_cr && self.chunk.starts_with('\n'));
            self.is_after_cr = self.chunk.ends_with('\r');
        }
        if self.chunk.contains('\r') {
            self.chunk = self.chunk.replace("\r\n", "\n").replace('\r', "\n");
        }
        Ok(())
    }
}

/// Decodes a whole file. A last line without its ending stays so, because it may have been cut
/// short. An error names the line.
pub fn decode_lines(bytes: &[u8]) -> Result<String, String> {
    let (mut stream, mut text) = (TextStream::new(bytes), String::new());
    let result = stream.take_until_inclusive(&mut text, |_| false);
    result.map_err(|why| format!("line {}: {why}", stream.line_number()))?;
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect())
}

/// Rejects a line or multi-line item longer than [`LINE_BYTES_MAX`].
pub(in crate::cli) fn check_line_length(bytes: usize) -> Result<(), String> {
    if bytes > LINE_BYTES_MAX { Err(format!("longer than {LINE_BYTES_MAX} bytes")) } else { Ok(()) }
}
