"""A small pool of threads for requests that may block throughout an outage."""

from __future__ import annotations

import collections
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")


class Threads:
    """Starts requests in order. Unlike an executor, it keeps no idle thread, needs no shutdown, and
    never delays the interpreter's exit. A request cannot be cancelled."""

    def __init__(self, threads_max: int) -> None:
        self._room = threads_max
        self._waiting: collections.deque[tuple[Callable[[], Any], Future[Any]]]
        self._waiting = collections.deque()
        self._lock = threading.Lock()

    def submit(self, request: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()
        with self._lock:
            if self._room:  # The thread counts itself, because a signal can interrupt `start`.
                threading.Thread(target=self._run, daemon=True).start()
            self._waiting.append((request, future))
        return future

    def submit_unless(
        self, offer: Callable[[Callable[[bool], None]], bool], request: Callable[[], None]
    ) -> Future[None]:
        """Like `submit`, but first lets `offer` do the work in the place of a thread. It returns
        whether it has begun. If so, another thread tells its callback whether it has succeeded."""
        future: Future[None] = Future()
        future.set_running_or_notify_cancel()

        def finish(has_succeeded: bool) -> None:
            with self._lock:  # The result must precede those of later requests.
                self._room += 1
                if has_succeeded:
                    future.set_result(None)
                else:
                    self._waiting.appendleft((request, future))
                if not self._waiting:
                    return
            try:
                threading.Thread(target=self._run, daemon=True).start()
            except RuntimeError:  # No thread can be started.
                self._run()

        with self._lock:
            if self._room and not self._waiting and offer(finish):
                self._room -= 1
                return future
        return self.submit(request)

    def _run(self) -> None:
        with self._lock:
            if not self._room:
                return
            self._room -= 1
        while True:
            with self._lock:
                if not self._waiting:
                    self._room += 1
                    return
                request, future = self._waiting.popleft()
            try:
                future.set_result(request())
            except BaseException as error:
                future.set_exception(error)
