//! Copies the output of the job of `run` while it runs.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cli::foreground::pending_notices::PendingNotices;
use crate::cli::foreground::{AbortReason, EXIT_TIMED_OUT};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::cli::whole_output::{self, AfterChunk, Chunk, CopyError, OutputCursor};
use crate::format::shapes::signals::describe_wait;
use crate::jobs::checkpoints::{Checkpoint, CheckpointKind};
use crate::jobs::job::{JobView, PAST_MAX, Status};
use crate::jobs::output_layout::{Layout, Stream};
use crate::phrases::UNSTARTED;
use crate::types::{Fence, JobId};
use crate::wire::reads::Detail;
use crate::worker::emptied_files::has_stdout_emptied_notice;

/// While there is no output, the time between reads grows from the first of these values to the
/// second. The job's end is seen at once regardless.
const PAUSE_MIN: Duration = Duration::from_millis(30);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The output of one job, across its attempts.
pub(super) struct OutputStreamer<'a> {
    id: JobId,
    session: &'a Session,
    deadline: Deadline,
    out: &'a mut Out,
    /// The next byte to print, once the job has started.
    position: Option<OutputCursor>,
    /// That attempt has ended, and a read has reached the end of its output.
    has_read_end: bool,
    /// The last attempt after which the job was checked for a wait.
    checked_for_wait: Option<Fence>,
    /// Whether this process has submitted the job. Otherwise it starts with the latest attempt.
    is_new: bool,
    printed: PrintedOutput,
    /// A read has reached the end of what the attempt had written.
    has_caught_up: bool,
    /// An earlier attempt's stdout was printed.
    is_repeated: bool,
    /// The end of an earlier attempt's output could not be read.
    has_missed_output: bool,
    /// Anything of an earlier attempt was printed.
    has_earlier_output: bool,
    /// Why the last attempt's output is incomplete.
    gap: Option<String>,
}

/// What was printed so far, by all attempts.
#[derive(Default)]
struct PrintedOutput {
    has_stdout: bool,
    /// An attempt that resumed has emptied the `--stdout` file.
    has_emptied_notice: bool,
}

impl PrintedOutput {
    fn write(&mut self, stream: Stream, bytes: &[u8], out: &mut Out) -> Result<(), Failure> {
        self.has_stdout |= stream == Stream::Stdout && !bytes.is_empty();
        self.has_emptied_notice |= stream == Stream::Stderr && has_stdout_emptied_notice(bytes);
        whole_output::write_to_stream(stream, bytes, out)
    }
}

/// A finished job, and what is wrong with its printed output.
pub(super) struct StreamOutcome {
    pub(super) job: JobView,
    /// How a restart has damaged stdout.
    pub(super) stdout_problem: Option<&'static str>,
    pub(super) gap: Option<String>,
}

impl<'a> OutputStreamer<'a> {
    pub(super) fn new(
        id: JobId,
        is_new: bool,
        session: &'a Session,
        deadline: Deadline,
        out: &'a mut Out,
    ) -> Self {
        Self {
            id,
            session,
            deadline,
            out,
            position: None,
            has_read_end: false,
            checked_for_wait: None,
            is_new,
            printed: PrintedOutput::default(),
            has_caught_up: false,
            is_repeated: false,
            has_missed_output: false,
            has_earlier_output: false,
            gap: None,
        }
    }

    /// Prints the job's output until it has finished.
    pub(super) fn stream_until_finished(mut self) -> Result<StreamOutcome, AbortReason> {
        let (mut notices, mut pause) = (PendingNotices::new(), PAUSE_MIN);
        loop {
            let job = self.poll_job(pause)?;
            if let Some(fence) = job.fence.filter(|fence| *fence > self.current_fence()) {
                // The response to a wait omits the earlier attempts.
                let whole =
                    self.session.get_within(self.id, self.deadline.left_at_most(REQUEST_TIME));
                self.catch_up_to_attempt(fence, whole.as_ref().unwrap_or(&job))?;
            }
            if job.status.is_final() {
                self.print_remaining_output(&job)?;
                let stdout_problem = self.diagnose_stdout_after_restart(&job);
                return Ok(StreamOutcome { job, stdout_problem, gap: self.gap });
            }
            notices.print_if_due(&job, self.deadline, self.session);
            pause = if self.print_new_output()? { PAUSE_MIN } else { PAUSE_MAX.min(pause * 5 / 4) };
            self.print_notice_if_suspended(&job);
        }
    }

