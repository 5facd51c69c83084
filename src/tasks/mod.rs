//! Runs futures and blocking work on async-std.
//!
//! async-std compiles its whole task machinery again for each type of future or closure. These
//! functions pass it trait objects instead, which costs one or two allocations per task.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

pub(crate) use async_std::task::sleep;
use async_std::task::{self, JoinHandle};
use futures::FutureExt;
use futures::future::BoxFuture;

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

/// Starts `work` immediately on a thread that may block.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    let work: Box<dyn FnOnce() -> AnyValue + Send> = Box::new(move || Box::new(work()));
    BlockingTask { handle: task::spawn_blocking(work), output: PhantomData }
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

type AnyValue = Box<dyn Any + Send>;

/// A handle to the work of [`spawn_blocking`]. Dropping it does not cancel the work. If the work
/// panics, so does the task that awaits the handle.
#[derive(Debug)]
pub(crate) struct BlockingTask<T> {
    handle: JoinHandle<AnyValue>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.handle.poll_unpin(cx).map(|value| *value.downcast().expect("the work returns a `T`"))
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn blocking_work_returns_its_value() {
        assert_eq!(block_on(spawn_blocking(|| vec!["a", "b"])), ["a", "b"]);
        let boxed = block_on(spawn_blocking(|| -> AnyValue { Box::new(7_u8) }));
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
