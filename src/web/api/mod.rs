//! The API under `/api/v1/`: `routes` lists the routes, and `openapi` describes them.

mod arrays;
pub(crate) mod backup;
mod batch;
mod checkpoints;
mod cluster;
mod crons;
pub(crate) mod events;
mod fan_in;
mod handler;
pub(crate) mod jobs;
mod json_payloads;
mod lossy_text;
mod openapi;
mod operation;
mod output;
mod owners;
mod parameters;
mod queues;
mod responses;
mod route;
pub(crate) mod routes;
mod signals;
mod wait;
mod worker_admin;
mod workers;
mod workflows;
