//! The lines of a batch: a job each, read and checked in bounded memory.

use std::io::{BufRead, Read};

use crate::cli::exit::{Exit, Failure};
use crate::cli::resolve::resolve;
use crate::cli::session::Session;
use crate::forms::job_options::JobOptions;
use crate::forms::new_job;
use crate::jobs::job::{BODY_BYTES_MAX, NewJob};
use crate::types::QueueName;

/// Bytes of one line, at most: a payload at its limit with each byte escaped (`\u0000`), and room
/// for the rest. A longer line is malformed.
pub const LINE_BYTES_MAX: usize = 6 * BODY_BYTES_MAX + (64 << 10);

/// What lines that do not say otherwise get.
#[derive(Clone, Debug, Default)]
pub struct Defaults {
    /// Their queue.
    pub queue: QueueName,
    /// What they ask for.
    pub options: JobOptions,
}

/// A job of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The number of its line, from 1.
    pub line: u64,
    /// The job.
    pub job: NewJob,
    /// Whether its line asks to wait for its end.
    pub wait: bool,
}

/// Parses one line. An empty line is no job.
///
/// # Errors
/// What is wrong with it, for the user.
pub fn parse_line(number: u64, text: &[u8], defaults: &Defaults) -> Result<Option<Item>, String> {
    let text = text.trim_ascii();
    if text.is_empty() {
        return Ok(None);
    }
    if let Some(fault) = form_fault(text) {
        return Err(fault.into());
    }
    let asked = resolve(new_job::read(text)?, false)?;
    let wait = asked.wait;
    let id = asked.id.unwrap_or_else(Session::new_id);
    let job = new_job::job(asked, id, &defaults.queue, &defaults.options)?;
    Ok(Some(Item { line: number, job, wait }))
}

/// Says what is wrong with a file that is no list of JSON lines at all, and how to make it one.
fn form_fault(text: &[u8]) -> Option<&'static str> {
    let forms: [(&[u8], &str); 4] = [
        (
            b"\xef\xbb\xbf",
            "a UTF-8 byte order mark (BOM) stands before the job: save the file without one, or \
             take it away: tail -c +4 FILE",
        ),
        (b"\xff\xfe", "this is UTF-16: save the file as UTF-8 without a byte order mark"),
        (b"\xfe\xff", "this is UTF-16: save the file as UTF-8 without a byte order mark"),
        (
            b"[",
            "a JSON array begins here: write an object a line, with no brackets around them and no \
             commas between them: jq -c '.[]' FILE",
        ),
    ];
    forms.into_iter().find_map(|(start, fault)| text.starts_with(start).then_some(fault))
}

/// Reads items line by line, in bounded memory.
pub struct Items<'a, R> {
    source: R,
    defaults: &'a Defaults,
    line: u64,
    buffer: Vec<u8>,
}

impl<'a, R: BufRead> Items<'a, R> {
    /// Starts at the first line of a source.
    pub fn new(source: R, defaults: &'a Defaults) -> Self {
        Self { source, defaults, line: 0, buffer: Vec::new() }
    }

    /// Returns the next job; `None` at the end.
    ///
    /// # Errors
    /// A [`Failure`] that names the line.
    pub fn next_item(&mut self) -> Result<Option<Item>, Failure> {
        loop {
            self.buffer.clear();
            self.line += 1;
            let limit = u64::try_from(LINE_BYTES_MAX).unwrap_or(u64::MAX).saturating_add(1);
            let read = (&mut self.source).take(limit).read_until(b'\n', &mut self.buffer).map_err(
                |error| Failure::new(Exit::Failure, format!("cannot read the batch: {error}")),
            )?;
            if read == 0 {
                return Ok(None);
            }
            if self.buffer.len() > LINE_BYTES_MAX {
                return Err(malformed(self.line, &format!("longer than {LINE_BYTES_MAX} bytes")));
            }
            let parsed = parse_line(self.line, &self.buffer, self.defaults);
            if let Some(item) = parsed.map_err(|why| malformed(self.line, &why))? {
                return Ok(Some(item));
            }
        }
    }
}

fn malformed(line: u64, why: &str) -> Failure {
    Failure::usage(format!("line {line} of the batch: {why}; nothing was submitted"))
        .hint(r#"A line is {"command":["echo","hello"]} or {"queue":"mail","payload":"text"}."#)
}
