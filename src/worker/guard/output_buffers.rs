//! Buffers each command's most recent output in the guard, for live readers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use crate::jobs::job::OUTPUT_BYTES_MAX;
use crate::types::{Fence, JobId};
use crate::worker::clock::Moment;
use crate::worker::guard_protocol::{Event, Look, Piece};

/// Maximum output buffered per running command. A slow reader can see how much was dropped.
pub const LIVE_OUTPUT_BYTES: usize = 256 << 10;

/// Maximum total output buffered by all commands of a guard. Each command is also guaranteed
/// [`OUTPUT_BYTES_MAX`] bytes, which do not count towards this limit. At this limit, buffers stop
/// growing.
pub const LIVE_OUTPUT_TOTAL_BYTES: usize = 64 << 20;

/// Maximum output in one response.
pub const PIECE_BYTES_MAX: usize = 64 << 10;

/// A finished command's output is kept for this long, so that readers can reach the end.
const LINGER: Duration = Duration::from_secs(10);

/// Maximum number of finished commands whose output is kept. The oldest is dropped first.
const ENDED_MAX: usize = 64;

/// Maximum number of waiting reads per command. Beyond this limit, the oldest read gets an empty
/// response. The limit exceeds the HTTP followers of seven nodes.
const PENDING_READS_MAX: usize = 8192;

/// A shared count of the bytes reserved from `LIVE_OUTPUT_TOTAL_BYTES`.
#[derive(Clone, Debug, Default)]
struct ReservedBytes(Arc<AtomicUsize>);

