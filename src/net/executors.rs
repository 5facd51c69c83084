//! Separate threads for network tasks that may compute for long between two `await`s.
//!
//! Raft links, sessions and the built-in worker share async-std's executor, which has a single
//! thread on a small host. A slow task there would cause elections and expire leases. async-std
//! still drives the sockets and timers of the tasks that run here.

use std::convert::identity;
use std::sync::LazyLock;
use std::{io, thread};

use async_std::channel::{self, Sender};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};

use crate::tasks;

/// Maximum tasks that no thread has started yet. Further callers wait to enqueue. The connection
/// limit bounds the started tasks.
const WAITING_MAX: usize = 1024;

/// Runs handshakes, which verify certificates and may search `/proc/net/tcp` for the caller's uid.
pub(super) static HANDSHAKES: Executor = Executor(LazyLock::new(|| start_threads("handshakes", 1)));

/// Serves HTTP and text connections, which render pages, JSON and tables.
pub(super) static HTTP: Executor = Executor(LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    start_threads("http", (cores / 2).max(1))
}));

type Queue = Sender<BoxFuture<'static, ()>>;

/// Like async-std's executor, these threads are shared by all nodes in the process.
pub(super) struct Executor(LazyLock<io::Result<Queue>>);

impl Executor {
    /// Runs `task` on one of the threads. Dropping the future cancels the task, and a panic in the
    /// task reaches the caller.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        task: BoxFuture<'static, T>,
    ) -> io::Result<T> {
        let (task, result) = task.remote_handle();
        let sent = self.task_queue()?.send(task.boxed()).await;
        sent.map_err(|_closed| io::Error::other("a network thread has stopped"))?;
        Ok(result.await)
    }

    fn task_queue(&self) -> io::Result<&Queue> {
        let started = self.0.as_ref();
        started.map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))
    }
}

/// Starts all threads now, so that a failure stops the node instead of its first connection.
pub(super) fn start_all() -> io::Result<()> {
    HANDSHAKES.task_queue().and(HTTP.task_queue()).map(drop)
}

/// Completes once both executors have run a task. It never completes if one has stopped.
pub(crate) async fn wait_until_responsive() {
    for executor in [&HANDSHAKES, &HTTP] {
        if executor.run(async {}.boxed()).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn start_threads(name: &str, count: usize) -> io::Result<Queue> {
    let (queue, waiting) = channel::bounded(WAITING_MAX);
    for _ in 0..count {
        let serve = waiting.clone().for_each_concurrent(None, identity::<BoxFuture<'static, ()>>);
        thread::Builder::new().name(name.into()).spawn(|| tasks::block_on(serve))?;
    }
    Ok(queue)
}
