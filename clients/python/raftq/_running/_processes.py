"""Runs tasks in child processes, which the worker can kill."""

from __future__ import annotations

import _thread
import contextlib
import contextvars
import importlib
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from typing import Any

from .._core import Job, Map, _StopSignals, log
from .._core._phrases import _NO_TASK_PROCESS
from .._job._context import Context
from .._job._event_loop import CANCEL_CHECK_S, EventLoop
from .._tasks._registry import Registry, apps
from .._tasks._task import BaseTask
from ._attempt import Outcome, captured, copy_of, declined, failure, release, run_attempt
from ._grant import Grant, grant_of
from ._logs import FORMAT, capturing
from ._process_link import Link, Notice, respond
from ._sentry import attempt_scope

# Processes that are kept for later jobs. The worker's slots bound the number of busy processes.
IDLE_MAX = max(8, os.cpu_count() or 1)

# How long a process without a job has to exit, which includes flushing its traces and logs.
EXIT_S = 5.0

# After a process has failed to start, the pause before the next try doubles within these bounds.
START_PAUSE_MIN_S, START_PAUSE_MAX_S = 0.5, 8.0

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

_KILLED = Outcome(error="the task's process was killed, because its attempt ended")


def is_worker_stopping(job: Job) -> bool:
    """Whether a job whose task has not been called must be requeued. The grace period is only for
    tasks that are running."""
    return job._worker._stops > 0


