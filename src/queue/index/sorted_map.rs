//! A copy-on-write sorted map, for collections that may have millions of entries.
//!
//! It is a B+ tree with wide nodes. Keys mostly arrive in ascending order, because ids start with a
//! time and positions are counters. Appending to a full node therefore starts a new node and leaves
//! the old node full.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::OnceLock;

use triomphe::Arc;

use crate::queue::index::skyline::{PointFilter, ResourceVector, VectorSource};

/// Maximum number of keys per leaf or children per branch. Wider nodes flatten the tree. Narrower
/// nodes are cheaper to copy on the first write after a clone.
const WIDTH: usize = 64;

/// Below this size, a node is merged with a neighbour that has enough room.
const MERGE_WIDTH: usize = WIDTH / 4;

/// A taller tree would have more keys than memory has bytes.
const HEIGHT_MAX: usize = 16;

/// A sorted map. Cloning copies one pointer, and a write copies only the shared nodes on the path
/// to its key.
///
/// - Keys increase from leaf to leaf, and all leaves have the same depth.
/// - Only the root may be empty, and no node has more than `WIDTH` elements.
/// - A child's key is a lower bound of its subtree. The key of a first child is unused.
#[derive(Clone)]
pub struct Ordered<K, V> {
    root: Link<K, V>,
    len: usize,
}

#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Vec<Child<K, V>>),
}

type Child<K, V> = (K, Link<K, V>);

/// A node that several maps may share.
#[derive(Clone)]
struct Link<K, V>(Arc<NodeWithSkyline<K, V>>);

struct NodeWithSkyline<K, V> {
    node: Node<K, V>,
    /// Computed by the first search that needs it, and dropped when the node changes.
    skyline: OnceLock<Box<[ResourceVector]>>,
}

/// A node is copied only to be changed.
impl<K: Clone, V: Clone> Clone for NodeWithSkyline<K, V> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), skyline: OnceLock::new() }
    }
}

impl<K, V> Link<K, V> {
    fn new(node: Node<K, V>) -> Self {
        Self(Arc::new(NodeWithSkyline { node, skyline: OnceLock::new() }))
    }

    fn make_mut(&mut self) -> &mut Node<K, V>
    where
        K: Clone,
        V: Clone,
    {
        let own = Arc::make_mut(&mut self.0);
        own.skyline.take();
        &mut own.node
    }

    fn pareto_front<P: VectorSource<K, V>>(&self, points: &P) -> &[ResourceVector] {
        #[cfg(test)]
        crate::queue::step_counter::count_one_step();
        if let Some(known) = self.0.skyline.get() {
            return known;
        }
        // Another thread may be at the same node, so no lock is held meanwhile.
        let mut skyline = Vec::new();
        let mut add = |point: &ResourceVector| {
            P::SIDE.add_point(&mut skyline, *point);
            false
        };
        match &self.0.node {
            Node::Leaf(pairs) => {
                pairs.iter().any(|(key, value)| points.any(key, value, &mut add));
            }
            Node::Branch(children) => {
                children.iter().flat_map(|(_, child)| child.pareto_front(points)).any(add);
            }
        }
        self.0.skyline.get_or_init(|| skyline.into())
    }
}

impl<K, V> Deref for Link<K, V> {
    type Target = Node<K, V>;

    fn deref(&self) -> &Node<K, V> {
        &self.0.node
    }
}

/// The result of inserting into a node.
enum Inserted<K, V> {
    /// The key's previous value.
    Replaced(V),
    Added,
    /// The node split. The value is the node's new right sibling, with the sibling's key.
    Split(K, Node<K, V>),
}

impl<K, V> Default for Ordered<K, V> {
    fn default() -> Self {
        Self { root: Link::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> Ordered<K, V> {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Branch(children) => node = &*children.get(child_index(children, key))?.1,
                Node::Leaf(pairs) => {
                    let at = binary_search_key(pairs, key).ok()?;
                    return pairs.get(at).map(|(_, value)| value);
                }
            }
        }
    }

