//! Thread pools for blocking work, which keep working when no new thread can start.
//!
//! Commands share a task limit with their node or worker, and can exhaust it. Such a process
//! therefore reserves threads at startup. A pool adds threads while it can, and otherwise its work
//! waits for the threads that it has.

use std::any::Any;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, thread};

use futures::FutureExt;
use futures::channel::oneshot;

/// Default maximum threads of a pool. Each caller has its own bound on the work that it queues.
const THREADS_MAX: usize = 500;

/// A thread that is not reserved exits after this long without work.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

type AnyValue = Box<dyn Any + Send>;
type Work = Box<dyn FnOnce() -> AnyValue + Send>;
type Task = (Work, oneshot::Sender<thread::Result<AnyValue>>);

/// Starts a thread with this name.
type Start = fn(&str, Box<dyn FnOnce() + Send>) -> io::Result<()>;

pub(crate) struct Pool {
    name: &'static str,
    start: Start,
    threads_max: usize,
    state: Mutex<State>,
    queued: Condvar,
}

struct State {
    tasks: VecDeque<Task>,
    /// Includes the threads that are starting.
    threads: usize,
    busy: usize,
    /// The number of threads that never exit.
    #[cfg(feature = "server")]
    reserved: usize,
    failed_starts: u64,
}

impl Pool {
    pub(crate) const fn new(name: &'static str) -> Self {
        Self::with_spawner(name, |name, serve| {
            thread::Builder::new().name(name.into()).spawn(serve).map(drop)
        })
    }

    /// Creates a pool whose threads are started by `start`.
    pub(crate) const fn with_spawner(name: &'static str, start: Start) -> Self {
        let state = State {
            tasks: VecDeque::new(),
            threads: 0,
            busy: 0,
            #[cfg(feature = "server")]
            reserved: 0,
            failed_starts: 0,
        };
        let state = Mutex::new(state);
        Self { name, start, threads_max: THREADS_MAX, state, queued: Condvar::new() }
    }

    pub(crate) const fn with_threads_max(mut self, threads_max: usize) -> Self {
        self.threads_max = threads_max;
        self
    }

    /// Ensures that the pool has at least `count` threads for the rest of the process.
    #[cfg(feature = "server")]
    pub(crate) fn reserve_threads(&'static self, count: usize) -> io::Result<()> {
        let mut state = self.lock();
        while state.reserved < count {
            (self.start)(self.name, Box::new(move || self.run_task_loop(true))).map_err(
                |error| io::Error::new(error.kind(), format!("cannot start a thread: {error}")),
            )?;
            state.reserved += 1;
            state.threads += 1;
        }
        Ok(())
    }

    /// Starts `work` on a thread of the pool. If the pool has no thread and cannot start one, the
    /// caller does the work.
    pub(crate) fn spawn<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BlockingTask<T> {
        let (sender, result) = oneshot::channel();
        let work: Work = Box::new(move || Box::new(work()));
        self.enqueue((work, sender));
        BlockingTask { result, output: PhantomData }
    }

    fn enqueue(&'static self, task: Task) {
        let mut state = self.lock();
        state.tasks.push_back(task);
        let grows = state.threads < self.threads_max.min(state.busy + state.tasks.len());
        state.threads += usize::from(grows);
        drop(state);
        self.queued.notify_one();
        if grows
            && let Err(error) = (self.start)(self.name, Box::new(move || self.run_task_loop(false)))
        {
            self.handle_thread_start_failure(&error);
        }
    }

    fn handle_thread_start_failure(&self, error: &io::Error) {
        let mut state = self.lock();
        state.threads -= 1;
        state.failed_starts += 1;
        let (threads, failed_starts) = (state.threads, state.failed_starts);
        let stranded =
            if threads == 0 { std::mem::take(&mut state.tasks) } else { VecDeque::new() };
        drop(state);
        if failed_starts.is_power_of_two() {
            log::warn!(
                "cannot start another `{}` thread: {error}; continuing with {threads}. A job may \
                 have exhausted the task limit (TasksMax, pids.max or ulimit -u)",
                self.name
            );
        }
        stranded.into_iter().for_each(|task| run_task(task, || ()));
    }

