//! A copy-on-write map from group names to values, which can also be listed by size.
//!
//! It is a B+ tree in which each branch records the largest size in each subtree. A second index by
//! size would cost a removal and an insertion whenever a job is submitted or finishes, and images
//! would hold copies of its nodes too.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::slice;
use std::sync::Arc;

use crate::queue::index::group_key::GroupKey;

/// A leaf splits when it reaches this many values. The scheduler visits groups in no particular key
/// order, so leaves are narrow, which makes them cheap to copy.
const LEAF_WIDTH: usize = 16;

/// A branch splits when it reaches this many children.
const BRANCH_WIDTH: usize = 32;

/// How many entries a node grows by. A copied node has no spare capacity.
const GROWTH: usize = 4;

/// Cloning copies one pointer. All leaves have the same depth, and only the root may be empty.
#[derive(Clone)]
pub(super) struct GroupTree<V> {
    root: Arc<Node<V>>,
    len: usize,
}

#[derive(Clone)]
enum Node<V> {
    Leaf(Vec<Entry<V>>),
    Branch(Vec<Entry<Self>>),
}

/// A value or a subtree.
#[derive(Clone)]
struct Entry<T> {
    /// For a subtree: at most its first key, and above the keys of all earlier subtrees.
    key: GroupKey,
    /// For a subtree: the largest size in it.
    size: u64,
    item: Arc<T>,
}

/// Sorts by descending size, then by key. A subtree's rank is a lower bound for its values.
type Rank<'a> = (Reverse<u64>, &'a GroupKey);

/// The size of an entry before and after a change. A missing entry has the size 0.
#[derive(Clone, Copy)]
struct SizeChange {
    before: u64,
    after: u64,
}

impl<V> Default for GroupTree<V> {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<V: Clone> GroupTree<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn get(&self, key: &GroupKey) -> Option<&V> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Branch(children) => node = &children.get(child_index(children, key))?.item,
                Node::Leaf(values) => {
                    return Some(&values.get(binary_search_key(values, key).ok()?)?.item);
                }
            }
        }
    }

    /// Changes a value, which `create` supplies if it is missing. `change` returns the value's new
    /// size, or `None` to remove the value.
    pub(super) fn upsert_or_remove(
        &mut self,
        key: &GroupKey,
        create: impl FnOnce() -> V,
        change: impl FnOnce(&mut V) -> Option<u64>,
    ) {
        let root = Arc::make_mut(&mut self.root);
        root.upsert_or_remove(key, &mut self.len, create, change);
        if let Some(right) = root.split_if_full() {
            let left = std::mem::replace(root, Node::Leaf(Vec::new()));
            *root = Node::Branch(vec![left.into_entry(), right.into_entry()]);
        }
        while let Node::Branch(children) = &*self.root
            && children.len() <= 1
        {
            let only = children.first().map(|child| Arc::clone(&child.item));
            self.root = only.unwrap_or_else(|| Self::default().root);
        }
    }

    /// Iterates in key order over the values whose keys are above `key`, or over all values.
    pub(super) fn iter_after<'a>(
        &'a self,
        key: Option<&GroupKey>,
    ) -> impl Iterator<Item = &'a V> + use<'a, V> {
        let mut siblings = Vec::new();
        let mut leaf = self.root.descend_to_leaf(key, &mut siblings);
        std::iter::from_fn(move || {
            loop {
                if let Some(value) = leaf.next() {
                    return Some(&*value.item);
                }
                match siblings.last_mut()?.next() {
                    Some(child) => leaf = child.item.descend_to_leaf(None, &mut siblings),
                    None => _ = siblings.pop(),
                }
            }
        })
    }

    /// Iterates by descending size, then in key order. Each step reads at most one path.
    pub(super) fn largest_first(&self) -> impl Iterator<Item = &V> {
        // The best unvisited entry of each node that has been reached.
        let mut candidates = BTreeMap::from_iter(self.root.next_largest_entry_after(None));
        std::iter::from_fn(move || {
            loop {
                let (rank, (node, at)) = candidates.pop_first()?;
                candidates.extend(node.next_largest_entry_after(Some(rank)));
                match node {
                    Node::Leaf(values) => return Some(&*values.get(at)?.item),
                    Node::Branch(children) => {
                        candidates.extend(children.get(at)?.item.next_largest_entry_after(None));
                    }
                }
            }
        })
    }
}

