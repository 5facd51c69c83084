//! The files that payloads are read from: segments of the log, and snapshots.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use crate::queue::payload_store::{Pinned, Shelf};
use crate::storage::damage::DataFile;
use crate::storage::disk::{Alarm, DiskFile};
use crate::storage::log::{Catalogue, lock, segment_name};

/// Reads durable bytes, and reports any failure through `report_damage`.
fn read_or_report_damage<F: DiskFile>(
    file: &F,
    at: u64,
    bytes: usize,
    report_damage: impl Fn(&str),
) -> Option<Vec<u8>> {
    let mut payload = vec![0; bytes];
    match file.read_at(&mut payload, at) {
        Ok(read) if read == bytes => Some(payload),
        Ok(_) => {
            report_damage("the file is too short");
            None
        }
        Err(error) => {
            report_damage(&error.to_string());
            None
        }
    }
}

/// A log segment. The segment may be released at any time. A release is safe, because a snapshot
/// then holds the payloads of all remaining jobs.
pub struct Segment<F> {
    catalogue: Weak<Mutex<Catalogue<F>>>,
    number: u64,
    /// The open file, if a reader has pinned it. A pinned file is deleted on release, never reused.
    pinned: OnceLock<Weak<F>>,
}

impl<F> fmt::Debug for Segment<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&segment_name(self.number))
    }
}

impl<F: DiskFile> Segment<F> {
    #[must_use]
    pub fn new(catalogue: Weak<Mutex<Catalogue<F>>>, number: u64) -> Self {
        Self { catalogue, number, pinned: OnceLock::new() }
    }

    fn report_damage(&self, at: u64, what: &str) {
        let Some(catalogue) = self.catalogue.upgrade() else { return };
        let alarm = lock(&catalogue).alarm.clone();
        let what = format!("a payload in {self:?} at byte {at} cannot be read: {what}");
        alarm.report_for_repair_or_raise_alarm(DataFile::Segment(self.number), what);
    }
}

impl<F: DiskFile> Shelf for Segment<F> {
    fn read(&self, at: u64, bytes: usize) -> Option<Vec<u8>> {
        if let Some(file) = self.pinned.get().and_then(Weak::upgrade) {
            return read_or_report_damage(&*file, at, bytes, |what| self.report_damage(at, what));
        }
        let (file, opener, old) = {
            let catalogue = self.catalogue.upgrade()?;
            let catalogue = lock(&catalogue);
            let (file, _) = catalogue.segments.get(&self.number)?;
            (file.clone(), catalogue.opener.clone(), Arc::clone(&catalogue.old))
        };
        // To save file descriptors, open only one old segment at a time.
        let _turn = file.is_none().then(|| old.lock().unwrap_or_else(PoisonError::into_inner));
        let file = match file.map_or_else(|| opener.open(self.number).map(Arc::new), Ok) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.is_released() => {
                return None;
            }
            Err(error) => {
                self.report_damage(at, &error.to_string());
                return None;
            }
        };
        read_or_report_damage(&*file, at, bytes, |what| self.report_damage(at, what))
    }

    fn is_released(&self) -> bool {
        self.catalogue.upgrade().is_none_or(|it| !lock(&it).segments.contains_key(&self.number))
    }

    /// Pins an open segment by holding its file, which stays readable after the release. An older
    /// segment is not opened, because a long log has thousands. Instead, that segment's release is
    /// postponed.
    fn pin(&self) -> Option<Pinned> {
        let catalogue = self.catalogue.upgrade()?;
        let mut catalogue = lock(&catalogue);
        let Some(file) = catalogue.segments.get(&self.number)?.0.clone() else {
            return Some(catalogue.payloads.pin_segment(self.number));
        };
        self.pinned.get_or_init(|| Arc::downgrade(&file));
        Some(file)
    }

    fn accuse(&self, at: u64) {
        self.report_damage(at, "it differs from the data that was written");
    }
}

/// A snapshot file. The file stays open while payloads refer to it, so unlinking does not affect
/// reads.
pub struct Snapshot<F> {
    file: Arc<F>,
    name: String,
    alarm: Alarm,
}

impl<F> fmt::Debug for Snapshot<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl<F: DiskFile> Snapshot<F> {
    #[must_use]
    pub fn new(file: &Arc<F>, name: String, alarm: &Alarm) -> Self {
        Self { file: Arc::clone(file), name, alarm: alarm.clone() }
    }

    fn report_damage(&self, at: u64, what: &str) {
        let what = format!("a payload in {self:?} at byte {at} cannot be read: {what}");
        self.alarm.report_for_repair_or_raise_alarm(DataFile::Snapshot(self.name.clone()), what);
    }
}

impl<F: DiskFile> Shelf for Snapshot<F> {
    fn read(&self, at: u64, bytes: usize) -> Option<Vec<u8>> {
        read_or_report_damage(&*self.file, at, bytes, |what| self.report_damage(at, what))
    }

    fn accuse(&self, at: u64) {
        self.report_damage(at, "it differs from the data that was written");
    }
}
