//! The consistency options of read-only subcommands, and the reads that use them.

use clap::Args;

use crate::cli::support::exit::{Failure, narrate};
use crate::cli::support::session::Session;
use crate::client::reads::Page;
use crate::format::values;
use crate::jobs::groups::{GroupException, GroupRules, QueueGroups};
use crate::jobs::job::JobView;
use crate::jobs::reason::DetailedExplanation;
use crate::types::{Index, JobId, QueueName};
use crate::wire::message::{
    Filter, LIST_QUEUES_MAX, QueueFilter, QueueView, Reply, Request, WorkerView,
};
use crate::wire::reads::{Consistency, Detail};

/// Options of every read-only subcommand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub struct ReadArgs {
    /// Read one node's local state, which may be out of date. This works without a leader.
    ///
    /// With several addresses, any of those nodes may respond.
    #[arg(long, conflicts_with = "min_index", help_heading = "Read consistency")]
    pub stale: bool,

    /// Read a node's state once it has applied log entry N; exit code 4 if --timeout expires first.
    #[arg(long, value_name = "N", value_parser = values::entry, help_heading = "Read consistency")]
    #[arg(allow_negative_numbers = true)]
    pub min_index: Option<u64>,

    /// Read the state as it was at log entry N.
    ///
    /// N must be recent. A node keeps only as much history as `node --history` allows. Its history
    /// begins at the snapshot that it loaded at startup. The exit code is 4 if --timeout expires
    /// before entry N is applied.
    #[arg(long, value_name = "N", value_parser = values::entry, help_heading = "Read consistency")]
    #[arg(allow_negative_numbers = true, conflicts_with_all = ["stale", "min_index"])]
    pub at_index: Option<u64>,

    /// Print the log index of the read to stderr.
    ///
    /// By default, a read includes everything that was acknowledged before it.
    #[arg(long, help_heading = "Read consistency")]
    pub show_index: bool,
}

/// The log indexes of a subcommand's first and last response.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    first: Option<Index>,
    last: Option<Index>,
}

impl Seen {
    pub fn note(&mut self, index: Option<Index>) {
        self.first = self.first.or(index);
        self.last = index.or(self.last);
    }
}

impl ReadArgs {
    /// Returns the requested consistency, if any.
    #[must_use]
    pub fn consistency(&self) -> Option<Consistency> {
        match (self.stale, self.min_index, self.at_index) {
            (true, ..) => Some(Consistency::Stale),
            (false, Some(index), _) => Some(Consistency::MinIndex(Index(index))),
            (false, None, Some(index)) => Some(Consistency::AtIndex(Index(index))),
            (false, None, None) => self.show_index.then_some(Consistency::Linearizable),
        }
    }

    /// Returns "then" for a historical read, and "now" otherwise.
    #[must_use]
    pub fn when(&self) -> &'static str {
        if self.at_index.is_some() { "then" } else { "now" }
    }

    /// Prints the indexes of the responses if `--show-index` is given.
    pub fn tell(&self, seen: Seen) {
        match (seen.first, seen.last) {
            (Some(first), Some(last)) if self.show_index && first == last => {
                narrate(&format!("raftq: read at index {first}"));
            }
            (Some(first), Some(last)) if self.show_index => {
                narrate(&format!("raftq: read page by page, at index {first} to {last}"));
            }
            (Some(_) | None, _) => {}
        }
    }

    fn send_read(&self, read: Request, session: &Session) -> Result<Reply, Failure> {
        let (reply, index) = session.read(read, self.consistency())?;
        self.tell(Seen { first: index, last: index });
        Ok(reply)
    }

    pub(in crate::cli) fn fetch_job(
        &self,
        id: JobId,
        detail: Detail,
        session: &Session,
    ) -> Result<JobView, Failure> {
        let reply = self.send_read(Request::GetJob { id, detail }, session)?;
        if let Reply::Job(it) = reply { Ok(*it) } else { Err(unexpected_reply_error(&reply)) }
    }

    pub(crate) fn fetch_explanation(
        &self,
        id: JobId,
        session: &Session,
    ) -> Result<DetailedExplanation, Failure> {
        let (reply, index) = session.read(Request::WhyJob { id }, self.consistency())?;
        self.tell(Seen { first: index, last: index });
        if let Reply::Explained(why) = reply {
            Ok(*why)
        } else {
            Err(unexpected_reply_error(&reply))
        }
    }

    pub fn workers(&self, session: &Session) -> Result<Vec<WorkerView>, Failure> {
        let reply = self.send_read(Request::ListWorkers, session)?;
        if let Reply::Workers(workers) = reply {
            Ok(workers)
        } else {
            Err(unexpected_reply_error(&reply))
        }
    }

    /// Fetches a page of jobs and the read's log index. The caller passes the index to
    /// [`ReadArgs::tell`].
    pub fn page(&self, filter: Filter, session: &Session) -> Result<Page, Failure> {
        let (reply, index) = session.read(filter.into_request(), self.consistency())?;
        let unexpected_reply = unexpected_reply_error(&reply);
        let page = Page::of(reply).map_err(|_other_answer| unexpected_reply)?;
        Ok(Page { index, ..page })
    }

    /// Fetches up to `limit` of a queue's busiest groups.
    pub(in crate::cli) fn fetch_groups(
        &self,
        queue: &QueueName,
        limit: u32,
        session: &Session,
    ) -> Result<QueueGroups, Failure> {
        let reply =
            self.send_read(Request::ListGroups { queues: vec![queue.clone()], limit }, session)?;
        let groups = if let Reply::Groups(queues) = &reply { queues.first() } else { None };
        groups.cloned().ok_or_else(|| unexpected_reply_error(&reply))
    }

    /// Fetches each queue's rules for groups and their exceptions, in order.
    pub(in crate::cli) fn fetch_group_rules(
        &self,
        queues: &[QueueView],
        session: &Session,
    ) -> Result<Vec<(GroupRules, Vec<GroupException>)>, Failure> {
        let mut rules = Vec::new();
        for page in queues.chunks(LIST_QUEUES_MAX) {
            let names = page.iter().map(|queue| queue.name.clone()).collect();
            let read = Request::ListGroups { queues: names, limit: 0 };
            let (reply, _) = session.read(read, self.consistency())?;
            let Reply::Groups(page) = reply else { return Err(unexpected_reply_error(&reply)) };
            rules.extend(page.into_iter().map(|queue| (queue.rules, queue.exceptions)));
        }
        Ok(rules)
    }

    /// Fetches the queues that have jobs or rules, sorted by name.
    pub fn queues(&self, session: &Session) -> Result<Vec<QueueView>, Failure> {
        let mut queues: Vec<QueueView> = Vec::new();
        let mut seen = Seen::default();
        loop {
            let after = queues.last().map(|queue| queue.name.clone());
            let read = Request::ListQueues(QueueFilter { after, limit: 0 });
            let (reply, index) = session.read(read, self.consistency())?;
            seen.note(index);
            let Reply::Queues { queues: page, more } = reply else {
                return Err(unexpected_reply_error(&reply));
            };
            let is_last = !more || page.is_empty();
            queues.extend(page);
            if is_last {
                self.tell(seen);
                return Ok(queues);
            }
        }
    }
}

/// Returns the error for a response of the wrong kind. This cannot happen, because the client
/// library rejects such responses.
pub(in crate::cli) fn unexpected_reply_error(reply: &Reply) -> Failure {
    let text = format!("a node sent an unexpected response of kind 0x{:02x}", reply.kind());
    Failure::other(text)
}
