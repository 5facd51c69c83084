//! Workers and their guard process.

mod commands;
mod deaths;
mod guard;
mod guard_fixture;
mod leases;
mod leftover_processes;
mod node;
mod program;
mod runner;
mod sqlite_fence;
mod stops;
mod world;
