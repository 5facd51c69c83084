"""The running steps of one attempt, which decide when it may wait and when it may end."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from .._core import Final
from .._errors import AttemptEnded, Suspended
from ._event_loop import CANCEL_CHECK_S
from ._turns import TICKS
from ._wakeups import arrival

if TYPE_CHECKING:
    from ._context import Context

T = TypeVar("T")

# How long a coroutine has to unwind after its attempt has given up on it.
UNWIND_S = 0.5

# An abort reaches a coroutine as the cancellation of its task. A step or cursor waits this many
# checks for it, and raises AttemptEnded only if the task does not pass it on.
CANCEL_CHECKS = 3

# Looking through more of a loop's callbacks costs more than waiting for them.
READY_SCAN_MAX = 64

_current: ContextVar[Run | None] = ContextVar("raftq.step", default=None)


class Run:
    """One call of a step's function together with its save, or one request of a cursor or wait."""

    round = ""  # of a step
    thread: int | None = None  # that runs a step's function, unless that is async
    has_raised = False  # whether that function has raised an exception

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
        self._request: Run | None = None  # of a wait. No step starts beside it.
        self._calls: set[object] = set()  # the unfinished calls of coroutines
        self._new_waits: dict[str, bool] = {}  # in the order of their calls: whether each is async
        self._listeners: list[Future[None]] = []  # `_changed` for coroutines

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
            if context._is_sealed() and not parent:
                self.suspend()
            if parent and parent.is_abandoned and context._wait_error:
                raise Suspended
            return parent

    def enclosing(self) -> Run | None:
        with self._lock:
            return self._enclosing()

    def abandon(self, step: Run | None) -> None:
        """Keeps a step and the steps around it from being saved."""
        while step:
            step.is_abandoned, step = True, step.parent

    def suspend(self) -> NoReturn:
        """Unwinds a sealed attempt after its running steps, which an earlier exception could
        cancel. A coroutine must not block, so `abort_once` waits for it."""
        if not asyncio._get_running_loop():
            with self._lock:
                while self._delays_unwinding():
                    self._changed.wait(CANCEL_CHECK_S)
        raise Suspended

    def _delays_unwinding(self) -> bool:
        return self._has_steps() and not self._is_closed and not self._context._is_cancelled()

    def start_step(self) -> Run:
        """Admits a step. After the grace period, one that is not nested waits for the abort,
        because an earlier exception could cancel the running steps."""
        while not (run := self._admit()):
            while self._has_held_step or self._request:
                with self._lock:
                    if self._has_held_step or self._request:
                        self._changed.wait(CANCEL_CHECK_S)
                self.check()
        return run

    async def astart_step(self) -> Run:
        while not (run := self._admit()):
            if self._has_held_step:
                while not self._context._is_cancelled() and not self._context._has_returned:
                    await asyncio.sleep(CANCEL_CHECK_S)
                raise AttemptEnded
            await self._until(lambda: not self._request)
        return run

    @contextlib.contextmanager
    def new_wait(self, name: str, is_async: bool) -> Iterator[None]:
        """Surrounds a wait that is not a replay, until its caller has the response."""
        try:
            with self._lock:
                self._new_waits[name] = is_async
                self._notify()
            yield
        finally:
            with self._lock:
                self._new_waits.pop(name, None)
                self._notify()

    def other_wait(self, name: str) -> str | None:
        with self._lock:
            return next((other for other in self._new_waits if other != name), None)

    def start_wait(self, name: str) -> Run:
        """Admits the request of a wait, once no step is running."""
        with self._lock:
            while self._has_steps() or self._request:
                if self._has_steps() and asyncio._get_running_loop():
                    raise Final(
                        f"cannot wait for {name!r}, because that would block the running steps: in "
                        "a coroutine, use asleep, await_for or acall"
                    )
                self._changed.wait(CANCEL_CHECK_S)
                self.check()
            return self._start_request()

    async def astart_wait(self, name: str) -> Run:
        """Also lets every result and error arrive first, so that its coroutine can start the next
        step, cancel this wait or end the task."""

        def is_next() -> bool:
            waits = [other for other, is_async in self._new_waits.items() if is_async]
            return not self._runs and len(self._calls) <= len(waits) and waits[0] == name

        ticks = 0
        while True:
            with self._lock:
                is_idle = is_next()
                if is_idle and (ticks == TICKS or not self._has_ready_callbacks()):
                    return self._start_request()
            if is_idle:
                await asyncio.sleep(0)
            else:
                await self._until(is_next)
                self.check()
            ticks = ticks + 1 if is_idle else 0

    def _has_ready_callbacks(self) -> bool:
        """Whether another coroutine of this attempt may be about to run. Only asyncio's own loops
        tell, and iterations for nothing would cost a short job a quarter more CPU time."""
        ready = getattr(asyncio.get_running_loop(), "_ready", None)
        if ready is None or len(ready) > READY_SCAN_MAX or not self._context._is_active():
            return True
        return any(self._context._owns(handle._context) for handle in list(ready))

    def _start_request(self) -> Run:
        self.check()
        run = self._request = self.start_save()
        return run

    async def _until(self, is_ready: Callable[[], bool]) -> None:
        while True:
            with self._lock:
                if self._is_closed or is_ready():
                    return
                change: Future[None] = Future()
                self._listeners.append(change)
            await arrival(change)

    def _notify(self) -> None:
        while self._listeners:
            self._listeners.pop(0).set_result(None)

    async def abort_once(self, call: Awaitable[T], is_wait: bool = False) -> T:
        """Surrounds every call of a coroutine. It lets the task's cancellation replace
        AttemptEnded, which would otherwise interrupt the cleanup."""
        try:
            try:
                self._calls.add(call)
                return await call
            finally:
                self._calls.discard(call)
                if self._new_waits:
                    with self._lock:
                        self._notify()
        except (AttemptEnded, Suspended) as error:
            if (is_wait or isinstance(error, Suspended)) and (task := asyncio.current_task()):
                task.add_done_callback(_retrieve_end)
            if isinstance(error, Suspended):
                if not self.enclosing():
                    await self._until(lambda: not self._delays_unwinding())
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
                if self._context._is_sealed() and not self._enclosing():
                    self.suspend()
                self._runs.append(run := Run(None, has_context=False, is_step=False))
            run.is_saving = True
            self._changed.notify_all()
            return run

    def end(self, run: Run) -> None:
        with self._lock:
            if run in self._runs:
                self._runs.remove(run)
            if run is self._request:
                self._request = None
            self._changed.notify_all()
            if self._listeners:
                self._notify()
            # After the grace period, the wait continues, because a commit may follow the step.
            if run.is_step and not self._has_steps() and not self._context._is_stopping():
                self._context._note_steps(False)

    def close(self) -> int:
        """Gives the steps that outlive the task `kill_after` to finish, and waits for all saves.
        Returns the number of steps that are still running."""
        context = self._context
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
            self._notify()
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
        context._is_undisturbed = False
        while self._has_steps() and not context._is_cancelled():
            self._changed.wait(CANCEL_CHECK_S)
        context._note_steps(False)
        while not context._is_cancelled():
            self._changed.wait(CANCEL_CHECK_S)

    def _admit(self) -> Run | None:
        """Returns None for a step that is held, or that must follow the request of a wait. A held
        step ends the worker's wait if no other is running."""
        context = self._context
        with self._lock:
            parent, is_first = self.check(), not self._has_steps()
            if self._request:
                return None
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


def _retrieve_end(task: asyncio.Task[Any]) -> None:
    """Keeps asyncio from logging the attempt's end as an error of a task that nothing awaits.
    Checking with `exception()` would also silence real errors."""
    if isinstance(getattr(task, "_exception", None), (AttemptEnded, Suspended)):
        task.exception()
