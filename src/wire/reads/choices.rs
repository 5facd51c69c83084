//! What a read asks for. The codecs map these choices to the boolean keys of frames.

/// How much a read of one job returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The job without `JobView::record`.
    Job,
    /// With the record, but without its checkpoints, failures and signals.
    Record,
    /// With the whole record.
    Checkpoints,
}

/// Whose view of the cluster a status shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Viewpoint {
    Leader,
    /// The node that receives the request.
    Local,
}

/// Whether a status comes with the node's findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Findings {
    Omit,
    Include,
}
