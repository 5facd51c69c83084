//! The resources that simulated workers offer, and the sizes of simulated jobs.

use crate::jobs::options::{Options, Setup};
use crate::jobs::resources::{MEMORY, Resource, Resources};

/// The slots of the largest job.
pub(in crate::sim) const LARGE_SLOTS: u32 = 3;

/// Returns whether a worker fits every job. The first two workers together serve all jobs.
pub(super) fn is_large_worker(number: u64) -> bool {
    number < 2
}

/// Returns a worker's resources. Two jobs can share the device `1` of a large worker.
pub(super) fn worker_resources(number: u64) -> Resources {
    let (devices, gib): (&[&str], u64) = match number {
        _ if is_large_worker(number) => (&["0", "1", "1"], 8),
        2 | 3 => (&["0"], 4),
        _ => return Resources::default(),
    };
    let devices = Resource::Devices(devices.iter().map(ToString::to_string).collect());
    [("gpu".into(), devices), (MEMORY.into(), Resource::Amount(gib << 30))].into_iter().collect()
}

/// Gives a job the largest size.
pub(in crate::sim) fn with_largest_resource_request(options: Options) -> Options {
    maybe_with_size(options, 2)
}

/// Gives about an eighth of all `draw` values one of three kinds of size, with any lease options.
pub(super) fn maybe_with_size(options: Options, draw: u8) -> Options {
    // Jobs that differ only in these amounts share a ready line.
    let bytes = (1 + u64::from(draw) % 5) << 30;
    let (slots, needs): (_, &[(&str, u64)]) = match draw % 23 {
        0 => (None, &[("gpu", 1)]),
        1 => (Some(2), &[(MEMORY, bytes)]),
        2 => (Some(LARGE_SLOTS), &[("gpu", 2), (MEMORY, 6 << 30)]),
        _ => return options,
    };
    with_slots_and_needs(options, slots, needs)
}

/// Gives a job these slots and needs.
pub(in crate::sim) fn with_slots_and_needs(
    options: Options,
    slots: Option<u32>,
    needs: &[(&str, u64)],
) -> Options {
    let need = needs.iter().map(|(name, amount)| ((*name).to_owned(), *amount)).collect();
    let setup = options.setup.as_deref().cloned().unwrap_or_default();
    Options { setup: Setup { slots, need, ..setup }.shared(), ..options }
}
