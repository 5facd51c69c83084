"""Reads a job's attempts, and their exceptions, from what the cluster keeps."""

from __future__ import annotations

import builtins
import re
from collections.abc import Sequence
from typing import NamedTuple

from .._core import Map
from .._core._phrases import _GIVEN_BACK, _WORKER_STOPPED, _is_own_decline, _is_postponement

# The start of a traceback, unless it belongs to a member of an exception group.
_HEADER = re.compile(
    r"(?:  \+ Exception Group |(?<!\| )(?<!Group ))Traceback \(most recent call last\):\n"
)
_OWN_FRAME = re.compile(r'[ |]*File "[^"\n]*raftq[/\\]django[/\\]')
_LINKS = (
    "\nThe above exception was the direct cause of the following exception:\n\n",
    "\nDuring handling of the above exception, another exception occurred:\n\n",
)


class Attempt(NamedTuple):
    counts: bool = True
    """False if the task was not called, or was interrupted by a stop of its worker."""
    worker: str = ""
    started_ms: int | None = None
    error: str | None = None
    """None unless the attempt has failed. A delay is not a failure."""
    log: str = ""


def attempts_of(job: Map) -> list[Attempt]:
    """Returns all attempts of a job, oldest first."""
    past, log = job.get("past") or [], job["stderr"].decode(errors="replace")
    attempts = earlier_attempts(past, job["attempt"] - 1)
    if job["status"] == "pending":  # Its output is that of the last attempt.
        return [*attempts[:-1], *(last._replace(log=log) for last in attempts[-1:])]
    error = job.get("error") if job["status"] in ("failed", "cancelled") else None
    # A requeued job keeps the fence and the start of its last assignment.
    is_stale = any(each.get("fence", 0) == job.get("fence") for each in past)
    started_ms = job.get("started_ms")
    has_run = started_ms is not None and not is_stale and not _is_own_decline(error or "")
    last = Attempt(has_run, job.get("worker") or "", started_ms if has_run else None, error, log)
    return [*attempts, last]


def earlier_attempts(past: Sequence[Map], count: int) -> list[Attempt]:
    """Returns the `count` attempts that have ended, and the interrupted runs among them. The
    cluster keeps only the latest. The others count if the oldest of those does."""
    attempts, ended = [], []
    for each in past:
        error, started_ms = each["error"], each.get("started_ms")
        if _GIVEN_BACK.is_in(error):  # The attempt continues later.
            if _WORKER_STOPPED.is_in(error):
                attempts.append(Attempt(counts=False, started_ms=started_ms))
            continue
        if each.get("fence") == 0 or _is_own_decline(error):
            attempts.append(Attempt(counts=False))
        else:
            failure = None if _is_postponement(error) else error
            attempts.append(Attempt(True, each.get("worker") or "", started_ms, failure))
        ended.append(attempts[-1])
    forgotten = Attempt(counts=not ended or ended[0].counts)
    return [forgotten] * (count - len(ended)) + attempts


def describe_error(error: str, log: str) -> tuple[str, str]:
    """Returns the path of an attempt's exception, and its traceback. A failure without an
    exception, such as a timeout, is a JobFailed with the whole log."""
    traceback, path = _last_traceback(log), re.split("[:;]", error)[0]
    if isinstance(getattr(builtins, path, None), type):
        path = f"builtins.{path}"
    if f"Final: {error}\n" in traceback:  # Its error is the message alone.
        path = "raftq.Final"
    if _is_postponement(error):  # The job could not have the delay.
        path = "raftq.RetryAfter"
    if not re.fullmatch(r"\w+(\.\w+)+", path):
        return "raftq.JobFailed", log or error
    return path, traceback or f"{error}\n"


def _last_traceback(log: str) -> str:
    """Returns the traceback with which the worker has ended a log, including its causes."""
    headers = list(_HEADER.finditer(log))
    # An exception's message may quote another traceback.
    own = [header for header in headers if _OWN_FRAME.match(log, header.end())] or headers
    if not own:
        return ""
    start = own[-1].start()
    for header in reversed(headers):
        if header.start() < start and log.endswith(_LINKS, 0, start):
            start = header.start()
    return log[start:]