impl<V: Clone> Node<V> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(values) => values.len(),
            Self::Branch(children) => children.len(),
        }
    }

    fn max_entry_count(&self) -> usize {
        match self {
            Self::Leaf(_) => LEAF_WIDTH,
            Self::Branch(_) => BRANCH_WIDTH,
        }
    }

    fn largest_size(&self) -> u64 {
        let largest = match self {
            Self::Leaf(values) => values.iter().map(|value| value.size).max(),
            Self::Branch(children) => children.iter().map(|child| child.size).max(),
        };
        largest.unwrap_or(0)
    }

    fn into_entry(self) -> Entry<Self> {
        let first = match &self {
            Self::Leaf(values) => values.first().map(|value| &value.key),
            Self::Branch(children) => children.first().map(|child| &child.key),
        };
        let key = first.expect("half of a full node is not empty").clone();
        Entry { key, size: self.largest_size(), item: Arc::new(self) }
    }

    /// If the node is full, removes and returns its right half.
    fn split_if_full(&mut self) -> Option<Self> {
        let half = self.max_entry_count() / 2;
        (self.len() >= self.max_entry_count()).then(|| match self {
            Self::Leaf(values) => Self::Leaf(values.split_off(half)),
            Self::Branch(children) => Self::Branch(children.split_off(half)),
        })
    }

    /// See [`GroupTree::upsert_or_remove`]. Returns how the entry of this node that covers `key`
    /// changed.
    fn upsert_or_remove(
        &mut self,
        key: &GroupKey,
        len: &mut usize,
        create: impl FnOnce() -> V,
        change: impl FnOnce(&mut V) -> Option<u64>,
    ) -> SizeChange {
        let children = match self {
            Self::Leaf(values) => {
                return upsert_or_remove_in_leaf(values, key, len, create, change);
            }
            Self::Branch(children) => children,
        };
        let at = child_index(children, key);
        let entry = children.get_mut(at).expect("a branch has a child");
        if at == 0 && *key < entry.key {
            entry.key = key.clone();
        }
        let (before, child) = (entry.size, Arc::make_mut(&mut entry.item));
        let inner = child.upsert_or_remove(key, len, create, change);
        if inner.after >= before {
            entry.size = inner.after;
        } else if inner.before == before {
            entry.size = child.largest_size();
        }
        let resized = SizeChange { before, after: entry.size };
        if let Some(right) = child.split_if_full() {
            entry.size = child.largest_size();
            insert_with_fixed_growth(children, at + 1, right.into_entry());
        } else if child.len() == 0 {
            children.remove(at);
        } else if child.len() < child.max_entry_count() / 4 {
            let len_max = child.max_entry_count() * 3 / 4;
            merge_with_neighbour(children, at, len_max);
        }
        resized
    }

    /// Returns the values above `key` in the leaf that covers `key`, or those of the first leaf.
    /// Adds the right siblings of each node on the path to `siblings`.
    fn descend_to_leaf<'a>(
        &'a self,
        key: Option<&GroupKey>,
        siblings: &mut Vec<slice::Iter<'a, Entry<Self>>>,
    ) -> slice::Iter<'a, Entry<V>> {
        match self {
            Self::Leaf(values) => {
                let from = values.partition_point(|value| Some(&value.key) <= key);
                values.get(from..).unwrap_or_default().iter()
            }
            Self::Branch(children) => {
                let at = key.map_or(0, |key| child_index(children, key));
                let mut rest = children.get(at..).unwrap_or_default().iter();
                let child = rest.next().expect("a branch has a child");
                siblings.push(rest);
                child.item.descend_to_leaf(key, siblings)
            }
        }
    }

    /// Returns the rank and the place of this node's best entry that ranks behind `after`.
    fn next_largest_entry_after<'a>(
        &'a self,
        after: Option<Rank<'a>>,
    ) -> Option<(Rank<'a>, (&'a Self, usize))> {
        fn largest_entry_after<'a, T>(
            all: &'a [Entry<T>],
            after: Option<Rank<'a>>,
        ) -> Option<(Rank<'a>, usize)> {
            let ranks = all.iter().map(|entry| (Reverse(entry.size), &entry.key)).zip(0..);
            ranks.filter(|(rank, _)| Some(*rank) > after).min()
        }
        let (rank, at) = match self {
            Self::Leaf(values) => largest_entry_after(values, after),
            Self::Branch(children) => largest_entry_after(children, after),
        }?;
        Some((rank, (self, at)))
    }
}

/// Like [`Node::upsert_or_remove`], for a leaf.
fn upsert_or_remove_in_leaf<V: Clone>(
    values: &mut Vec<Entry<V>>,
    key: &GroupKey,
    len: &mut usize,
    create: impl FnOnce() -> V,
    change: impl FnOnce(&mut V) -> Option<u64>,
) -> SizeChange {
    let at = binary_search_key(values, key).unwrap_or_else(|at| {
        insert_with_fixed_growth(
            values,
            at,
            Entry { key: key.clone(), size: 0, item: Arc::new(create()) },
        );
        *len += 1;
        at
    });
    let value = values.get_mut(at).expect("the value was found or inserted");
    let size = change(Arc::make_mut(&mut value.item));
    let resized = SizeChange { before: value.size, after: size.unwrap_or(0) };
    value.size = resized.after;
    if size.is_none() {
        values.remove(at);
        *len -= 1;
    }
    resized
}

