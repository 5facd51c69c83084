"""Waits for any number of jobs with a bounded number of threads and connections."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, InvalidStateError

from .._core import FINAL, RESOURCE_EXHAUSTED, Client, Map, RaftqError, Result

# This many waits get a long poll each, which returns as soon as the jobs finish. One long poll
# cannot serve several waits, because it returns only when all of its jobs have finished.
LONG_POLLS_MAX = 8
LONG_POLL_S = 1.0

# Further waits share one request at this interval.
SHARED_POLL_S = 0.05


class _Watch:
    def __init__(self, ids: Sequence[bytes], timeout: float | None) -> None:
        self.future: Future[list[Map] | None] = Future()
        self.deadline = math.inf if timeout is None else time.monotonic() + timeout
        self.pending = self._ids = list(ids)
        self._finished: dict[bytes, Map] = {}

    def update(self, results: dict[bytes, Result]) -> None:
        for job_id in self.pending:
            job = results[job_id]
            if not isinstance(job, RaftqError):
                if job["status"] in FINAL:
                    self._finished[job_id] = job
            elif job.code != RESOURCE_EXHAUSTED:
                self.future.set_exception(job)
                return
        self.pending = [job_id for job_id in self.pending if job_id not in self._finished]
        if not self.pending:
            self.future.set_result([self._finished[job_id] for job_id in self._ids])
        elif time.monotonic() >= self.deadline:
            self.future.set_result(None)


class Waiter:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._long_polls = threading.Semaphore(LONG_POLLS_MAX)
        self._lock = threading.Lock()
        self._shared: list[_Watch] = []  # A thread polls for these while there are any.

    def watch(self, ids: Sequence[bytes], timeout: float | None) -> Future[list[Map] | None]:
        """Returns the future of the finished jobs, or of None after the timeout."""
        watch = _Watch(ids, timeout)
        if self._long_polls.acquire(blocking=False):
            try:
                threading.Thread(target=self._poll_alone, args=(watch,), daemon=True).start()
            except RuntimeError:
                self._long_polls.release()
                raise
        else:
            with self._lock:
                if not self._shared:
                    threading.Thread(target=self._poll_shared, daemon=True).start()
                self._shared.append(watch)
        return watch.future

    def _poll_alone(self, watch: _Watch) -> None:
        while not watch.future.done():
            self._poll([watch], max(0.0, min(LONG_POLL_S, watch.deadline - time.monotonic())))
        self._long_polls.release()

    def _poll_shared(self) -> None:
        while True:
            time.sleep(SHARED_POLL_S)
            with self._lock:
                self._shared = [watch for watch in self._shared if not watch.future.done()]
                watches = self._shared[:]
            if not watches:
                return
            self._poll(watches, 0.0)

    def _poll(self, watches: list[_Watch], seconds: float) -> None:
        # A caller can cancel its future at any time, which makes its state invalid.
        try:
            results = self._client.wait([i for watch in watches for i in watch.pending], seconds)
            for watch in watches:
                with contextlib.suppress(InvalidStateError):
                    watch.update(results)
        except Exception as error:
            for watch in watches:
                with contextlib.suppress(InvalidStateError):
                    watch.future.set_exception(error)
