//! Summarizes many sizes by a few, so that a search can skip all that do not fit.
//!
//! The *skyline* of a set of jobs is its smallest sizes: those that exceed no other size in every
//! amount. If none of them fits, no job of the set does. Likewise, a job that fits none of the
//! largest rooms of a set of workers fits on none of the workers.

use crate::jobs::resources::{MEMORY, NAMES_MAX, Size};

/// Maximum points in a skyline. Beyond that, similar points are merged. A search then skips less,
/// but finds the same.
const POINTS_MAX: usize = 16;

/// A number of slots, followed by amounts of resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct ResourceVector([u64; 1 + NAMES_MAX]);

impl ResourceVector {
    /// Lists the amounts in the order of their names. Such points are comparable only if their
    /// sizes have the same names, as in one ready line.
    pub(in crate::queue) fn from_size(size: &Size) -> Self {
        let mut point = Self::default();
        let amounts = std::iter::once(size.slots().into()).chain(size.needs.iter().map(|it| it.1));
        point.0.iter_mut().zip(amounts).for_each(|(place, amount)| *place = amount);
        point
    }

    /// Places each amount by a hash of its name, so that any two such points are comparable. Names
    /// may share a place, so a comparison can prove only that a job does *not* fit.
    pub(in crate::queue) fn from_hashed_names<'a>(
        slots: u64,
        amounts: impl Iterator<Item = (&'a str, u64)>,
    ) -> Self {
        let mut point = Self::default();
        let hash = |name: &str| name.bytes().fold(0, |sum, it| (sum * 31 + usize::from(it)) % 8191);
        let place_of = |name: &str| match name {
            MEMORY => 1,
            "gpu" => 2,
            _ => 3 + hash(name) % (NAMES_MAX - 2),
        };
        for (at, amount) in amounts.map(|(name, it)| (place_of(name), it)).chain([(0, slots)]) {
            if let Some(place) = point.0.get_mut(at) {
                *place = amount.max(*place);
            }
        }
        point
    }

    pub(in crate::queue) fn slots(&self) -> u64 {
        let [slots, ..] = self.0;
        slots
    }

    /// Names the amounts of a point from [`ResourceVector::from_size`], given a size with the same
    /// names.
    pub(in crate::queue) fn named_amounts<'a>(
        &self,
        names: &'a Size,
    ) -> impl Iterator<Item = (&'a str, u64)> + use<'a> {
        names.needs.iter().map(|(name, _)| name).zip(self.0.into_iter().skip(1))
    }

    /// Returns whether no amount exceeds that of `other`.
    pub(in crate::queue) fn is_within(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own <= other)
    }

    /// Sums the relative differences of the amounts.
    fn distance(&self, other: &Self) -> u64 {
        let relative = |(one, other): (&u64, &u64)| {
            one.abs_diff(*other).saturating_mul(256) / (*one).max(*other).max(1)
        };
        self.0.iter().zip(&other.0).map(relative).sum()
    }
}

/// Which points a skyline keeps.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum SkylineKind {
    Smallest,
    Largest,
}

impl SkylineKind {
    /// Returns whether `point` makes `other` redundant.
    fn dominates(self, point: &ResourceVector, other: &ResourceVector) -> bool {
        match self {
            Self::Smallest => point.is_within(other),
            Self::Largest => other.is_within(point),
        }
    }

    /// Adds a point to a skyline.
    pub(in crate::queue) fn add_point(
        self,
        skyline: &mut Vec<ResourceVector>,
        mut point: ResourceVector,
    ) {
        if skyline.iter().any(|it| self.dominates(it, &point)) {
            return;
        }
        skyline.retain(|it| !self.dominates(&point, it));
        if skyline.len() == POINTS_MAX
            && let Some(nearest) = skyline.iter().min_by_key(|it| it.distance(&point)).copied()
        {
            for (own, other) in point.0.iter_mut().zip(nearest.0) {
                *own = match self {
                    Self::Smallest => other.min(*own),
                    Self::Largest => other.max(*own),
                };
            }
            skyline.retain(|it| !self.dominates(&point, it));
        }
        skyline.push(point);
    }
}

/// Decides whether a search is interested in a point. If it rejects a point of a skyline, it must
/// also reject every point that this one hides.
pub(in crate::queue) type PointFilter<'a> = dyn FnMut(&ResourceVector) -> bool + 'a;

/// Provides the points of the entries of an [`Ordered`](super::sorted_map::Ordered) map.
///
/// The map caches skylines. It must therefore always be searched with the same kind of points, and
/// an entry must be written whenever its points change.
pub(in crate::queue) trait VectorSource<K, V> {
    const SIDE: SkylineKind;

    /// Returns whether any point of an entry is wanted.
    fn any(&self, key: &K, value: &V, wanted: &mut PointFilter<'_>) -> bool;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pareto_front_is_bounded_and_dominates_every_vector(
            amounts in prop::collection::vec((0..40_u64, 0..40_u64), 1..200),
        ) {
            // No point hides another, so long lists need merges.
            let point = |&(a, b): &(u64, u64)| ResourceVector([a, b, 80 - a - b, 0, 0, 0, 0, 0, 0]);
            for side in [SkylineKind::Smallest, SkylineKind::Largest] {
                let mut skyline = Vec::new();
                amounts.iter().for_each(|it| side.add_point(&mut skyline, point(it)));
                prop_assert!(skyline.len() <= POINTS_MAX);
                let is_hidden = |it| skyline.iter().any(|kept| side.dominates(kept, &point(it)));
                prop_assert!(amounts.iter().all(is_hidden));
            }
        }
    }
}
