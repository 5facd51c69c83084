//! Resources: what a worker offers, what a job needs, and what an attempt receives and uses.

mod needs;
mod selection;
mod usage;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

pub use needs::Needs;
#[cfg(feature = "server")]
pub(crate) use needs::Size;
pub(crate) use selection::Selection;
pub use usage::{AttemptUsage, JobUsage, Usage};

use crate::collections::CollectExt;
use crate::msgpack::unpack::list;
use crate::types::{GroupName, JobId, QueueName, WorkerId};

/// Maximum resources that a worker declares, or that a job needs.
pub(crate) const NAMES_MAX: usize = 8;

/// Maximum devices of one resource.
pub(crate) const DEVICES_MAX: usize = 64;

const NAME_BYTES_MAX: usize = 32;

/// This fits a GPU's UUID with its prefix.
const DEVICE_BYTES_MAX: usize = 64;

/// Every language can represent this amount exactly.
const AMOUNT_MAX: u64 = (1 << 53) - 1;

/// The resource whose amount is in bytes, and is also a command's memory limit.
pub(crate) const MEMORY: &str = "mem";

/// The resource whose devices also set the variable that CUDA reads.
#[cfg(feature = "server")]
pub(crate) const GPU: &str = "gpu";

/// A smaller amount of memory is a number that lacks its unit.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The accounted size of one resource, apart from its devices.
const RESOURCE_BYTES: usize = 96;

/// A resource that a worker offers, or the part of it that an attempt has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
#[serde(untagged)]
#[non_exhaustive]
pub enum Resource {
    /// A quantity, such as bytes of memory.
    Amount(u64),
    /// Named devices. Two jobs can share a device that is listed twice.
    Devices(Vec<String>),
}

impl Resource {
    /// Returns the quantity, or the number of devices.
    #[must_use]
    pub fn amount(&self) -> u64 {
        match self {
            Self::Amount(amount) => *amount,
            Self::Devices(devices) => devices.len() as u64,
        }
    }

    /// Returns the devices. A quantity has none.
    #[must_use]
    pub fn devices(&self) -> &[String] {
        match self {
            Self::Amount(_) => &[],
            Self::Devices(devices) => devices,
        }
    }

    fn validation_error(&self, name: &str) -> Option<String> {
        let is_valid = |device: &&String| {
            (1..=DEVICE_BYTES_MAX).contains(&device.len())
                && device.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-.:/".contains(&it))
        };
        match self {
            Self::Amount(0) => Some(format!(
                "{name}=0 offers nothing: for a single device named 0, write {name}=0, with a comma"
            )),
            Self::Amount(amount) => amount_error(name, *amount),
            Self::Devices(_) if name == MEMORY => {
                Some(format!("{MEMORY} is a quantity: write for example {MEMORY}=64GiB"))
            }
            Self::Devices(devices) if !(1..=DEVICES_MAX).contains(&devices.len()) => {
                // A long range is expanded only in part, so the length may not be the user's.
                let count = if devices.is_empty() { "no" } else { "too many" };
                Some(format!("{name} has {count} devices: expected 1 to {DEVICES_MAX}"))
            }
            Self::Devices(devices) => devices.iter().find(|it| !is_valid(it)).map(|device| {
                format!(
                    "{name} has the invalid device {:?}: use 1 to {DEVICE_BYTES_MAX} letters, \
                     digits and _-.:/",
                    truncate_for_error(device)
                )
            }),
        }
    }
}

/// A quantity is written as a number, and devices are separated by commas.
impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Amount(amount) => amount.fmt(f),
            Self::Devices(devices) => f.write_str(&devices.join(",")),
        }
    }
}

/// Parses `4`, `120GiB`, `0,1,2`, `0,` or a single device that does not start with a digit.
impl FromStr for Resource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains(',') && !text.trim().starts_with(char::is_alphabetic) {
            let amount = parse_amount(text).map(Self::Amount);
            return amount.map_err(|why| format!("{why}, or devices such as 0,1,2"));
        }
        let list = text.trim().strip_suffix(',').unwrap_or(text);
        Ok(Self::Devices(list.split(',').map(|device| device.trim().to_owned()).collect()))
    }
}

impl<'de> Deserialize<'de> for Resource {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AmountOrDevices;
        impl<'de> Visitor<'de> for AmountOrDevices {
            type Value = Resource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an amount or a list of device names")
            }

            fn visit_u64<E: Error>(self, amount: u64) -> Result<Resource, E> {
                Ok(Resource::Amount(amount))
            }

