//! Checks that reads at a given index always return the same result, on every node.

use std::collections::BTreeMap;

use fastrand::Rng;

use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::violation::Violation;
use crate::types::Index;
use crate::wire::message::{Filter, QueueFilter, Reply, Request};
use crate::wire::reads::Consistency;

/// Maximum recent responses kept. Some remembered responses are for indexes that the nodes no
/// longer retain.
const REMEMBERED_MAX: usize = 64;

/// The responses that one reader has received.
#[derive(Debug, Default)]
pub struct Rereads {
    lists: BTreeMap<Index, Reply>,
    queues: BTreeMap<Index, Reply>,
    /// Responses that matched an earlier one.
    checked: u64,
}

impl Rereads {
    /// Generates a read. The read targets the current state, or an index near an earlier read.
    pub fn ask(&self, rng: &mut Rng) -> Request {
        let is_list = rng.bool();
        let known = if is_list { &self.lists } else { &self.queues };
        let at = rng.usize(0..=known.len());
        let consistency = match known.keys().nth(at) {
            Some(index) => Consistency::AtIndex(Index(index.0 + rng.u64(0..2))),
            None => Consistency::Stale,
        };
        let read = if is_list {
            Request::ListJobs(Box::new(Filter { limit: 100, ..Filter::default() }))
        } else {
            Request::ListQueues(QueueFilter::default())
        };
        Request::ReadAt { consistency, read: Box::new(read) }
    }

    /// Checks that a response has the requested index and matches earlier responses.
    pub fn take(&mut self, request: &Request, index: Index, reply: Reply) -> Result<(), Violation> {
        if let Request::ReadAt { consistency: Consistency::AtIndex(asked), .. } = request
            && *asked != index
        {
            return Err(format!(
                "a read was served as of entry {index}; expected entry {asked}, as requested"
            ));
        }
        let is_list = matches!(reply, Reply::Jobs { .. });
        let known = if is_list { &mut self.lists } else { &mut self.queues };
        if let Some(before) = known.get(&index) {
            if *before != reply {
                return Err(format!(
                    "a repeated read as of entry {index} returned {reply:?}; expected {before:?} \
                     again"
                ));
            }
            self.checked += 1;
            return Ok(());
        }
        known.insert(index, reply);
        trim_to_highest_keys(known, REMEMBERED_MAX);
        Ok(())
    }

    #[must_use]
    pub fn checked(&self) -> u64 {
        self.checked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconsistent_historical_read_is_detected() {
        let mut rereads = Rereads::default();
        let page = |more| Reply::Queues { queues: Vec::new(), more };
        let at = |index| Request::ReadAt {
            consistency: Consistency::AtIndex(Index(index)),
            read: Box::new(Request::ListQueues(QueueFilter::default())),
        };
        assert_eq!(rereads.take(&at(7), Index(7), page(false)), Ok(()));
        assert_eq!(rereads.take(&at(7), Index(7), page(false)), Ok(()));
        assert_eq!(rereads.checked(), 1);
        assert!(rereads.take(&at(7), Index(7), page(true)).is_err(), "another past");
        assert!(rereads.take(&at(8), Index(9), page(true)).is_err(), "another entry");
    }
}
