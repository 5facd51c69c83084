//! Output that is kept outside a job's ending: a large result, or the output of the last failed
//! attempt of a job that waits for its retry.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::job::{JobView, OUTPUT_BYTES_MAX};
use crate::jobs::output_layout::Layout;
use crate::queue::digest::{Content, Fold};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::payload_store::{Kept, Placed, Stored, Whole};

/// The accounting overhead of a kept output.
const KEPT_OUTPUT_BYTES: u64 = 96;

/// An attempt's output. More than [`OUTPUT_BYTES_MAX`] bytes are stored on disk, as a large payload
/// is.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptOutput {
    pub(crate) bytes: Kept,
    pub(crate) layout: Layout,
    pub(crate) is_cut: bool,
    /// The hash of `bytes`.
    content: Content,
}

fn content_hash(bytes: &[u8]) -> Content {
    Content::of(Fold::new(b'o').bytes(bytes))
}

impl KeptOutput {
    /// Keeps reported output. A large output is shared with the report until it is on disk.
    pub(in crate::queue) fn new(output: &Bytes, layout: &Layout, is_cut: bool) -> Self {
        Self::inline_or_store_with(output, layout, is_cut, || Kept::payload(output))
    }

    /// Keeps output that was read from a snapshot. A large output is left in the file.
    pub(in crate::queue) fn from_file(
        output: &[u8],
        layout: &Layout,
        is_cut: bool,
        file: &Placed<'_>,
    ) -> Self {
        Self::inline_or_store_with(output, layout, is_cut, || Kept::payload_in(output, file))
    }

    fn inline_or_store_with(
        output: &[u8],
        layout: &Layout,
        is_cut: bool,
        store: impl FnOnce() -> Kept,
    ) -> Self {
        let is_large = output.len() > OUTPUT_BYTES_MAX;
        Self {
            bytes: if is_large { store() } else { Kept::Here(Arc::from(output)) },
            layout: if layout.fits(output.len()) { layout.clone() } else { Layout::NONE },
            is_cut,
            content: content_hash(output),
        }
    }

    /// Returns the output, and may block on a disk read. Returns `None` if the data on disk is
    /// damaged or was released.
    pub(crate) fn read(&self) -> Option<Bytes> {
        self.bytes.whole(|bytes| content_hash(bytes) == self.content).map(Whole::into_bytes)
    }

    /// Returns the size for the byte limits.
    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        KEPT_OUTPUT_BYTES + (self.bytes.len() + self.layout.memory()) as u64
    }

    pub(in crate::queue) fn add_output_to_digest(&self, fold: &mut Fold) {
        fold.u8(b'o').id(&self.content.0).bytes(self.layout.as_bytes()).u8(u8::from(self.is_cut));
    }
}

/// A part of a job that may be stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredPart {
    Payload,
    Output,
}

impl StoredPart {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Payload => "payload",
            Self::Output => "output",
        }
    }
}

impl Job {
    pub(crate) fn kept_output(&self) -> Option<&KeptOutput> {
        self.extra.as_ref()?.output.as_deref()
    }

    /// Returns the length of the output if reading it may need the disk, and otherwise 0.
    pub(crate) fn on_disk_output_len(&self) -> usize {
        self.stored_part(StoredPart::Output).map_or(0, |stored| stored.byte_len())
    }

    /// Adds the kept output to a view, and may block on a disk read. Returns `None` if the output
    /// is unreadable.
    pub(crate) fn add_output_to_view(&self, view: JobView) -> Option<JobView> {
        let Some(kept) = self.kept_output() else { return Some(view) };
        let (output, layout) = (kept.read()?, kept.layout.clone());
        Some(JobView { output, layout, output_cut: kept.is_cut, ..view })
    }

    /// Returns a part of the job if it is stored on disk.
    pub(crate) fn stored_part(&self, part: StoredPart) -> Option<&Arc<Stored>> {
        let kept = match part {
            StoredPart::Payload => &self.body,
            StoredPart::Output => &self.kept_output()?.bytes,
        };
        match kept {
            Kept::Here(_) => None,
            Kept::Stored(stored) => Some(stored),
        }
    }

    /// Reads a part of the job. Returns `None` if the part is missing or unreadable.
    pub(crate) fn read_payload_or_output(&self, part: StoredPart) -> Option<Bytes> {
        match part {
            StoredPart::Payload => self.whole().map(Whole::into_bytes),
            StoredPart::Output => self.kept_output()?.read(),
        }
    }

    /// Returns whether `copy` matches the hash of a part of the job.
    pub(crate) fn matches_part_hash(&self, part: StoredPart, copy: &[u8]) -> bool {
        match part {
            StoredPart::Payload => self.matches_body_hash(copy),
            StoredPart::Output => {
                self.kept_output().is_some_and(|kept| kept.content == content_hash(copy))
            }
        }
    }
}

impl Machine {
    pub(crate) fn has_kept_outputs(&self) -> bool {
        self.indexes.retained_results().jobs_with_kept_output().next().is_some()
    }

    /// Iterates over the payloads and outputs that are stored on disk.
    pub(crate) fn stored_parts(&self) -> impl Iterator<Item = (&Job, StoredPart, &Arc<Stored>)> {
        self.jobs.values().flat_map(|job| {
            let parts = [StoredPart::Payload, StoredPart::Output].into_iter();
            parts.filter_map(move |part| Some((&**job, part, job.stored_part(part)?)))
        })
    }
}
