//! The levels up to [`Level::FLOOR`], by whose rules the state machine replays old logs.
//!
//! No cluster accepts changes below the floor, so only `queue` and its checks compare with these.
//!
//! | level | 1 | 2 to 6 | 7 | 8 | 9 | 10 | 11 | 12 | 13 |
//! |---|---|---|---|---|---|---|---|---|---|
//! | release | 43d448b | 04e96b8 | 0.2.0 | 0.3.0 | 0.4.0 | 0.5.0 | 0.6.0 | 0.7.0 | 0.8.0 |

use crate::types::Level;

impl Level {
    /// Interruptions of jobs are counted, and can be limited.
    pub const INTERRUPTIONS: Self = Self(2);

    /// Tokens exist, and the log records who made each change.
    pub const KEYS: Self = Self(3);

    /// Large payloads are stored on disk, and do not count toward the memory limit.
    pub const STORED: Self = Self(4);

    /// Jobs can specify how their command is run, and stdout is separated from stderr.
    pub const COMMANDS: Self = Self(5);

    /// Members can be added, removed, replaced and moved.
    pub const MEMBERS: Self = Self(6);

    /// The same level as `MEMBERS`. Jobs and crons can be replaced. Crons count missed runs. The
    /// cluster remembers the final status of a purged job.
    pub const CORRECTIONS: Self = Self::MEMBERS;

    /// Revocations are remembered, and client certificates can be revoked. The state machine checks
    /// that the caller's token may access the jobs in a request.
    pub const ACCESS: Self = Self(7);

    /// The same level as `ACCESS`. Retries preserve the order of jobs. A cancelled attempt counts
    /// as running until it has stopped. The leader enforces timeouts. The cluster's limits can be
    /// changed.
    pub const ORDERING: Self = Self::ACCESS;

    /// The same level as `ACCESS`. Jobs have groups, and groups and queues take turns. A failed
    /// attempt can decide what happens next. A unique key can be released when its job starts.
    pub const GROUPS: Self = Self::ACCESS;

    /// The same level as `ACCESS`. Jobs have metadata, and can keep large results. The inputs of an
    /// unfinished job are retained. Crons know their jobs.
    pub const RESULTS: Self = Self::ACCESS;

    /// Leases, at-most-once jobs, resources, full output, steps, bulk operations, stalled crons,
    /// and recovery from wrong clocks.
    pub const RESILIENCE: Self = Self(8);

    /// Arrays, corrections of jobs, output files, over 128 variables, and command workers that
    /// select their queues.
    pub const PLACEMENT: Self = Self(9);
}

#[cfg(feature = "server")]
impl Level {
    /// An array's elements are inputs, and a crash is not blamed on prefetched jobs.
    pub(crate) const ELEMENTS: Self = Self(10);

    /// A completed array keeps the results of its elements.
    pub(crate) const ARRAY_RESULTS: Self = Self(11);

    /// Commands can have owners, arrays a limit, and groups exceptions from their queue's rules.
    pub(crate) const OWNERS: Self = Self(11);

    /// Jobs can sleep, and wait for signals.
    pub(crate) const WAITS: Self = Self(11);

    /// The variables that an array's elements have in common are stored once.
    pub(crate) const SHARED_ENV: Self = Self(11);

    /// Workers declare their accounts, and a job avoids a host that lacks its owner's account.
    pub(crate) const SHARING: Self = Self(12);

    /// A signal carries many values, a wait has a position, and a report can say more.
    pub(crate) const SIGNAL_QUEUES: Self = Self(12);

    /// A lost attempt is repeated beside its open wait, a woken job has all its retries, a retry
    /// can keep a timeout, and a send can name its wait.
    pub(crate) const REPEATS: Self = Self(13);

    /// A job can have children, and wait for them.
    pub(crate) const CHILDREN: Self = Self(13);
}
