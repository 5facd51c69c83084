//! The replicated state of bulk operations.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::jobs::access::{By, TokenId};
use crate::jobs::bulk::{Action, OperationId, Rejection};
use crate::queue::digest::{Fold, Sum};
use crate::queue::job::status_code;
use crate::types::{Index, JobId, Millis, QueueName};

/// Maximum number of operations. Every entry scans them.
const OPERATIONS_MAX: usize = 64;

/// An operation that is not running expires this long after its last use.
const IDLE_MS_MAX: u64 = 60_000;

/// The accounted size of one [`Record`].
const RECORD_BYTES: u64 = 64;

/// The operations that are staged, running or recently finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Operations(OrdMap<OperationId, Operation>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) header: Header,
    remaining: OrdMap<Position, JobId>,
    rejected: OrdMap<u32, Rejection>,
    /// The queues of the staged jobs.
    queues: OrdSet<QueueName>,
    sum: Sum,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) action: Action,
    pub(crate) by: Option<By>,
    pub(crate) phase: Phase,
    /// The number of staged ids.
    pub(crate) count: u32,
    pub(crate) used_ms: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Staging,
    /// Started by the entry at this index.
    Running(Index),
    Finished,
    /// The whole result was returned. It is kept for a repeated request, while there is room.
    Reported,
}

/// A job's place in the order in which an operation changes its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) is_deferred: bool,
    /// The job's position in commit order.
    pub(crate) sequence: u64,
    /// The id's position in the client's list.
    pub(crate) item: u32,
}

/// The unit in which an operation is hashed and written to a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    Header(Box<Header>),
    Remaining((Position, JobId)),
    Rejected((u32, Rejection)),
    Queue(QueueName),
}

impl Operations {
    pub(crate) fn get(&self, id: OperationId) -> Option<&Operation> {
        self.0.get(&id)
    }

    pub(in crate::queue) fn remove(&mut self, id: OperationId) -> Option<Operation> {
        self.0.remove(&id)
    }

    pub(in crate::queue) fn insert(&mut self, id: OperationId, operation: Operation) {
        self.0.insert(id, operation);
    }

    pub(crate) fn has_running(&self) -> bool {
        !self.0.is_empty() && self.running().next().is_some()
    }

    /// Iterates over the running operations, each with the index at which it started.
    pub(crate) fn running(&self) -> impl Iterator<Item = (Index, OperationId, &Operation)> {
        self.0.iter().filter_map(|(id, operation)| match operation.header.phase {
            Phase::Running(since) => Some((since, *id, operation)),
            Phase::Staging | Phase::Finished | Phase::Reported => None,
        })
    }

    /// Returns whether a running operation has jobs in this queue.
    pub(crate) fn has_running_in_queue(&self, queue: &QueueName) -> bool {
        !self.0.is_empty() && self.running().any(|(.., it)| it.queues.contains(queue))
    }

    /// Returns when an operation next needs an entry.
    pub(in crate::queue) fn next_deadline_ms(&self, now: Millis) -> Option<Millis> {
        if self.0.is_empty() {
            return None;
        }
        self.0.values().map(|it| it.expires_ms().unwrap_or(now)).min()
    }

    /// Removes one expired operation, if there is any.
    pub(in crate::queue) fn remove_one_expired(&mut self, now: Millis) {
        self.remove_oldest(|it| it.expires_ms().is_some_and(|at| at <= now));
    }

    /// Removes operations until operation `id` may grow, and returns whether that succeeded.
    /// Reported operations go first, and then idle ones whose token `may_displace` accepts.
    pub(in crate::queue) fn evict_to_make_room(
        &mut self,
        id: OperationId,
        ids_max: usize,
        may_displace: impl Fn(TokenId) -> bool,
    ) -> bool {
        let is_displaced = |it: &Operation| {
            let token = it.header.by.as_ref().and_then(|by| by.token);
            it.expires_ms().is_some() && token.is_some_and(&may_displace)
        };
        while self.0.len() >= OPERATIONS_MAX && !self.0.contains_key(&id)
            || self.0.values().map(Operation::id_count).sum::<usize>() >= ids_max
        {
            if !self.remove_oldest(|it| it.header.phase == Phase::Reported)
                && !self.remove_oldest(is_displaced)
            {
                return false;
            }
        }
        true
    }

    fn remove_oldest(&mut self, matches: impl Fn(&Operation) -> bool) -> bool {
        let matching = self.0.iter().filter(|(_, it)| matches(it));
        let oldest = matching.map(|(id, it)| (it.header.used_ms, *id)).min();
        oldest.and_then(|(_, id)| self.0.remove(&id)).is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        if self.0.is_empty() {
            return 0;
        }
        self.0.values().map(|it| (it.id_count() + it.queues.len()) as u64 * RECORD_BYTES).sum()
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        let hash = |(id, it): (&OperationId, &Operation)| {
            let content = it.sum.value().wrapping_add(it.header_record().hash());
            Fold::new(b'B').id(&id.0.0).id(&content.to_le_bytes()).finish()
        };
        self.0.iter().map(hash).fold(0, u128::wrapping_add)
    }

