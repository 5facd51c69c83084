//! The HTTP API, and the pages without a browser.

mod api;
mod pages;
mod request_keys;
mod results;
mod schema;
