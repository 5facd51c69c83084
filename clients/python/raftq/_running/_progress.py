"""Sends a job's progress in the background."""

from __future__ import annotations

import threading
from collections.abc import Callable

from .._core import Client, Job, RaftqError, _warn

# Each report is an entry in the replicated log, so a job sends at most one in this interval.
INTERVAL_S = 1.0

# Progress is not worth delaying the job's result for longer.
TIMEOUT_S = 1.0

# The cluster truncates a longer note.
NOTE_BYTES_MAX = 256

# With more requests in flight, an ending attempt waits for its own, so that threads do not pile up.
IN_FLIGHT_MAX = 32

_in_flight: set[ProgressReporter] = set()


class ProgressReporter:
    """The progress of one attempt. Its thread starts with the first report."""

    def __init__(self, client: Client, job: Job) -> None:
        self._client, self._job = client, job
        self._latest: tuple[int, str | None] | None = None
        self._acknowledged: tuple[int, str | None] | None = None
        self._sent: tuple[int, str | None] | None = None
        self._lock = threading.Lock()
        self._sender: tuple[threading.Thread, threading.Event] | None = None
        self._is_closed = False

    def report(self, percent: int, note: str | None) -> None:
        if self._job._is_over():
            return
        self._latest = percent, note
        with self._lock:
            if self._sender is None and not self._is_closed:
                closed = threading.Event()
                thread = threading.Thread(target=self._send, args=(closed,), daemon=True)
                thread.start()
                self._sender = thread, closed

    def close(self, is_needed_now: Callable[[], bool]) -> None:
        """Leaves the last value from before any abort to the attempt's report, or else sends it."""
        self._is_closed = True
        if self._latest is None:  # A report that sets it later finds the reporter closed.
            return
        with self._lock:
            sender = self._sender
        if not sender:
            return
        job, latest = self._job, self._latest
        is_carried = job._extended_reports and not job._is_over() and not is_needed_now()
        if is_carried and latest != self._acknowledged:
            note = latest[1] and latest[1].encode()[:NOTE_BYTES_MAX].decode(errors="ignore")
            job._last_progress = {"percent": latest[0], "note": note}
        sender[1].set()
        if not job._last_progress or len(_in_flight) > IN_FLIGHT_MAX:
            sender[0].join()
        elif self._sent != latest:  # The report must not overtake an earlier value.
            sender[0].join(TIMEOUT_S)

    def _send(self, closed: threading.Event) -> None:
        job = self._job
        while not job._last_progress:
            is_last, latest = closed.is_set(), self._latest
            if latest and latest != self._acknowledged and not job._is_withdrawn:
                try:
                    _in_flight.add(self)
                    self._sent = latest
                    self._acknowledged = None  # A request that fails may still be applied.
                    self._client.progress(job.id, job.fence, *latest, timeout=TIMEOUT_S)
                    self._acknowledged = latest
                except RaftqError as error:
                    if job._is_over() or job._last_progress:  # The attempt may have ended.
                        return
                    _warn("progress", f"cannot report the progress of job {job.id.hex()}: {error}")
                finally:
                    _in_flight.discard(self)
            if is_last:
                return
            closed.wait(INTERVAL_S)
