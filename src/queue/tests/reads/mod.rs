//! What clients read from the state: pages, changes and explanations.

mod changes;
mod error_summaries;
mod lists;
mod why;
mod why_groups;
mod workflow;
