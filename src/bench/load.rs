//! A closed-loop load generator: each slot (`place`) waits for a response before its next request.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::BytesMut;
use hdrhistogram::Histogram;

use crate::bench::stop::Stop;
use crate::clock::monotonic;
use crate::transport::plaintext::Duplex;

/// Longer latencies are recorded as this value.
const LATENCY_NS_MAX: u64 = 120_000_000_000;

/// Significant digits of latencies.
const LATENCY_DIGITS: u8 = 3;

/// The run fails if a response exceeds this timeout. A node always responds within 5.5 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for pending requests after the run is halted.
const HALTED_TIMEOUT: Duration = Duration::from_secs(6);

/// Maximum interval between checks for a halt or a broken connection.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

const CHUNK_BYTES: usize = 256 << 10;

/// Pause after a failed request, or after a rejection that specifies no delay.
const PAUSE: Duration = Duration::from_millis(5);

const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Returns an empty histogram of latencies in nanoseconds.
#[must_use]
pub fn latencies() -> Histogram<u64> {
    let made = Histogram::new_with_bounds(1, LATENCY_NS_MAX, LATENCY_DIGITS);
    made.expect("the histogram bounds are valid")
}

/// Converts a duration to a histogram value.
#[must_use]
pub fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(LATENCY_NS_MAX).min(LATENCY_NS_MAX)
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// This many operations succeeded.
    Done(u64),
    /// Temporarily rejected; the request is retried.
    Refused {
        /// The error code's name.
        code: String,
        /// The delay that the node requested.
        pause: Option<Duration>,
    },
    /// Failed; the request is not retried.
    Failed(String),
}

/// The protocol of one connection.
pub trait Speech: Send {
    /// Encodes a request for a slot. If `again` is set, the slot's last request is repeated.
    fn ask(&mut self, place: usize, again: bool, out: &mut BytesMut);

    /// Decodes the next response, and returns its slot and result.
    fn hear(&mut self, received: &mut BytesMut) -> Result<Option<(usize, Verdict)>, String>;
}

/// Limits the number of jobs that are submitted but not yet done.
#[derive(Debug)]
pub struct Gate {
    pub jobs_max: u64,
    /// Jobs admitted so far.
    pub begun: AtomicU64,
    pub done: AtomicU64,
}

impl Gate {
    /// Admits one job if the limit allows.
    fn try_admit_job(&self) -> bool {
        let done = self.done.load(Ordering::Relaxed);
        let enter = |begun: u64| (begun.saturating_sub(done) < self.jobs_max).then_some(begun + 1);
        self.begun.fetch_update(Ordering::Relaxed, Ordering::Relaxed, enter).is_ok()
    }
}

/// Delay before trying again when the gate is full.
const GATE_PAUSE: Duration = Duration::from_millis(1);

/// Returns the length of a phase of a benchmark.
///
/// Tests shorten each second with the hidden variable `RAFTQ_TEST_BENCH_SECOND_MS`.
pub(crate) fn phase_duration(count: u16) -> Duration {
    let second_ms = std::env::var("RAFTQ_TEST_BENCH_SECOND_MS").ok().and_then(|it| it.parse().ok());
    Duration::from_millis(second_ms.unwrap_or(1000).clamp(1, 1000) * u64::from(count))
}

/// The timing of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// Unmeasured time before the window.
    pub warm_up: Duration,
    /// The length of the window. A request counts only if it finishes within the window.
    pub time: Duration,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Measured {
    /// Latency in nanoseconds of each request that finished in the window. Retry time is included.
    pub latency: Histogram<u64>,
    /// Operations done in the window.
    pub done: u64,
    /// Operations done, including those outside the window.
    pub done_ever: u64,
    /// Temporary rejections in the window, by code.
    pub refused: BTreeMap<String, u64>,
    /// Failed requests in the window, by code.
    pub failed: BTreeMap<String, u64>,
}

impl Default for Measured {
    fn default() -> Self {
        Self {
            latency: latencies(),
            done: 0,
            done_ever: 0,
            refused: BTreeMap::new(),
            failed: BTreeMap::new(),
        }
    }
}

