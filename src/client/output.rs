//! Reads a job's output from the node that runs it, across attempts.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use futures::stream::unfold;

use crate::client::call::known_nodes::Addr;
use crate::client::client::{Client, unexpected_reply};
use crate::client::clock;
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::jobs::job::Status;
use crate::jobs::job::output_event::Heard;
use crate::types::{Fence, JobId};
use crate::wire::message::{Reply, Request, WAIT_MS_MAX};
use crate::wire::output::full::FullOutput;
use crate::wire::output::{Asker, Output, ReadOutput, ServedBy, Source};

/// Maximum duration of a long poll. Nodes allow longer polls, but a shorter poll detects a dead
/// node sooner.
const POLL_MS_MAX: u64 = 10_000;

/// The reader tries other nodes when a response from the job's node is overdue by this long.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum pause after a response that contains nothing new.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// The pause between reads at the end of the full output, which has no long poll.
const FULL_POLL_PAUSE: Duration = Duration::from_millis(250);

/// Maximum number of bytes read from a running job when `follow` is not set. This is the size
/// of a node's buffer. Without this limit, the read would never finish if the command printed fast
/// enough.
const UNFOLLOWED_BYTES_MAX: u64 = 256 << 10;

const _: () = assert!(POLL_MS_MAX <= WAIT_MS_MAX);

/// Reads the output of one job, switching nodes when the job moves.
#[derive(Debug)]
pub struct OutputReader {
    client: Client,
    id: JobId,
    follows: bool,
    is_full: bool,
    /// The attempt being read.
    fence: Option<Fence>,
    /// Its number, or 0.
    attempt: u32,
    /// Offset of the attempt's next byte.
    from: u64,
    /// Bytes of the attempt received so far.
    received_bytes: u64,
    /// The attempt was read to its end.
    over: bool,
    /// The node that runs the attempt, if known.
    node: Option<Addr>,
    /// The leader reads for this reader, which cannot reach the attempt's node.
    is_relayed: bool,
    /// Whether a node has reported the job's state. Until a node has done so, requests do not wait
    /// for output.
    knows_state: bool,
    events: VecDeque<Heard>,
    /// Records the emitted events, so that they are not repeated.
    emitted: EmittedNotices,
    is_done: bool,
    not_before: Moment,
}

#[derive(Debug, Default)]
struct EmittedNotices {
    waiting: bool,
    postponed: bool,
    lost: bool,
}

impl Client {
    /// Returns a reader for a job's output. It sends no request until [`OutputReader::next`].
    #[must_use]
    pub fn output(&self, id: JobId) -> OutputReader {
        OutputReader {
            client: self.clone(),
            id,
            follows: false,
            is_full: false,
            fence: None,
            attempt: 0,
            from: 0,
            received_bytes: 0,
            over: false,
            node: None,
            is_relayed: false,
            knows_state: false,
            events: VecDeque::new(),
            emitted: EmittedNotices::default(),
            is_done: false,
            not_before: Moment(0),
        }
    }
}

impl OutputReader {
    /// Follows the job through all attempts until it finishes. By default the reader stops at the
    /// end of the current output.
    #[must_use]
    pub fn follow(mut self) -> Self {
        self.follows = true;
        self
    }

    /// Reads all of the last attempt's output, from the files on its worker. [`Heard::Dropped`]
    /// reports any part that is no longer there. [`Heard::Lost`] names the worker if the attempt
    /// has ended without a report, so that its end may be missing.
    #[must_use]
    pub fn full(mut self) -> Self {
        self.is_full = true;
        self
    }

