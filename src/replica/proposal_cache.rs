//! Caches this node's own proposals, so that the node can apply them without decoding them.

use std::collections::VecDeque;

use crate::jobs::command::Stamped;
use crate::queue::codec;
use crate::raft::message::Entry;
use crate::types::{Index, Term};

/// Maximum number of cached commands. Further commands are decoded from their entries.
const COMMANDS_MAX: usize = 1024;

/// Maximum total size of the cached commands, measured as encoded entries. In memory, a command
/// with many short words takes about twenty times its encoded size. A payload takes no extra space.
const BYTES_MAX: usize = 8 << 20;

/// The leader's proposed commands, until they are applied.
///
/// Invariants: indexes increase, and `bytes` is the total size of the cached entries.
#[derive(Debug, Default)]
pub(super) struct ProposalCache {
    commands: VecDeque<CachedCommand>,
    bytes: usize,
}

#[derive(Debug)]
struct CachedCommand {
    index: Index,
    term: Term,
    /// The size of the entry.
    bytes: usize,
    command: Stamped,
}

impl ProposalCache {
    pub(super) fn insert(&mut self, index: Index, term: Term, bytes: usize, command: Stamped) {
        // Commands at or after this index are from an earlier term, and were overwritten.
        while self.commands.back().is_some_and(|last| last.index >= index) {
            self.bytes -= self.commands.pop_back().map_or(0, |own| own.bytes);
        }
        if self.commands.len() < COMMANDS_MAX && self.bytes + bytes <= BYTES_MAX {
            self.bytes += bytes;
            self.commands.push_back(CachedCommand { index, term, bytes, command });
        }
    }

    /// Called when this node stops leading.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the cached command if the entry's index and term match. Drops all cached commands up
    /// to that index.
    pub(super) fn take(&mut self, entry: &Entry) -> Option<Stamped> {
        while self.commands.front().is_some_and(|first| first.index <= entry.index) {
            let own = self.commands.pop_front()?;
            self.bytes -= own.bytes;
            if own.index == entry.index && own.term == entry.term {
                debug_assert_eq!(codec::decode(&entry.data).as_ref(), Ok(&own.command));
                return Some(own.command);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::Command;
    use crate::raft::message::EntryKind;
    use crate::types::Millis;

    fn command(now: u64) -> Stamped {
        Stamped { now: Millis(now), command: Command::CancelJob(Vec::new()) }
    }

    fn entry(index: u64, term: u64, now: u64) -> Entry {
        let data = codec::encode(&command(now));
        Entry { index: Index(index), term: Term(term), kind: EntryKind::Command, data }
    }

    fn insert(own: &mut ProposalCache, index: u64, term: u64) {
        own.insert(Index(index), Term(term), 1000, command(index));
    }

    #[test]
    fn entry_of_another_term_misses_the_cache() {
        let mut own = ProposalCache::default();
        (5..=7).for_each(|index| insert(&mut own, index, 2));
        assert_eq!(own.take(&entry(5, 2, 5)), Some(command(5)));
        assert_eq!(own.take(&entry(6, 3, 9)), None, "another leader's");
        insert(&mut own, 7, 4);
        assert_eq!(own.take(&entry(7, 4, 7)), Some(command(7)));
        assert_eq!((own.commands.len(), own.bytes), (0, 0));
    }

    #[test]
    fn entries_skipped_by_a_snapshot_are_evicted() {
        let mut own = ProposalCache::default();
        (1..=9).for_each(|index| insert(&mut own, index, 1));
        assert_eq!(own.take(&entry(20, 3, 1)), None);
        assert_eq!((own.commands.len(), own.bytes), (0, 0));
    }

    #[test]
    fn cache_is_bounded_by_count_and_bytes() {
        let mut own = ProposalCache::default();
        (1..=2000).for_each(|index| insert(&mut own, index, 1));
        assert_eq!(own.commands.len(), COMMANDS_MAX);
        let mut own = ProposalCache::default();
        (1..=20).for_each(|n| own.insert(Index(n), Term(1), 1 << 20, command(n)));
        assert_eq!(own.bytes, BYTES_MAX);
        assert_eq!(own.take(&entry(1, 1, 1)), Some(command(1)));
        assert_eq!(own.take(&entry(19, 1, 19)), None, "beyond the bound: read from its entry");
    }
}
