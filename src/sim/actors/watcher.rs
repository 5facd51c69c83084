//! A simulated client that watches events across nodes and checks them against the log.
//!
//! No event may be missing, duplicated, or different between nodes. It also makes historical reads.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use crate::jobs::change::{Change, Event, Position, What};
use crate::sim::actors::calls::{Calling, Sending, Up};
use crate::sim::checks::rereads::Rereads;
use crate::sim::violation::Violation;
use crate::types::{Index, Millis, NodeId, QueueName};
use crate::wire::message::{Code, Reply, Request, Watch, Watched};

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

/// Maximum recent entries kept.
const REMEMBERED_MAX: usize = 8192;

/// The events that the entries actually produced.
#[derive(Debug)]
pub struct Told {
    /// The record is complete from this index.
    first: Index,
    entries: BTreeMap<Index, (Millis, Vec<Change>)>,
}

impl Default for Told {
    fn default() -> Self {
        Self { first: Index(1), entries: BTreeMap::new() }
    }
}

impl Told {
    /// Records an entry's events.
    pub fn push(&mut self, index: Index, now: Millis, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.entries.insert(index, (now, changes));
        }
        if self.entries.len() > REMEMBERED_MAX
            && let Some((oldest, _)) = self.entries.pop_first()
        {
            self.first = oldest.next();
        }
    }

    /// Records that the events up to this index are unknown.
    pub fn jump(&mut self, to: Index) {
        self.entries.clear();
        self.first = to.next();
    }

    /// Returns the events in `(after, to]`, or `None` if some are unknown.
    fn events_between(&self, watch: &Watch, after: Position, to: Position) -> Option<Vec<Event>> {
        if after < Position::before(self.first) {
            return None;
        }
        let mut events = Vec::new();
        for (index, (now_ms, changes)) in self.entries.range(after.index..=to.index) {
            for (change, n) in changes.iter().zip(1..) {
                let position = Position { index: *index, n };
                let is_asked =
                    watch.queue.as_ref().is_none_or(|queue| change.queue.as_ref() == Some(queue))
                        && !(watch.no_progress && change.what == What::Progress);
                if position > after && position <= to && is_asked {
                    events.push(Event { position, now_ms: *now_ms, change: change.clone() });
                }
            }
        }
        Some(events)
    }
}

#[derive(Debug)]
pub struct Watcher {
    nodes: u64,
    rng: Rng,
    calls: Calling<()>,
    watch: Watch,
    next_at: u64,
    /// Events received and verified.
    checked: u64,
    rereads: Rereads,
}

impl Watcher {
    /// Each watcher filters by queue with probability 1/2, and omits progress events with
    /// probability 1/2.
    #[must_use]
    pub fn new(seed: u64, nodes: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let queue = rng.bool().then(|| QueueName::new("a").unwrap_or_default());
        let no_progress = rng.bool();
        Self {
            nodes,
            calls: Calling::new(nodes, rng.u64(..)),
            rng,
            watch: Watch { oldest: true, queue, no_progress, ..Watch::default() },
            next_at: 0,
            checked: 0,
            rereads: Rereads::default(),
        }
    }

    /// Checks responses and collects outgoing requests. Queries the next node only if `more` is
    /// set.
    pub fn step(
        &mut self,
        now: u64,
        more: bool,
        up: Up<'_>,
        history: &Told,
        sendings: &mut Vec<Sending>,
    ) -> Result<(), Violation> {
        self.check_finished_calls(history)?;
        if more && now >= self.next_at && self.calls.is_empty() {
            self.next_at = now + self.rng.u64(1..200);
            let request = if self.rng.u32(0..4) == 0 {
                self.rereads.ask(&mut self.rng)
            } else {
                let wait_ms = if self.rng.bool() { 0 } else { self.rng.u64(0..2000) };
                Request::Watch(Watch { wait_ms, ..self.watch.clone() })
            };
            let node = NodeId(self.rng.u64(1..=self.nodes));
            self.calls.begin_at((), request, Some(node), now, REQUEST_TIMEOUT, 0);
        }
        self.calls.step(now, up, sendings);
        self.check_finished_calls(history)
    }

