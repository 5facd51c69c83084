//! Frame kinds (`wire-spec.md` Appendix A), whose numbers are never reused.

/// Defines a constant for each kind, and `ALL`. New kinds are marked `in crate`, which keeps
/// their constants private.
macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal $(in $scope:tt)?,)*) => {
        $($(#[$doc])* pub $(($scope))? const $name: u8 = $number;)*

        /// Every kind and its name, in numeric order.
        pub const ALL: [(u8, &str); [$($number),*].len()] = [$(($name, stringify!($name))),*];
    };
}

kinds! {
    /// The caller's first frame.
    HELLO = 0x01,
    /// Accepts a `HELLO`.
    WELCOME = 0x02,
    /// Rejects and closes a connection.
    REJECT = 0x03,
    /// Notifies a client that the node list has changed.
    NODES = 0x04,

    /// Checks an application's declarations for a queue, or records that they were applied.
    DECLARE = 0x0e in crate,
    /// Checks the connection.
    PING = 0x10,
    /// Submits one job.
    SUBMIT_JOB = 0x11,
    /// Submits several jobs.
    SUBMIT_BATCH = 0x12,
    /// Reads one job.
    GET_JOB = 0x13,
    /// Reads a page of jobs.
    LIST_JOBS = 0x14,
    /// Waits for jobs to finish.
    WAIT_JOBS = 0x15,
    /// Cancels jobs.
    CANCEL_JOBS = 0x16,
    /// Lists the workers.
    LIST_WORKERS = 0x17,
    /// Reads the cluster's status.
    GET_CLUSTER_STATUS = 0x18,
    /// Reads log entries.
    LIST_LOG = 0x19,
    /// Moves leadership to another node.
    TRANSFER_LEADERSHIP = 0x1a,
    /// Reads a page of queues.
    LIST_QUEUES = 0x1b,
    /// Changes a queue's rules.
    CHANGE_QUEUE = 0x1c,
    /// Requeues failed or cancelled jobs.
    RETRY_JOBS = 0x1d,
    /// Deletes finished jobs.
    PURGE_JOBS = 0x1e,
    /// Reads the changes after a position.
    WATCH = 0x1f,

    /// Registers an incarnation of a worker.
    REGISTER_WORKER = 0x20,
    /// Renews a worker's lease.
    HEARTBEAT = 0x21,
    /// Polls for a worker's assignments.
    RESERVE = 0x22,
    /// Reports the result of an attempt.
    UPDATE_JOB_STATUS = 0x23,
    /// Reports several results.
    BATCH_UPDATE_JOB_STATUS = 0x24,
    /// Requeues a worker's jobs.
    RELEASE_JOBS = 0x25,

    /// Closes a batch.
    CLOSE_BATCH = 0x26,
    /// Extends the timeout of a running attempt.
    EXTEND_ATTEMPT = 0x27,
    /// Ends the delays of pending jobs.
    RUN_NOW = 0x28,
    /// Leaves a note on a running attempt.
    NOTE_ATTEMPT = 0x29,
    /// Adds ids to a bulk operation.
    STAGE_JOBS = 0x2a in crate,
    /// Starts a bulk operation, or reads its result.
    RUN_STAGED = 0x2b in crate,
    /// Counts the jobs that a change of retention would purge.
    PREVIEW_PURGE = 0x2c in crate,
    /// Reads the long leases, and the cluster's default.
    LIST_LEASES = 0x2d in crate,
    /// Ends the leases of a dead worker.
    FORGET_WORKER = 0x2e in crate,

    /// Reads a page of a job's inputs.
    READ_INPUTS = 0x2f,

    /// Adds a cron.
    ADD_CRON = 0x30,
    /// Pauses, resumes, removes or triggers a cron.
    CHANGE_CRON = 0x31,
    /// Reads a page of crons, or a single cron.
    LIST_CRONS = 0x32,
    /// Sets whether a worker gets new jobs.
    CHANGE_WORKER = 0x33,
    /// Reports a job's progress.
    REPORT_PROGRESS = 0x34,

    /// Explains a job's status.
    WHY_JOB = 0x35,
    /// Reads a job's output.
    READ_OUTPUT = 0x36,

    /// Holds or releases the cluster's level.
    HOLD_LEVEL = 0x37,

    /// Adds or revokes a token, or sets whether tokens are required.
    CHANGE_KEYS = 0x38,
    /// Lists tokens, without their secrets.
    LIST_TOKENS = 0x39,

    /// Adds or removes a node.
    CHANGE_MEMBERS = 0x3a,
    /// Reads the cluster's limits.
    GET_LIMITS = 0x3b,
    /// Changes limits of the cluster.
    CHANGE_LIMITS = 0x3c,
    /// Changes a queue's rules for groups.
    CHANGE_GROUP_RULES = 0x3d,
    /// Reads the rules for groups and the busiest groups of some queues.
    LIST_GROUPS = 0x3e,
    /// Polls for reads of a worker's live output, or answers one.
    SERVE_OUTPUT = 0x3f in crate,

    /// Raft: pre-vote.
    PRE_VOTE = 0x40,
    /// Raft: pre-vote response.
    PRE_VOTE_REPLY = 0x41,
    /// Raft: vote.
    VOTE = 0x42,
    /// Raft: vote response.
    VOTE_REPLY = 0x43,
    /// Raft: entries, a heartbeat or a probe.
    APPEND_ENTRIES = 0x44,
    /// Raft: append response.
    APPEND_REPLY = 0x45,
    /// Raft: a snapshot will follow on a bulk connection.
    INSTALL_SNAPSHOT = 0x46,
    /// Raft: campaign immediately.
    TIMEOUT_NOW = 0x47,
    /// Raft: read index request.
    READ_INDEX = 0x48,
    /// Raft: read index response.
    READ_INDEX_REPLY = 0x49,
    /// A node's report about its own host.
    CONDITION = 0x4a in crate,

    /// Bulk: offers a snapshot.
    OFFER = 0x50,
    /// Bulk: accepts the offer.
    ACCEPT = 0x51,
    /// Bulk: declines the offer.
    DECLINE = 0x52,
    /// Bulk: snapshot data.
    CHUNK = 0x53,
    /// Bulk: acknowledges data.
    WINDOW = 0x54,
    /// Bulk: the snapshot is complete and durable.
    DONE = 0x55,
    /// Repair: a request for the payload of a job.
    FETCH_PAYLOAD = 0x56,
    /// Repair: the requested payload, or nil if the sender has no copy.
    PAYLOAD = 0x57,
    /// Repair: whether the sender has damaged data.
    DAMAGE = 0x58,
    /// Repair: a request for the large output of a job.
    FETCH_OUTPUT = 0x59,

    /// Makes a read with the rights of a job token.
    READ_AS_ATTEMPT = 0x60 in crate,
    /// Reads what a job's attempts have used.
    GET_USAGE = 0x61 in crate,
    /// Reads the resources of the workers.
    LIST_RESOURCES = 0x62 in crate,
    /// Checks whether any worker is large enough for a job.
    CHECK_NEEDS = 0x63 in crate,
    /// Reads a piece of a job's full output.
    READ_FULL_OUTPUT = 0x64 in crate,
    /// Finds the output files that a worker can delete.
    CHECK_OUTPUT_FILES = 0x65 in crate,
    /// Reads a job's steps and cursors.
    READ_CHECKPOINTS = 0x66 in crate,
    /// Saves a step or a cursor, or claims a step.
    WRITE_CHECKPOINT = 0x67 in crate,
    /// Requeues failed or cancelled jobs without their checkpoints.
    RESTART_JOBS = 0x68 in crate,
    /// Reads the jobs that are connected to one job.
    GET_WORKFLOW = 0x69 in crate,
    /// Changes the options of existing jobs.
    UPDATE_JOBS = 0x6a in crate,
    /// Asks for the outcome of a running attempt's wait or sleep.
    WAIT_FOR_SIGNAL = 0x6b in crate,
    /// Sends a signal to a job.
    SEND_SIGNAL = 0x6c in crate,
    /// Sets whether new commands get an owner.
    SET_OWNERS = 0x6d in crate,
    /// Reads the switch for owners, and the caller's name.
    GET_OWNERS = 0x6e in crate,
    /// Reads a page of one owner's jobs.
    LIST_OWNED_JOBS = 0x6f in crate,
    /// Gives one group its own limit or rate.
    CHANGE_GROUP_EXCEPTION = 0x70 in crate,
    /// Asks for the outcome of one round of a signal.
    WAIT_FOR_NEXT_SIGNAL = 0x71 in crate,
    /// Sends one of a signal's many values.
    SEND_KEYED_SIGNAL = 0x72 in crate,
    /// Corrects the value that failed a job.
    REPLACE_SIGNAL = 0x73 in crate,
    /// Reads a page of the jobs that are in a wait.
    LIST_WAITING_JOBS = 0x74 in crate,
    /// Says why a script is about to be killed at a wait.
    NOTE_WAIT_ERROR = 0x75 in crate,
    /// Retries jobs, whose last waits keep their timeouts.
    RETRY_KEEPING_WAITS = 0x76 in crate,
    /// Sends a value to one wait, and to no later one.
    ANSWER_WAIT = 0x78 in crate,
    /// Asks for the outcome of a job's child.
    WAIT_FOR_CHILD = 0x79 in crate,
    /// Saves or forgets a step's failure.
    WRITE_FAILURE = 0x7a in crate,
    /// Lets the next retry of jobs run steps and waits again.
    REDO_JOBS = 0x7b in crate,
    /// Runs children, or asks for their outcome.
    CALL = 0x7c in crate,
    /// Reads a page of the results of a job's calls.
    READ_CALLS = 0x7d in crate,

    /// An error response to any request.
    REFUSED = 0x80,
    /// The response to a `DECLARE` that checks.
    DECLARATIONS = 0x8e in crate,
    /// The response to [`PING`].
    PONG = 0x90,
    /// The response to [`SUBMIT_JOB`].
    SUBMITTED = 0x91,
    /// The response to [`SUBMIT_BATCH`].
    SUBMITTED_BATCH = 0x92,
    /// The response to [`GET_JOB`].
    JOB = 0x93,
    /// The response to [`LIST_JOBS`].
    JOBS = 0x94,
    /// The response to [`WAIT_JOBS`].
    WAITED = 0x95,
    /// The response to [`CANCEL_JOBS`].
    CANCELLED = 0x96,
    /// The response to [`LIST_WORKERS`].
    WORKERS = 0x97,
    /// The response to [`GET_CLUSTER_STATUS`].
    CLUSTER_STATUS = 0x98,
    /// The response to [`LIST_LOG`].
    LOG = 0x99,
    /// The response to [`TRANSFER_LEADERSHIP`].
    TRANSFERRED = 0x9a,
    /// The response to [`LIST_QUEUES`].
    QUEUES = 0x9b,
    /// The response to [`CHANGE_QUEUE`] and [`CHANGE_GROUP_RULES`].
    QUEUE_CHANGED = 0x9c,
    /// The response to [`RETRY_JOBS`] and [`RUN_NOW`].
    RETRIED = 0x9d,
    /// The response to [`PURGE_JOBS`].
    PURGED = 0x9e,
    /// The response to [`WATCH`].
    WATCHED = 0x9f,
    /// The response to [`REGISTER_WORKER`].
    REGISTERED = 0xa0,
    /// The response to [`HEARTBEAT`].
    HEARTBEAT_ACK = 0xa1,
    /// The response to [`RESERVE`].
    RESERVED = 0xa2,
    /// The response to [`UPDATE_JOB_STATUS`] and [`BATCH_UPDATE_JOB_STATUS`].
    UPDATED = 0xa3,
    /// The response to [`RELEASE_JOBS`].
    RELEASED = 0xa5,
    /// The response to [`CLOSE_BATCH`].
    BATCH_CLOSED = 0xa6,
    /// The response to [`STAGE_JOBS`] and [`RUN_STAGED`].
    BULK_STATE = 0xaa in crate,
    /// The response to [`PREVIEW_PURGE`].
    PURGE_PREVIEW = 0xac in crate,
    /// The response to `LIST_LEASES`.
    LEASES = 0xad in crate,
    /// The response to [`READ_INPUTS`].
    INPUTS = 0xaf,
    /// The response to [`ADD_CRON`].
    CRON_ADDED = 0xb0,
    /// The response to [`CHANGE_CRON`].
    CRON_CHANGED = 0xb1,
    /// The response to [`LIST_CRONS`].
    CRONS = 0xb2,
    /// The response to [`CHANGE_WORKER`].
    WORKER_CHANGED = 0xb3,
    /// The response to [`REPORT_PROGRESS`], [`EXTEND_ATTEMPT`] and [`NOTE_ATTEMPT`].
    PROGRESS_NOTED = 0xb4,
    /// The response to [`WHY_JOB`].
    EXPLAINED = 0xb5,
    /// The response to [`READ_OUTPUT`].
    OUTPUT = 0xb6,
    /// The response to [`HOLD_LEVEL`].
    LEVEL_HELD = 0xb7,
    /// The response to [`CHANGE_KEYS`].
    KEYS_CHANGED = 0xb8,
    /// The response to [`LIST_TOKENS`].
    TOKENS = 0xb9,
    /// The response to [`CHANGE_MEMBERS`].
    MEMBERS_CHANGED = 0xba,
    /// The response to [`GET_LIMITS`] and [`CHANGE_LIMITS`].
    LIMITS = 0xbb,
    /// The response to [`LIST_GROUPS`].
    GROUPS = 0xbe,
    /// The response to [`SERVE_OUTPUT`].
    OUTPUT_WANTED = 0xbf in crate,
    /// The response to [`READ_AS_ATTEMPT`].
    ATTEMPT_READ = 0xe0 in crate,
    /// The response to `GET_USAGE`.
    USAGE = 0xe1 in crate,
    /// The response to `LIST_RESOURCES`.
    RESOURCES = 0xe2 in crate,
    /// The response to `CHECK_NEEDS`.
    NEEDS_CHECKED = 0xe3 in crate,
    /// The response to `READ_FULL_OUTPUT`.
    FULL_OUTPUT = 0xe4 in crate,
    /// The response to `CHECK_OUTPUT_FILES`.
    UNUSED_OUTPUT_FILES = 0xe5 in crate,
    /// The response to `READ_CHECKPOINTS`, `WRITE_CHECKPOINT` and `WRITE_FAILURE`.
    CHECKPOINTS = 0xe6 in crate,
    /// The response to `GET_WORKFLOW`.
    WORKFLOW = 0xe9 in crate,
    /// The response to `WAIT_FOR_SIGNAL`.
    WAIT_STATE = 0xeb in crate,
    /// The response to `SEND_SIGNAL`.
    SIGNAL_SENT = 0xec in crate,
    /// The response to `GET_OWNERS`.
    OWNERS = 0xee in crate,
    /// The response to `LIST_WAITING_JOBS`.
    WAITING_JOBS = 0xf4 in crate,
    /// The response to `CALL` and `READ_CALLS`.
    CALLS = 0xf8 in crate,
}

/// Set in the kind of every response.
pub const REPLY_BIT: u8 = 0x80;

/// A lookup table, because every incoming frame needs its name.
static NAMES: [Option<&str>; 256] = build_name_table();

#[expect(
    clippy::indexing_slicing,
    reason = "it is evaluated at compile time, and every kind is in range"
)]
const fn build_name_table() -> [Option<&'static str>; 256] {
    let mut names = [None; 256];
    let mut at = 0;
    while at < ALL.len() {
        names[ALL[at].0 as usize] = Some(ALL[at].1);
        at += 1;
    }
    names
}