    #[must_use]
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut node = Link::make_mut(&mut self.root);
        loop {
            match node {
                Node::Branch(children) => {
                    let at = child_index(children, key);
                    node = Link::make_mut(&mut children.get_mut(at)?.1);
                }
                Node::Leaf(pairs) => {
                    let at = binary_search_key(pairs, key).ok()?;
                    return pairs.get_mut(at).map(|(_, value)| value);
                }
            }
        }
    }

    /// Returns the previous value, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match Link::make_mut(&mut self.root).insert(key, value, true) {
            Inserted::Replaced(former) => return Some(former),
            Inserted::Added => {}
            Inserted::Split(key, node) => {
                let left = self.root.clone();
                let first = left.first_key().cloned().unwrap_or_else(|| key.clone());
                self.root = Link::new(Node::Branch(vec![(first, left), (key, Link::new(node))]));
            }
        }
        self.len += 1;
        None
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let root = Link::make_mut(&mut self.root);
        let removed = root.remove(key)?;
        self.len -= 1;
        if let Node::Branch(children) = root
            && children.len() <= 1
        {
            self.root = children.pop().map_or_else(|| Self::default().root, |(_, child)| child);
        }
        Some(removed)
    }

    #[must_use]
    pub fn get_min(&self) -> Option<(&K, &V)> {
        #[cfg(test)]
        crate::queue::step_counter::count_one_step();
        let mut node = &*self.root;
        loop {
            match node {
                Node::Branch(children) => node = &*children.first()?.1,
                Node::Leaf(pairs) => return pairs.first().map(|(key, value)| (key, value)),
            }
        }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter { above: Vec::new(), leaf: [].iter() };
        iter.seek_first_after(&self.root, None::<&K>);
        iter
    }

    /// Iterates upward over the keys greater than `key`.
    pub fn above<Q: Ord + ?Sized>(&self, key: &Q) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let mut iter = Iter { above: Vec::new(), leaf: [].iter() };
        iter.seek_first_after(&self.root, Some(key));
        iter
    }

    /// Iterates downward over the keys less than `key`, or over all keys.
    pub fn below<Q: Ord + ?Sized>(&self, key: Option<&Q>) -> Down<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let mut down = Down { below: Vec::new(), leaf: [].iter() };
        down.seek_last_before(&self.root, key);
        down
    }

    /// Counts the keys less than `key`, reading at most `leaves_max` leaves. Also returns whether
    /// the count is complete. A leaf has about `WIDTH` keys. If no key was ever removed, each leaf
    /// is at least half full.
    #[must_use]
    pub fn count_below<Q: Ord + ?Sized>(&self, key: &Q, leaves_max: usize) -> (u64, bool)
    where
        K: Borrow<Q>,
    {
        let (mut count, mut leaves) = (0, leaves_max);
        let is_all = self.root.count_below(key, &mut count, &mut leaves);
        (count, is_all)
    }

    /// Returns the skyline of all entries. This reads only the nodes that have changed.
    pub(in crate::queue) fn pareto_front(
        &self,
        points: &impl VectorSource<K, V>,
    ) -> &[ResourceVector] {
        self.root.pareto_front(points)
    }

    /// Records that the points of an entry have changed.
    pub(in crate::queue) fn invalidate_cached_pareto_front(&mut self, key: &K) {
        self.get_mut(key);
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

/// Returns the lower of two minima, either of which may come from an empty map.
#[inline]
pub(in crate::queue) fn min_of_options<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// Returns the child that would contain a key.
fn child_index<K: Borrow<Q>, Q: Ord + ?Sized, C>(children: &[(K, C)], key: &Q) -> usize {
    // Most lookups are for new keys, which are among the highest.
    if let [_, .., (last, _)] = children
        && last.borrow() <= key
    {
        return children.len() - 1;
    }
    children.get(1..).unwrap_or_default().partition_point(|(first, _)| first.borrow() <= key)
}

/// Returns a key's position, or its insertion point.
fn binary_search_key<K: Borrow<Q>, Q: Ord + ?Sized, V>(
    pairs: &[(K, V)],
    key: &Q,
) -> Result<usize, usize> {
    #[cfg(test)]
    crate::queue::step_counter::count_one_step();
    // A new key is usually the highest so far.
    if pairs.last().is_some_and(|(last, _)| last.borrow() < key) {
        return Err(pairs.len());
    }
    pairs.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// Inserts an element. If the list was full, returns the right part of the split. `is_last`
/// means that the list is the tree's last node at its depth.
fn insert_or_split<T>(list: &mut Vec<T>, at: usize, element: T, is_last: bool) -> Option<Vec<T>> {
    if list.len() < WIDTH {
        if list.len() == list.capacity() {
            // Slow growth saves memory in small maps, and in nodes that were copied.
            list.reserve_exact((list.len() / 2).max(2).min(WIDTH - list.len()));
        }
        list.insert(at, element);
        return None;
    }
    if at == list.len() {
        // Ascending keys will fill the last node. Any other node may never get a second element.
        let mut right = Vec::with_capacity(if is_last { WIDTH } else { 1 });
        right.push(element);
        return Some(right);
    }
    let mut right = list.split_off(WIDTH / 2);
    match at.checked_sub(WIDTH / 2) {
        Some(at) => right.insert(at, element),
        None => list.insert(at, element),
    }
    Some(right)
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    fn first_key(&self) -> Option<&K> {
        match self {
            Self::Leaf(pairs) => pairs.first().map(|(key, _)| key),
            Self::Branch(children) => children.first().map(|(key, _)| key),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Leaf(pairs) => pairs.len(),
            Self::Branch(children) => children.len(),
        }
    }

    /// Adds the number of keys below `key` to `count`. Returns `false` if the limit on leaves is
    /// reached.
    fn count_below<Q: Ord + ?Sized>(&self, key: &Q, count: &mut u64, leaves: &mut usize) -> bool
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(pairs) => {
                let Some(left) = leaves.checked_sub(1) else { return false };
                *leaves = left;
                let (Ok(below) | Err(below)) = binary_search_key(pairs, key);
                *count += below as u64;
                true
            }
            Self::Branch(children) => {
                let last = child_index(children, key);
                children.iter().take(last + 1).all(|(_, it)| it.count_below(key, count, leaves))
            }
        }
    }

    /// `is_last` means that this node is the last at its depth.
    fn insert(&mut self, key: K, value: V, is_last: bool) -> Inserted<K, V> {
        match self {
            Self::Leaf(pairs) => match binary_search_key(pairs, &key) {
                Ok(at) => {
                    let (_, there) = pairs.get_mut(at).expect("it was found there");
                    Inserted::Replaced(std::mem::replace(there, value))
                }
                Err(at) => Inserted::from_split(
                    insert_or_split(pairs, at, (key, value), is_last).map(Self::Leaf),
                ),
            },
            Self::Branch(children) => {
                let at = child_index(children, &key);
                let is_last_child = is_last && at + 1 == children.len();
                let (_, child) = children.get_mut(at).expect("a branch has a child");
                match Link::make_mut(child).insert(key, value, is_last_child) {
                    Inserted::Split(key, node) => {
                        let right =
                            insert_or_split(children, at + 1, (key, Link::new(node)), is_last);
                        Inserted::from_split(right.map(Self::Branch))
                    }
                    done @ (Inserted::Replaced(_) | Inserted::Added) => done,
                }
            }
        }
    }

    fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(pairs) => {
                let at = binary_search_key(pairs, key).ok()?;
                Some(pairs.remove(at).1)
            }
            Self::Branch(children) => {
                let at = child_index(children, key);
                let child = Link::make_mut(&mut children.get_mut(at)?.1);
                let removed = child.remove(key)?;
                if child.len() == 0 {
                    children.remove(at);
                } else if child.len() < MERGE_WIDTH {
                    merge_with_neighbour(children, at);
                }
                Some(removed)
            }
        }
    }
}

