//! Decodes a file or pipe like [`text_encoding`], but incrementally, because the input may be huge
//! or endless.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use crate::format::text_encoding;
use crate::jobs::job::BODY_BYTES_MAX;
use crate::phrases::{NOT_UTF8, ZERO_BYTE};

/// Maximum line length. The limit allows for the largest payload with every byte escaped
/// (`\u0000`), plus the rest of the line.
pub const LINE_BYTES_MAX: usize = 6 * BODY_BYTES_MAX + (64 << 10);

/// Maximum size of a UTF-16 file, which is converted in memory.
const UTF16_BYTES_MAX: u64 = 256 << 20;

/// Bytes per read.
const CHUNK_BYTES: usize = 64 << 10;

/// A text stream that converts all line endings to LF. Errors are messages for the user.
pub(in crate::cli) struct TextStream<R> {
    source: BufReader<R>,
    chunk: Vec<u8>,
    /// Bytes of `chunk` already consumed.
    consumed: usize,
    line_number: u64,
    has_begun: bool,
    has_ended: bool,
    has_io_error: bool,
    /// The last byte was a CR, so a following LF belongs to the same line ending.
    is_after_cr: bool,
}

impl<R: Read> TextStream<R> {
    pub(in crate::cli) fn new(source: R) -> Self {
        Self {
            source: BufReader::with_capacity(CHUNK_BYTES, source),
            chunk: Vec::new(),
            consumed: 0,
            line_number: 1,
            has_begun: false,
            has_ended: false,
            has_io_error: false,
            is_after_cr: false,
        }
    }

    /// Returns the number of the line that the next byte is on.
    pub(in crate::cli) fn line_number(&self) -> u64 {
        self.line_number
    }

    pub(in crate::cli) fn peek(&mut self) -> Result<Option<u8>, String> {
        while self.consumed == self.chunk.len() && !self.has_ended {
            self.refill_chunk()?;
        }
        Ok(self.chunk.get(self.consumed).copied())
    }

    /// Consumes bytes until `is_last` returns true or the input ends. The matching byte is
    /// included. Fails once `into` exceeds [`LINE_BYTES_MAX`].
    pub(in crate::cli) fn take_until_inclusive(
        &mut self,
        into: &mut Vec<u8>,
        mut is_last: impl FnMut(u8) -> bool,
    ) -> Result<(), String> {
        while self.peek()?.is_some() {
            let rest = self.chunk.get(self.consumed..).unwrap_or_default();
            let last = rest.iter().position(|byte| {
                self.line_number += u64::from(*byte == b'\n');
                is_last(*byte)
            });
            let part = last.and_then(|last| rest.get(..=last)).unwrap_or(rest);
            into.extend_from_slice(part);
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
        let mut bytes = Vec::new();
        self.take_until_inclusive(&mut bytes, |byte| matches!(byte, b'\n' | 0))?;
        let line = validate_text(&bytes)?.trim_start_matches('\u{feff}').trim_end_matches('\n');
        Ok((!bytes.is_empty()).then(|| line.to_owned()))
    }

    /// Returns whether an I/O error occurred, as opposed to invalid text.
    pub(in crate::cli) fn has_io_error(&self) -> bool {
        self.has_io_error
    }

    fn record_io_error(&mut self, error: &io::Error) -> String {
        self.has_io_error = true;
        format!("cannot read it: {error}")
    }

    fn refill_chunk(&mut self) -> Result<(), String> {
        self.consumed = 0;
        if std::mem::replace(&mut self.has_begun, true) {
            self.chunk.clear();
            match self.source.fill_buf() {
                Ok(bytes) => {
                    self.chunk.extend_from_slice(bytes);
                    self.source.consume(self.chunk.len());
                    self.has_ended = self.chunk.is_empty();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.record_io_error(&error)),
            }
        } else {
            self.detect_and_convert_encoding()?;
        }
        if self.is_after_cr || self.chunk.contains(&b'\r') {
            self.chunk.retain_mut(|byte| {
                let is_second_half =
                    std::mem::replace(&mut self.is_after_cr, *byte == b'\r') && *byte == b'\n';
                if self.is_after_cr {
                    *byte = b'\n';
                }
                !is_second_half
            });
        }
        Ok(())
    }

    /// Detects the encoding from the first bytes.
    fn detect_and_convert_encoding(&mut self) -> Result<(), String> {
        self.read_more(4)?;
        match self.chunk.as_slice() {
            b"PK\x03\x04" | b"\xd0\xcf\x11\xe0" => {
                return Err(
                    "this is a workbook or an archive: save the sheet as \"CSV UTF-8\"".into()
                );
            }
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                self.read_more(UTF16_BYTES_MAX)?;
                if !self.has_ended {
                    return Err(
                        "the UTF-16 input is too large: convert it with `iconv -f UTF-16 -t \
                         UTF-8`"
                            .into(),
                    );
                }
            }
            start if start.contains(&0) => {}
            _ => return Ok(()),
        }
        self.chunk = text_encoding::decode(&self.chunk)?.into_bytes();
        Ok(())
    }

    fn read_more(&mut self, bytes_max: u64) -> Result<(), String> {
        let read = self.source.by_ref().take(bytes_max).read_to_end(&mut self.chunk);
        self.has_ended = (read.map_err(|error| self.record_io_error(&error))? as u64) < bytes_max;
        Ok(())
    }
}

/// Rejects a line or multi-line item longer than [`LINE_BYTES_MAX`].
pub(in crate::cli) fn check_line_length(bytes: usize) -> Result<(), String> {
    if bytes > LINE_BYTES_MAX { Err(format!("longer than {LINE_BYTES_MAX} bytes")) } else { Ok(()) }
}

/// Checks that the bytes are valid text. The error explains how to convert the input.
pub(in crate::cli) fn validate_text(bytes: &[u8]) -> Result<&str, String> {
    if bytes.contains(&0) {
        return Err(format!("it is not text: it has a {ZERO_BYTE}"));
    }
    str::from_utf8(bytes).map_err(|_where| {
        format!(
            "it is {NOT_UTF8}: save it as UTF-8, or convert it with `iconv -f WINDOWS-1252 -t \
             UTF-8` (if that is its encoding)"
        )
    })
}