class ProcessPool:
    """Child processes that run one job at a time. They are spawned, because the worker has
    threads whose locks a forked child would inherit."""

    def __init__(self, app: Registry, offered: Map) -> None:
        self._app, self._offered = app, offered
        self._lock = threading.Lock()
        self._idle: list[_Child] = []  # Some may still be importing the application.
        self._busy: set[_Child] = set()
        self._exiting: list[tuple[threading.Thread, Grant]] = []
        self._is_closed = False
        self._start_failure = Outcome()
        self._pause_s = self._paused_until = 0.0

    def start_spare(self, grant: Grant | None = None) -> None:
        """Starts a process for the next job, unless one is idle."""
        grant = grant or grant_of(1, {}, self._offered)
        with self._lock:
            if not self._idle and not self._is_closed and not self._pause_s:
                try:
                    self._idle.append(_Child(self._app, grant))
                except OSError as error:  # The next job tries again.
                    log.warning("cannot start a process for tasks: %s", error)

    def run(
        self,
        task: BaseTask[..., Any],
        context: Context,
        previous: list[object],
        write_log: Callable[[str], None],
        job: Job,
    ) -> Outcome:
        """Runs an attempt. Its timeout does not count while it waits for a process."""
        grant = grant_of(context.slots, context.resources, self._offered)
        if grant.devices:
            with job._untimed():
                self._vacate(grant)
        try:
            child = self._take(grant)
        except (OSError, RuntimeError) as error:
            return self._failed_to_start(failure(error))
        if child is None:
            return self._postponed()
        is_intact = False
        try:
            if cause := child.wait_until_ready(job):
                return self._failed_to_start(cause)
            if job.cancelled() or is_worker_stopping(job):
                is_intact = True  # It has no job, so its import may continue.
                return Outcome(is_unstarted=True) if not job._timeout_error() else _KILLED
            self._pause_s = self._paused_until = 0.0
            job._kill = child.signal_kill
            outcome = child.run(task, context, previous, write_log)
            is_intact = child.is_reusable
            return outcome
        except (_Overdue, EOFError, OSError):
            return _KILLED if job.cancelled() else Outcome(error=child.cause_of_death())
        finally:
            job._kill = bool
            context._end_steps()
            context._failures = None  # They refer to their context.
            self._put_back(child, is_intact)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            for child in self._busy:
                child.kill()
            while self._idle:
                self._retire(self._idle.pop())
        for thread, _ in self._exiting:
            thread.join()

    def _vacate(self, grant: Grant) -> None:
        """Ends the idle processes of other grants that may still hold memory on these devices."""
        with self._lock:
            for child in [c for c in self._idle if c.grant.devices & grant.devices]:
                if child.grant != grant:
                    self._idle.remove(child)
                    self._retire(child)
            exiting = [thread for thread, other in self._exiting if other.devices & grant.devices]
        for thread in exiting:
            thread.join()

    def _failed_to_start(self, cause: Outcome) -> Outcome:
        with self._lock:
            self._start_failure = cause
            if (now := time.monotonic()) >= self._paused_until:
                self._pause_s = min(max(2 * self._pause_s, START_PAUSE_MIN_S), START_PAUSE_MAX_S)
                self._paused_until = now + self._pause_s
                log.error("cannot start a process for tasks:\n%s", cause.traceback or cause.error)
        return self._postponed()

    def _postponed(self) -> Outcome:
        """Returns the outcome of a job that has no process. The delay outlasts the pause."""
        cause, delay_ms = self._start_failure, round(2000 * self._pause_s)
        outcome = declined(f"{_NO_TASK_PROCESS}: {cause.error}", delay_ms)
        return outcome._replace(traceback=cause.traceback, is_unstarted=True)

    def _take(self, grant: Grant) -> _Child | None:
        """Returns None if no process is idle, and none may be started yet."""
        with self._lock:
            if self._is_closed:
                raise RuntimeError("the worker has stopped")
            fitting = [child for child in self._idle if child.grant == grant]
            for child in reversed(sorted(fitting, key=lambda child: child.is_ready)):
                self._idle.remove(child)
                if not child.has_exited(0):
                    break
                child.discard()
            else:
                if time.monotonic() < self._paused_until:
                    return None
                child = _Child(self._app, grant)
            self._busy.add(child)
            return child

    def _put_back(self, child: _Child, is_intact: bool) -> None:
        with self._lock:
            self._busy.remove(child)
            if not is_intact or self._is_closed:
                child.discard()
            elif self._is_worn(child):
                self._retire(child)
            else:
                self._idle.append(child)
                if len(self._idle) > IDLE_MAX:
                    self._retire(self._idle.pop(0))
        # Another job may get the devices, and an import could already use them.
        self.start_spare(None if child.grant.devices else child.grant)

    def _is_worn(self, child: _Child) -> bool:
        jobs, memory = self._app._max_jobs_per_process, self._app._max_process_memory
        return bool(jobs and child.jobs >= jobs or memory and child.memory_bytes > memory)

    def _retire(self, child: _Child) -> None:
        """Lets a child exit normally, without delaying the caller."""
        thread = threading.Thread(target=child.exit, daemon=True)
        try:
            thread.start()
        except RuntimeError:  # No thread can be started.
            return child.exit()
        self._exiting = [*(it for it in self._exiting if it[0].is_alive()), (thread, child.grant)]


class _Overdue(Exception):
    """A cancelled attempt has used up its time to clean up."""


