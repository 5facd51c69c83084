//! Locates and reads the frozen files of each release.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::wire_text::unhex;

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
