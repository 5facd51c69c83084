"""The worker, which runs handlers in threads."""

from __future__ import annotations

import atexit
import collections
import contextlib
import contextvars
import linecache
import logging
import math
import os
import random
import re
import selectors
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from typing import Any, Callable, Dict, Iterator, List, Mapping, Optional, Sequence, Set, Union

import msgpack

from ._base import (
    BATCH_UPDATE_JOB_STATUS, BEGIN_SECONDS, BRIEF_SECONDS, EAGER_SLOTS_MAX, ECHO_SECONDS, EXIT_SECONDS,
    FAILED_PRECONDITION, FAILURE, Final, HEARTBEAT, HEARTBEAT_SECONDS, HELD_MAX, HURRY_SECONDS, HandlersStuck,
    IDLE_THREAD_SECONDS, KEPT_MAX, KILL_AFTER_MS, LEASE_MS_MIN, LEASE_SECONDS, LEAVE_SECONDS, Map, OK,
    OUTPUT_BYTES_MAX, OVERLAP_SECONDS, PAUSE_FIRST, PAUSE_SOON, PERMISSION_DENIED, REGISTER_WORKER, RELEASE_JOBS,
    REPORTS_MAX, RESERVE, RESERVE_JOBS_MAX, RESERVE_MS, RETRY_AFTERS_MAX, RaftqError, Refused, RetryAfter,
    STUCK_WARNING_SECONDS, TAGS_MAX, TAKEOVER_SECONDS, TRY_SECONDS, TURN_SECONDS, UNAUTHENTICATED, UNAVAILABLE,
    WITHDRAWN_SECONDS, WORKER_PAUSE_MAX, WORKER_QUEUES_MAX, WORKER_SLOTS_MAX, _AHEAD_MAX, _AHEAD_PAUSE_SECONDS,
    _HOLD_SECONDS, _QUICK_SECONDS, _SECTIONS, _STEP_WAIT_SECONDS_MAX, _STREAK_MIN, clock, complain, log)
from ._phrases import _WORKER_STOPPED
from ._frames import (
    Report, _checked_resources, _has_warned, _next_step, _redact, _token, _unstarted_body, _warn, addresses, error_text,
    heartbeat_body, register_body, report_body, reserve_body, update_body)
from ._dial import _targets
from ._client import Client, _detours
from ._heartbeats import ADDRS, Board, NEWS, ORDERS, SOURCE, TIMEOUTS, WORDS, is_open, keep_beating, timeout_body


# --- the worker (§12) -----------------------------------------------------------------------------------------------
END_OF_HEARTBEATS = "\n# --- the worker"
# What Python is told to run, with words for `ps` first: the source is on the board, which is its standard output.
BEAT = ("'heartbeats of raftq worker %s'; import os, sys; sys.path.append(sys.argv[2]); "
        f"exec(os.pread(1, {WORDS - SOURCE}, {SOURCE}).rstrip(bytes(1))); "
        "beat_for(int(sys.argv[1]), int(sys.argv[3]))")

# `Popen` returns once every copy of a pipe is closed. A process that another thread forked meanwhile would keep a copy,
# and the worker could not register until that process exits. The lock is reentrant because gevent's `Popen` forks.
_spawn_lock = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_spawn_lock.acquire, after_in_parent=_spawn_lock.release,
                        after_in_child=_spawn_lock.release)