    fn run_task_loop(&self, is_reserved: bool) {
        while let Some(task) = self.next_task(is_reserved) {
            run_task(task, || self.lock().busy -= 1);
        }
    }

    /// Waits for a task. Returns `None` if the thread must exit.
    fn next_task(&self, is_reserved: bool) -> Option<Task> {
        let is_idle = |state: &mut State| state.tasks.is_empty();
        let mut state = if is_reserved {
            self.queued.wait_while(self.lock(), is_idle).unwrap_or_else(PoisonError::into_inner)
        } else {
            let waited = self.queued.wait_timeout_while(self.lock(), IDLE_TIMEOUT, is_idle);
            waited.unwrap_or_else(PoisonError::into_inner).0
        };
        let task = state.tasks.pop_front();
        match task {
            Some(_) => state.busy += 1,
            None => state.threads -= 1,
        }
        task
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Calls `finished` before the caller sees the result, so that its next task needs no new thread.
fn run_task((work, sender): Task, finished: impl FnOnce()) {
    let result = catch_unwind(AssertUnwindSafe(work));
    finished();
    let _handle_was_dropped = sender.send(result).is_err();
}

/// A handle to work in a [`Pool`]. Dropping it does not cancel the work. If the work panics, so
/// does the task that awaits the handle.
#[derive(Debug)]
pub(crate) struct BlockingTask<T> {
    result: oneshot::Receiver<thread::Result<AnyValue>>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.result.poll_unpin(cx).map(|result| match result.expect("a pool performs every task") {
            Ok(value) => *value.downcast().expect("the work returns a `T`"),
            Err(panic) => resume_unwind(panic),
        })
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Barrier};

    use futures::future::join_all;

    use super::*;
    use crate::tasks::block_on;

    #[test]
    fn reserved_thread_does_all_work_when_no_other_can_start() {
        static STARTS: AtomicUsize = AtomicUsize::new(0);
        static POOL: Pool =
            Pool::with_spawner("only", |name, serve| match STARTS.fetch_add(1, Ordering::SeqCst) {
                0 => thread::Builder::new().name(name.into()).spawn(serve).map(drop),
                _ => Err(io::ErrorKind::WouldBlock.into()),
            });
        POOL.reserve_threads(1).unwrap();
        assert!(POOL.reserve_threads(2).is_err());
        let gate = Arc::new(Barrier::new(2));
        let first = POOL.spawn({
            let gate = Arc::clone(&gate);
            move || gate.wait()
        });
        let name = || thread::current().name().map(String::from);
        let queued: Vec<_> = (0..50).map(|_| POOL.spawn(name)).collect();
        gate.wait();
        block_on(first);
        assert_eq!(block_on(join_all(queued)), vec![Some("only".to_owned()); 50]);
        assert_eq!(STARTS.load(Ordering::SeqCst), 52, "one try per task, and no retry");
    }

    #[test]
    fn pool_without_threads_runs_work_on_the_calling_thread() {
        static POOL: Pool =
            Pool::with_spawner("none", |_, _| Err(io::ErrorKind::WouldBlock.into()));
        assert_eq!(block_on(POOL.spawn(|| thread::current().id())), thread::current().id());
    }

    #[test]
    fn slow_work_delays_no_other_work_while_threads_can_start() {
        static POOL: Pool = Pool::new("growing");
        POOL.reserve_threads(1).unwrap();
        let gate = Arc::new(Barrier::new(8));
        let meet = |gate: Arc<Barrier>| POOL.spawn(move || gate.wait().is_leader());
        let leaders = block_on(join_all(vec![gate; 8].into_iter().map(meet)));
        assert_eq!(leaders.into_iter().filter(|is_leader| *is_leader).count(), 1);
    }
}
