//! Tests of the tiny client. `RAFTQ_TEST_SERVER` is the path of a raftq binary.

mod cluster;
#[path = "../../../../tests/support/ports.rs"]
mod ports;
mod scripted;

#[test]
fn library_has_at_most_300_lines() {
    let lines = include_str!("../../src/lib.rs").lines().count();
    assert!(lines <= 300, "src/lib.rs has {lines} lines");
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src")).unwrap();
    assert_eq!(files.count(), 1, "the library is one file");
}
