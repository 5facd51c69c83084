//! Jobs as they are submitted, assigned, reported and shown.

pub mod attempt;
pub(crate) mod calls;
#[cfg(feature = "server")]
pub(crate) mod cause;
pub(crate) mod children;
pub(crate) mod correction;
#[cfg(feature = "server")]
pub(crate) mod error_summary;
pub(crate) mod output_event;
pub(crate) mod owners;
pub mod record;
pub mod signals;
pub(crate) mod waiting;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::dependencies::Members;
use crate::jobs::intake::Progress;
#[cfg(feature = "server")]
use crate::jobs::options::Setup;
use crate::jobs::options::{Options, SLOTS_MAX, deserialize_strict_options};
use crate::jobs::output_layout::{Layout, Span, Stream};
use crate::jobs::output_limit::{LAYOUT_BYTES_MAX, format_limit, is_stdout_truncated};
use crate::msgpack::unpack::list;
#[cfg(feature = "server")]
use crate::phrases::EXITED_WITH;
use crate::types::{Fence, JobId, Millis, QueueName, WorkerId};

pub use crate::jobs::output_limit::OUTPUT_BYTES_MAX;
pub use crate::jobs::status::Status;

/// Maximum size of a payload, or of all the words of a command.
pub const BODY_BYTES_MAX: usize = 1 << 20;

pub const COMMAND_WORDS_MAX: usize = 1024;

/// A longer job error is truncated.
pub const ERROR_BYTES_MAX: usize = 1024;

/// The exit code that requests a later retry (`EX_TEMPFAIL` in sysexits.h). The retry does not use
/// up an attempt, so it works even for a job without retries. The usual backoff applies. A job can
/// use this code at most [`crate::jobs::options::RETRIES_MAX`] times.
pub const EXIT_TRY_LATER: i32 = 75;

/// Maximum number of earlier attempts to remember. The oldest is dropped first.
pub const PAST_MAX: usize = 8;

/// A job's command or payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
    /// A program and its arguments, for the built-in workers. The program must not be empty.
    Command(Vec<String>),
    /// Opaque bytes for a custom worker that serves the queue.
    Payload(Bytes),
}

/// The bytes charged for each word of a command, to cover the word's vector element and allocation.
const WORD_BYTES: usize = 56;

impl Body {
    /// Returns the bytes that count against [`BODY_BYTES_MAX`].
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Command(words) => words.iter().map(String::len).sum(),
            Self::Payload(bytes) => bytes.len(),
        }
    }

    /// Returns the approximate size in memory, in bytes. All nodes must enforce their limits
    /// identically, so the result must not depend on the compiler.
    #[must_use]
    pub fn memory(&self) -> usize {
        let words = match self {
            Self::Command(words) => words.len(),
            Self::Payload(_) => 0,
        };
        self.len().saturating_add(words.saturating_mul(WORD_BYTES))
    }

    /// Returns whether the body is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns an error message if these options are not allowed with this body.
    #[must_use]
    pub fn misfit(&self, options: &Options) -> Option<String> {
        match self {
            Self::Command(_) => None,
            Self::Payload(_) => options.setup.as_ref()?.payload_fault(),
        }
    }

    /// Returns an error message if the body is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        match self {
            Self::Command(words) => match words.first() {
                None => Some("an empty command is not allowed: name a program".into()),
                Some(program) if program.is_empty() => {
                    Some("the program's name is empty: name a program".into())
                }
                Some(_) if words.len() > COMMAND_WORDS_MAX => Some(format!(
                    "the command has {} words; at most {COMMAND_WORDS_MAX} are allowed",
                    words.len()
                )),
                Some(_) if words.iter().any(|word| word.contains('\0')) => {
                    Some("a command cannot contain a zero byte".into())
                }
                Some(_) if self.len() > BODY_BYTES_MAX => Some(format!(
                    "the command has {} bytes; at most {BODY_BYTES_MAX} are allowed",
                    self.len()
                )),
                Some(_) => None,
            },
            Self::Payload(bytes) if bytes.len() > BODY_BYTES_MAX => Some(format!(
                "the payload has {} bytes; at most {BODY_BYTES_MAX} are allowed",
                bytes.len()
            )),
            Self::Payload(_) => None,
        }
    }
}

