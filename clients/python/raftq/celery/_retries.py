"""Makes a retry of a task another attempt of its job.

`Task.retry` publishes a message with the task's own id. The task's process saves that message as
a cursor of the job. The worker then finds the cursor and postpones the job, and the next attempt
delivers the cursor instead of the payload.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from celery import current_task, states

from .._core import RETRY_AFTER_MS_MAX, STALE_FENCE, WRITE_CHECKPOINT, RaftqError, log
from ._cluster import Cluster, is_in_task
from ._messages import Envelope, eta_ms

# The cursor's version is the fence of the attempt that saved it.
CURSOR = "celery.retry"
CURSOR_BYTES_MAX = 64 << 10
# The property of a delivered message that identifies its attempt, also in a child process.
ATTEMPT = "raftq_attempt"


def delay_ms(fields: dict[str, Any]) -> int:
    return max(0, (eta_ms(fields) or 0) - int(time.time() * 1000))


def stored_delay_ms(envelope: Envelope) -> int:
    return delay_ms(envelope if "eta" in envelope else envelope["headers"])


def cursor_body(job: bytes, fence: int, name: str, value: bytes) -> dict[str, Any]:
    cursor = {"operation": "save_cursor", "name": name, "value": value, "version": fence}
    return {"job": job, "fence": fence, **cursor}


def save(
    cluster: Cluster,
    queue: str,
    envelope: Envelope,
    fields: dict[str, Any],
    payload: bytes,
    submit: Callable[[], object],
) -> bool:
    """Saves a retry of the current task. Returns False if the message needs a job of its own."""
    if not fields or not is_in_task():
        return False
    request = current_task.request
    properties = request.properties or {}
    attempt = properties.get(ATTEMPT)
    is_retry = (fields["id"], fields["task"]) == (request.id, current_task.name) and (
        fields.get("retries") == request.retries + 1
    )
    if not (attempt and is_retry and attempt["can_postpone"]):
        return False
    # A job's queue and priority cannot change.
    same = (queue, envelope["properties"]["priority"]) == (attempt["queue"], properties["priority"])
    if not same or len(payload) > CURSOR_BYTES_MAX or delay_ms(fields) > RETRY_AFTER_MS_MAX:
        return False
    body = cursor_body(bytes.fromhex(attempt["job"]), attempt["fence"], CURSOR, payload)
    try:
        cluster.worker_client.call(WRITE_CHECKPOINT, body)
    except RaftqError as error:
        if not error.is_final():
            raise
        if error.code != STALE_FENCE:
            return False
        log.warning("task %s is not retried: its job was cancelled or reassigned", request.id)
    else:
        request.raftq_submit_retry = submit
    return True


def submit_after_success(task: Any, state: str | None, **_: object) -> None:
    """Handles `task_postrun`. A task that succeeds after `retry(throw=False)` completes its job."""
    if state == states.SUCCESS and (submit := task.request.get("raftq_submit_retry")):
        submit()
