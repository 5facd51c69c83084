"""The running steps of one attempt, which decide when the attempt may end."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Awaitable, Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from .._errors import AttemptEnded, Suspended
from ._event_loop import CANCEL_CHECK_S
from ._turns import TICKS

if TYPE_CHECKING:
    from ._context import Context

T = TypeVar("T")

# How long a coroutine has to unwind after its attempt has given up on it.
UNWIND_S = 0.5

# An abort reaches a coroutine as the cancellation of its task. A step or cursor waits this many
# checks for it, and raises AttemptEnded only if the task does not pass it on.
CANCEL_CHECKS = 3

_current: ContextVar[Run | None] = ContextVar("raftq.step", default=None)


class Run:
    """One call of a step's function together with its save, or one request of a cursor or wait."""

    def __init__(self, parent: Run | None, has_context: bool, is_step: bool = True) -> None:
        self.parent, self.has_context, self.is_step = parent, has_context, is_step
        self.name = ""  # of a step
        self.started = time.monotonic()
        self.task: asyncio.Task[Any] | None = None
        self.is_saving = False
        self.is_abandoned = False

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)


class Scope:
    """Admits steps and saves, and waits for them. Threads and coroutines can share it."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._runs: list[Run] = []
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._is_closed = False
        self._has_held_step = False
        self.has_failed_step = False
        # The steps whose coroutine has not yet received the outcome of its thread.
        self.awaited_threads: dict[Run, asyncio.AbstractEventLoop] = {}
        # The waits that a coroutine has requested, until their responses have had their turns.
        self.requested_waits: dict[str, asyncio.AbstractEventLoop] = {}

    @property
    def open_wait(self) -> str | None:
        """The loop that has requested a wait sees it open only in its turn, so that each earlier
        result can still start its next step."""
        name = self._context._waiting_for
        loop = self.requested_waits.get(name) if name else None
        return None if loop and loop is asyncio._get_running_loop() else name

    def _is_sealed(self) -> bool:
        return self.open_wait is not None or self._context._wait_error is not None

    def is_abandoned(self) -> bool:
        """Whether the caller is in a step that the attempt no longer waits for."""
        run = _current.get()
        return run is not None and run.is_abandoned

    def check(self) -> Run | None:
        """Raises AttemptEnded or Suspended if no step may start. Returns the caller's step."""
        context = self._context
        with self._lock:
            parent = self._enclosing()
            if self._is_closed or context._is_cancelled() or context._has_returned and not parent:
                raise AttemptEnded
            if self._is_sealed() and not parent:
                self.suspend()
            return parent

    def suspend(self) -> NoReturn:
        """Unwinds a sealed attempt after its running steps, which an earlier exception could
        cancel. A coroutine must not block, so `abort_once` waits for it."""
        if not asyncio._get_running_loop():
            self._wait_for_steps()
        raise Suspended

    async def await_steps(self) -> None:
        """Also lets a step's error reach the task first. Suspended would hide it from `gather`."""
        loop = asyncio.get_running_loop()
        while self._delays_suspension(loop in list(self.awaited_threads.values())):
            await asyncio.sleep(CANCEL_CHECK_S)
        for _ in range(TICKS if self.has_failed_step else 0):
            await asyncio.sleep(0)

    def _wait_for_steps(self) -> None:
        with self._lock:
            while self._delays_suspension():
                self._changed.wait(CANCEL_CHECK_S)

    def _delays_suspension(self, awaits_thread: bool = False) -> bool:
        with self._lock:
            is_busy = awaits_thread or self._has_steps()
            return is_busy and not self._is_closed and not self._context._is_cancelled()

    def start_step(self) -> Run:
        """Admits a step. After the grace period, one that is not nested waits for the abort,
        because an earlier exception could cancel the running steps."""
        if run := self._admit():
            return run
        while True:
            time.sleep(CANCEL_CHECK_S)
            self.check()

    async def astart_step(self) -> Run:
        if run := self._admit():
            return run
        while not self._context._is_cancelled() and not self._context._has_returned:
            await asyncio.sleep(CANCEL_CHECK_S)
        raise AttemptEnded

    async def abort_once(self, call: Awaitable[T]) -> T:
        """Lets the task's cancellation replace AttemptEnded, or it would interrupt the cleanup."""
        try:
            return await call
        except (AttemptEnded, Suspended) as error:
            if isinstance(error, Suspended):
                if task := asyncio.current_task():
                    task.add_done_callback(_retrieve_suspension)
                await self.await_steps()
                if not self._context._is_cancelled():
                    raise
            for _ in range(0 if self._context._has_returned else CANCEL_CHECKS):
                await asyncio.sleep(CANCEL_CHECK_S)
            raise

    def start_save(self, run: Run | None = None) -> Run:
        """Admits the save of a step or, without `run`, of a cursor."""
        with self._lock:
            if self._is_closed or not run and self._context._has_returned and not self._enclosing():
                raise AttemptEnded
            if not run:
                if self._is_sealed() and not self._enclosing():
                    self.suspend()
                self._runs.append(run := Run(None, has_context=False, is_step=False))
            run.is_saving = True
            self._changed.notify_all()
            return run

    def end(self, run: Run) -> None:
        with self._lock:
            if run in self._runs:
                self._runs.remove(run)
            self._changed.notify_all()
            # After the grace period, the wait continues, because a commit may follow the step.
            if run.is_step and not self._has_steps() and not self._context._is_stopping():
                self._context._note_steps(False)

    def close(self) -> int:
        """Gives the steps that outlive the task `kill_after` to finish, and waits for all saves.
        Returns the number of steps that are still running."""
        context = self._context
        if context._waiting_for:
            self._wait_for_steps()
        deadline = time.monotonic() + context._kill_after
        has_ended_in_grace = not context._is_stopping()
        if self._has_calls() and not self._is_closed:
            context._keep_outcome()
        with self._lock:
            if self._has_held_step:
                self._wait_for_abort()
            while self._has_calls() and time.monotonic() < deadline:
                if self._is_closed or context._is_overdue():
                    break
                if has_ended_in_grace and context._is_stopping() and not context._is_cancelled():
                    deadline = min(deadline, time.monotonic() + context._kill_after / 2)
                self._changed.wait(CANCEL_CHECK_S)
            self._is_closed = True
            for run in self._runs:
                run.is_abandoned = not run.is_saving
            for task in {run.task for run in self._runs if run.task}:
                with contextlib.suppress(RuntimeError):  # Its loop is closed.
                    task.get_loop().call_soon_threadsafe(task.cancel)
            self._changed.wait_for(lambda: not any(run.task for run in self._runs), UNWIND_S)
            while any(run.is_saving for run in self._runs) and not context._is_overdue():
                self._changed.wait(CANCEL_CHECK_S)
            return len(self._runs)

    def _wait_for_abort(self) -> None:
        """A task may have taken a held step for a slow one, so its outcome must not count."""
        context = self._context
        while self._has_steps() and not context._is_cancelled():
            self._changed.wait(CANCEL_CHECK_S)
        context._note_steps(False)
        while not context._is_cancelled():
            self._changed.wait(CANCEL_CHECK_S)

    def _admit(self) -> Run | None:
        """Returns None for a step that is held. If no other is running, that ends the wait."""
        context = self._context
        with self._lock:
            parent, is_first = self.check(), not self._has_steps()
            if is_first:  # Before the check, so that the worker cannot miss a step that passes it.
                context._note_steps(True)
            if parent or not context._is_stopping():
                self._runs.append(run := Run(parent, context._is_active()))
                return run
            if is_first:
                context._note_steps(False)
            self._has_held_step = True
            return None

    def _has_steps(self) -> bool:
        return any(run.is_step for run in self._runs)

    def _has_calls(self) -> bool:
        with self._lock:
            return not all(run.is_saving for run in self._runs)

    def _enclosing(self) -> Run | None:
        if (run := _current.get()) in self._runs:
            return run
        if self._context._is_active():
            return None
        # A new thread has no context variables. It probably works for the step that the task is in.
        return next((run for run in self._runs if run.has_context and not run.is_saving), None)


def _retrieve_suspension(task: asyncio.Task[Any]) -> None:
    """Keeps asyncio from logging Suspended as an error of a task that nothing awaits. Checking with
    `exception()` would also silence real errors."""
    if isinstance(getattr(task, "_exception", None), Suspended):
        task.exception()
