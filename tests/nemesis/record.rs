//! Records the responses to clients, as a history for the checks and as samples for the charts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use raftq::client::error::Error;
use raftq::jobs::job::{JobView, Status};
use raftq::sim::history::Record as Line;
use raftq::sim::history::job_model::{Op, Seen};
use raftq::types::JobId;

/// The prefix of a handler's deliberate error. Any other error comes from the queue itself.
pub const FAILED_ON_PURPOSE: &str = "on purpose";

/// The outcome of an operation, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Acknowledged,
    /// The client knows that the operation had no effect.
    Refused,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// One operation, for the charts.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// When the operation finished.
    pub at_us: u64,
    pub took_us: u64,
    pub class: Class,
}

/// What is known about a job apart from its operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobInfo {
    /// Whether a submit of the job was acknowledged.
    pub acknowledged: bool,
    /// Whether the job is a command for the built-in workers.
    pub is_command: bool,
}

#[derive(Debug, Default)]
struct RecordState {
    lines: Vec<Line>,
    tickets: BTreeMap<JobId, JobInfo>,
    samples: Vec<Sample>,
    errors: BTreeMap<String, u64>,
}

#[derive(Debug)]
pub struct Record {
    began: Instant,
    books: Mutex<RecordState>,
    file: Mutex<BufWriter<File>>,
}

impl Record {
    /// Starts a history in the file at `path`.
    pub fn new(path: &Path, began: Instant) -> Result<Self, String> {
        let file = File::create(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self { began, books: Mutex::default(), file: Mutex::new(BufWriter::new(file)) })
    }

    /// Returns the microseconds since the run started.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn books(&self) -> MutexGuard<'_, RecordState> {
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an operation. An operation without a return time has an unknown outcome.
    pub fn operation(
        &self,
        client: u64,
        job: JobId,
        invoked_us: u64,
        returned_us: Option<u64>,
        op: Op,
    ) {
        let line = Line { client, job, invoked_us, returned_us, op };
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = writeln!(file, "{}", line.to_line()) {
            eprintln!("nemesis: the history cannot be written: {error}");
        }
        drop(file);
        self.books().lines.push(line);
    }

    pub fn sample(&self, call_us: u64, class: Class) {
        let at_us = self.now_us();
        let sample = Sample { at_us, took_us: at_us.saturating_sub(call_us), class };
        self.books().samples.push(sample);
    }

    /// Counts an error, and classifies it for the charts.
    pub fn error(&self, error: &Error) -> Class {
        let word = match error {
            Error::Refused { refusal, .. } => refusal.code.as_str(),
            Error::Unreachable(_) => "unreachable",
            Error::NoLeader(_) => "no leader",
            Error::Unknown(_) => "unknown",
            Error::Timeout(_) => "timeout",
            _ => "invalid",
        };
        *self.books().errors.entry(word.into()).or_default() += 1;
        if error.is_definite() { Class::Refused } else { Class::Unknown }
    }

    pub fn submitted(&self, job: JobId, is_command: bool, acknowledged: bool) {
        let mut books = self.books();
        let ticket = books.tickets.entry(job).or_default();
        ticket.is_command |= is_command;
        ticket.acknowledged |= acknowledged;
    }

    /// Returns every job that was ever submitted.
    pub fn tickets(&self) -> BTreeMap<JobId, JobInfo> {
        self.books().tickets.clone()
    }

    pub fn lines(&self) -> Vec<Line> {
        self.books().lines.clone()
    }

    pub fn samples(&self) -> Vec<Sample> {
        self.books().samples.clone()
    }

    /// Returns the count of each error.
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.books().errors.clone()
    }

    pub fn flush(&self) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = file.flush() {
            eprintln!("nemesis: the history cannot be written: {error}");
        }
    }
}

/// Returns the hash that represents an exit code and output in the history, or 0 if there are none.
pub fn result_of(exit_code: Option<i32>, output: &[u8], error: Option<&str>) -> u64 {
    let on_purpose = error.filter(|error| error.starts_with(FAILED_ON_PURPOSE));
    if exit_code.is_none() && output.is_empty() && on_purpose.is_none() {
        return 0;
    }
    let text = format!("{exit_code:?} {on_purpose:?} ");
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(text.as_bytes());
    hasher.update(output);
    // Include the length, because the checksum has only 32 bits. The result is never 0.
    u64::from(hasher.finalize()) | (1 + u64::try_from(output.len()).unwrap_or_default()) << 32
}

/// Converts a job to its form in the history.
pub fn seen(view: &JobView) -> Seen {
    // The partial output of a cancelled job is not a result.
    let result = match view.status {
        Status::Completed | Status::Failed => {
            result_of(view.exit_code, &view.output, view.error.as_deref())
        }
        Status::Pending | Status::Running | Status::Cancelled => 0,
    };
    Seen {
        status: view.status,
        attempt: view.attempt,
        fence: view.fence.map_or(0, |fence| fence.0),
        result,
    }
}

/// Returns the hash that represents a job's content.
pub fn content_of(bytes: &[u8]) -> u64 {
    u64::from(crc32fast::hash(bytes)) + 1
}
