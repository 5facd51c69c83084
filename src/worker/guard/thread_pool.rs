//! Reuses the threads that run commands. A task never waits for another task to finish.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

/// A thread exits after this long without a task.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

type Task = Box<dyn FnOnce() + Send>;

#[derive(Clone, Default)]
pub(super) struct ThreadPool(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    queued: Condvar,
}

#[derive(Default)]
struct State {
    /// Never longer than `waiting`, so that every task has a thread.
    tasks: VecDeque<Task>,
    /// The number of threads that are waiting for a task.
    waiting: usize,
}

impl ThreadPool {
    /// Runs a task on an idle thread, or on a new thread if none is idle.
    pub(super) fn run(&self, task: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let mut state = self.lock();
        if state.tasks.len() < state.waiting {
            state.tasks.push_back(Box::new(task));
            drop(state);
            self.0.queued.notify_one();
            return Ok(());
        }
        drop(state);
        let pool = self.clone();
        let serve = move || {
            task();
            while let Some(task) = pool.next_task() {
                task();
            }
        };
        thread::Builder::new().name("command".into()).spawn(serve).map(drop)
    }

    /// Waits for a task, for at most [`IDLE_TIMEOUT`].
    fn next_task(&self) -> Option<Task> {
        let mut state = self.lock();
        state.waiting += 1;
        let waited =
            self.0.queued.wait_timeout_while(state, IDLE_TIMEOUT, |it| it.tasks.is_empty());
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.waiting -= 1;
        state.tasks.pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
