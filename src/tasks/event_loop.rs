//! The threads that serve established sessions, Raft links and the command worker.
//!
//! Each thread waits for its own sockets and runs their tasks, so a message costs one wakeup and
//! one read. async-std's reactor hands most events to a second thread, rearms the socket after
//! every event, and then polls on a timer for 10 ms. It still serves handshakes, HTTP, most
//! timeouts and writes to full sockets.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;
use std::time::Duration;

use async_task::{Runnable, Task};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::io::Errno;

use crate::clock;
use crate::tasks::readiness::{Readiness, Socket};
use crate::tasks::timers::Timers;

/// Maximum number of threads. Each needs two descriptors, and all feed one Raft thread.
const LOOPS_MAX: usize = 3;

/// Maximum events per wait. Further events are reported by the next wait.
const EVENTS_MAX: usize = 256;

/// Maximum timeout of one wait. `epoll_wait` cannot express more than 24 days.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The key of the descriptor that interrupts a wait. Sockets have higher keys.
const INTERRUPT_KEY: u64 = 0;

/// Like async-std's executor, the threads are shared by all nodes in the process.
static LOOPS: OnceLock<io::Result<Vec<&'static EventLoop>>> = OnceLock::new();

thread_local! {
    static CURRENT: Cell<Option<&'static EventLoop>> = const { Cell::new(None) };
    /// A pass runs the tasks that were ready after one wait. This counts those that have not run.
    static TASKS_LEFT: Cell<usize> = const { Cell::new(0) };
    /// The distinct wakers to call after the current pass: at most one per node.
    static AFTER_PASS: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug)]
pub(crate) struct EventLoop {
    epoll: OwnedFd,
    interrupt: OwnedFd,
    queue: Mutex<RunQueue>,
    sockets: Mutex<BTreeMap<u64, Arc<Readiness>>>,
    next_key: AtomicU64,
    /// Only the loop's own thread adds timers, so a wait never needs to be shortened.
    pub(super) timers: Timers,
}

