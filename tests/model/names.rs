//! Symmetry reduction: renames nodes and sessions so that equivalent states compare equal.

use std::collections::BTreeSet;
use std::hash::Hasher;

use raftq::raft::fingerprint::Names;
use raftq::types::{NodeId, Term};

/// All permutations of three nodes.
pub(crate) const ORDERS: [[u8; 3]; 6] =
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// The sessions in a state, sorted by term and follower. A session is renamed to its rank, because
/// its absolute number only reflects history.
#[derive(Debug, Default)]
pub(crate) struct Sessions(BTreeSet<(Term, NodeId, u64)>);

impl Sessions {
    /// Adds a session. 0 means no session.
    pub(crate) fn note(&mut self, term: Term, follower: NodeId, session: u64) {
        if session > 0 {
            self.0.insert((term, follower, session));
        }
    }

    fn rank(&self, term: Term, follower: NodeId, session: u64) -> u64 {
        self.0.range((term, follower, 0)..(term, follower, session + 1)).count() as u64
    }
}

/// A renaming under one permutation of the nodes.
#[derive(Debug)]
pub(crate) struct Renamed<'a> {
    /// The new name of each node.
    pub(crate) order: [u8; 3],
    pub(crate) sessions: &'a Sessions,
}

impl Names for Renamed<'_> {
    fn node(&self, id: NodeId) -> u8 {
        self.order[usize::try_from(id.0).unwrap() - 1]
    }

    fn session(&self, term: Term, follower: NodeId, session: u64) -> u64 {
        if session == 0 { 0 } else { self.sessions.rank(term, follower, session) }
    }
}

/// A 128-bit hasher that is fast on small integers: two lanes of multiply-and-fold (Yi, wyhash). It
/// resists only accidental collisions.
#[derive(Clone, Debug)]
pub(crate) struct FoldHasher(u64, u64);

impl FoldHasher {
    pub(crate) fn new() -> Self {
        Self(0x9e37_79b9_7f4a_7c15, 0xd1b5_4a32_d192_ed03)
    }

    // Tests are not optimized, and a search spends much of its time here.
    #[inline(always)]
    fn fold(one: u64, other: u64) -> u64 {
        let wide = u128::from(one).wrapping_mul(u128::from(other));
        #[expect(clippy::cast_possible_truncation, reason = "the two halves, folded")]
        {
            (wide as u64) ^ ((wide >> 64) as u64)
        }
    }

    #[inline(always)]
    fn add(&mut self, word: u64) {
        self.0 = Self::fold(self.0 ^ word, 0xa076_1d64_78bd_642f).wrapping_add(self.1);
        self.1 = Self::fold(self.1 ^ word.rotate_left(32), 0xe703_7ed1_a0b4_28db) ^ self.0;
    }
}

impl Hasher for FoldHasher {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.add(u64::from_le_bytes(word));
        }
        self.add(bytes.len() as u64);
    }

    fn write_u8(&mut self, number: u8) {
        self.add(u64::from(number));
    }

    fn write_u64(&mut self, number: u64) {
        self.add(number);
    }

    fn write_usize(&mut self, number: usize) {
        self.add(number as u64);
    }

    fn write_isize(&mut self, number: isize) {
        self.add(number.cast_unsigned() as u64);
    }

    fn finish(&self) -> u64 {
        Self::fold(self.0 ^ 0x8ebc_6af0_9c88_c6e3, self.1 ^ 0x5899_65cc_7537_4cc3)
    }
}
