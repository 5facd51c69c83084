//! Tests the output files and their limits, in a temporary directory.

use std::os::unix::fs::PermissionsExt;

use super::*;

const JOB: JobId = JobId([7; 16]);
const KEEP: u64 = 4 << 20;

/// A directory that is deleted on drop.
struct Rig(Budget);

impl Rig {
    fn new() -> Self {
        let path = std::env::temp_dir().join(format!("raftq-output-test-{}", fastrand::u64(..)));
        let budget = Budget::default();
        budget.set_dir(Some(OutputDir::new(path, KEEP, true)));
        Self(budget)
    }

    fn dir(&self) -> OutputDir {
        self.0.dir().unwrap()
    }

    fn writer(&self, fence: u64) -> Writer<'_> {
        Writer::new(&self.0, JOB, Fence(fence), 16 << 10)
    }

    fn stored_bytes(&self) -> u64 {
        let files = self.dir().list().into_iter().map(|it| self.dir().file(it));
        files.map(|path| path.metadata().unwrap().len()).sum()
    }

    /// Returns the stored ranges, and checks their content.
    fn ranges(&self, fence: u64) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        let end = |ranges: &[(u64, u64)]| ranges.last().map_or(0, |range| range.1);
        while let Some((from, bytes)) = self.dir().read(JOB, Fence(fence), end(&ranges)).unwrap() {
            let to = from + bytes.len() as u64;
            assert!(bytes == content(from, to), "{from}..{to}");
            let start = ranges.pop_if(|last| last.1 == from).map_or(from, |last| last.0);
            ranges.push((start, to));
        }
        ranges
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.dir().remove_if_temporary();
    }
}

fn content(from: u64, to: u64) -> Vec<u8> {
    (from..to).map(|offset| u8::try_from(offset % 251).unwrap()).collect()
}

fn print(writer: &mut Writer<'_>, from: u64, to: u64) {
    content(from, to).chunks(50_000).for_each(|chunk| _ = writer.push(chunk));
}

#[test]
fn only_long_output_gets_a_private_file() {
    let rig = Rig::new();
    let mut writer = rig.writer(1);
    print(&mut writer, 0, 16 << 10);
    assert!(writer.length().is_none() && !rig.dir().path().exists());
    print(&mut writer, 16 << 10, 3 << 20);
    assert_eq!((writer.length(), rig.ranges(1)), (Some(3 << 20), vec![(0, 3 << 20)]));
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!([rig.dir().path(), &rig.dir().file(rig.dir().list()[0])].map(mode), [0o700, 0o600]);
}

#[test]
fn oldest_output_is_dropped_at_the_limit() {
    let rig = Rig::new();
    let (mut quiet, mut noisy) = (rig.writer(1), rig.writer(2));
    print(&mut quiet, 0, 100_000);
    for mib in 0..12 {
        print(&mut noisy, mib << 20, (mib + 1) << 20);
        assert!(rig.stored_bytes() <= KEEP);
    }
    let [(from, to)] = rig.ranges(2)[..] else { panic!("{:?}", rig.ranges(2)) };
    assert!(to == 12 << 20 && to - from > KEEP / 2);
    // The deleted file was still open.
    print(&mut quiet, 100_000, 100_010);
    assert_eq!(rig.ranges(1), [(100_000, 100_010)]);
}

#[test]
fn nothing_is_written_into_the_disk_reserve() {
    let rig = Rig::new();
    print(&mut rig.writer(1), 0, 1 << 20);
    rig.0.set_dir(Some(OutputDir { reserve_bytes: u64::MAX / 2, ..rig.dir() }));
    let mut writer = rig.writer(2);
    print(&mut writer, 0, 2 << 20);
    assert_eq!((rig.stored_bytes(), writer.length()), (0, Some(2 << 20)));
}

#[test]
fn other_files_are_not_output() {
    let name = format!("{JOB}.12.4096.log");
    assert_eq!(Segment::of(&name), Some(Segment { fence: Fence(12), job: JOB, offset: 4096 }));
    for name in ["app.1.log".into(), format!("{JOB}.12.0.log"), format!("{JOB}.1.2.3.log")] {
        assert_eq!(Segment::of(&name), None);
    }
}

#[test]
fn deletion_spares_a_hard_link() {
    let rig = Rig::new();
    rig.writer(1).push(&content(0, 20_000));
    let (dir, segment) = (rig.dir(), rig.dir().list()[0]);
    let kept = dir.path().join("kept");
    fs::hard_link(dir.file(segment), &kept).unwrap();
    dir.remove(segment);
    let length = kept.metadata().unwrap().len();
    fs::remove_file(kept).unwrap();
    assert_eq!((length, dir.list()), (20_000, Vec::new()));
}

#[test]
fn directory_that_others_can_write_is_rejected() {
    let rig = Rig::new();
    rig.dir().create().unwrap();
    fs::set_permissions(rig.dir().path(), fs::Permissions::from_mode(0o777)).unwrap();
    assert!(rig.dir().create().is_err());
}