#[derive(Debug, Default)]
struct RunQueue {
    /// A task is queued at most once, so the limits on connections and calls bound this queue.
    tasks: VecDeque<Runnable>,
    is_waiting: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl EventLoop {
    /// Returns each loop in turn. The first call starts one thread per two cores, which leaves the
    /// other cores to the Raft thread and the disk.
    pub(crate) fn next() -> io::Result<&'static Self> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let started = LOOPS.get_or_init(|| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            (0..(cores / 2).clamp(1, LOOPS_MAX)).map(|_| Self::start()).collect()
        });
        let loops = started.as_ref().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot start the event loop: {error}"))
        })?;
        let at = NEXT.fetch_add(1, Ordering::Relaxed) % loops.len();
        Ok(loops.get(at).expect("the position is below the length"))
    }

    /// Returns the loop that runs on the calling thread.
    pub(super) fn current() -> Option<&'static Self> {
        CURRENT.get()
    }

    /// Returns whether the calling thread is a loop with more tasks to run in its current pass.
    pub(crate) fn has_more_tasks() -> bool {
        TASKS_LEFT.get() > 0
    }

    /// Calls `waker` once after the current pass. Returns `false` if the caller is not on a loop.
    pub(crate) fn wake_after_pass(waker: &Waker) -> bool {
        if Self::current().is_none() {
            return false;
        }
        AFTER_PASS.with_borrow_mut(|wakers| {
            if !wakers.iter().any(|other| other.will_wake(waker)) {
                wakers.push(waker.clone());
            }
        });
        true
    }

    /// Waits until every task that was cancelled before this call has released its resources.
    pub(crate) async fn flush_all() {
        for event_loop in LOOPS.get().into_iter().flatten().flatten() {
            event_loop.spawn(async {}).await;
        }
    }

    fn start() -> io::Result<&'static Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let interrupt = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        // Every write is a new edge, so the counter is never read.
        let flags = EventFlags::IN | EventFlags::ET;
        epoll::add(&epoll, &interrupt, EventData::new_u64(INTERRUPT_KEY), flags)?;
        let event_loop: &Self = Box::leak(Box::new(Self {
            epoll,
            interrupt,
            queue: Mutex::default(),
            sockets: Mutex::default(),
            next_key: AtomicU64::new(INTERRUPT_KEY + 1),
            timers: Timers::default(),
        }));
        std::thread::Builder::new().name("events".into()).spawn(move || event_loop.run())?;
        Ok(event_loop)
    }

    /// Runs `work` on this loop. Dropping the task cancels it.
    pub(crate) fn spawn<T: Send + 'static>(
        &'static self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let builder = async_task::Builder::new().propagate_panic(true);
        let (runnable, task) = builder.spawn(|()| work, |runnable| self.schedule(runnable));
        runnable.schedule();
        task
    }

    /// Like [`Self::spawn`], for a task that reads `socket`. No other task may read the socket from
    /// now on, even after this task ends.
    pub(crate) fn serve(
        &'static self,
        socket: Socket,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Task<()>> {
        let registration = self.register(socket)?;
        Ok(self.spawn(async move {
            work.await;
            drop(registration);
        }))
    }

    /// After an error, async-std still serves the socket.
    pub(super) fn register(&'static self, socket: Socket) -> io::Result<Registration> {
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        let readiness = Arc::clone(&socket.readiness);
        lock(&self.sockets).insert(key, Arc::clone(&readiness));
        let registration = Registration { event_loop: self, key, socket };
        let flags = EventFlags::IN | EventFlags::PRI | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.epoll, &registration.socket.stream, EventData::new_u64(key), flags)?;
        readiness.notify(true);
        Ok(registration)
    }

    fn schedule(&self, task: Runnable) {
        let mut queue = lock(&self.queue);
        queue.tasks.push_back(task);
        let was_waiting = std::mem::take(&mut queue.is_waiting);
        drop(queue);
        if was_waiting {
            let written = rustix::io::write(&self.interrupt, &1_u64.to_ne_bytes());
            written.expect("an eventfd accepts 2^64 - 2 increments");
        }
    }

    fn until_next_timer(&self) -> Option<Timespec> {
        let left = self.timers.next_deadline()?.saturating_sub(clock::monotonic());
        Some(left.min(WAIT_MAX).try_into().expect("an hour is a valid timeout"))
    }

    /// Alternates between sockets and tasks, so that a busy task cannot starve the others.
    fn run(&'static self) {
        CURRENT.set(Some(self));
        let mut events = Vec::with_capacity(EVENTS_MAX);
        let mut tasks = VecDeque::new();
        loop {
            let is_idle = {
                let mut queue = lock(&self.queue);
                queue.is_waiting = queue.tasks.is_empty();
                queue.is_waiting
            };
            let timeout = if is_idle { self.until_next_timer() } else { Some(Timespec::default()) };
            match epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref()) {
                Ok(_) => {}
                // A stopped process has resumed. Collect its input before overdue timers fire.
                Err(Errno::INTR) => continue,
                Err(error) => unreachable!("epoll_wait rejected valid arguments: {error}"),
            }
            lock(&self.queue).is_waiting = false;
            let sockets = lock(&self.sockets);
            for epoll::Event { flags, data, .. } in events.drain(..) {
                if let Some(readiness) = sockets.get(&data.u64()) {
                    readiness.notify(flags == EventFlags::IN);
                }
            }
            drop(sockets);
            self.timers.fire(clock::monotonic());
            std::mem::swap(&mut tasks, &mut lock(&self.queue).tasks);
            while let Some(task) = tasks.pop_front() {
                TASKS_LEFT.set(tasks.len());
                task.run();
            }
            while let Some(waker) = AFTER_PASS.with_borrow_mut(Vec::pop) {
                // Like a panic in a task, this must not stop the loop's other tasks.
                if catch_unwind(|| waker.wake()).is_err() {
                    log::error!("deferred work panicked on an event loop");
                }
            }
        }
    }
}

/// Keeps a socket open while the loop watches it, so that its descriptor is not reused.
pub(super) struct Registration {
    event_loop: &'static EventLoop,
    key: u64,
    socket: Socket,
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Err(error) = epoll::delete(&self.event_loop.epoll, &self.socket.stream) {
            log::debug!("a socket was not registered: {error}");
        }
        let readiness = lock(&self.event_loop.sockets).remove(&self.key);
        // Dropping a waker may schedule its task, so the lock must be released first.
        drop(readiness);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::sync::mpsc;
    use std::task::Wake;

    use async_std::future::timeout;
    use async_std::task::block_on;
    use futures::AsyncReadExt;
    use socket2::SockRef;

