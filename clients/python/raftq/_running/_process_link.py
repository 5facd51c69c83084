"""What a task's process and its worker tell each other during an attempt."""

from __future__ import annotations

import _thread
import os
import threading
from collections import deque
from collections.abc import Callable
from concurrent import futures
from multiprocessing.connection import Connection
from typing import Any, Union

from .._cluster._calls import Call, ReadCalls
from .._cluster._checkpoints import Write
from .._cluster._failures import FailureWrite
from .._cluster._signals import Wait
from .._core import Final, Map
from .._errors import AttemptEnded
from .._job._context import Context
from .._job._event_loop import CANCEL_CHECK_S
from ._logs import TAIL_BYTES

# None is a read.
Request = Union[Write, FailureWrite, Wait, Call, ReadCalls, None]

# A result, and the exception that replaces it.
Response = tuple[Any, "BaseException | None"]


class Notice:
    """A message that a process gets at most once in its life. Checking for it reads nothing, so
    any thread can do that, and a signal handler can interrupt it."""

    def __init__(self, reader: Connection) -> None:
        self._reader = reader
        self._is_read = False
        self._text: str | None = None

    def is_set(self) -> bool:
        return self._reader.poll() or self._is_read

    def text(self) -> str | None:
        """Only the main thread may call this."""
        if not self._is_read and self._reader.poll():
            self._is_read = True
            self._text = self._reader.recv()
        return self._text


class Link:
    """One attempt's use of the process's connection, and its store. Once it is closed, a thread
    that outlives the task cannot disturb the next job."""

    def __init__(self, connection: Connection, is_new: bool) -> None:
        self._connection, self.is_new = connection, is_new
        self._pid = os.getpid()
        self._sending, self._exchanging = threading.RLock(), threading.Lock()
        self._requests: deque[tuple[Request, list[Response], threading.Lock]] = deque()
        self._is_closed = False

    def log(self, text: str) -> None:
        for start in range(0, len(text), TAIL_BYTES):
            self._send("log", text[start : start + TAIL_BYTES])

    def progress(self, percent: int, note: str | None) -> None:
        self._send("progress", (percent, note))

    def note_steps(self, is_running: bool) -> None:
        self._send("steps", is_running)

    def keep_outcome(self) -> None:
        self._send("ended", None)

    def read(self) -> list[Map]:
        return list(self._call(None))

    def write(self, write: Write) -> None:
        self._call(write)

    def write_failure(self, write: FailureWrite) -> bool:
        return bool(self._call(write))

    def wait(self, wait: Wait) -> Map:
        return dict(self._call(wait))

    def call(self, call: Call) -> Map:
        return dict(self._call(call))

    def read_calls(self, read: ReadCalls) -> list[Map]:
        return list(self._call(read))

    def close(self) -> None:
        """Waits for the requests that their callers have given up."""
        self._exchange_all()
        with self._exchanging, self._sending:
            self._is_closed = True

    def _send(self, kind: str, value: object) -> None:
        if os.getpid() == self._pid:  # A forked descendant must not write to the pipe.
            with self._sending:
                if not self._is_closed:
                    self._connection.send((kind, value))

    def _call(self, request: Request) -> Any:
        if os.getpid() != self._pid:
            raise Final("a process that a task has forked cannot use steps and cursors")
        # In the main thread, a signal handler's exception could leave the response in the pipe. It
        # could also break the locks inside a `Thread` or a `Future`, so this uses neither.
        responses: list[Response] = []
        answered = threading.Lock()
        answered.acquire()
        self._requests.append((request, responses, answered))
        _thread.start_new_thread(self._exchange_all, ())
        answered.acquire()
        result, error = responses.pop()
        if error:
            raise error
        return result

    def _exchange_all(self) -> None:
        with self._exchanging:
            while self._requests:
                request, responses, answered = self._requests.popleft()
                try:
                    responses.append(self._exchange(request))
                except BaseException as error:
                    responses.append((None, error))
                answered.release()

    def _exchange(self, request: Request) -> Response:
        if self._is_closed:
            raise AttemptEnded
        self._send("checkpoint", request)
        self._connection.poll(None)  # Under gevent, only this lets other threads run.
        response: Response = self._connection.recv()
        return response


def respond(context: Context, request: Request, check: Callable[[], None]) -> Response:
    """Serves a request in the worker. Meanwhile it calls `check`, which may raise."""
    if isinstance(request, Write) and request.kind == "step" and context._is_cancelled():
        check()  # The process has not received the abort yet.
        return None, AttemptEnded()
    ledger = context._ledger

    def serve() -> object:
        if request is None:
            return [*ledger.read().values(), *ledger.signals.values(), *ledger.stored_failures]
        if isinstance(request, Wait):
            return ledger.wait(request)
        if isinstance(request, Call):
            return ledger.call(request)
        if isinstance(request, ReadCalls):
            return context._store.read_calls(request)
        if isinstance(request, FailureWrite):
            if (is_stored := context._store.write_failure(request)) and request.operation == "save":
                context._note_progress()
            return is_stored
        ledger.write(request)
        return None

    future = ledger.sender.submit(serve)
    while not futures.wait([future], CANCEL_CHECK_S).done:
        check()
    check()  # The process must have its notices before it starts another step.
    error = future.exception()
    return None if error else future.result(), error