/// A job to submit. The client generates the id, so that a submit can be retried safely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewJob {
    /// Never reused for another job.
    pub id: JobId,
    #[serde(default)]
    pub queue: QueueName,
    pub body: Body,
    /// `None` means the defaults.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "deserialize_strict_options"
    )]
    pub options: Option<Arc<Options>>,
}

impl NewJob {
    /// Creates a job with default options.
    #[must_use]
    pub fn plain(id: JobId, queue: QueueName, body: Body) -> Self {
        Self { id, queue, body, options: None }
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let options = self.options.as_ref().map_or(0, |options| options.memory());
        size_of::<Self>() + self.body.memory() + options
    }

    /// Returns an error message if the job is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.body.fault().or_else(|| {
            let options = self.options.as_ref()?;
            if options.on_failure.is_some() {
                let advice = "for a job, submit another job with `after` and `after_failed`";
                return Some(format!("only a cron can have `on_failure`: {advice}"));
            }
            let fault = options.fault().or_else(|| options.reserved_cron_option_error());
            fault.or_else(|| self.body.misfit(options)).or_else(|| {
                let id = self.id;
                let is_own = options.after.contains(id);
                let own = is_own.then(|| {
                    format!("job {id} cannot depend on itself: that would create a cycle")
                });
                own.or_else(|| {
                    let is_in = options.batch == Some(id);
                    is_in.then(|| {
                        format!("job {id} cannot be in its own batch: that would create a cycle")
                    })
                })
            })
        })
    }
}

/// The result of an attempt, as its worker reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Whether the attempt succeeded.
    pub completed: bool,
    /// The command's exit code. A payload job has no exit code. A command has none if it was killed
    /// by a signal or never started.
    pub exit_code: Option<i32>,
    /// Stdout and stderr in order of arrival, limited to the job's `keep_output` or else to
    /// [`OUTPUT_BYTES_MAX`] bytes.
    pub output: Bytes,
    /// Whether the output was truncated.
    pub output_cut: bool,
    /// Why the attempt failed; at most [`ERROR_BYTES_MAX`].
    pub error: Option<String>,
    /// Which output bytes are stderr. This field must stay last,
    /// because an empty layout is not serialized.
    #[serde(default, skip_serializing_if = "Layout::is_empty")]
    pub layout: Layout,
}

impl Verdict {
    /// Creates a failure without an exit code or output. A long error is truncated.
    #[must_use]
    pub fn failed(mut error: String) -> Self {
        error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
        Self {
            completed: false,
            exit_code: None,
            output: Bytes::new(),
            output_cut: false,
            error: Some(error),
            layout: Layout::NONE,
        }
    }

    /// Returns whether a job that keeps `limit` bytes can store this output unchanged.
    pub(crate) fn output_fits(&self, limit: usize) -> bool {
        self.output.len() <= limit && self.layout.as_bytes().len() <= LAYOUT_BYTES_MAX
    }

    /// Reduces the output to `limit` bytes. If anything must change, the streams are no longer
    /// interleaved.
    pub(crate) fn truncated_to(self, limit: usize) -> Self {
        if self.output_fits(limit) {
            return self;
        }
        let [stdout, stderr] =
            [Stream::Stdout, Stream::Stderr].map(|stream| self.layout.only(stream, &self.output));
        self.with_stdout_and_stderr_tails(&stdout, &stderr, limit)
    }

