"""Submits messages as jobs, and counts and cancels the jobs of a queue."""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Iterator
from functools import partial
from typing import Any

from kombu.utils.functional import maybe_list

from .. import _core
from .._core import (
    JOB_BYTES_MAX,
    LIST_JOBS,
    LIST_JOBS_MAX,
    SUBMIT_JOB,
    TRY_SECONDS,
    RaftqError,
    Refused,
    Result,
    list_body,
    log,
    submit_body,
)
from . import _retries, _routing
from ._broadcasts import RETENTION
from ._cluster import Cluster
from ._messages import (
    NONCE,
    REVOKED,
    Envelope,
    check_size,
    encode,
    eta_ms,
    hashed_id,
    job_id,
    task_fields,
)

PRIORITY_MAX = 9
# How often a job is retried after it has lost its process. Every other failure is final.
CRASH_RETRIES = 2
META_CHARS_MAX = 160
# How long a node waits for the rest of a frame.
UPLOAD_MAX_S = 30.0


def publish(cluster: Cluster, queue: str, envelope: Envelope) -> None:
    fields = task_fields(envelope)
    payload = check_size(encode(envelope))
    if fields.get("eta") and "eta" not in envelope["headers"]:
        # Protocol 1 has it in the body, which only Celery may deserialize in a worker.
        with_eta = encode({**envelope, "eta": str(fields["eta"])})
        payload = with_eta if len(with_eta) <= JOB_BYTES_MAX else payload
    options = _options(cluster, envelope, fields)
    # Stays the same when kombu repeats this call, so that the message is stored once. The nonce
    # of a failed publish passes to the next message with the same properties, which may differ.
    spare_id = hashed_id(hashlib.sha256(payload).hexdigest(), queue)
    submit_spare = partial(_upload, cluster, submit_body(spare_id, queue, None, payload, options))
    if _retries.save(cluster, queue, envelope, fields, payload, submit_spare):
        return
    own_id = job_id(fields["id"]) if fields else spare_id
    if not _submit(cluster, submit_body(own_id, queue, None, payload, options)) and fields:
        submit_spare()


def _options(cluster: Cluster, envelope: Envelope, fields: dict[str, Any]) -> dict[str, Any]:
    priority = min(max(int(envelope["properties"]["priority"]), 0), PRIORITY_MAX)
    options: dict[str, Any] = {
        "priority": PRIORITY_MAX - priority if cluster.settings.reverse_priority else priority,
        "retries": CRASH_RETRIES,
        "setup": {"lease": cluster.settings.lease_ms},
    }
    if fields:
        meta = {
            "task": fields["task"],
            "celery_id": fields["id"],
            "celery_group": fields.get("group") or fields.get("taskset"),
        }
        options["meta"] = {key: str(value)[:META_CHARS_MAX] for key, value in meta.items() if value}
        if at_ms := eta_ms(fields):
            options["at_ms"] = at_ms
    return options


def _submit(cluster: Cluster, body: dict[str, Any]) -> bool:
    """Returns False if the id belongs to another message. Celery allows an id to be reused."""
    try:
        if _upload(cluster, body)["created"]:
            return True
        # The cluster also remembers the id of a purged job for a while, without its payload.
        return bool(cluster.client.get(body["id"])["body"] == body["body"])
    except Refused as error:
        if error.code in (_core.ALREADY_EXISTS, _core.NOT_FOUND):
            return False
        raise


def _upload(cluster: Cluster, body: dict[str, Any]) -> dict[str, Any]:
    """Gives a large message more time, since a try that times out starts it again."""
    client, extra_s = cluster.client, UPLOAD_MAX_S * len(body["body"]["payload"]) / JOB_BYTES_MAX
    return client.call(SUBMIT_JOB, body, client.timeout + extra_s, TRY_SECONDS + extra_s)


def counts(cluster: Cluster, queue: str) -> tuple[int, int]:
    """Returns the number of jobs that could start now, and of all pending jobs."""
    for each in cluster.client.queues():
        if each["name"] == queue:
            ready = 0 if each.get("paused_ms") else each["pending"] - each["held"]
            return ready, each["pending"]
    return 0, 0


def has_workers(cluster: Cluster, queue: str) -> bool:
    """A token that is limited to some queues sees none."""
    try:
        served = [each["serves"] for each in cluster.client.workers() if each["state"] == "live"]
    except Refused as error:
        if error.code != _core.PERMISSION_DENIED:
            raise
        return False
    return any(isinstance(each, dict) and queue in each.get("payloads", ()) for each in served)


def purge(cluster: Cluster, queue: str) -> int:
    """Cancels as many pending jobs as there are now, so that it ends under a steady load."""
    _, pending = counts(cluster, queue)
    total = 0
    while total < pending:
        jobs = cluster.client.list("pending", queue, limit=LIST_JOBS_MAX)
        results = cluster.client.cancel(job["id"] for job in jobs).values()
        if not (count := sum(not isinstance(each, RaftqError) for each in results)):
            break
        total += count
    return total


