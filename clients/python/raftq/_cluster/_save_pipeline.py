"""Sends the concurrent saves of a worker's attempts together, so that they share a log entry."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections.abc import Callable

from .._core import IDLE_THREAD_SECONDS, WRITE_CHECKPOINT, Client, Map, log

# The limits of one round. A larger value is sent alone, because it would delay the others.
SAVES_MAX = 256
VALUE_BYTES_MAX = 4 << 10

# A round delays the next one for at most this long, until a worker has ROUNDS_MAX in flight.
ROUND_WAIT_S = 0.005
ROUNDS_MAX = 8

# After a round has failed as a whole, saves are sent alone for this long.
PAUSE_S = 1.0

# Receives whether a majority has the save. It must not block or raise.
Callback = Callable[[bool], None]


class SavePipeline:
    """Gives a save one try, as an ordinary request among others on one connection. After any
    failure, its attempt repeats it alone, and so gets its own error and its own retries.

    A round takes the saves that have arrived since the previous one began. The worker's slots and
    its tasks' threads bound their number. Each round has its own thread and connection, and could
    overtake another, so an attempt is in only one round at a time.
    """

    def __init__(self, client: Client, timeout_s: float, rounds_max: int = 1) -> None:
        self._client, self._timeout_s, self._rounds_max = client, timeout_s, rounds_max
        self._changed = threading.Condition()
        self._waiting: list[tuple[Map, Callback]] = []
        self._threads = 0
        self._timers = 0  # the threads that are waiting for the end of ROUND_WAIT_S
        self._round_starts: dict[int, float] = {}  # of the rounds in flight, by thread
        self._fences: set[int | None] = set()  # of the attempts in those rounds
        self._pid = os.getpid()  # A forked child lacks the thread.
        self._paused_until = 0.0
        # The threads that are saving. One that is alone is faster without the pipeline.
        self.blocked_threads: set[int] = set()

    def offer(self, body: Map, callback: Callback) -> bool:
        """Returns whether it has taken the save. If so, another thread calls `callback`."""
        if len(body["value"]) > VALUE_BYTES_MAX or self._is_paused() or os.getpid() != self._pid:
            return False
        with self._changed:
            if self._is_ready(body) and not self._has_ready():  # Otherwise a thread is on its way.
                self._wake_thread()
            if self._threads:
                self._waiting.append((body, callback))
            return self._threads > 0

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

    def _is_ready(self, body: Map) -> bool:
        return body.get("fence") not in self._fences

    def _has_ready(self) -> bool:
        return any(self._is_ready(body) for body, _ in self._waiting)

    def _wake_thread(self) -> None:
        if self._round_starts and self._timers:  # Avoids a thread switch for every quick round.
            return
        self._changed.notify()
        if len(self._round_starts) == self._threads < self._rounds_max:
            with contextlib.suppress(RuntimeError):  # No thread can be started.
                threading.Thread(target=self._run, daemon=True).start()
                self._threads += 1

    def _run(self) -> None:
        while self._send_round():
            pass

    def _await_round(self) -> bool:
        """Waits until a round is due. Returns False if the thread has been idle instead."""
        while self._changed.wait_for(self._has_ready, IDLE_THREAD_SECONDS):
            newest = max(self._round_starts.values(), default=-math.inf)
            if (left := newest + ROUND_WAIT_S - time.monotonic()) <= 0:
                return True
            self._timers += 1
            self._changed.wait(left)
            self._timers -= 1
        return False

    def _start_round(self) -> list[tuple[Map, Callback]]:
        saves: list[tuple[Map, Callback]] = []
        waiting, self._waiting = self._waiting, []
        for save in waiting:
            is_taken = len(saves) < SAVES_MAX and self._is_ready(save[0])
            (saves if is_taken else self._waiting).append(save)
        self._round_starts[threading.get_ident()] = time.monotonic()
        self._fences.update(body.get("fence") for body, _ in saves)
        if self._has_ready():
            self._wake_thread()
        return saves

    def _send_round(self) -> bool:
        """Returns False if the thread has been idle, and must exit."""
        with self._changed:
            if not self._await_round():
                self._threads -= 1
                return False
            saves = self._start_round()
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
        with self._changed:
            del self._round_starts[threading.get_ident()]
            self._fences.difference_update(body.get("fence") for body, _ in saves)
        return True
