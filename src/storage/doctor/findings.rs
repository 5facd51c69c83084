//! The faults that an inspection finds.

/// The kind of a fault, which determines the advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A snapshot cannot be read, but the node can start without it.
    Spare,
    /// Synced data cannot be read back.
    Damage,
    Missing,
    /// The identity file is unreadable or missing.
    Identity,
    /// Another version of raftq wrote the file.
    Version,
    /// The files are intact, but the cluster has continued without some of their entries.
    Contradiction,
}

/// A fault in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: Kind,
    pub file: String,
    /// `None` if the fault concerns the whole file.
    pub offset: Option<u64>,
    pub what: String,
}

impl Finding {
    pub(in crate::storage) fn in_file(
        kind: Kind,
        file: impl Into<String>,
        what: impl Into<String>,
    ) -> Self {
        Self { kind, file: file.into(), offset: None, what: what.into() }
    }

    pub(in crate::storage) fn at_offset(
        kind: Kind,
        file: String,
        offset: u64,
        what: String,
    ) -> Self {
        Self { kind, file, offset: Some(offset), what }
    }
}
