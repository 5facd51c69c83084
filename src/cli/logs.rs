//! The `logs` subcommand: prints a job's output during and after its run.

use std::time::Duration;

use clap::Args;

use crate::cli::arrays::advice;
use crate::cli::support::exit::Failure;
use crate::cli::support::exit::{Exit, Outcome, narrate};
use crate::cli::support::job_ids;
use crate::cli::support::leases;
use crate::cli::support::output::Out;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::cli::whole_output::{AfterChunk, Follower, OutputCursor};
use crate::format::display::{plain, with_thousands_separators};
use crate::format::job_references::Named;
use crate::format::shapes::output::{MISSED_NOTICE, PartEncoder};
use crate::format::shapes::signals::describe_wait;
use crate::jobs::job::Status;
use crate::jobs::job::output_event::Heard;
use crate::jobs::job::signals::Signal;
use crate::types::JobId;
use crate::wire::reads::Detail;

const EXAMPLES: &str = "\
Examples:
  raftq logs ID               print the job's stdout and stderr so far
  raftq logs -f ID            follow the output through all attempts
  raftq logs --full ID        print all of a long output, from its worker's disk
  raftq logs --attempt 1 ID   print all output of the first attempt
  raftq logs -f ID > out.txt  save only the output; notices go to stderr

A node keeps the last 256 KiB of a running command's output. A finished job keeps 16 KiB (see \
submit --keep-output), taken from the start and the end of its output. A job that waits for a \
retry has the output of its failed attempt. With -f, --full or --attempt, the rest of a command's \
output comes from its worker's disk, and the exit code is 1 if a part is missing. Otherwise, with \
-f, it is 8 if the job failed or was cancelled. Attempts that ended unread and have no file \
only cause a notice.

With --json, each object has the number of the `attempt` (0 before the first), and one of these:
  fence, worker   an attempt begins
  output          its next text; binary data also has output_base64
  dropped         this many bytes are missing
  missed          output may be missing; with `stored`, the attempt's stored output follows
  status          the job's status, in the last object";

/// The pause between reads at the end of a running attempt's file.
const ATTEMPT_POLL_PAUSE: Duration = Duration::from_millis(250);

/// Options of `logs`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct LogsArgs {
    /// The job's id, or its first or last digits.
    #[arg(value_name = "ID")]
    pub id: Named,

    /// Follow the output until the job finishes.
    #[arg(short, long)]
    pub follow: bool,

    /// Print the complete output of the last attempt, which its worker keeps in a file.
    #[arg(long)]
    full: bool,

    /// Print the complete output of this attempt. With -f, follow it until it ends.
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
}

/// Runs `logs` until the job finishes or stdout is closed. After the first response, an outage is
/// an error only if `--timeout` is set.
pub(crate) fn execute(args: &LogsArgs, session: &Session, out: &mut Out) -> Outcome {
    let id = job_ids::resolve_for_read(&args.id, session)?;
    let mut printer =
        Printer { id, session, out, attempt: 0, parts: PartEncoder::default(), is_array: None };
    if let Some(attempt) = args.attempt {
        return print_attempt_output(attempt, args.follow, &mut printer);
    }
    let reader = session.output(id, args.follow);
    let mut reader = if args.full { reader.full() } else { reader };
    let mut follower = (args.follow && !args.full).then(|| Follower::new(id, session));
    let mut gaps = OutputGaps::default();
    let mut knows_state = false;
    loop {
        let event = match session.heard(&mut reader) {
            Ok(Some(event)) => event,
            Ok(None) => return Ok(Exit::Ok),
            Err(failure)
                if failure.exit == Exit::Unreachable
                    && args.follow
                    && session.limit().is_none()
                    && session.was_answered() =>
            {
                if !std::mem::replace(&mut knows_state, true) {
                    narrate(&format!("raftq: {}; retrying", failure.message));
                }
                continue;
            }
            Err(failure) => return Err(failure),
        };
        knows_state = false;
        if args.full {
            gaps.record(&event);
            if matches!(event, Heard::Lost { .. }) {
                continue;
            }
        }
        match &mut follower {
            Some(follower) => follower.show_event_filling_gaps(event.clone(), &mut |event| {
                printer.print_with_notice(&event)
            })?,
            None => printer.print_with_notice(&event)?,
        }
        if let Heard::Over(status) = event {
            gaps.fail_if_incomplete()?;
            if follower.is_some_and(|follower| follower.has_missed_output()) {
                let hint = "The rest is no longer stored, or its worker is not running.";
                return Err(Failure::other("the output is incomplete").hint(hint));
            }
            return Ok(if args.follow { exit_code_for_status(status) } else { Exit::Ok });
        }
    }
}

