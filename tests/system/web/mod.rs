//! The HTTP API, and the pages without a browser.

mod api;
mod arrays;
mod calls;
mod corrections;
mod followers;
mod full_cluster;
pub(crate) mod heartbeats;
mod input;
mod many_jobs;
mod own_port;
mod owners;
mod pages;
mod request_keys;
mod results;
mod schema;
mod task_pages;
mod waits_and_saves;