    fn print_notice_if_suspended(&mut self, job: &JobView) {
        if job.held_ms.is_none()
            || std::mem::replace(&mut self.checked_for_wait, job.fence) == job.fence
        {
            return;
        }
        let read = ReadArgs::default().fetch_job(self.id, Detail::Record, self.session);
        if let Some(wait) = read.ok().and_then(|job| job.record?.wait) {
            narrate(&format!("raftq: job {} {}", self.id, describe_wait(&wait)));
        }
    }

    /// Waits up to `wait` for the job's end, and returns its state. Outlasts any outage.
    fn poll_job(&self, wait: Duration) -> Result<JobView, AbortReason> {
        let mut was_reported = false;
        while !self.deadline.has_passed() {
            let limit = self.deadline.left_at_most(wait + REQUEST_TIME);
            let omitted = || Failure::other("the node's response omits the job");
            let jobs = self.session.wait(&[self.id], wait.min(limit), limit);
            match jobs.and_then(|mut jobs| jobs.pop().ok_or_else(omitted)?) {
                Err(failure) if failure.exit == Exit::Unreachable => {
                    // A request that the deadline has cut short proves no outage.
                    if limit == wait + REQUEST_TIME && !std::mem::replace(&mut was_reported, true) {
                        narrate(&format!("raftq: {}; still waiting", failure.message));
                    }
                    std::thread::sleep(self.deadline.left_at_most(PAUSE_MAX));
                }
                job => return Ok(job?),
            }
        }
        let failure = Failure::other(format!("timed out: job {} has not finished", self.id));
        Err(AbortReason { failure, code: EXIT_TIMED_OUT })
    }

    /// Returns the fence of the attempt that is being printed, or 0 before the first.
    fn current_fence(&self) -> Fence {
        self.position.map_or(Fence(0), |position| position.fence)
    }

    /// Prints the attempts before `latest`, including those that came and went between two polls.
    fn catch_up_to_attempt(&mut self, latest: Fence, job: &JobView) -> Result<(), Failure> {
        let current = self.current_fence();
        if self.position.is_some() {
            self.finish_attempt_output(job)?;
        }
        if self.is_new || self.position.is_some() {
            let mut fences: BTreeSet<Fence> = job.past.iter().map(|past| past.fence).collect();
            // An attempt that ended in a wait is known only by its usage.
            if job.attempt > 1
                && job.past.len() < PAST_MAX
                && let Ok(usage) = self.session.client().usage(self.id)
            {
                fences.extend(usage.attempts.iter().map(|it| it.fence).filter(|it| *it < latest));
            }
            if fences.len() >= PAST_MAX && fences.iter().all(|fence| *fence > current) {
                self.has_missed_output = true;
                narrate(&format!("raftq: job {} may have restarted more often than shown", job.id));
            }
            for fence in fences.into_iter().filter(|it| current < *it && *it < latest) {
                self.switch_to_attempt(fence);
                self.finish_attempt_output(job)?;
            }
        }
        self.switch_to_attempt(latest);
        Ok(())
    }

    fn switch_to_attempt(&mut self, fence: Fence) {
        self.position = Some(OutputCursor::at_start(self.id, fence));
        self.gap = None;
        self.has_read_end = false;
    }

    /// Prints the rest of an attempt that another has replaced, and mentions the restart.
    fn finish_attempt_output(&mut self, job: &JobView) -> Result<(), Failure> {
        let past = job.past.iter().find(|past| past.fence == self.current_fence());
        if past.is_some_and(|past| UNSTARTED.occurs_in(&past.error)) {
            return Ok(());
        }
        self.has_caught_up = self.has_read_end;
        self.print_new_output()?;
        self.is_repeated = self.printed.has_stdout;
        self.has_missed_output |= !self.has_caught_up || self.gap.is_some();
        let why = past.map(|past| format!(" ({})", past.error)).unwrap_or_default();
        let has_output = self.position.is_some_and(|position| position.offset > 0);
        self.has_earlier_output |= has_output;
        let effect = if has_output { "; its output starts again" } else { "" };
        narrate(&format!("raftq: job {} has restarted{why}{effect}", job.id));
        Ok(())
    }

