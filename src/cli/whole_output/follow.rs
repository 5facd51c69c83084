//! Fills the gaps in the live output of a command from its worker's files.
//!
//! Live output comes without delay, and even without a leader. But a slow reader misses a part, and
//! any reader may miss a short attempt.

use crate::cli::support::exit::Failure;
use crate::cli::support::session::Session;
use crate::cli::whole_output::{AfterChunk, OutputCursor, may_be_command_job};
use crate::jobs::job::PAST_MAX;
use crate::jobs::job::output_event::Heard;
use crate::types::{Fence, JobId};

/// An offset that stands for the end of an attempt's output.
const END: u64 = u64::MAX;

/// Receives the events in the order in which they are shown.
type EventSink<'a> = &'a mut dyn FnMut(Heard) -> Result<(), Failure>;

/// Follows the events of a live reader.
pub(in crate::cli) struct Follower<'a> {
    session: &'a Session,
    id: JobId,
    /// The next byte to show. Before the first attempt of a job that waits, the fence is 0.
    position: Option<OutputCursor>,
    /// The next event is the stored part of an output that was shown in full.
    skips_excerpt: bool,
    is_incomplete: bool,
    /// The reader has reported a gap, which the files may be able to fill.
    has_gap: bool,
    /// Set at the first gap.
    is_command: Option<bool>,
}

impl<'a> Follower<'a> {
    pub(in crate::cli) fn new(id: JobId, session: &'a Session) -> Self {
        let (position, is_command) = (None, None);
        let (skips_excerpt, is_incomplete, has_gap) = (false, false, false);
        Self { session, id, position, skips_excerpt, is_incomplete, has_gap, is_command }
    }

    /// Returns whether a command has printed something that was not shown.
    pub(in crate::cli) fn has_missed_output(&self) -> bool {
        self.is_incomplete
    }

    /// Shows an event, or the output that is missing in its place.
    pub(in crate::cli) fn show_event_filling_gaps(
        &mut self,
        event: Heard,
        show: EventSink<'_>,
    ) -> Result<(), Failure> {
        let offset = self.position.map_or(0, |position| position.offset);
        let skips_excerpt = std::mem::take(&mut self.skips_excerpt);
        if std::mem::take(&mut self.has_gap) && !self.can_fill_gap_before(&event) {
            show(Heard::Missed)?;
        }
        match &event {
            Heard::Missed => {
                self.has_gap = true;
                return Ok(());
            }
            Heard::Waits => {
                self.position.get_or_insert(OutputCursor::at_start(self.id, Fence(0)));
            }
            Heard::Attempt { fence, .. } => {
                self.show_attempts_before(*fence, show)?;
                self.position = Some(OutputCursor::at_start(self.id, *fence));
            }
            Heard::Bytes(_) if skips_excerpt => return Ok(()),
            Heard::Bytes(bytes) => self.set_read_offset(offset.saturating_add(bytes.len() as u64)),
            Heard::Dropped(count) if self.may_have_output_files() => {
                return self.show_output_until(offset.saturating_add(*count), show);
            }
            Heard::End if self.may_have_output_files() => {
                self.skips_excerpt = self.try_show_stored_output(END, show)?;
                if self.skips_excerpt {
                    return Ok(());
                }
                self.is_incomplete = true;
            }
            Heard::Dropped(_) | Heard::End | Heard::Later | Heard::Lost { .. } | Heard::Over(_) => {
            }
        }
        show(event)
    }

    /// Returns whether the workers have reported every attempt that the reader has missed before
    /// `event`. Their output is then in files, or is reported as dropped.
    fn can_fill_gap_before(&mut self, event: &Heard) -> bool {
        let (Heard::Attempt { fence: next, .. }, Some(position)) = (event, self.position) else {
            return false;
        };
        if !self.may_have_output_files() {
            return false;
        }
        let usage = self.session.client().usage(self.id);
        let (Ok(usage), Ok(job)) = (usage, self.session.get(self.id)) else { return false };
        let is_reported = |fence| usage.attempts.iter().any(|it| it.fence == fence);
        let mut missed = job.past.iter().filter(|it| (position.fence..=*next).contains(&it.fence));
        // The list of attempts is bounded, so it may not reach back to the reader's.
        let reaches_back = is_reported(position.fence) || usage.attempts.len() <= PAST_MAX;
        reaches_back && missed.all(|past| is_reported(past.fence))
    }

    fn may_have_output_files(&mut self) -> bool {
        let Self { session, id, .. } = *self;
        *self.is_command.get_or_insert_with(|| {
            session.get(id).map_or(true, |job| may_be_command_job(&job, session))
        })
    }

    fn set_read_offset(&mut self, offset: u64) {
        self.position.iter_mut().for_each(|position| position.offset = offset);
    }

    /// Returns the length of each finished attempt's output that has a file, oldest first.
    fn attempt_output_lengths(&self) -> impl Iterator<Item = (Fence, u64)> + use<> {
        let attempts = self.session.client().usage(self.id).into_iter().flat_map(|it| it.attempts);
        attempts.filter_map(|it| Some((it.fence, it.usage.output_bytes?)))
    }

    /// Shows the rest of the current attempt, and the attempts between it and `next`.
    fn show_attempts_before(&mut self, next: Fence, show: EventSink<'_>) -> Result<(), Failure> {
        let Some(OutputCursor { id, fence: current, .. }) = self.position else { return Ok(()) };
        for (fence, length) in
            self.attempt_output_lengths().filter(|it| (current..next).contains(&it.0))
        {
            if fence != current {
                let past = self.session.get(id).map(|job| job.past).unwrap_or_default();
                if let Some(past) = past.into_iter().find(|past| past.fence == fence) {
                    show(Heard::Attempt { attempt: past.attempt, fence, worker: past.worker })?;
                }
                self.position = Some(OutputCursor::at_start(id, fence));
            }
            self.show_output_until(length, show)?;
        }
        Ok(())
    }

    /// Shows the output before the offset `end`, and reports what is missing of it.
    fn show_output_until(&mut self, end: u64, show: EventSink<'_>) -> Result<(), Failure> {
        if !self.try_show_stored_output(end, show)? {
            self.is_incomplete = true;
            let offset = self.position.map_or(0, |position| position.offset);
            show(Heard::Dropped(end - offset))?;
            self.set_read_offset(end);
        }
        Ok(())
    }

    /// Shows the stored output before the offset `end`. Returns whether it reaches that far.
    fn try_show_stored_output(&mut self, end: u64, show: EventSink<'_>) -> Result<bool, Failure> {
        let Some(position) = &mut self.position else { return Ok(false) };
        while position.offset < end {
            let Ok(mut piece) = position.read_chunk(self.session) else { return Ok(false) };
            let Some(room) = (end - position.offset).checked_sub(piece.dropped) else {
                return Ok(false);
            };
            piece.bytes.truncate(usize::try_from(room).unwrap_or(usize::MAX));
            if piece.bytes.is_empty() {
                return Ok(end == END && piece.next == AfterChunk::End && piece.dropped == 0);
            }
            if piece.dropped > 0 {
                self.is_incomplete = true;
                show(Heard::Dropped(piece.dropped))?;
            }
            position.advance_past(&piece);
            show(Heard::Bytes(piece.bytes))?;
        }
        Ok(true)
    }
}