/// Merges a narrow child with a neighbour, if both fit in one node with room to grow.
fn merge_with_neighbour<K: Ord + Clone, V: Clone>(children: &mut Vec<Child<K, V>>, at: usize) {
    let len_at = |at: usize| children.get(at).map_or(WIDTH, |(_, child)| child.len());
    let fits = |left: usize| len_at(left) + len_at(left + 1) <= WIDTH - MERGE_WIDTH;
    let left = match at.checked_sub(1).filter(|left| fits(*left)) {
        Some(left) => left,
        None if fits(at) => at,
        None => return,
    };
    let (first, right) = children.remove(left + 1);
    let (_, child) = children.get_mut(left).expect("the child has a left sibling");
    match (Link::make_mut(child), Arc::unwrap_or_clone(right.0).node) {
        (Node::Leaf(pairs), Node::Leaf(more)) => pairs.extend(more),
        (Node::Branch(children), Node::Branch(mut more)) => {
            // The child now has a left sibling, so its key must be valid.
            if let Some((key, _)) = more.first_mut() {
                *key = first;
            }
            children.extend(more);
        }
        (Node::Leaf(_), Node::Branch(_)) | (Node::Branch(_), Node::Leaf(_)) => {
            unreachable!("all leaves have the same depth")
        }
    }
}

