//! What a job needs from its worker.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::collections::CollectExt;
use crate::jobs::resources::{
    RESOURCE_BYTES, Resource, amount_error, format_amount, name_error, parse_amount,
    too_many_resources_error,
};

/// The amounts of resources that a job needs, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Needs(Option<Arc<Amounts>>);

#[derive(Debug)]
struct Amounts {
    by_name: BTreeMap<String, u64>,
    /// See [`Needs::as_str`]. Comparisons ignore it.
    text: String,
}

impl Ord for Amounts {
    fn cmp(&self, other: &Self) -> Ordering {
        self.by_name.cmp(&other.by_name)
    }
}

impl PartialOrd for Amounts {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Amounts {
    fn eq(&self, other: &Self) -> bool {
        self.by_name == other.by_name
    }
}

impl Eq for Amounts {}

impl Needs {
    pub(crate) const NONE: Self = Self(None);

    /// Returns the amount of a resource, which is 0 if the job does not need it.
    #[must_use]
    pub fn get(&self, name: &str) -> u64 {
        self.0.as_ref().and_then(|all| all.by_name.get(name)).copied().unwrap_or_default()
    }

    /// Iterates by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.0.iter().flat_map(|all| &all.by_name);
        all.map(|(name, amount)| (name.as_str(), *amount))
    }

    /// Returns whether the job needs no resource.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the exact needs as the value of `--need`, for example `gpu=1,mem=24GiB`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_ref().map_or("", |all| &all.text)
    }

    /// Returns these needs, with one added or replaced. An amount of 0 removes the need.
    pub(crate) fn with_amount(&self, name: &str, amount: u64) -> Self {
        let others = self.iter().filter(|(other, _)| *other != name);
        let all = others.chain((amount > 0).then_some((name, amount)));
        all.map(|(name, it)| (name.to_owned(), it)).collect()
    }

    pub(crate) fn validation_error(&self) -> Option<String> {
        let fault = |(name, amount)| name_error(name).or_else(|| amount_error(name, amount));
        too_many_resources_error(self.iter().count()).or_else(|| self.iter().find_map(fault))
    }

    /// Checks only the names and their number.
    pub(crate) fn names_validation_error(&self) -> Option<String> {
        too_many_resources_error(self.iter().count())
            .or_else(|| self.iter().find_map(|(it, _)| name_error(it)))
    }

    /// Returns an upper bound on the size in memory or in a frame, in bytes.
    pub(crate) fn size_upper_bound_bytes(&self) -> usize {
        self.iter().count() * 2 * RESOURCE_BYTES
    }
}

impl FromIterator<(String, u64)> for Needs {
    fn from_iter<I: IntoIterator<Item = (String, u64)>>(needs: I) -> Self {
        let by_name = needs.into_iter().collect_map();
        let each = by_name.iter().map(|(name, amount)| match format_amount(name, *amount) {
            words if parse_amount(&words) == Ok(*amount) => format!("{name}={words}"),
            _ => format!("{name}={amount}"),
        });
        let text = each.collect::<Vec<_>>().join(",");
        Self((!by_name.is_empty()).then(|| Arc::new(Amounts { by_name, text })))
    }
}

impl fmt::Display for Needs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for Needs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.iter().collect_map().serialize(serializer)
    }
}

/// An amount is a number, or text such as `24GiB`.
impl<'de> Deserialize<'de> for Needs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let amount = |(name, resource): (String, Resource)| match resource {
            Resource::Amount(amount) => Ok((name, amount)),
            Resource::Devices(_) => Err(D::Error::custom(
                "a job needs an amount of a resource, such as 1, and cannot choose its devices",
            )),
        };
        BTreeMap::<String, Resource>::deserialize(deserializer)?.into_iter().map(amount).collect()
    }
}

/// A job's slots and needs. The default is the *plain* size of one slot, which sorts first.
#[cfg(feature = "server")]
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Size {
    /// The slots beyond the first.
    pub(crate) extra_slots: u32,
    pub(crate) needs: Needs,
}

#[cfg(feature = "server")]
impl Size {
    pub(crate) const PLAIN: Self = Self { extra_slots: 0, needs: Needs::NONE };

    pub(crate) fn new(slots: Option<u32>, needs: Needs) -> Self {
        Self { extra_slots: slots.unwrap_or(1).saturating_sub(1), needs }
    }

    pub(crate) fn slots(&self) -> u32 {
        self.extra_slots.saturating_add(1)
    }

    pub(crate) fn is_one_slot_without_needs(&self) -> bool {
        self.extra_slots == 0 && self.needs.is_empty()
    }

    /// Rounds the slots and every amount down to 1, 2 or 4. Jobs with the same result share a ready
    /// line, so the number of lines does not depend on the exact amounts.
    pub(crate) fn rounded_down_to_size_class(&self) -> Self {
        let round = |amount: u64| 1_u8 << amount.clamp(1, 4).ilog2();
        let each = self.needs.iter().map(|(name, it)| (name.to_owned(), u64::from(round(it))));
        let by_name = each.collect_map();
        // The text is never shown, and formatting it would take longer than all the rest.
        let amounts = (!by_name.is_empty()).then(|| Amounts { by_name, text: String::new() });
        let extra_slots = u32::from(round(self.slots().into())) - 1;
        Self { extra_slots, needs: Needs(amounts.map(Arc::new)) }
    }

    /// Returns whether a job of size `other` fits wherever one of this size does.
    pub(crate) fn is_at_least(&self, other: &Self) -> bool {
        other.extra_slots <= self.extra_slots
            && other.needs.iter().all(|(name, amount)| amount <= self.needs.get(name))
    }
}

/// For example `8 slots and gpu=1,mem=24GiB`.
#[cfg(feature = "server")]
impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.extra_slots, self.needs.is_empty()) {
            (0, true) => f.write_str("1 slot"),
            (0, false) => self.needs.fmt(f),
            (_, true) => write!(f, "{} slots", self.slots()),
            (_, false) => write!(f, "{} slots and {}", self.slots(), self.needs),
        }
    }
}
