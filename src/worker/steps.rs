//! Lets a script's running steps finish before a stopping worker signals it.
//!
//! Once an attempt's `SIGTERM` is due, the worker listens on an abstract socket. Before new work,
//! `raftq step` tries that socket, and waits while it exists. The worker sends the signal when no
//! step is running, and then closes the socket, so that a signal handler can run steps.

use std::collections::BTreeSet;
use std::ffi::CStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt::socket_peercred;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use rustix::process::{Pid, getppid};

use crate::client::clock;
use crate::tasks;
use crate::types::Fence;
use crate::worker::proc::{self, ENV_GUARD};
use crate::worker::supervisor::StepWindow;

/// The process name of `raftq step` while its command runs or its result is being saved. It
/// must not contain `raftq`, or `pkill -HUP raftq` would end the step.
const RUNNING_NAME: &CStr = c"running-step";

/// Interval between two scans of an attempt's processes.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// How long steps keep waiting after the worker has ordered the signal, which the guard sends.
const SIGNAL_TIME: Duration = Duration::from_millis(500);

/// Maximum number of processes in a scan, and of ancestors.
const PROCESSES_MAX: usize = 4096;

fn socket_name(guard: &str, fence: Fence) -> String {
    format!("raftq-stop-{guard}-{fence}")
}

/// Marks this process as a running step. Unless the step is nested, it first waits for the signal
/// of a stopping worker, if that is due.
pub(crate) fn begin(fence: Fence, is_nested: bool) {
    // Without the name, the step gets no more time than other processes.
    let rename = |name| {
        let _is_named = rustix::thread::set_name(name).is_ok();
    };
    // The name comes first, so that the worker finds this step or this step finds the socket.
    rename(RUNNING_NAME);
    if !is_nested && let Some(mut worker) = stopping_worker(fence) {
        rename(c"waiting-step");
        let _was_reset = io::copy(&mut worker, &mut io::sink()).is_err();
        rename(RUNNING_NAME);
    }
}

/// Connects to the worker of this process, if that worker holds back the attempt's steps.
fn stopping_worker(fence: Fence) -> Option<net::UnixStream> {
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
    let mut open = roots.to_vec();
    for _ in 0..PROCESSES_MAX {
        let Some(pid) = open.pop() else { break };
        if proc::name_of(pid).as_bytes() == RUNNING_NAME.to_bytes()
            && proc::stat(pid).is_some_and(|stat| !stat.zombie)
        {
            return true;
        }
        open.extend(proc::children_of(pid));
    }
    false
}

/// Holds back the new steps of these attempts during `window`, and calls `signal` for each attempt
/// once none of its steps is running. `guard` is the guard's pid and name.
pub(super) async fn wait_for_running<F: Future<Output = ()>>(
    guard: (Pid, String),
    window: StepWindow,
    fences: Vec<Fence>,
    signal: impl Fn(Fence) -> F,
) {
    clock::sleep_until(window.start).await;
    let signal_time = SIGNAL_TIME.min(window.end.since(window.start) / 2);
    let mut held: Vec<_> = fences.into_iter().map(|it| (it, listen(&guard.1, it))).collect();
    let mut before = BTreeSet::new();
    while !held.is_empty() {
        let guard = guard.clone();
        let running = tasks::URGENT.run(move || attempts_in_steps(&guard)).await;
        let is_late = window.end <= clock::now();
        // A script that has nothing left to do after its step gets one interval to exit.
        let is_due =
            |fence: &Fence| is_late || !(running.contains(fence) || before.contains(fence));
        let due: Vec<_> = held.extract_if(.., |(fence, _)| is_due(fence)).collect();
        for (fence, listener) in due {
            signal(fence).await;
            tasks::spawn(async move {
                tasks::sleep(signal_time).await;
                drop(listener);
            });
        }
        before = running;
        tasks::sleep(SCAN_INTERVAL).await;
    }
}

/// Binds an attempt's socket. Its connections are never accepted, and are reset when it is closed.
fn listen(guard: &str, fence: Fence) -> Option<net::UnixListener> {
    SocketAddr::from_abstract_name(socket_name(guard, fence))
        .and_then(|address| net::UnixListener::bind_addr(&address))
        .inspect_err(|error| log::warn!("cannot hold back the steps of fence {fence}: {error}"))
        .ok()
}

fn attempts_in_steps((guard, name): &(Pid, String)) -> BTreeSet<Fence> {
    let roots = proc::children_of(*guard).into_iter().filter(|root| is_running(&[*root]));
    roots.filter_map(|root| proc::fence_below(root, name)).collect()
}
