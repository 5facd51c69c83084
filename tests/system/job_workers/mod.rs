//! Workers and their guard process.

mod deaths;
mod guard;
mod left;
mod node;
mod played;
mod program;
mod runner;
mod sqlite_fence;
mod stops;
mod world;