impl Measured {
    /// Adds another connection's results.
    pub fn add(&mut self, other: &Self) {
        self.latency += &other.latency;
        self.done += other.done;
        self.done_ever += other.done_ever;
        for (sums, counts) in
            [(&mut self.refused, &other.refused), (&mut self.failed, &other.failed)]
        {
            for (code, count) in counts {
                *sums.entry(code.clone()).or_default() += count;
            }
        }
    }
}

/// One connection and its protocol.
pub struct Line {
    /// The socket, for setting timeouts.
    pub socket: TcpStream,
    /// The stream, after the handshake.
    pub stream: Box<dyn Duplex>,
    /// Received bytes that are not decoded yet.
    pub received: BytesMut,
    pub speech: Box<dyn Speech>,
    /// Number of requests in flight.
    pub places: usize,
}

impl std::fmt::Debug for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Line").field("places", &self.places).finish_non_exhaustive()
    }
}

/// Runs each connection on its own thread, and returns the combined results. Calls `mark` at the
/// start and end of the window. Waits for all pending requests, except on broken connections.
///
/// # Errors
///
/// Fails if the run is stopped, a connection closes, or a response is invalid. Also fails if a
/// connection receives no response for 15 s.
pub fn run(
    lines: Vec<Line>,
    window: Window,
    gate: Option<&Arc<Gate>>,
    stop: &Stop,
    mut mark: impl FnMut(),
) -> Result<Measured, String> {
    stop.check()?;
    let begin = monotonic();
    let halt = Arc::new(AtomicBool::new(false));
    let start = |line| {
        let work =
            ConnectionLoop::new(line, begin, window, gate.map(Arc::clone), Arc::clone(&halt));
        std::thread::Builder::new().name("load".into()).spawn(move || work.run_until_finished())
    };
    let threads: Vec<_> = lines.into_iter().map(start).collect();
    let is_running = || {
        let ended = |thread: &io::Result<_>| thread.as_ref().map_or(true, JoinHandle::is_finished);
        stop.signal().is_none() && !threads.iter().any(ended)
    };
    for end in [window.warm_up, window.warm_up + window.time] {
        let left = || (begin + end).saturating_sub(monotonic());
        while !left().is_zero() && is_running() {
            std::thread::sleep(left().min(CHECK_INTERVAL));
        }
        if left().is_zero() {
            mark();
        } else {
            halt.store(true, Ordering::Relaxed);
        }
    }
    let ends: Vec<Result<Measured, String>> = threads
        .into_iter()
        .map(|thread| {
            let thread = thread.map_err(|error| format!("cannot start a thread: {error}"))?;
            thread.join().map_err(|_panic| "a connection's thread panicked")?
        })
        .collect();
    stop.check()?;
    let mut sum = Measured::default();
    for measured in ends {
        sum.add(&measured?);
    }
    Ok(sum)
}

/// The state of one connection's loop.
struct ConnectionLoop {
    line: Line,
    begin: Duration,
    end: Duration,
    /// When each slot's request was first sent.
    first_sent_at: Vec<Duration>,
    /// Paused slots, and when they resume.
    paused: Vec<(Duration, usize, PauseReason)>,
    /// Slots that have not finished.
    unfinished_slots: usize,
    gate: Option<Arc<Gate>>,
    /// Ends the run early.
    halt: Arc<AtomicBool>,
    /// When the connection last received bytes or was idle.
    received_at: Duration,
    measured: Measured,
    out: BytesMut,
}

/// Why a slot is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PauseReason {
    /// The slot is waiting to retry a rejected request.
    Rejected,
    /// The slot is waiting to send a new request. Either the gate was full, or the last request
    /// failed.
    Throttled,
}

impl ConnectionLoop {
    fn new(
        line: Line,
        begin: Duration,
        window: Window,
        gate: Option<Arc<Gate>>,
        halt: Arc<AtomicBool>,
    ) -> Self {
        let first_sent_at = vec![begin; line.places];
        let received_at = begin;
        let begin = begin + window.warm_up;
        Self {
            unfinished_slots: line.places,
            line,
            begin,
            end: begin + window.time,
            first_sent_at,
            paused: Vec::new(),
            gate,
            halt,
            received_at,
            measured: Measured::default(),
            out: BytesMut::new(),
        }
    }