    /// Replaces the output with `stdout` followed by `stderr`, keeping the end of each. The result
    /// of a completed attempt has priority. After a failure, stderr gets up to half of the space.
    pub(crate) fn with_stdout_and_stderr_tails(
        self,
        stdout: &Bytes,
        stderr: &Bytes,
        limit: usize,
    ) -> Self {
        let claim = if self.completed { 0 } else { stderr.len().min(limit / 2) };
        let out = stdout.slice(stdout.len().saturating_sub(limit - claim)..);
        let err = stderr.slice(stderr.len().saturating_sub(limit - out.len())..);
        let is_out_cut =
            out.len() < stdout.len() || is_stdout_truncated(self.output_cut, &self.layout);
        let is_err_cut = err.len() < stderr.len() || self.layout.has_gap(Stream::Stderr);
        let output_cut = is_out_cut || is_err_cut;
        if err.is_empty() && !is_err_cut {
            return Self { output: out, output_cut, layout: Layout::NONE, ..self };
        }
        let spans = [
            is_out_cut.then_some((Span::Gap(Stream::Stdout), 0)),
            Some((Span::Printed(Stream::Stdout), out.len())),
            is_err_cut.then_some((Span::Gap(Stream::Stderr), 0)),
            Some((Span::Printed(Stream::Stderr), err.len())),
        ];
        let layout = Layout::new(spans.into_iter().flatten());
        Self { output: [out, err].concat().into(), output_cut, layout, ..self }
    }
}

/// The result of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusUpdate {
    pub job: JobId,
    pub fence: Fence,
    pub verdict: Verdict,
}

/// Returns the error message for an exit code, or `None` if the code means success.
#[cfg(feature = "server")]
pub(crate) fn exit_code_error(code: i32, setup: &Setup) -> Option<String> {
    (!setup.is_ok(code)).then(|| match code {
        0 => format!("{EXITED_WITH}0, which is not among its ok-codes"),
        EXIT_TRY_LATER => format!("asked to be tried again later: {EXITED_WITH}{code}"),
        _ => format!("{EXITED_WITH}{code}"),
    })
}

/// A job's definition and state.
///
/// Releases add fields, so end a literal with `..Default::default()`, and a pattern with `..`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobView {
    /// The job's id.
    pub id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's status.
    pub status: Status,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The current or last worker.
    pub worker: Option<WorkerId>,
    /// The fencing token of the job's last assignment.
    pub fence: Option<Fence>,
    /// See [`Verdict::exit_code`].
    pub exit_code: Option<i32>,
    /// See [`Verdict::output`]. A job that waits for a retry has the output of its failed attempt.
    /// Lists omit or truncate more than [`OUTPUT_BYTES_MAX`] bytes, and set `output_cut`.
    pub output: Bytes,
    /// See [`Verdict::output_cut`].
    pub output_cut: bool,
    /// See [`Verdict::layout`].
    #[serde(default, skip_serializing_if = "Layout::is_empty")]
    pub layout: Layout,
    /// Why it failed or was cancelled.
    pub error: Option<String>,
    /// The log time at which the job was submitted.
    pub created_ms: Millis,
    /// When its last attempt was assigned.
    pub started_ms: Option<Millis>,
    /// When it ended.
    pub finished_ms: Option<Millis>,
    /// The job's options, or `None` for the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<Arc<Options>>,
    /// The time until which a pending job is delayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<Millis>,
    /// The progress report of the most recently started attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The number of prerequisites that a pending job still waits for.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waits_for: u32,
    /// The batch's counts, if this job is a batch callback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Members>,
    /// How often the job was requeued after starting, without losing an attempt.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub interrupted: u32,
    /// Up to [`PAST_MAX`] attempts before the last one, oldest first. Omitted from lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub past: Vec<AttemptView>,
    /// The start of the body, for display. Set only if the list request asked for previews.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<String>,
    /// The command or payload. Omitted from lists.
    pub body: Option<Body>,
    /// Set only if the read asked for it. It is boxed, because lists and waits copy many views.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<Box<record::Record>>,
}

impl JobView {
    /// Returns the job's result, which is its stdout. If the worker did not separate the streams,
    /// the result is all of the output.
    #[must_use]
    pub fn stdout(&self) -> Bytes {
        self.layout.only(Stream::Stdout, &self.output)
    }