class Heartbeats:
    """Where a worker's heartbeats come from: a process of its own, or a thread where there can be none."""

    def __init__(self, on_ready: Callable[[], None] = lambda: None) -> None:
        self.worker, self.board = "", Board()
        self._on_ready = on_ready  # called from another thread when `is_ready` may have changed
        self._file: Any = None  # that of the board
        self._process: Optional[subprocess.Popen[bytes]] = None
        self._began = 0.0
        self._needs_process = True  # a thread starts faster, and suffices if nothing holds the interpreter
        self._is_over = threading.Event()

    def begin(self, worker: str) -> None:
        """Starts them, for the worker of this name."""
        self.worker = worker
        if not self._needs_process:
            return self._begin_thread()
        try:
            with _spawn_lock:
                self._begin_process()
        except Exception as error:  # whatever there is not: a worker ran without such a process, too
            self._begin_thread(str(error))

    def _begin_process(self) -> None:
        """Starts the process. The exception says why there can be none."""
        if os.name != "posix":
            raise LookupError("this is not a Unix system")
        is_built_in = getattr(sys, "frozen", False) or "__compiled__" in globals()
        if is_built_in or not re.match(r"\.?(python|pypy)", os.path.basename(sys.executable or ""), re.I):
            raise LookupError("this program embeds Python")  # to start it again would start all of it
        first, *rest = ("".join(linecache.getlines(names.get("__file__") or "", names)) for names in _SECTIONS)
        whole = first + "".join(text[text.find("\n# --- "):] for text in rest)
        source, mark, _ = whole.partition(END_OF_HEARTBEATS)
        if not mark or not re.match(r'(#.*\n|\s*\n)*"""raftq\.py', source):  # or somebody else's lines would run, too
            raise LookupError("the original source of raftq.py is not available")
        if len(source.encode()) >= WORDS - SOURCE:
            raise LookupError("the source of raftq.py is too long for the board")
        if self._file is None:
            in_memory = hasattr(os, "memfd_create")
            self._file = (os.fdopen(os.memfd_create("raftq"), "w+b", 0) if in_memory else
                          tempfile.TemporaryFile(buffering=0))
            self._file.write(bytes(WORDS))  # all the room it will need: a write into memory cannot fail later
            self.board = Board(self._file.fileno())
        os.pwrite(self._file.fileno(), source.encode(), SOURCE)
        self._file.truncate(WORDS)
        self._file.seek(WORDS)  # where its last words go, if it has any
        packages = os.path.dirname(os.path.dirname(os.path.abspath(msgpack.__file__)))
        ready = self._pipe_for_readiness()
        # No signal but SIGKILL and SIGSTOP is for it: Ctrl-C and systemd signal all, and the worker still has to end
        # its jobs. What is blocked here is blocked there from its first moment on.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", BEAT % self.worker, str(os.getpid()), packages, str(ready)],
                stdin=subprocess.PIPE, stdout=self._file, stderr=self._file, pass_fds=[ready])
        finally:
            os.close(ready)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        self._began = clock()

    def _pipe_for_readiness(self) -> int:
        """Returns the write end of a pipe. Once every copy of it is closed, a thread calls `on_ready`."""
        reader, writer = os.pipe()

        def wait() -> None:
            with selectors.DefaultSelector() as selector:  # under gevent, `os.read` would block every thread
                selector.register(reader, selectors.EVENT_READ)
                selector.select()
            os.close(reader)
            self._on_ready()
        try:
            threading.Thread(target=wait, daemon=True).start()
        except RuntimeError:  # the worker also checks `is_ready` every TURN_SECONDS
            os.close(reader)
        return writer

    def _begin_thread(self, why: Optional[str] = None) -> None:
        if why is not None:
            log.warning("worker %s: cannot send heartbeats from a separate process (%s), so a thread sends them: a "
                        "handler that holds the interpreter for %g s loses its job", self.worker, why, LEASE_SECONDS)
        threading.Thread(target=keep_beating, args=(self.board, self._is_over.is_set),
                         kwargs={"on_ready": self._on_ready}, daemon=True).start()

    def is_ready(self) -> bool:
        """Whether they will come once there are orders."""
        return self.board.read(NEWS) is not None

    def watch(self) -> None:
        """Replaces a process that has ended, or that does not begin."""
        process, age = self._process, clock() - self._began
        if process is None or process.poll() is None and (self.is_ready() or age < BEGIN_SECONDS):
            return
        is_begun = process.returncode is not None
        self._end_process()
        words = os.pread(self._file.fileno(), SOURCE, WORDS).decode(errors="replace").strip().rpartition("\n")[2]
        why = f"exit code {process.returncode} {words}".strip() if is_begun else f"no start in {BEGIN_SECONDS:g} s"
        if age < BRIEF_SECONDS:
            self._begin_thread(why)
        else:
            log.warning("worker %s: restarting the heartbeat process: %s", self.worker, why)
            self.begin(self.worker)

    def end(self) -> None:
        """Ends them."""
        self._is_over.set()
        self._end_process()

    def _end_process(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.kill()  # it has nothing to lose
            process.communicate()  # closes the pipe and waits


class Job:
    """One attempt at a job, as its handler sees it: `id`, `queue`, `payload`, `attempt` (from 1 on) and `fence`.
    `meta` is its metadata, `cron` its cron and slot if any, and `keep_output` the bytes of output that it keeps.
    `group` is None if the job has none. `retries` is the job's option; if `retries_left` is 0, a failure is final.
    `at_most_once` says that the job gets no other attempt. `slots` is how many of the worker's slots it has, and
    `resources` has an amount or a list of devices for each resource that it needs.

    The fence is higher than that of every attempt before. Hand it to whatever the job writes to, so that the store can
    refuse a lower one than it has seen: `UPDATE ... SET fence = ? WHERE id = ? AND fence < ?`.
    """

    # These defaults are immutable, and on the class: CPython shares the keys of at most 30 attributes between instances.
    _last_progress: Optional[Map] = None  # for the report to carry
    _thread: Optional[threading.Thread] = None
    _dropped_at = math.inf
    _is_dropped = _is_stack_logged = False
    _is_ahead = False  # whether it was assigned beyond the worker's slots
    _is_withdrawn = False  # whether the cluster is known to have taken it away
    _reason = ""  # why the worker stopped it
    _due = math.inf  # while it waits, when to give it back; while it stops, when to report it anyway
    _log: Callable[[], bytes] = bytes  # the log so far, for a report that precedes the handler's return
    _kill: Callable[[], object] = bool  # ends the handler's process, if it has one, before such a report
    _steps_end = -math.inf  # until when its steps can delay an abort at the end of the grace period
    _has_outcome = False  # whether its task has ended in time, and only waits for steps

    def __init__(self, worker: Worker, sent: Map) -> None:
        self.id: bytes = sent["id"]
        self.queue: str = sent["queue"]
        self.payload: bytes = sent["body"].get("payload", b"")
        self.attempt: int = sent["attempt"]
        self.fence: int = sent["fence"]
        self.group: Optional[str] = sent.get("group")
        self.retries: int = sent.get("retries", 0)
        self.retries_left: int = sent.get("retries_left", 0)
        self._extended_reports: bool = sent.get("extended_reports", False)
        self.meta: Dict[str, str] = sent.get("meta") or {}
        self.cron: Optional[Map] = sent.get("cron")  # `name` and `slot_ms`
        self.keep_output: int = sent.get("keep_output") or OUTPUT_BYTES_MAX
        self.at_most_once: bool = sent.get("at_most_once", False)
        self._has_interruption_limit: bool = sent.get("has_interruption_limit", False)
        self.has_checkpoints: bool = sent.get("has_checkpoints", False)
        # Whether it is a child whose handler has not learned of a cancel, so that its success counts despite one.
        self._is_undisturbed: bool = sent.get("is_child", False)
        self.slots: int = sent.get("slots") or 1
        self.resources: Dict[str, Union[int, List[str]]] = sent.get("resources") or {}
        self._devices = [(name, device) for name, grant in self.resources.items() if isinstance(grant, list)
                         for device in grant] if self.resources else []  # the handler may change `resources`
        # The assignment does not count the delays, but they are the earlier attempts that used no retry.
        delays = self.attempt - 1 - (self.retries - self.retries_left)
        self._can_postpone = delays < RETRY_AFTERS_MAX and not self.at_most_once
        timeout_ms = sent.get("timeout_ms")
        self._worker = worker
        self._timeout = math.inf if timeout_ms is None else timeout_ms / 1000
        self._times_out = clock() + self._timeout
        self._kill_after = (sent.get("setup") or {}).get("kill_after_ms", KILL_AFTER_MS) / 1000
        self._lease_ms: int = sent.get("lease_ms") or LEASE_MS_MIN
        self._incarnation = worker._incarnation
        if sent.get("ahead"):
            self._is_ahead, self._due = True, clock() + _HOLD_SECONDS

    def cancelled(self) -> bool:
        """Whether the result does not count any more: the job's timeout is over, its lease is about to expire, or
        this worker was told to stop and its grace is over. Nobody can end a thread from outside, so a handler that
        takes long should look here now and then, and return. That a client cancelled the job comes within about a second.

        A child job keeps its result despite a cancel, unless this has returned True.
        """
        if self._is_over():
            self._is_undisturbed = False
            return True
        return False

    def _is_over(self) -> bool:
        """Like `cancelled`, for a caller that does not tell the handler."""
        now = clock()
        if not self._is_dropped and self._has_expired(now):
            # For good, even if a heartbeat is answered just now: whoever was told so may return half a result.
            self._is_dropped = self._worker._is_lost = True
        return self._is_dropped or now >= self._times_out

    def _is_stopping(self) -> bool:
        """Whether the grace period is over, so that only a running step can delay the abort. The worker does not
        wait for a job that the requeue could fail."""
        return clock() >= self._worker._stop_at and not self.at_most_once and not self._has_interruption_limit

    def _note_steps(self, is_running: bool) -> None:
        """Notes whether the worker should wait for the attempt's steps. If not, the handler has a moment to return."""
        self._steps_end = math.inf if is_running else clock() + 2 * TURN_SECONDS

    def _keep_outcome(self) -> None:
        """Keeps the timeout and the end of the grace period out of the wait for steps that outlive their task. The wait
        ends after `kill_after`, so before the cluster's own deadline."""
        with self._worker._changed:
            if not self._is_over() and clock() < self._worker._stop_at:
                self._has_outcome = True
                self._times_out = max(self._times_out, clock() + self._kill_after + 1.0)
                self._worker._show_timeouts()

    def _is_overdue(self) -> bool:
        """Whether a cancelled attempt has no time left: it is about to be reported, or its lease is over."""
        if not self._is_over():
            return False
        now, worker = clock(), self._worker
        due = self._due - (WITHDRAWN_SECONDS if self._is_withdrawn else 0.0)
        return (now >= min(due, self._times_out + self._kill_after) - 2 * TURN_SECONDS
                or now - worker._last_contact() >= _stop_seconds(self._lease_ms, 0.0)
                or self._lease_ms <= LEASE_MS_MIN and self._incarnation != worker._incarnation)

    def _timeout_error(self) -> Optional[str]:
        """The job's error, if its timeout has ended the attempt."""
        is_over = not self._reason and clock() >= self._times_out
        return timeout_body(self.id, self.fence, self._timeout)["error"] if is_over else None

    @contextlib.contextmanager
    def _untimed(self) -> Iterator[None]:
        """Restarts the timeout after a preparation. The cluster's own deadline, which is later, stays."""
        def set_end(end: float) -> None:
            with self._worker._changed:
                if self._timeout < math.inf and not self._is_dropped:
                    self._times_out = end
                    self._worker._show_timeouts()
        set_end(math.inf)
        try:
            yield
        finally:
            set_end(clock() + self._timeout)

    def _has_expired(self, now: float) -> bool:
        """Whether the handler has to stop for lack of contact. Takes no lock, and needs no other thread."""
        silence = now - self._worker._last_contact()
        if silence < _stop_seconds(self._lease_ms, self._kill_after):
            return False
        news = self._worker._beats.board.read(NEWS) or {}  # it may have a longer lease that the worker has not read
        return silence >= _stop_seconds(dict(news.get("leases", ())).get(self.fence, 0), self._kill_after)


def _stop_seconds(lease_ms: int, kill_after: float) -> float:
    """How long after the last contact a handler is cancelled (§12). It leaves a margin for clock drift, and time to
    clean up."""
    if lease_ms <= LEASE_MS_MIN:
        return LEASE_SECONDS
    lease = lease_ms / 1000
    return max(LEASE_SECONDS, lease - 0.5 - lease / 100 - min(kill_after, lease / 2))


def _expiry_reason(job: Job) -> str:
    ms = job._lease_ms
    size, unit = next(each for each in ((3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")) if ms % each[0] == 0)
    return f"its lease of {ms // size}{unit} expired"


def _log_timeout(job: Job, error: str) -> None:
    task = job.meta.get("task") or f"queue {job.queue}"
    log.log(logging.WARNING if job.retries_left else logging.ERROR, "%s, job %s, attempt %d: %s", task, job.id.hex(),
            job.attempt, error, exc_info=TimeoutError(f"{task} {error}"),
            extra={"raftq_task": task, "raftq_job": job.id.hex()})


Handler = Callable[[Job], Union[bytes, str, None, Report]]


class _StopSignals:
    """The handlers of SIGTERM and SIGINT while a worker runs in the main thread.

    A forked child gets the previous handlers back. Otherwise it would ignore SIGTERM, which is how `multiprocessing`
    ends its processes.
    """

    installed: Optional[_StopSignals] = None
    _forking = threading.local()  # `mask`: the thread's signal mask before the fork

    def __init__(self, stop: Callable[[], None]) -> None:
        self._stop = stop
        self._first_at: Optional[float] = None
        self._previous: Dict[int, Any] = {}

    def install(self) -> None:
        if threading.current_thread() is threading.main_thread():
            self._previous = {each: signal.getsignal(each) for each in (signal.SIGTERM, signal.SIGINT)}
            _StopSignals.installed = self
            for each in self._previous:
                signal.signal(each, self._on_signal)

    def restore(self) -> None:
        for each, handler in self._previous.items():
            signal.signal(each, signal.SIG_DFL if handler is None else handler)  # None: it was installed by C code
        if _StopSignals.installed is self:
            _StopSignals.installed = None

    def _on_signal(self, *_arguments: object) -> None:
        now = time.monotonic()
        if self._first_at is None:
            self._first_at = now
        elif now - self._first_at < ECHO_SECONDS:
            return
        self._stop()

    @classmethod
    def before_fork(cls) -> None:
        """Blocks the signals, because one that reached the child before its handlers are restored would be lost."""
        if cls.installed:
            cls._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT))

    @classmethod
    def after_fork(cls, is_child: bool) -> None:
        mask = vars(cls._forking).pop("mask", None)
        try:
            if is_child and cls.installed:
                cls.installed.restore()
        finally:
            if mask is not None:
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_StopSignals.before_fork, after_in_parent=lambda: _StopSignals.after_fork(False),
                        after_in_child=lambda: _StopSignals.after_fork(True))


def _exit_forked_child(fault: Optional[BaseException]) -> None:
    """Ends a forked child that left its handler. It has none of the worker's threads, and must not take their lock."""
    code = fault.code if isinstance(fault, SystemExit) else None if fault is None else FAILURE
    try:
        if fault is not None and not isinstance(fault, SystemExit):
            sys.stderr.write(_redact("".join(traceback.format_exception(type(fault), fault, fault.__traceback__))))
        elif not isinstance(code, (int, type(None))):
            print(code, file=sys.stderr)
        sys.stderr.flush()
        sys.stdout.flush()
    finally:
        os._exit(OK if code is None else code & 0xFF if isinstance(code, int) else FAILURE)


def _handler_stack(job: Job) -> str:
    """Describes a handler that outlives its attempt, with its current stack."""
    frame = sys._current_frames().get(job._thread and job._thread.ident or 0)
    stack = "".join(traceback.format_stack(frame)).rstrip() if frame else "  (it has just returned)"
    return (f"the handler of job {job.id.hex()} (queue {job.queue}) is still running {clock() - job._dropped_at:.1f} s "
            f"after its attempt ended:\n{stack}")


def _bound_shutdown(is_stuck: Callable[[], bool], code: int) -> None:
    """Ends the process if stuck handlers block the interpreter's shutdown, which joins the threads of executors."""
    is_shutting_down = threading.Event()

    def watch() -> None:
        is_shutting_down.wait()
        time.sleep(EXIT_SECONDS)
        if is_stuck():
            os._exit(code)
    with contextlib.suppress(RuntimeError):  # no thread can be started
        threading.Thread(target=watch, daemon=True).start()
    try:
        getattr(threading, "_register_atexit")(is_shutting_down.set)  # `atexit` runs only after those joins
    except AttributeError:
        pass
    except RuntimeError:  # the main thread has finished already
        is_shutting_down.set()


def _bound_joins(code: int) -> None:
    """Ends the process if threads that interrupted handlers started block its exit: their jobs run elsewhere by now.
    Functions registered with `atexit` run after the joins, and may take their time."""
    joined = threading.Event()
    atexit.register(joined.set)
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):  # it is missing or closed
            stream.flush()
    _bound_shutdown(lambda: not joined.is_set(), code)


