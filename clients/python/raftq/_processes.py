"""Runs tasks in child processes, which a timeout or a cancellation kills."""

from __future__ import annotations

import contextlib
import importlib
import logging
import multiprocessing
import os
import signal
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from typing import TYPE_CHECKING, Any

from ._attempt import Outcome, captured, run_attempt
from ._checkpoints import Write
from ._context import Context
from ._core import Final, Map, _StopSignals, log
from ._event_loop import CANCEL_CHECK_S, EventLoop
from ._grant import Grant, grant_of
from ._logs import FORMAT, TAIL_BYTES, capturing
from ._process_store import ProcessStore, Response, respond
from ._sentry import attempt_scope
from ._task import BaseTask

if TYPE_CHECKING:
    from ._app import App

# Processes that are kept for later jobs. The worker's slots bound the number of busy processes.
IDLE_MAX = max(8, os.cpu_count() or 1)

# How long a process without a job has to exit, which includes flushing its traces and logs.
EXIT_S = 5.0

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

# Lets a child find a task after it has imported the task's module.
apps: weakref.WeakSet[App] = weakref.WeakSet()


class ProcessPool:
    """Child processes that run one job at a time. They are spawned, because the worker has
    threads whose locks a forked child would inherit."""

    def __init__(self, app: App, offered: Map) -> None:
        self._app, self._offered = app, offered
        self._lock = threading.Lock()
        self._idle: list[_Child] = []  # Some may still be importing the application.
        self._busy: set[_Child] = set()
        self._exiting: list[tuple[threading.Thread, Grant]] = []
        self._is_closed = False

    def start_spare(self, grant: Grant | None = None) -> None:
        """Starts a process for the next job, unless one is idle."""
        grant = grant or grant_of(1, {}, self._offered)
        with self._lock:
            if not self._idle and not self._is_closed:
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
        untimed: Callable[[], contextlib.AbstractContextManager[None]],
    ) -> Outcome:
        """Runs an attempt. Its timeout does not count inside `untimed`."""
        grant = grant_of(context.slots, context.resources, self._offered)
        if grant.devices:
            with untimed():
                self._vacate(grant)
        child, is_intact = self._take(grant), False
        try:
            if not child.is_ready:
                with untimed():
                    child.receive("ready", context, write_log)
            child.send((_identity(task), context._detached(), previous, context._store.is_new))
            outcome = Outcome(*child.receive("outcome", context, write_log))
            is_intact = True
            return outcome
        except _Cancelled:
            is_intact = not child.is_ready  # It has no job, so its import may continue.
            return Outcome(error="the task's process was killed, because its attempt ended")
        except (EOFError, OSError):
            return Outcome(error=child.cause_of_death())
        finally:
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

    def _take(self, grant: Grant) -> _Child:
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


class _Cancelled(Exception):
    """The attempt ended while the worker was waiting for its process."""


class _Child:
    def __init__(self, app: App, grant: Grant) -> None:
        self.grant = grant
        spawn = multiprocessing.get_context("spawn")
        self._connection, theirs = spawn.Pipe()
        level = logging.getLogger().level
        self._process = spawn.Process(target=_serve, args=(theirs, app._modules(), level, grant))
        with _stop_signals_blocked():
            self._process.start()
        theirs.close()
        self.is_ready = False  # Whether it has imported the application.
        self.jobs = self.memory_bytes = 0
        self._is_killed = False

    def send(self, request: object) -> None:
        self.jobs += 1
        self._connection.send(request)

    def receive(self, wanted: str, context: Context, write_log: Callable[[str], None]) -> Any:
        """Handles messages until one of the wanted kind. Raises EOFError if the process dies."""
        while not context.cancelled():
            if not self._connection.poll(CANCEL_CHECK_S):
                if self.has_exited(0) and not self._connection.poll():
                    raise EOFError
                continue
            kind, value = self._connection.recv()
            self.is_ready = True
            if kind == wanted:
                return value
            if kind == "log":
                write_log(value)
            elif kind == "progress":
                context.progress(*value)
            elif kind == "checkpoint":
                if response := respond(context, value):
                    self._connection.send(response)
            elif kind == "memory":
                self.memory_bytes = value
        raise _Cancelled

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
        self._connection.close()

    def kill(self) -> None:
        """Kills the process and its descendants, and waits for it."""
        if not self._is_killed:
            self._is_killed = True
            self._process.kill()
            if hasattr(os, "killpg") and self._process.pid:
                with contextlib.suppress(OSError):  # The group is empty, or was not created yet.
                    os.killpg(self._process.pid, signal.SIGKILL)
        self._process.join()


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


def _serve(connection: Connection, modules: list[str], log_level: int, grant: Grant) -> None:
    """The main function of a child."""
    _exit_with_parent()
    grant.export()
    # A service manager signals every process, but only the worker decides when a job stops.
    _StopSignals(lambda: None).install()
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
    for module in modules:
        importlib.import_module(module)
        for app in list(apps):
            app._load()
    logging.basicConfig(level=log_level, format=FORMAT)
    log.disabled = False
    loop, lock = EventLoop(), threading.RLock()
    pid = os.getpid()

    def send(kind: str, value: object) -> None:
        if os.getpid() == pid:  # A forked descendant must not write to the pipe.
            with lock:
                connection.send((kind, value))

    def write_log(text: str) -> None:
        for start in range(0, len(text), TAIL_BYTES):
            send("log", text[start : start + TAIL_BYTES])

    def exchange(request: Write | None) -> Response:
        if os.getpid() != pid:
            raise Final("a process that a task has forked cannot use steps and cursors")
        send("checkpoint", request)
        response: Response = connection.recv()
        return response

    with contextlib.ExitStack() as stack:
        for app in list(apps):
            if any(task._in_process for task in app.tasks.values()):
                stack.enter_context(app._process_hooks.around(app))
        stack.callback(loop.close)
        stack.enter_context(capturing())
        stack.enter_context(contextlib.suppress(EOFError))
        send("ready", None)
        while request := connection.recv():
            identity, context, previous, is_new = request
            context._store = store = ProcessStore(is_new, exchange)
            context._report_progress = lambda *value: send("progress", value)
            tasks = [t for app in apps for t in app.tasks.values() if _identity(t) == identity]
            if tasks:
                with attempt_scope():
                    ended = run_attempt(tasks[0], context, previous, loop, write_log)
                    outcome = captured(context, *ended)
                del ended  # The exception's frames may hold much memory.
            else:
                outcome = Outcome(error=f"importing {identity[0]} does not define {identity[2]}")
            store.close()
            for stream in filter(None, (sys.stdout, sys.stderr)):
                stream.flush()
            if tasks and tasks[0].app._max_process_memory:
                send("memory", _resident_bytes())
            send("outcome", tuple(outcome))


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

    threading.Thread(target=watch, daemon=True).start()
