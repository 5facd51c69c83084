//! Recycled segment files: their old content must never be read as records.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use raftq::raft::effects::ReadLog;
use raftq::raft::message::Entry;
use raftq::storage::disk::memory::Memory;
use raftq::storage::disk::{Disk, DiskFile};
use raftq::storage::format::{HEADER_BYTES, MAGIC, Place, header};
use raftq::storage::log::{
    Log, MakeNow, OPEN_MAX, Options, PARKED_MAX, Pace, Parked, Segments, read_entries,
    segment_name, write_zeroes,
};
use raftq::storage::recover::{Recovery, recover};
use raftq::types::{Index, Term};

use super::support::{SALT, SEGMENT_BYTES, append, batch, entry, options, start};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

fn release(log: &mut Log<Memory>, up_to: u64) {
    while log.release_oldest(Index(up_to)).unwrap() {}
}

/// Creates a log whose oldest files are released and awaiting reuse. Each batch has one entry.
fn parked(disk: &Memory, data: impl Fn(u64) -> Bytes) -> (Log<Memory>, u64) {
    let mut log = start(disk).log;
    let mut last = 0;
    while log.segment() < 4 {
        last += 1;
        append(&mut log, disk, &batch(vec![Entry { data: data(last), ..entry(last, 1) }])).unwrap();
    }
    release(&mut log, last);
    assert_eq!(log.parked().len(), 4);
    (log, last)
}

/// A recycled file contains arbitrary user data after the end of the log. A blank header separates
/// the two. If that header never reached the disk, the preceding record was not acknowledged.
#[test]
fn forged_header_after_the_last_record_is_ignored() {
    let next = 9;
    let forged = |length: u32, place, seq| header(place, length, 0, seq);
    let here = Place { salt: SALT, segment: 4 };
    let mut no_checksum = forged(1 << 20, here, next);
    no_checksum[24..].fill(0);
    let kinds = [
        ("beyond the file", no_checksum),
        ("of an earlier record, and beyond the file", forged(1 << 20, here, 1)),
        ("of another segment", forged(1 << 20, Place { segment: 0, ..here }, next)),
        ("of another directory", forged(0, Place { salt: SALT + 1, ..here }, next)),
        ("half of one", [&MAGIC[..], &[0; HEADER_BYTES - 4]].concat()),
    ];
    for (what, forged) in kinds {
        assert_eq!(forged.len(), HEADER_BYTES);
        let disk = Memory::default();
        // Fill the file with forged headers.
        let data = |index| {
            Bytes::from(
                [&vec![b'x'; index as usize % HEADER_BYTES][..], &forged.repeat(8)[..]].concat(),
            )
        };
        let (mut log, last) = parked(&disk, data);
        let (mut next, segment) = (last + 1, log.segment());
        while log.segment() < segment + 3 {
            append(&mut log, &disk, &batch(vec![entry(next, 1)])).unwrap();
            let found = start(&disk.copy());
            assert_eq!(found.tail.last(), Some(&entry(next, 1)), "{what}");
            // The end of the write has not reached the disk.
            let torn = disk.copy();
            let (number, end) = log.position();
            torn.damage(&segment_name(number), |content| {
                let end = usize::try_from(end).unwrap();
                content[end..end + HEADER_BYTES].copy_from_slice(&forged);
            });
            let found = start(&torn);
            assert_eq!(found.tail.last(), Some(&entry(next, 1)), "{what}, torn");
            let mut log = found.log;
            append(&mut log, &torn, &batch(vec![entry(next + 1, 1)])).unwrap();
            assert_eq!(start(&torn).tail.last(), Some(&entry(next + 1, 1)), "{what}, torn");
            next += 1;
        }
    }
}

/// The same test, with a torn batch whose payload is a copy of the current segment.
#[test]
fn stale_record_copy_after_the_last_record_is_ignored() {
    let disk = Memory::default();
    let mut log = start(&disk).log;
    append(&mut log, &disk, &batch(vec![entry(1, 1)])).unwrap();
    let first = usize::try_from(log.position().1).unwrap();
    append(&mut log, &disk, &batch(vec![entry(2, 1)])).unwrap();
    let end = usize::try_from(log.position().1).unwrap();
    disk.damage(&segment_name(0), |content| content.copy_within(..first, end));
    let mut log = start(&disk).log;
    append(&mut log, &disk, &batch(vec![entry(3, 1)])).unwrap();
    assert_eq!(start(&disk).tail, (1..=3).map(|index| entry(index, 1)).collect::<Vec<_>>());
}

/// Calls `each` with every combination of old and new sectors that a power cut could leave.
fn tear(disk: &Memory, name: &str, before: &[u8], mut each: impl FnMut(Memory)) {
    let after = disk.bytes_of(name).unwrap();
    let sectors = before.chunks(SECTOR_BYTES).zip(after.chunks(SECTOR_BYTES)).enumerate();
    let written: Vec<usize> =
        sectors.filter(|(_, (old, new))| old != new).map(|(sector, _)| sector).collect();
    assert!((1..8).contains(&written.len()), "{} sectors", written.len());
    for landed in 0..1_u32 << written.len() {
        let torn = disk.copy();
        torn.damage(name, |content| {
            for (bit, sector) in written.iter().enumerate() {
                if landed >> bit & 1 == 0 {
                    let from = sector * SECTOR_BYTES;
                    let to = (from + SECTOR_BYTES).min(before.len());
                    content[from..to].copy_from_slice(&before[from..to]);
                }
            }
        });
        each(torn);
    }
}

