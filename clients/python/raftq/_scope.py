"""The running steps of one attempt, which decide when the attempt may end."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, NoReturn, Union

from ._errors import AttemptEnded, WorkerStopping
from ._event_loop import CANCEL_CHECK_S
from ._query_thread import is_in_transaction

if TYPE_CHECKING:
    from ._context import Context

# How long a coroutine has to unwind after its attempt has given up on it.
UNWIND_S = 0.5

_current: ContextVar[Run | None] = ContextVar("raftq.step", default=None)


class Run:
    """One call of a step's function together with its save, or one save of a cursor."""

    def __init__(self, parent: Run | None, has_context: bool) -> None:
        self.parent, self.has_context = parent, has_context
        self.started = time.monotonic()
        self.task: asyncio.Task[Any] | None = None
        self.is_saving = False
        self.is_told = False  # It knows that the attempt is over, so its result may be partial.
        self.is_abandoned = False
        self.threads: set[asyncio.Future[Any]] = set()  # the calls that its coroutines have started
        self.holds_cancellation = False

    def lineage(self) -> Iterator[Run]:
        """Yields this run and the steps that enclose it."""
        run: Run | None = self
        while run:
            yield run
            run = run.parent

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)


def current_run() -> Run | None:
    return _current.get()


_Owner = Union["asyncio.Task[Any]", threading.Thread]


def _caller() -> _Owner:
    with contextlib.suppress(RuntimeError):  # No event loop is running.
        if task := asyncio.current_task():
            return task
    return threading.current_thread()


def _is_alive(owner: _Owner) -> bool:
    return owner.is_alive() if isinstance(owner, threading.Thread) else not owner.done()


def _tell(run: Run | None) -> None:
    while run:
        run.is_told, run = True, run.parent


class Scope:
    """Admits steps and saves, and waits for them. Threads and coroutines can share it."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._runs: list[Run] = []
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._loops: dict[str, _Owner] = {}  # by cursor: who may be in the middle of an item
        self._is_closed = False
        self._is_told = False  # whether `cancelled()` has returned true

    def cancelled(self) -> bool:
        """Implements `Context.cancelled`, and notes the steps that may stop early as a result."""
        context, run = self._context, _current.get()
        if not (context._is_cancelled() or context._has_yielded or run and run.is_abandoned):
            return False
        with self._lock:
            self._is_told = True
            # A caller outside the steps could pass the news to any of them.
            for each in [run] if run in self._runs else self._runs:
                _tell(each)
        return True

    def check(self) -> Run | None:
        """Raises an exception if no step may start. Returns the step that the caller is in."""
        context = self._context
        with self._lock:
            parent = self._enclosing()
            is_over = self._is_closed or context._has_yielded or context._is_cancelled()
            if is_over or context._has_returned and not parent:
                _tell(parent)
                raise self.ended()
            return parent

    def ended(self) -> BaseException:
        """Returns the exception for a call that comes too late. All branches get the same kind."""
        return WorkerStopping() if self._context._has_yielded else AttemptEnded()

    def start_step(self) -> Run | None:
        """Returns None if the attempt must yield, because its worker is stopping."""
        with self._lock:
            parent = self.check()
            if not parent and self._must_yield():
                return None
            self._runs.append(run := Run(parent, self._context._is_active()))
            return run

    def start_save(self, run: Run | None = None) -> Run:
        """Admits the save of a step or, without `run`, of a cursor."""
        with self._lock:
            parent = run.parent if run else self._enclosing()
            is_late = not run and not parent and self._context._has_returned
            if self._is_closed or is_late or run and run.is_told:
                _tell(parent)
                raise self.ended()
            if not run:
                self._runs.append(run := Run(parent, False))
            run.is_saving = True
            self._changed.notify_all()
            return run

    def note_loop(self, cursor: str) -> None:
        """Notes that the caller starts an item of a cursor's loop."""
        with self._lock:
            self._loops[cursor] = _caller()

    def end(self, run: Run) -> None:
        with self._lock:
            if run in self._runs:
                self._runs.remove(run)
            self._changed.notify_all()

    def should_yield_after(self, save: Run) -> bool:
        """Whether a cursor's save ends the attempt. A task that has been told is cleaning up."""
        return not save.parent and not self._is_told and self._must_yield()

    def yield_attempt(self) -> NoReturn:
        """Ends the attempt once its other steps have finished, which the exception could cancel."""
        if isinstance(_caller(), threading.Thread):  # Waiting in a coroutine would block them.
            for seconds in self._pauses():
                time.sleep(seconds)
        self._yield()

    async def ayield_attempt(self) -> NoReturn:
        for seconds in self._pauses():
            await asyncio.sleep(seconds)
        self._yield()

    def close(self) -> int:
        """Gives the steps that outlive the task `kill_after` to finish, and waits for all saves.
        Returns the number of steps that are still running."""
        context = self._context
        deadline = time.monotonic() + context._kill_after
        with self._lock:
            while self._has_calls() and time.monotonic() < deadline:
                if self._is_closed or context._is_overdue():
                    break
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

    def _pauses(self) -> Iterator[float]:
        """Lasts while steps are running. The other cursors have `kill_after` to reach a save,
        because their loops may be over."""
        context, caller = self._context, _caller()
        deadline = time.monotonic() + context._kill_after
        with self._lock:
            self._loops = {name: it for name, it in self._loops.items() if it is not caller}
        while not context._is_cancelled() and not context._has_yielded:
            is_looping = any(map(_is_alive, list(self._loops.values())))
            if not self._has_calls() and not (is_looping and time.monotonic() < deadline):
                return
            yield CANCEL_CHECK_S

    def _must_yield(self) -> bool:
        """Unwinding a transaction would roll back the effects of steps that stay saved."""
        return self._context._is_stopping() and not is_in_transaction()

    def _yield(self) -> NoReturn:
        context = self._context
        with self._lock:
            if not context._has_returned and not context._has_yielded:
                context._has_yielded = True
                # `gather(return_exceptions=True)` would hand the exception to the task as a result.
                if (main := context._main_task) and main is not _caller():
                    main.get_loop().call_soon_threadsafe(main.cancel)
        raise self.ended()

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
