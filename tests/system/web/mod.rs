//! What a node serves over HTTP: the API as programs see it, the pages as people do, workers in other languages.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a test that meets the unexpected fails there; it watches the real clock"
)]

#[expect(dead_code, reason = "shared with the tests of whole clusters")]
mod harness;

#[path = "web/api.rs"]
mod api;
#[path = "web/browser.rs"]
mod browser;
#[path = "web/driver.rs"]
mod driver;
#[path = "web/examples.rs"]
mod examples;
#[path = "web/http.rs"]
mod http;
#[path = "web/pages.rs"]
mod pages;
#[path = "web/schema.rs"]
mod schema;
