//! Tests the output files and their limits, in a temporary directory.

use std::os::unix::fs::PermissionsExt;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::jobs::output_layout::Stream;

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
        Writer::new(&self.0, job(fence), Fence(fence), 16 << 10)
    }

    fn stored_bytes(&self) -> u64 {
        let files = self.dir().list_segments().into_iter().map(|it| self.dir().log_path(it));
        files.map(|path| path.metadata().unwrap().len()).sum()
    }

    /// Returns the stored ranges, and checks their content.
    fn ranges(&self, fence: u64) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        let end = |ranges: &[(u64, u64)]| ranges.last().map_or(0, |range| range.1);
        let read = |from| self.dir().read(job(fence), Fence(fence), from).unwrap();
        while let Some(Chunk { from, bytes, .. }) = read(end(&ranges)) {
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

/// Gives each attempt its own job.
fn job(fence: u64) -> JobId {
    JobId([u8::try_from(fence).unwrap(); 16])
}

fn content(from: u64, to: u64) -> Vec<u8> {
    (from..to).map(|offset| u8::try_from(offset % 251).unwrap()).collect()
}

fn print(writer: &mut Writer<'_>, from: u64, to: u64) {
    content(from, to).chunks(50_000).for_each(|chunk| _ = writer.push(Stream::Stdout, chunk));
}

#[test]
fn only_long_output_is_written_to_a_file_with_owner_only_access() {
    let rig = Rig::new();
    let mut writer = rig.writer(1);
    print(&mut writer, 0, 16 << 10);
    assert!(!rig.dir().path().exists());
    print(&mut writer, 16 << 10, 3 << 20);
    assert_eq!((writer.finish(true), rig.ranges(1)), (Some(3 << 20), vec![(0, 3 << 20)]));
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        [rig.dir().path(), &rig.dir().log_path(rig.dir().list_segments()[0])].map(mode),
        [0o700, 0o600]
    );
}

#[test]
fn noisy_job_drops_only_its_own_output() {
    let rig = Rig::new();
    let (mut quiet, mut noisy) = (rig.writer(1), rig.writer(2));
    print(&mut rig.writer(3), 0, KEEP / 3);
    print(&mut quiet, 0, 100_000);
    for mib in 0..12 {
        print(&mut noisy, mib << 20, (mib + 1) << 20);
        assert!(rig.stored_bytes() <= KEEP);
    }
    let [(from, to)] = rig.ranges(2)[..] else { panic!("{:?}", rig.ranges(2)) };
    assert!(to == 12 << 20 && to - from > KEEP / 4);
    print(&mut quiet, 100_000, 100_010);
    assert_eq!([rig.ranges(1), rig.ranges(3)], [[(0, 100_010)], [(0, KEEP / 3)]]);
}

#[test]
fn old_output_is_evicted_for_a_new_job() {
    let rig = Rig::new();
    let mut oldest = rig.writer(1);
    print(&mut oldest, 0, 100_000);
    (2..60).for_each(|fence| print(&mut rig.writer(fence), 0, 100_000));
    print(&mut rig.writer(60), 0, KEEP / 5);
    assert_eq!([rig.ranges(59), rig.ranges(60)], [[(0, 100_000)], [(0, KEEP / 5)]]);
    // The deleted file was still open.
    print(&mut oldest, 100_000, 100_010);
    assert_eq!(rig.ranges(1), [(100_000, 100_010)]);
}

#[test]
fn file_of_a_short_output_is_kept_only_if_the_attempt_did_not_complete() {
    for (is_flushed, has_completed) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let rig = Rig::new();
        let mut writer = rig.writer(1);
        writer.push(Stream::Stderr, &content(0, 10));
        assert_eq!(is_flushed && writer.flush(), is_flushed);
        assert_eq!(writer.finish(has_completed), (!has_completed).then_some(10));
        assert_eq!(rig.dir().list_segments().is_empty(), has_completed);
        assert_eq!(rig.ranges(1).is_empty(), has_completed);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// The repeated writes exceed the entries of one read, and the long ones a segment.
    #[test]
    fn interleaved_stdout_and_stderr_are_distinguished_when_read_back(
        writes in vec((any::<bool>(), prop_oneof![1..9_usize, 1..200_000_usize]), 1..12),
        repeats in prop_oneof![Just(0_usize), Just(5000)],
        skipped in 0..3000_usize,
    ) {
        let rig = Rig::new();
        let (mut writer, mut all) = (rig.writer(1), Vec::new());
        for (is_stderr, length) in [[(true, 1), (false, 2)].repeat(repeats), writes].concat() {
            let bytes = vec![u8::from(is_stderr); length];
            writer.push(if is_stderr { Stream::Stderr } else { Stream::Stdout }, &bytes);
            all.extend(bytes);
        }
        writer.finish(false);
        let mut read = all[..skipped.min(all.len())].to_vec();
        while let Some(chunk) = rig.dir().read(job(1), Fence(1), read.len() as u64).unwrap() {
            for (span, bytes) in chunk.layout.unwrap().split(&chunk.bytes) {
                prop_assert!(!bytes.contains(&u8::from(span.shown_on() == Stream::Stdout)));
                read.extend_from_slice(bytes);
            }
        }
        prop_assert!(read == all);
    }
}

#[test]
fn nothing_is_written_into_the_disk_reserve() {
    let rig = Rig::new();
    print(&mut rig.writer(1), 0, 1 << 20);
    rig.0.set_dir(Some(OutputDir { reserve_bytes: u64::MAX / 2, ..rig.dir() }));
    let mut writer = rig.writer(2);
    print(&mut writer, 0, 2 << 20);
    assert_eq!((rig.stored_bytes(), writer.finish(true)), (0, Some(2 << 20)));
}

#[test]
fn unrelated_file_names_are_not_segments() {
    let name = format!("{JOB}.12.4096.log");
    assert_eq!(Segment::parse(&name), Some(Segment { fence: Fence(12), job: JOB, offset: 4096 }));
    for name in ["app.1.log".into(), format!("{JOB}.12.0.log"), format!("{JOB}.1.2.3.log")] {
        assert_eq!(Segment::parse(&name), None);
    }
}

#[test]
fn deleting_an_output_file_leaves_its_hard_links_intact() {
    let rig = Rig::new();
    rig.writer(1).push(Stream::Stdout, &content(0, 20_000));
    let (dir, segment) = (rig.dir(), rig.dir().list_segments()[0]);
    let kept = dir.path().join("kept");
    fs::hard_link(dir.log_path(segment), &kept).unwrap();
    dir.remove(segment);
    let length = kept.metadata().unwrap().len();
    fs::remove_file(kept).unwrap();
    assert_eq!((length, dir.list_segments()), (20_000, Vec::new()));
}

#[test]
fn directory_that_others_can_write_is_rejected() {
    let rig = Rig::new();
    rig.dir().create().unwrap();
    fs::set_permissions(rig.dir().path(), fs::Permissions::from_mode(0o777)).unwrap();
    assert!(rig.dir().create().is_err());
}
