//! The HTTP API, and the pages without a browser.

mod api;
mod arrays;
mod corrections;
pub(crate) mod heartbeats;
mod pages;
mod request_keys;
mod results;
mod schema;
mod task_pages;
