//! Runs futures on async-std, and blocking work on thread pools.
//!
//! async-std compiles its whole task machinery again for each type of future or closure. These
//! functions pass it trait objects instead, which costs one or two allocations per task.

#[cfg(feature = "server")]
pub(crate) mod channel;
mod lazy_sleep;
mod pool;

use std::pin::{Pin, pin};

pub(crate) use async_std::task::sleep;
use async_std::task::{self, JoinHandle};
use futures::FutureExt;
use futures::future::BoxFuture;
pub(crate) use lazy_sleep::sleep_lazily;
#[cfg(any(feature = "server", test))]
pub(crate) use pool::BlockingTask;
pub(crate) use pool::Pool;

/// Runs reads of the queue and file operations.
#[cfg(any(feature = "server", test))]
static BLOCKING: Pool = Pool::new("blocking");

/// Runs DNS lookups, which can block for seconds.
pub(crate) static LOOKUPS: Pool = Pool::new("lookups");

/// Kills commands and stops a node, which must not wait for other work.
#[cfg(feature = "server")]
pub(crate) static URGENT: Pool = Pool::new("urgent");

/// Starts the threads with which a node or a worker can do all its blocking work.
#[cfg(feature = "server")]
pub(crate) fn reserve_threads(blocking: usize) -> std::io::Result<()> {
    BLOCKING.reserve_threads(blocking)?;
    LOOKUPS.reserve_threads(1)?;
    URGENT.reserve_threads(1)
}

/// Returns a future that completes once some part of the process has shown that it is working.
#[cfg(feature = "server")]
pub(crate) type Probe = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// Runs a future in the background. Dropping the handle does not cancel it.
pub(crate) fn spawn<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    spawn_boxed(Box::pin(future))
}

/// Like [`spawn`], for a future that is already boxed.
pub(crate) fn spawn_boxed<T: Send + 'static>(future: BoxFuture<'static, T>) -> JoinHandle<T> {
    task::spawn(future)
}

/// Starts `work` on a thread that may block.
#[cfg(any(feature = "server", test))]
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    BLOCKING.spawn(work)
}

/// Runs a future on the calling thread.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut output = None;
    {
        let erased: Pin<&mut dyn Future<Output = ()>> = pin!(future.map(|it| output = Some(it)));
        task::block_on(erased);
    }
    output.expect("the future has completed")
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn blocking_work_returns_its_value() {
        assert_eq!(block_on(spawn_blocking(|| vec!["a", "b"])), ["a", "b"]);
        let boxed = block_on(spawn_blocking(|| -> Box<dyn Any + Send> { Box::new(7_u8) }));
        assert_eq!(boxed.downcast_ref(), Some(&7_u8));
    }

    #[test]
    fn work_runs_although_its_handle_is_dropped() {
        let (sender, done) = mpsc::channel();
        let other = sender.clone();
        drop(spawn_blocking(move || sender.send(1).unwrap()));
        drop(spawn(async move { other.send(2).unwrap() }));
        let next = || done.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!(next() + next(), 3);
    }

    #[test]
    fn a_panic_in_blocking_work_reaches_the_caller() {
        let task = spawn_blocking::<()>(|| panic!("expected"));
        assert!(catch_unwind(AssertUnwindSafe(|| block_on(task))).is_err());
    }
}
