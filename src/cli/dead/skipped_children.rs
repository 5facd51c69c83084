//! Names the children that a repair or a purge has left out.

use crate::cli::support::exit::narrate;
use crate::types::JobId;

/// Maximum number of skipped children that are named.
const NAMED_MAX: usize = 20;

/// Each child comes with the reason why it was skipped.
pub(in crate::cli) fn report_skipped_children(children: &[(JobId, impl AsRef<str>)]) {
    for (id, why) in children.iter().take(NAMED_MAX) {
        narrate(&format!("raftq: skipped job {id}: {}", why.as_ref()));
    }
    if let Some(more @ 1..) = children.len().checked_sub(NAMED_MAX) {
        narrate(&format!("raftq: skipped {more} more of such children"));
    }
}
