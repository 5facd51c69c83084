"""Runs the coroutines of async tasks."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import Any

# How often a waiting slot checks whether its attempt was cancelled.
CANCEL_CHECK_S = 0.05

# How long background coroutines have to finish when the loop is closed.
CLOSE_S = 1.0


class EventLoop:
    """One loop for all async tasks of a process, so that they can share clients and pools."""

    def __init__(self, borrowed: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop = borrowed
        self._thread: threading.Thread | None = None
        self._lock = threading.Lock()

    def run(self, coroutine: Awaitable[Any], is_cancelled: Callable[[], bool]) -> Any:
        """Runs a coroutine in a copy of the caller's context, and blocks until it has finished."""
        results: list[Any] = []
        errors: list[BaseException] = []
        done = threading.Event()
        tasks: list[asyncio.Task[None]] = []

        async def guarded() -> None:
            try:
                results.append(await coroutine)
            except BaseException as error:  # SystemExit would otherwise stop the loop.
                errors.append(error)

        def create() -> None:
            tasks.append(loop.create_task(guarded()))
            tasks[0].add_done_callback(lambda _: done.set())

        loop, was_cancelled = self._running_loop(), False
        loop.call_soon_threadsafe(create)
        while not done.wait(CANCEL_CHECK_S):
            if not was_cancelled and is_cancelled():
                was_cancelled = True
                loop.call_soon_threadsafe(lambda: tasks[0].cancel())
        if not results:
            raise errors.pop() if errors else asyncio.CancelledError
        return results[0]

    def close(self) -> None:
        """Cancels the remaining coroutines and stops the loop, unless it is borrowed."""
        if self._thread and self._loop:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(2 * CLOSE_S)

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                loop = asyncio.new_event_loop()
                thread = threading.Thread(target=_serve, args=(loop,), daemon=True)
                thread.start()
                self._loop, self._thread = loop, thread
            return self._loop


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    loop.run_forever()
    if remaining := asyncio.all_tasks(loop):
        for task in remaining:
            task.cancel()
        loop.run_until_complete(asyncio.wait(remaining, timeout=CLOSE_S))
    loop.close()