            fn visit_i64<E: Error>(self, amount: i64) -> Result<Resource, E> {
                u64::try_from(amount).map(Resource::Amount).map_err(E::custom)
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Resource, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Resource, A::Error> {
                let mut devices = Vec::new();
                while let Some(device) = seq.next_element()? {
                    if devices.len() == DEVICES_MAX {
                        return Err(A::Error::custom(format!("more than {DEVICES_MAX} devices")));
                    }
                    devices.push(device);
                }
                Ok(Resource::Devices(devices))
            }
        }
        deserializer.deserialize_any(AmountOrDevices)
    }
}

/// Resources by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Resources(BTreeMap<String, Resource>);

impl Resources {
    pub(crate) const NONE: Self = Self(BTreeMap::new());

    /// Returns the resource with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Resource> {
        self.0.get(name)
    }

    /// Iterates by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Resource)> {
        self.0.iter().map(|(name, resource)| (name.as_str(), resource))
    }

    /// Returns whether there is no resource.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(&mut self, name: String, resource: Resource) -> Option<Resource> {
        self.0.insert(name, resource)
    }

    /// Returns an error message if a worker cannot declare these resources.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let fault =
            |(name, it): (&str, &Resource)| name_error(name).or_else(|| it.validation_error(name));
        too_many_resources_error(self.0.len()).or_else(|| self.iter().find_map(fault))
    }

    /// Returns an upper bound on the size in memory or in a frame, in bytes.
    pub(crate) fn footprint_bytes_max(&self) -> usize {
        let devices = self.0.values().flat_map(Resource::devices);
        self.0.len() * RESOURCE_BYTES + devices.map(|device| device.len() + 24).sum::<usize>()
    }
}

impl FromIterator<(String, Resource)> for Resources {
    fn from_iter<I: IntoIterator<Item = (String, Resource)>>(resources: I) -> Self {
        Self(resources.into_iter().collect_map())
    }
}

/// Written like the flags, for example `gpu=0,1 mem=24GiB`.
impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = self.iter().map(|(name, resource)| match resource {
            Resource::Amount(amount) => format!("{name}={}", format_amount(name, *amount)),
            Resource::Devices(_) => format!("{name}={resource}"),
        });
        f.write_str(&each.collect::<Vec<_>>().join(" "))
    }
}

/// What a live worker offers, and what is free now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerResources {
    /// The worker's name.
    pub worker: WorkerId,
    /// The resources that the worker has declared.
    pub offered: Resources,
    /// The part of each resource that no running or stopping attempt has.
    pub free: Resources,
    /// The only queues that a command worker serves, if it has `--queue`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<QueueName>,
    /// Whether the worker runs only jobs that ask for one of its tags or resources.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dedicated: bool,
    /// The attempts that hold devices, by resource and device.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<DeviceHolder>,
}

/// A device, and a job whose running or stopping attempt holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeviceHolder {
    /// The resource's name, such as `gpu`.
    pub resource: String,
    /// The device's name.
    pub device: String,
    /// The job's id.
    pub job: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's owner, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<GroupName>,
}

impl WorkerResources {
    pub(crate) fn job_selection(&self) -> Selection {
        Selection { queues: self.queues.clone(), dedicated: self.dedicated }
    }
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(DEVICE_BYTES_MAX).collect()
}

fn too_many_resources_error(count: usize) -> Option<String> {
    (count > NAMES_MAX).then(|| format!("{count} resources; at most {NAMES_MAX} are allowed"))
}

/// A name is part of an environment variable, so two names must not differ only in case.
fn name_error(name: &str) -> Option<String> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_');
    if name == "slots" {
        return Some("slots are not a resource: use the option `slots`".into());
    }
    (!is_valid).then(|| {
        format!(
            "invalid resource name {:?}: use up to {NAME_BYTES_MAX} lowercase letters, digits and \
             _, starting with a letter",
            truncate_for_error(name)
        )
    })
}

fn amount_error(name: &str, amount: u64) -> Option<String> {
    if name == MEMORY && amount < MEMORY_BYTES_MIN {
        return Some(format!("{MEMORY} is {amount} bytes: add a unit, as in {MEMORY}=4GiB"));
    }
    (!(1..=AMOUNT_MAX).contains(&amount))
        .then(|| format!("{name} is {amount}: expected 1 to {AMOUNT_MAX}"))
}

