"""Holds back the cancellation of an async step while the step waits for a thread.

A cancellation cannot stop the thread. It would lose the result, and let a retry overlap the work.
The step stays in its caller's asyncio task, because sessions and context variables belong to that.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Generator
from typing import Any

from ._scope import Run, current_run

# The part of `kill_after` that the step gets. The task needs the rest to clean up.
HOLD_SHARE = 0.9


class Shield:
    """Awaits a step's function. The caller must raise a cancellation that is still held."""

    def __init__(
        self, run: Run, work: Awaitable[Any], kill_after: float, is_withdrawn: Callable[[], bool]
    ) -> None:
        self._run, self._work, self._hold_s = run, work, HOLD_SHARE * kill_after
        self._is_withdrawn = is_withdrawn
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._awaited: Any = None
        self._error: BaseException | None = None  # to be raised in the function
        _watch_threads(self._loop)

    def __await__(self) -> Generator[Any, None, Any]:
        coroutine = _as_coroutine(self._work)
        try:
            while True:
                error, self._error = self._error, None
                try:
                    awaited = self._awaited = (
                        coroutine.send(None) if error is None else coroutine.throw(error)
                    )
                except StopIteration as stop:
                    return stop.value
                try:
                    if awaited is None:  # from `asyncio.sleep(0)`
                        yield
                    else:
                        yield from _Gate(awaited, self._holds).__await__()
                except BaseException as thrown:
                    self._error = thrown
        finally:
            error = self._awaited = None  # Their tracebacks lead back to this frame.
            if self._timer:
                self._timer.cancel()

    def _holds(self) -> bool:
        """Decides on a cancellation. One from inside the step, such as its own timeout, passes."""
        run, canceller = self._run, current_run()
        if canceller and run in canceller.lineage():
            return False
        # Another worker may have a withdrawn job, so its step must not go on to its next effect.
        if self._is_withdrawn() or any(each.is_abandoned for each in run.lineage()):
            run.holds_cancellation = False
        elif run.threads and not run.holds_cancellation:
            run.holds_cancellation = True
            self._timer = self._loop.call_later(self._hold_s, self._give_up)
        return run.holds_cancellation

    def _give_up(self) -> None:
        self._run.is_abandoned, self._run.holds_cancellation = True, False
        if self._awaited is None or not self._awaited.cancel():
            self._error = asyncio.CancelledError()


class _Gate(asyncio.Future[None]):
    """Stands in for the future that a step awaits, so that `Task.cancel` arrives here."""

    def __init__(self, awaited: asyncio.Future[Any], holds: Callable[[], bool]) -> None:
        super().__init__()
        self._awaited, self._holds = awaited, holds
        awaited._asyncio_future_blocking = False  # A task does this for each future that it gets.
        awaited.add_done_callback(lambda _: self.set_result(None))

    def cancel(self, msg: Any = None) -> bool:
        return not self.done() and (self._holds() or self._awaited.cancel(msg))


async def _as_coroutine(work: Awaitable[Any]) -> Any:
    return await work


def _watch_threads(loop: Any) -> None:
    """Wraps `run_in_executor`, which `asyncio.to_thread` and `sync_to_async` both call."""
    original = loop.run_in_executor
    if getattr(original, "__module__", None) == __name__:
        return

    def run_in_executor(executor: Any, func: Any, *args: Any) -> Any:
        future, run = original(executor, func, *args), current_run()
        if run and func is not socket.getaddrinfo:  # A name lookup has no effect to protect.
            for each in run.lineage():
                each.threads.add(future)
                future.add_done_callback(each.threads.discard)
        return future

    with contextlib.suppress(AttributeError):  # The loop's class has no instance attributes.
        loop.run_in_executor = run_in_executor
