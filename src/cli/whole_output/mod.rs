//! Prints all of a command's output, even if its record has only a part, or says what is missing.

mod follow;
mod reader;

use std::io::{self, Write};
use std::time::Duration;

use bytes::BytesMut;

pub(super) use follow::Follower;
pub(super) use reader::{AfterChunk, Chunk, OutputCursor};

use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::job_output::{describe_end, print_output};
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::format::display::with_thousands_separators;
use crate::jobs::job::{Body, JobView};
use crate::jobs::output_layout::{Layout, Span, Stream};

/// Maximum output in one JSON object, which is built in memory.
const JSON_BYTES_MAX: usize = 16 << 20;

/// The pause between reads while a finished job's attempt is still stopping.
pub(super) const STOPPING_PAUSE: Duration = Duration::from_millis(50);

/// Why output was not copied to its end.
pub(super) enum CopyError {
    /// A part is unavailable, for this reason.
    Incomplete(String),
    Write(Failure),
}

/// Prints a finished job's stdout and stderr, or one JSON object. If a command's output is
/// incomplete, says why and returns [`Exit::Failure`].
pub(super) fn print_whole_output(job: &JobView, session: &Session, out: &mut Out) -> Outcome {
    let start = job.fence.map(|fence| OutputCursor::at_start(job.id, fence));
    let Some(mut position) = start.filter(|_| job.output_cut && may_be_command_job(job, session))
    else {
        return print_output(job, session.json(), out).map(|()| Exit::Ok);
    };
    let copied = if session.json() {
        fetch_job_with_whole_output(job, position, session)
            .and_then(|job| print_output(&job, true, out).map_err(CopyError::Write))
    } else {
        for_each_output_chunk(job, &mut position, session, |stream, bytes| {
            write_to_stream(stream, bytes, out)
        })
    };
    match copied {
        Ok(()) => out.flush().map(|()| Exit::Ok),
        Err(CopyError::Write(failure)) => {
            let why = format!("its output was not printed: {}", failure.message);
            Err(Failure { message: format!("{}; {why}", describe_end(job)), ..failure })
        }
        Err(CopyError::Incomplete(why)) => {
            if position.offset == 0 {
                print_output(job, session.json(), out)?;
            }
            out.flush()?;
            incomplete_output_error(job, &why, session).report();
            Ok(Exit::Failure)
        }
    }
}

pub(super) fn incomplete_output_error(job: &JobView, why: &str, session: &Session) -> Failure {
    let (id, program) = (job.id, session.program());
    Failure::other(format!("the output of job {id} is incomplete: {why}")).hint(format!(
        "To see what is stored: {program} logs --full {id}. To write to a file: submit --stdout"
    ))
}

/// Returns whether a job may be a command. Only a command has more output than its record.
pub(super) fn may_be_command_job(job: &JobView, session: &Session) -> bool {
    let body = job.body.clone().or_else(|| session.get(job.id).ok()?.body);
    !matches!(body, Some(Body::Payload(_)))
}

/// Returns a finished job as if its record had all of its output.
pub(super) fn fetch_job_with_whole_output(
    job: &JobView,
    mut position: OutputCursor,
    session: &Session,
) -> Result<JobView, CopyError> {
    let (mut output, mut spans) = (BytesMut::new(), Vec::new());
    let copied = for_each_output_chunk(job, &mut position, session, |stream, bytes| {
        if output.len() + bytes.len() > JSON_BYTES_MAX {
            let limit = JSON_BYTES_MAX >> 20;
            return Err(Failure::other(format!("--json prints at most {limit} MiB")));
        }
        output.extend_from_slice(bytes);
        spans.push((Span::Printed(stream), bytes.len()));
        Ok(())
    });
    if let Err(CopyError::Incomplete(why) | CopyError::Write(Failure { message: why, .. })) = copied
    {
        return Err(CopyError::Incomplete(why));
    }
    let (output, layout) = (output.freeze(), Layout::new(spans));
    Ok(JobView { output, layout, output_cut: false, ..job.clone() })
}

/// Passes a finished job's output to `take`, from `position` to its end or its first gap.
pub(super) fn for_each_output_chunk(
    job: &JobView,
    position: &mut OutputCursor,
    session: &Session,
    mut take: impl FnMut(Stream, &[u8]) -> Result<(), Failure>,
) -> Result<(), CopyError> {
    let mixed = || CopyError::Incomplete("its worker did not keep stdout and stderr apart".into());
    let has_stderr = job.layout.has_gap(Stream::Stderr)
        || job.layout.split(&job.output).any(|(span, _)| span == Span::Printed(Stream::Stderr));
    // A file from an earlier release looks as if all of it were stdout.
    let mut lacks_stderr = has_stderr && position.offset == 0;
    loop {
        let piece = position.read_chunk(session).map_err(|it| CopyError::Incomplete(it.message))?;
        if piece.dropped > 0 {
            return Err(CopyError::Incomplete(describe_dropped_bytes(piece.dropped)));
        }
        if has_stderr && piece.layout.is_none() && !piece.bytes.is_empty() {
            return Err(mixed());
        }
        position.advance_past(&piece);
        for (span, bytes) in piece.layout.unwrap_or_default().split(&piece.bytes) {
            lacks_stderr &= span.shown_on() == Stream::Stdout;
            take(span.shown_on(), bytes).map_err(CopyError::Write)?;
        }
        match piece.next {
            AfterChunk::More => {}
            AfterChunk::Later => std::thread::sleep(STOPPING_PAUSE),
            AfterChunk::End => return if lacks_stderr { Err(mixed()) } else { Ok(()) },
            AfterChunk::Unknown => {
                return Err(CopyError::Incomplete("its worker did not report its end".into()));
            }
        }
    }
}

pub(super) fn describe_dropped_bytes(bytes: u64) -> String {
    format!(
        "{} bytes are not stored (see the worker's --output-keep and disk)",
        with_thousands_separators(bytes)
    )
}

/// Writes to this process's stream of the same kind.
pub(super) fn write_to_stream(stream: Stream, bytes: &[u8], out: &mut Out) -> Result<(), Failure> {
    if stream == Stream::Stdout {
        return out.bytes(bytes);
    }
    // Both streams may go to one terminal or file, so preserve their order.
    out.flush()?;
    io::stderr().write_all(bytes).map_err(|error| Failure {
        message: format!("cannot write to stderr: {error}"),
        ..Failure::stdout(&error)
    })
}
