//! Names the children of a retry that their parents have given up on.

use crate::cli::support::exit::narrate;
use crate::types::JobId;

/// Maximum number of skipped children that are named.
const NAMED_MAX: usize = 20;

/// Names the children that a repair has left out.
pub(in crate::cli) fn report_skipped_children(ids: &[JobId]) {
    for id in ids.iter().take(NAMED_MAX) {
        narrate(&format!("raftq: skipped job {id}, because its parent has given up on it"));
    }
    if let Some(more @ 1..) = ids.len().checked_sub(NAMED_MAX) {
        narrate(&format!("raftq: skipped {more} more for the same reason"));
    }
}
