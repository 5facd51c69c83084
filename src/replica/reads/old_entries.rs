//! Reads applied entries for clients, to list the log or to rebuild an earlier state.

use std::collections::BTreeMap;

use crate::raft::core::LogGone;
use crate::raft::effects::ReadLog;
use crate::raft::message::Entry;
use crate::replica::core::Replica;
use crate::replica::reads::from_image::log_line;
use crate::replica::reads::point_in_time::{HISTORY_LIMITS, Image};
use crate::replica::view::Answer;
use crate::types::Index;
use crate::wire::message::{Code, Refusal, Reply, Request};

/// Maximum entries in a response to `ListLog`.
const LOG_LINES_MAX: u32 = 1000;

/// A response to `ListLog` reads at most this many bytes of entries.
const LOG_LINES_BYTES_MAX: usize = 256 << 10;

/// When an image is rolled forward, each fetch reads at most this many bytes of entries.
const PAST_BYTES_MAX: usize = 1 << 20;

/// Maximum concurrent disk reads for clients. More are rejected with `RESOURCE_EXHAUSTED`.
const IN_FLIGHT_MAX: usize = 16;

/// The first token for a client's read. Raft's own reads use lower tokens.
const FIRST_TOKEN: u64 = 1 << 63;

#[derive(Debug)]
enum ReadPurpose<W> {
    /// To list the entries.
    Lines(W),
    /// The entries roll an image forward to an index. The response is then built from that image.
    Past { image: Box<Image>, to: Index, request: Request, waiter: W },
}

/// The disk reads in progress.
#[derive(Debug)]
pub(in crate::replica) struct OldEntries<W> {
    next: u64,
    pending: BTreeMap<u64, ReadPurpose<W>>,
}

impl<W> Default for OldEntries<W> {
    fn default() -> Self {
        Self { next: FIRST_TOKEN, pending: BTreeMap::new() }
    }
}

impl<W> Replica<W> {
    pub(in crate::replica) fn serve_log_listing(&mut self, from: Index, limit: u32, waiter: W) {
        let limit = u64::from(limit.clamp(1, LOG_LINES_MAX));
        let from = from.max(self.raft.status().first_index).max(Index(1));
        let last = self.machine.applied_index();
        if from > last {
            return self.respond(waiter, Reply::Log(Vec::new()));
        }
        let to = Index((from.0 + limit - 1).min(last.0));
        self.fetch_log_entries(from, to, LOG_LINES_BYTES_MAX, ReadPurpose::Lines(waiter));
    }

    /// Serves a read from the state at an earlier index.
    pub(in crate::replica) fn serve_point_in_time_read(
        &mut self,
        index: Index,
        request: Request,
        waiter: W,
    ) {
        let Some(machine) = self.image_at_or_before(index) else {
            return self.reject_too_old_point_in_time(index, waiter);
        };
        let image = Box::new(Image::from(machine.clone()));
        self.continue_point_in_time_read(image, index, request, waiter);
    }

    /// Responds if the image has reached `to`, and otherwise fetches the missing entries.
    fn continue_point_in_time_read(
        &mut self,
        image: Box<Image>,
        to: Index,
        request: Request,
        waiter: W,
    ) {
        let from = image.index_after_replay().next();
        if from > to {
            self.out.answers.push((waiter, Answer::Image { image, request }));
            return;
        }
        self.fetch_log_entries(
            from,
            to,
            PAST_BYTES_MAX,
            ReadPurpose::Past { image, to, request, waiter },
        );
    }

    fn reject_too_old_point_in_time(&mut self, index: Index, waiter: W) {
        let first = self.reads.past.first_index().unwrap_or(self.machine.applied_index());
        let text = format!(
            "entry {index} is too old, because {HISTORY_LIMITS}: the earliest entry that this node \
             can read is {first}"
        );
        self.reject(waiter, Refusal::new(Code::FailedPrecondition, text));
    }

    /// Reads entries from memory, or else from the disk.
    fn fetch_log_entries(
        &mut self,
        from: Index,
        to: Index,
        bytes_max: usize,
        wanted: ReadPurpose<W>,
    ) {
        if let Some(entries) = self.raft.entries(from, to, bytes_max) {
            return self.on_entries_fetched(wanted, entries);
        }
        if self.reads.old_entries.pending.len() >= IN_FLIGHT_MAX {
            return self.reject_log_read(wanted);
        }
        let token = self.reads.old_entries.next;
        self.reads.old_entries.next += 1;
        self.reads.old_entries.pending.insert(token, wanted);
        self.out.read_log.push(ReadLog { token, from, to, bytes_max });
    }

    fn reject_log_read(&mut self, wanted: ReadPurpose<W>) {
        let (ReadPurpose::Lines(waiter) | ReadPurpose::Past { waiter, .. }) = wanted;
        let refusal = match self.cluster.damaged.contains(&self.config.raft.id) {
            true => Refusal::unavailable("this node is repairing its log; use another node"),
            false => Refusal::exhausted("too many log reads are in progress; retry later", 1000),
        };
        self.reject(waiter, refusal);
    }

    fn on_entries_fetched(&mut self, wanted: ReadPurpose<W>, entries: Vec<Entry>) {
        match wanted {
            ReadPurpose::Lines(waiter) => {
                let mut lines: Vec<_> = entries.iter().map(log_line).collect();
                for line in lines.iter_mut().filter(|line| line.now_ms.0 > 0) {
                    line.now_ms =
                        self.machine.calendar().wall_time_of_entry(line.index, line.now_ms);
                }
                self.respond(waiter, Reply::Log(lines));
            }
            ReadPurpose::Past { mut image, to, request, waiter } => {
                image.add_pending_entries(entries);
                self.continue_point_in_time_read(image, to, request, waiter);
            }
        }
    }

    /// Passes the result of a disk read to the requester, which is either Raft or a client.
    pub(in crate::replica) fn on_log_read(
        &mut self,
        token: u64,
        result: Result<Vec<Entry>, LogGone>,
    ) {
        if token < FIRST_TOKEN {
            return self.raft.log_read(token, result);
        }
        let Some(wanted) = self.reads.old_entries.pending.remove(&token) else { return };
        match (result, wanted) {
            // The disk thread was too busy.
            (Ok(entries), wanted) if entries.is_empty() => self.reject_log_read(wanted),
            (Ok(entries), wanted) => self.on_entries_fetched(wanted, entries),
            (Err(gone), ReadPurpose::Lines(waiter)) => {
                let text =
                    format!("this node's log begins at {}; read from there", gone.first_index);
                self.reject(waiter, Refusal::new(Code::FailedPrecondition, text));
            }
            (Err(_), ReadPurpose::Past { to, waiter, .. }) => {
                self.reject_too_old_point_in_time(to, waiter)
            }
        }
    }
}