/// Supplies the preallocated segment that startup found.
struct Prepared(Option<<Memory as Disk>::File>);

impl Segments<<Memory as Disk>::File> for Prepared {
    fn next(
        &mut self,
        _number: u64,
        _parked: &mut Vec<Parked<<Memory as Disk>::File>>,
    ) -> io::Result<<Memory as Disk>::File> {
        Ok(self.0.take().unwrap())
    }
}

/// Appends an entry to a log with a preallocated segment. Returns the file's name and old content.
fn append_one(disk: &Memory, options: &Options, entry: &Entry) -> (String, Vec<u8>) {
    let Recovery { mut log, spare, .. } = recover(disk, SALT, options).unwrap();
    let here = disk.bytes_of(&segment_name(log.segment())).unwrap();
    let next = disk.bytes_of(&segment_name(log.segment() + 1)).unwrap();
    let segment = log.segment();
    log.append(&batch(vec![entry.clone()]), &mut Prepared(spare)).unwrap();
    (segment_name(log.segment()), if log.segment() == segment { here } else { next })
}

/// In a recycled file, a long batch is torn, and then its replacement is torn. The long batch
/// contains records of this same segment. The replacement is either short, or differs only in its
/// first sector and so could complete the long batch.
#[test]
fn two_successive_torn_batches_keep_acknowledged_entries() {
    let options = Options { segment_bytes: 4096, log_keep_bytes: 0 };
    let (mut firsts, mut seconds, mut rolled) = (0, 0, 0);
    for more in 0..40 {
        let disk = Memory::default();
        let mut segments = MakeNow { disk: &disk, bytes: options.segment_bytes };
        let mut log = recover(&disk, SALT, &options).unwrap().log;
        let mut last = 0;
        let mut next = |log: &mut Log<Memory>, segments: &mut MakeNow<'_, Memory>| {
            last += 1;
            log.append(&batch(vec![entry(last, 1)]), segments).unwrap();
            last
        };
        while log.segment() < 3 {
            next(&mut log, &mut segments);
        }
        let released = next(&mut log, &mut segments);
        release(&mut log, released);
        let mut last = (0..=more).map(|_| next(&mut log, &mut segments)).last().unwrap();
        let number = log.segment() + 1;
        segments.next(number, log.parked()).unwrap();
        assert!(!log.parked().is_empty());
        let (segment, end) = log.position();
        let own = disk.bytes_of(&segment_name(segment)).unwrap();
        let own = &own[..usize::try_from(end).unwrap()];
        last += 1;
        let copy = own[own.len().saturating_sub(700)..].to_vec();
        let long = Entry { data: Bytes::from(copy), ..entry(last, 2) };
        let others = [entry(last, 3), Entry { term: Term(3), ..long.clone() }];
        let whole = disk.copy();
        let (name, before) = append_one(&whole, &options, &long);
        rolled += u64::from(name == segment_name(number));
        tear(&whole, &name, &before, |disk| {
            firsts += 1;
            let found = recover(&disk.copy(), SALT, &options).unwrap().tail;
            if found.last() == Some(&long) {
                return;
            }
            assert_eq!(found.last(), Some(&entry(last - 1, 1)), "{more}");
            for other in &others {
                let disk = disk.copy();
                let (name, before) = append_one(&disk, &options, other);
                tear(&disk, &name, &before, |disk| {
                    seconds += 1;
                    let found = recover(&disk, SALT, &options).unwrap();
                    let is_there = found.tail.last() == Some(other);
                    assert!(is_there || found.tail.last() == Some(&entry(last - 1, 1)), "{more}");
                    let mut log = found.log;
                    let after = entry(last + u64::from(is_there), 4);
                    log.append(&batch(vec![after.clone()]), &mut Prepared(found.spare)).unwrap();
                    assert_eq!(recover(&disk, SALT, &options).unwrap().tail.last(), Some(&after));
                });
            }
        });
    }
    assert!(firsts > 150 && seconds > 500 && rolled > 3, "{firsts}, {seconds}, {rolled}");
}

#[test]
fn file_with_a_reader_is_not_recycled() {
    let disk = Memory::default();
    let mut log = start(&disk).log;
    for index in 1..=40 {
        append(&mut log, &disk, &batch(vec![entry(index, 1)])).unwrap();
    }
    let segments = log.segment();
    let held = log.shared().lock().unwrap().segments[&1].0.clone().expect("a new one is open");
    let before = disk.bytes_of(&segment_name(1)).unwrap();
    release(&mut log, 40);
    assert_eq!(log.parked().len() as u64, segments - 1);
    for index in 41..=80 {
        append(&mut log, &disk, &batch(vec![entry(index, 40)])).unwrap();
    }
    assert!(log.parked().is_empty());
    let mut bytes = vec![0; before.len()];
    held.read_at(&mut bytes, 0).unwrap();
    assert_eq!(bytes, before);
}