def revoked_ids(command: dict[str, Any]) -> list[str]:
    """Returns the task ids that a command revokes for every worker."""
    if command.get("method") != "revoke" or command.get("destination") or command.get("pattern"):
        return []
    return [str(each) for each in maybe_list(command["arguments"].get("task_id")) or ()]


def revoke(cluster: Cluster, task_ids: list[str]) -> set[str]:
    """Cancels the tasks' own jobs if they are pending, so that the revoke holds without any worker.

    Returns the other ids, whose tasks may wait in a job with a spare id. A member of a group is
    left out: it has to reach a worker, which counts it towards its chord.
    """
    ids = {job_id(each): each for each in task_ids}
    jobs = cluster.client.wait(ids, timeout=0)
    cancelled = _cancel(cluster, {it: ids[it] for it in ids if _is_revocable(jobs[it])})
    members = {it for it in ids if "celery_group" in _meta(jobs[it])}
    return {ids[it] for it in ids.keys() - cancelled - members}


def revoke_spares(cluster: Cluster, task_ids: set[str]) -> None:
    """Cancels the pending jobs of retries, replacements and reused ids, in one scan."""
    prefixes = {each[:META_CHARS_MAX] for each in task_ids}
    only = {"meta": {"celery_id": min(prefixes)}} if len(prefixes) == 1 else {}
    found = {}
    for job in _scan_pending(cluster, only):
        if _is_revocable(job) and _meta(job)["celery_id"] in prefixes:
            task_id = _task_id(cluster.client.get(job["id"]))
            if task_id in task_ids:
                found[job["id"]] = task_id
    _cancel(cluster, found)


def _task_id(job: dict[str, Any]) -> str | None:
    """Returns None unless the job is a message. Any job may have `celery_id` in its metadata."""
    with contextlib.suppress(AttributeError, KeyError, TypeError, ValueError):
        envelope, stored = json.loads(job["body"]["payload"]), _meta(job)["celery_id"]
        whole: str = envelope["headers"].get("id") or envelope["properties"]["correlation_id"]
        return whole if len(stored) == META_CHARS_MAX else stored  # It may be truncated.
    return None


def _scan_pending(cluster: Cluster, filters: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Holds one page at a time. A token that is limited to some queues has to name each."""

    def scan(queue: str | None) -> Iterator[dict[str, Any]]:
        page: dict[str, Any] = {"more": True}
        while page["more"]:
            body = list_body("pending", queue, None, page.get("after"), LIST_JOBS_MAX, **filters)
            page = cluster.client.call(LIST_JOBS, body)
            yield from page["jobs"]

    try:
        yield from scan(None)
    except Refused as error:
        if error.code != _core.PERMISSION_DENIED:
            raise
        for each in cluster.client.queues():
            if each["pending"] and each["name"] not in (*RETENTION, _routing.QUEUE):
                yield from scan(each["name"])


def _cancel(cluster: Cluster, task_ids: dict[bytes, str]) -> set[bytes]:
    """Replaces pending jobs with notices. Returns those that it has cancelled."""
    notices = {it: _notice(cluster.client.get(it), task_ids[it]) for it in task_ids}
    # Reading them takes time, and a cancel would terminate a task that has started meanwhile.
    jobs = cluster.client.wait(notices, timeout=0)
    ends = cluster.client.cancel(it for it in notices if _is_revocable(jobs[it])).items()
    cancelled = [each for each, end in ends if not isinstance(end, RaftqError)]
    for result in cluster.client.submit_batch([notices[each] for each in cancelled]):
        if isinstance(result, RaftqError):
            log.warning("a task is revoked, but no worker may send task_revoked: %s", result)
    return set(cancelled)


def _meta(job: Result) -> dict[str, str]:
    return {} if isinstance(job, RaftqError) else job.get("options", {}).get("meta", {})


def _is_revocable(job: Result) -> bool:
    meta = _meta(job)
    is_pending = not isinstance(job, RaftqError) and job["status"] == "pending"
    return is_pending and "celery_id" in meta and not meta.keys() & {"celery_group", REVOKED}


def _notice(job: dict[str, Any], task_id: str) -> dict[str, Any]:
    """Returns a copy of a task without the key `body`, so that an older worker cannot run it."""
    envelope, meta = json.loads(job["body"]["payload"]), {**job["options"]["meta"], REVOKED: "1"}
    envelope[REVOKED] = envelope.pop("body")
    envelope["headers"].update(id=task_id, expires=None)
    envelope["properties"].pop(NONCE, None)  # This makes room for the new key.
    options = {"priority": PRIORITY_MAX, "meta": meta, "setup": job["options"].get("setup")}
    own_id = hashed_id(REVOKED, job["id"].hex(), str(job["attempt"]))
    return {"job_id": own_id, "queue": job["queue"], "payload": encode(envelope), **options}
