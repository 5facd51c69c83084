//! The raftq binary under test.

use std::sync::LazyLock;

/// Returns the path of the release binary, which `.cargo/test-runner` has just brought up to date.
/// Otherwise it is the binary that Cargo has built with the tests, so neither can be stale.
pub fn raftq_binary() -> &'static str {
    static RELEASE: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("TESTED_RAFTQ").ok());
    RELEASE.as_deref().unwrap_or(env!("CARGO_BIN_EXE_raftq"))
}