/// A log with thousands of segments must not keep them all open.
#[test]
fn old_segments_are_closed_but_stay_readable_until_released() {
    let disk = Memory::default();
    let mut log = start(&disk).log;
    let mut last = 0;
    while log.segment() < 2 * OPEN_MAX as u64 {
        last += 1;
        append(&mut log, &disk, &batch(vec![entry(last, 1)])).unwrap();
    }
    for log in [&log, &start(&disk.copy()).log] {
        let shared = log.shared();
        let open = |(file, _): &&(Option<_>, u64)| file.is_some();
        let open = shared.lock().unwrap().segments.values().filter(open).count();
        assert_eq!(open, OPEN_MAX);
        let read = ReadLog { token: 0, from: Index(1), to: Index(last), bytes_max: usize::MAX };
        let entries = read_entries(&shared, SALT, &read).unwrap().unwrap();
        assert_eq!(entries, (1..=last).map(|index| entry(index, 1)).collect::<Vec<_>>());
    }
    release(&mut log, last);
    assert_eq!(log.parked().len(), PARKED_MAX);
    assert_eq!(start(&disk).tail.last(), Some(&entry(last, 1)));
}

#[test]
fn spare_files_are_bounded_and_removed_at_startup() {
    let disk = Memory::default();
    let mut log = start(&disk).log;
    let large = Entry { data: Bytes::from(vec![7; 2000]), ..entry(1, 1) };
    append(&mut log, &disk, &batch(vec![large])).unwrap();
    let mut last = 1;
    while log.segment() < PARKED_MAX as u64 + 9 {
        last += 1;
        append(&mut log, &disk, &batch(vec![entry(last, 1)])).unwrap();
    }
    let parked = |disk: &Memory| {
        let names = disk.list().unwrap();
        names.iter().filter(|name| name.starts_with("log.tmp-")).count()
    };
    while log.release_oldest(Index(last)).unwrap() {
        assert!(parked(&disk) <= PARKED_MAX);
    }
    assert_eq!((parked(&disk), log.parked().len()), (PARKED_MAX, PARKED_MAX));
    let sizes = disk.list().unwrap().into_iter().map(|name| disk.open(&name).unwrap().size());
    assert!(sizes.into_iter().all(|size| size.unwrap() == SEGMENT_BYTES));
    for after in [disk.copy(), disk.after_power_cut()] {
        assert_eq!(start(&after).tail.last(), Some(&entry(last, 1)));
        assert_eq!(parked(&after), 0);
    }
}

/// A segment is created only after the previous one has a synced record.
#[test]
fn corrupt_sole_record_is_detected_if_a_later_segment_exists() {
    let disk = Memory::default();
    let mut log = start(&disk).log;
    let mut last = 0;
    while log.segment() < 2 {
        last += 1;
        append(&mut log, &disk, &batch(vec![entry(last, 1)])).unwrap();
    }
    disk.damage(&segment_name(2), |content| content[HEADER_BYTES + 3] ^= 1);
    assert_eq!(
        start(&disk.copy()).tail,
        (1..last).map(|index| entry(index, 1)).collect::<Vec<_>>()
    );
    let mut parked = Vec::new();
    MakeNow { disk: &disk, bytes: SEGMENT_BYTES }.next(3, &mut parked).unwrap();
    let refused = recover(&disk, SALT, &options()).unwrap_err().to_string();
    assert!(refused.contains(&segment_name(2)), "{refused}");
}

/// Tracks the amount of unsynced data.
#[derive(Debug, Default)]
struct Unsynced {
    now: AtomicU64,
    most: AtomicU64,
    written: AtomicU64,
}

impl DiskFile for Unsynced {
    fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
        Ok(0)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let count = bytes.len() as u64;
        assert_eq!(self.written.fetch_add(count, Ordering::Relaxed), offset);
        let now = self.now.fetch_add(count, Ordering::Relaxed) + count;
        self.most.fetch_max(now, Ordering::Relaxed);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.now.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.written.load(Ordering::Relaxed))
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Ok(())
    }
}

/// A log sync waits for all pending disk writes, including the zeroes of the next segment.
#[test]
fn preallocation_syncs_in_small_steps_unless_the_log_is_waiting() {
    let most = |filled| {
        let file = Unsynced::default();
        write_zeroes(&file, 0, 3 << 20, Pace::Ahead(&AtomicU64::new(filled))).unwrap();
        assert_eq!(file.written.into_inner(), 3 << 20);
        file.most.into_inner()
    };
    assert!(most(0) <= 256 << 10);
    assert!(most(2 << 20) <= 256 << 10, "the log comes nearer");
    assert_eq!(most(u64::MAX), 3 << 20, "one sync is the fastest");
}
