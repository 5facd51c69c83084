//! Pending jobs of one group, by sequence number.

use crate::queue::index::sorted_map::{Iter, Ordered};
use crate::types::JobId;

/// A sorted map that stores its first entry inline. A group with one job then needs no allocation,
/// and reading any group's next job causes no cache miss.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) enum SmallJobMap {
    #[default]
    Empty,
    One((u64, JobId)),
    /// At least two jobs. `all` includes `first`.
    Many {
        first: (u64, JobId),
        all: Ordered<u64, JobId>,
    },
}

impl SmallJobMap {
    pub(in crate::queue) fn len(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(_) => 1,
            Self::Many { all, .. } => all.len(),
        }
    }

    pub(in crate::queue) fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    pub(in crate::queue) fn get_min(&self) -> Option<(&u64, &JobId)> {
        match self {
            Self::Empty => None,
            Self::One((sequence, id)) | Self::Many { first: (sequence, id), .. } => {
                Some((sequence, id))
            }
        }
    }

    pub(in crate::queue) fn iter(&self) -> Iter<'_, u64, JobId> {
        match self {
            Self::Empty => Iter::from_slice(&[]),
            Self::One(job) => Iter::from_slice(std::slice::from_ref(job)),
            Self::Many { all, .. } => all.iter(),
        }
    }

    /// See [`Ordered::count_below`].
    pub(in crate::queue) fn count_below(&self, sequence: &u64, leaves_max: usize) -> (u64, bool) {
        match self {
            Self::Empty => (0, true),
            Self::One((only, _)) => (u64::from(only < sequence), true),
            Self::Many { all, .. } => all.count_below(sequence, leaves_max),
        }
    }

    /// Adds a job, whose sequence number must not be in the map.
    pub(super) fn insert(&mut self, sequence: u64, id: JobId) {
        match self {
            Self::Empty => *self = Self::One((sequence, id)),
            Self::One(only) => {
                let mut all = Ordered::new();
                all.insert(only.0, only.1);
                all.insert(sequence, id);
                *self = Self::Many { first: (*only).min((sequence, id)), all };
            }
            Self::Many { first, all } => {
                all.insert(sequence, id);
                *first = (*first).min((sequence, id));
            }
        }
    }

    pub(super) fn remove(&mut self, sequence: &u64) -> Option<JobId> {
        match self {
            Self::Empty => None,
            Self::One((only, id)) => {
                let id = (only == sequence).then_some(*id)?;
                *self = Self::Empty;
                Some(id)
            }
            // The map is only read here, because a write would copy it if an image shares it.
            Self::Many { all, .. } if all.len() == 2 => {
                let id = *all.get(sequence)?;
                let (other, other_id) = all.iter().find(|(other, _)| *other != sequence)?;
                *self = Self::One((*other, *other_id));
                Some(id)
            }
            Self::Many { first, all } => {
                let id = all.remove(sequence)?;
                let (next, next_id) = all.get_min().expect("at least two jobs remain");
                *first = (*next, *next_id);
                Some(id)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn small_map_matches_a_sorted_map(numbers in prop::collection::vec(0..4_u8, 0..30)) {
            let (mut jobs, mut model) = (SmallJobMap::default(), BTreeMap::new());
            for number in numbers {
                let (sequence, id) = (u64::from(number), JobId([9 - number; 16]));
                let removed = jobs.remove(&sequence);
                prop_assert_eq!(removed, model.remove(&sequence));
                if removed.is_none() {
                    jobs.insert(sequence, id);
                    model.insert(sequence, id);
                }
                prop_assert!(jobs.iter().eq(model.iter()));
                prop_assert_eq!(jobs.len(), model.len());
                prop_assert_eq!(jobs.get_min(), model.first_key_value());
                prop_assert_eq!(jobs.count_below(&2, 1), (model.range(..2).count() as u64, true));
            }
        }
    }
}