    /// Waits for the next event. Returns `None` after [`Heard::Over`].
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with `NOT_FOUND` if the job does not exist. Returns a different
    /// [`Error`] if no node responds within the request timeout. After a timeout, the next call
    /// resumes at the same position.
    pub async fn next(&mut self) -> Result<Option<Heard>, Error> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }
            if self.is_done {
                return Ok(None);
            }
            clock::sleep_until(self.not_before).await;
            if self.is_full {
                let output = self.poll_full_output().await?;
                self.emit_full_output_events(output);
            } else if let Some(output) = self.poll_node().await? {
                self.emit_output_events(output);
            }
        }
    }

    /// Converts the reader into a stream of events, which resumes after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Heard, Error>> {
        unfold(self, |mut reader| async move {
            match reader.next().await {
                Ok(Some(event)) => Some((Ok(event), reader)),
                Ok(None) => None,
                Err(error) => Some((Err(error), reader)),
            }
        })
    }

    /// Polls the attempt's node, or any node if the attempt's node is unknown. Returns `None` if
    /// the attempt's node did not respond.
    async fn poll_node(&mut self) -> Result<Option<Output>, Error> {
        let wait_ms = if self.follows && self.knows_state { POLL_MS_MAX } else { 0 };
        let (id, fence, from, over) = (self.id, self.fence, self.from, self.over);
        let read = ReadOutput { id, fence, from, over, wait_ms, served_by: ServedBy::AnyNode };
        if self.is_relayed
            && let Some(output) = self.poll_through_leader(read.clone()).await
        {
            return Ok(Some(output));
        }
        let request = Request::ReadOutput(read.clone());
        let now = clock::now();
        let poll = Duration::from_millis(wait_ms);
        let Some(node) = self.node.clone() else {
            let until = now.after(poll.saturating_add(self.client.request_timeout));
            let Reply::Output(output) =
                self.client.call_with_deadline(request, None, until).await?
            else {
                return Err(unexpected_reply());
            };
            return Ok(Some(*output));
        };
        let why =
            match self.client.request_once(&node, request, now.after(poll + NODE_TIMEOUT)).await {
                Ok(Reply::Output(output)) => return Ok(Some(*output)),
                Ok(_) => return Err(unexpected_reply()),
                Err(why) => why,
            };
        self.node = None;
        if let Some(output) = self.poll_through_leader(ReadOutput { wait_ms: 0, ..read }).await {
            return Ok(Some(output));
        }
        if !std::mem::replace(&mut self.emitted.lost, true) {
            self.events.push_back(Heard::Lost { addr: node.to_string(), why });
        }
        self.not_before = clock::now().after(POLL_PAUSE);
        Ok(None)
    }

    /// Reads through the leader. Returns `None` if the leader cannot reach the node either.
    async fn poll_through_leader(&mut self, read: ReadOutput) -> Option<Output> {
        // It can take as long again until a follower forwards the request.
        let until = clock::now().after(Duration::from_millis(read.wait_ms) + 2 * NODE_TIMEOUT);
        let request = Request::ReadOutput(ReadOutput { served_by: ServedBy::Leader, ..read });
        let reply = self.client.call_with_deadline(request, None, until).await;
        let output = if let Ok(Reply::Output(output)) = reply { Some(*output) } else { None };
        let output = output.filter(|output| output.source != Source::Elsewhere);
        self.is_relayed = output.is_some();
        output
    }

    async fn poll_full_output(&self) -> Result<FullOutput, Error> {
        // After the end of an attempt, look for a later one.
        let (fence, from) = if self.over { (None, 0) } else { (self.fence, self.from) };
        let request = Request::ReadFullOutput { id: self.id, fence, from, asker: Asker::Client };
        let Reply::FullOutput(output) = self.client.request(request).await? else {
            return Err(unexpected_reply());
        };
        Ok(*output)
    }

    fn emit_full_output_events(&mut self, output: FullOutput) {
        let FullOutput { status, attempt, fence, worker, from, bytes, running, length, .. } =
            output;
        let was_over = self.over && fence == self.fence;
        if let Some(fence) = fence.filter(|fence| self.fence != Some(*fence)) {
            if self.follows && attempt > self.attempt.saturating_add(1) {
                self.events.push_back(Heard::Missed);
            }
            (self.fence, self.attempt, self.from, self.over) = (Some(fence), attempt, 0, false);
            self.events.push_back(Heard::Attempt { attempt, fence, worker: worker.clone() });
        }
        if fence.is_some() && !was_over {
            // A command that prints faster than this reader reads would keep it going forever.
            let is_outrun = running && !self.follows && self.from > 0 && from > self.from;
            let is_at_end =
                bytes.is_empty() || is_outrun || Some(from + bytes.len() as u64) == length;
            self.emit_bytes(from, bytes);
            if !is_at_end {
                return;
            }
            self.emit_bytes(length.unwrap_or(from), Bytes::new());
            self.over = !running;
            if let Some(worker) = worker.filter(|_| self.over && length.is_none()) {
                let why = "the attempt ended without a report".into();
                self.events.push_back(Heard::Lost { addr: worker.to_string(), why });
            }
            if self.over && self.follows {
                return;
            }
        } else if fence.is_none() {
            self.emit_waits_once();
        }
        self.not_before = clock::now().after(FULL_POLL_PAUSE);
        if !self.follows || status.is_final() && !running {
            self.events.push_back(Heard::Over(status));
            self.is_done = true;
        }
    }

    fn emit_output_events(&mut self, output: Output) {
        let before = self.state_for_change_detection();
        // A redirect to another node does not report the job's state.
        self.knows_state |= output.source != Source::Elsewhere;
        self.events.extend((output.missed && self.follows).then_some(Heard::Missed));
        match output.source {
            Source::None => {
                self.emit_failed_attempt(&output);
                self.emit_waits_once();
                self.finish_unless_following(output.status);
            }
            Source::Elsewhere => self.node = output.addr.map(|addr| Addr::from(addr.as_str())),
            Source::Later => {
                self.reset_and_emit_if_new_attempt(&output);
                if !std::mem::replace(&mut self.emitted.postponed, true) {
                    self.events.push_back(Heard::Later);
                }
                self.finish_unless_following(output.status);
            }
            Source::Live => self.emit_live_output(output),
            Source::Kept => self.emit_stored_output_and_finish(output),
        }
        if before == self.state_for_change_detection() {
            self.not_before = clock::now().after(POLL_PAUSE);
        }
    }

    fn emit_waits_once(&mut self) {
        if !std::mem::replace(&mut self.emitted.waiting, true) {
            self.events.push_back(Heard::Waits);
        }
    }

    /// Returns the parts of the state that change when a response contains something new.
    fn state_for_change_detection(&self) -> (usize, Option<Fence>, bool, Option<Addr>) {
        (self.events.len(), self.fence, self.over, self.node.clone())
    }

    /// Resets the position if the response is for a new attempt.
    fn reset_and_emit_if_new_attempt(&mut self, output: &Output) {
        let Some(fence) = output.fence.filter(|fence| self.fence != Some(*fence)) else { return };
        (self.fence, self.from, self.received_bytes, self.over) = (Some(fence), 0, 0, false);
        self.emitted = EmittedNotices::default();
        let Output { attempt, worker, .. } = output;
        let (attempt, worker) = (*attempt, worker.clone());
        self.events.push_back(Heard::Attempt { attempt, fence, worker });
    }

    /// Emits the output of the last attempt of a job that waits for a retry.
    fn emit_failed_attempt(&mut self, output: &Output) {
        if output.bytes.is_empty() || self.fence.is_some() {
            return;
        }
        // An interrupted attempt keeps its number, so there may be no earlier number.
        self.reset_and_emit_if_new_attempt(&Output {
            attempt: output.attempt.saturating_sub(1).max(1),
            ..output.clone()
        });
        self.events.extend(output.cut.then_some(Heard::End));
        self.emit_bytes(0, output.bytes.clone());
        self.over = true;
    }

    fn emit_live_output(&mut self, output: Output) {
        self.reset_and_emit_if_new_attempt(&output);
        self.emitted.lost = false;
        let Output { from, mut bytes, over, status, cut, .. } = output;
        self.events.extend(cut.then_some(Heard::End));
        let has_news = !bytes.is_empty();
        if !self.follows {
            let left = UNFOLLOWED_BYTES_MAX.saturating_sub(self.received_bytes);
            bytes.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        }
        self.emit_bytes(from, bytes);
        self.over |= over;
        if over && status == Status::Pending {
            self.emit_waits_once();
        }
        if !has_news || self.over || self.received_bytes >= UNFOLLOWED_BYTES_MAX {
            self.finish_unless_following(status);
        }
    }

    fn emit_stored_output_and_finish(&mut self, output: Output) {
        self.reset_and_emit_if_new_attempt(&output);
        let Output { from, bytes, cut, status, .. } = output;
        if cut && !self.over {
            self.events.extend([Heard::End, Heard::Bytes(bytes)]);
        } else if !self.over {
            self.emit_bytes(from, bytes);
        }
        self.events.push_back(Heard::Over(status));
        self.is_done = true;
    }

    /// Emits bytes that start at offset `from`, and reports any gap before them.
    fn emit_bytes(&mut self, from: u64, bytes: Bytes) {
        let dropped = from.saturating_sub(self.from);
        if dropped > 0 {
            self.events.push_back(Heard::Dropped(dropped));
        }
        self.from = self.from.max(from.saturating_add(bytes.len() as u64));
        self.received_bytes = self.received_bytes.saturating_add(bytes.len() as u64);
        if !bytes.is_empty() {
            self.events.push_back(Heard::Bytes(bytes));
        }
    }

    fn finish_unless_following(&mut self, status: Status) {
        if !self.follows {
            self.events.push_back(Heard::Over(status));
            self.is_done = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_caps_live_output_unless_following() {
        let client = Client::builder().seeds(["127.0.0.1:1"]).build().unwrap();
        for (follows, expected) in [(false, UNFOLLOWED_BYTES_MAX), (true, 300_000)] {
            let mut reader = OutputReader { follows, ..client.output(JobId([1; 16])) };
            for from in [0, 100_000, 200_000] {
                reader.emit_output_events(Output {
                    status: Status::Running,
                    attempt: 1,
                    fence: Some(Fence(1)),
                    worker: None,
                    source: Source::Live,
                    addr: None,
                    from,
                    bytes: vec![0; 100_000].into(),
                    over: false,
                    cut: false,
                    missed: false,
                });
            }
            assert_eq!((reader.received_bytes, reader.is_done), (expected, !follows));
        }
    }
}
