//! Records the order of a command's writes to stdout and stderr.
//!
//! inotify(7) reports writes to watched pipes in order. inotify merges consecutive writes to one
//! pipe into one event. This module calls that event a turn. All commands share one inotify
//! instance, because the number of instances per user is limited. Without inotify the order is
//! unknown, but no output is lost.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::jobs::output_layout::Stream;

/// Maximum number of events per read, and of turns per command. The limit equals the kernel's
/// default queue size. Further turns are not recorded.
const TURNS_MAX: usize = 16 << 10;

const READ_BYTES: usize = 4 << 10;

static JOURNAL: Mutex<InotifyState> =
    Mutex::new(InotifyState { inotify: None, watches: BTreeMap::new(), turns: BTreeMap::new() });

/// One command's watches on stdout and stderr. Creating the watches can fail.
pub(in crate::worker) struct StreamOrder(Option<(i32, i32)>);

/// The shared inotify state. A command is identified by its stdout watch.
struct InotifyState {
    inotify: Option<OwnedFd>,
    /// The command of each watch.
    watches: BTreeMap<i32, i32>,
    turns: BTreeMap<i32, Vec<Stream>>,
}

impl StreamOrder {
    pub(in crate::worker) fn watch(stdout: BorrowedFd<'_>, stderr: BorrowedFd<'_>) -> Self {
        let mut journal = lock_inotify_state();
        match [stdout, stderr].map(|pipe| journal.add_watch(pipe)) {
            [Some(out), Some(err)] => {
                journal.watches.extend([(out, out), (err, out)]);
                Self(Some((out, err)))
            }
            some => {
                log::debug!(
                    "no inotify watch is available: stdout and stderr are stored in read order"
                );
                some.into_iter().flatten().for_each(|watch| journal.remove_watch(watch));
                Self(None)
            }
        }
    }

    /// Returns the turns since the last call.
    pub(in crate::worker) fn take_write_order(&self) -> Vec<Stream> {
        let mut journal = lock_inotify_state();
        journal.read_events();
        self.0.and_then(|(command, _)| journal.turns.remove(&command)).unwrap_or_default()
    }
}

impl Drop for StreamOrder {
    fn drop(&mut self) {
        if let Some((out, err)) = self.0 {
            let mut journal = lock_inotify_state();
            journal.remove_watch(out);
            journal.remove_watch(err);
            // Removing a watch also queues an event. Drain the queue, because commands without
            // output would otherwise fill it.
            journal.read_events();
        }
    }
}

impl InotifyState {
    fn add_watch(&mut self, pipe: BorrowedFd<'_>) -> Option<i32> {
        if self.inotify.is_none() {
            self.inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        }
        let path = format!("/proc/self/fd/{}", pipe.as_raw_fd());
        inotify::add_watch(self.inotify.as_ref()?, path, WatchFlags::MODIFY).ok()
    }

    fn remove_watch(&mut self, watch: i32) {
        self.watches.remove(&watch);
        self.turns.remove(&watch);
        if let Some(Err(error)) = self.inotify.as_ref().map(|it| inotify::remove_watch(it, watch)) {
            log::debug!("a watch was already removed with its pipe: {error}");
        }
    }

    fn read_events(&mut self) {
        let Some(inotify) = &self.inotify else { return };
        let mut buffer = [MaybeUninit::uninit(); READ_BYTES];
        let mut events = inotify::Reader::new(inotify, &mut buffer);
        for _ in 0..TURNS_MAX {
            let Ok(event) = events.next() else { return };
            let is_write = event.events().contains(inotify::ReadFlags::MODIFY);
            let Some(command) = self.watches.get(&event.wd()).filter(|_| is_write) else {
                continue;
            };
            let stream = if event.wd() == *command { Stream::Stdout } else { Stream::Stderr };
            let turns = self.turns.entry(*command).or_default();
            if turns.last() != Some(&stream) && turns.len() < TURNS_MAX {
                turns.push(stream);
            }
        }
    }
}

fn lock_inotify_state() -> MutexGuard<'static, InotifyState> {
    JOURNAL.lock().unwrap_or_else(PoisonError::into_inner)
}