/// Returns the child that would contain a key.
fn child_index<T>(children: &[Entry<T>], key: &GroupKey) -> usize {
    children.partition_point(|child| child.key <= *key).saturating_sub(1)
}

/// Returns a key's position, or its insertion point.
fn binary_search_key<T>(values: &[Entry<T>], key: &GroupKey) -> Result<usize, usize> {
    values.binary_search_by(|value| value.key.cmp(key))
}

fn insert_with_fixed_growth<T>(entries: &mut Vec<Entry<T>>, at: usize, entry: Entry<T>) {
    if entries.len() == entries.capacity() {
        entries.reserve_exact(GROWTH);
    }
    entries.insert(at, entry);
}

/// Merges a child with a neighbour, if both together have at most `len_max` entries.
fn merge_with_neighbour<V: Clone>(children: &mut Vec<Entry<Node<V>>>, at: usize, len_max: usize) {
    let fits = |left: &usize| match children.get(*left..left + 2) {
        Some([left, right]) => left.item.len() + right.item.len() <= len_max,
        Some(_) | None => false,
    };
    let Some(at) = at.checked_sub(1).into_iter().chain([at]).find(fits) else { return };
    let right = children.remove(at + 1);
    let left = children.get_mut(at).expect("the removed child had a left sibling");
    left.size = left.size.max(right.size);
    match (Arc::make_mut(&mut left.item), Arc::unwrap_or_clone(right.item)) {
        (Node::Leaf(values), Node::Leaf(more)) => values.extend(more),
        (Node::Branch(children), Node::Branch(more)) => children.extend(more),
        (Node::Leaf(_), Node::Branch(_)) | (Node::Branch(_), Node::Leaf(_)) => {
            unreachable!("all leaves have the same depth")
        }
    }
}

/// Compares in the order of size, so that a consistency check covers the recorded sizes.
impl<V: Clone + PartialEq> PartialEq for GroupTree<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len
            && (Arc::ptr_eq(&self.root, &other.root)
                || self.largest_first().eq(other.largest_first()))
    }
}

impl<V: Clone + Eq> Eq for GroupTree<V> {}

impl<V: Clone + fmt::Debug> fmt::Debug for GroupTree<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter_after(None)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections;
    use crate::types::GroupName;

    /// A number and a size.
    type Value = (u64, u64);

    /// Keys sort like their numbers. Half of them are too long for a key's prefix.
    fn key(number: u64) -> GroupKey {
        let name = format!("{number:05}{}", if number & 1 == 0 { "" } else { " of a long name" });
        GroupKey::new(&GroupName::new(&name).unwrap())
    }

    /// Checks a subtree's invariants, and returns its height.
    fn check(node: &Node<Value>) -> usize {
        assert!(node.len() < node.max_entry_count());
        let Node::Branch(children) = node else { return 1 };
        let heights = children.iter().map(|child| {
            assert!(child.item.len() > 0);
            assert_eq!(child.size, child.item.largest_size());
            check(&child.item)
        });
        let heights: Vec<_> = heights.collect();
        assert!(heights.iter().all(|height| *height == heights[0]));
        heights[0] + 1
    }

    #[test]
    fn random_changes_match_a_model_and_leave_clones_unchanged() {
        const KEYS: u64 = 1500;
        const STEPS: u64 = 12_000;
        let mut seed = 7_u64;
        let mut below = |end: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % end
        };
        let (mut tree, mut model) = (GroupTree::<Value>::default(), BTreeMap::new());
        let mut clones = Vec::new();
        for step in 0..STEPS + KEYS {
            // The tree grows, then shrinks, and is finally emptied from the front.
            let number = step.checked_sub(STEPS).unwrap_or_else(|| below(KEYS));
            let size = (below(STEPS) > step).then(|| below(4).pow(4) + below(2));
            assert_eq!(tree.get(&key(number)), model.get(&number));
            let resize = |value: &mut Value| size.inspect(|size| value.1 = *size);
            tree.upsert_or_remove(&key(number), || (number, 0), resize);
            match size {
                Some(size) => model.insert(number, (number, size)),
                None => model.remove(&number),
            };
            if step % 500 == 499 {
                clones.push((tree.clone(), model.clone()));
            }
        }
        let heights: Vec<_> = clones.iter().map(|(tree, _)| check(&tree.root)).collect();
        assert_eq!((heights.iter().max(), heights.last()), (Some(&3), Some(&1)));
        for (tree, model) in clones {
            assert_eq!(tree.len(), model.len());
            assert!(tree.iter_after(None).eq(model.values()));
            let after = below(KEYS);
            assert!(
                tree.iter_after(Some(&key(after))).eq(model.range(after + 1..).map(|(_, it)| it))
            );
            let mut by_size: Vec<_> = model.values().collect();
            collections::sort_by_key(&mut by_size, |(number, size)| (Reverse(*size), *number));
            assert!(tree.largest_first().eq(by_size));
        }
    }
}