impl ReservedBytes {
    /// Reserves bytes, unless the total would exceed the limit.
    fn try_reserve(&self, bytes: usize) -> bool {
        let take =
            |taken: usize| taken.checked_add(bytes).filter(|sum| *sum <= LIVE_OUTPUT_TOTAL_BYTES);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    fn release(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// A buffer of the most recent bytes.
///
/// - Its capacity `bytes_max` is between [`OUTPUT_BYTES_MAX`] and [`LIVE_OUTPUT_BYTES`].
/// - Any capacity above [`OUTPUT_BYTES_MAX`] is reserved in `taken`.
#[derive(Debug)]
struct Ring {
    bytes: VecDeque<u8>,
    bytes_max: usize,
    /// Total number of bytes pushed.
    end: u64,
    reserved: ReservedBytes,
}

impl Ring {
    fn new(reserved: ReservedBytes) -> Self {
        Self { bytes: VecDeque::new(), bytes_max: OUTPUT_BYTES_MAX, end: 0, reserved }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;
        let wanted = (self.bytes.len() + bytes.len()).min(LIVE_OUTPUT_BYTES);
        while self.bytes_max < wanted && self.reserved.try_reserve(self.bytes_max) {
            self.bytes_max *= 2;
        }
        let kept = bytes.get(bytes.len().saturating_sub(self.bytes_max)..).unwrap_or_default();
        let len = self.bytes.len() + kept.len();
        self.bytes.drain(..len.saturating_sub(self.bytes_max));
        let len = len.min(self.bytes_max);
        if len > self.bytes.capacity() {
            // Reserve explicitly, because automatic growth could exceed the bound.
            let room = len.next_power_of_two().min(self.bytes_max);
            self.bytes.reserve_exact(room - self.bytes.len());
        }
        self.bytes.extend(kept);
    }

    /// Returns the offset of the first buffered byte.
    fn start_offset(&self) -> u64 {
        self.end - self.bytes.len() as u64
    }

    /// Copies up to `bytes_max` bytes from offset `from`. If that offset was dropped, starts at the
    /// oldest buffered byte.
    fn read(&self, from: u64, bytes_max: usize) -> (u64, Bytes) {
        let from = from.clamp(self.start_offset(), self.end);
        let skipped = usize::try_from(from - self.start_offset()).unwrap_or(usize::MAX);
        let bytes: Vec<u8> = self.bytes.iter().skip(skipped).take(bytes_max).copied().collect();
        (from, Bytes::from(bytes))
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.reserved.release(self.bytes_max - OUTPUT_BYTES_MAX);
    }
}

/// One command's output and its waiting reads.
#[derive(Debug)]
struct CommandOutput {
    job: JobId,
    attempt: u32,
    ring: Ring,
    /// No more output follows.
    has_ended: bool,
    /// Whether the output has ever been read.
    was_read: bool,
    pending_reads: VecDeque<Look>,
}

impl CommandOutput {
    fn read_from(&self, from: u64) -> Piece {
        let (from, bytes) = self.ring.read(from, PIECE_BYTES_MAX);
        let over = self.has_ended && from + bytes.len() as u64 == self.ring.end;
        Piece { attempt: self.attempt, from, bytes, over }
    }

    fn response_for(&self, look: &Look) -> Event {
        Event::Seen { ticket: look.ticket, piece: Some(self.read_from(look.from)) }
    }

    /// Removes the reads that can be served now, and returns their responses.
    fn answer_ready_reads(&mut self) -> Vec<Event> {
        if self.pending_reads.is_empty() {
            return Vec::new();
        }
        let (over, end) = (self.has_ended, self.ring.end);
        let (ready, waiting) =
            self.pending_reads.drain(..).partition(|look| over || look.from < end);
        self.pending_reads = waiting;
        let ready: VecDeque<Look> = ready;
        ready.iter().map(|look| self.response_for(look)).collect()
    }

    /// Serves or queues a read. Returns a response, if one is ready. The response is for this read
    /// or for an evicted older read.
    fn serve_or_queue_read(&mut self, look: Look, now: Moment) -> Option<Event> {
        self.was_read = true;
        if self.has_ended || look.from < self.ring.end || look.until <= now {
            return Some(self.response_for(&look));
        }
        // Drop the reads whose deadline has passed.
        self.pending_reads.retain(|waiting| waiting.until > now);
        let oldest = if self.pending_reads.len() < PENDING_READS_MAX {
            None
        } else {
            self.pending_reads.pop_front()
        };
        self.pending_reads.push_back(look);
        oldest.map(|oldest| self.response_for(&oldest))
    }
}

/// The handle through which a command's thread writes its output.
#[derive(Clone, Debug)]
pub(in crate::worker) struct Sink(Arc<Mutex<CommandOutput>>);

impl Sink {
    /// This lock is held only briefly, and never while blocking.
    fn lock(&self) -> MutexGuard<'_, CommandOutput> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends output, and returns the responses to waiting reads.
    pub(in crate::worker) fn append_and_serve_reads(&self, bytes: &[u8]) -> Vec<Event> {
        let mut printed = self.lock();
        printed.ring.push(bytes);
        printed.answer_ready_reads()
    }
}

/// The outputs of the commands of one guard.
#[derive(Clone, Debug, Default)]
pub(in crate::worker) struct Outputs {
    buffers: Arc<Mutex<Buffers>>,
    reserved: ReservedBytes,
}

#[derive(Debug, Default)]
struct Buffers {
    by_fence: BTreeMap<Fence, Sink>,
    /// Finished commands that still have buffered output, in order of expiry.
    ended: VecDeque<(Moment, Fence)>,
}

impl Outputs {
    fn lock(&self) -> MutexGuard<'_, Buffers> {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::worker) fn create_buffer(&self, fence: Fence, job: JobId, attempt: u32) -> Sink {
        let ring = Ring::new(self.reserved.clone());
        let (has_ended, was_read, pending_reads) = (false, false, VecDeque::new());
        let printed = CommandOutput { job, attempt, ring, has_ended, was_read, pending_reads };
        let sink = Sink(Arc::new(Mutex::new(printed)));
        self.lock().by_fence.insert(fence, sink.clone());
        sink
    }

    /// Ends a command's output and returns the responses to waiting reads. Output that never had a
    /// reader is dropped immediately.
    pub(in crate::worker) fn finish_buffer(&self, fence: Fence, now: Moment) -> Vec<Event> {
        let mut kept = self.lock();
        let Some(sink) = kept.by_fence.get(&fence).cloned() else { return Vec::new() };
        let mut printed = sink.lock();
        printed.has_ended = true;
        if printed.was_read {
            kept.ended.push_back((now.after(LINGER), fence));
            if kept.ended.len() > ENDED_MAX
                && let Some((_, oldest)) = kept.ended.pop_front()
            {
                kept.by_fence.remove(&oldest);
            }
        } else {
            kept.by_fence.remove(&fence);
        }
        drop(kept);
        printed.answer_ready_reads()
    }

    /// Serves a read, or queues it until there is output.
    pub(in crate::worker) fn serve_or_queue_read(&self, look: Look, now: Moment) -> Option<Event> {
        let unknown = Some(Event::Seen { ticket: look.ticket, piece: None });
        let sink = self.lock().by_fence.get(&look.fence).cloned();
        let Some(sink) = sink else { return unknown };
        let mut printed = sink.lock();
        if printed.job != look.job { unknown } else { printed.serve_or_queue_read(look, now) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().by_fence.is_empty()
    }

    /// Drops expired buffers.
    pub(super) fn remove_expired(&self, now: Moment) {
        let mut kept = self.lock();
        while let Some((until, fence)) = kept.ended.front().copied()
            && until <= now
        {
            kept.ended.pop_front();
            kept.by_fence.remove(&fence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId([7; 16]);

    fn read_request(ticket: u64, from: u64) -> Look {
        Look { ticket, fence: Fence(1), job: JOB, from, until: Moment(1000) }
    }

    fn unpack_piece(event: Option<Event>) -> (u64, u64, Bytes, bool) {
        match event {
            Some(Event::Seen { ticket, piece: Some(piece) }) => {
                (ticket, piece.from, piece.bytes, piece.over)
            }
            other => panic!("{other:?}"),
        }
    }

    fn ring(pushes: &[&[u8]]) -> Ring {
        let mut ring = Ring::new(ReservedBytes::default());
        pushes.iter().for_each(|bytes| ring.push(bytes));
        ring
    }

    #[test]
    fn ring_keeps_the_newest_bytes_within_its_bound() {
        let mut rng = fastrand::Rng::with_seed(7);
        for _ in 0..50 {
            let mut ring = ring(&[]);
            let mut all = Vec::new();
            for _ in 0..20 {
                let bytes: Vec<u8> = (0..rng.usize(..100_000)).map(|_| rng.u8(..)).collect();
                ring.push(&bytes);
                all.extend(bytes);
                let kept = all.len().min(LIVE_OUTPUT_BYTES);
                assert_eq!(ring.start_offset(), (all.len() - kept) as u64);
                assert!(ring.bytes.capacity() <= LIVE_OUTPUT_BYTES);
                let from = rng.usize(..=all.len());
                let (seen, bytes) = ring.read(from as u64, 1000);
                let first = from.max(all.len() - kept);
                assert_eq!(seen, first as u64);
                assert_eq!(bytes, all[first..all.len().min(first + 1000)]);
            }
        }
    }

    #[test]
    fn output_rings_share_a_memory_budget_and_release_it_on_drop() {
        let taken = ReservedBytes::default();
        let full = LIVE_OUTPUT_TOTAL_BYTES / (LIVE_OUTPUT_BYTES - OUTPUT_BYTES_MAX);
        let bytes = vec![b'a'; LIVE_OUTPUT_BYTES];
        let mut rings: Vec<Ring> = Vec::new();
        for _ in 0..full + 2 {
            let mut ring = Ring::new(taken.clone());
            ring.push(&bytes);
            rings.push(ring);
        }
        assert!(taken.0.load(Ordering::Relaxed) <= LIVE_OUTPUT_TOTAL_BYTES);
        assert_eq!(rings[full - 1].bytes.len(), LIVE_OUTPUT_BYTES);
        let last = rings.pop().unwrap();
        assert_eq!(last.bytes.len(), OUTPUT_BYTES_MAX);
        drop((rings, last));
        assert_eq!(taken.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn read_waits_for_output_or_exit() {
        let outputs = Outputs::default();
        let sink = outputs.create_buffer(Fence(1), JOB, 2);
        assert_eq!(outputs.serve_or_queue_read(read_request(1, 0), Moment(0)), None);
        assert_eq!(
            unpack_piece(sink.append_and_serve_reads(b"abc").pop()),
            (1, 0, Bytes::from_static(b"abc"), false)
        );
        assert!(sink.append_and_serve_reads(b"d").is_empty(), "nobody waits");
        let seen = unpack_piece(outputs.serve_or_queue_read(read_request(2, 1), Moment(0)));
        assert_eq!(seen, (2, 1, Bytes::from_static(b"bcd"), false));
        assert_eq!(outputs.serve_or_queue_read(read_request(3, 4), Moment(0)), None);
        assert_eq!(
            unpack_piece(outputs.finish_buffer(Fence(1), Moment(0)).pop()),
            (3, 4, Bytes::new(), true)
        );
        let late = unpack_piece(outputs.serve_or_queue_read(read_request(4, 2), Moment(0)));
        assert_eq!(late, (4, 2, Bytes::from_static(b"cd"), true), "its end is kept for a while");
        outputs.remove_expired(Moment(0).after(LINGER));
        let gone = Event::Seen { ticket: 5, piece: None };
        assert_eq!(outputs.serve_or_queue_read(read_request(5, 2), Moment(0)), Some(gone));
    }

    #[test]
    fn read_returns_nothing_for_the_wrong_job_or_output_closed_unread() {
        let outputs = Outputs::default();
        outputs.create_buffer(Fence(1), JOB, 1).append_and_serve_reads(b"abc");
        let unknown = Event::Seen { ticket: 1, piece: None };
        let other = Look { job: JobId([8; 16]), ..read_request(1, 0) };
        assert_eq!(outputs.serve_or_queue_read(other, Moment(0)), Some(unknown.clone()));
        assert!(outputs.finish_buffer(Fence(1), Moment(0)).is_empty());
        assert_eq!(outputs.serve_or_queue_read(read_request(1, 0), Moment(0)), Some(unknown));
        assert!(outputs.lock().by_fence.is_empty());
    }

    #[test]
    fn finished_outputs_and_pending_reads_are_bounded() {
        let outputs = Outputs::default();
        outputs.create_buffer(Fence(1), JOB, 1);
        for ticket in 0..PENDING_READS_MAX as u64 {
            assert_eq!(outputs.serve_or_queue_read(read_request(ticket, 0), Moment(0)), None);
        }
        assert_eq!(
            unpack_piece(outputs.serve_or_queue_read(read_request(999, 0), Moment(0))),
            (0, 0, Bytes::new(), false)
        );
        let late = Look { until: Moment(2000), ..read_request(1000, 0) };
        assert_eq!(
            outputs.serve_or_queue_read(late, Moment(1000)),
            None,
            "the others have given up"
        );
        assert_eq!(outputs.finish_buffer(Fence(1), Moment(0)).len(), 1);
        for fence in 2..100 {
            outputs.create_buffer(Fence(fence), JOB, 1);
            outputs
                .serve_or_queue_read(Look { fence: Fence(fence), ..read_request(1, 0) }, Moment(0));
            outputs.finish_buffer(Fence(fence), Moment(0));
        }
        assert_eq!(outputs.lock().by_fence.len(), ENDED_MAX);
    }
}