    /// Returns the rest of the output: stderr and truncation notices.
    #[must_use]
    pub fn stderr(&self) -> Bytes {
        self.layout.only(Stream::Stderr, &self.output)
    }

    /// Returns whether [`JobView::stdout`] is truncated.
    #[must_use]
    pub fn is_stdout_cut(&self) -> bool {
        is_stdout_truncated(self.output_cut, &self.layout)
    }

    /// Formats how much output the job keeps.
    pub(crate) fn format_output_limit(&self) -> String {
        format_limit(self.options.as_deref().unwrap_or(Options::NONE).output_limit())
    }

    /// Returns the error message to show when [`JobView::is_stdout_cut`] is true.
    pub(crate) fn truncation_message(&self) -> String {
        format!(
            "the result of job {} is truncated: only {} of its output is stored (see keep-output)",
            self.id,
            self.format_output_limit()
        )
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// An earlier attempt of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptView {
    /// Number of the attempt.
    pub attempt: u32,
    /// The worker that ran it.
    pub worker: Option<WorkerId>,
    /// The attempt's fencing token, or 0 if the attempt never started.
    pub fence: Fence,
    /// When it started.
    pub started_ms: Millis,
    /// When it ended.
    pub ended_ms: Millis,
    /// See [`Verdict::exit_code`].
    pub exit_code: Option<i32>,
    /// Why it failed.
    pub error: String,
}

/// What kind of jobs a worker takes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Serves {
    /// The worker runs commands from every queue. Built-in workers do this.
    Commands,
    /// The worker handles payloads from 1 to [`WORKER_QUEUES_MAX`] distinct queues. Custom workers
    /// do this.
    Payloads(Vec<QueueName>),
}

pub const WORKER_QUEUES_MAX: usize = 64;

pub const WORKER_SLOTS_MAX: u32 = SLOTS_MAX;

const _: () = assert!(WORKER_SLOTS_MAX as usize <= crate::jobs::lease::ATTEMPTS_MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;

    /// Returns the lengths of the streams, and whether stdout is cut.
    fn truncated_lengths(completed: bool, stdout: usize, stderr: usize) -> (usize, usize, bool) {
        let verdict = Verdict { completed, ..Verdict::failed(String::new()) };
        let Verdict { output, output_cut, layout, .. } = verdict.with_stdout_and_stderr_tails(
            &vec![1; stdout].into(),
            &vec![2; stderr].into(),
            1024,
        );
        assert!(layout.fits(output.len()));
        assert_eq!(output_cut, stdout + stderr > 1024);
        let len = |stream| layout.only(stream, &output).len();
        (len(Stream::Stdout), len(Stream::Stderr), is_stdout_truncated(output_cut, &layout))
    }

    #[test]
    fn truncation_prefers_stdout_on_success_and_keeps_stderr_on_failure() {
        assert_eq!(truncated_lengths(true, 1000, 24), (1000, 24, false));
        assert_eq!(truncated_lengths(true, 1024, 500), (1024, 0, false));
        assert_eq!(truncated_lengths(true, 1025, 500), (1024, 0, true));
        assert_eq!(truncated_lengths(true, 1025, 0), (1024, 0, true));
        assert_eq!(truncated_lengths(false, 1024, 900), (512, 512, true));
        assert_eq!(truncated_lengths(false, 0, 2000), (0, 1024, false));
    }

    #[test]
    fn finely_interleaved_streams_are_separated_without_loss() {
        let spans =
            [Stream::Stdout, Stream::Stderr].map(|it| (Span::Printed(it), 1)).repeat(50_000);
        let verdict = Verdict {
            output: b"oe".repeat(50_000).into(),
            layout: Layout::new(spans),
            ..Verdict::failed(String::new())
        };
        let fitted = verdict.truncated_to(KEEP_OUTPUT_BYTES_MAX);
        assert!(fitted.output_fits(KEEP_OUTPUT_BYTES_MAX) && !fitted.output_cut);
        assert_eq!(fitted.layout.only(Stream::Stdout, &fitted.output), b"o".repeat(50_000));
    }
}