    fn check_finished_calls(&mut self, history: &Told) -> Result<(), Violation> {
        for done in self.calls.take_done() {
            match done.result {
                Ok(Reply::Watched(watched)) => self.check_response(&watched, history)?,
                Ok(Reply::ReadAt { index, reply }) => {
                    self.rereads.take(&done.request, index, *reply)?;
                }
                // The requested index is too old, or the node has not reached it yet.
                Err(_) if matches!(*done.request, Request::ReadAt { .. }) => {}
                // The watcher is too far behind this node. The watcher eventually starts over.
                Err(error) => {
                    let is_gone = error
                        .refusal()
                        .is_some_and(|refusal| refusal.code == Code::FailedPrecondition);
                    if is_gone && self.rng.u32(0..4) == 0 {
                        (self.watch.after, self.watch.oldest) = (None, true);
                    }
                }
                Ok(other) => {
                    return Err(format!(
                        "a watch received the response {other:?}; expected events or a refusal"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks a response against the actual events.
    fn check_response(&mut self, watched: &Watched, history: &Told) -> Result<(), Violation> {
        let Watched { events, next } = watched;
        if let Some(after) = self.watch.after {
            if *next < after {
                return Err(format!(
                    "a watch went back from position {after} to {next}; expected it to advance"
                ));
            }
            if let Some(expected) = history.events_between(&self.watch, after, *next)
                && expected != *events
            {
                return Err(format!(
                    "a watch from {after} to {next} returned {} events; expected {}: got \
                     {events:?}, expected {expected:?}",
                    events.len(),
                    expected.len()
                ));
            }
        }
        self.checked += events.len() as u64;
        (self.watch.after, self.watch.oldest) = (Some(*next), false);
        Ok(())
    }

    /// Returns the time of its next step.
    #[must_use]
    pub fn wake_at(&self, more: bool) -> u64 {
        let own = if more && self.calls.is_empty() { self.next_at } else { u64::MAX };
        own.min(self.calls.wake_at())
    }

    pub fn answered(&mut self, corr: u64, reply: Reply, now: u64) {
        self.calls.answered(corr, reply, now);
    }

    /// Handles a node's death.
    pub fn broke(&mut self, node: NodeId, now: u64) {
        self.calls.broke(node, now);
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the number of historical reads that matched an earlier read.
    #[must_use]
    pub fn reread(&self) -> u64 {
        self.rereads.checked()
    }

    /// Returns the number of events verified.
    #[must_use]
    pub fn checked(&self) -> u64 {
        self.checked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position_at(index: u64, n: u32) -> Position {
        Position { index: Index(index), n }
    }

    fn history() -> Told {
        let mut history = Told::default();
        history.push(Index(5), Millis(1), vec![Change::new(What::Due), Change::new(What::Failed)]);
        history.push(Index(7), Millis(2), vec![Change::new(What::Completed)]);
        history
    }

    fn event(position: Position, now_ms: u64, what: What) -> Event {
        Event { position, now_ms: Millis(now_ms), change: Change::new(what) }
    }

    fn check_events(events: Vec<Event>, next: Position) -> Result<(), Violation> {
        let mut watcher = Watcher::new(1, 3);
        watcher.watch = Watch { after: Some(position_at(5, 1)), ..Watch::default() };
        watcher.check_response(&Watched { events, next }, &history())
    }

    #[test]
    fn missing_duplicate_and_changed_events_are_detected() {
        let whole = || {
            vec![
                event(position_at(5, 2), 1, What::Failed),
                event(position_at(7, 1), 2, What::Completed),
            ]
        };
        assert_eq!(check_events(whole(), position_at(8, 0)), Ok(()));
        assert_eq!(check_events(Vec::new(), position_at(5, 1)), Ok(()));
        assert!(check_events(whole().split_off(1), position_at(8, 0)).is_err(), "a gap");
        assert!(
            check_events([whole(), whole()].concat(), position_at(8, 0)).is_err(),
            "a repetition"
        );
        assert!(check_events(Vec::new(), position_at(8, 0)).is_err(), "passed over");
        let other = event(position_at(7, 1), 2, What::Failed);
        assert!(
            check_events(vec![whole().remove(0), other], position_at(8, 0)).is_err(),
            "a difference"
        );
        assert!(check_events(Vec::new(), position_at(5, 0)).unwrap_err().contains("went back"));
    }
}
