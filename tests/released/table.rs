//! The table of releases is complete, because a release without a row is not tested.

use std::collections::BTreeSet;
use std::fs;

use raftq::types::Level;

use crate::support::released::{release_dir, releases};

#[test]
fn every_folder_has_a_row() {
    let entries = fs::read_dir(release_dir("")).unwrap().map(Result::unwrap);
    let folders = entries.filter(|entry| entry.path().is_dir());
    let folders: BTreeSet<_> = folders.map(|it| it.file_name().into_string().unwrap()).collect();
    assert_eq!(folders, releases().map(|it| it.commit.to_owned()).collect());
}

#[test]
fn levels_never_decrease() {
    let levels: Vec<u32> = releases().map(|it| it.level).chain([Level::NEWEST.0]).collect();
    assert!(levels.is_sorted(), "{levels:?}");
}
