//! Submits of many jobs.

mod batch;
