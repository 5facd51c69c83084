"""What an attempt leaves in its job's cursors, and what the next attempt makes of them."""

from __future__ import annotations

import queue
import time
from typing import Any

from kombu.utils import json

from .._core import READ_CHECKPOINTS, STALE_FENCE, WRITE_CHECKPOINT, RaftqError, Report, _warn
from .._core._phrases import _GIVEN_BACK, _WORKER
from . import _retries
from ._cluster import in_background
from ._intake import Delivery

# Celery's early acknowledgement. The version is the fence of the attempt that started the task.
STARTED = "celery.started"
# How long a task in the worker's own process waits for that cursor to be saved.
START_WAIT_S = 2.0
# A child process that finishes within this time needs no cursor, which saves a log entry.
START_DELAY_S = 0.01
# A message that is delivered earlier than this before its ETA was started on purpose.
SKEW_MS = 1000


def restore(delivery: Delivery) -> None:
    """Applies the cursors of earlier attempts. Finishes the delivery if it is not due."""
    cursors = _cursors(delivery)
    retry, started = cursors.get(_retries.CURSOR), cursors.get(STARTED)
    if retry:
        delivery.payload = retry["value"]
        delivery.redeliveries = max(0, delivery.job.attempt - retry["attempt"] - 1)
        delivery.is_redelivered = delivery.redeliveries > 0
    if started and started["version"] > (retry["version"] if retry else 0):
        delivery.is_orphan = _is_lost_since(delivery, started["version"])
    elif retry and (delay := _delay_ms(retry)) > SKEW_MS:
        if _is_lost_since(delivery, retry["version"]):  # before it could postpone the job
            delivery.finish(Report(error="its retry is not due yet", retry_after_ms=delay))


def retry_delay_ms(delivery: Delivery) -> int | None:
    """Returns the delay of the retry that this attempt has saved, if any."""
    retry = _cursors(delivery).get(_retries.CURSOR)
    return _delay_ms(retry) if retry and retry["version"] == delivery.job.fence else None


def _cursors(delivery: Delivery) -> dict[str, Any]:
    body = {"id": delivery.job.id, "fence": delivery.job.fence}
    found = delivery.persist(lambda: delivery.cluster.worker_client.call(READ_CHECKPOINTS, body))
    return {cursor["name"]: cursor for cursor in found["checkpoints"]}


def _delay_ms(retry: dict[str, Any]) -> int:
    return _retries.stored_delay_ms(json.loads(retry["value"]))


def _is_lost_since(delivery: Delivery, fence: int) -> bool:
    """Whether no attempt since then has ended with a result or a cancel, as before a retry."""
    job = delivery.persist(lambda: delivery.cluster.client.get(delivery.job.id))
    past = [each for each in job.get("past", ()) if each["fence"] >= fence]
    return all(_WORKER.is_in(each["error"]) or _GIVEN_BACK.is_in(each["error"]) for each in past)


class StartRecorder:
    """Saves the cursor STARTED, so that a task without `acks_late` does not run again."""

    def __init__(self) -> None:
        # Bounded by the slots, apart from finished tasks, which the thread skips at once.
        self._started: queue.Queue[tuple[float, Delivery] | None] = queue.Queue()
        in_background(self._run)

    def record_soon(self, delivery: Delivery) -> None:
        self._started.put((time.monotonic() + START_DELAY_S, delivery))

    def record_now(self, delivery: Delivery, with_cursor: bool) -> None:
        """Precedes a task that could take the worker with it. Releases an ended attempt."""
        job, client = delivery.job, delivery.cluster.worker_client
        try:
            if delivery.is_redelivered:  # Otherwise the cluster would take it for prefetched.
                client.progress(job.id, job.fence, 0, "started", START_WAIT_S)
            if with_cursor:
                _save_started(delivery, START_WAIT_S)
        except RaftqError as error:
            if error.code == STALE_FENCE:
                delivery.release()
            elif with_cursor:
                self.record_soon(delivery)

    def close(self) -> None:
        self._started.put(None)

    def _run(self) -> None:
        while item := self._started.get():
            due, delivery = item
            if not delivery.is_settled:
                time.sleep(max(0.0, due - time.monotonic()))
            if not delivery.is_settled:
                in_background(self._save, delivery)

    def _save(self, delivery: Delivery) -> None:
        try:
            delivery.persist(lambda: delivery.is_settled or _save_started(delivery, None))
        except RaftqError as error:
            if not delivery.is_settled and not delivery.job.cancelled():
                _warn("celery started", f"a task may run again if its worker is lost: {error}")


def _save_started(delivery: Delivery, timeout: float | None) -> bool:
    body = _retries.cursor_body(delivery.job.id, delivery.job.fence, STARTED, b"true")
    delivery.cluster.worker_client.call(WRITE_CHECKPOINT, body, timeout)
    return True