/// Parses a whole number, or a size such as `512M`, `1.5GiB` or `2GB`. As in Slurm and Docker, a
/// single letter is a power of 1,024.
pub(crate) fn parse_amount(text: &str) -> Result<u64, String> {
    let invalid = || {
        format!(
            "invalid amount {:?}: expected for example 2 or 24GiB",
            truncate_for_error(text.trim())
        )
    };
    let lower = text.trim().to_ascii_lowercase();
    let (number, unit) = lower.split_at(lower.find(char::is_alphabetic).unwrap_or(lower.len()));
    let power = |prefix: u8| b"kmgt".iter().zip(1..).find(|(it, _)| **it == prefix).map(|it| it.1);
    let factor: u128 = match unit.as_bytes() {
        [] | [b'b'] => Some(1),
        [prefix] | [prefix, b'i'] | [prefix, b'i', b'b'] => power(*prefix).map(|n| 1 << (10 * n)),
        [prefix, b'b'] => power(*prefix).map(|n| 1000_u128.pow(n)),
        _ => None,
    }
    .ok_or_else(invalid)?;
    let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
    let digits: u64 = format!("{whole}{fraction}").parse().map_err(|_not_a_number| invalid())?;
    // Data analysis tools write 2 as 2.0.
    let is_whole = factor > 1 || fraction.bytes().all(|digit| digit == b'0');
    let places = u32::try_from(fraction.len()).ok().filter(|_| is_whole);
    let divisor = places.and_then(|places| 10_u128.checked_pow(places)).ok_or_else(invalid)?;
    u64::try_from((u128::from(digits) * factor).div_ceil(divisor)).map_err(|_too_large| invalid())
}

/// Formats an amount for people. Memory has a unit, and may be rounded.
pub(crate) fn format_amount(name: &str, amount: u64) -> String {
    if name == MEMORY { format_bytes(amount) } else { amount.to_string() }
}

/// Formats a size with at most one decimal, rounded down: `512MiB`, `1.5GiB`.
pub(crate) fn format_bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) = units.into_iter().find(|(it, _)| bytes >> it > 0).unwrap_or((0, "B"));
    match (u128::from(bytes) * 10) >> shift {
        tenths if tenths.is_multiple_of(10) => format!("{}{unit}", tenths / 10),
        tenths => format!("{}.{}{unit}", tenths / 10, tenths % 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validation_error(name: &str, text: &str) -> String {
        let resource =
            text.parse().map(|it| Resources::from_iter([(name.to_owned(), it)]).validation_error());
        resource.unwrap_or_else(Some).unwrap_or_default()
    }

    #[test]
    fn amounts_parse_with_common_unit_suffixes() {
        for text in ["1536MiB", "1536m", "1536Mi", " 1.5 GiB ", "1.5g", "1610612736"] {
            assert_eq!(parse_amount(text), Ok(1536 << 20), "{text}");
        }
        assert_eq!(parse_amount("2GB"), Ok(2_000_000_000));
        for text in ["", "GiB", "0.5", "-1", "1x", "1e3", "1.2.3G", "99999999999T", "１"] {
            assert!(parse_amount(text).is_err(), "{text}");
        }
        assert_eq!([0, 1536 << 20, 24 << 30].map(format_bytes), ["0B", "1.5GiB", "24GiB"]);
    }

    #[test]
    fn value_with_a_comma_or_letter_parses_as_a_device_list() {
        let devices = |text: &str| text.parse::<Resource>().unwrap().devices().join("|");
        assert_eq!(["0,1", "0,", "0, 0", "GPU-8a2f"].map(devices), ["0|1", "0", "0|0", "GPU-8a2f"]);
        assert_eq!("4".parse(), Ok(Resource::Amount(4)));
    }

    #[test]
    fn invalid_resource_declarations_are_rejected() {
        assert_eq!(validation_error("gpu", &"0,".repeat(DEVICES_MAX)), "");
        assert_eq!(validation_error("mem", "1MiB"), "");
        for (name, text, expected) in [
            ("gpu", "0,".repeat(DEVICES_MAX + 1).as_str(), "too many devices: expected 1 to 64"),
            ("gpu", "0", "with a comma"),
            ("gpu", "0,,1", "invalid device"),
            ("gpu", "a b,", "invalid device"),
            ("GPU", "1", "lowercase"),
            ("mem", "24", "add a unit"),
            ("mem", "a,b", "is a quantity"),
            ("slots", "2", "not a resource"),
        ] {
            assert!(
                validation_error(name, text).contains(expected),
                "{name}={text}: {}",
                validation_error(name, text)
            );
        }
    }
}
