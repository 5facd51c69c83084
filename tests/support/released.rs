//! Locates and reads the frozen files of each release.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use super::wire_text::unhex;

/// A row of `tests/released/releases.txt`.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    pub version: &'static str,
    pub commit: &'static str,
    pub level: u32,
}

impl Release {
    /// The first release had no backups, tokens or payloads on disk.
    pub fn has_backup(&self) -> bool {
        self.level > 1
    }

    /// Programs must keep working from 0.8.0 on, so only those releases have their packages here.
    pub fn has_packages(&self) -> bool {
        self.level >= 13
    }
}

/// Returns every release, oldest first.
pub fn releases() -> impl Iterator<Item = Release> {
    let rows = include_str!("../released/releases.txt").lines().filter(|it| !it.starts_with('#'));
    rows.map(|row| match row.split_whitespace().collect::<Vec<_>>()[..] {
        [version, commit, level] => Release { version, commit, level: level.parse().unwrap() },
        _ => panic!("invalid row `{row}` in releases.txt: expected version, commit and level"),
    })
}

/// Checks one release after another, and then fails with the names of all that failed.
pub fn check_each(releases: impl Iterator<Item = Release>, check: impl Fn(Release) + Sync) {
    let releases: Vec<Release> = releases.collect();
    assert!(!releases.is_empty());
    let mut failed = Vec::new();
    for release in releases {
        // A panic's message names its thread.
        let name = format!("{} ({})", release.version, release.commit);
        let runner = thread::Builder::new().name(name.clone());
        if thread::scope(|it| runner.spawn_scoped(it, || check(release)).unwrap().join()).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "failed for {}", failed.join(", "));
}

/// Returns the directory that holds the files of a release.
pub fn release_dir(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release)
}

/// Returns the path of a file of 43d448b.
pub fn path(name: &str) -> PathBuf {
    release_dir("43d448b").join(name)
}

pub fn text(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap()
}

/// Reads a gzipped text file.
pub fn packed_text(name: &str) -> String {
    String::from_utf8(gunzip(&path(name))).unwrap()
}

/// Writes the `raftq.py` of a release to a new directory in `parent`, and returns that directory.
pub fn unpack_python_file(release: &str, parent: &Path) -> PathBuf {
    let dir = parent.join(release);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("raftq.py"), gunzip(&release_dir(release).join("raftq.py.gz"))).unwrap();
    dir
}

fn gunzip(file: &Path) -> Vec<u8> {
    let output = Command::new("gzip").arg("-dc").arg(file).output().expect("gzip runs");
    assert!(output.status.success(), "gzip -dc {}: {}", file.display(), output.status);
    output.stdout
}

/// Reads `NAME HEX` lines. A name may have spaces in it.
pub fn named(text: &str) -> BTreeMap<&str, Vec<u8>> {
    text.lines()
        .map(|line| line.rsplit_once(' ').expect("a name and digits"))
        .map(|(name, digits)| (name, unhex(digits)))
        .collect()
}