/// Returns whether this is a client's or worker's request, which gets exactly one response.
#[must_use]
pub fn is_request(kind: u8) -> bool {
    matches!(kind, DECLARE..PRE_VOTE | READ_AS_ATTEMPT..REPLY_BIT) && name(kind).is_some()
}

/// Returns whether this is a Raft message.
#[must_use]
pub fn is_peer(kind: u8) -> bool {
    matches!(kind, PRE_VOTE..=READ_INDEX_REPLY)
}

/// Returns whether this is part of a snapshot transfer.
#[must_use]
pub fn is_bulk(kind: u8) -> bool {
    matches!(kind, OFFER..=DONE)
}

/// Returns whether frames of this kind belong to the repair of damaged data.
#[must_use]
pub fn is_repair(kind: u8) -> bool {
    matches!(kind, FETCH_PAYLOAD..=FETCH_OUTPUT)
}

#[must_use]
pub fn is_reply(kind: u8) -> bool {
    kind & REPLY_BIT != 0 && name(kind).is_some()
}

#[must_use]
pub fn name(kind: u8) -> Option<&'static str> {
    NAMES.get(usize::from(kind)).copied().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_listed_once_in_order() {
        assert!(ALL.windows(2).all(|pair| pair[0].0 < pair[1].0));
    }

    #[test]
    fn each_frame_kind_belongs_to_exactly_one_category() {
        for (kind, name) in ALL {
            let families = [
                is_request(kind),
                is_peer(kind),
                is_bulk(kind),
                is_repair(kind),
                is_reply(kind),
                kind <= NODES,
                kind == CONDITION,
            ];
            assert_eq!(families.iter().filter(|is| **is).count(), 1, "{name}");
        }
        assert!(!is_request(0x0f) && !is_request(0x7f) && !is_peer(0x4a) && !is_bulk(0x56));
    }

    #[test]
    fn reply_kind_matches_its_request_kind() {
        for (kind, name) in ALL {
            if is_reply(kind) && kind != REFUSED {
                assert!(is_request(kind & !REPLY_BIT), "{name}");
            }
        }
    }
}
