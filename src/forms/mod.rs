//! How people and programs write what they ask for, and read what they get: the same on the command line, over HTTP and in
//! pages.
//!
//! - Read: [`job_options`] (what a job asks for, a flag and a key each), [`new_job`] (a job as an object in JSON), [`values`]
//!   (durations, sizes, addresses), [`times`] (points in time), [`rules`] (of a queue), [`variable`] (for a command).
//! - [`named`] is how jobs are named, [`saved_text`] how files are encoded, `fields` which forms a value may have in JSON.
//! - [`ticket`] is how a machine gets its certificate.
//! - [`schedule`] is when a cron fires, as it is typed and told; [`crontab`] is a file of them.
//! - Written: [`shape`] has the JSON objects, with [`cron`], [`change`] and [`why`]; [`timeline`] is what happened to a job,
//!   [`words`] are times and texts, [`behind`] tells how far a node is that catches up, [`number`] keeps large numbers exact.

pub mod behind;
pub mod change;
pub mod cron;
pub mod crontab;
mod fields;
pub mod job_options;
pub mod named;
pub mod new_job;
pub mod number;
pub mod rules;
pub mod saved_text;
pub mod schedule;
pub mod shape;
mod spoken_time;
pub mod ticket;
pub mod timeline;
pub mod times;
pub mod values;
pub mod variable;
pub mod why;
pub mod words;