class _Child:
    def __init__(self, app: Registry, grant: Grant) -> None:
        self.grant = grant
        spawn = multiprocessing.get_context("spawn")
        self._connection, connection = spawn.Pipe()
        (cancelled, self._cancel), (stopping, self._stop) = spawn.Pipe(False), spawn.Pipe(False)
        if sys.platform != "win32":
            for end in (self._connection, connection):  # gevent makes sockets non-blocking.
                os.set_blocking(end.fileno(), True)
        theirs, level = (connection, cancelled, stopping), logging.getLogger().level
        self._process = spawn.Process(target=_serve, args=(*theirs, app._modules(), level, grant))
        with _stop_signals_blocked():
            self._process.start()
        for end in theirs:
            end.close()
        self.is_ready = False  # Whether it has imported the application.
        self.is_reusable = True  # False once work of an attempt may remain in it.
        self.jobs = self.memory_bytes = 0
        self._is_killed = self._was_cancelled = self._was_stopped = self._is_in_step = False

    def wait_until_ready(self, job: Job) -> Outcome | None:
        """Returns the failure if the process cannot start. Gives up if the job may not start."""
        if self.is_ready:
            return None
        with job._untimed():
            try:
                while not (self.is_ready or job.cancelled() or is_worker_stopping(job)):
                    if message := self._receive():
                        if message[0] == "failed":
                            return Outcome(*message[1])
                        self.is_ready = True
            except (EOFError, OSError):
                return Outcome(error=self.cause_of_death())
        return None

    def run(
        self,
        task: BaseTask[..., Any],
        context: Context,
        previous: list[object],
        write_log: Callable[[str], None],
    ) -> Outcome:
        """Raises EOFError or OSError if the process dies, and _Overdue if it must be killed."""
        self.jobs += 1
        request = _identity(task), context._detached(), previous, context._store.is_new
        self._is_in_step = False
        context._note_steps(True)  # The process can start a step until it receives a stop.
        self._connection.send(request)
        while True:
            self._notify(context)
            if not (message := self._receive()):
                continue
            kind, value = message
            if kind == "outcome":
                return Outcome(*value)
            if kind == "log":
                write_log(value)
            elif kind == "progress":
                context.progress(*value)
            elif kind == "checkpoint":
                self._connection.send(respond(context, value, lambda: self._notify(context)))
            elif kind == "steps":
                self._is_in_step = value
                if self._was_stopped:
                    context._note_steps(value)
            elif kind == "ended":
                context._keep_outcome()
            elif kind == "memory":
                self.memory_bytes = value
            elif kind == "unfinished":
                self.is_reusable = False
            elif kind == "disturbed":
                context._is_undisturbed = False

    def _receive(self) -> tuple[str, Any] | None:
        """Waits briefly for a message."""
        if self._connection.poll(CANCEL_CHECK_S):
            message: tuple[str, Any] = self._connection.recv()
            return message
        if self.has_exited(0) and not self._connection.poll():
            raise EOFError
        return None

    def _notify(self, context: Context) -> None:
        if not self._was_stopped and context._is_stopping():
            self._was_stopped = True
            self._stop.send(None)
            context._note_steps(self._is_in_step)
        if context._is_over():
            if context._is_overdue():
                raise _Overdue
            if not self._was_cancelled:
                self._was_cancelled, self.is_reusable = True, False
                self._cancel.send(context._timeout_error())

    def cause_of_death(self) -> str:
        self.has_exited(1)
        self.kill()
        code = self._process.exitcode
        when = "" if self.is_ready else " while it imported the application"
        if code is not None and code < 0:
            return f"the task's process was killed by signal {-code}{when}"
        return f"the task's process exited with code {code}{when}"

    def has_exited(self, timeout: float) -> bool:
        return bool(wait([self._process.sentinel], timeout)) or not self._process.is_alive()

    def exit(self) -> None:
        """Ends a process that has no job. It runs its hooks and `atexit` functions."""
        with contextlib.suppress(OSError):
            if self.is_ready or self._connection.poll():  # Otherwise it is still importing.
                self._connection.send(None)
                if not self.has_exited(EXIT_S):
                    log.warning("killing a task process that did not exit within %g s", EXIT_S)
        self.discard()

    def discard(self) -> None:
        self.kill()
        for end in (self._connection, self._cancel, self._stop):
            end.close()

    def kill(self) -> None:
        """Kills the process and its descendants, and waits for it."""
        self.signal_kill()
        self._process.join()

    def signal_kill(self) -> None:
        if not self._is_killed:
            self._is_killed = True
            self._process.kill()
            if hasattr(os, "killpg") and self._process.pid:
                with contextlib.suppress(OSError):  # The group is empty, or was not created yet.
                    os.killpg(self._process.pid, signal.SIGKILL)


@contextlib.contextmanager
def _stop_signals_blocked() -> Iterator[None]:
    """A child inherits the mask, which protects it until it has installed its handlers."""
    if sys.platform == "win32":
        yield
        return
    resource_tracker.ensure_running()  # Starting it would unblock the signals.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _identity(task: BaseTask[..., Any]) -> tuple[str, str, str]:
    module = task.function.__module__.replace("__mp_main__", "__main__")
    return module, task.function.__qualname__, task.name