    fn run_until_finished(mut self) -> Result<Measured, String> {
        for place in 0..self.line.places {
            self.start_request(place, monotonic());
        }
        let mut chunk = vec![0; CHUNK_BYTES];
        while self.unfinished_slots > 0 {
            let written = self.line.stream.write_all(&self.out);
            let written = written.and_then(|()| self.line.stream.flush());
            written.map_err(|error| format!("the connection broke: {error}"))?;
            self.out.clear();
            self.read_with_timeout(&mut chunk)?;
            while let Some((place, verdict)) = self.line.speech.hear(&mut self.line.received)? {
                self.record_result_and_schedule_next(place, verdict);
            }
            self.resume_paused_slots();
            if self.halt.load(Ordering::Relaxed) {
                self.end = self.end.min(monotonic());
            }
        }
        Ok(self.measured)
    }

    fn start_request(&mut self, place: usize, now: Duration) {
        if self.gate.as_ref().is_some_and(|gate| !gate.try_admit_job()) {
            self.paused.push((now + GATE_PAUSE, place, PauseReason::Throttled));
            return;
        }
        if let Some(first) = self.first_sent_at.get_mut(place) {
            *first = now;
        }
        self.line.speech.ask(place, false, &mut self.out);
    }

    /// Waits briefly for bytes. The wait ends early if a paused slot must resume.
    fn read_with_timeout(&mut self, chunk: &mut [u8]) -> Result<(), String> {
        let due = self.paused.iter().map(|(due, ..)| *due).min();
        let wait =
            due.map_or(CHECK_INTERVAL, |due| due.saturating_sub(monotonic()).min(CHECK_INTERVAL));
        let wait = wait.max(Duration::from_millis(1));
        let set = self.line.socket.set_read_timeout(Some(wait));
        set.map_err(|error| format!("cannot set a read timeout: {error}"))?;
        let patience =
            if self.halt.load(Ordering::Relaxed) { HALTED_TIMEOUT } else { RESPONSE_TIMEOUT };
        match self.line.stream.read(chunk) {
            Ok(0) => Err("the node closed the connection".into()),
            Ok(count) => {
                self.line.received.extend_from_slice(chunk.get(..count).unwrap_or_default());
                self.received_at = monotonic();
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            Err(error) if is_timeout(&error) => {
                let now = monotonic();
                // While a slot is paused, there might be no pending response.
                if due.is_some() {
                    self.received_at = now;
                }
                match now.saturating_sub(self.received_at) < patience {
                    true => Ok(()),
                    false => Err(format!("no response for {patience:?}")),
                }
            }
            Err(error) => Err(format!("the connection broke: {error}")),
        }
    }

    fn record_result_and_schedule_next(&mut self, place: usize, verdict: Verdict) {
        let now = monotonic();
        let counts = now >= self.begin && now < self.end;
        match verdict {
            Verdict::Done(operations) => {
                self.measured.done_ever += operations;
                if counts {
                    self.measured.done += operations;
                    let first = self.first_sent_at.get(place).copied().unwrap_or(now);
                    self.measured.latency.saturating_record(nanos(now.saturating_sub(first)));
                }
            }
            Verdict::Refused { code, pause } => {
                if counts {
                    *self.measured.refused.entry(code).or_default() += 1;
                }
                if now < self.end {
                    let pause = pause.unwrap_or(PAUSE).min(PAUSE_MAX);
                    self.paused.push((now + pause, place, PauseReason::Rejected));
                    return;
                }
            }
            Verdict::Failed(code) => {
                if counts {
                    *self.measured.failed.entry(code).or_default() += 1;
                }
                // Without a pause, immediate failures would dominate the measurement.
                if now < self.end {
                    self.paused.push((now + PAUSE, place, PauseReason::Throttled));
                    return;
                }
            }
        }
        if now < self.end {
            self.start_request(place, now);
        } else {
            self.unfinished_slots = self.unfinished_slots.saturating_sub(1);
        }
    }

    fn resume_paused_slots(&mut self) {
        if self.paused.is_empty() {
            return;
        }
        let now = monotonic();
        let (due, later): (Vec<_>, Vec<_>) = self.paused.drain(..).partition(|(at, ..)| *at <= now);
        self.paused = later;
        for (_, place, wait) in due {
            match wait {
                PauseReason::Rejected => self.line.speech.ask(place, true, &mut self.out),
                PauseReason::Throttled if now < self.end => self.start_request(place, now),
                PauseReason::Throttled => {
                    self.unfinished_slots = self.unfinished_slots.saturating_sub(1)
                }
            }
        }
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