impl<K: Clone, V> Inserted<K, V> {
    fn from_split(next: Option<Node<K, V>>) -> Self
    where
        K: Ord,
        V: Clone,
    {
        match next {
            None => Self::Added,
            Some(node) => {
                let first = node.first_key().cloned().expect("a new sibling is not empty");
                Self::Split(first, node)
            }
        }
    }
}

/// An ascending iterator.
pub struct Iter<'a, K, V> {
    /// The unvisited right siblings on the path to `leaf`, root first.
    above: Vec<std::slice::Iter<'a, Child<K, V>>>,
    leaf: std::slice::Iter<'a, (K, V)>,
}

impl<'a, K: Ord + Clone, V: Clone> Iter<'a, K, V> {
    /// Iterates over sorted pairs that are stored outside a map.
    pub(in crate::queue) fn from_slice(pairs: &'a [(K, V)]) -> Self {
        Self { above: Vec::new(), leaf: pairs.iter() }
    }

    /// Returns the next key without consuming it.
    pub(in crate::queue) fn peek(&mut self) -> Option<&'a K> {
        loop {
            if let Some((key, _)) = self.leaf.as_slice().first() {
                return Some(key);
            }
            match self.above.last_mut()?.next() {
                Some((_, child)) => self.seek_first_after(child, None::<&K>),
                None => _ = self.above.pop(),
            }
        }
    }

    pub(in crate::queue) fn next_if(
        &mut self,
        condition: impl FnOnce(&K) -> bool,
    ) -> Option<(&'a K, &'a V)> {
        if condition(self.peek()?) { self.next() } else { None }
    }

    /// Skips the entries before the next one that has a wanted point. It enters a node only if the
    /// node's skyline has such a point.
    pub(in crate::queue) fn skip_to_matching_vector(
        &mut self,
        points: &impl VectorSource<K, V>,
        wanted: &mut PointFilter<'_>,
    ) {
        loop {
            while let Some((key, value)) = self.leaf.as_slice().first() {
                #[cfg(test)]
                crate::queue::step_counter::count_one_step();
                if points.any(key, value, wanted) {
                    return;
                }
                self.leaf.next();
            }
            let Some(siblings) = self.above.last_mut() else { return };
            let found = siblings.find(|(_, it)| it.pareto_front(points).iter().any(&mut *wanted));
            match found.map(|(_, child)| &child.0.node) {
                Some(Node::Leaf(pairs)) => self.leaf = pairs.iter(),
                Some(Node::Branch(children)) => self.above.push(children.iter()),
                None => _ = self.above.pop(),
            }
        }
    }

    /// Descends to a node's first key. If `after` is set, finds the first key above `after`.
    fn seek_first_after<Q: Ord + ?Sized>(&mut self, mut node: &'a Node<K, V>, after: Option<&Q>)
    where
        K: Borrow<Q>,
    {
        loop {
            match node {
                Node::Leaf(pairs) => {
                    let from = after.map_or(0, |key| match binary_search_key(pairs, key) {
                        Ok(at) => at + 1,
                        Err(at) => at,
                    });
                    self.leaf = pairs.get(from..).unwrap_or_default().iter();
                    return;
                }
                Node::Branch(children) => {
                    let at = after.map_or(0, |key| child_index(children, key));
                    let mut rest = children.get(at..).unwrap_or_default().iter();
                    let Some((_, child)) = rest.next() else { return };
                    self.above.push(rest);
                    assert!(self.above.len() <= HEIGHT_MAX, "the tree exceeds its maximum height");
                    node = child;
                }
            }
        }
    }
}

