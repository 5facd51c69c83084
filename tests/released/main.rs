//! Data stored by earlier releases opens intact, and programs written against them keep working.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a test that meets the unexpected fails there; it looks at the real clock"
)]

#[path = "released/answers.rs"]
mod answers;
#[path = "released/arguments.rs"]
mod arguments;
#[path = "released/directory.rs"]
mod directory;
#[path = "released/frames.rs"]
mod frames;
#[expect(dead_code, reason = "shared with the tests of whole clusters")]
mod harness;
#[path = "released/lines.rs"]
mod lines;
#[path = "released/logs.rs"]
mod logs;
#[path = "released/python.rs"]
mod python;
#[path = "released/stored.rs"]
mod stored;
#[path = "wire/support.rs"]
mod support;
#[path = "wire/text.rs"]
mod text;
#[path = "released/values.rs"]
mod values;
