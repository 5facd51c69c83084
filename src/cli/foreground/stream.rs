//! Copies the output of the job of `run` while it runs.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crate::cli::foreground::{EXIT_TIMED_OUT, Stop};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::cli::whole_output::{self, CopyError, Next, Piece, Position};
use crate::jobs::job::{JobView, Status};
use crate::jobs::output_layout::Layout;
use crate::types::JobId;

/// While there is no output, the time between reads grows from the first of these values to the
/// second. The job's end is seen at once regardless.
const PAUSE_MIN: Duration = Duration::from_millis(30);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// On a terminal, a job that has not started after this long gets a notice.
const PENDING_NOTICE_AFTER: Duration = Duration::from_secs(2);

/// The output of one job, across its attempts.
pub(super) struct Streaming<'a> {
    id: JobId,
    session: &'a Session,
    deadline: Deadline,
    out: &'a mut Out,
    /// The next byte to print, once the job has started.
    position: Option<Position>,
    /// The output of an earlier attempt was printed too.
    has_restarted: bool,
    /// Why the last attempt's output is incomplete.
    gap: Option<String>,
}

/// A finished job, and what is wrong with its printed output.
pub(super) struct Streamed {
    pub(super) job: JobView,
    pub(super) has_restarted: bool,
    pub(super) gap: Option<String>,
}

impl<'a> Streaming<'a> {
    pub(super) fn new(
        id: JobId,
        session: &'a Session,
        deadline: Deadline,
        out: &'a mut Out,
    ) -> Self {
        Self { id, session, deadline, out, position: None, has_restarted: false, gap: None }
    }

    /// Prints the job's output until it has finished.
    pub(super) fn run(mut self) -> Result<Streamed, Stop> {
        let notice = io::stderr().is_terminal().then_some(PENDING_NOTICE_AFTER);
        let (mut notice, mut pause) = (Deadline::after(notice), PAUSE_MIN);
        loop {
            let job = self.poll(pause)?;
            if job.fence != self.position.map(|position| position.fence) {
                self.begin_attempt(&job)?;
            }
            if job.status.is_final() {
                self.print_rest(&job)?;
                return Ok(Streamed { job, has_restarted: self.has_restarted, gap: self.gap });
            }
            if job.fence.is_none() && notice.has_passed() {
                notice = Deadline::after(None);
                let (id, program) = (self.id, self.session.program());
                narrate(&format!("raftq: the job has not started yet; see {program} why {id}"));
            }
            pause = if self.print_available()? { PAUSE_MIN } else { PAUSE_MAX.min(pause * 5 / 4) };
        }
    }

    /// Waits up to `wait` for the job's end, and returns its state. Outlasts any outage.
    fn poll(&self, wait: Duration) -> Result<JobView, Stop> {
        let mut was_reported = false;
        while !self.deadline.has_passed() {
            let limit = self.deadline.left_at_most(wait + REQUEST_TIME);
            let omitted = || Failure::other("the node's response omits the job");
            let jobs = self.session.wait(&[self.id], wait.min(limit), limit);
            match jobs.and_then(|mut jobs| jobs.pop().ok_or_else(omitted)?) {
                Err(failure) if failure.exit == Exit::Unreachable => {
                    if !self.deadline.has_passed() && !std::mem::replace(&mut was_reported, true) {
                        narrate(&format!("raftq: {}; still waiting", failure.message));
                    }
                    std::thread::sleep(self.deadline.left_at_most(PAUSE_MAX));
                }
                job => return Ok(job?),
            }
        }
        let failure = Failure::other(format!("timed out: job {} has not finished", self.id));
        Err(Stop { failure, code: EXIT_TIMED_OUT })
    }

    fn begin_attempt(&mut self, job: &JobView) -> Result<(), Failure> {
        if let Some(Position { fence, offset: 1.., .. }) = self.position {
            self.print_available()?;
            self.has_restarted = true;
            let past = job.past.iter().find(|past| past.fence == fence);
            let why = past.map(|past| format!(" ({})", past.error)).unwrap_or_default();
            narrate(&format!("raftq: job {} has restarted{why}; its output starts again", job.id));
        }
        (self.position, self.gap) = (job.fence.map(|fence| Position::start(job.id, fence)), None);
        Ok(())
    }

    /// Prints what can be read now, and returns whether there was anything. A failed read is left
    /// to a later one, and output without streams to the job's end.
    fn print_available(&mut self) -> Result<bool, Failure> {
        let mut has_printed = false;
        while let Some(position) = self.position.as_mut().filter(|_| !self.deadline.has_passed()) {
            let limit = self.deadline.left_at_most(REQUEST_TIME);
            let Ok(piece) = position.read_within(limit, self.session) else { break };
            let Piece { dropped, bytes, layout: Some(layout), next } = &piece else { break };
            if bytes.is_empty() {
                break;
            }
            position.advance(&piece);
            if *dropped > 0 {
                self.gap.get_or_insert_with(|| whole_output::dropped_in_words(*dropped));
            }
            self.print(layout, bytes)?;
            has_printed = true;
            if *next != Next::More {
                break;
            }
        }
        Ok(has_printed)
    }

    fn print_rest(&mut self, job: &JobView) -> Result<(), Failure> {
        let Some(mut position) = self.position else { return Ok(()) };
        // The record of a cancelled job gets its output only when the command has stopped.
        if position.offset == 0 && !job.output_cut && job.status != Status::Cancelled {
            return self.print(&job.layout, &job.output);
        }
        let write = |stream, bytes: &[u8]| {
            whole_output::write(stream, bytes, self.out).and_then(|()| self.out.flush())
        };
        match whole_output::copy(job, &mut position, self.session, write) {
            Ok(()) => Ok(()),
            Err(CopyError::Write(failure)) => Err(failure),
            Err(CopyError::Incomplete(why)) => {
                self.gap.get_or_insert(why);
                if position.offset == 0 { self.print(&job.layout, &job.output) } else { Ok(()) }
            }
        }
    }

    fn print(&mut self, layout: &Layout, bytes: &[u8]) -> Result<(), Failure> {
        for (span, bytes) in layout.split(bytes) {
            whole_output::write(span.shown_on(), bytes, self.out)?;
        }
        self.out.flush()
    }
}
