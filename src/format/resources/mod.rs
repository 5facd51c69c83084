//! Resources as flags, as JSON and in words.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::Serialize;

use crate::format::number::Number;
use crate::jobs::duration::format_ms;
use crate::jobs::resources::{
    AttemptUsage, DEVICES_MAX, GPU, JobUsage, Needs, Resource, Resources, Usage, WorkerResources,
    format_amount, format_bytes, parse_amount,
};
use crate::types::Fence;

/// The value of one `--need`: `gpu=1`, or several such pairs separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NeedList(pub(crate) Needs);

impl NeedList {
    /// Merges lists. A later amount replaces an earlier one, and 0 removes it.
    pub(super) fn merge<'a>(lists: impl Iterator<Item = &'a Self>) -> Needs {
        let all: BTreeMap<&str, u64> = lists.flat_map(|list| list.0.iter()).collect();
        all.into_iter().filter(|(_, it)| *it > 0).map(|(name, it)| (name.to_owned(), it)).collect()
    }
}

impl FromStr for NeedList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let need = |pair: &str| -> Result<(String, u64), String> {
            let (name, amount) = pair.split_once('=').ok_or(
                "expected NAME=AMOUNT, such as gpu=1 or mem=24GiB; a job cannot choose its devices",
            )?;
            Ok((name.trim().to_owned(), parse_amount(amount)?))
        };
        let needs = text.split(',').map(need).collect::<Result<Needs, String>>()?;
        let list = Self(needs);
        Self::merge([&list].into_iter()).validation_error().map_or(Ok(list), Err)
    }
}

/// Explains an amount of processors such as `500m`, which Kubernetes reads as thousandths.
pub(crate) fn millicpu_warning(name: &str, amount: &str) -> Option<String> {
    let (name, amount) = (name.trim(), amount.trim());
    let is_processor =
        ["cpu", "core", "gpu", "thread"].iter().any(|it| name.trim_end_matches('s').ends_with(it));
    let count =
        parse_amount(amount).ok().filter(|_| is_processor && amount.ends_with(['m', 'M']))?;
    Some(format!(
        "{name}={amount} means {count}, because m stands for MiB: write a whole number, and \
         count in thousandths on both workers and jobs if you need fractions"
    ))
}

impl fmt::Display for NeedList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str())
    }
}

/// Parses the values of `--resource`.
pub(crate) fn parse_resource_flags(flags: &[String]) -> Result<Resources, String> {
    let mut resources = Resources::default();
    for flag in flags {
        let (name, value) = flag.split_once('=').ok_or_else(|| {
            format!("{flag:?} has no value: write for example gpu=0,1 or mem=64GiB")
        })?;
        millicpu_warning(name, value).inspect(|warning| log::warn!("--resource {warning}"));
        let value = if name.trim() == GPU { expand_ranges(value) } else { value.to_owned() };
        if resources.insert(name.trim().to_owned(), value.parse()?).is_some() {
            return Err(format!("{name} is declared twice: list all devices in one flag"));
        }
    }
    resources.validation_error().map_or(Ok(resources), Err)
}

/// Expands the ranges in a list of devices, such as `0-1,4-5`.
fn expand_ranges(list: &str) -> String {
    let expand = |entry: &str| {
        let (first, last) = entry.trim().split_once('-')?;
        let range = first.parse::<u32>().ok()?..=last.parse::<u32>().ok()?;
        // One device too many is enough for the error.
        let indexes: Vec<_> = range.take(DEVICES_MAX + 1).map(|it| it.to_string()).collect();
        (!indexes.is_empty()).then(|| indexes.join(","))
    };
    match expand(list) {
        Some(indexes) => indexes + ",",
        None => {
            let entries = list.split(',').map(|it| expand(it).unwrap_or_else(|| it.to_owned()));
            entries.collect::<Vec<_>>().join(",")
        }
    }
}

/// Formats what is free, for example `gpu=1/4 mem=24GiB/120GiB`.
pub(crate) fn format_free_resources(resources: &WorkerResources) -> Vec<String> {
    let each = |(name, offered): (&str, &Resource)| {
        let free = resources.free.get(name).map_or(0, Resource::amount);
        format!("{name}={}/{}", format_amount(name, free), format_amount(name, offered.amount()))
    };
    resources.offered.iter().map(each).collect()
}

