//! The parts that several pages share.

pub(crate) mod ansi;
pub(crate) mod batch_members;
pub(crate) mod body;
pub(crate) mod buttons;
pub(crate) mod copy_commands;
pub(crate) mod display;
pub(crate) mod failure_box;
pub(crate) mod job_fields;
pub(crate) mod job_table;
pub(crate) mod links;
pub(crate) mod options;
pub(crate) mod queue_table;
pub(crate) mod states;
pub(crate) mod workflow_graph;
