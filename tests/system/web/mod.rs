//! The HTTP API, and the pages without a browser.

mod api;
mod pages;
mod results;
mod schema;