/// Formats CPU time and peak memory. Empty if neither is known.
pub(crate) fn format_usage(usage: Usage) -> String {
    let cpu = usage.cpu_ms.map(|ms| format!("{} of CPU time", format_ms(ms)));
    let memory = usage.peak_memory_bytes.map(|it| format!("{} of memory", format_bytes(it)));
    cpu.into_iter().chain(memory).collect::<Vec<_>>().join(", ")
}

/// What an attempt has used.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "Usage")]
struct UsageShape {
    /// The CPU time of a finished command and its descendants.
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_ms: Option<Number>,
    /// Their peak memory. It is absent if the command was too short to be measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    peak_memory_bytes: Option<Number>,
    /// The length of the full output, if it went to a file on the worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    full_output_bytes: Option<Number>,
}

impl From<Usage> for UsageShape {
    fn from(usage: Usage) -> Self {
        Self {
            cpu_ms: usage.cpu_ms.map(Number),
            peak_memory_bytes: usage.peak_memory_bytes.map(Number),
            full_output_bytes: usage.output_bytes.map(Number),
        }
    }
}

/// The usage of an earlier attempt.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[schemars(rename = "AttemptUsage")]
struct AttemptUsageShape {
    fence: Number,
    #[serde(flatten)]
    usage: UsageShape,
}

/// The keys of a job that describe its usage and resources.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(super) struct JobUsageShape {
    #[serde(flatten)]
    last: UsageShape,
    /// What the attempts before the last one have used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    earlier_usage: Vec<AttemptUsageShape>,
    /// The resources that the running attempt has received.
    #[serde(skip_serializing_if = "Resources::is_empty")]
    resources: Resources,
}

impl JobUsageShape {
    /// `last` is the fence of the job's last attempt.
    pub(super) fn new(usage: &JobUsage, last: Fence) -> Self {
        let shape = |it: &AttemptUsage| AttemptUsageShape {
            fence: Number(it.fence.0),
            usage: it.usage.into(),
        };
        Self {
            last: usage.of(last).into(),
            earlier_usage: usage.attempts.iter().filter(|it| it.fence < last).map(shape).collect(),
            resources: usage.resources.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_needs_round_trip_through_text() {
        for text in ["gpu=1,mem=24GiB", "mem=1.5GiB", "mem=2000000000", "scratch=1048576"] {
            assert_eq!(text.parse::<NeedList>().unwrap().to_string(), text);
        }
        for (text, expected) in
            [("gpu", "NAME=AMOUNT"), ("mem=24", "add a unit"), ("gpu=1,2", "devices")]
        {
            assert!(text.parse::<NeedList>().unwrap_err().contains(expected), "{text}");
        }
    }

    #[test]
    fn millicpu_suffix_parses_as_mebibytes_with_a_warning() {
        for (name, amount) in [("cpu", "500m"), ("cpus", " 1500M"), ("cpu_cores", "0.5m")] {
            assert!(millicpu_warning(name, amount).unwrap().contains("thousandths"), "{name}");
        }
        for name in ["cpu", "mem", "scratch", "gpu_mem"] {
            assert_eq!(millicpu_warning(name, "500m").is_some(), name == "cpu");
            assert_eq!(format!("{name}=500m").parse::<NeedList>().unwrap().0.get(name), 500 << 20);
        }
    }

    #[test]
    fn ranges_of_gpus_are_expanded() {
        let gpus =
            |value: &str| parse_resource_flags(&[format!("gpu={value}")]).map(|it| it.to_string());
        for (value, expected) in
            [("0-2", "0,1,2"), ("0-1, 4-5,7", "0,1,4,5,7"), ("3-3", "3"), ("GPU-1-2", "GPU-1-2")]
        {
            assert_eq!(gpus(value), Ok(format!("gpu={expected}")));
        }
        assert!(gpus("0-63").is_ok() && gpus("2-1").is_err());
        for range in ["0-64", "0-99", "0-4000000000"] {
            assert_eq!(gpus(range).unwrap_err(), "gpu has too many devices: expected 1 to 64");
        }
    }

    #[test]
    fn duplicate_resource_declaration_is_rejected() {
        assert!(
            parse_resource_flags(&["gpu=0,".into(), "gpu=1,".into()])
                .unwrap_err()
                .contains("twice")
        );
        let resources = parse_resource_flags(&["mem=120GiB".into(), "gpu=0,1".into()]).unwrap();
        assert_eq!(resources.to_string(), "gpu=0,1 mem=120GiB");
    }
}
