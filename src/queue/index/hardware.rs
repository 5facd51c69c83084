//! The live workers that can run sized jobs, grouped by what they have in all.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{Class, Work};
use crate::queue::index::resources::WorkerCapacity;
use crate::queue::index::workers::Worker;
use crate::types::{Tag, WorkerId};

/// The workers that have the same slots and the same amounts of resources.
#[derive(Debug, Default)]
pub(in crate::queue) struct HardwareProfile {
    /// By name.
    pub(in crate::queue) workers: Vec<WorkerId>,
    works: BTreeSet<Work>,
    tags: BTreeSet<Tag>,
}

impl HardwareProfile {
    /// Returns `false` if none of the workers can run jobs of this class.
    pub(in crate::queue) fn may_run(&self, class: &Class) -> bool {
        self.works.contains(&class.work)
            && class.tags.as_slice().iter().all(|tag| self.tags.contains(tag))
    }
}

/// The models, and the names of their resources. This changes only when a worker comes or goes.
#[derive(Debug, Default)]
pub(in crate::queue) struct HardwareIndex {
    models: BTreeMap<WorkerCapacity, HardwareProfile>,
    names: BTreeSet<String>,
}

impl HardwareIndex {
    /// Takes each worker with its capacity, in the order of their names.
    pub(in crate::queue) fn new<'a>(
        workers: impl Iterator<Item = (&'a Worker, WorkerCapacity)>,
    ) -> Self {
        let mut models = BTreeMap::<WorkerCapacity, HardwareProfile>::new();
        for (worker, capacity) in workers {
            let model = models.entry(capacity).or_default();
            model.workers.push(worker.id.clone());
            model.works.extend(worker.works());
            model.tags.extend(worker.tags.as_slice().iter().cloned());
        }
        let mut names = BTreeSet::new();
        names.extend(
            models.keys().flat_map(WorkerCapacity::amounts).map(|(name, _)| name.to_owned()),
        );
        Self { models, names }
    }

    pub(in crate::queue) fn profiles(
        &self,
    ) -> impl Iterator<Item = (&WorkerCapacity, &HardwareProfile)> {
        self.models.iter()
    }

    pub(in crate::queue) fn resource_names(&self) -> &BTreeSet<String> {
        &self.names
    }
}

/// Returns `None` if `names` has every resource that `size` needs. Otherwise returns a higher size
/// at which an ordered search for such sizes can continue.
pub(in crate::queue) fn next_size_past_unknown_resource(
    size: &Size,
    names: &BTreeSet<String>,
) -> Option<Size> {
    let (at, (unknown, _)) = size.needs.iter().enumerate().find(|(_, it)| !names.contains(it.0))?;
    let next = names.range(unknown.to_owned()..).next().cloned();
    let next = next.unwrap_or_else(|| format!("{}{unknown}", char::MAX));
    let known = size.needs.iter().take(at).map(|(name, amount)| (name.to_owned(), amount));
    Some(Size { extra_slots: size.extra_slots, needs: known.chain([(next, 0)]).collect() })
}
