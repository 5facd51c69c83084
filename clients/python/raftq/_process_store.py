"""Lets a task's process read and write checkpoints through its worker."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent import futures
from typing import Any

from ._checkpoints import Write
from ._context import Context
from ._core import Map
from ._errors import AttemptEnded
from ._event_loop import CANCEL_CHECK_S

# A result, and the exception that replaces it.
Response = tuple[Any, "BaseException | None"]


class ProcessStore:
    """The store of an attempt in a task's process. It sends one request at a time."""

    def __init__(self, is_new: bool, exchange: Callable[[Write | None], Response]) -> None:
        self.is_new, self._exchange = is_new, exchange
        self._lock = threading.Lock()
        self._is_closed = False

    def read(self) -> list[Map]:
        return list(self._call(None))

    def write(self, write: Write) -> None:
        self._call(write)

    def close(self) -> None:
        """Keeps a thread that outlives the task away from the messages of the next job."""
        with self._lock:
            self._is_closed = True

    def _call(self, request: Write | None) -> Any:
        with self._lock:
            if self._is_closed:
                raise AttemptEnded
            result, error = self._exchange(request)
        if error:
            raise error
        return result


def respond(context: Context, request: Write | None) -> Response | None:
    """Serves a request in the worker. Returns None as soon as the attempt is cancelled, even
    during an outage: the process must then be killed before it starts another step."""
    ledger = context._ledger
    future = ledger.threads.submit(
        lambda: ledger.write(request) if request else list(ledger.read().values())
    )
    while not future.done() and not context.cancelled():
        futures.wait([future], CANCEL_CHECK_S)
    if context.cancelled():
        return None
    error = future.exception()
    return None if error else future.result(), error
