//! Workers and their guard process.

mod array_inputs;
mod causes;
mod checkpoints;
mod commands;
mod deaths;
mod full_output;
mod guard;
mod guard_fixture;
mod leases;
mod leftover_processes;
mod lifecycle;
mod networks;
mod node;
mod output_paths;
mod program;
mod resources;
mod run;
mod runner;
mod selection;
mod sqlite_fence;
mod stops;
mod waits;
mod whole_output;
mod world;
