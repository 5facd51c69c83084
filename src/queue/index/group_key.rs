//! A group's name as a map key that can usually be compared without following a pointer.

use crate::types::GroupName;

const PREFIX_BYTES: usize = 16;

/// Sorts like the name, which cannot contain a zero byte. In a map of many groups, reading each
/// name that a search passes would cost a cache miss, and so would counting a reference to it when
/// a node is copied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::queue) struct GroupKey {
    /// The name's first bytes, padded with zeros, as a big-endian number.
    prefix: u128,
    /// The whole name, if it is longer than the prefix.
    long_name: Option<GroupName>,
}

impl GroupKey {
    pub(in crate::queue) fn new(name: &GroupName) -> Self {
        let mut prefix = [0; PREFIX_BYTES];
        prefix.iter_mut().zip(name.as_str().as_bytes()).for_each(|(to, byte)| *to = *byte);
        let long_name = (name.as_str().len() > PREFIX_BYTES).then(|| name.clone());
        Self { prefix: u128::from_be_bytes(prefix), long_name }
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
        assert!(GroupName::new("a\0").is_err());
        for one in &names {
            for other in &names {
                let order = GroupKey::new(one).cmp(&GroupKey::new(other));
                assert_eq!(order, one.cmp(other), "{one}, {other}");
            }
        }
    }
}
