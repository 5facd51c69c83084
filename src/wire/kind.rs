//! The number of every kind of frame (`wire-spec.md` §6); a number once given is never given again.

/// Makes a constant of each kind, and the list of all.
macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        $($(#[$doc])* pub const $name: u8 = $number;)*

        /// Every kind with its name, in order of number: the registry of `wire-spec.md`.
        pub const ALL: [(u8, &str); [$($number),*].len()] = [$(($name, stringify!($name))),*];
    };
}

kinds! {
    /// The first frame of whoever calls.
    HELLO = 0x01,
    /// The answer to a `HELLO` that is welcome.
    WELCOME = 0x02,
    /// The answer to a `HELLO` that is not; the connection ends with it.
    REJECT = 0x03,
    /// To a client, unasked: the nodes are others than in its `WELCOME`.
    NODES = 0x04,

    /// Is anybody there?
    PING = 0x10,
    /// One job to submit.
    SUBMIT_JOB = 0x11,
    /// Many jobs to submit.
    SUBMIT_BATCH = 0x12,
    /// One job to look at.
    GET_JOB = 0x13,
    /// A page of jobs.
    LIST_JOBS = 0x14,
    /// Jobs whose end is waited for.
    WAIT_JOBS = 0x15,
    /// Jobs to cancel.
    CANCEL_JOBS = 0x16,
    /// The registry of workers.
    LIST_WORKERS = 0x17,
    /// The cluster.
    GET_CLUSTER_STATUS = 0x18,
    /// Entries of the log.
    LIST_LOG = 0x19,
    /// Leadership to hand over.
    TRANSFER_LEADERSHIP = 0x1a,
    /// A page of queues.
    LIST_QUEUES = 0x1b,
    /// The rules of a queue to change.
    CHANGE_QUEUE = 0x1c,
    /// Jobs that failed or were cancelled, to be tried again.
    RETRY_JOBS = 0x1d,
    /// Jobs that ended, to be forgotten.
    PURGE_JOBS = 0x1e,
    /// What changed, from a position on.
    WATCH = 0x1f,

    /// An incarnation of a worker.
    REGISTER_WORKER = 0x20,
    /// A worker lives.
    HEARTBEAT = 0x21,
    /// A worker asks for jobs.
    RESERVE = 0x22,
    /// One attempt ended.
    UPDATE_JOB_STATUS = 0x23,
    /// Many attempts ended.
    BATCH_UPDATE_JOB_STATUS = 0x24,
    /// Jobs given back.
    RELEASE_JOBS = 0x25,

    /// A batch that is complete.
    CLOSE_BATCH = 0x26,
    /// A running attempt adds time to its timeout.
    EXTEND_ATTEMPT = 0x27,

    /// A cron to add.
    ADD_CRON = 0x30,
    /// A cron to pause, resume, remove, or to submit the job of.
    CHANGE_CRON = 0x31,
    /// A page of crons, or one.
    LIST_CRONS = 0x32,
    /// A worker to be given no more jobs, or some again.
    CHANGE_WORKER = 0x33,
    /// A job says how far it is.
    REPORT_PROGRESS = 0x34,

    /// One job to explain.
    WHY_JOB = 0x35,
    /// What a job prints.
    READ_OUTPUT = 0x36,

    /// The cluster's level to be held, or let go.
    HOLD_LEVEL = 0x37,

    /// The keys of the cluster to be changed.
    CHANGE_KEYS = 0x38,
    /// Its tokens, without their secrets.
    LIST_TOKENS = 0x39,

    /// A node to join the cluster, or to be removed.
    CHANGE_MEMBERS = 0x3a,
    /// Asks for the limits of the cluster.
    GET_LIMITS = 0x3b,
    /// Changes limits of the cluster.
    CHANGE_LIMITS = 0x3c,

    /// Raft: pre-vote.
    PRE_VOTE = 0x40,
    /// Raft: its answer.
    PRE_VOTE_REPLY = 0x41,
    /// Raft: vote.
    VOTE = 0x42,
    /// Raft: its answer.
    VOTE_REPLY = 0x43,
    /// Raft: entries, a heartbeat or a probe.
    APPEND_ENTRIES = 0x44,
    /// Raft: its answer.
    APPEND_REPLY = 0x45,
    /// Raft: a snapshot will follow on the bulk lane.
    INSTALL_SNAPSHOT = 0x46,
    /// Raft: campaign at once.
    TIMEOUT_NOW = 0x47,
    /// Raft: which index may I read at?
    READ_INDEX = 0x48,
    /// Raft: its answer.
    READ_INDEX_REPLY = 0x49,

    /// Bulk: a snapshot offered.
    OFFER = 0x50,
    /// Bulk: send.
    ACCEPT = 0x51,
    /// Bulk: do not.
    DECLINE = 0x52,
    /// Bulk: bytes.
    CHUNK = 0x53,
    /// Bulk: bytes have arrived.
    WINDOW = 0x54,
    /// Bulk: the snapshot is whole and durable.
    DONE = 0x55,
    /// Repair: a request for the payload of a job.
    FETCH_PAYLOAD = 0x56,
    /// Repair: the payload, or that there is no copy.
    PAYLOAD = 0x57,
    /// Repair: whether the sender has damaged data.
    DAMAGE = 0x58,

    /// No. The other answers carry the request's number with the highest bit set.
    REFUSED = 0x80,
    /// Answers [`PING`].
    PONG = 0x90,
    /// Answers [`SUBMIT_JOB`].
    SUBMITTED = 0x91,
    /// Answers [`SUBMIT_BATCH`].
    SUBMITTED_BATCH = 0x92,
    /// Answers [`GET_JOB`].
    JOB = 0x93,
    /// Answers [`LIST_JOBS`].
    JOBS = 0x94,
    /// Answers [`WAIT_JOBS`].
    WAITED = 0x95,
    /// Answers [`CANCEL_JOBS`].
    CANCELLED = 0x96,
    /// Answers [`LIST_WORKERS`].
    WORKERS = 0x97,
    /// Answers [`GET_CLUSTER_STATUS`].
    CLUSTER_STATUS = 0x98,
    /// Answers [`LIST_LOG`].
    LOG = 0x99,
    /// Answers [`TRANSFER_LEADERSHIP`].
    TRANSFERRED = 0x9a,
    /// Answers [`LIST_QUEUES`].
    QUEUES = 0x9b,
    /// Answers [`CHANGE_QUEUE`].
    QUEUE_CHANGED = 0x9c,
    /// Answers [`RETRY_JOBS`].
    RETRIED = 0x9d,
    /// Answers [`PURGE_JOBS`].
    PURGED = 0x9e,
    /// Answers [`WATCH`].
    WATCHED = 0x9f,
    /// Answers [`REGISTER_WORKER`].
    REGISTERED = 0xa0,
    /// Answers [`HEARTBEAT`].
    HEARTBEAT_ACK = 0xa1,
    /// Answers [`RESERVE`].
    RESERVED = 0xa2,
    /// Answers [`UPDATE_JOB_STATUS`] and, as the one exception to the rule of the highest bit,
    /// [`BATCH_UPDATE_JOB_STATUS`].
    UPDATED = 0xa3,
    /// Answers [`RELEASE_JOBS`].
    RELEASED = 0xa5,
    /// Answers [`CLOSE_BATCH`].
    BATCH_CLOSED = 0xa6,
    /// Answers [`ADD_CRON`].
    CRON_ADDED = 0xb0,
    /// Answers [`CHANGE_CRON`].
    CRON_CHANGED = 0xb1,
    /// Answers [`LIST_CRONS`].
    CRONS = 0xb2,
    /// Answers [`CHANGE_WORKER`].
    WORKER_CHANGED = 0xb3,
    /// Answers [`REPORT_PROGRESS`] and [`EXTEND_ATTEMPT`].
    PROGRESS_NOTED = 0xb4,
    /// Answers [`WHY_JOB`].
    EXPLAINED = 0xb5,
    /// Answers [`READ_OUTPUT`].
    OUTPUT = 0xb6,
    /// Answers [`HOLD_LEVEL`].
    LEVEL_HELD = 0xb7,
    /// Answers [`CHANGE_KEYS`].
    KEYS_CHANGED = 0xb8,
    /// Answers [`LIST_TOKENS`].
    TOKENS = 0xb9,
    /// Answers [`CHANGE_MEMBERS`].
    MEMBERS_CHANGED = 0xba,
    /// Answers [`GET_LIMITS`] and [`CHANGE_LIMITS`].
    LIMITS = 0xbb,
}