def _random_worker_name() -> str:
    return f"python-{os.urandom(8).hex()}"


def _first_incarnation() -> int:
    return (int(time.time() * 1000) << 20) + random.getrandbits(20)


class _Wakeup:
    """An event for one waiting thread, which `wait` clears. `set` never blocks, so a signal handler can call it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # unlocked while the event is set
        self._lock.acquire()

    def set(self) -> None:
        if self._lock.locked():
            try:
                self._lock.release()
            except RuntimeError:  # another thread set it first
                pass

    def wait(self, timeout: float = -1) -> None:
        self._lock.acquire(True, timeout)


class Worker:
    """Runs the payload jobs of one or more queues in threads, at most `slots` at a time.

    `@worker.task("mail")` registers the handler of a queue: a function that takes a `Job`. Its return value (bytes, str
    or None) is the job's output, which is limited to 16 KiB unless the job sets `keep_output`. Return a `Report` to add
    a log. An exception fails the attempt, and its type, message and notes become the error. Raise `Final` to fail the
    job without a retry, or `RetryAfter` to choose the delay.

    `worker.run()` blocks until SIGTERM, SIGINT or `worker.stop()`. The worker then starts no more jobs, gives running
    handlers `grace` seconds to finish, and cancels the rest. A cancelled handler has its job's `kill_after` to return,
    and the job is requeued without using a retry. A second signal cancels all handlers at once, and waits at most 1 s.

    `name` must be unique among the running workers, and is random by default. A worker survives leader changes and node
    restarts. After 2.5 s without a response to its heartbeats, it cancels the attempts that have the default lease of
    3 s, and registers again. An attempt with a longer lease survives the new registration, and is cancelled only if its
    lease is about to expire. A job can run more than once, but the cluster accepts only one result: see `Job`. A worker
    never starts a job while its handler for an earlier attempt of that job is running.

    `resources={"gpu": ["0", "1"], "mem": "64GiB"}` declares what jobs can request with `need`. Two jobs can share a
    device that is listed twice. A job does not start while a cancelled handler still has its device. Amounts, including
    `mem`, are used only for scheduling: nothing limits what a handler uses.

    The worker has three background threads, and one thread for each running job. A thread is reused if its job has
    completed, but each job starts with empty context variables. A handler is stuck if it keeps running after its
    attempt has ended. While there are as many stuck handlers as slots, the worker starts no job. After `stuck_timeout`
    seconds (None: no limit), it logs their stacks and stops, and `run` raises HandlersStuck, so that the process exits
    with an error and can be restarted.

    A child process sends the heartbeats, so a handler keeps its job while it holds the interpreter lock, as sorting,
    `json.loads`, `re` and many C extensions do. The other handlers are blocked during that time. The child exits with
    the worker, and a worker that is suspended or killed loses its jobs. If the child cannot start, for example in a
    program that embeds Python, the worker logs a warning and sends heartbeats from a thread. `os.wait` also waits for
    this child, so a handler should use `os.waitpid` with a process id.

    After a loss of contact, the worker needs the interpreter lock to register again, so a handler must release it
    within its job's lease. A handler that never does also blocks `stuck_timeout`. If `run` is not in the main thread,
    the program must handle HandlersStuck and exit. A cancelled handler's `Report` keeps its log, but not its result.

    A handler can use `multiprocessing` or `os.fork`. A forked child gets the signal handlers from before `run`, so
    SIGTERM ends it, and its copy of the job sees no cancellation. Children outlive a worker that gets SIGKILL.
    """

    def __init__(self, addrs: Union[str, Sequence[str]], slots: int = 4, tags: Sequence[str] = (),
                 name: Optional[str] = None, grace: float = 10.0, stuck_timeout: Optional[float] = 60.0,
                 resources: Optional[Mapping[str, Union[int, str, Sequence[str]]]] = None) -> None:
        self.addrs = addresses(addrs)
        self._pid, self._default_name = os.getpid(), _random_worker_name()
        self.name = name or self._default_name
        if isinstance(tags, str) and tags:
            raise ValueError(f"tags is a list, not a string: tags=[{tags!r}]")
        self.slots, self.tags, self.grace = slots, list(tags), grace
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", self.name):
            raise ValueError(f"invalid name (expected 1 to 64 of A-Z a-z 0-9 . _ -): {self.name!r}")
        if not 1 <= slots <= WORKER_SLOTS_MAX:
            raise ValueError(f"{slots} slots: expected 1 to {WORKER_SLOTS_MAX}")
        if len(self.tags) > TAGS_MAX:
            raise ValueError(f"{len(self.tags)} tags; at most {TAGS_MAX}")
        if stuck_timeout is not None and not stuck_timeout > 0:
            raise ValueError(f"invalid stuck_timeout {stuck_timeout!r}: expected seconds above 0, or None")
        self.stuck_timeout, self.resources = stuck_timeout, _checked_resources(resources)
        self._stuck_error: Optional[HandlersStuck] = None
        self.finished = self.abandoned = 0  # attempts whose end was recorded; attempts dropped before their end
        self._handlers: Dict[str, Handler] = {}
        self._changed_lock = threading.RLock()  # entering it directly saves two calls for each use
        self._changed = threading.Condition(self._changed_lock)  # guards all below; waited on by the lanes
        self._incarnation = _first_incarnation()
        self._gave_up: Optional[int] = None  # the start before, which dropped what it held
        self._is_registered = self._was_registered = self._is_leaving = self._is_over = self._is_drained = False
        self._maybe_registered = False  # whether this start may be registered, as far as is known
        self._beats = Heartbeats(self._notify)
        self._turn_is_due = _Wakeup()  # wakes `run` before its next regular turn
        self._news: Optional[Map] = None  # the last of the heartbeats that it took note of
        self._contact = -math.inf  # when the last acknowledged heartbeat or registration that it knows of was sent
        self._is_lost = False  # whether a handler was told that its lease is over
        self._secret = b""  # proves to the cluster that a registration comes from the same process
        self._registered_token: Optional[str] = None
        self._due = 0.0  # when to register, or to show itself
        self._failures = self._short_lives = 0
        self._poller: Optional[threading.Thread] = None  # the newest thread that polls for jobs
        self._leader: Optional[str] = None  # the address that `_poller` prefers
        self._new_leader: Optional[str] = None  # the same address, until the next report has been sent there
        self._after = 0  # the highest fence that this incarnation has received
        self._assigned: collections.deque[Job] = collections.deque()  # until a thread and a slot are free
        self._quick: collections.deque[float] = collections.deque(maxlen=_AHEAD_MAX)  # ends since the last slow attempt
        self._round_trip = self._asks_from = 0.0  # of the last report; when it may ask for jobs ahead again
        self._idle: List[_Wakeup] = []  # of the handler threads without a job
        self._has_timeouts = False  # whether it has ever started a job with one
        self._is_waking = False  # whether a handler thread is on its way to `_assigned`
        self._has_reports = _Wakeup()
        self._running: Dict[int, Job] = {}  # by fence
        self._waiting: Dict[int, Job] = {}  # by fence: assigned attempts that cannot start now
        self._stopping: Dict[int, Job] = {}  # by fence: cancelled handlers whose attempt has no report yet
        self._active: Dict[bytes, Job] = {}  # by job id: every handler that has not returned
        self._stuck: Set[Job] = set()  # handlers that go on though their result does not count
        self._reports: List[Map] = []  # bounded, because the leader counts a job as held until its report
        self._confirming: Set[int] = set()  # fences of reports without a result, which `finished` does not count
        self._stops, self._stop_at = 0, float("inf")  # how often it was told to stop; when its grace is over
        self._stopped_at = 0.0  # the last time that it waited for a cancelled handler in order to exit
        self._has_interrupted = False  # whether it cancelled a handler in order to exit
        self._fault: Optional[RaftqError] = None
        self._denied_at: Optional[float] = None  # since when its registrations have been denied

    def task(self, queue: str) -> Callable[[Handler], Handler]:
        """Returns a decorator that registers the handler of a queue."""
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", queue):
            raise ValueError(f"invalid name (expected 1 to 64 of A-Z a-z 0-9 . _ -): {queue!r}")
        if queue in self._handlers:
            raise ValueError(f"the queue {queue!r} has two handlers")

        def register(handler: Handler) -> Handler:
            if self._was_registered:
                log.warning("worker %s is already running, so it takes no jobs of queue %s: add tasks before run()",
                            self.name, queue)
            self._handlers[queue] = handler
            return handler
        return register

    def stop(self) -> None:
        """Starts a graceful shutdown, like SIGTERM, and returns at once. A second call cancels the running handlers."""
        self._stops += 1  # no lock: a signal may come while its thread holds it
        self._turn_is_due.set()

    def _notify(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def run(self) -> None:
        """Runs jobs until the worker is stopped. Raises RaftqError if the cluster rejects the worker, and HandlersStuck
        if stuck handlers block all of its slots."""
        if not 1 <= len(self._handlers) <= WORKER_QUEUES_MAX:
            raise ValueError(f"a worker needs a task for 1 to {WORKER_QUEUES_MAX} queues")
        if self._pid != os.getpid():
            # Forked copies of one worker must not share its identity, or each would run every job.
            self._pid, self._incarnation, self._beats = os.getpid(), _first_incarnation(), Heartbeats(self._notify)
            self.name = _random_worker_name() if self.name == self._default_name else self.name
        self._secret = os.urandom(16)
        log.disabled = False  # `dictConfig` disables the loggers that exist before it
        signals = _StopSignals(self.stop)
        try:
            signals.install()
            self._beats.begin(self.name)
            if os.isatty(2):  # a person is looking; a service has its own log
                complain(f"worker {self.name} starts, for {', '.join(self._handlers)}; Ctrl-C stops it")
            for lane in (self._attend, self._report):
                threading.Thread(target=self._lane, args=(lane,), daemon=True).start()
            while not self._turn():
                self._turn_is_due.wait(self._return_overdue())
            self._leave()
        finally:
            with self._changed:
                self._is_leaving = self._is_over = True
                self._interrupt_all()
                self._changed.notify_all()
                for wakeup in (self._has_reports, *self._idle):
                    wakeup.set()
            self._beats.end()
            signals.restore()
        if self._stuck_error:
            _bound_shutdown(lambda: bool(self._stuck), FAILURE)
            raise self._stuck_error
        if (self._has_interrupted or self._stuck) and threading.current_thread() is threading.main_thread():
            _bound_joins(FAILURE if self._fault else OK)
        if self._fault:
            raise self._fault

    def _turn(self) -> bool:
        """Looks at what is due; whether it is time to leave."""
        self._beats.watch()
        self._check_stuck()
        with self._changed:
            now = clock()
            self._look(now)
            self._check_token()
            is_busy = self._assigned or self._waiting or self._running or self._reports
            if self._is_drained and self._is_registered and not (is_busy or self._stops):
                self._stops = 1  # its users have decided so, and nothing is left to run
            if not self._stops and not self._fault:
                return False
            if self._stop_at == float("inf"):
                self._stop_at, self._due = now + self.grace, 0.0  # the leader hears at once that it takes no more
                self._changed.notify_all()
            if self._stops > 1 or self._fault:
                self._stop_at = min(self._stop_at, now)
                self._interrupt_all()
            elif now >= self._stop_at:
                self._end_grace(now)
            if self._stops > 1:
                for job in self._stopping.values():
                    job._due = min(job._due, now + HURRY_SECONDS)
            if self._running or self._stopping:
                self._stopped_at = now
                return False
            is_open = self._maybe_registered and not self._is_registered  # it may yet be given jobs: not now (§12)
            return now >= self._leave_by() or not (self._reports or is_open and not self._fault)

    def _check_token(self) -> None:
        """Registers again once this process uses a new token file. The heartbeat process may keep a connection with
        the old token, and the cluster accepts no reports under the new one until then."""
        is_changed = self._is_registered and self._registered_token != _token.latest()
        if is_changed and not self._fault and not os.environ.get("RAFTQ_TOKEN"):
            log.warning("worker %s: its token has changed; %s", self.name, self._consequence())
            self._give_up(0.0, None)

    def _leave_by(self) -> float:
        """When a worker that stops gives up on reaching the leader."""
        return max(self._stop_at, self._stopped_at) + (HURRY_SECONDS if self._fault else LEAVE_SECONDS)

    def _check_stuck(self) -> None:
        """Logs handlers that outlive their attempts, and stops the worker once they have blocked it for too long."""
        with self._changed:
            stuck, now = list(self._stuck), clock()
            late = [job for job in stuck if job.fence not in self._stopping]  # the others may still clean up
        overdue = [job for job in late if now - job._dropped_at >= (self.stuck_timeout or math.inf)]
        if len(overdue) >= self.slots and not self._stops:
            self._stuck_error = HandlersStuck(
                f"worker {self.name} stopped: its slots are blocked by handlers that did not return within "
                f"{self.stuck_timeout:g} s after their attempts ended. Give their blocking calls a timeout, or check "
                "job.cancelled()")
            log.error("worker %s is stopping because stuck handlers block all of its slots:\n%s", self.name,
                      "\n".join(map(_handler_stack, overdue)))
            self.stop()
        for job in late:
            if not job._is_stack_logged and now - job._dropped_at >= STUCK_WARNING_SECONDS and not self._stuck_error:
                job._is_stack_logged = True
                blocked = "takes no new jobs" if len(stuck) >= self.slots else "still takes jobs"
                log.warning("worker %s %s; %s", self.name, blocked, _handler_stack(job))

    def _leave(self) -> None:
        """Says that it gives back whatever it holds."""
        with self._changed:
            self._is_leaving = True
            start = self._incarnation if self._is_registered else self._gave_up
        self._beats.end()
        if lost := [update["job"].hex() for update in self._reports if update["fence"] not in self._confirming]:
            log.warning("worker %s stops without having reported %d results, so their jobs may run again: %s", self.name,
                        len(lost), ", ".join(lost[:REPORTS_MAX]))
        if start is None:
            return
        try:
            with self._client() as client:
                if self._is_registered and not self._fault:
                    self._return_unstarted(client, start)
                left = max(HEARTBEAT_SECONDS, self._leave_by() - clock())
                body = {"worker": self.name, "incarnation": start, "leaving": True}
                client.call(RELEASE_JOBS, body, min(left, LEAVE_SECONDS), HEARTBEAT_SECONDS)
        except RaftqError as error:
            log.warning("worker %s could not deregister; its jobs are reassigned after 3 s: %s", self.name, error)

    def _return_unstarted(self, client: Client, incarnation: int) -> None:
        """Reports the at-most-once jobs that it has not started, or not even received. Leaving would fail them."""
        def call(kind: int, body: Map) -> Map:
            return client.call(kind, body, LEASE_SECONDS, HEARTBEAT_SECONDS)
        with self._changed:
            jobs, after = [*self._assigned, *self._waiting.values()], self._after
            updates = [update for update in self._reports if "unstarted" in update]
        try:
            client._leader = self._leader
            call(HEARTBEAT, heartbeat_body(self.name, incarnation, True))  # the leader assigns no more
            while more := call(RESERVE, reserve_body(self.name, incarnation, after, RESERVE_JOBS_MAX, 0))["jobs"]:
                jobs += [Job(self, sent) for sent in more]
                after = jobs[-1].fence
            updates += [_unstarted_body(job.id, job.fence) for job in jobs if job.at_most_once]
            for start in range(0, len(updates), REPORTS_MAX):
                call(BATCH_UPDATE_JOB_STATUS, {"updates": updates[start:start + REPORTS_MAX]})
        except RaftqError as error:
            log.debug("worker %s: %s", self.name, error)

    def _client(self, timeout: float = 15.0) -> Client:
        """A client for one duty. It may be idle while all nodes move, so it also looks where the heartbeats go."""
        client = Client(self.addrs, timeout)
        client._is_timeout_soft = True
        client._more_nodes = lambda: self._beats.board.read(ADDRS) or ()
        return client

    def _lane(self, turn: Callable[[Client], None]) -> None:
        """Does one duty again and again, with connections of its own, so that no other holds it up."""
        with self._client() as client:
            while not self._is_over:
                try:
                    turn(client)
                    if self._stops or self._fault or self._is_drained:  # `run` may have waited for this duty
                        self._turn_is_due.set()
                except Exception:  # an answer that is none, most likely: the duty goes on
                    log.exception("worker %s", self.name)
                    time.sleep(WORKER_PAUSE_MAX)

    def _attend(self, client: Client) -> None:
        """Registers, or shows what its heartbeats are to say, once that is due."""
        with self._changed:
            self._changed.wait_for(lambda: clock() >= self._due or self._is_over, max(0.0, self._due - clock()))
            if self._is_registered and not self._is_leaving:
                self._show_orders(client)
                self._due = clock() + HEARTBEAT_SECONDS
                return
            is_needed = self._maybe_registered or self._running or self._reports
            is_closed = (len(self._stuck) >= self.slots or self._stops > 0) and not is_needed
            if self._is_leaving or self._fault or is_closed or not self._beats.is_ready():
                self._changed.wait(TURN_SECONDS)
                return
            former_maybe, self._maybe_registered = self._maybe_registered, True
            incarnation, gave_up, kept = self._incarnation, self._gave_up, self._kept()
        try:
            body = register_body(self.name, incarnation, self.slots, {"payloads": sorted(self._handlers)}, self.tags,
                                 gave_up, self._secret, kept, self.resources)
            answer = client.call(REGISTER_WORKER, body, LEASE_SECONDS, HEARTBEAT_SECONDS)
            if answer.get("leases") is not True:  # it has ignored the secret, `kept` and the resources
                raise RaftqError("the cluster grants no leases, because its level is too low: finish its upgrade (see "
                                 "`raftq cluster level`)", UNAVAILABLE, "UNAVAILABLE")
        except RaftqError as error:
            with self._changed:
                if incarnation == self._incarnation and not self._is_leaving:
                    self._maybe_registered = former_maybe or error.unknown
                    self._not_answered(error)
            return
        with self._changed:
            if incarnation != self._incarnation:
                return  # it has given up meanwhile
            self._look(clock())  # an attempt whose lease has expired stays lost
            self._withdraw([each["fence"] for each in answer.get("withdrawn", ())])
            if self._failures:
                log.info("worker %s has connected to the cluster", self.name)
            self._contact, self._failures = client.try_began, 0
            self._is_registered = self._was_registered = True
            self._denied_at, self._after, self._registered_token = None, 0, _token.latest()
            self._due = clock() + HEARTBEAT_SECONDS
            if self._running:
                log.info("worker %s registered again; %d running jobs continue", self.name, len(self._running))
            self._show_orders(client)  # before there is a job that could hold the interpreter
            self._start_poller(client._leader)

    def _is_draining(self) -> bool:
        """Whether the leader should assign it no more jobs."""
        return len(self._stuck) >= self.slots or self._stops > 0

    def _kept(self) -> List[Map]:
        """The attempts that a registration keeps: those whose report has not been acknowledged. The cluster ends all
        others."""
        attempts = [(job.id, job.fence) for job in self._running.values()]
        attempts += [(update["job"], update["fence"]) for update in self._reports]
        attempts += [(job.id, job.fence) for job in self._stopping.values()]
        return [{"job": job, "fence": fence} for job, fence in attempts[:KEPT_MAX]]

    def _start_poller(self, leader: Optional[str]) -> None:
        """Polls for jobs at the leader, which learns of an assignment first. The previous poller may be waiting for a
        frozen node, and exits when its call returns."""
        poller = threading.Thread(target=self._reserve, args=(self._incarnation, leader), daemon=True)
        poller.start()
        self._poller, self._leader, self._new_leader = poller, leader, leader

    def _show_orders(self, client: Client) -> None:
        """Shows what its heartbeats are to say from now on."""
        jobs = [*self._running.values(), *self._waiting.values(), *self._assigned]
        if len(jobs) > HELD_MAX:  # it names others each time (§12)
            jobs = random.sample(jobs, HELD_MAX)
        held = [{"job": job.id, "fence": job.fence} for job in jobs]
        detour = _detours.get(client.cluster)
        self._beats.board.show(ORDERS, {
            "detour": detour and (detour.cluster, detour.via),
            "targets": {address: targets for address in client.nodes if (targets := _targets.get(address))},
            "at": clock(), "addrs": client.nodes, "worker": self.name, "incarnation": self._incarnation,
            "draining": self._is_draining(), "held": held})

    def _show_timeouts(self) -> None:
        """Shows when attempts time out, for the case that it is too busy to end them itself."""
        self._beats.board.show(TIMEOUTS, [(job._times_out + job._kill_after, job.id, job.fence, job._timeout)
                                          for job in self._running.values() if job._timeout < float("inf")])

    def _last_contact(self) -> float:
        """When the last acknowledged heartbeat or registration was sent. Every lease counts from then. Takes no lock,
        and needs no thread that has run meanwhile."""
        news = self._beats.board.read(NEWS)
        is_news = news is not None and news["incarnation"] == self._incarnation
        return max(self._contact, news["sent"]) if is_news else self._contact

    def _hear(self) -> None:
        """Takes note of what the last heartbeat was answered."""
        news = self._beats.board.read(NEWS)
        if news is self._news or not self._is_registered or self._is_leaving:
            return
        if news["incarnation"] != self._incarnation:
            return  # it is about a former start
        self._news, self._contact = news, max(self._contact, news["sent"])
        for fence, lease_ms in news.get("leases", ()):
            if job := self._running.get(fence):
                job._lease_ms = max(job._lease_ms, lease_ms)
        if "refused" in news:
            self._not_answered(Refused.from_map(news["refused"]))
            return
        self._short_lives = 0
        self._withdraw(news["withdrawn"])
        self._is_drained = news["is_drained"]
        if news["leader"] not in (None, self._leader):
            with contextlib.suppress(RuntimeError):  # no thread can be started, so the previous poller continues
                self._start_poller(news["leader"])

    def _not_answered(self, error: RaftqError) -> None:
        """Hears that a registration or a heartbeat came to nothing."""
        is_over = isinstance(error, Refused) and error.code == FAILED_PRECONDITION
        # A rejected token may be replaced in a moment, which is worth waiting for while jobs are running.
        is_denied = (error.code == PERMISSION_DENIED and self._was_registered or
                     error.code == UNAUTHENTICATED and bool(self._running))
        self._denied_at = (self._denied_at or clock()) if is_denied else None
        is_taking_over = self._denied_at is not None and clock() - self._denied_at < TAKEOVER_SECONDS
        if is_over and self._was_registered and (error.incarnation or 0) > self._incarnation:
            log.error("worker %s: another worker with this name has started, so this worker is exiting", self.name)
            self._fault = error  # a higher number would take the jobs from it, and so on for ever (§12)
        elif is_over:
            log.warning("worker %s: the cluster has ended this incarnation; %s. Is there another worker with this name?",
                        self.name, self._consequence())
            self._short_lives += 1
            pause = random.random() * min(WORKER_PAUSE_MAX, PAUSE_FIRST * 2 ** min(self._short_lives, 10))
            self._give_up(pause, error.incarnation)
        elif error.is_final() and not is_taking_over:
            self._fault = error
        else:
            if not any(map(_has_warned, self.addrs)):  # else the log already has the cause
                _warn(f"registration of {self.name}", f"worker {self.name} cannot reach the cluster at "
                                                      f"{','.join(self.addrs)}, and keeps trying: {error}")
            self._failures += 1
            pause = min(WORKER_PAUSE_MAX, PAUSE_FIRST * 2 ** min(self._failures, 10))
            self._due = clock() + random.uniform(0.5, 1.0) * pause

    def _look(self, now: float) -> None:
        """First of all: a worker that was frozen must not begin or count anything before it looks at the clock."""
        self._hear()
        if self._is_lost or now >= self._contact + LEASE_SECONDS and now >= self._last_contact() + LEASE_SECONDS:
            self._is_lost = False
            if self._is_registered and not self._is_leaving and not self._fault:
                trouble = (self._news or {}).get("trouble", "it was stopped, or too busy")
                log.warning("worker %s: no heartbeat response for %g s (%s); %s", self.name, LEASE_SECONDS, trouble,
                            self._consequence())
                self._give_up(0.0, None)
            expired = [job for job in self._running.values() if job._is_dropped or job._has_expired(now)]
            for job in expired:
                log.warning("worker %s is stopping job %s: %s", self.name, job.id.hex(), _expiry_reason(job))
            self._interrupt(expired, _expiry_reason)
        # A report releases the job's queue slot, key and dependents, so its handler first gets time to return.
        if self._has_timeouts:
            for job in [job for job in self._running.values() if now >= job._times_out + job._kill_after]:
                self._time_out(job)
        if self._stopping or self._waiting:
            for job in [job for job in self._stopping.values() if now >= job._due]:
                self._report_stop(job, job._log())
            for job in [job for job in self._waiting.values() if now >= job._due]:
                self._give_back(self._waiting.pop(job.fence))

    def _consequence(self) -> str:
        """What `_give_up` is about to do, for the log."""
        has_short_lease = any(job._lease_ms <= LEASE_MS_MIN for job in self._running.values())
        return "it drops its jobs with a lease of 3 s and registers again" if has_short_lease else "it registers again"

    def _give_up(self, pause: float, named: Optional[int]) -> None:
        """Ends this incarnation with its ordinary attempts, and draws a new one, above the one that was named."""
        self._interrupt([job for job in self._running.values() if job._lease_ms <= LEASE_MS_MIN], _expiry_reason)
        for job in (*self._assigned, *self._waiting.values()):
            self._give_back(job)
        self._assigned.clear()
        self._waiting.clear()
        self._gave_up = self._incarnation if self._is_registered else None
        self._is_registered = self._maybe_registered = self._is_drained = False
        self._incarnation = max(self._incarnation, named or 0) + (1 << 20) + random.getrandbits(20)
        self._beats.board.show(ORDERS, None)  # the former start must not be kept alive
        self._news = None
        self._due = clock() + pause
        self._changed.notify_all()

    def _end_grace(self, now: float) -> None:
        """Cancels the handlers, after a short wait for those that were in a step. `kill_after` follows that wait."""
        spared = set()
        for job in self._running.values():
            if job._times_out <= self._stop_at:
                continue
            if job._has_outcome:
                end = job._due = self._stop_at + job._kill_after
            elif not job._is_stopping():
                continue
            elif now >= job._times_out:  # a timeout during the wait has cancelled the handler, which is cleaning up
                end = job._times_out + job._kill_after
            else:
                end = min(job._steps_end, self._stop_at + min(job._kill_after / 2, _STEP_WAIT_SECONDS_MAX))
            if now < end:
                spared.add(job)
        self._interrupt_all(spared)

    def _interrupt_all(self, spared: Optional[Set[Job]] = None) -> None:
        """Cancels every handler, because the worker is about to exit."""
        jobs = [job for job in self._running.values() if job not in (spared or ())]
        self._has_interrupted = self._has_interrupted or bool(self._running)
        self._interrupt(jobs, lambda _job: _WORKER_STOPPED.text)

    def _interrupt(self, jobs: List[Job], reason: Callable[[Job], str]) -> None:
        """Cancels running handlers. Each attempt is reported when its handler returns, or after its `kill_after`."""
        for job in jobs:
            if clock() >= job._times_out + (job._kill_after if job._is_withdrawn else 0.0):  # failed, not given back
                self._time_out(job)
                continue
            self.abandoned += 1
            job._reason = reason(job)
            job._due = min(job._due, clock() + job._kill_after) + (WITHDRAWN_SECONDS if job._is_withdrawn else 0.0)
            self._stopping[job.fence] = self._running.pop(job.fence)
            self._drop(job)
        if jobs:
            self._show_timeouts()

    def _withdraw(self, fences: Sequence[int]) -> None:
        """Stops the attempts that the cluster has cancelled or taken away."""
        for fence in fences:
            if job := self._running.get(fence):
                job._is_withdrawn = True
                self._interrupt([job], lambda _job: "stopped after the attempt was withdrawn")
            elif job := self._waiting.pop(fence, None) or next((it for it in self._assigned if it.fence == fence), None):
                with contextlib.suppress(ValueError):
                    self._assigned.remove(job)
                self._give_back(job)

    def _time_out(self, job: Job) -> None:
        """Reports the timeout of a handler that has not returned."""
        error = timeout_body(job.id, job.fence, job._timeout)["error"]
        job._kill()
        _log_timeout(job, error)
        self._end(job, report_body(job.id, job.fence, Report(b"", job._log(), error), job.keep_output))
        self._drop(job)

    def _report_stop(self, job: Job, job_log: bytes) -> None:
        """Reports an attempt that was cut short, with its log. The cluster holds the job's place until then."""
        job._kill()
        del self._stopping[job.fence]
        update = report_body(job.id, job.fence, Report(b"", job_log, job._reason), job.keep_output)
        if job._last_progress:
            update["progress"] = job._last_progress
        self._confirm({**update, "interrupted": True})

    def _confirm(self, update: Map) -> None:
        """Queues a report that carries no result."""
        self._confirming.add(update["fence"])
        self._reports.append(update)
        self._has_reports.set()

    def _drop(self, job: Job) -> None:
        job._is_dropped, job._dropped_at = True, clock()
        self._stuck.add(job)
        if len(self._stuck) == self.slots:
            self._due = 0.0  # the leader hears at once that it takes no more
            self._changed.notify_all()

    def _reserve(self, incarnation: int, leader: Optional[str]) -> None:
        """Polls for the jobs of one incarnation, until that ends or another poller replaces this one."""
        with self._client(TRY_SECONDS) as client:
            client._leader = leader
            while self._incarnation == incarnation and not self._is_leaving:
                begun = time.monotonic()
                try:
                    body = reserve_body(self.name, incarnation, self._after, RESERVE_JOBS_MAX, RESERVE_MS)
                    jobs = [Job(self, sent) for sent in client.call(RESERVE, body)["jobs"]]
                except Exception as error:
                    log.debug("worker %s: %s", self.name, error)
                    time.sleep(random.random() * WORKER_PAUSE_MAX)
                    jobs = []
                with self._changed_lock:
                    if self._incarnation != incarnation or self._is_leaving:
                        return
                    for job in jobs:
                        if job.fence > self._after:
                            self._after = job.fence
                            self._assigned.append(job)
                    if jobs and self.slots <= EAGER_SLOTS_MAX:
                        self._show_orders(client)  # a lease grows only while it is listed, and a handler may keep the GIL
                    self._wake_handler_thread()
                    if self._poller is not threading.current_thread():
                        return
                if jobs and client._leader != leader:
                    client.close()  # through a proxy, the old connection may lead to a node that is cut off
                    client._leader = leader
                elif not jobs:
                    client._leader = None  # it may be cut off from the others: look elsewhere
                    time.sleep(PAUSE_FIRST if time.monotonic() - begun < PAUSE_FIRST else 0.0)  # and do not spin

    def _give_back(self, job: Job) -> None:
        """Requeues a job that it has not started."""
        self._confirm(_unstarted_body(job.id, job.fence))

    def _return_overdue(self) -> float:
        """Returns all jobs that wait ahead, once the oldest is overdue. The result is when to look again."""
        with self._changed_lock:
            due = min((job._due for job in self._assigned if job._is_ahead), default=math.inf)
            if (left := due - clock()) > 0:
                return min(left, TURN_SECONDS)
            self._asks_from = clock() + _AHEAD_PAUSE_SECONDS
            for job in [job for job in self._assigned if job._is_ahead]:
                self._assigned.remove(job)
                self._give_back(job)
            self._wake_handler_thread()
            return TURN_SECONDS

    def _wanted_ahead(self, now: float) -> int:
        """How many jobs to ask for beyond the slots: those that have finished in the last two round trips. One round
        trip's jobs are being reported while the next one's run."""
        if len(self._quick) < _STREAK_MIN or now < self._asks_from or self._is_draining():
            return 0
        since = now - min(2 * self._round_trip, _QUICK_SECONDS)
        return sum(map(since.__le__, self._quick))

    def _wake_handler_thread(self) -> None:
        """Makes sure that a thread is on its way to the assigned jobs.

        Each thread wakes the next before it calls a handler, so no job waits for a handler that blocks. Quick handlers
        run in a row before the next thread gets the interpreter lock, and their reports share a request and a commit.
        """
        while self._assigned and not self._is_waking:
            if len(self._active) >= self.slots and self._assigned[0]._is_ahead:
                return
            try:
                if self._idle:
                    self._idle.pop().set()
                else:
                    threading.Thread(target=self._run_handlers, daemon=True).start()
                self._is_waking = True
            except RuntimeError as error:
                job = self._assigned.popleft()
                self._reports.append(update_body(job.id, job.fence, b"", f"no thread for the handler: {error}"))
                self._has_reports.set()

    def _run_handlers(self) -> None:
        """The body of a handler thread."""
        wakeup = _Wakeup()
        with self._changed:
            self._is_waking = False
        while True:
            with self._changed_lock:
                job = self._next_job()
                if job is None:
                    if self._is_over:
                        return
                    self._idle.append(wakeup)
                else:
                    self._start(job)
                    self._wake_handler_thread()
            if job is None:
                wakeup.wait(IDLE_THREAD_SECONDS)
                with self._changed_lock:
                    if wakeup in self._idle:
                        self._idle.remove(wakeup)
                        return
                    self._is_waking = False
                    wakeup.wait(0)  # it may have been set just after the timeout
            elif not self._work(job):
                with self._changed_lock:
                    self._wake_handler_thread()  # a job may be waiting for this slot
                return

    def _next_job(self) -> Optional[Job]:
        """Takes an assigned job that may start now. The others wait, and are given back if that lasts."""
        if self._assigned:
            self._look(clock())
        while self._assigned and not self._is_leaving:
            job = self._assigned[0]
            if job._is_ahead and len(self._active) >= self.slots:
                return None
            if job._is_ahead and clock() >= job._due:
                self._return_overdue()
                continue
            self._assigned.popleft()
            earlier = self._active.get(job.id)
            if earlier and earlier.fence < job.fence:
                self._withdraw([earlier.fence])  # the new attempt shows that it has ended
            if self._stops or self._fault or len(self._stuck) >= self.slots:
                patience = PAUSE_SOON  # the leader first has to hear that it takes no more
            elif earlier or job._devices and self._lacks_device(job):
                patience = OVERLAP_SECONDS
            else:
                return job
            job._due = min(job._due, clock() + patience)
            self._waiting[job.fence] = job
        return None

    def _lacks_device(self, job: Job) -> bool:
        """Whether handlers still have one of the job's devices. The cluster considers their attempts over."""
        held = collections.Counter(device for each in (job, *self._active.values()) for device in each._devices)
        return any(held[name, device] > self.resources[name].count(device) for name, device in job._devices)

    def _start(self, job: Job) -> None:
        """Notes that this thread runs a job."""
        job._thread = threading.current_thread()
        job._times_out, job._due = clock() + job._timeout, math.inf
        self._running[job.fence] = self._active[job.id] = job
        if job._timeout < math.inf:
            self._has_timeouts = True
            self._show_timeouts()

    def _work(self, job: Job) -> bool:
        """Runs the handler of a job. Returns whether its thread may run another: a handler that failed or was cut
        short may have left thread-local state behind, such as an open transaction."""
        next_step: Map = {}
        started = clock()
        try:
            result = contextvars.Context().run(self._handlers[job.queue], job)
            if os.getpid() != self._pid:
                _exit_forked_child(None)
            if not isinstance(result, Report):
                if not isinstance(result, (bytes, str, type(None))):
                    raise TypeError(f"a handler returns bytes, str or None, and this one a {type(result).__name__}")
                result = Report(result.encode() if isinstance(result, str) else result or b"")
            if len(result.stdout) > job.keep_output:  # half a result is worse than none
                raise ValueError(f"the result has {len(result.stdout)} bytes, and a job keeps {job.keep_output} at most: "
                                 "store it elsewhere and return where it is")
            report = result
        except BaseException as fault:  # also SystemExit: it ends the attempt, not the worker
            if os.getpid() != self._pid:
                _exit_forked_child(fault)
            report, next_step = Report(error=error_text(fault)), _next_step(fault)
            if isinstance(fault, RetryAfter) and job._can_postpone:
                log.info("job %s, attempt %d: %s", job.id.hex(), job.attempt, report.error)
            else:
                is_last = (isinstance(fault, Final) or not job.retries_left) and not job.cancelled()
                log.log(logging.ERROR if is_last else logging.WARNING, "job %s, attempt %d failed", job.id.hex(),
                        job.attempt, exc_info=True)
        with self._changed_lock:
            now = clock()
            self._look(now)
            if now - started < _QUICK_SECONDS:
                self._quick.append(now)
            else:
                self._quick.clear()
            if now >= job._times_out:
                report = Report(b"", report.stderr, timeout_body(job.id, job.fence, job._timeout)["error"])
                next_step = {}
                if job.fence in self._running:
                    _log_timeout(job, report.error or "")
            if job._is_undisturbed and report.error is None:
                next_step = {"undisturbed": True}
                if self._stopping.pop(job.fence, None):  # its result replaces the report of its stop
                    self._running[job.fence] = job
                    self.abandoned -= 1
            self._finish(job, {**report_body(job.id, job.fence, report, job.keep_output), **next_step}, report.stderr)
            return report.error is None and not job._is_dropped and now < job._times_out

    def _finish(self, job: Job, update: Map, job_log: bytes = b"") -> None:
        """Notes that a job's handler has returned."""
        self._end(job, update)
        if job.fence in self._stopping:
            self._report_stop(job, job_log)
        del self._active[job.id]
        if job in self._stuck or job._devices and self._waiting:
            self._stuck.discard(job)
            self._assigned.extendleft(reversed(self._waiting.values()))  # they may have waited for this handler
            self._waiting.clear()
            self._wake_handler_thread()
            self._changed.notify_all()

    def _end(self, job: Job, update: Map) -> None:
        """Has the end of an attempt reported; nothing if it was dropped before."""
        if self._running.pop(job.fence, None):
            self._reports.append({**update, "progress": job._last_progress} if job._last_progress else update)
            if job._timeout < math.inf:
                self._show_timeouts()
            self._has_reports.set()

    def _report(self, client: Client) -> None:
        """Reports what has ended, again and again until it is answered."""
        while not self._reports and not self._is_over:
            self._has_reports.wait()
        with self._changed_lock:
            part = self._reports[:REPORTS_MAX]
            while len(part) > 1 and sum(len(update["output"]) for update in part) > REPORTS_MAX * OUTPUT_BYTES_MAX:
                part.pop()
            client._leader, self._new_leader = self._new_leader or client._leader, None
            sent_at = clock()
            if part and (ahead := self._wanted_ahead(sent_at)):
                part[-1] = {**part[-1], "ahead": ahead}
        if self._is_over:
            return
        try:
            results = client.call(BATCH_UPDATE_JOB_STATUS, {"updates": part})["results"]
        except RaftqError as error:
            if not error.is_final() or error.code == UNAUTHENTICATED:  # the token may be replaced in a moment
                _warn(f"reports of {self.name}", f"worker {self.name} cannot report {len(self._reports)} results, and "
                                                 f"keeps trying: {error}")
                time.sleep(random.uniform(0.5, 1.0) * PAUSE_FIRST)  # a call has made its own pauses
                return
            results = [{"refused": {"code": error.code, "name": error.name, "message": error.args[0]}}] * len(part)
        if len(results) != len(part):
            raise RaftqError(f"{len(results)} results for {len(part)} reports")
        with self._changed_lock:
            self._round_trip = clock() - sent_at
            del self._reports[:len(part)]  # the others only append
            has_open = False
            for update, result in zip(part, results):
                if "refused" in result and is_open(result):
                    update.pop("ahead", None)
                    self._reports.append(update)
                    has_open = True
                elif update["fence"] in self._confirming:
                    self._confirming.remove(update["fence"])
                elif "refused" not in result:
                    self.finished += 1
                else:  # somebody else has the job, or it was cancelled: the result does not count
                    log.warning("worker %s: the result of job %s was rejected: %s", self.name, update["job"].hex(),
                                Refused.from_map(result["refused"]))
        if has_open:
            time.sleep(random.uniform(0.5, 1.0) * PAUSE_SOON)
