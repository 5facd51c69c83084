//! What a reader of a job's output receives.

use bytes::Bytes;

use crate::jobs::job::Status;
use crate::types::{Fence, WorkerId};

/// An event in a job's output. Each attempt produces events in the order listed here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// The job is waiting for a worker.
    Waits,
    /// Output may be missing here, because an attempt ended before a follower had all of it. Only
    /// a job's last attempt is stored.
    Missed,
    /// The following events belong to this attempt.
    Attempt {
        /// The attempt number.
        attempt: u32,
        /// The attempt's fencing token.
        fence: Fence,
        /// The worker that runs or ran the attempt.
        worker: Option<WorkerId>,
    },
    /// The worker is not part of a node, so the output is available only after the job finishes.
    Later,
    /// This many bytes were dropped before they could be read.
    Dropped(u64),
    /// The reader missed the end of the live output, so the stored output follows. The stored
    /// output may repeat or omit bytes.
    End,
    /// Output of the job.
    Bytes(Bytes),
    /// The node that runs the attempt is not responding. The reader tries the other nodes.
    Lost {
        /// The node's address.
        addr: String,
        /// A description of the failure.
        why: String,
    },
    /// The last event, which contains the job's status. The job has finished, unless `follow` is
    /// off.
    Over(Status),
}