/// Prints the full output of the latest attempt that has this number.
fn print_attempt_output(attempt: u32, follows: bool, printer: &mut Printer<'_>) -> Outcome {
    let Printer { id, session, .. } = *printer;
    let job = session.get(id)?;
    let last = job.fence.filter(|fence| job.past.iter().all(|past| past.fence != *fence));
    let past = job.past.iter().map(|past| (past.attempt, past.fence, past.worker.clone()));
    // An attempt that ended in a wait has no record, and the job already has the next number.
    let is_waiting =
        job.status == Status::Pending && fetch_awaited_sleep_or_signal(id, session).is_some();
    let last_number = job.attempt.saturating_sub(is_waiting.into());
    let mut all = past.chain(last.map(|fence| (last_number, fence, job.worker.clone())));
    let Some((_, fence, worker)) = all.rfind(|(number, ..)| *number == attempt) else {
        advice::print_elements_hint(&job, session);
        let text = format!("job {id} has no record of attempt {attempt}");
        return Err(Failure::new(Exit::NotFound, text)
            .hint(format!("To list its latest attempts: {} show {id}", session.program())));
    };
    let name = worker.as_ref().map(ToString::to_string);
    printer.print_event(&Heard::Attempt { attempt, fence, worker })?;
    let (mut position, mut gaps) = (OutputCursor::at_start(id, fence), OutputGaps::default());
    loop {
        let piece = position.read_chunk(session)?;
        // A command that prints faster than this loop reads would keep it going forever.
        let is_outrun = piece.dropped > 0 && position.offset > 0 && !job.status.is_final();
        position.advance_past(&piece);
        if piece.dropped > 0 {
            gaps.dropped_bytes += piece.dropped;
            printer.print_with_notice(&Heard::Dropped(piece.dropped))?;
        }
        printer.print_event(&Heard::Bytes(piece.bytes))?;
        match piece.next {
            AfterChunk::More if follows || !is_outrun => continue,
            AfterChunk::Later if follows => {
                std::thread::sleep(ATTEMPT_POLL_PAUSE);
                continue;
            }
            AfterChunk::Unknown => gaps.lost_worker = name,
            AfterChunk::More | AfterChunk::Later | AfterChunk::End => {}
        }
        let status = if follows { session.get(id)?.status } else { job.status };
        printer.print_event(&Heard::Over(status))?;
        return gaps.fail_if_incomplete().map(|()| Exit::Ok);
    }
}

/// Prints the events of one job's output.
struct Printer<'a> {
    id: JobId,
    session: &'a Session,
    out: &'a mut Out,
    /// The number of the current attempt, or 0.
    attempt: u32,
    parts: PartEncoder,
    /// Looked up only for a job that has no attempt.
    is_array: Option<bool>,
}

impl Printer<'_> {
    /// Returns whether the job is an array, and says so the first time.
    fn detect_array_and_hint_once(&mut self) -> bool {
        *self.is_array.get_or_insert_with(|| {
            let arrays = advice::fetch_arrays(&[self.id], self.session);
            arrays.iter().for_each(|array| advice::print_elements_hint(array, self.session));
            !arrays.is_empty()
        })
    }

    /// Prints an event and its notice.
    fn print_with_notice(&mut self, event: &Heard) -> Result<(), Failure> {
        let has_no_attempt = self.attempt == 0 && matches!(event, Heard::Waits | Heard::Over(_));
        if has_no_attempt && self.detect_array_and_hint_once() && matches!(event, Heard::Waits) {
            return self.print_event(event);
        }
        let is_unavailable = matches!(event, Heard::Later | Heard::Lost { .. });
        let outage =
            is_unavailable.then(|| unreachable_worker_notice(self.id, self.session)).flatten();
        let wait = matches!(event, Heard::Waits)
            .then(|| fetch_awaited_sleep_or_signal(self.id, self.session));
        let wait = wait.flatten().map(|wait| format!("the job {}", describe_wait(&wait)));
        if let Some(text) = outage.or(wait).or_else(|| notice_for_event(event, self.attempt)) {
            narrate(&format!("raftq: {text}"));
        }
        self.print_event(event)
    }

    fn print_event(&mut self, event: &Heard) -> Result<(), Failure> {
        if let Heard::Attempt { attempt, .. } = event {
            self.attempt = *attempt;
        }
        if self.session.json() {
            self.parts.encode(event).try_for_each(|part| self.out.json(&part))?;
        } else if let Heard::Bytes(bytes) = event {
            self.out.bytes(bytes)?;
        }
        self.out.flush()
    }
}