    use super::*;
    use crate::tasks;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn pair() -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        SockRef::from(&listener).set_out_of_band_inline(true).unwrap();
        let far = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        far.set_read_timeout(Some(PATIENCE)).unwrap();
        (async_std::net::TcpStream::from(listener.accept().unwrap().0).into(), far)
    }

    /// Reads one byte, and then the rest. `send` runs on the loop in between, so the loop gets all
    /// of its input as one event.
    fn received(send: fn(&mut TcpStream), count: u64) -> Vec<u8> {
        let (mut near, mut far) = pair();
        far.write_all(b"a").unwrap();
        let (done, result) = async_std::channel::bounded(1);
        let task = EventLoop::next().unwrap().serve(near.clone(), async move {
            near.read(&mut [0; 8]).await.map(drop).unwrap();
            // Let the loop take the event for the first byte.
            async_std::task::yield_now().await;
            send(&mut far);
            let (mut all, mut chunk) = (Vec::new(), [0; 64]);
            while (all.len() as u64) < count {
                match near.read(&mut chunk).await.unwrap() {
                    0 => break,
                    read => all.extend(&chunk[..read]),
                }
            }
            done.send(all).await.unwrap();
        });
        let all = block_on(timeout(PATIENCE, result.recv())).expect("the reader stalled");
        drop(task);
        all.unwrap()
    }

    #[test]
    fn end_of_stream_is_seen_after_a_short_read() {
        let send = |far: &mut TcpStream| {
            far.write_all(b"bc").unwrap();
            far.shutdown(Shutdown::Write).unwrap();
        };
        assert_eq!(received(send, u64::MAX), b"bc");
    }

    #[test]
    fn input_after_an_urgent_byte_is_read() {
        let send = |far: &mut TcpStream| {
            far.set_nodelay(true).unwrap();
            far.write_all(b"b").unwrap();
            SockRef::from(&*far).send_out_of_band(b"c").unwrap();
            far.write_all(b"d").unwrap();
        };
        assert_eq!(received(send, 3), b"bcd");
    }

    #[test]
    fn input_larger_than_the_buffer_is_read() {
        assert_eq!(received(|far| far.write_all(&[7; 640]).unwrap(), 640), [7; 640]);
    }

    #[test]
    fn sleep_ends_on_time_beside_an_endless_sleep() {
        let (event_loop, pause) = (EventLoop::start().unwrap(), Duration::from_millis(20));
        let endless = event_loop.spawn(tasks::sleep(Duration::MAX));
        for _ in 0..2 {
            let started = clock::monotonic();
            block_on(timeout(PATIENCE, event_loop.spawn(tasks::sleep(pause)))).unwrap();
            assert!(clock::monotonic() - started >= pause);
        }
        assert!(!endless.is_finished());
        assert_eq!(event_loop.timers.next_deadline(), Some(Duration::MAX));
    }

    #[test]
    fn reader_that_is_spawned_on_a_loop_stays_there() {
        let (event_loop, (mut near, mut far)) = (EventLoop::start().unwrap(), pair());
        let (done, result) = async_std::channel::bounded(1);
        let spawner = async move {
            tasks::spawn_reader(near.clone(), async move {
                near.read_exact(&mut [0]).await.unwrap();
                done.send(EventLoop::current().map(|it| lock(&it.sockets).len())).await.unwrap();
            });
        };
        block_on(event_loop.spawn(spawner));
        far.write_all(b"a").unwrap();
        assert_eq!(block_on(timeout(PATIENCE, result.recv())), Ok(Ok(Some(1))));
        assert_eq!(far.read(&mut [0]).unwrap(), 0, "the socket closes with its task");
    }

    #[test]
    fn deferred_waker_is_called_once_after_all_ready_tasks() {
        struct Recorder(mpsc::Sender<&'static str>);
        impl Wake for Recorder {
            fn wake(self: Arc<Self>) {
                self.0.send("woken").unwrap();
            }
        }
        let (event_loop, (record, recorded)) = (EventLoop::start().unwrap(), mpsc::channel());
        let waker = Waker::from(Arc::new(Recorder(record.clone())));
        assert!(!EventLoop::wake_after_pass(&waker), "this thread has no loop");
        block_on(event_loop.spawn(async move {
            for _ in 0..3 {
                let (waker, record) = (waker.clone(), record.clone());
                tasks::spawn_nearby(async move {
                    assert!(EventLoop::wake_after_pass(&waker));
                    record.send(if EventLoop::has_more_tasks() { "more" } else { "last" }).unwrap();
                });
            }
        }));
        let all: Vec<_> = std::iter::from_fn(|| recorded.recv_timeout(PATIENCE).ok()).collect();
        assert_eq!(all, ["more", "more", "last", "woken"]);
    }

    #[test]
    fn dropping_a_task_closes_its_socket() {
        let (mut near, mut far) = pair();
        let reading = near.clone();
        let task = EventLoop::next().unwrap().serve(reading, async move {
            near.read_exact(&mut [0]).await.unwrap();
        });
        drop(task);
        assert_eq!(far.read(&mut [0]).unwrap(), 0);
    }
}
