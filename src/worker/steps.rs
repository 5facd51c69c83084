//! Lets a stopping worker end a script between its steps.
//!
//! A stopping worker listens on an abstract socket for each attempt. Before new work, `raftq step`
//! and `raftq cursor` try that socket, and wait if it exists. Once all of an attempt's processes
//! wait like that, or for their children, the worker interrupts the attempt. Other processes, such
//! as `tee` or a parallel cursor loop, delay that only for a few seconds after the last step.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ffi::CStr;
use std::io;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, SocketAddr};
use std::time::Duration;

use async_std::os::unix::net::{UnixListener, UnixStream};
use rustix::net::sockopt::socket_peercred;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use rustix::process::{Pid, getppid};

use crate::client::clock;
use crate::tasks;
use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::proc::{self, ENV_GUARD};

/// The process name of `raftq step` while its command runs or its result is being saved. It
/// must not contain `raftq`, or `pkill -HUP raftq` would end the step.
pub(crate) const RUNNING_NAME: &CStr = c"running-step";

/// Interval between two scans of an attempt's processes.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// An attempt is interrupted after this many scans in a row, because a shell has no running child
/// for a moment between two commands.
const IDLE_SCANS: u32 = 2;

/// The number of scans, about 5 s, for which processes other than steps delay an interruption.
const STEPLESS_SCANS: u32 = 50;

/// Maximum number of processes in a scan, and of ancestors.
const PROCESSES_MAX: usize = 4096;

/// Maximum number of waiting steps of one attempt. With more, it runs until the grace period ends.
const WAITING_MAX: usize = 256;

fn socket_name(guard: &str, fence: Fence) -> String {
    format!("raftq-stop-{guard}-{fence}")
}

/// Connects to the worker of this process, if that worker is stopping. The worker closes the
/// connection at once if it has already signalled the attempt.
pub(crate) fn stopping_worker(fence: Fence) -> Option<net::UnixStream> {
    let name = socket_name(&std::env::var(ENV_GUARD).ok()?, fence);
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None).ok()?;
    connect(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes()).ok()?).ok()?;
    // Any user could have bound the name.
    let listener = socket_peercred(&socket).ok()?.pid;
    let parent = |pid: &Pid| Pid::from_raw(proc::stat(*pid)?.parent);
    std::iter::successors(getppid(), parent).take(PROCESSES_MAX).find(|pid| *pid == listener)?;
    let stream = net::UnixStream::from(socket);
    stream.set_nonblocking(false).ok().map(|()| stream)
}

/// Returns whether `raftq step` is at work in any of these process trees.
pub(super) fn is_running(roots: &[Pid]) -> bool {
    live_processes(roots.to_vec()).iter().any(|(pid, _)| is_running_step(*pid))
}

fn is_running_step(pid: Pid) -> bool {
    proc::name_of(pid).as_bytes() == RUNNING_NAME.to_bytes()
}

/// Returns the live processes of these trees, each with whether it has a live child.
fn live_processes(mut open: Vec<Pid>) -> Vec<(Pid, bool)> {
    let is_live = |pid: &Pid| proc::stat(*pid).is_some_and(|stat| !stat.zombie);
    let mut found = Vec::new();
    open.retain(is_live);
    while let Some(pid) = open.pop().filter(|_| found.len() < PROCESSES_MAX) {
        let before = open.len();
        open.extend(proc::children_of(pid).into_iter().filter(is_live));
        found.push((pid, open.len() > before));
    }
    found
}

/// The worker's socket for one attempt.
pub(super) struct StopListener {
    listener: UnixListener,
    /// The guard's pid and name.
    guard: (Pid, String),
    fence: Fence,
    /// The connections of the waiting processes, by pid.
    waiting: BTreeMap<i32, UnixStream>,
}

impl StopListener {
    pub(super) fn bind(guard: (Pid, String), fence: Fence) -> io::Result<Self> {
        let address = SocketAddr::from_abstract_name(socket_name(&guard.1, fence))?;
        let listener = net::UnixListener::bind_addr(&address)?.into();
        Ok(Self { listener, guard, fence, waiting: BTreeMap::new() })
    }

    /// Waits until the attempt is waiting between steps.
    pub(super) async fn until_idle(&mut self) -> io::Result<()> {
        self.accept().await?;
        let (mut idle_scans, mut stepless_scans) = (0, 0);
        while idle_scans < IDLE_SCANS && stepless_scans < STEPLESS_SCANS {
            let scan_at = Moment::now().after(SCAN_INTERVAL);
            while let Some(accepted) = clock::within(scan_at, self.accept()).await {
                accepted?;
            }
            let (guard, fence) = (self.guard.clone(), self.fence);
            let waiting = self.waiting.keys().copied().collect();
            let found = tasks::spawn_blocking(move || scan(&guard, fence, &waiting)).await;
            (idle_scans, stepless_scans) = match found {
                Activity::Idle => (idle_scans + 1, stepless_scans + 1),
                Activity::Stepless => (0, stepless_scans + 1),
                Activity::Busy => (0, 0),
            };
        }
        Ok(())
    }

    /// Closes all further connections, so that a signal handler in the script can save its work.
    pub(super) async fn dismiss(&self) -> io::Result<Infallible> {
        loop {
            self.listener.accept().await?;
            async_std::task::yield_now().await;
        }
    }

    async fn accept(&mut self) -> io::Result<()> {
        let (stream, _) = self.listener.accept().await?;
        if self.waiting.len() == WAITING_MAX {
            return Err(io::Error::other(format!("more than {WAITING_MAX} steps are waiting")));
        }
        let pid = socket_peercred(stream.as_fd())?.pid.as_raw_pid();
        self.waiting.insert(pid, stream);
        async_std::task::yield_now().await;
        Ok(())
    }
}

/// What the processes of an attempt are doing.
enum Activity {
    /// Each process waits between steps, or for its children.
    Idle,
    /// A process waits between steps and no step is running, but other processes are.
    Stepless,
    Busy,
}

fn scan((guard, name): &(Pid, String), fence: Fence, waiting: &BTreeSet<i32>) -> Activity {
    let mut roots = proc::children_of(*guard);
    roots.retain(|pid| proc::fence_below(*pid, name) == Some(fence));
    let processes = live_processes(roots);
    let is_waiting = |pid: Pid| waiting.contains(&pid.as_raw_pid());
    if processes.len() >= PROCESSES_MAX || !processes.iter().any(|(pid, _)| is_waiting(*pid)) {
        Activity::Busy
    } else if processes.iter().all(|(pid, is_parent)| *is_parent || is_waiting(*pid)) {
        Activity::Idle
    } else if processes.iter().any(|(pid, _)| is_running_step(*pid)) {
        Activity::Busy
    } else {
        Activity::Stepless
    }
}
