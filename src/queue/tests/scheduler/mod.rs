//! Which job starts next and where, under the rules of queues and groups.

mod accounts;
mod ahead;
mod array_limits;
mod exceptions;
mod fair_share;
mod fleet;
mod group_properties;
pub(super) mod groups;
mod last_slot;
mod placement;
mod queues;
mod resources;
mod returns;
mod scheduling;
mod selections;
mod size_properties;
mod sizes;
mod workloads;
