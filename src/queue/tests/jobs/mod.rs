//! The life of a job: submitting, dependencies, attempts, results and retention.

mod after;
mod arrays;
mod atomic;
mod bulk;
mod calls;
mod checkpoints;
mod children;
mod commands;
mod corrections;
mod cycles;
mod failures;
mod next_step;
mod options;
mod ordering;
mod repeats;
mod replace_started;
mod results;
mod retention;
mod shared_env;
mod signal_queues;
mod signals;
mod spares;
mod stale_inputs;
mod unique;
