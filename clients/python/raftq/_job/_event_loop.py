"""Runs the coroutines of async tasks."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

from .._core import log

# How often running attempts are checked for a cancellation.
CANCEL_CHECK_S = 0.05

# How long background coroutines have to finish when the loop is closed.
CLOSE_S = 1.0


class EventLoop:
    """One loop for all async tasks of a process, so that they can share clients and pools."""

    def __init__(self, borrowed: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop = borrowed
        self._thread: threading.Thread | None = None
        self._lock = threading.Lock()
        # Only the loop's thread uses these. One timer serves all attempts.
        self._watched: dict[asyncio.Task[None], Callable[[], bool]] = {}
        self._is_checking = False

    def run(self, coroutine: Awaitable[Any], is_cancelled: Callable[[], bool]) -> Any:
        """Runs a coroutine in a copy of the caller's context, and blocks until it has finished."""
        results: list[Any] = []
        errors: list[BaseException] = []
        done = threading.Event()

        async def guarded() -> None:
            try:
                results.append(await coroutine)
            except BaseException as error:  # SystemExit would otherwise stop the loop.
                errors.append(error)

        def finish(task: asyncio.Task[None]) -> None:
            self._watched.pop(task, None)
            done.set()

        def create() -> None:
            task = loop.create_task(guarded())
            task.add_done_callback(finish)
            self._watched[task] = is_cancelled
            if not self._is_checking:
                self._is_checking = True
                # The timer outlives this attempt, so it must not keep the attempt's variables.
                loop.call_later(CANCEL_CHECK_S, self._check, loop, context=contextvars.Context())

        loop = self._running_loop()
        loop.call_soon_threadsafe(create)
        done.wait()
        if not results:
            raise errors.pop() if errors else asyncio.CancelledError
        return results[0]

    def close(self) -> None:
        """Cancels the remaining coroutines and stops the loop, unless it is borrowed."""
        if self._thread and self._loop:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(2 * CLOSE_S)

    def _check(self, loop: asyncio.AbstractEventLoop) -> None:
        for task in [task for task, is_cancelled in self._watched.items() if is_cancelled()]:
            del self._watched[task]
            task.cancel()
        self._is_checking = bool(self._watched)
        if self._is_checking:
            loop.call_later(CANCEL_CHECK_S, self._check, loop)

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                # A loop keeps the variables of its creator, which refer to the first attempt.
                loop = contextvars.Context().run(asyncio.new_event_loop)
                thread = threading.Thread(target=_serve, args=(loop,), daemon=True)
                thread.start()
                self._loop, self._thread = loop, thread
                # A test queue can start its loop after it has been closed.
                weakref.finalize(self, _stop, loop).atexit = False
            return self._loop


def _stop(loop: asyncio.AbstractEventLoop) -> None:
    with contextlib.suppress(RuntimeError):  # It is closed.
        loop.call_soon_threadsafe(loop.stop)


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    while True:
        try:
            loop.run_forever()
            break
        except (SystemExit, KeyboardInterrupt) as error:
            # asyncio lets these escape from any task. Whoever awaits that task also gets them.
            log.warning("a coroutine raised %r; the event loop continues", error)
    if remaining := asyncio.all_tasks(loop):
        for task in remaining:
            task.cancel()
        loop.run_until_complete(asyncio.wait(remaining, timeout=CLOSE_S))
    loop.close()