    /// Returns how a restart has damaged stdout. Output that is gone matters only with a cursor or
    /// a step, because any other attempt prints it again.
    fn diagnose_stdout_after_restart(&self, job: &JobView) -> Option<&'static str> {
        if self.is_repeated {
            return Some("the stdout of more than one attempt was printed");
        }
        let setup = job.options.as_ref().and_then(|options| options.setup.as_ref());
        let has_file = setup.is_some_and(|setup| setup.stdout_path.is_some());
        let fault = match has_file {
            true => self.printed.has_emptied_notice.then_some("its --stdout file was emptied"),
            false => self.has_missed_output.then_some("an earlier attempt's output may be missing"),
        }?;
        let Ok(job) = ReadArgs::default().fetch_job(self.id, Detail::Checkpoints, self.session)
        else {
            return Some(fault);
        };
        // A step prints its saved output again. With `--stream`, it has saved none.
        let is_printed_again =
            |it: &Checkpoint| it.kind == CheckpointKind::Step && !it.value.is_empty();
        if job.record().checkpoints.iter().all(is_printed_again) {
            return None;
        }
        // A command that has been silent has probably lost nothing.
        let has_cursor =
            job.record().checkpoints.iter().any(|it| it.kind == CheckpointKind::Cursor);
        if self.has_earlier_output || has_file && has_cursor {
            return Some(fault);
        }
        narrate(&format!("raftq: job {} has resumed, and {fault}", self.id));
        None
    }

    /// Prints what can be read now, and returns whether there was anything. A failed read is left
    /// to a later one, and output without streams to the job's end.
    fn print_new_output(&mut self) -> Result<bool, Failure> {
        let mut has_printed = false;
        while let Some(position) = self.position.as_mut().filter(|_| !self.deadline.has_passed()) {
            let limit = self.deadline.left_at_most(REQUEST_TIME);
            let Ok(piece) = position.read_chunk_with_timeout(limit, self.session) else { break };
            self.has_caught_up |= piece.dropped == 0
                && matches!(piece.next, AfterChunk::Later | AfterChunk::End)
                && (piece.bytes.is_empty() || piece.layout.is_some());
            self.has_read_end |=
                piece.next == AfterChunk::End && piece.dropped == 0 && piece.bytes.is_empty();
            let Chunk { dropped, bytes, layout: Some(layout), next } = &piece else { break };
            if bytes.is_empty() {
                break;
            }
            position.advance_past(&piece);
            if *dropped > 0 {
                self.gap.get_or_insert_with(|| whole_output::describe_dropped_bytes(*dropped));
            }
            self.print_spans(layout, bytes)?;
            has_printed = true;
            if *next != AfterChunk::More {
                break;
            }
        }
        Ok(has_printed)
    }

    fn print_remaining_output(&mut self, job: &JobView) -> Result<(), Failure> {
        let Some(mut position) = self.position else { return Ok(()) };
        // The record of a cancelled job gets its output only when the command has stopped.
        if position.offset == 0 && !job.output_cut && job.status != Status::Cancelled {
            return self.print_spans(&job.layout, &job.output);
        }
        let write = |stream, bytes: &[u8]| {
            self.printed.write(stream, bytes, self.out).and_then(|()| self.out.flush())
        };
        match whole_output::for_each_output_chunk(job, &mut position, self.session, write) {
            Ok(()) => Ok(()),
            Err(CopyError::Write(failure)) => Err(failure),
            Err(CopyError::Incomplete(why)) => {
                self.gap.get_or_insert(why);
                if position.offset == 0 {
                    self.print_spans(&job.layout, &job.output)
                } else {
                    Ok(())
                }
            }
        }
    }

    fn print_spans(&mut self, layout: &Layout, bytes: &[u8]) -> Result<(), Failure> {
        for (span, bytes) in layout.split(bytes) {
            self.printed.write(span.shown_on(), bytes, self.out)?;
        }
        self.out.flush()
    }
}
