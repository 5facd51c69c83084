"""Sends a job's progress in the background."""

from __future__ import annotations

import threading

from .._core import Client, Job, RaftqError, _warn

# Each report is an entry in the replicated log, so a job sends at most one in this interval.
INTERVAL_S = 1.0

# Progress is not worth delaying the job's result for longer.
TIMEOUT_S = 1.0


class ProgressReporter:
    """The progress of one attempt. Its thread starts with the first report."""

    def __init__(self, client: Client, job: Job) -> None:
        self._client, self._job = client, job
        self._latest: tuple[int, str | None] | None = None
        self._lock = threading.Lock()
        self._sender: tuple[threading.Thread, threading.Event] | None = None
        self._is_closed = False

    def report(self, percent: int, note: str | None) -> None:
        if self._job.cancelled():
            return
        self._latest = percent, note
        with self._lock:
            if self._sender is None and not self._is_closed:
                closed = threading.Event()
                thread = threading.Thread(target=self._send, args=(closed,), daemon=True)
                thread.start()
                self._sender = thread, closed

    def close(self) -> None:
        """Sends the last value from before any abort. It must precede the attempt's report."""
        self._is_closed = True
        if self._latest is None:  # A report that sets it later finds the reporter closed.
            return
        with self._lock:
            sender = self._sender
        if sender:
            sender[1].set()
            sender[0].join()

    def _send(self, closed: threading.Event) -> None:
        sent = None
        while True:
            is_last, latest = closed.is_set(), self._latest
            if latest and latest != sent and not self._job._is_withdrawn:
                try:
                    self._client.progress(self._job.id, self._job.fence, *latest, timeout=TIMEOUT_S)
                    sent = latest
                except RaftqError as error:
                    if self._job.cancelled():  # The cluster may have ended the attempt.
                        return
                    job_id = self._job.id.hex()
                    _warn("progress", f"cannot report the progress of job {job_id}: {error}")
            if is_last:
                return
            closed.wait(INTERVAL_S)
