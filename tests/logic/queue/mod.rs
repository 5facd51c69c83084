//! The queue state machine: commands and their outcomes, properties, scheduling and images.

mod after;
mod atomic;
mod changes;
mod codec;
mod commands;
mod crons;
mod cycles;
mod group_properties;
mod groups;
mod image;
mod keys;
mod level;
mod lists;
mod next_step;
mod options;
mod ordering;
mod properties;
mod queues;
mod replay;
mod retention;
mod saying;
mod scheduling;
mod support;
mod unique;
mod why;
mod workers;