/// What is missing from the full output of the last attempt.
#[derive(Default)]
struct OutputGaps {
    dropped_bytes: u64,
    /// The worker that has not reported the end of the attempt.
    lost_worker: Option<String>,
}

impl OutputGaps {
    fn record(&mut self, event: &Heard) {
        match event {
            Heard::Attempt { .. } => *self = Self::default(),
            Heard::Dropped(count) => self.dropped_bytes += count,
            Heard::Lost { addr, .. } => self.lost_worker = Some(addr.clone()),
            Heard::Waits
            | Heard::Missed
            | Heard::Later
            | Heard::End
            | Heard::Bytes(_)
            | Heard::Over(_) => {}
        }
    }

    fn fail_if_incomplete(&self) -> Result<(), Failure> {
        if let Some(worker) = &self.lost_worker {
            let text = format!("the output may be incomplete: worker {worker} did not report it");
            let hint = "A worker must be running to send the output that it has stored.";
            return Err(Failure::other(text).hint(hint));
        }
        if self.dropped_bytes > 0 {
            let count = with_thousands_separators(self.dropped_bytes);
            let hint = "A worker deletes output at --output-keep, or if its disk fills.";
            let text = format!("{count} bytes of the output are no longer stored");
            return Err(Failure::other(text).hint(hint));
        }
        Ok(())
    }
}

/// Returns the sleep or signal that a job waits for, if that can be read.
fn fetch_awaited_sleep_or_signal(id: JobId, session: &Session) -> Option<Signal> {
    ReadArgs::default().fetch_job(id, Detail::Record, session).ok()?.record?.wait
}

/// Returns a notice if the job's output is unavailable because its attempt is detached.
fn unreachable_worker_notice(id: JobId, session: &Session) -> Option<String> {
    let (worker, program) = (leases::detached_attempt_worker(id, session)?, session.program());
    Some(format!("no live output while worker {worker} is out of contact; see {program} why {id}"))
}

/// Returns the notice for stderr, if any. `before` is the previous attempt, or 0.
fn notice_for_event(event: &Heard, before: u32) -> Option<String> {
    match event {
        Heard::Waits if before == 0 => Some("waiting for a worker".into()),
        Heard::Waits => Some(format!("attempt {before} has ended; waiting for the next one")),
        Heard::Attempt { attempt, worker, .. } => {
            let at = worker.as_ref().map(|worker| format!(" at {worker}")).unwrap_or_default();
            let is_first = before == 0 && *attempt <= 1;
            (!is_first).then(|| format!("attempt {attempt} began{at}"))
        }
        Heard::Later => Some(
            "the worker sends no live output: this job's output appears when it finishes".into(),
        ),
        Heard::Dropped(count) => {
            Some(format!("... {} bytes dropped", with_thousands_separators(*count)))
        }
        Heard::Missed => Some(format!("... {MISSED_NOTICE}")),
        Heard::End => {
            Some("only a part is kept (see logs --full, and submit --keep-output):".into())
        }
        Heard::Lost { addr, why } => {
            Some(format!("lost {addr}: {}; trying other nodes", plain(why)))
        }
        Heard::Over(Status::Failed) => Some("the job has failed".into()),
        Heard::Over(Status::Cancelled) => Some("the job has been cancelled".into()),
        Heard::Bytes(_) | Heard::Over(_) => None,
    }
}

fn exit_code_for_status(status: Status) -> Exit {
    match status {
        Status::Completed => Exit::Ok,
        Status::Failed | Status::Cancelled => Exit::JobFailed,
        // In follow mode, the stream does not end until the job has a final status.
        Status::Pending | Status::Running => Exit::Failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_by_three_digits() {
        let counts = [0, 999, 1000, 12_345, 1_234_567];
        assert_eq!(
            counts.map(with_thousands_separators),
            ["0", "999", "1,000", "12,345", "1,234,567"]
        );
    }
}
