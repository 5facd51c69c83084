"""Passes results from other threads to an event loop, with one wake-up for many."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
import weakref
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


class _Batch:
    """Only its loop's pending callback keeps it alive, so a closed loop leaves nothing behind."""

    def __init__(self) -> None:
        self.waiters: list[asyncio.Future[None]] = []


_batches: weakref.WeakValueDictionary[object, _Batch] = weakref.WeakValueDictionary()  # by loop
_lock = threading.Lock()


async def completion(future: Future[T]) -> T:
    """Like `asyncio.wrap_future`, whose system call for each result would switch threads."""
    await arrival(future)
    return future.result()


def arrival(future: Future[T]) -> asyncio.Future[None]:
    """Returns a future of the running loop. These futures finish in the order of their results."""
    loop = asyncio.get_running_loop()
    waiter = loop.create_future()

    def wake(_: object) -> None:
        with _lock:
            batch = _batches.setdefault(loop, new := _Batch())
            batch.waiters.append(waiter)
        if batch is new:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(_resume, loop, batch, context=contextvars.Context())

    future.add_done_callback(wake)
    return waiter


def _resume(loop: asyncio.AbstractEventLoop, batch: _Batch) -> None:
    with _lock:
        del _batches[loop]
    for waiter in batch.waiters:
        if not waiter.cancelled():
            waiter.set_result(None)
