//! The size of the in-process tests that are slow without optimization.

/// Returns `sample`, or `full` in `.ci/long full-size`.
pub(crate) fn sample_or_full<T>(sample: T, full: T) -> T {
    if std::env::var_os("RAFTQ_TEST_FULL_SIZE").is_some() { full } else { sample }
}
