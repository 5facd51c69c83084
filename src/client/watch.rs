//! Streams the cluster's changes in order, from any node, without gaps or duplicates.

use std::collections::VecDeque;
use std::time::Duration;

use futures::Stream;
use futures::stream::unfold;

use crate::client::call::known_nodes::Addr;
use crate::client::client::{Client, unexpected_reply};
use crate::client::clock;
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::jobs::change::{Event, Position};
use crate::types::{JobId, QueueName};
use crate::wire::message::{Code, Reply, Request, WAIT_MS_MAX, Watch, Watched};

/// Maximum duration of a long poll. It is below the node's limit, to detect a dead node sooner.
const POLL_MS_MAX: u64 = 20_000;

/// Minimum pause between polls, so that changes in quick succession share a response.
const POLL_PAUSE: Duration = Duration::from_millis(10);

/// When one node has discarded changes, the watcher asks the other nodes, each with this timeout.
/// The timeout is short because some nodes may be down.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

const _: () = assert!(POLL_MS_MAX <= WAIT_MS_MAX);

/// Where a watch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// At the next change.
    Now,
    /// Start at the oldest change that the first contacted node still has.
    Oldest,
    /// Start at the first change after this position.
    After(Position),
}

/// Reads the cluster's changes in order. Positions are the same on every node, so the watcher can
/// switch nodes at any time.
///
/// Nodes keep a limited number of changes, but the watcher never skips a change. If every node has
/// discarded the next change, the watcher returns `FAILED_PRECONDITION`. The error includes the
/// oldest available position.
#[derive(Debug)]
pub struct Watcher {
    client: Client,
    watch: Watch,
    /// The node to poll. Set only after another node has discarded the requested changes.
    node: Option<Addr>,
    not_before: Moment,
}

impl Client {
    /// Returns a watcher. It sends no request until [`Watcher::next`].
    #[must_use]
    pub fn watch(&self, from: From) -> Watcher {
        let watch = Watch::default();
        let mut watcher =
            Watcher { client: self.clone(), watch, node: None, not_before: Moment(0) };
        watcher.begin_anew(from);
        watcher
    }
}

impl Watcher {
    /// Moves the watcher to `from`, skipping any changes in between.
    pub fn begin_anew(&mut self, from: From) {
        (self.watch.after, self.watch.oldest) = match from {
            From::Now => (None, false),
            From::Oldest => (None, true),
            From::After(position) => (Some(position), false),
        };
        self.node = None;
    }

    /// Limits the watch to one queue.
    #[must_use]
    pub fn queue(mut self, queue: QueueName) -> Self {
        self.watch.queue = Some(queue);
        self
    }

    /// Limits the watch to one job.
    #[must_use]
    pub fn job(mut self, job: JobId) -> Self {
        self.watch.job = Some(job);
        self
    }

    /// Omits progress reports.
    #[must_use]
    pub fn without_progress(mut self) -> Self {
        self.watch.no_progress = true;
        self
    }

    /// Returns how far the watcher has read, or `None` before the first response.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.watch.after
    }

    /// Waits up to about 20 s for changes, and returns them in order. The result may be empty.
    ///
    /// # Errors
    /// Any [`Error`]. The next call resumes at the same position.
    pub async fn next(&mut self) -> Result<Vec<Event>, Error> {
        clock::sleep_until(self.not_before).await;
        // The first request does not wait, because it only establishes the position.
        let wait_ms = if self.watch.after.is_some() { POLL_MS_MAX } else { 0 };
        let time = self.client.request_timeout;
        let Watched { events, next } = match self.poll_node(self.node.clone(), wait_ms, time).await
        {
            Err(error) if is_history_discarded(&error) => self.try_all_nodes(error).await?,
            Err(error) => {
                self.node = None;
                return Err(error);
            }
            Ok(watched) => watched,
        };
        self.watch.oldest = false;
        self.watch.after = Some(next);
        self.not_before = clock::now().after(POLL_PAUSE);
        Ok(events)
    }

    /// Converts the watcher into an endless stream of changes, which resumes after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, Error>> {
        unfold((self, VecDeque::new()), |(mut watcher, mut ready)| async move {
            loop {
                if let Some(event) = ready.pop_front() {
                    return Some((Ok(event), (watcher, ready)));
                }
                match watcher.next().await {
                    Ok(events) => ready.extend(events),
                    Err(error) => return Some((Err(error), (watcher, ready))),
                }
            }
        })
    }

    /// Polls `node`, or any node. The timeout is `wait_ms` plus `time`.
    async fn poll_node(
        &self,
        node: Option<Addr>,
        wait_ms: u64,
        time: Duration,
    ) -> Result<Watched, Error> {
        let request = Request::Watch(Watch { wait_ms, ..self.watch.clone() });
        let until = clock::now().after(Duration::from_millis(wait_ms).saturating_add(time));
        let Reply::Watched(watched) = self.client.call_with_deadline(request, node, until).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(watched)
    }

    /// Tries every node, because nodes discard changes at different times.
    async fn try_all_nodes(&mut self, mut error: Error) -> Result<Watched, Error> {
        for addr in self.client.known_node_addrs() {
            match self.poll_node(Some(addr.clone()), 0, LOOKUP_TIMEOUT).await {
                Ok(watched) => {
                    self.node = Some(addr);
                    return Ok(watched);
                }
                // Treat a node that does not respond as not having the changes.
                Err(other) if is_history_discarded(&other) => error = other,
                Err(_) => {}
            }
        }
        self.node = None;
        Err(error)
    }
}

pub(super) fn is_history_discarded(error: &Error) -> bool {
    error.refusal().is_some_and(|refusal| refusal.code == Code::FailedPrecondition)
}