impl<'a, K: Ord + Clone, V: Clone> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        #[cfg(test)]
        crate::queue::step_counter::count_one_step();
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            match self.above.last_mut()?.next() {
                Some((_, child)) => self.seek_first_after(child, None::<&K>),
                None => _ = self.above.pop(),
            }
        }
    }
}

/// A descending iterator.
pub struct Down<'a, K, V> {
    /// The unvisited left siblings on the path to `leaf`, root first.
    below: Vec<std::slice::Iter<'a, Child<K, V>>>,
    leaf: std::slice::Iter<'a, (K, V)>,
}

impl<'a, K: Ord + Clone, V: Clone> Down<'a, K, V> {
    /// Descends to a node's last key. If `before` is set, finds the last key below `before`.
    fn seek_last_before<Q: Ord + ?Sized>(&mut self, mut node: &'a Node<K, V>, before: Option<&Q>)
    where
        K: Borrow<Q>,
    {
        loop {
            match node {
                Node::Leaf(pairs) => {
                    let to =
                        before.map_or(pairs.len(), |key| match binary_search_key(pairs, key) {
                            Ok(at) | Err(at) => at,
                        });
                    self.leaf = pairs.get(..to).unwrap_or_default().iter();
                    return;
                }
                Node::Branch(children) => {
                    let last = children.len().saturating_sub(1);
                    let at = before.map_or(last, |key| child_index(children, key));
                    let mut rest = children.get(..=at).unwrap_or_default().iter();
                    let Some((_, child)) = rest.next_back() else { return };
                    self.below.push(rest);
                    assert!(self.below.len() <= HEIGHT_MAX, "the tree exceeds its maximum height");
                    node = child;
                }
            }
        }
    }
}

impl<'a, K: Ord + Clone, V: Clone> Iterator for Down<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        #[cfg(test)]
        crate::queue::step_counter::count_one_step();
        loop {
            if let Some((key, value)) = self.leaf.next_back() {
                return Some((key, value));
            }
            match self.below.last_mut()?.next_back() {
                Some((_, child)) => self.seek_last_before(child, None::<&K>),
                None => _ = self.below.pop(),
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for Ordered<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len
            && (Arc::ptr_eq(&self.root.0, &other.root.0) || self.iter().eq(other.iter()))
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for Ordered<K, V> {}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for Ordered<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// A linear congruential generator, which is good enough here.
    struct Rng(u64);

    impl Rng {
        fn below(&mut self, end: u32) -> u32 {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            u32::try_from((self.0 >> 33) % u64::from(end)).unwrap()
        }
    }

    impl Ordered<u32, u32> {
        /// Checks every invariant; returns how many nodes there are.
        fn check(&self) -> usize {
            let keys: Vec<u32> = self.iter().map(|(key, _)| *key).collect();
            assert_eq!(keys.len(), self.len);
            assert!(keys.is_sorted_by(|one, next| one < next));
            let (mut depths, mut count) = (Vec::new(), 0);
            let mut open = vec![(&*self.root, 0, None, None)];
            while let Some((node, depth, from, to)) = open.pop() {
                count += 1;
                assert!(node.len() <= WIDTH && (node.len() > 0 || depth == 0));
                match node {
                    Node::Leaf(pairs) => {
                        depths.push(depth);
                        let inside =
                            |key| from.is_none_or(|it| it <= key) && to.is_none_or(|it| key < it);
                        assert!(pairs.iter().all(|(key, _)| inside(*key)), "{from:?} {to:?}");
                    }
                    Node::Branch(children) => {
                        for (at, (key, child)) in children.iter().enumerate() {
                            let from = if at == 0 { from } else { Some(*key) };
                            let to = children.get(at + 1).map(|(key, _)| *key).or(to);
                            open.push((child, depth + 1, from, to));
                        }
                    }
                }
            }
            assert!(depths.iter().all(|depth| *depth == depths[0]), "leaves are equally deep");
            count
        }
    }

    #[test]
    fn count_below_is_exact_or_a_lower_bound() {
        let mut rng = Rng(3);
        let mut map = Ordered::new();
        (0..20_000).for_each(|_| _ = map.insert(rng.below(1 << 20), 0));
        (0..5_000).for_each(|_| _ = map.remove(&rng.below(1 << 20)));
        let keys: Vec<u32> = map.iter().map(|(key, _)| *key).collect();
        for _ in 0..200 {
            let key = rng.below(1 << 20);
            let below = keys.partition_point(|other| *other < key) as u64;
            assert_eq!(map.count_below(&key, usize::MAX), (below, true), "{key}");
            let (count, is_all) = map.count_below(&key, 3);
            // Each of the three leaves has at least one key.
            assert!(if is_all { count == below } else { (3..=below).contains(&count) }, "{count}");
        }
        assert_eq!(Ordered::<u32, u32>::new().count_below(&7, 1), (0, true));
        assert_eq!(map.count_below(&0, 0), (0, false));
    }

    /// Compares random changes with `BTreeMap`, and checks that earlier clones are unaffected.
    #[test]
    fn random_changes_match_btree_map_and_leave_clones_unchanged() {
        let mut rng = Rng(7);
        for span in [10, 300, 20_000, 1 << 30] {
            let (mut map, mut model) = (Ordered::new(), BTreeMap::new());
            let mut clones = Vec::new();
            for step in 0..30_000_u32 {
                // The map first grows, then shrinks.
                let key = rng.below(span);
                if rng.below(30_000) > step {
                    assert_eq!(map.insert(key, step), model.insert(key, step));
                } else {
                    let near = map.above(&key).next().map_or(key, |(near, _)| *near);
                    assert_eq!(map.remove(&near), model.remove(&near));
                }
                assert_eq!(map.get(&key), model.get(&key));
                assert_eq!(map.get_min(), model.first_key_value());
                if let Some(value) = map.get_mut(&key) {
                    *value += 1;
                    *model.get_mut(&key).unwrap() += 1;
                }
                if step % 3000 == 0 {
                    clones.push((map.clone(), model.clone()));
                    map.check();
                }
            }
            clones.push((map, model));
            for (map, model) in clones {
                map.check();
                assert!(map.iter().eq(model.iter()));
                let after = rng.below(span);
                assert!(map.above(&after).eq(model.range(after + 1..)));
                assert!(map.below(Some(&after)).eq(model.range(..after).rev()));
                assert!(map.below(None::<&u32>).eq(model.iter().rev()));
                assert_eq!(
                    map,
                    model.into_iter().fold(Ordered::new(), |mut map, (key, value)| {
                        map.insert(key, value);
                        map
                    })
                );
            }
        }
    }

    #[test]
    fn ascending_inserts_fill_nodes_and_removals_free_them() {
        let mut map = Ordered::new();
        (0..100_000).for_each(|key| _ = map.insert(key, key));
        assert!(map.check() < 100_000 / WIDTH + 100_000 / WIDTH / WIDTH + 4);
        for key in 0..100_000 {
            assert_eq!(map.get_min(), Some((&key, &key)));
            assert_eq!(map.remove(&key), Some(key));
            assert_eq!(map.remove(&key), None);
        }
        assert_eq!((map.check(), map.len()), (1, 0));
    }

    #[test]
    fn removals_merge_underfull_nodes() {
        let mut map = Ordered::new();
        (0..100_000).for_each(|key| _ = map.insert(key, key));
        (0..100_000).filter(|key| key % 100 != 0).for_each(|key| _ = map.remove(&key));
        assert!(map.check() < 1000 / MERGE_WIDTH * 2 + 10, "{}", map.check());
    }
}
