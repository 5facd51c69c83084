//! The API below `/api/v1/`: `routes` has one row for each thing that can be asked, `openapi` makes its description of these
//! rows, and the other files answer, one for each kind of thing.

pub(crate) mod backup;
mod batch;
mod cluster;
mod crons;
pub(crate) mod events;
pub(crate) mod jobs;
mod lossy_text;
mod openapi;
mod output;
mod queues;
pub(crate) mod routes;
mod workers;