/// The highest bit of an answer's kind.
pub const REPLY_BIT: u8 = 0x80;

/// The names by number: each frame that comes asks for one.
static NAMES: [Option<&str>; 256] = names();

#[expect(
    clippy::indexing_slicing,
    reason = "the compiler works it out, and every kind has its place"
)]
const fn names() -> [Option<&'static str>; 256] {
    let mut names = [None; 256];
    let mut at = 0;
    while at < ALL.len() {
        names[ALL[at].0 as usize] = Some(ALL[at].1);
        at += 1;
    }
    names
}

/// Tells whether frames of this kind are requests: a client or a worker sends them, and each gets
/// exactly one answer.
#[must_use]
pub fn is_request(kind: u8) -> bool {
    matches!(kind, PING..=WATCH | REGISTER_WORKER..=EXTEND_ATTEMPT | ADD_CRON..=CHANGE_LIMITS)
}

/// Tells whether frames of this kind travel on the Raft lane.
#[must_use]
pub fn is_peer(kind: u8) -> bool {
    matches!(kind, PRE_VOTE..=READ_INDEX_REPLY)
}

/// Tells whether frames of this kind travel on the bulk lane.
#[must_use]
pub fn is_bulk(kind: u8) -> bool {
    matches!(kind, OFFER..=DONE)
}

/// Returns whether frames of this kind belong to the repair of damaged data.
#[must_use]
pub fn is_repair(kind: u8) -> bool {
    matches!(kind, FETCH_PAYLOAD..=DAMAGE)
}

/// Tells whether frames of this kind answer a request.
#[must_use]
pub fn is_reply(kind: u8) -> bool {
    kind & REPLY_BIT != 0 && name(kind).is_some()
}

/// Returns the name of a kind, if it has one in this version.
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
    fn kinds_belong_to_one_family_each() {
        for (kind, name) in ALL {
            let families = [
                is_request(kind),
                is_peer(kind),
                is_bulk(kind),
                is_repair(kind),
                is_reply(kind),
                kind <= NODES,
            ];
            assert_eq!(families.iter().filter(|is| **is).count(), 1, "{name}");
        }
        assert!(!is_request(0x28) && !is_request(0x3f) && !is_peer(0x4a) && !is_bulk(0x56));
    }

    #[test]
    fn replies_carry_their_requests_number() {
        let shares_a_reply = [BATCH_UPDATE_JOB_STATUS, EXTEND_ATTEMPT, CHANGE_LIMITS];
        for (kind, name) in ALL {
            if is_request(kind) && !shares_a_reply.contains(&kind) {
                assert!(is_reply(kind | REPLY_BIT), "{name}");
            }
        }
    }
}
