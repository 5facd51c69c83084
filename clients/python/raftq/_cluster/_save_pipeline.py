"""Sends the concurrent saves of a worker's attempts together, so that they share a log entry."""

from __future__ import annotations

import collections
import os
import threading
import time
from collections.abc import Callable

from .._core import IDLE_THREAD_SECONDS, WRITE_CHECKPOINT, Client, Map, log

# The limits of one round. A larger value is sent alone, because it would delay the others.
SAVES_MAX = 256
VALUE_BYTES_MAX = 4 << 10

# After a round has failed as a whole, saves are sent alone for this long.
PAUSE_S = 1.0

# Receives whether a majority has the save. It must not block or raise.
Callback = Callable[[bool], None]


class SavePipeline:
    """Gives a save one try, as an ordinary request among others on one connection. After any
    failure, its attempt repeats it alone, and so gets its own error and its own retries.

    A round takes the saves that have arrived during the previous one. The worker's slots and its
    tasks' threads bound their number.
    """

    def __init__(self, client: Client, timeout_s: float) -> None:
        self._client, self._timeout_s = client, timeout_s
        self._waiting: collections.deque[tuple[Map, Callback]] = collections.deque()
        self._changed = threading.Condition()
        self._has_thread = False
        self._pid = os.getpid()  # A forked child lacks the thread.
        self._paused_until = 0.0
        # The threads that are saving. One that is alone is faster without the pipeline.
        self.blocked_threads: set[int] = set()

    def offer(self, body: Map, callback: Callback) -> bool:
        """Returns whether it has taken the save. If so, another thread calls `callback`."""
        if len(body["value"]) > VALUE_BYTES_MAX or self._is_paused() or os.getpid() != self._pid:
            return False
        with self._changed:
            if not self._has_thread:
                try:
                    threading.Thread(target=self._run, daemon=True).start()
                except RuntimeError:  # No thread can be started.
                    return False
                self._has_thread = True
            self._waiting.append((body, callback))
            self._changed.notify()
            return True

    def save(self, body: Map) -> bool:
        """Blocks for at most the timeout. Returns whether the save is known to have succeeded."""
        results: list[bool] = []
        answered = threading.Lock()
        answered.acquire()

        def finish(is_saved: bool) -> None:
            results.append(is_saved)
            answered.release()

        return self.offer(body, finish) and answered.acquire(timeout=self._timeout_s) and results[0]

    def _is_paused(self) -> bool:
        return time.monotonic() < self._paused_until

    def _run(self) -> None:
        while self._send_round():
            pass

    def _send_round(self) -> bool:
        """Returns False if the thread has been idle, and must exit."""
        with self._changed:
            if not self._changed.wait_for(lambda: self._waiting, IDLE_THREAD_SECONDS):
                self._has_thread = False
                return False
            saves = [self._waiting.popleft() for _ in range(min(len(self._waiting), SAVES_MAX))]
        results = [False] * len(saves)
        try:
            if not self._is_paused():
                bodies = [body for body, _ in saves]
                results = self._client._try_together(WRITE_CHECKPOINT, bodies, self._timeout_s)
        except Exception as error:
            log.debug("cannot send %d saves together: %s", len(saves), error)
            self._paused_until = time.monotonic() + PAUSE_S
        for (_, callback), is_saved in zip(saves, results):
            callback(is_saved)
        return True
