"""Serves the logs of running attempts to the leader (`SERVE_OUTPUT` in wire-spec.md)."""

from __future__ import annotations

import collections
import contextlib
import threading
import time
from dataclasses import dataclass
from typing import NamedTuple

from .._core import SERVE_OUTPUT, Client, Job, Map, RaftqError, Worker, log
from ._logs import JobLog

POLL_MS = 10_000

# How often a waiting read checks for new text. Logging therefore never wakes a thread.
CHECK_S = 0.05

# How long a log that has a reader outlives its attempt, so that the reader gets the last lines.
LINGER_S = 3.0

# Timeout of a request, in addition to its wait. The reader has given up by then.
TIMEOUT_S = 2.0

# The pause after a failed poll.
PAUSE_S = 0.5

# Maximum number of reads in progress. The leader times out on further reads.
READS_MAX = 1024


@dataclass
class _Attempt:
    job: bytes
    number: int
    log: JobLog
    was_read: bool = False
    has_ended: bool = False


class _Read(NamedTuple):
    body: Map
    client: Client
    """The client of the poll, which knows the leader that asked."""
    deadline: float


class LiveLogs:
    """One thread polls for reads, and another answers them while there are any. They have their
    own connections, and nothing waits for them."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._attempts: dict[int, _Attempt] = {}  # by fence
        self._poller: threading.Thread | None = None
        self._lock = threading.Lock()  # guards the following
        self._lingering: collections.deque[tuple[float, int]] = collections.deque()
        self._reads: list[_Read] = []

    def add(self, job: Job, job_log: JobLog) -> None:
        self._attempts[job.fence] = _Attempt(job.id, job.attempt, job_log)

    def end(self, job: Job) -> None:
        with self._lock:
            attempt = self._attempts[job.fence]
            attempt.has_ended = True
            if attempt.was_read:
                self._lingering.append((time.monotonic() + LINGER_S, job.fence))
            else:
                del self._attempts[job.fence]
            while self._lingering and self._lingering[0][0] <= time.monotonic():
                self._attempts.pop(self._lingering.popleft()[1], None)

    def follow(self, leader: str | None) -> None:
        """Polls at a new leader. The previous poller may be waiting for a frozen node, and exits
        when its call returns."""
        self._poller = threading.Thread(target=self._poll, args=(leader,), daemon=True)
        with contextlib.suppress(RuntimeError):  # No thread can be started.
            self._poller.start()

    def _poll(self, leader: str | None) -> None:
        worker, body = self._worker, {"worker": self._worker.name, "wait_ms": POLL_MS}
        with worker._client(TIMEOUT_S) as client:
            client._leader = leader
            while self._poller is threading.current_thread() and not worker._is_leaving:
                try:
                    reads = client.call(SERVE_OUTPUT, body)["reads"]
                    self._accept(reads, client)
                    # Two workers with one name would otherwise end each other's polls in a loop.
                    time.sleep(0 if reads else CHECK_S)
                except Exception as error:
                    log.debug("worker %s cannot serve live logs: %s", worker.name, error)
                    time.sleep(PAUSE_S)

    def _accept(self, reads: list[Map], client: Client) -> None:
        with self._lock:
            if reads and not self._reads:
                threading.Thread(target=self._answer_all, daemon=True).start()
            for read in reads[: READS_MAX - len(self._reads)]:
                deadline = time.monotonic() + read["wait_ms"] / 1000
                self._reads.append(_Read(read, client, deadline))

    def _answer_all(self) -> None:
        while True:
            with self._lock:
                answers = [(read, self._look(read)) for read in self._reads]
                self._reads = [read for read, answer in answers if answer is None]
                is_last = not self._reads
            for read, answer in answers:
                if answer and time.monotonic() < read.deadline + TIMEOUT_S:
                    self._send(read, answer)
            if is_last:
                return
            time.sleep(CHECK_S)

    def _send(self, read: _Read, answer: Map) -> None:
        body = {"worker": self._worker.name, "answer": {"ticket": read.body["ticket"], **answer}}
        try:
            read.client.call(SERVE_OUTPUT, body)
        except RaftqError as error:
            log.debug("cannot send the log of job %s: %s", read.body["job"].hex(), error)

    def _look(self, read: _Read) -> Map | None:
        """Returns the answer, or None while the read should wait. An answer never says `over`,
        because the reader still has to get the job's result from the cluster."""
        attempt = self._attempts.get(read.body["fence"])
        if attempt is None or attempt.job != read.body["job"] or read.body.get("full"):
            return {"found": "nothing"}
        attempt.was_read = True
        start, data = attempt.log.since(read.body["from"])
        if not data and attempt.has_ended:
            return {"found": "ended"}
        if not data and time.monotonic() < read.deadline:
            return None
        return {"found": "output", "attempt": attempt.number, "from": start, "bytes": data}
