//! Only a node's user can read its data.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::support::harness::Cluster;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Returns a path and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.flat_map(|entry| tree(&entry.path())).chain([path.to_owned()]).collect()
}

fn assert_private(path: &Path) {
    tree(path).iter().for_each(|it| assert_eq!(mode(it) & 0o077, 0, "{}", it.display()));
}

fn start_and_stop(cluster: &mut Cluster) {
    cluster.spawn(1);
    cluster.wait_connected();
    assert_eq!(cluster.stop(1), Some(0));
}

#[test]
fn new_and_existing_files_are_private() {
    let mut cluster = Cluster::start("private files", 1, &[]);
    let data = cluster.data(1);
    cluster.ok(&["submit", "--wait", "--", "true"]);
    cluster.stop(1);
    assert_private(&data);

    for name in ["damaged-1", "before-recovery-1"] {
        fs::create_dir(data.join(name)).unwrap();
        fs::write(data.join(name).join("log-0"), "").unwrap();
    }
    tree(&data).iter().for_each(|it| set_mode(it, if it.is_dir() { 0o755 } else { 0o644 }));
    let doctor = cluster.raftq(&["doctor", "--data", data.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&doctor.stderr).contains("other users can read"));
    start_and_stop(&mut cluster);
    assert_private(&data);
}

#[test]
fn startup_tightens_permissions_but_spares_setgid_group_and_other_files() {
    let mut cluster = Cluster::start("shared directory", 1, &["--slots", "0"]);
    let (data, work) = (cluster.data(1), cluster.data(1).join("work"));
    cluster.stop(1);
    set_mode(&data, 0o2775);
    start_and_stop(&mut cluster);
    assert_eq!(mode(&data), 0o2770);

    fs::create_dir(&work).unwrap();
    symlink(&work, data.join("worker.tmp")).unwrap();
    set_mode(&work, 0o755);
    set_mode(&data, 0o755);
    start_and_stop(&mut cluster);
    assert_eq!((mode(&data), mode(&work)), (0o711, 0o755));
}

#[test]
fn backup_and_restored_directory_are_private() {
    let cluster = Cluster::start("private restore", 1, &["--slots", "0"]);
    let (backup, data) = (cluster.dir().join("backup"), cluster.dir().join("restored"));
    fs::create_dir(&data).unwrap();
    set_mode(&data, 0o755);
    cluster.ok(&["backup", "save", backup.to_str().unwrap()]);
    cluster.ok(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]);
    assert_private(&backup);
    assert_private(&data);
}