    pub(in crate::queue) fn snapshot_records(&self) -> impl Iterator<Item = (OperationId, Record)> {
        self.0.iter().flat_map(|(id, it)| {
            std::iter::once(it.header_record())
                .chain(it.remaining_jobs().map(Record::Remaining))
                .chain(it.rejections_from(0).map(Record::Rejected))
                .chain(it.queues.iter().cloned().map(Record::Queue))
                .map(|record| (*id, record))
        })
    }

    /// Adds a record from a snapshot, and returns whether the record is valid.
    pub(in crate::queue) fn restore_record(&mut self, id: OperationId, record: Record) -> bool {
        if let Record::Header(header) = record {
            return self.0.insert(id, Operation::new(*header)).is_none()
                && self.0.len() <= OPERATIONS_MAX;
        }
        self.0.get_mut(&id).is_some_and(|operation| operation.insert_record(record))
    }
}

impl Operation {
    pub(in crate::queue) fn new(header: Header) -> Self {
        let (remaining, rejected, queues, sum) = Default::default();
        Self { header, remaining, rejected, queues, sum }
    }

    /// Adds a job, a rejection or a queue, and returns whether it is new.
    pub(in crate::queue) fn insert_record(&mut self, record: Record) -> bool {
        let hash = record.hash();
        let is_new = match record {
            Record::Header(_) => false,
            Record::Remaining((position, id)) => self.remaining.insert(position, id).is_none(),
            Record::Rejected((item, why)) => self.rejected.insert(item, why).is_none(),
            Record::Queue(name) => self.queues.insert(name).is_none(),
        };
        if is_new {
            self.sum.add(hash);
        }
        is_new
    }

    pub(in crate::queue) fn remove_remaining_job(&mut self, position: Position) {
        if let Some(id) = self.remaining.remove(&position) {
            self.sum.take(Record::Remaining((position, id)).hash());
        }
    }

    /// Iterates in order over the jobs that are not changed yet.
    pub(crate) fn remaining_jobs(&self) -> impl Iterator<Item = (Position, JobId)> {
        self.remaining.iter().map(|(position, id)| (*position, *id))
    }

    pub(in crate::queue) fn rejections_from(
        &self,
        from: u32,
    ) -> impl Iterator<Item = (u32, Rejection)> {
        self.rejected.range(from..).map(|(item, why)| (*item, *why))
    }

    fn id_count(&self) -> usize {
        self.remaining.len() + self.rejected.len()
    }

    fn expires_ms(&self) -> Option<Millis> {
        let is_running = matches!(self.header.phase, Phase::Running(_));
        (!is_running).then(|| Millis(self.header.used_ms.0.saturating_add(IDLE_MS_MAX)))
    }

    fn header_record(&self) -> Record {
        Record::Header(Box::new(self.header.clone()))
    }
}

impl Record {
    fn hash(&self) -> u128 {
        let mut fold = Fold::new(b'B');
        match self {
            Self::Header(header) => {
                let Header { action, by, phase, count, used_ms } = &**header;
                fold.u8(0).u8(*action as u8).u64(u64::from(*count)).millis(*used_ms);
                if let Some(By { name, token }) = by {
                    fold.bytes(name.as_bytes())
                        .bytes(token.as_ref().map_or("", TokenId::as_str).as_bytes());
                }
                match phase {
                    Phase::Staging => fold.u8(0),
                    Phase::Running(since) => fold.u8(1).index(*since),
                    Phase::Finished => fold.u8(2),
                    Phase::Reported => fold.u8(3),
                }
            }
            Self::Remaining((Position { is_deferred, sequence, item }, id)) => {
                fold.u8(1).u8(u8::from(*is_deferred)).u64(*sequence).u64(u64::from(*item)).id(&id.0)
            }
            Self::Rejected((item, why)) => {
                fold.u8(2).u64(u64::from(*item));
                match why {
                    Rejection::NotFound => fold.u8(0),
                    Rejection::Status(status) => fold.u8(1).u8(status_code(*status)),
                    Rejection::Taken(other) => fold.u8(2).id(&other.0),
                    Rejection::CallEnded(id) => fold.u8(6).id(&id.unwrap_or_default().0),
                    Rejection::Cycle(other) => fold.u8(3).id(&other.0),
                    Rejection::Denied(id) => fold.u8(4).id(&id.0),
                    Rejection::OtherOwner(id) => fold.u8(5).id(&id.0),
                }
            }
            Self::Queue(name) => fold.u8(3).bytes(name.as_str().as_bytes()),
        }
        .finish()
    }
}
