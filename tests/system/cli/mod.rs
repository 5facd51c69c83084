//! The command line and `scripts/cluster.sh`, mostly against a fake node.

mod answers;
mod array_ids;
mod arrays;
mod batch;
mod bulk;
mod cron;
mod dead;
mod dev;
mod doctor;
mod fake_node;
mod leases;
mod node;
mod outcomes;
mod placeholders;
mod program;
mod queue;
mod reference;
mod results;
mod script;
mod show;
mod sim;
mod tutorial;
mod waiting;
mod why;
mod why_groups;
mod workflows;
