//! Uses shuttle to test thousands of interleavings of the sessions, the Raft thread and the disk
//! threads.
//!
//! The test compiles `src/storage` and `src/net/inbox.rs` unchanged. Their imports of
//! `crossbeam_channel` and `async_std::channel` resolve to `lanes`, in which every call is a
//! scheduling point.

#![expect(clippy::unwrap_used, reason = "a search that meets the unexpected should stop there")]

// The names by which that code imports its channels.
extern crate self as async_std;
extern crate self as crossbeam_channel;

pub(crate) use lanes::{
    Receiver, RecvTimeoutError, Sender, TryRecvError, TrySendError, bounded, channel,
};
pub(crate) use raftq::{jobs, msgpack, queue, raft, replica, seeded_bugs, types};

mod net {
    pub(crate) mod shared {
        pub(crate) use raftq::net::shared as budget;
    }
}

/// Adds a stand-in for a private type, which the inbox only passes on.
mod wire {
    pub(crate) use raftq::wire::*;

    pub(crate) mod peer {
        pub(crate) use raftq::wire::peer::*;

        pub(crate) mod condition {
            pub(crate) type Condition = ();
        }
    }
}

/// Stands in for the private channel, and for the thread pool, which `storage` only declares.
mod tasks {
    pub(crate) mod channel {
        pub(crate) use crate::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded};
    }

    type Start = fn(&str, Box<dyn FnOnce() + Send>) -> std::io::Result<()>;

    pub(crate) struct Pool;

    impl Pool {
        pub(crate) const fn with_spawner(_name: &str, _start: Start) -> Self {
            Self
        }
    }
}

#[path = "../../src/collections.rs"]
mod collections;
mod disk;
#[path = "../../src/net/inbox.rs"]
#[expect(dead_code, unreachable_pub, reason = "only a part of it is called from here")]
mod inbox;
mod lanes;
#[cfg(test)]
#[path = "../../src/mutations.rs"]
mod mutations;
#[path = "../../src/phrases.rs"]
#[expect(dead_code, reason = "only a part of it is used here")]
mod phrases;
mod sessions;
#[path = "../../src/storage/mod.rs"]
#[expect(
    dead_code,
    unreachable_pub,
    unused_qualifications,
    reason = "only a part of it is called from here, and both kinds of channel are the same"
)]
mod storage;
