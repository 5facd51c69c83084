//! Which command jobs a worker accepts, among those that it could run.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::collections::CollectExt;
use crate::jobs::job::WORKER_QUEUES_MAX;
use crate::msgpack::unpack::list;
use crate::types::QueueName;

/// The accounted size of a queue's name, apart from its text.
const QUEUE_BYTES: usize = 96;

/// A command worker's `--queue` and `--dedicated`. The default accepts every job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Selection {
    /// The only queues that the worker serves, unless the list is empty.
    #[serde(default, deserialize_with = "list")]
    pub(crate) queues: Vec<QueueName>,
    /// Whether the worker accepts only jobs that ask for a tag or a resource.
    #[serde(default)]
    pub(crate) dedicated: bool,
}

impl Selection {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty() && !self.dedicated
    }

    /// Returns an error message if a worker cannot register with this selection.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let count = self.queues.len();
        if count > WORKER_QUEUES_MAX {
            return Some(format!(
                "too many queues ({count}): a worker can serve at most {WORKER_QUEUES_MAX}"
            ));
        }
        (self.queues.iter().collect_set().len() < count)
            .then(|| "the same queue is specified twice".into())
    }

    /// Returns an upper bound on the size in memory or in a frame, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.queues.iter().map(|queue| QUEUE_BYTES + queue.as_str().len()).sum()
    }
}

/// For example `commands`, or `commands of build,test (dedicated)`.
impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("commands")?;
        if !self.queues.is_empty() {
            let names: Vec<&str> = self.queues.iter().map(QueueName::as_str).collect();
            write!(f, " of {}", names.join(","))?;
        }
        f.write_str(if self.dedicated { " (dedicated)" } else { "" })
    }
}
