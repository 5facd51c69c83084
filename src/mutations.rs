//! Mutates valid inputs, to fuzz the private parsers that `tests/fuzz` cannot call.

use proptest::collection::vec;
use proptest::prelude::any;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};

const EDITS_MAX: usize = 4;

/// Calls `check` with copies of `valid` that have a few random edits. `PROPTEST_CASES` sets their
/// number.
pub(crate) fn for_each_mutation(valid: &[u8], check: impl Fn(&[u8])) {
    assert!(valid.len() > EDITS_MAX, "the edits could remove the whole input");
    let edits = vec((0..4_u8, any::<(Index, Index, u8)>()), 1..=EDITS_MAX);
    let mut runner = TestRunner::new(Config { failure_persistence: None, ..Config::default() });
    let outcome = runner.run(&edits, |edits| {
        let mut bytes = valid.to_vec();
        for (kind, (place, source, byte)) in edits {
            let at = place.index(bytes.len());
            match kind {
                0 => bytes[at] = byte,
                1 => bytes[at] = *source.get(valid),
                2 => bytes.insert(at, *source.get(valid)),
                _ => _ = bytes.remove(at),
            }
        }
        check(&bytes);
        Ok(())
    });
    outcome.unwrap();
}
