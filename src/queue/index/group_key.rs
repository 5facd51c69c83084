//! A group's name as a map key that can usually be compared without following a pointer.

use std::cmp::Ordering;

use crate::types::GroupName;

const PREFIX_BYTES: usize = 16;

/// Sorts like the name. In a map of many groups, reading each name that a search passes would cost
/// a cache miss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupKey {
    /// The name's first bytes, padded with zeros.
    prefix: [u8; PREFIX_BYTES],
    name: GroupName,
}

impl GroupKey {
    pub(super) fn new(name: &GroupName) -> Self {
        let mut prefix = [0; PREFIX_BYTES];
        prefix.iter_mut().zip(name.as_str().bytes()).for_each(|(to, byte)| *to = byte);
        Self { prefix, name: name.clone() }
    }

    pub(super) fn name(&self) -> &GroupName {
        &self.name
    }
}

impl Ord for GroupKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let prefix = |key: &Self| u128::from_be_bytes(key.prefix);
        prefix(self).cmp(&prefix(other)).then_with(|| {
            let (len, other_len) = (self.name.as_str().len(), other.name.as_str().len());
            match len.max(other_len) <= PREFIX_BYTES {
                true => len.cmp(&other_len),
                false => self.name.cmp(&other.name),
            }
        })
    }
}

impl PartialOrd for GroupKey {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_like_their_names() {
        let long =
            ["0123456789abcde", "0123456789abcdef", "0123456789abcdefa", "0123456789abcdefb"];
        let names = long.iter().chain(&["0", "a", "a b", "ab", "b", "é", "0123456789abcdefaz"]);
        let names: Vec<_> = names.map(|name| GroupName::new(name).unwrap()).collect();
        for one in &names {
            for other in &names {
                let order = GroupKey::new(one).cmp(&GroupKey::new(other));
                assert_eq!(order, one.cmp(other), "{one}, {other}");
            }
        }
    }
}
