"""Runs tasks in child processes, which a timeout or a cancellation kills."""

from __future__ import annotations

import contextlib
import dataclasses
import importlib
import logging
import multiprocessing
import os
import signal
import sys
import threading
import weakref
from collections.abc import Callable
from multiprocessing.connection import Connection, wait
from typing import TYPE_CHECKING, Any

from ._attempt import Outcome, run_attempt
from ._context import Context
from ._event_loop import CANCEL_CHECK_S, EventLoop
from ._logs import FORMAT, TAIL_BYTES, capturing
from ._task import BaseTask

if TYPE_CHECKING:
    from ._app import App

# Processes that are kept for later jobs. The worker's slots bound the number of busy processes.
IDLE_MAX = max(8, os.cpu_count() or 1)

# Lets a child find a task after it has imported the task's module.
apps: weakref.WeakSet[App] = weakref.WeakSet()


class ProcessPool:
    """Child processes that run one job at a time. They are spawned, because the worker has
    threads whose locks a forked child would inherit."""

    def __init__(self, modules: list[str]) -> None:
        self._modules = modules
        self._lock = threading.Lock()
        self._idle: list[_Child] = []
        self._children: set[_Child] = set()
        self._is_closed = False

    def run(
        self,
        task: BaseTask[..., Any],
        context: Context,
        payload: bytes,
        previous: list[object],
        write_log: Callable[[str], None],
    ) -> Outcome:
        fields = {f.name: getattr(context, f.name) for f in dataclasses.fields(context) if f.repr}
        child, is_reusable = self._take(), False
        try:
            outcome = child.run((_identity(task), fields, payload, previous), context, write_log)
            is_reusable = child.is_waiting
            return outcome
        finally:
            with self._lock:
                if is_reusable and len(self._idle) < IDLE_MAX:
                    self._idle.append(child)
                else:
                    self._discard(child)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            for child in self._children:
                child.kill()

    def _take(self) -> _Child:
        with self._lock:
            if self._is_closed:
                raise RuntimeError("the worker has stopped")
            while self._idle:
                child = self._idle.pop()
                if not child.has_exited(0):
                    return child
                self._discard(child)
            child = _Child(self._modules)
            self._children.add(child)
            return child

    def _discard(self, child: _Child) -> None:
        child.kill()
        child.connection.close()
        self._children.remove(child)


class _Child:
    def __init__(self, modules: list[str]) -> None:
        spawn = multiprocessing.get_context("spawn")
        self.connection, theirs = spawn.Pipe()
        level = logging.getLogger().level
        self._process = spawn.Process(target=_serve, args=(theirs, modules, level))
        self._process.start()
        theirs.close()
        self.is_waiting = False  # Whether it has imported the application and has no job.
        self._is_killed = False

    def run(self, request: object, context: Context, write_log: Callable[[str], None]) -> Outcome:
        is_sent = False
        with contextlib.suppress(EOFError, OSError):
            while not context.cancelled():
                # A large request would block until the child reads it.
                if self.is_waiting and not is_sent:
                    self.is_waiting, is_sent = False, True
                    self.connection.send(request)
                if not self.connection.poll(CANCEL_CHECK_S):
                    if self.has_exited(0) and not self.connection.poll():
                        break
                    continue
                kind, value = self.connection.recv()
                self.is_waiting = kind in ("ready", "outcome")
                if kind == "log":
                    write_log(value)
                elif kind == "progress":
                    context.progress(*value)
                elif kind == "outcome":
                    return Outcome(*value)
            else:
                return Outcome(error="the task's process was killed, because its attempt ended")
        self.has_exited(1)
        self.kill()
        code = self._process.exitcode
        if code is not None and code < 0:
            return Outcome(error=f"the task's process was killed by signal {-code}")
        return Outcome(error=f"the task's process exited with code {code}")

    def has_exited(self, timeout: float) -> bool:
        return bool(wait([self._process.sentinel], timeout)) or not self._process.is_alive()

    def kill(self) -> None:
        """Kills the process and its descendants, and waits for it."""
        if not self._is_killed:
            self._is_killed = True
            self._process.kill()
            if hasattr(os, "killpg") and self._process.pid:
                with contextlib.suppress(OSError):  # The group is empty, or was not created yet.
                    os.killpg(self._process.pid, signal.SIGKILL)
        self._process.join()


def _identity(task: BaseTask[..., Any]) -> tuple[str, str, str]:
    module = task.function.__module__.replace("__mp_main__", "__main__")
    return module, task.function.__qualname__, task.name


def _serve(connection: Connection, modules: list[str], log_level: int) -> None:
    """The main function of a child."""
    _exit_with_parent()
    for module in modules:
        importlib.import_module(module)
    logging.basicConfig(level=log_level, format=FORMAT)
    loop, lock = EventLoop(), threading.RLock()
    pid = os.getpid()

    def send(kind: str, value: object) -> None:
        if os.getpid() == pid:  # A forked descendant must not write to the pipe.
            with lock:
                connection.send((kind, value))

    def write_log(text: str) -> None:
        for start in range(0, len(text), TAIL_BYTES):
            send("log", text[start : start + TAIL_BYTES])

    with capturing(), contextlib.suppress(EOFError):
        send("ready", None)
        while True:
            identity, fields, payload, previous = connection.recv()
            context = Context(**fields, _report_progress=lambda *value: send("progress", value))
            tasks = [t for app in apps for t in app.tasks.values() if _identity(t) == identity]
            if tasks:
                outcome, _ = run_attempt(tasks[0], context, payload, previous, loop, write_log)
            else:
                outcome = Outcome(error=f"importing {identity[0]} does not define {identity[2]}")
            for stream in filter(None, (sys.stdout, sys.stderr)):
                stream.flush()
            send("outcome", tuple(outcome))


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