def _serve(
    connection: Connection,
    cancelled: Connection,
    stopping: Connection,
    modules: list[str],
    log_level: int,
    grant: Grant,
) -> None:
    """The main function of a child."""
    _exit_with_parent()
    grant.export()
    # A service manager signals every process, but only the worker decides when a job stops.
    _StopSignals(lambda: None).install()
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
    with contextlib.ExitStack() as stack:
        try:
            _set_up(stack, modules, log_level)
        except BaseException as error:
            connection.send(("failed", tuple(failure(error))))
            raise SystemExit(1) from error
        loop, notices = EventLoop(), (Notice(cancelled), Notice(stopping))
        stack.callback(loop.close)
        stack.enter_context(capturing())
        stack.enter_context(contextlib.suppress(EOFError))
        variables = contextvars.copy_context()
        connection.send(("ready", None))
        while request := connection.recv():
            outcome = copy_of(variables).run(_run_job, connection, *notices, loop, request)
            del request
            connection.send(("outcome", tuple(outcome)))


def _set_up(stack: contextlib.ExitStack, modules: list[str], log_level: int) -> None:
    for module in modules:
        importlib.import_module(module)
        for app in list(apps):
            app._load()
    logging.basicConfig(level=log_level, format=FORMAT)
    log.disabled = False
    for app in list(apps):
        if app._uses_processes():
            stack.enter_context(app._process_hooks.around(app))


def _run_job(
    connection: Connection, cancelled: Notice, stopping: Notice, loop: EventLoop, request: Any
) -> Outcome:
    identity, context, previous, is_new = request
    candidates = filter(None, (app._find(context) for app in list(apps)))
    task = next((each for each in candidates if _identity(each) == identity), None)
    if task is None:
        return Outcome(error=f"importing {identity[0]} does not define {identity[2]}")
    context._store = link = Link(connection, is_new)
    context._report_progress, context._keep_outcome = link.progress, link.keep_outcome
    context._is_stopping, context._note_steps = stopping.is_set, link.note_steps
    context._is_over, context._timeout_error = cancelled.is_set, cancelled.text
    was_undisturbed = context._is_undisturbed
    with attempt_scope():
        outcome, error = run_attempt(task, context, previous, loop, link.log)
        outcome = captured(context, outcome, error)
    if error is not None:
        release(error)
        del error  # The frames of its cause lead back to this one.
    link.close()
    for stream in filter(None, (sys.stdout, sys.stderr)):
        stream.flush()
    if context._steps_left_running:
        connection.send(("unfinished", None))
    if was_undisturbed and not context._is_undisturbed:
        connection.send(("disturbed", None))
    if task.app._max_process_memory:
        connection.send(("memory", _resident_bytes()))
    return outcome


def _resident_bytes() -> int:
    """Returns the memory of this process, or its peak on a system other than Linux."""
    if sys.platform == "win32":
        return 0
    import resource

    try:
        with open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[1]) * resource.getpagesize()
    except OSError:
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def _exit_with_parent() -> None:
    """Starts a process group, which Ctrl-C does not reach and which ends when the worker dies."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    if hasattr(os, "setsid"):
        os.setsid()
    if sys.platform == "linux":
        import fcntl

        # The kernel sends this signal when the worker's end of the pipe closes. Unlike the thread
        # below, that works while a task holds the interpreter lock.
        fcntl.fcntl(parent.sentinel, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(parent.sentinel, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(parent.sentinel, fcntl.F_SETFL, os.O_ASYNC)

    def watch() -> None:
        parent.join()
        if hasattr(os, "killpg"):
            os.killpg(0, signal.SIGKILL)
        os._exit(1)

    # If `threading` knew of a second thread, gevent would not patch the lock of a running import.
    _thread.start_new_thread(watch, ())
