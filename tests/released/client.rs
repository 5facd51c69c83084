//! A program that was written against the client library of 43d448b compiles and runs.
//!
//! Users build only the `client` feature. To check that the program compiles that way, run:
//!
//! ```sh
//! cargo check --no-default-features --features client --test released_client
//! ```

#![expect(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    unreachable_pub,
    reason = "the rules of this house came after the program, and a test watches the real clock"
)]
#![cfg_attr(not(feature = "server"), expect(dead_code, reason = "there is no node to run it with"))]

// The program is frozen, so it must not be reformatted.
#[rustfmt::skip]
#[path = "43d448b/program.rs"]
mod program;

#[cfg(feature = "server")]
#[expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "test helpers")]
#[path = "../support/mod.rs"]
pub mod support;

#[cfg(feature = "server")]
#[test]
fn client_code_written_for_43d448b_still_runs() {
    let cluster = support::harness::Cluster::start("released client", 1, &["--slots", "4"]);
    program::run(&[cluster.addr(1).to_owned()]).expect("it runs to its end");
}
